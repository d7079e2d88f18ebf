package relay

import (
	"bytes"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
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
	holding    atomic.Bool  // see holdBack

	mu       sync.Mutex
	waiting  [][]byte          // a goroutine runs drain while there are any
	proposed map[string]uint64 // the numbers of the small entries that have no outcome yet; see progress
}

// proposer returns the connection's proposer for a group. Only the reader may call it.
func (c *serverConn) proposer(group statemachine.GroupID) *proposer {
	p := c.proposers[group]
	if p == nil {
		p = &proposer{c: c, group: group, proposed: map[string]uint64{}}
		c.proposers[group] = p
	}
	return p
}

// holdBack arranges for a renewal to be submitted within delay, and reports whether it did. It does
// not block, and holds at most one small entry.
//
// A thousand holders together send a renewal every 4 ms. Proposed on arrival, each would have its own
// Raft messages, and its own sync on every replica. So a renewal waits until this member's clock reaches
// a multiple of a period. That is the largest power of two within delay, so that clients with different
// TTLs meet at the same instants too.
func (p *proposer) holdBack(entry []byte, delay time.Duration) bool {
	if delay <= 0 || len(entry) > minClassBytes || p.holding.Swap(true) {
		return false
	}
	delay = min(delay, p.c.s.cluster.ElectionTimeout)
	period := time.Duration(1) << (bits.Len64(uint64(delay)) - 1)
	p.c.wg.Go(func() {
		defer p.holding.Store(false)
		now := time.Now()
		if wait.Sleep(p.c.ctx, period-now.Sub(now.Truncate(period))) {
			p.submit(entry)
		}
	})
	return true
}

// submit proposes entry as soon as its window allows. It does not block.
//
// It drops the entry and returns false if too many are in progress. The process then resends it
// after a timeout. It also drops the copy of an entry that is still waiting, here or in Raft.
// A process resends whatever takes long, and the copies would make its later entries take longer still.
func (p *proposer) submit(entry []byte) bool {
	p.mu.Lock()
	behindOthers := len(p.waiting) > 0
	isCopy := slices.ContainsFunc(p.waiting, func(w []byte) bool { return bytes.Equal(w, entry) })
	if number, ok := p.proposed[string(entry)]; ok && p.progress().queued(number, p.c.s.cluster.ElectionTimeout) {
		isCopy = true
	}
	p.mu.Unlock()
	if isCopy || p.inProgress.Load() >= wire.MaxProposals {
		return false
	}
	p.inProgress.Add(1)
	p.c.buffered.Add(goroutineBytes + len(entry))

	if !behindOthers && p.window(entry).tryAcquire() {
		p.propose(entry)
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = append(p.waiting, entry)
	if len(p.waiting) == 1 {
		p.c.wg.Go(p.drain)
	}
	return true
}

// drain proposes the waiting entries in order, until there are none.
func (p *proposer) drain() {
	for more := true; more; {
		p.mu.Lock()
		entry := p.waiting[0]
		p.mu.Unlock()

		if err := p.waitForSlot(entry); err != nil {
			p.finish(entry)
		} else {
			p.propose(entry)
		}

		p.mu.Lock()
		p.waiting = slices.Delete(p.waiting, 0, 1)
		more = len(p.waiting) > 0
		p.mu.Unlock()
	}
}

// waitForSlot takes a slot of the entry's window.
func (p *proposer) waitForSlot(entry []byte) error {
	c := p.c
	if err := c.ctx.Err(); err != nil {
		return err
	}
	return p.window(entry).acquire(c.ctx, c.tenant, func() error {
		_, err := c.s.replicas.Query(c.ctx, p.group, protocol.Query{Linearizable: true})
		return err
	})
}

func (p *proposer) window(entry []byte) *window { return p.c.s.windows[p.group-1].forSize(len(entry)) }

func (p *proposer) progress() *progress { return &p.c.s.progress[p.group-1] }

// propose proposes an entry that has a slot of its window.
func (p *proposer) propose(entry []byte) {
	timeout := p.c.s.cluster.ElectionTimeout
	number := p.progress().proposed.Add(1)
	// submit recognizes a copy only until the original has an outcome, so the timeout must outlast
	// the queue. But a lost entry keeps its slot until then, and the windows of large entries have
	// few slots. So only small entries are tracked. A process resends no others after a timeout.
	if len(entry) <= classBytes(1) {
		timeout *= smallTimeoutFactor
		p.mu.Lock()
		p.proposed[string(entry)] = number
		p.mu.Unlock()
	}
	p.c.s.replicas.Propose(p.group, entry, timeout, func(err error) {
		if err == nil {
			p.progress().last.Store(&appliedProposal{number, time.Now()})
		}
		p.mu.Lock()
		if p.proposed[string(entry)] == number { // and not that of a later copy
			delete(p.proposed, string(entry))
		}
		p.mu.Unlock()
		p.window(entry).release(err)
		p.finish(entry)
	})
}

// finish reverses the accounting of submit.
func (p *proposer) finish(entry []byte) {
	p.inProgress.Add(-1)
	p.c.buffered.Add(-goroutineBytes - len(entry))
}

// smallTimeoutFactor is how long a small entry can be known to be queued, in election timeouts.
const smallTimeoutFactor = 10

// progress tells a group's slow proposals from lost ones, which a process cannot. Otherwise:
//
//  1. A burst makes commits take longer than an attempt.
//  2. Each of 2,000 sessions resends its batches once a second.
//  3. The copies alone are more than the group can commit, so it never catches up.
type progress struct {
	proposed atomic.Uint64 // numbers the proposals of this Server
	last     atomic.Pointer[appliedProposal]
}

type appliedProposal struct {
	number uint64
	at     time.Time
}

// queued reports whether a proposal without an outcome only waits for earlier ones. Raft applies a
// member's proposals in order, so that is likely if the last to be applied was earlier, and recent.
func (p *progress) queued(number uint64, electionTimeout time.Duration) bool {
	last := p.last.Load()
	return last != nil && last.number < number && time.Since(last.at) < electionTimeout
}
