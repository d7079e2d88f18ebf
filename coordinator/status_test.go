package coordinator_test

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
)

func TestStatus(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3)
		ctx := harness.Context(t)
		co := n.Coordinator()
		require.NoError(t, c.MoveLeader(ctx, "key", 2))
		step(t, "identity", func() {
			s := co.Status()
			require.Equal(t, "locktest", s.Cluster)
			require.Equal(t, processOf(n), coordinator.Process{Node: s.NodeID, Client: s.Client, Instance: s.Instance})
			require.NoError(t, s.Err)
			if r == clientRole {
				require.Nil(t, s.Member)
				require.Len(t, s.Peers, 3)
				require.Equal(t, 1, c.Node(int(s.Groups[0].Via)).Status().Member.Clients)
				return
			}
			require.True(t, s.Member.Admitted)
			require.EqualValues(t, 1, s.Member.Incarnation)
			n.Restart()
			co = n.Coordinator()
			require.NoError(t, c.WaitAvailable(ctx))
			require.EqualValues(t, 2, co.Status().Member.Incarnation)
		})
		step(t, "groups", func() {
			require.NoError(t, c.MoveLeader(ctx, "key", 2))
			lease := n.Acquire(t, "key")
			waiter := n.StartAcquire(t, "key")
			n.WaitQueueLen(t, "key", 1)
			require.NoError(t, c.WaitEqualDumps(ctx))
			c.WaitFor(t, func() bool { return n.GroupStatus("key").Leader == 2 })
			s := co.Status()
			require.Equal(t, 2, s.Requests)
			require.Len(t, s.Groups, harness.Groups)
			g := s.Groups[c.Group("key")-1]
			require.Equal(t, c.Group("key"), g.Group)
			require.NotZero(t, g.Term)
			require.NotZero(t, g.AppliedIndex)
			g = c.Node(1).GroupStatus("key") // only members have totals
			require.Equal(t, []int{1, 1, 1, 1}, []int{g.Leases, g.Waiters, g.Keys, g.LongestQueue})
			harness.Release(t, lease)
			require.Equal(t, 1, g.ActiveSessions)
			harness.Release(t, waiter.Lease())
			c.WaitIdle(t)
		})
		step(t, "batches", func() {
			n.Acquire(t, "key")
			before := co.Status()
			time.Sleep(harness.TTL / 2)
			require.Greater(t, co.Status().Batches, before.Batches)
		})
		step(t, "after Close", func() {
			before := co.Status()
			n.Close()
			after := co.Status()
			require.GreaterOrEqual(t, after.Batches, before.Batches)
			require.NoError(t, after.Err)
		})
	})
}

func TestHealth_UnavailableWhileIsolated(t *testing.T) {
	t.Parallel()
	for _, state := range []string{"busy", "idle", "starting"} {
		t.Run(state, func(t *testing.T) {
			forEachRole(t, func(t *testing.T, r role) {
				c, n := r.setup(t, 3)
				c.WaitFor(t, func() bool { return testcluster.CheckCaughtUp(n.Coordinator()) == nil })
				for _, peer := range c.Nodes() {
					c.BlackHole(n.ID(), peer.ID())
					c.BlackHole(peer.ID(), n.ID())
				}
				switch state {
				case "busy":
					n.StartAcquire(t, "key")
				case "starting":
					n.Kill()
					n.Restart()
					require.Error(t, n.Coordinator().Available())
				}
				co := n.Coordinator()
				c.WaitFor(t, func() bool { return co.Available() != nil })
				require.ErrorIs(t, co.Available(), coordinator.ErrUnavailable)
				require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, co.Available()))
				require.NoError(t, co.Live())

				c.Heal()
				c.WaitFor(t, func() bool { return testcluster.CheckCaughtUp(co) == nil })
			})
		})
	}
}

func TestHealth_DuringShutdown(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		ctx := harness.Context(t)
		co := n.Coordinator()
		c.WaitFor(t, func() bool { return co.Available() == nil })
		lease := n.Acquire(t, "key")
		stopped := harness.Go(func() error { return co.Shutdown(ctx) })
		harness.Receive(t, co.Done())
		require.ErrorIs(t, co.Available(), coordinator.ErrClosed)
		require.True(t, lease.Held())
		require.NoError(t, co.Live())
		harness.Release(t, lease)
		require.NoError(t, harness.Receive(t, stopped))
		require.ErrorIs(t, co.Available(), coordinator.ErrClosed)
		require.NoError(t, co.Live())
	})
}

func TestStatus_JSONHasErrorMessages(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := memberRole.setup(t, 3, oneGroup)
		c.Node(2).Kill()
		n.SetDiskFree(1)
		c.WaitFor(t, func() bool { return n.Status().Peers[0].Err != nil && n.Status().Member.DiskErr != nil })
		s := n.Status()
		encoded, err := json.Marshal(s)
		require.NoError(t, err)
		for _, err := range []error{s.Peers[0].Err, s.Member.DiskErr} {
			message, _ := json.Marshal(err.Error())
			require.Contains(t, string(encoded), string(message))
		}
		require.ErrorIs(t, s.Member.DiskErr, coordinator.ErrDiskSpace)
	})
}

func TestStateEvent_JSONHasErrorMessage(t *testing.T) {
	encoded, err := json.Marshal(&coordinator.StateEvent{RequestMeta: coordinator.RequestMeta{Request: 7}, Err: coordinator.ErrLeaseLost})
	require.NoError(t, err)
	var fields map[string]any
	require.NoError(t, json.Unmarshal(encoded, &fields))
	require.Equal(t, coordinator.ErrLeaseLost.Error(), fields["Err"])
	require.EqualValues(t, 7, fields["Request"])
}

func TestStateEvent_JSONOmitsContext(t *testing.T) {
	ctx := struct {
		context.Context
		Password string
	}{t.Context(), "secret"}
	encoded, err := json.Marshal(&coordinator.StateEvent{RequestMeta: coordinator.RequestMeta{Values: ctx}})
	require.NoError(t, err)
	require.NotContains(t, string(encoded), ctx.Password)
}

func TestWaitAvailable_WipedMemberWithoutQuorum(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := memberRole.setup(t, 3, oneGroup)
		c.Node(2).Kill()
		n.Wipe()
		n.Restart()
		ctx, cancel := context.WithTimeout(t.Context(), 10*harness.ElectionTimeout)
		defer cancel()
		err := n.Coordinator().WaitAvailable(ctx)
		require.ErrorContains(t, err, "another store")
		require.NotContains(t, err.Error(), "raftnode")
	})
}

func TestHealth_AvailableSummarizesUnreachablePeers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := harness.New(t, 4, oneGroup)
		c.Isolate(4)
		co := c.Node(4).Coordinator()
		c.WaitFor(t, func() bool {
			return co.Available() != nil && !slices.ContainsFunc(co.Status().Peers, func(p coordinator.PeerStatus) bool { return p.Err == nil })
		})
		require.Regexp(t, "cannot reach node-1: .*; also unreachable: node-2, node-3", co.Available().Error())
		require.Less(t, len(co.Available().Error()), 250, co.Available())
	})
}
