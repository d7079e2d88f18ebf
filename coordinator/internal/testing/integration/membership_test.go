package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

type nodeIDs = []coordinator.NodeID

// waitCluster calls admin.Describe until the result satisfies cond.
func waitCluster(t *testing.T, c *coordinator.Coordinator, cond func(admin.Cluster) bool) admin.Cluster {
	t.Helper()
	for ctx := harness.Context(t); ; time.Sleep(harness.ElectionTimeout / 10) {
		info, err := admin.Describe(ctx, c)
		if err == nil && cond(info) {
			return info
		}
		if err != nil {
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
		}
		require.NoError(t, ctx.Err(), "%+v, error %v", info, err)
	}
}

func confirmed(info admin.Cluster) bool { return !info.Stale }

// requireVoters waits until no change is pending, and asserts that the given nodes are
// the only members and vote in every group.
func requireVoters(t *testing.T, c *coordinator.Coordinator, want ...coordinator.NodeID) {
	t.Helper()
	require.NoError(t, admin.WaitReconciled(harness.Context(t), c))
	info := waitCluster(t, c, confirmed)
	require.Len(t, info.Members, len(want))
	for _, g := range info.Groups {
		require.Equal(t, want, g.Voters, "group %d", g.Group)
		require.Empty(t, g.Learners, "group %d", g.Group)
	}
}

// nextToken acquires and releases "key".
func nextToken(t *testing.T, c *coordinator.Coordinator) token.Token {
	t.Helper()
	lease, err := c.Acquire(harness.Context(t), "key")
	require.NoError(t, err)
	harness.Release(t, lease)
	return lease.Token()
}

// requireBlocks asserts that call does not finish within two election timeouts.
func requireBlocks(t *testing.T, call func(context.Context) error) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.ElectionTimeout)
	defer cancel()
	err := call(ctx)
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	return err
}

// requirePending asserts that a membership change does not finish within two election timeouts,
// which is no outage.
func requirePending(t *testing.T, operator *coordinator.Coordinator) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.ElectionTimeout)
	defer cancel()
	err := admin.WaitReconciled(ctx, operator)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.NotErrorIs(t, err, coordinator.ErrUnavailable)
	return err
}

// replaceNode3 asserts that the cluster replaces node 3, and then tolerates a failure.
func replaceNode3(t *testing.T, c *harness.Cluster) {
	t.Helper()
	operator, n := c.Node(1).Coordinator(), c.Node(3)
	before := nextToken(t, n.Coordinator())
	require.False(t, n.Status().Member.Admitted)
	require.ErrorIs(t, n.Status().Member.Err, coordinator.ErrNotMember)
	require.Len(t, c.Dumps(1), 2, "node 3 must not run a replica")
	waitCluster(t, operator, func(info admin.Cluster) bool {
		return strings.Contains(info.Members[2].Problem, "replace it automatically")
	})

	requireVoters(t, operator, 1, 2, 3)
	require.NoError(t, n.Status().Member.Err)
	c.Node(2).Kill()
	require.Greater(t, nextToken(t, n.Coordinator()), before)
	require.NoError(t, c.WaitAvailable(harness.Context(t)))
	require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
}

func TestMembership_ReplaceWipedMember(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		c := harness.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) { logTo(&log)(cfg) }))
		lease := c.Node(3).Acquire(t, "held")
		c.Node(3).Wipe()
		c.Node(3).Restart()
		c.WaitFor(t, func() bool { return errors.Is(c.Node(3).Status().Member.Err, coordinator.ErrNotMember) })
		replaceNode3(t, c)
		require.Regexp(t, `msg="automatic repair committed" .*another store answers in place of node-3`, log.String())
		require.Equal(t, lease.Token(), c.Node(3).Inspect(t, "held").Holder.Token, "a replacement must not end a lease")
	})
}

func TestMembership_ReplaceRolledBackMember(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// Only the current leader knows how much of the log a follower has acknowledged.
		c := harness.New(t, 3, harness.Layout(1, 0))
		c.MoveAllLeaders(t, 1)
		n, backup := c.Node(3), filepath.Join(t.TempDir(), "backup")
		nextToken(t, n.Coordinator())
		synctest.Wait() // the node writes nothing during the copy
		copyTree(t, n.Dir(), backup)
		for range 10 {
			nextToken(t, n.Coordinator())
		}
		n.Close()
		n.Wipe()
		require.NoError(t, os.Rename(backup, n.Dir()))
		n.Restart()
		c.WaitFor(t, func() bool { return errors.Is(n.Status().Member.Err, member.ErrRolledBack) })
		replaceNode3(t, c)
	})
}

