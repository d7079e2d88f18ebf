package relay

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/member/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// proposer submits the log entries of one connection to one group.
//
// A group ignores a batch that arrives after a later one of the same session. So once an entry has
// to wait, all later ones wait behind it, even if their own windows have free slots.
type proposer struct {
	c          *serverConn
	group      statemachine.GroupID
	inProgress atomic.Int32 // entries that wait, or that have been proposed and have no outcome yet
	last       time.Time    // of the last call of submit; accessed only by the reader

	mu      sync.Mutex
	waiting []waitingEntry // a goroutine runs drain while there are any
}

// waitingEntry is a log entry and what its name is charged for it.
type waitingEntry struct {
	entry   []byte
	cost    time.Duration // 0 if it is exempt from the throttle
	arrived time.Time
}

// proposer returns the connection's proposer for a group. Only the reader may call it.
func (c *serverConn) proposer(group statemachine.GroupID) *proposer {
	p := c.proposers[group]
	if p == nil {
		p = &proposer{c: c, group: group}
		c.proposers[group] = p
	}
	return p
}

// submit proposes entry as soon as the throttle and its window allow. It does not block.
//
// It drops the entry and returns false if too many are in progress. The process then resends it
// after a timeout. It also drops the copy of an entry that is still waiting. A process resends
// whatever takes long, and the copies would make its later entries take longer still.
func (p *proposer) submit(entry []byte) bool {
	next := waitingEntry{entry: entry, cost: p.cost(entry)}
	p.mu.Lock()
	behindOthers := len(p.waiting) > 0
	isCopy := slices.ContainsFunc(p.waiting, func(w waitingEntry) bool { return bytes.Equal(w.entry, entry) })
	p.mu.Unlock()
	if isCopy || p.inProgress.Load() >= wire.MaxProposals {
		return false
	}
	p.inProgress.Add(1)
	p.c.buffered.Add(goroutineBytes + len(entry))

	if !behindOthers && (next.cost == 0 || p.c.trySpend(fair.Proposals, next.cost)) {
		next.cost = 0 // it has been paid
		if p.window(entry).tryAcquire() {
			p.propose(entry)
			return true
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	next.arrived = time.Now()
	p.waiting = append(p.waiting, next)
	if len(p.waiting) == 1 {
		p.c.wg.Go(p.drain)
	}
	return true
}

// cost returns the charge for an entry that has just arrived.
//
// A small entry that follows a pause is exempt. That includes the renewals of a process that has
// nothing else to do, which must not wait for a flood from other processes of its name.
func (p *proposer) cost(entry []byte) time.Duration {
	now := time.Now()
	pause := now.Sub(p.last)
	p.last = now
	// A process renews after a quarter of its shortest TTL, which is at least an election timeout.
	if len(entry) <= minClassBytes && pause >= p.c.s.cluster.ElectionTimeout/2 {
		return 0
	}
	return entryCost + time.Duration(len(entry))*byteCost
}

// drain proposes the waiting entries in order, until there are none.
func (p *proposer) drain() {
	for more := true; more; {
		p.mu.Lock()
		next := p.waiting[0]
		p.mu.Unlock()

		if err := p.waitForSlot(next); err != nil {
			p.finish(next.entry)
		} else {
			p.propose(next.entry)
		}

		p.mu.Lock()
		p.waiting = slices.Delete(p.waiting, 0, 1)
		more = len(p.waiting) > 0
		p.mu.Unlock()
	}
}

// waitForSlot waits for the throttle, and then takes a slot of the entry's window.
func (p *proposer) waitForSlot(next waitingEntry) error {
	c := p.c
	if next.cost > 0 {
		p.waitForThrottle(next)
	}
	if err := c.ctx.Err(); err != nil {
		return err
	}
	return p.window(next.entry).acquire(c.ctx, c.name, func() error {
		_, err := c.s.replicas.Query(c.ctx, p.group, protocol.Query{Linearizable: true})
		return err
	})
}

// waitForThrottle waits until the name's share allows the entry, but for at most half an election
// timeout after the entry arrived.
//
// Every batch is also a renewal. Suppose that a correct service starts thousands of large acquires
// at once, while another name is active. Its share would take longer than a TTL to pay for them,
// and its later batches wait behind them. Without the limit, it would lose all its leases.
//
// The limit is random. Each caller sends its next request when it has the answer to the last, so with
// a fixed limit, the entries of all processes would pass together again and again. Other names would
// wait for each of those bursts.
func (p *proposer) waitForThrottle(next waitingEntry) {
	c := p.c
	shortest := c.s.cluster.ElectionTimeout / 4
	limit := shortest + rand.N(shortest)
	ctx, cancel := context.WithDeadline(c.ctx, next.arrived.Add(limit))
	defer cancel()
	if err := c.spend(ctx, fair.Proposals, next.cost); err != nil {
		c.account.Charge(fair.Proposals, next.cost)
	}
}

func (p *proposer) window(entry []byte) *window { return p.c.s.windows[p.group-1].forSize(len(entry)) }

// propose proposes an entry that has a slot of its window.
func (p *proposer) propose(entry []byte) {
	p.c.s.replicas.Propose(p.group, entry, p.c.s.cluster.ElectionTimeout, func(err error) {
		p.window(entry).release(err)
		p.finish(entry)
	})
}

// finish reverses the accounting of submit.
func (p *proposer) finish(entry []byte) {
	p.inProgress.Add(-1)
	p.c.buffered.Add(-goroutineBytes - len(entry))
}
