package remote

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
)

// monitor holds the protocol.SilenceDetector of a connection. It uses no timer while no request
// waits.
type monitor struct {
	waiting  func() bool
	onSilent func()
	running  atomic.Bool // a step is running or scheduled

	mu       sync.Mutex
	detector *protocol.SilenceDetector
	received uint64 // netstream.Stream.Reads at the last step
	timer    *time.Timer
}

// answered records that the member has answered a ping after elapsed.
func (m *monitor) answered(elapsed, roundTrip time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.detector.Answered(time.Now(), elapsed, roundTrip)
}

// Monitor makes the connection ping its member while waiting reports true and nothing arrives, and
// call onSilent if there is no answer; see protocol.SilenceDetector. Neither function may block.
// Monitor must be called once, before Run, Wake and Silent.
func (c *Conn) Monitor(waiting func() bool, onSilent func()) {
	c.monitor = &monitor{waiting: waiting, onSilent: onSilent, detector: protocol.NewSilenceDetector(c.Cluster.ElectionTimeout)}
}

// Wake must be called after the function that was passed to Monitor has begun to report true. It is
// cheap enough to call for every request, and wakes no goroutine.
func (c *Conn) Wake() {
	if m := c.monitor; !m.running.Load() && m.running.CompareAndSwap(false, true) {
		c.stepMonitor()
	}
}

// Silent reports whether the member was found silent, and nothing has arrived since.
func (c *Conn) Silent() bool {
	m := c.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.detector.Silent() && c.stream.Reads() == m.received
}

func (c *Conn) stepMonitor() {
	if c.ctx.Err() != nil {
		return
	}
	m := c.monitor
	in := protocol.SilenceInput{Waiting: m.waiting(), RoundTrip: c.RoundTrip()}
	m.mu.Lock()
	received := c.stream.Reads()
	in.Heard = received != m.received
	m.received = received
	a := m.detector.Step(time.Now(), in)
	switch {
	case a.Next == 0:
		m.running.Store(false)
	case m.timer == nil:
		m.timer = time.AfterFunc(a.Next, c.stepMonitor)
	default:
		m.timer.Reset(a.Next)
	}
	m.mu.Unlock()

	if a.Ping {
		c.ping()
	}
	if a.Silent {
		m.onSilent()
	}
	// A request may have begun to wait during this step. Its call of Wake then had no effect.
	if a.Next == 0 && !in.Waiting && m.waiting() {
		c.Wake()
	}
}

// ping sends a ping, unless one is unanswered. A connection loses none, so a copy would not help.
func (c *Conn) ping() {
	c.mu.Lock()
	if c.pingID != 0 {
		c.mu.Unlock()
		return
	}
	c.lastID++
	id := c.lastID
	c.pingID = id
	c.pingSent = time.Now()
	c.mu.Unlock()
	c.send(wire.Request{Op: wire.OpPing, Group: catalog.StorageGroup, ID: id})
}
