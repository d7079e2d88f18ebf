package raftnode

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// TestWhenAGroupIsWoken has one look in each line: what was applied, and what the node
// knows.
func TestWhenAGroupIsWoken(t *testing.T) {
	type look struct {
		applied                uint64
		wanted, occupied, wake bool
	}
	for name, looks := range map[string][]look{
		"NobodyUsesIt": {{applied: 7}, {applied: 7}, {applied: 7}, {applied: 7}, {applied: 7}, {applied: 7}},
		"NothingCameOfWhatWasAsked": {
			{applied: 7}, {applied: 7, wanted: true, wake: true}, {applied: 7}, {applied: 7, wanted: true, wake: true},
		},
		"ItAnswers": {{applied: 7, wanted: true}, {applied: 8, wanted: true}, {applied: 9, wanted: true}},
		"SomebodyHoldsOrWaits": {
			{applied: 7, occupied: true},
			{applied: 7, occupied: true}, {applied: 7, occupied: true}, {applied: 7, occupied: true, wake: true},
			{applied: 7, occupied: true}, {applied: 7, occupied: true}, {applied: 7, occupied: true, wake: true},
		},
		"SomebodyHoldsAndRenews": {
			{applied: 7, occupied: true}, {applied: 7, occupied: true}, {applied: 7, occupied: true},
			{applied: 8, occupied: true}, {applied: 8, occupied: true}, {applied: 8, occupied: true}, {applied: 8, occupied: true, wake: true},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var w groupWatch
			for i, l := range looks {
				require.Equal(t, l.wake, w.look(l.applied, l.wanted, l.occupied), "look %d", i+1)
			}
		})
	}
}

// sleepers are the replicas at rest, as their messages tell: one that goes to rest says
// so, and one that is awake says something else, heartbeats aside.
type sleepers struct {
	notes
	resting     map[statemachine.GroupID]map[statemachine.NodeID]bool
	candidacies int // requests for a vote
}

// hear is a tap that detains nothing.
func (s *sleepers) hear(m raftpb.Message, _ func()) (detained bool) {
	if (m.Type == raftpb.Heartbeat || m.Type == raftpb.HeartbeatResp) && m.Hint == 0 {
		return false // one with a hint is about a read
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	group, node := statemachine.GroupID(m.ShardID), statemachine.NodeID(m.From)
	if s.resting[group] == nil {
		s.resting[group] = make(map[statemachine.NodeID]bool)
	}
	s.resting[group][node] = m.Type == raftpb.Quiesce
	if m.Type == raftpb.RequestPreVote {
		s.candidacies++
	}
	s.tellLocked()
	return false
}

// startRestful starts three nodes with a short election timeout, because a group comes
// to rest after twenty of them.
func startRestful(t *testing.T, options ...option) (*cluster, *sleepers) {
	s := &sleepers{notes: newNotes(), resting: make(map[statemachine.GroupID]map[statemachine.NodeID]bool)}
	return start(t, 3, append(options, func(c *cluster) {
		before := c.change
		c.change = func(cfg *Config) {
			before(cfg)
			cfg.ElectionTimeout, cfg.Network = election/2, tappedNetwork{cfg.Network, s.hear}
		}
	})...), s
}

// rests waits until all replicas of a group that run are at rest.
func (c *cluster) rests(s *sleepers, group statemachine.GroupID) {
	c.t.Helper()
	s.await(c.t, "a group to rest", func() bool {
		for _, p := range c.peers {
			if p.node != nil && !s.resting[group][p.id] {
				return false
			}
		}
		return true
	})
}

// awaitLeader waits until what the node knows of who leads group 1 is so. It asks for
// nothing.
func (p *peer) awaitLeader(what string, holds func(leader statemachine.NodeID) bool) {
	p.cluster.t.Helper()
	sink := p.sinks[0]
	sink.await(p.cluster.t, "word of "+what, func() bool {
		n := len(sink.leaders)
		return n > 0 && holds(sink.leaders[n-1].Leader)
	})
}

// undisturbed tries until nobody has stood for election meanwhile: on a busy machine
// somebody may for other reasons.
func (s *sleepers) undisturbed(t *testing.T, try func()) {
	t.Helper()
	candidacies := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.candidacies
	}
	for tries := 1; ; tries++ {
		before := candidacies()
		try()
		if candidacies() == before {
			return
		}
		require.Less(t, tries, 5, "somebody stood for election, each time")
	}
}

func TestAGroupAtRestAnswersAtOnce(t *testing.T) {
	t.Parallel()
	for name, asks := range map[string]func(c *cluster) *peer{
		"ToItsLeader": func(c *cluster) *peer { return c.leader(1) },
		"ToAFollower": func(c *cluster) *peer { return c.other(c.leader(1)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, s := startRestful(t)
			c.anyone().send(1)
			s.undisturbed(t, func() {
				c.rests(s, 1)
				asks(c).send(1)
			})
			s.undisturbed(t, func() {
				c.rests(s, 1)
				asks(c).read(1)
			})
		})
	}
}

