package router

import (
	"sync"
	"time"
)

// This file batches the proposals of one process across Raft groups.
//
// Each commit costs a frame per peer and a sync per replica, and entries that are proposed
// together share both. Independent groups would instead propose many small entries at different
// times. Once enough groups have batches in flight, a Pacer therefore holds back new batches
// until those have committed, and then lets all groups send at once.
//
// A group sends only when it is allowed. A cycle begins each time that the waiting
// groups are allowed together. It ends when every group that started to send in it has settled,
// which means that it has no batch in flight, or when a group has waited for the longest delay.
//
// That delay depends on the load. Suppose one caller asks eight groups for keys, and a commit takes
// 30 ms. Holding back five of the batches would save no work, because no other command joins them,
// and would add most of a round trip. The load is therefore the number of unconfirmed commands that
// could share a batch with another, which is all but one in each group. A light load is never held
// back, and a heavier one for about as long as its commands take to process. Neither depends on the
// round trip.
//
// Pacing affects only latency. Renewals and retries ignore it.

const (
	// MaxPacingDelay bounds the time for which a slow or unavailable group can delay the others.
	MaxPacingDelay = 20 * time.Millisecond

	// minPacedLoad is the lowest load that is paced.
	minPacedLoad = 8
	// delayPerCommand is what each unit of load adds to the longest delay.
	delayPerCommand = 250 * time.Microsecond
)

// longestPacingDelay returns how long a group may be held back under the given load.
func longestPacingDelay(load int) time.Duration {
	if load < minPacedLoad {
		return 0
	}
	return min(MaxPacingDelay, time.Duration(load)*delayPerCommand)
}

// A Pacer decides when groups may send. It is safe for concurrent use and never blocks.
type Pacer struct {
	limit int

	mu      sync.Mutex
	cycle   uint64 // incremented when the waiting groups are allowed
	pending int    // groups of this cycle that have not settled
	load    int    // the sum of Group.load
	waiting []*PacedGroup
	timer   *time.Timer // runs while groups are waiting
}

// NewPacer returns a Pacer that starts pacing when limit groups have batches in flight, unless the
// load is light.
func NewPacer(limit int) *Pacer { return &Pacer{limit: limit} }

// PacedGroup is the state of one group in a Pacer.
type PacedGroup struct {
	p    *Pacer
	wake func()

	// Guarded by p.mu.
	cycle    uint64 // the cycle that counted the group in pending; valid if inflight is set
	load     int    // the unconfirmed commands other than the first
	inflight bool   // allowed, and not settled since
	waiting  bool
	allowed  bool // the next Step may send
}

// Add adds a group. The Pacer calls wake, which must not block, when the group must call Step.
func (p *Pacer) Add(wake func()) *PacedGroup { return &PacedGroup{p: p, wake: wake} }

// Step reports whether the group may send a new batch now. settled means that it has no batch in
// flight, and ready that it has commands to send. The group must call Step when either changes.
// commands is the number of its commands that are pending or in flight.
func (g *PacedGroup) Step(settled, ready bool, commands int) bool {
	p := g.p
	p.mu.Lock()
	defer p.mu.Unlock()
	load := max(0, commands-1)
	p.load += load - g.load
	g.load = load

	// Stop counting a group that has settled. The exception is a group that was allowed
	// while it waited and is about to send: it has no batch in flight yet, but the cycle
	// must wait for the one that follows.
	if g.inflight && settled && !(g.allowed && ready) {
		g.inflight = false
		if g.cycle == p.cycle {
			p.pending--
		}
	}
	switch {
	case !ready, g.allowed, g.waiting:
		// There is nothing to send, or an earlier call has decided.
	case len(p.waiting) == 0 && (p.pending < p.limit || longestPacingDelay(p.load) == 0):
		// A group never passes waiting ones. If it did, a busy group could keep the cycle
		// from ending, and the others would always wait for the longest delay.
		g.allowLocked()
	default:
		g.waitLocked()
	}
	if p.pending == 0 && len(p.waiting) > 0 {
		p.nextCycleLocked()
	}
	allowed := g.allowed
	g.allowed = false
	return allowed
}

// allowLocked lets g send. The current cycle waits for g only if g had no batch in flight. A
// group that has lost its quorum never settles. If every cycle counted it, it would delay
// all other groups by MaxPacingDelay each time, instead of once.
func (g *PacedGroup) allowLocked() {
	g.allowed = true
	g.waiting = false
	if !g.inflight {
		g.inflight = true
		g.cycle = g.p.cycle
		g.p.pending++
	}
}

// waitLocked makes g wait for the next cycle. The first group to wait starts the timer.
func (g *PacedGroup) waitLocked() {
	p := g.p
	if len(p.waiting) == 0 {
		cycle := p.cycle
		p.timer = time.AfterFunc(longestPacingDelay(p.load), func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.cycle == cycle { // the cycle may have ended while this function waited for p.mu
				p.nextCycleLocked()
			}
		})
	}
	g.waiting = true
	p.waiting = append(p.waiting, g)
}

// nextCycleLocked starts a cycle, and allows and wakes all waiting groups.
func (p *Pacer) nextCycleLocked() {
	p.timer.Stop()
	p.cycle++
	p.pending = 0
	for _, g := range p.waiting {
		g.allowLocked()
		g.wake()
	}
	p.waiting = p.waiting[:0]
}