func TestMembership_RefusalsChangeNothing(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := harness.New(t, 3, harness.Layout(1, 0)), harness.Context(t)
		for _, operator := range []*coordinator.Coordinator{c.Node(1).Coordinator(), c.AddClient().Coordinator()} {
			before := waitCluster(t, operator, confirmed)
			for name, tc := range map[string]struct{ got, want error }{
				"invalid ID":   {admin.RemoveMember(ctx, operator, 0), coordinator.ErrInvalid},
				"unknown ID":   {admin.RemoveMember(ctx, operator, 9), coordinator.ErrNotMember},
				"invalid size": {admin.Resize(ctx, operator, 2), coordinator.ErrInvalid},
				"one member":   {admin.Resize(ctx, operator, 1), admin.ErrUnsafeChange},
			} {
				require.ErrorIs(t, tc.got, tc.want, name)
				require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, tc.got), name)
			}
			require.NoError(t, admin.Resize(ctx, operator, 3), "a repeated call is harmless")
			require.Equal(t, before.Version, waitCluster(t, operator, confirmed).Version)
		}
	})
}

func TestMembership_ConcurrentAdmins(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := harness.New(t, 4, harness.Layout(1, 0)), harness.Context(t)
		// Both requests start from the same catalog, and neither may overwrite the other.
		harness.Parallel(2, func(i int) {
			assert.NoError(t, admin.RemoveMember(ctx, c.Node(i+1).Coordinator(), coordinator.NodeID(3+i)))
		})
		operator := c.Node(1).Coordinator()
		require.Len(t, waitCluster(t, operator, confirmed).Pending, 2)
		err := requirePending(t, operator)
		require.ErrorContains(t, err, "remove member node-3 (there is no spare")
	})
}

// learnerCluster has one group, and can stop a new replica before it catches up.
type learnerCluster struct {
	*harness.Cluster
	addLearner *harness.Gate
}

func newLearnerCluster(t *testing.T) *learnerCluster {
	addLearner := harness.NewGate()
	c := harness.New(t, 3, harness.Layout(1, 0), harness.LeaderBalancing, harness.Prepare(func(_ int, p *testcluster.Process) {
		p.Env.OnStep = func(step string) {
			if step == string(catalog.AddLearner) {
				addLearner.Pass()
			}
		}
	}))
	return &learnerCluster{c, addLearner}
}

// failLearner starts a node and stops it just as the leader adds it as a learner.
func (c *learnerCluster) failLearner(t *testing.T, id int) {
	c.addLearner.Close()
	defer c.addLearner.Open()
	c.Node(id).Restart()
	c.addLearner.WaitBlocked(t)
	c.Node(id).Kill()
}

func TestMembership_FailedJoinCostsNoAvailability(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := newLearnerCluster(t), harness.Context(t)
		operator := c.Node(1).Coordinator()
		c.AddNode().Close()
		require.NoError(t, admin.Resize(ctx, operator, 5))
		c.failLearner(t, 4)
		requirePending(t, operator)
		waitCluster(t, operator, func(info admin.Cluster) bool {
			return strings.Contains(fmt.Sprint(info.Pending), "node-4 is unreachable")
		})

		c.Node(3).Kill()
		nextToken(t, operator)
		info := waitCluster(t, operator, confirmed)
		require.Equal(t, nodeIDs{4}, info.Groups[0].Learners)
		require.Equal(t, admin.MemberJoining, info.Members[3].State)
		require.NoError(t, admin.Resize(ctx, operator, 3))
		requireVoters(t, operator, 1, 2, 3)
	})
}

func TestMembership_NewMemberIsNotCalledUnreachable(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const delay = harness.ElectionTimeout / 5 // makes the first dial last for several polls
		c := harness.New(t, 3)
		operator := c.Node(1).Coordinator()
		c.Delay(1, c.AddNode().ID(), delay, delay)
		waitCluster(t, operator, func(info admin.Cluster) bool { return len(info.Spares) == 1 })

		require.NoError(t, admin.RemoveMember(harness.Context(t), operator, 3))
		waitCluster(t, operator, func(info admin.Cluster) bool {
			for _, p := range info.Pending {
				require.Empty(t, p.Blocked)
			}
			return len(info.Pending) == 0
		})
		requireVoters(t, operator, 1, 2, 4)
	})
}

