package partition

import (
	"context"
	"fmt"
	"sync"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// fullRateGates is the number of closed gates up to which each probes at its full rate.
const fullRateGates = 64

// A table is what a router knows of the owners.
//
// It does not follow the partitions' keys, which would take a watch for each. A process that no
// longer owns a partition refuses the call. That closes the partition's gate, and the table looks
// up the owner for as long as the gate is closed. But a process that has left cannot refuse, and
// its address may drop packets or belong to another program. So the table watches the roster, and
// knows only the owners that are on it.
type table struct {
	set      *Set
	self     coordinator.Process
	ctx      context.Context // ends at Shutdown
	wake     chan struct{}   // a gate has closed
	changed  chan struct{}   // the roster has changed, or a gate's partition has another owner
	accepted chan struct{}   // a probe was accepted

	mu        sync.Mutex
	owners    map[int]Owner
	gates     map[int]*gate // may have opened a moment ago; see closedGate
	reading   map[int]bool  // the partitions whose keys are being read
	roster    map[identity]*rosterEntry
	rosterErr error // why the roster cannot be used
}

// startTable returns a table whose goroutines run until the Coordinator starts to shut down.
func startTable(s *Set) *table {
	ctx, stop := bridge.AdminOf(s.c).UntilShutdown(context.Background())
	t := &table{
		set:      s,
		self:     s.self(),
		ctx:      ctx,
		wake:     make(chan struct{}, 1),
		changed:  make(chan struct{}, 1),
		accepted: make(chan struct{}, 1),
		owners:   map[int]Owner{},
		gates:    map[int]*gate{},
		reading:  map[int]bool{},
	}
	go t.watchRoster()
	go t.hurryGates()
	go func() {
		defer stop()
		t.runLookups()
	}()
	return t
}

// A route is what a table knows of one partition.
type route struct {
	owner Owner        // the last one that is known, or zero
	entry *rosterEntry // of owner; nil if that is not on the roster, and so must get no call
	gate  *gate        // nil unless it is closed
}

// route returns the route to partition p. It does not block.
func (t *table) route(p int) (route, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.ctx.Err() != nil:
		return route{}, fmt.Errorf("partition: %w", context.Cause(t.ctx))
	case t.rosterErr != nil:
		return route{}, t.rosterErr
	}
	owner := t.owners[p]
	return route{owner: owner, entry: t.roster[owner.identity()], gate: t.closedGate(p)}, nil
}

// closedGate returns the gate of partition p, or nil if calls may pass. The caller holds mu.
func (t *table) closedGate(p int) *gate {
	if g := t.gates[p]; g != nil && g.ctx.Err() == nil {
		return g
	}
	return nil
}

// closeGate returns the gate of partition p, which it closes if that is open.
func (t *table) closeGate(p int) *gate {
	t.mu.Lock()
	defer t.mu.Unlock()
	if g := t.closedGate(p); g != nil {
		return g
	}
	g := newGate(t.ctx)
	t.gates[p] = g
	wait.Notify(t.wake)
	go func() {
		g.run(t.slowdown)
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.gates[p] == g {
			delete(t.gates, p)
		}
	}()
	return g
}

// slowdown returns the factor by which the gates stretch their intervals. In an outage of the
// database, every partition of a large set can have a closed gate. Their probes together must not
// grow with their number.
func (t *table) slowdown() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(1, len(t.gates)/fullRateGates)
}

// accept opens g, whose probe was accepted.
func (t *table) accept(g *gate) {
	g.open(errRetry)
	wait.Notify(t.accepted)
}

// hurryGates makes all gates probe at once when a probe was accepted, because their partitions have
// probably been waiting for the same thing, such as the database.
//
// It does so at most once in maxProbeInterval. An acceptance within that time counts at its end.
// Otherwise a gate whose partition was still loading at the first round would wait for its whole
// stretched interval.
func (t *table) hurryGates() {
	for {
		select {
		case <-t.accepted:
		case <-t.ctx.Done():
			return
		}
		t.mu.Lock()
		for _, g := range t.gates {
			wait.Notify(g.hurry)
		}
		t.mu.Unlock()
		wait.Sleep(t.ctx, maxProbeInterval)
	}
}

// setOwner stores the result of a lookup. The caller holds mu.
//
// A key is free between two terms, so a partition without an owner keeps its last one, which the
// gate goes on probing. Otherwise a router that then lost the cluster could not reach an owner that
// serves.
//
// Only another process makes the probes and lookups frequent again. A new token does not, because
// work that keeps failing gets one for each term.
func (t *table) setOwner(p int, owner Owner) {
	if owner.Token == 0 {
		return
	}
	isNew := owner.identity() != t.owners[p].identity()
	t.owners[p] = owner
	if g := t.closedGate(p); g != nil && isNew {
		wait.Notify(g.changed)
		wait.Notify(t.changed)
	}
}
