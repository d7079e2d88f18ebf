package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
)

// tieBreaker prevents a split vote when two followers campaign simultaneously.
//
// If their PreVote requests cross, both are granted. Each node then votes for
// itself, and the group waits another election timeout. To avoid this, a node
// that has just sent a PreVote delays an equivalent request from a higher node ID
// by one tick, which is enough time to win. Raft tolerates any message delay, and
// one delay of one tick cannot prevent an election.
//
// Requests are equivalent if they have the same term and last log entry.
// Otherwise one of them is rejected anyway.
type tieBreaker struct {
	tick    time.Duration
	deliver raftio.MessageHandler

	closing context.Context
	cancel  context.CancelFunc
	delayed sync.WaitGroup

	mu   sync.Mutex
	sent map[uint64]sentPreVote // by group
}

// preVote identifies a PreVote request by its term and last log entry.
type preVote struct{ term, logTerm, logIndex uint64 }

// sentPreVote is the last request that this node sent in a group.
type sentPreVote struct {
	request preVote
	at      time.Time
}

func newTieBreaker(tick time.Duration, deliver raftio.MessageHandler) *tieBreaker {
	b := &tieBreaker{tick: tick, deliver: deliver, sent: make(map[uint64]sentPreVote)}
	b.closing, b.cancel = context.WithCancel(context.Background())
	return b
}

// record records a request that this node sends.
func (b *tieBreaker) record(group uint64, request preVote) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sent[group] = sentPreVote{request: request, at: time.Now()}
}

// ties reports whether this node sent an equivalent request less than a tick ago.
func (b *tieBreaker) ties(group uint64, request preVote) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	own := b.sent[group]
	return own.request == request && time.Since(own.at) < b.tick
}

// deliverLater delivers batch after one tick. It does not block.
func (b *tieBreaker) deliverLater(batch raftpb.MessageBatch) {
	b.delayed.Go(func() {
		select {
		case <-time.After(b.tick):
			b.deliver(batch)
		case <-b.closing.Done():
		}
	})
}

// close drops delayed requests. The node must have stopped receiving, so that no
// call to deliverLater follows.
func (b *tieBreaker) close() {
	b.cancel()
	b.delayed.Wait()
}