func TestALeaderThatDiedAtRestIsReplacedWhenSomethingIsAsked(t *testing.T) {
	t.Parallel()
	for name, ask := range map[string]func(p *peer){
		"ToApplyABatch": func(p *peer) { p.send(1) },
		"ToRead":        func(p *peer) { p.read(1) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, s := startRestful(t)
			c.anyone().send(1)
			c.rests(s, 1)
			c.leader(1).stop()
			ask(c.anyone())
		})
	}
}

// Nobody asks for anything, but the nodes try to reach one another.
func TestADeathAtRestIsFoundByWhoDoesNotReachTheDead(t *testing.T) {
	t.Parallel()
	var dead [4]atomic.Bool // by node
	c, s := startRestful(t, withConfig(func(cfg *Config) {
		cfg.Unreachable = func(node statemachine.NodeID) bool { return dead[node].Load() }
	}))
	c.anyone().send(1)
	c.rests(s, 1)
	first := c.leader(1)
	first.stop()
	dead[first.id].Store(true)
	c.anyone().awaitLeader("another leader", func(id statemachine.NodeID) bool { return id != 0 && id != first.id })
	c.rests(s, 1)
	second := c.leader(1)
	follower := c.other(second)
	follower.stop()
	dead[follower.id].Store(true)
	second.awaitLeader("no leader, without a majority", func(id statemachine.NodeID) bool { return id == 0 })
}

// The others did not reach the leader, but it reached them, and never missed anything.
func TestALeaderThatWasReplacedAtRestLearnsOfItWhenItIsReachedAgain(t *testing.T) {
	t.Parallel()
	var unreached atomic.Uint64 // a node
	c, s := startRestful(t, withConfig(func(cfg *Config) {
		cfg.Unreachable = func(node statemachine.NodeID) bool { return uint64(node) == unreached.Load() }
	}))
	c.anyone().send(1)
	c.rests(s, 1)
	old := c.leader(1)
	one := c.other(old)
	two := c.other(old, one)
	for _, p := range []*peer{one, two} {
		c.network.Partition(c.address(p.id), c.address(old.id))
	}
	unreached.Store(uint64(old.id))
	another := func(id statemachine.NodeID) bool { return id != 0 && id != old.id }
	one.awaitLeader("another leader", another)
	s.await(t, "the others to rest", func() bool { return s.resting[1][one.id] && s.resting[1][two.id] })
	require.Equal(t, old.id, old.node.Leader(1).Leader)
	c.network.HealAll()
	unreached.Store(0)
	old.awaitLeader("another leader", another)
}

// Without a leader nothing expires, and nobody need ask for anything.
func TestALeaderOfAGroupWithALeaseIsReplacedAtOnce(t *testing.T) {
	t.Parallel()
	c, s := startRestful(t, withGroups(2))
	c.other(c.leader(1)).acquire(1, "held", time.Hour)
	c.anyone().send(2)
	c.rests(s, 2) // so group 1 would, too
	dead := c.leader(1)
	dead.stop()
	c.anyone().awaitLeader("another leader", func(leader statemachine.NodeID) bool { return leader != 0 && leader != dead.id })
}

func TestANodeThatStartsLeavesTheLeaderOfAGroupAtRest(t *testing.T) {
	t.Parallel()
	c, s := startRestful(t)
	c.anyone().send(1)
	s.undisturbed(t, func() {
		c.rests(s, 1)
		p := c.other(c.leader(1))
		p.stop()
		require.NoError(t, p.start())
		p.awaitLeader("a leader", func(leader statemachine.NodeID) bool { return leader != 0 })
	})
}

func TestANodeThatWasCutOffFindsAGroupAtRest(t *testing.T) {
	t.Parallel()
	c, s := startRestful(t)
	c.anyone().send(1)
	p := c.other(c.leader(1))
	c.network.Isolate(c.address(p.id))
	s.await(t, "the others to rest", func() bool {
		for id := range c.peers {
			if id != p.id && !s.resting[1][id] {
				return false
			}
		}
		return true
	})
	p.awaitLeader("no leader", func(leader statemachine.NodeID) bool { return leader == 0 })
	c.network.Rejoin(c.address(p.id))
	p.awaitLeader("a leader", func(leader statemachine.NodeID) bool { return leader != 0 })
	p.send(1)
}

// The engine counts the time of a transfer only while the group is awake, and a leader
// takes no proposals meanwhile.
func TestATransferToADeadNodeWakesAGroupAtRest(t *testing.T) {
	t.Parallel()
	c, s := startRestful(t)
	c.anyone().send(1)
	leader := c.leader(1)
	dead := c.other(leader)
	dead.stop()
	c.rests(s, 1)
	require.NoError(t, leader.node.Transfer(1, dead.id))
	s.await(t, "the leader to wake", func() bool { return !s.resting[1][leader.id] })
	c.leader(1).send(1)
}
