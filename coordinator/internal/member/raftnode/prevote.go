package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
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
	node    statemachine.NodeID
	tick    time.Duration
	deliver raftio.MessageHandler

	closing context.Context
	cancel  context.CancelFunc
	delayed sync.WaitGroup

	mu   sync.Mutex
	sent map[uint64]preVote // by group
}

// preVote describes the last PreVote request that this node sent.
type preVote struct {
	term, logTerm, logIndex uint64
	at                      time.Time
}

// ties reports whether m is equivalent to c and c is less than a tick old.
func (c preVote) ties(m raftpb.Message, tick time.Duration) bool {
	return c.term == m.Term && c.logTerm == m.LogTerm && c.logIndex == m.LogIndex && time.Since(c.at) < tick
}

func newTieBreaker(node statemachine.NodeID, tick time.Duration, deliver raftio.MessageHandler) *tieBreaker {
	c := &tieBreaker{node: node, tick: tick, deliver: deliver, sent: make(map[uint64]preVote)}
	c.closing, c.cancel = context.WithCancel(context.Background())
	return c
}

// observeSend records the PreVote requests in an outgoing batch.
func (b *tieBreaker) observeSend(batch raftpb.MessageBatch) {
	for i := range batch.Requests {
		if m := &batch.Requests[i]; m.Type == raftpb.RequestPreVote {
			b.mu.Lock()
			b.sent[m.ShardID] = preVote{m.Term, m.LogTerm, m.LogIndex, time.Now()}
			b.mu.Unlock()
		}
	}
}

// delay reports whether m ties with this node's own request. If so, it delivers m
// later, and the caller must remove m from the batch.
func (b *tieBreaker) delay(batch raftpb.MessageBatch, m raftpb.Message) bool {
	if m.Type != raftpb.RequestPreVote || catalog.ReplicaID(m.From).Node() < b.node {
		return false
	}
	b.mu.Lock()
	own := b.sent[m.ShardID]
	b.mu.Unlock()
	if !own.ties(m, b.tick) {
		return false
	}
	batch.Requests = []raftpb.Message{m}
	b.delayed.Go(func() {
		select {
		case <-time.After(b.tick):
			b.deliver(batch)
		case <-b.closing.Done():
		}
	})
	return true
}

// close drops delayed requests. The listener must already be closed.
func (b *tieBreaker) close() {
	b.cancel()
	b.delayed.Wait()
}
