package host

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// clockOffset takes the clock of a bubble to the year 2030.
const clockOffset = 30 * 365 * 24 * time.Hour

func trueReading() uint64 { return uint64(clock.TokenAt(time.Now().Add(clockOffset))) }

// setClocks gives the nodes clocks in 2030, with the given errors. Later changes of skew take effect
// at the next start.
func (cl *cluster) setClocks(skew map[nodeID]time.Duration) {
	cl.configure = func(cfg *Config) {
		offset := clockOffset + skew[cfg.Node]
		cfg.Env.TokenClock = func() time.Time { return time.Now().Add(offset) }
		cfg.Env.DisableLeaderBalancing = true
	}
}

// proposeOnce makes one attempt to commit a batch through a node.
func (cl *cluster) proposeOnce(via nodeID, group statemachine.GroupID) error {
	batch := protocol.OpenBatch(protocol.MemberSession(statemachine.Owner{1}, via))
	done := make(chan error, 1)
	cl.nodes[via].in().Propose(group, batch, election, func(err error) { done <- err })
	return <-done
}

// proposeBatch commits a batch through a node, and returns the counter of the group afterwards.
func (cl *cluster) proposeBatch(via nodeID) uint64 {
	cl.waitFor(func() bool { return cl.proposeOnce(via, 1) == nil })
	return cl.nodes[via].Status(1).Meta.Counter
}

// requireRaise asserts that the next batch through a node raises the counter to the true time, and
// that a later one does not.
func (cl *cluster) requireRaise(via nodeID) {
	cl.t.Helper()
	time.Sleep(election)
	before := trueReading()
	counter := cl.proposeBatch(via)
	// A peer's reading and its age are each rounded down to a microsecond.
	const rounding = 1
	require.GreaterOrEqual(cl.t, counter, before-rounding)
	require.LessOrEqual(cl.t, counter, trueReading())
	time.Sleep(election)
	require.Equal(cl.t, counter, cl.proposeBatch(via), "the counter follows the clock")
}

func TestCounter_Raised(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.setClocks(map[nodeID]time.Duration{1: clockOffset})
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		t.Log("after a start, to the median")
		cl.requireRaise(1)

		t.Log("after an election")
		before := cl.nodes[1].Status(1).LeaderInfo
		ctx, cancel := context.WithTimeout(t.Context(), 10*election)
		defer cancel()
		cl.network.Isolate(address(before.Leader))
		other := before.Leader%3 + 1
		require.NoError(t, cl.nodes[other].in().syncCatalog(ctx))
		cl.network.HealAll()
		cl.waitReady(1, 2, 3)
		cl.requireRaise(1)

		t.Log("after the start of a peer")
		follower := nodeID(2)
		if cl.nodes[1].Status(1).Leader == 2 {
			follower = 3
		}
		cl.stop(follower)
		cl.start(follower)
		cl.waitReady(follower)
		cl.requireRaise(1)
	})
}

func TestCounter_WrongClockRestartsWhilePeerIsDown(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.setClocks(map[nodeID]time.Duration{1: 5 * 365 * 24 * time.Hour})
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.stop(1, 3)
		cl.start(1)
		cl.requireRaise(1)
	})
}

// A raise is due until the group itself has applied one.
func TestCounter_RaiseStaysDue(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var offset atomic.Int64
		cl.peers = []nodeID{1}
		cl.configure = func(cfg *Config) {
			cfg.Bootstrap.Groups = 2
			cfg.Env.TokenClock = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
		}
		cl.start(1)
		time.Sleep(3 * election)
		require.Zero(t, cl.proposeBatch(1), "the clock is not set")
		offset.Store(int64(clockOffset))
		require.NoError(t, cl.proposeOnce(1, 2))
		cl.requireRaise(1)
	})
}

func TestCounter_RaisedAfterFailedProposal(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.setClocks(nil)
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		time.Sleep(election)
		before := cl.nodes[1].Status(1).LeaderInfo
		follower := before.Leader%3 + 1
		cl.network.Partition(address(follower), address(before.Leader))
		require.Error(t, cl.proposeOnce(follower, 1))
		cl.network.HealAll()
		cl.waitReady(follower)
		cl.requireRaise(follower)
		require.Equal(t, before, cl.nodes[1].Status(1).LeaderInfo, "an election would cause a raise anyway")
	})
}

func TestCounter_WarnsWhenAhead(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		warned := func() bool {
			return strings.Contains(strings.Join(cl.nodes[1].Membership().Warnings, "\n"), "ahead of the clock")
		}
		skew := map[nodeID]time.Duration{1: maxCounterLead + 30*election}
		cl.peers = []nodeID{1}
		cl.setClocks(skew)
		cl.start(1)
		counter := cl.proposeBatch(1)
		require.False(t, warned())

		cl.stop(1)
		clear(skew)
		cl.start(1)
		require.Equal(t, counter, cl.proposeBatch(1))
		require.True(t, warned())
		time.Sleep(30 * election)
		require.False(t, warned())
	})
}
