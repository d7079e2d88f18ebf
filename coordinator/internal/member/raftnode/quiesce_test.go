package raftnode

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func TestGroupWatch_ShouldWake(t *testing.T) {
	type check struct {
		applied             uint64
		urgent, inUse, wake bool
	}
	for name, checks := range map[string][]check{
		"idle": {{applied: 7}, {applied: 7}, {applied: 7}, {applied: 7}, {applied: 7}, {applied: 7}},
		"proposal not applied": {
			{applied: 7}, {applied: 7, urgent: true, wake: true}, {applied: 7}, {applied: 7, urgent: true, wake: true},
		},
		"proposals applied": {{applied: 7, urgent: true}, {applied: 8, urgent: true}, {applied: 9, urgent: true}},
		"in use": {
			{applied: 7, inUse: true},
			{applied: 7, inUse: true}, {applied: 7, inUse: true}, {applied: 7, inUse: true, wake: true},
			{applied: 7, inUse: true}, {applied: 7, inUse: true}, {applied: 7, inUse: true, wake: true},
		},
		"in use and renewed": {
			{applied: 7, inUse: true}, {applied: 7, inUse: true}, {applied: 7, inUse: true},
			{applied: 8, inUse: true}, {applied: 8, inUse: true}, {applied: 8, inUse: true}, {applied: 8, inUse: true, wake: true},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var w groupWatch
			for i, l := range checks {
				require.Equal(t, l.wake, w.shouldWake(l.applied, l.urgent, l.inUse), "check %d", i+1)
			}
		})
	}
}

// quiesceTracker infers from outgoing messages which replicas are quiesced.
type quiesceTracker struct {
	monitor
	quiesced map[[2]uint64]bool // by group and node
	preVotes atomic.Int64
}

func (s *quiesceTracker) observe(m raftpb.Message, _ func()) bool {
	if (m.Type == raftpb.Heartbeat || m.Type == raftpb.HeartbeatResp) && m.Hint == 0 {
		return false // only heartbeats for a read count as activity
	}
	if m.Type == raftpb.RequestPreVote {
		s.preVotes.Add(1)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.quiesced[[2]uint64{m.ShardID, m.From}] = m.Type == raftpb.Quiesce
	s.broadcastLocked()
	return false
}

// startTracked starts three nodes and applies one entry in group 1.
func startTracked(t *testing.T, options ...option) (*cluster, *quiesceTracker) {
	s := &quiesceTracker{monitor: newMonitor(), quiesced: make(map[[2]uint64]bool)}
	c := start(t, 3, append(options, withTap(s.observe))...)
	c.first().send(1)
	return c, s
}

// withUnreachable makes Config.Unreachable report the node with the stored ID. A group does not
// quiesce while a voter that counts as reachable lags.
func withUnreachable(id *atomic.Uint64) option {
	return withConfig(func(cfg *Config) {
		cfg.Unreachable = func(node statemachine.NodeID) bool { return uint64(node) == id.Load() }
	})
}

// awaitQuiesced waits until the group is quiesced on all running nodes, except for
// the given ones.
func (c *cluster) awaitQuiesced(s *quiesceTracker, group uint64, except ...*peer) {
	c.t.Helper()
	s.await(c.t, "quiescence", func() bool {
		return !slices.ContainsFunc(c.running(except...), func(p *peer) bool {
			return !s.quiesced[[2]uint64{group, uint64(p.id)}]
		})
	})
}

// awaitLeader waits until the Sink of group 1 reports the given leader.
func (p *peer) awaitLeader(want statemachine.NodeID) {
	p.cluster.t.Helper()
	sink := p.sinks[0]
	sink.await(p.cluster.t, fmt.Sprint("leader ", want), func() bool {
		n := len(sink.leaders)
		return n > 0 && sink.leaders[n-1].Leader == want
	})
}

func TestQuiesce_RequestWakesGroup(t *testing.T) {
	for name, request := range map[string]func(p *peer){
		"propose": func(p *peer) { p.send(1) },
		"read":    func(p *peer) { p.read(1) },
	} {
		simulate(t, name, func(t *testing.T) {
			c, s := startTracked(t)
			leader := c.leader(1)
			c.awaitQuiesced(s, 1)
			preVotes := s.preVotes.Load()
			for _, p := range []*peer{leader, c.other(leader)} {
				request(p)
				time.Sleep(election)
				c.awaitQuiesced(s, 1)
			}
			require.Equal(t, preVotes, s.preVotes.Load(), "unnecessary election")

			// A request also leads to the replacement of a dead leader.
			leader.stop()
			request(c.first())
		})
	}
}

func TestQuiesce_UnreachablePeerWakesGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dead [4]atomic.Bool // by node
		c, s := startTracked(t, withConfig(func(cfg *Config) {
			cfg.Unreachable = func(node statemachine.NodeID) bool { return dead[node].Load() }
		}))
		kill := func(p *peer) {
			c.awaitQuiesced(s, 1)
			p.stop()
			dead[p.id].Store(true)
		}
		kill(c.leader(1))
		next := c.leader(1)
		kill(c.other(next))
		next.awaitLeader(0) // it must step down without a quorum
	})
}

