package host

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
)

func (cl *cluster) waitCaughtUp(id nodeID) {
	cl.waitFor(func() bool { return cl.nodes[id].Health().CatchUpErr == nil })
}

// blockWhile returns a hook that blocks for as long as blocked is set.
func blockWhile(blocked *atomic.Bool) func() {
	return func() {
		for blocked.Load() {
			time.Sleep(election)
		}
	}
}

// blockStep configures a member to wait before a membership step for as long as blocked is set.
func blockStep(action catalog.Action, blocked *atomic.Bool) func(*Config) {
	return func(cfg *Config) {
		cfg.Env.OnStep = func(step string) {
			if step == string(action) {
				blockWhile(blocked)()
			}
		}
	}
}

func TestReadiness_WaitsForPromotion(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var blocked atomic.Bool
		defer blocked.Store(false)
		cl.configure = blockStep(catalog.Promote, &blocked)
		cl.startGroup()
		blocked.Store(true)
		cl.wipe(3)
		cl.start(3)
		time.Sleep(20 * election)
		require.NoError(t, cl.nodes[3].Health().MemberErr)
		require.ErrorContains(t, cl.nodes[3].Health().CatchUpErr, "become voters")

		blocked.Store(false)
		cl.waitCaughtUp(3)
		cl.wipe(2)
		cl.waitReady(1, 3)
	})
}

// A spare replaces a lost voter as a member, but the voter's replica goes to another member.
func TestReadiness_NewMemberWaitsForReplicaElsewhere(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var blocked atomic.Bool
		defer blocked.Store(false)
		cl.configure = func(cfg *Config) {
			cfg.Bootstrap.Replicas = 3
			blockStep(catalog.AddLearner, &blocked)(cfg)
		}
		cl.start(1, 2, 3, 4, 5, 6)
		cl.resize(1, 6)
		blocked.Store(true)
		cl.stop(3)
		cl.start(7)
		cl.waitFor(func() bool { return cl.nodes[4].HasReplica(1) })
		time.Sleep(2 * election)
		require.False(t, cl.nodes[7].Health().Spare)
		require.ErrorContains(t, cl.nodes[7].Health().CatchUpErr, "group 1 to get a new voter")

		cl.stop(7)
		cl.start(7)
		time.Sleep(5 * election)
		require.ErrorContains(t, cl.nodes[7].Health().CatchUpErr, "group 1 to get a new voter", "after a restart")

		blocked.Store(false)
		cl.waitCaughtUp(7)
		cl.stop(2)
		cl.waitReady(1, 4)
	})
}

// A lost voter's successor is slow, and another new member is promoted first.
func TestReadiness_OnlyNewVoterWaitsForSuccessor(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var blocked atomic.Bool
		defer blocked.Store(false)
		cl.startGroup()
		stopWriting := cl.write(1, election/2)
		time.Sleep(3 * election)
		stopWriting()
		blocked.Store(true)
		cl.stop(3)
		cl.configure = func(cfg *Config) { cfg.Env.OnApply = func(_, _, _ uint64) { blockWhile(&blocked)() } }
		cl.start(4)
		cl.waitFor(func() bool { return cl.nodes[4].HasReplica(1) })

		cl.configure = func(*Config) {}
		cl.stop(2)
		cl.start(2)
		cl.waitCaughtUp(2)

		cl.commitChange(1, catalog.Change{Op: catalog.OpResize, Size: 4})
		cl.start(5)
		cl.waitFor(func() bool { return slices.Contains(cl.nodes[1].Membership().Groups[0].Voters, 5) })
		time.Sleep(2 * election)
		require.ErrorContains(t, cl.nodes[5].Health().CatchUpErr, "group 1 to get a new voter")
		blocked.Store(false)
		cl.waitCaughtUp(5)
	})
}

func TestReadiness_WaitsForCatchUpOnlyOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		leader, follower := cl.startGroup()
		cl.stop(follower)
		stopWriting := cl.write(leader, election/2)
		defer stopWriting()
		time.Sleep(election)

		var blocked atomic.Bool
		defer blocked.Store(false)
		blocked.Store(true)
		cl.configure = func(cfg *Config) { cfg.Env.OnApply = func(_, _, _ uint64) { blockWhile(&blocked)() } }
		cl.start(follower)
		catchUpErr := func() error { return cl.nodes[follower].Health().CatchUpErr }
		time.Sleep(20 * election)
		require.ErrorContains(t, catchUpErr(), "to catch up")
		blocked.Store(false)
		cl.waitCaughtUp(follower)

		blocked.Store(true)
		cl.stop(follower%3 + 1)
		cl.stop((follower+1)%3 + 1)
		time.Sleep(5 * election)
		require.NoError(t, catchUpErr(), "later lag")
	})
}

// Node 2 stops while it has no replica, and is assigned one while it is down.
func TestReadiness_DistrustsStoredCatalog(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1, 2)
		cl.resize(1, 3)
		cl.waitCaughtUp(2)
		cl.stop(2)
		cl.start(3)
		cl.waitFor(func() bool { return cl.nodes[3].HasReplica(1) })

		cl.network.Isolate(address(2))
		cl.start(2)
		time.Sleep(5 * election)
		require.ErrorIs(t, cl.nodes[2].Health().CatchUpErr, errStaleCatalog)
		cl.network.HealAll()
		cl.waitCaughtUp(2)
		require.Len(t, cl.nodes[2].Membership().Groups[0].Voters, 3)
	})
}

// A node loses its disk after the first catalog has listed it, and before it has stored that.
func TestBootstrap_SurvivesWipe(t *testing.T) {
	for _, victim := range []nodeID{1, 3} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			var round catalog.Round
			for _, id := range cl.peers {
				cl.start(id)
				n := cl.nodes[id]
				round.Answers = append(round.Answers, catalog.Answer{Node: id, Report: n.in().reporter.report(), Config: n.cfg.Bootstrap})
				cl.stop(id)
			}
			proposal, err := round.Propose(1)
			require.NoError(t, err)
			cl.start(2)
			require.NoError(t, cl.nodes[2].in().id.Update(func(s *datadir.State) bool {
				s.SetCatalog(proposal)
				return true
			}))
			cl.stop(2)
			cl.start(victim)
			cl.wipe(victim)

			cl.start(1, 2, 3)
			for _, id := range cl.peers {
				cl.waitCaughtUp(id)
				require.Equal(t, proposal.ID, cl.nodes[id].Membership().ID)
			}
		})
	}
}

// Other processes trust the settings of one that is ready; see catalog.Round.CheckRollout.
func TestSetReady_ShowsInAnswers(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1)
		n := cl.nodes[1]
		answer := n.in().gate.SeedsClient().Local
		require.False(t, answer(seeds.Question{}).Ready)
		n.SetReady()
		require.True(t, answer(seeds.Question{}).Ready)
	})
}
