package integration

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// balancingTime is long enough for three checks of the balance.
const balancingTime = 15 * harness.ElectionTimeout

// leadersOf returns the leader and the term of each group, as n knows them.
func leadersOf(n *harness.Node) (leaders nodeIDs, terms []uint64) {
	for _, g := range n.Status().Groups {
		leaders = append(leaders, g.Leader)
		terms = append(terms, g.Term)
	}
	return leaders, terms
}

// waitSharedLeader waits until n knows one leader for all groups, other than old, and returns it.
func waitSharedLeader(t *testing.T, n *harness.Node, old coordinator.NodeID) coordinator.NodeID {
	t.Helper()
	var leaders nodeIDs
	testutil.Poll(t, "one leader", func() bool {
		leaders, _ = leadersOf(n)
		return len(slices.Compact(leaders)) == 1 && leaders[0] != 0 && leaders[0] != old
	})
	return leaders[0]
}

// requireNoElection asserts that no group changes its term while the balance is checked.
func requireNoElection(t *testing.T, n *harness.Node) {
	t.Helper()
	_, before := leadersOf(n)
	time.Sleep(balancingTime)
	_, after := leadersOf(n)
	require.Equal(t, before, after)
}

func TestLeaders_SharedByReplicaSet(t *testing.T) {
	testutil.Integration(t)
	start := func(t *testing.T) *harness.Cluster {
		c := harness.New(t, 3, harness.Layout(member.DefaultGroups, 0), harness.LeaderBalancing)
		for group := 1; group <= member.DefaultGroups; group++ {
			require.NoError(t, c.MoveLeader(harness.Context(t), c.KeyIn(group, "key"), 1))
		}
		time.Sleep(harness.ElectionTimeout) // until the logs are equal
		return c
	}
	// nextTerms returns the terms that the groups will have after one election each.
	nextTerms := func(c *harness.Cluster) []uint64 {
		_, terms := leadersOf(c.Node(3))
		for i := range terms {
			terms[i]++
		}
		return terms
	}

	runInBubble(t, "split", func(t *testing.T) {
		c := start(t)
		for group, to := range map[int]int{1: 2, 2: 3, 3: 3} {
			require.NoError(t, c.MoveLeader(harness.Context(t), c.KeyIn(group, "key"), to))
		}
		require.EqualValues(t, 3, waitSharedLeader(t, c.Node(1), 0))
		requireNoElection(t, c.Node(1))
	})

	for name, stop := range map[string]func(*harness.Node){
		"crash":    func(n *harness.Node) { n.Kill() },
		"close":    func(n *harness.Node) { n.Close() },
		"low disk": func(n *harness.Node) { n.SetDiskFree(0) },
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := start(t)
			want := nextTerms(c)
			stop(c.Node(1))
			successor := waitSharedLeader(t, c.Node(3), 1)
			if name != "crash" {
				_, terms := leadersOf(c.Node(3))
				require.Equal(t, want, terms, "a group did not go straight to the successor")
			}
			if !c.Node(1).Running() {
				c.Node(1).Restart()
			}
			requireNoElection(t, c.Node(int(successor)))
		})
	}

	runInBubble(t, "close, with a low disk elsewhere", func(t *testing.T) {
		c := start(t)
		want := nextTerms(c)
		c.Node(2).SetDiskFree(0)
		testutil.Poll(t, "the low disk", func() bool { return c.Node(2).Status().Member.DiskErr != nil })
		time.Sleep(harness.ElectionTimeout) // until its peers know
		c.Node(1).Close()
		require.EqualValues(t, 3, waitSharedLeader(t, c.Node(3), 1))
		_, terms := leadersOf(c.Node(3))
		require.Equal(t, want, terms)
	})
}

func TestLeaders_SlowMemberStepsDown(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.Layout(1, 0), harness.LeaderBalancing)
		setDelay := func(d time.Duration) {
			for other := 2; other <= 3; other++ {
				c.Delay(1, other, d, d)
				c.Delay(other, 1, d, d)
			}
		}
		key := c.KeyIn(1, "key")
		leads := func() bool { return c.Leader(key) == 1 }
		// Only log writes start a measurement of the latencies.
		work := func() {
			harness.Release(t, c.Node(2).Acquire(t, key))
			time.Sleep(harness.ElectionTimeout / 2)
		}
		require.NoError(t, c.MoveLeader(harness.Context(t), key, 1))

		setDelay(harness.ElectionTimeout / 8)
		ctx := harness.Context(t)
		for leads() || !c.Node(1).Status().Member.Slow {
			require.NoError(t, ctx.Err(), "node 1 did not step down")
			work()
		}
		time.Sleep(balancingTime)
		requireNoElection(t, c.Node(1))
		require.True(t, c.Node(1).Status().Member.Slow)

		setDelay(0)
		for c.Node(1).Status().Member.Slow {
			require.NoError(t, ctx.Err(), "node 1 did not recover")
			work()
		}
	})
}

func TestLeaders_GrowToDisjointSets(t *testing.T) {
	testutil.Integration(t)
	runInBubble(t, "3 to 9", func(t *testing.T) {
		c := harness.New(t, 3, harness.Layout(6, 3), harness.LeaderBalancing)
		client := c.AddClient()
		lease := client.Acquire(t, c.KeyIn(6, "key"))
		for _, sets := range []int{2, 3} {
			c.AddMembers(t, client.Coordinator(), 3)
			require.NoError(t, admin.WaitReconciled(harness.Context(t), client.Coordinator()))
			waitCluster(t, client.Coordinator(), func(info admin.Cluster) bool {
				leaders := 0
				for _, m := range info.Members {
					if m.Replicas != 6/sets || m.Leaders != 0 && m.Leaders != m.Replicas {
						return false
					}
					leaders += min(m.Leaders, 1)
				}
				return len(info.Pending) == 0 && leaders == sets
			})
		}
		harness.Release(t, lease)
	})
}