// In a one-way partition, a quiesced leader does not notice that it was replaced.
func TestQuiesce_DeposedLeaderCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var unreachable atomic.Uint64
		c, s := startTracked(t, withUnreachable(&unreachable))
		c.awaitQuiesced(s, 1)
		old := c.leader(1)
		for _, p := range c.running(old) {
			c.network.Partition(c.address(p.id), c.address(old.id))
		}
		unreachable.Store(uint64(old.id))
		next := c.leader(1, old)
		c.awaitQuiesced(s, 1, old)
		time.Sleep(election)
		require.Equal(t, old.id, old.node.Leader(1).Leader)
		c.network.HealAll()
		unreachable.Store(0)
		old.awaitLeader(next.id)
	})
}

// Leases and delays cannot end without a leader, so a dead one must be replaced even if
// there are no requests (G6).
func TestQuiesce_LeaseKeepsGroupAwake(t *testing.T) {
	acquire := statemachine.Acquire{
		Seq: 1, Claims: []statemachine.Claim{{Key: "key", Mode: statemachine.Exclusive}}, TTL: time.Hour,
		Options: statemachine.Options{LockDelay: time.Minute},
	}
	for name, commands := range map[string][]statemachine.Command{
		"held":    {acquire},
		"delayed": {acquire, statemachine.Release{Seq: 1, Abandoned: true}},
	} {
		simulate(t, name, func(t *testing.T) {
			c := start(t, 3)
			c.other(c.leader(1)).send(1, commands...)
			time.Sleep(25 * election)
			c.leader(1).stop()
			c.leader(1)
		})
	}
}

func TestQuiesce_RestartKeepsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, s := startTracked(t)
		c.awaitQuiesced(s, 1)
		leader, preVotes := c.leader(1), s.preVotes.Load()
		p := c.other(leader)
		p.stop()
		require.NoError(t, p.start())
		p.awaitLeader(leader.id)
		require.Equal(t, preVotes, s.preVotes.Load())
	})
}

func TestQuiesce_IsolatedNodeRejoins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var unreachable atomic.Uint64
		c, s := startTracked(t, withUnreachable(&unreachable))
		p := c.other(c.leader(1))
		c.network.Isolate(c.address(p.id))
		unreachable.Store(uint64(p.id))
		c.awaitQuiesced(s, 1, p)
		p.awaitLeader(0)
		c.network.Rejoin(c.address(p.id))
		unreachable.Store(0)
		c.leader(1)
		p.send(1)
	})
}

// A transfer blocks proposals and times out only while the group is awake.
func TestQuiesce_FailedTransferTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var unreachable atomic.Uint64
		c, s := startTracked(t, withUnreachable(&unreachable))
		leader := c.leader(1)
		dead := c.other(leader)
		dead.stop()
		unreachable.Store(uint64(dead.id))
		c.awaitQuiesced(s, 1)
		require.NoError(t, leader.node.Transfer(1, dead.id))
		time.Sleep(2 * election)
		require.NoError(t, leader.propose(1, leader.encode(1), election))
	})
}

// An idle group quiesces at its first attempt, although a RateLimit message from a distant
// follower may still be in flight.
func TestQuiesce_FirstAttemptSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const groups, distance = electionTicks, election / 5
		var sent [groups + 1]atomic.Int64
		c := start(t, 3, withGroups(groups), withTap(func(m raftpb.Message, _ func()) bool {
			sent[m.ShardID].Add(1)
			return false
		}))
		leader, distant := c.peers[1], c.peers[3]
		for group := statemachine.GroupID(1); group <= groups; group++ {
			c.transfer(group, leader)
		}
		for _, p := range c.running(distant) {
			c.network.Delay(c.address(p.id), c.address(distant.id), distance, distance)
			c.network.Delay(c.address(distant.id), c.address(p.id), distance, distance)
		}
		time.Sleep(election)
		// Each group becomes idle at a different tick of the election timeout.
		for r := range leader.node.groups.replicas {
			leader.node.engine.wake(r)
			time.Sleep(election / electionTicks)
		}
		time.Sleep(22 * election)

		for group := range sent {
			sent[group].Store(0)
		}
		time.Sleep(3 * election)
		for group := range sent {
			assert.Zero(t, sent[group].Load(), "messages of group %d", group)
		}
	})
}
