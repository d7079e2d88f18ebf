package raftnode

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

func TestTieBreaker(t *testing.T) {
	const node, long = 2, 10 * testTimeout
	request := func(from, to uint64) raftpb.Message {
		return raftpb.Message{Type: raftpb.RequestPreVote, ShardID: 1, From: from, To: to, Term: 8, LogTerm: 7, LogIndex: 70}
	}
	batchWith := func(m raftpb.Message) raftpb.MessageBatch {
		return raftpb.MessageBatch{DeploymentId: 5, Requests: []raftpb.Message{heartbeat(), m}}
	}
	newRules := func(deliver raftio.MessageHandler) *messageRules {
		rules := newTestRules(Config{Node: node, ElectionTimeout: electionTicks * long}, nil)
		rules.local.handler = deliver
		return rules
	}

	simulate(t, "delays the higher node ID by one tick", func(t *testing.T) {
		late := make(chan raftpb.MessageBatch, 1)
		c := newRules(func(b raftpb.MessageBatch) { late <- b })
		defer c.tieBreaker.close()
		start := time.Now()
		c.outgoing(batchWith(request(node, 3)).Requests)
		require.False(t, c.delayTiedPreVote(batchWith(request(1, node)), request(1, node)))
		require.True(t, c.delayTiedPreVote(batchWith(request(3, node)), request(3, node)))
		require.Equal(t, raftpb.MessageBatch{DeploymentId: 5, Requests: []raftpb.Message{request(3, node)}}, <-late)
		require.Equal(t, long, time.Since(start))
	})

	t.Run("does not allocate for other messages", func(t *testing.T) {
		c, batch := newRules(nil), batchWith(heartbeat())
		defer c.tieBreaker.close()
		require.Zero(t, testing.AllocsPerRun(100, func() {
			c.outgoing(batch.Requests)
			c.delayTiedPreVote(batch, batch.Requests[0])
		}))
	})

	for name, change := range map[string]func(c *messageRules, m *raftpb.Message){
		"other message type":  func(_ *messageRules, m *raftpb.Message) { m.Type = raftpb.RequestVote },
		"other group":         func(_ *messageRules, m *raftpb.Message) { m.ShardID = 2 },
		"other term":          func(_ *messageRules, m *raftpb.Message) { m.Term++ },
		"longer log":          func(_ *messageRules, m *raftpb.Message) { m.LogIndex++ },
		"newer log":           func(_ *messageRules, m *raftpb.Message) { m.LogTerm++ },
		"own request too old": func(c *messageRules, _ *raftpb.Message) { c.tieBreaker.tick = 0 },
	} {
		t.Run(name, func(t *testing.T) {
			c, m := newRules(nil), request(3, node)
			defer c.tieBreaker.close()
			c.outgoing(batchWith(request(node, 3)).Requests)
			change(c, &m)
			require.False(t, c.delayTiedPreVote(batchWith(m), m))
		})
	}
}

// After a long quiescence, both followers campaign at their next tick.
func TestTieBreaker_PreventsSplitVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, s := startTracked(t)
		c.delay(election / 200) // makes the requests cross
		c.awaitQuiesced(s, 1)
		time.Sleep(2 * election)
		dead := c.leader(1)
		term := dead.node.Leader(1).Term
		dead.stop()
		before := s.preVotes.Load()
		for _, p := range c.running() {
			p.node.engine.wake(p.node.replica(1))
		}
		require.Equal(t, term+1, c.leader(1).node.Leader(1).Term)
		require.Greater(t, s.preVotes.Load()-before, int64(2), "both followers must have campaigned")
	})
}