func TestMembership_WipedTwiceBesideStalledLearner(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.Layout(1, 0), harness.DefaultTimeouts)
		operator := c.Node(1).Coordinator()
		c.Network.Lose(func(m raftpb.Message) bool { return testcluster.NodeOf(m.To) == 4 })
		c.AddNode()
		require.NoError(t, admin.Resize(harness.Context(t), operator, 4))
		third := c.Node(3).Node
		for range 2 {
			time.Sleep(20 * member.DefaultElectionTimeout) // node 4 then counts as stalled
			third.Kill()
			// Unlike Wipe, this gives the process a new ID, as in production.
			third = c.AddNode(func(cfg *member.Config) { cfg.Advertise = c.Node(3).Address() })
			nextToken(t, operator)
		}
		require.NoError(t, third.WaitVoter(harness.Context(t)))
	})
}

func TestMembership_ResumesAfterUnreadableStores(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.Layout(1, 0))
		held := c.AddClient().Acquire(t, "held", coordinator.WithTTL(time.Minute))
		var hidden []string
		for i, name := range []string{"identity.json", "raft", "raft"} {
			n := c.Node(i + 1)
			n.Kill()
			hidden = append(hidden, filepath.Join(protocoltest.StorePath(n.Dir()), name))
			require.NoError(t, os.Rename(hidden[i], hidden[i]+".hidden"))
			n.Restart()
		}
		time.Sleep(2 * catalog.ReplaceElections * harness.ElectionTimeout)
		requireBlocks(t, c.Node(1).Coordinator().WaitAvailable)
		for i, path := range hidden {
			require.NoError(t, os.Rename(path+".hidden", path))
			c.Node(i + 1).Restart()
		}
		requireVoters(t, c.Node(1).Coordinator(), 1, 2, 3)
		require.Equal(t, held.Token(), c.Node(1).Inspect(t, "held").Holder.Token)
	})
}

// A volume fails to mount, its replacement starts, and then a second voter fails.
func TestMembership_OldDiskRestoresQuorum(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLearnerCluster(t)
		operator, dir := c.Node(1).Coordinator(), c.Node(3).Dir()
		c.Node(3).Close()
		require.NoError(t, os.Rename(dir, dir+".old"))
		c.failLearner(t, 3)
		requirePending(t, operator)
		before := nextToken(t, operator)
		c.Node(2).Close()
		requireBlocks(t, operator.WaitAvailable)

		require.NoError(t, errors.Join(os.Rename(dir, dir+".new"), os.Rename(dir+".old", dir)))
		c.Node(3).Restart()
		require.Greater(t, nextToken(t, operator), before)

		c.Node(2).Restart()
		c.Node(3).Close()
		require.NoError(t, errors.Join(os.RemoveAll(dir), os.Rename(dir+".new", dir)))
		c.Node(3).Restart()
		requireVoters(t, operator, 1, 2, 3)
	})
}

func TestMembership_DefaultSingleNodeGrows(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m, ctx := harness.New(t, 3, harness.Stopped), harness.Context(t)
		alone := true
		first := m.Node(1).Start(func(cfg *member.Config) {
			if alone {
				*cfg = member.Config{Dir: cfg.Dir, Size: 1}
			}
		})
		before := nextToken(t, first)
		err := admin.Resize(ctx, first, 3)
		require.ErrorIs(t, err, coordinator.ErrInvalid)
		require.ErrorContains(t, err, `restart it with Cluster "single", Seeds and TLS`)
		require.NoError(t, first.Close())

		alone = false
		open := func(id int) *coordinator.Coordinator {
			return m.Node(id).Start(func(cfg *member.Config) {
				cfg.Cluster = "single"
			})
		}
		first, second, third := open(1), open(2), open(3)
		lease, err := second.Acquire(ctx, "held") // before it is a member
		require.NoError(t, err)
		require.NoError(t, admin.Resize(ctx, second, 3))
		require.NoError(t, m.Node(3).WaitVoter(ctx))
		requireVoters(t, first, 1, 2, 3)
		require.Equal(t, m.Node(1).Address(), waitCluster(t, third, confirmed).Members[0].Address)

		require.NoError(t, first.Close())
		require.Greater(t, nextToken(t, third), before)
		harness.Release(t, lease)
	})
}

