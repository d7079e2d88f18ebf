package relay

import (
	"context"
	"errors"
	"hash/maphash"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// proposer submits the batches of one connection to one group.
type proposer struct {
	*sender
	c       *serverConn
	group   statemachine.GroupID
	holding atomic.Bool // see holdBack
	idle    atomic.Bool // the last proposal to begin or end was a renewal that has been applied; see notice
}

// proposer returns the connection's proposer for a group.
func (c *serverConn) proposer(group statemachine.GroupID) *proposer {
	c.proposersMu.Lock()
	defer c.proposersMu.Unlock()
	p := c.proposers[group]
	if p == nil {
		p = &proposer{sender: c.s.scheduler.newSender(c.tenant, group), c: c, group: group}
		c.proposers[group] = p
	}
	return p
}

// propose checks a batch and submits it. Empty data asks to open a session. The result is false if
// the batch was ignored; see sender.submit. The process then resends it after a timeout.
func (p *proposer) propose(data []byte, delay time.Duration) (bool, error) {
	accepted, pause, err := p.accept(data, delay)
	if pause > 0 {
		wait.Sleep(p.c.ctx, pause)
	}
	return accepted, err
}

// accept is the part of propose that may hold a slot of Server.decoding. See admitBatch for pause.
func (p *proposer) accept(data []byte, delay time.Duration) (accepted bool, pause time.Duration, _ error) {
	c := p.c
	a := c.batchAllowance(p.group)
	if len(data) == 0 {
		a.addOpen()
		admitted, pause := c.admitBatch(a)
		return admitted && p.submitBatch(c.s.openBatch(c.owner, c.process), statemachine.Batch{}, a), pause, nil
	}
	// A decoded batch can take 24 times its size, so only a few large ones are handled at a time.
	if len(data) > smallBytes {
		if err := c.s.decoding.Acquire(c.ctx, c.tenant); err != nil {
			return false, 0, err
		}
		defer c.s.decoding.Release()
	}
	batch, err := statemachine.DecodeBatch(data)
	if err != nil {
		return false, 0, err
	}
	if err := c.s.checkBatch(c.owner, p.group, data, batch); err != nil {
		return false, 0, err
	}
	if !hasAcquires(batch) {
		var admitted bool
		if admitted, pause = c.admitBatch(a); !admitted {
			return false, 0, nil
		}
	}
	return p.holdBack(data, batch, delay, a) || p.submitBatch(data, batch, a), pause, nil
}

// holdBack arranges for a renewal to be submitted within delay, and reports whether it did. It does
// not block, and holds at most one empty batch.
//
// A thousand holders together send a renewal every 4 ms. Proposed on arrival, each would have its
// own Raft messages, and its own sync on every replica. So a renewal waits until this member's
// clock reaches a multiple of a period. That is the largest power of two within delay, so that
// clients with different TTLs meet at the same instants too.
func (p *proposer) holdBack(data []byte, batch statemachine.Batch, delay time.Duration, a *batchAllowance) bool {
	if delay <= 0 || len(batch.Commands) > 0 || p.holding.Swap(true) {
		return false
	}
	delay = min(delay, p.c.s.cluster.ElectionTimeout)
	period := time.Duration(1) << (bits.Len64(uint64(delay)) - 1)
	p.c.wg.Go(func() {
		defer p.holding.Store(false)
		now := time.Now()
		if wait.Sleep(p.c.ctx, period-now.Sub(now.Truncate(period))) {
			p.submitBatch(data, batch, a)
		}
	})
	return true
}

// submitBatch submits the part of a batch that has room and that the peer may send. data is its
// encoding.
func (p *proposer) submitBatch(data []byte, batch statemachine.Batch, a *batchAllowance) bool {
	c := p.c
	renewal := batch.Number > 0 && len(batch.Commands) == 0
	return p.submit(maphash.Bytes(c.s.seed, data), func(room int) entry {
		e := entry{holder: a.hasRequests()}
		if hasAcquires(batch) {
			e.offered = len(data)
		}
		// Truncate first. A dropped acquire is sent again, and would count against the rate twice.
		truncated := truncate(&batch, room)
		e.acquires = hasAcquires(batch)
		if restricted := c.restrict(batch.Commands); truncated || restricted {
			data = reencode(batch)
		}
		e.bytes = len(data)
		c.buffered.Add(wire.ItemBytes + len(data))
		e.propose = func(done func(error)) {
			c.buffered.Add(goroutineBytes)
			p.idle.Store(false)
			c.s.propose(p.group, data, done, func(err error) {
				c.buffered.Add(-wire.ItemBytes - len(data) - goroutineBytes)
				p.idle.Store(renewal && err == nil)
				if err != nil {
					c.sendNotice() // a pending change tells the peer to resend, or to use another member
				}
			})
		}
		return e
	})
}

// commitDetached commits a change of a detached lock in its turn. Once that has begun, ctx no
// longer ends it. A peer could otherwise free its window by canceling requests whose entries are
// still queued.
func (p *proposer) commitDetached(ctx context.Context, change protocol.DetachedChange) (protocol.AdminResult, error) {
	s := p.c.s
	var result protocol.AdminResult
	finished := make(chan error, 1)
	commit := func(done func(error)) {
		bounded, cancel := context.WithTimeout(s.ctx, s.adminTimeout())
		defer cancel()
		err := ctx.Err()
		if err == nil {
			result, err = s.replicas.Admin(bounded, protocol.AdminRequest{Detached: &change})
		}
		done(err)
		finished <- err
	}
	e := entry{bytes: wire.ItemBytes + len(change.Key), propose: func(done func(error)) { go commit(done) }}
	if !p.submit(rand.Uint64(), func(int) entry { return e }) {
		return protocol.AdminResult{}, errors.New("too many concurrent proposals")
	}
	select {
	case err := <-finished:
		return result, err
	case <-ctx.Done():
		return protocol.AdminResult{}, ctx.Err()
	}
}

// truncate drops the first Acquire that has no room, and all commands after it. An Acquire may
// exceed the room that is left, or a large one would never fit.
//
// A session puts its releases first, and they stay, because its later batches must not take effect
// before them. Only a faulty peer exceeds protocol.MaxBatchCommands.
func truncate(b *statemachine.Batch, room int) (truncated bool) {
	for i, c := range b.Commands {
		if i == protocol.MaxBatchCommands || isAcquire(c) && room <= 0 {
			b.Commands = append(b.Commands[:i], statemachine.Drop{Commands: uint16(len(b.Commands) - i)})
			return true
		}
		if isAcquire(c) {
			room -= protocol.CommandBytes(c)
		}
	}
	return false
}

func isAcquire(c statemachine.Command) bool {
	_, ok := c.(statemachine.Acquire)
	return ok
}

func hasAcquires(b statemachine.Batch) bool { return slices.ContainsFunc(b.Commands, isAcquire) }

// reencode encodes a batch in which Deny or Drop has replaced some commands.
func reencode(b statemachine.Batch) []byte {
	data, _ := statemachine.AppendBatch(nil, b) // it had a valid encoding, and has gained no commands
	return data
}

// propose proposes an entry. It passes the outcome to report at once, and to free when the entry no
// longer occupies the group's queue.
//
// Those differ after a timeout. Suppose that the replica applies entries more slowly than Raft
// commits them. If an entry that timed out made room for another, the backlog would grow without a
// bound. So it counts until a linearizable read shows that the replica has caught up.
func (s *Server) propose(group statemachine.GroupID, data []byte, free, report func(error)) {
	start := time.Now()
	s.replicas.Propose(group, data, protocol.ResponseTimeout(s.cluster.ElectionTimeout), func(err error) {
		report(err)
		if err == nil || time.Since(start) < s.cluster.ElectionTimeout {
			free(err)
			return
		}
		go func() {
			_, _ = s.replicas.Query(s.ctx, group, protocol.Query{Linearizable: true}) // fails only if the replica is gone
			free(err)
		}()
	})
}

// localReplicas implements protocol.LocalReplicas.
type localReplicas struct {
	protocol.Replicas
	s       *Server
	senders []*sender // indexed by group - 1
}

// Local returns the replicas for the member's own process, which is a tenant like any other. It
// must be called at most once.
func (s *Server) Local(node statemachine.NodeID) protocol.LocalReplicas {
	l := &localReplicas{Replicas: s.replicas, s: s}
	for i := range s.cluster.Groups {
		l.senders = append(l.senders, s.scheduler.newSender(fair.Tenant{Member: node}, statemachine.GroupID(i+1)))
	}
	return l
}

// Propose implements protocol.LocalReplicas. It decodes a batch only if that may have to be
// truncated, and otherwise assumes that it has acquires.
func (l *localReplicas) Propose(group statemachine.GroupID, data []byte, _ time.Duration, report func(error)) {
	l.senders[group-1].submit(maphash.Bytes(l.s.seed, data), func(room int) entry {
		e := entry{acquires: true, holder: true, offered: len(data)}
		if len(data) > room {
			batch, _ := statemachine.DecodeBatch(data) // this process has encoded it
			if truncate(&batch, room) {
				data = reencode(batch)
			}
			e.acquires = hasAcquires(batch)
		}
		e.bytes = len(data)
		e.propose = func(done func(error)) { l.s.propose(group, data, done, report) }
		return e
	})
}

// RequestCredit implements protocol.LocalReplicas.
func (l *localReplicas) RequestCredit(group statemachine.GroupID, onCredit func(protocol.Credit)) {
	l.senders[group-1].requestCredit(onCredit)
}
