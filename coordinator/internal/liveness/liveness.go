// Package liveness drives a silence.Detector. It pings a quiet peer while requests wait for it, and
// reports when that peer is silent. It uses no timer while no request waits.
package liveness

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/liveness/silence"
)

// Peer connects a Monitor to the peer that it watches. Its functions are called on any goroutine.
// They must not block or call the Monitor, except that OnSilent may call it.
type Peer struct {
	// Waiting reports whether a request waits for the peer.
	Waiting func() bool
	// Received returns a number that changes whenever data arrives from the peer.
	Received func() uint64
	// RoundTrip returns the round-trip time of the network.
	RoundTrip func() time.Duration
	// Ping sends a ping. overdue is set if an earlier one is still unanswered.
	Ping func(overdue bool)
	// OnSilent is called when the peer is found silent.
	OnSilent func()
}

// Monitor watches one peer. It is safe for concurrent use, and its methods do not block.
type Monitor struct {
	ctx     context.Context
	peer    Peer
	running atomic.Bool // a step is running or scheduled

	mu       sync.Mutex
	detector *silence.Detector
	received uint64 // Peer.Received at the last step
	timer    *time.Timer
}

// NewMonitor returns a Monitor that works until ctx ends.
func NewMonitor(ctx context.Context, timing silence.Timing, peer Peer) *Monitor {
	return &Monitor{ctx: ctx, peer: peer, detector: silence.New(timing)}
}

// Wake must be called after Peer.Waiting has become true. It is cheap enough to call for every
// request, and wakes no goroutine.
func (m *Monitor) Wake() {
	if !m.running.Load() && m.running.CompareAndSwap(false, true) {
		m.step()
	}
}

// Answered records that the peer has answered a ping after elapsed.
func (m *Monitor) Answered(elapsed time.Duration) {
	roundTrip := m.peer.RoundTrip()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.detector.Answered(time.Now(), elapsed, roundTrip)
}

// SilentSince returns when the peer was found silent. It returns the zero time if the peer is not
// silent, which it ceases to be as soon as data arrives.
func (m *Monitor) SilentSince() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.peer.Received() != m.received {
		return time.Time{}
	}
	return m.detector.SilentSince()
}

func (m *Monitor) step() {
	if m.ctx.Err() != nil {
		return
	}
	in := silence.Input{Waiting: m.peer.Waiting(), RoundTrip: m.peer.RoundTrip()}
	m.mu.Lock()
	received := m.peer.Received()
	in.Heard = received != m.received
	m.received = received
	a := m.detector.Step(time.Now(), in)
	switch {
	case a.Next == 0:
		m.running.Store(false)
	case m.timer == nil:
		m.timer = time.AfterFunc(a.Next, m.step)
	default:
		m.timer.Reset(a.Next)
	}
	m.mu.Unlock()

	if a.Ping {
		m.peer.Ping(a.Overdue)
	}
	if a.Silent {
		m.peer.OnSilent()
	}
	// A request may have begun to wait during this step. Its call of Wake then had no effect.
	if a.Next == 0 && !in.Waiting && m.peer.Waiting() {
		m.Wake()
	}
}