func TestMembership_RemovedProcessKeepsLease(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := harness.New(t, 4), harness.Context(t)
		operator, n := c.Node(1).Coordinator(), c.Node(4)
		c.MoveAllLeaders(t, 4)
		lease := n.Acquire(t, "key")
		next := c.Node(2).StartAcquire(t, "key")
		require.NoError(t, admin.RemoveMember(ctx, n.Coordinator(), 4))
		require.NoError(t, admin.Resize(ctx, n.Coordinator(), 3))
		requireVoters(t, n.Coordinator(), 1, 2, 3)
		c.WaitFor(t, func() bool { return n.Status().Member.Spare })
		require.NoError(t, n.WaitAvailable(ctx))
		time.Sleep(harness.TTL * 4 / 3)
		harness.RequireHeld(t, lease)
		next.RequireBlocked()
		harness.Release(t, lease)
		harness.Release(t, next.Lease())
		require.EqualValues(t, 1, n.Status().Member.StoresReplaced)

		n.Restart()
		require.True(t, n.Status().Member.Spare)
		require.Greater(t, nextToken(t, n.Coordinator()), next.Lease().Token())
		require.NoError(t, admin.Resize(ctx, operator, 4))
		require.NoError(t, n.WaitVoter(ctx))
		requireVoters(t, operator, 1, 2, 3, 4)
		c.MoveAllLeaders(t, 4)
		require.Greater(t, nextToken(t, n.Coordinator()), next.Lease().Token())
		c.WaitIdle(t)
	})
}

func TestReplicas_SpreadAsMembersChange(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.Layout(4, 3), harness.LeaderBalancing)
		client := c.AddClient()
		operator := client.Coordinator()
		var leases []*coordinator.Lease
		for group := 1; group <= 4; group++ {
			leases = append(leases, client.Acquire(t, c.KeyIn(group, "key")))
		}
		waitBalanced := func() {
			waitCluster(t, operator, func(info admin.Cluster) bool {
				return len(info.Pending) == 0 && len(info.Members) == 6 &&
					!slices.ContainsFunc(info.Members, func(m admin.Member) bool { return m.Replicas != 2 || m.Leaders == 1 })
			})
		}
		c.AddMembers(t, operator, 3)
		waitBalanced()
		c.AddNode()
		require.NoError(t, admin.RemoveMember(harness.Context(t), operator, 1))
		waitBalanced()
		for i, lease := range leases {
			c.WaitFor(t, func() bool { return len(c.Dumps(i+1)) == 3 }) // the moved replicas are deleted
			harness.Release(t, lease)
		}
		c.WaitIdle(t)
	})
}

func TestReplicas_MemberWithoutGroup(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := harness.New(t, 6, harness.Layout(2, 3)), harness.Context(t)
		n, keys := c.Node(1), []string{c.KeyIn(1, "key"), c.KeyIn(2, "key")}
		require.Equal(t, nodeIDs{4, 5, 6}, admin.DescribeLocal(n.Coordinator()).Groups[1].Voters)
		require.False(t, n.GroupStatus(keys[1]).Hosted)
		n.Acquire(t, keys[0])
		lease := n.Acquire(t, keys[1])

		// The member can read a group that it does not host.
		require.NoError(t, c.WaitAvailable(ctx))
		require.Equal(t, lease.Token(), n.Inspect(t, keys[1]).Holder.Token)
		var listed []string
		for k, err := range n.Coordinator().List(ctx, "", coordinator.WithStaleRead()) {
			require.NoError(t, err)
			listed = append(listed, k.Key)
		}
		require.ElementsMatch(t, keys, listed)

		// Group 2 works while group 1 has no quorum.
		c.Node(2).Kill()
		c.Node(3).Kill()
		c.Node(4).Restart()
		c.Node(5).Kill()
		harness.Release(t, lease)
		client := c.AddClient()
		for _, n := range []*harness.Node{n, c.Node(4), client} {
			harness.Release(t, n.Acquire(t, keys[1]))
		}
		info := waitCluster(t, client.Coordinator(), func(info admin.Cluster) bool { return info.Groups[0].Running == 1 })
		require.True(t, info.Stale)
		err := requireBlocks(t, func(ctx context.Context) error { return admin.RemoveMember(ctx, n.Coordinator(), 5) })
		require.Equal(t, coordinator.OutcomeUnknown, harness.Outcome(t, err))
	})
}
