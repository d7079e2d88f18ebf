package integration

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// starvedDelay is the scheduling delay of a process with 100 computing goroutines on two
// processors.
const starvedDelay = time.Second

// newActiveCluster starts three members with the default settings. Each takes free keys until the
// test ends, and one of them leads all groups.
func newActiveCluster(t *testing.T) *harness.Cluster {
	const syncTime = 2 * time.Millisecond
	c := harness.New(t, 3, harness.DefaultTimeouts, harness.Layout(member.DefaultGroups, 0), harness.LeaderBalancing)
	for _, n := range c.Nodes() {
		n.SetFaults(func(f *testcluster.Faults) { f.WriteDelay = syncTime })
		go takeFreeKeys(t, n.Coordinator(), n.ID())
	}
	time.Sleep(2 * coordinator.DefaultTTL) // for the members to balance their leaders
	return c
}

// takeFreeKeys starts calls at a fixed rate until the test ends. They may fail.
func takeFreeKeys(t *testing.T, c *coordinator.Coordinator, node int) {
	const interval = 500 * time.Millisecond
	for i := 0; wait.Sleep(t.Context(), interval); i++ {
		go func() {
			if lease, err := c.Acquire(t.Context(), fmt.Sprint("free/", node, "/", i)); err == nil {
				_ = lease.ReleaseAsync()
			}
		}()
	}
}

func setSchedulingDelay(delay time.Duration, nodes ...*harness.Node) {
	for _, n := range nodes {
		n.SetFaults(func(f *testcluster.Faults) { f.SchedulingDelay = delay })
	}
}

func termsOf(n *harness.Node) (terms []uint64) {
	for _, g := range n.Status().Groups {
		terms = append(terms, g.Term)
	}
	return terms
}

// With a fixed election timeout, starved members lose their leases:
//
//  1. The leader sends a heartbeat. The followers read it up to a second late, and the leader reads
//     their responses as late.
//  2. Raft's ticks are on time. The leader steps down for lack of a quorum, or a follower
//     campaigns.
//  3. The votes are late too, so the elections time out. Without a leader, renewals are dropped.
func TestStarvation_KeepsLeases(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	const duration = 3 * time.Minute
	for name, starve := range map[string]func(*testing.T, *harness.Cluster){
		"steady": func(t *testing.T, c *harness.Cluster) {
			terms := termsOf(c.Node(1))
			setSchedulingDelay(starvedDelay, c.Nodes()...)
			time.Sleep(duration)
			assert.Equal(t, terms, termsOf(c.Node(1)), "terms")
		},
		"intermittent": func(t *testing.T, c *harness.Cluster) {
			const longestPhase = int64(2 * coordinator.DefaultTTL)
			rng := harness.Rand(t)
			for start := time.Now(); time.Since(start) < duration; {
				for _, delay := range []time.Duration{starvedDelay, 0} {
					setSchedulingDelay(delay, c.Nodes()...)
					time.Sleep(time.Duration(rng.Int64N(longestPhase)))
				}
			}
		},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := newActiveCluster(t)
			c.AddNode() // a spare
			client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.TTL = coordinator.DefaultTTL })
			var leases []*coordinator.Lease
			for _, n := range append(c.Nodes(), client) {
				for group := 1; group <= member.DefaultGroups; group++ {
					leases = append(leases, n.Acquire(t, c.KeyIn(group, fmt.Sprint("held/", n.ID(), "/"))))
				}
			}
			starve(t, c)
			for _, lease := range leases {
				assert.NoError(t, lease.Err(), "lease of %q", lease.Key())
				_ = lease.ReleaseAsync()
			}
		})
	}
}

// A client such as palisadectl is idle, so it must learn the scheduling delay from the members.
func TestStarvation_IdleClientReadsStatus(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newActiveCluster(t)
		setSchedulingDelay(3*starvedDelay, c.Nodes()...)
		time.Sleep(4 * coordinator.DefaultTTL)
		client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.TTL = coordinator.DefaultTTL })
		status, err := admin.Describe(t.Context(), client.Coordinator())
		require.NoError(t, err)
		require.False(t, status.Stale)
		for _, m := range status.Members {
			require.Equal(t, admin.MemberActive, m.State)
		}
		require.Contains(t, fmt.Sprint(status.Warnings), "starved of CPU time")
	})
}

// A spare gets no pings, so it must learn the scheduling delay as a client does.
func TestStarvation_IdleSpareTakesLocks(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newActiveCluster(t)
		members := c.Nodes()
		spare := c.AddNode().Coordinator()
		require.NoError(t, spare.WaitAvailable(t.Context()))
		setSchedulingDelay(2*starvedDelay, members...)
		time.Sleep(2 * coordinator.DefaultTTL)
		for i := range 20 {
			lease, err := spare.TryAcquire(t.Context(), fmt.Sprint("key-", i))
			require.NoError(t, err)
			harness.Release(t, lease)
		}
	})
}

// waitReplaced waits until all groups have another leader, and returns how long that took.
func waitReplaced(t *testing.T, c *harness.Cluster, leader int) time.Duration {
	start := time.Now()
	for group := 1; group <= member.DefaultGroups; group++ {
		c.WaitOtherLeader(t, c.KeyIn(group, "key"), leader)
	}
	t.Logf("replaced after %v", time.Since(start))
	return time.Since(start)
}

// A leader needs at least five election timeouts to find itself slow. If its own scheduling delay
// extended those, they would take 25 seconds. The time is random, and usually about 9 seconds, so
// the test limits the median.
func TestStarvation_IdleMembersReplaceStarvedLeader(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	const (
		trials = 5
		limit  = 20 * time.Second
	)
	var times []time.Duration
	for range trials {
		synctest.Test(t, func(t *testing.T) {
			c := newActiveCluster(t)
			leader := c.Leader("key")
			setSchedulingDelay(starvedDelay, c.Node(leader))
			times = append(times, waitReplaced(t, c, leader))
		})
	}
	slices.Sort(times)
	require.Less(t, times[trials/2], limit)
}

func TestStarvation_StarvedMembersReplaceKilledLeader(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = time.Minute // allows for several split votes
		c := newActiveCluster(t)
		setSchedulingDelay(starvedDelay, c.Nodes()...)
		time.Sleep(coordinator.DefaultTTL)
		leader, err := c.WaitLeader(harness.Context(t), "key")
		require.NoError(t, err)
		c.Node(leader).Kill()
		require.Less(t, waitReplaced(t, c, leader), limit)
	})
}

// Every exchange between these processes takes longer than the fixed timeouts allow.
func TestStarvation_ProcessesBootstrapHandOverAndRecover(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const (
			delay = clock.MaxSchedulingDelay
			limit = 20 * time.Minute
		)
		d := newDeployment(t)
		createStarved := func() {
			setSchedulingDelay(delay, d.create(1, longLeases)...)
			time.Sleep(2 * delay) // it measures the delay before the next pod starts
		}
		requireCaughtUp := func() {
			for _, pod := range d.pods {
				d.eventually(limit, func() error { return testcluster.CheckCaughtUp(pod.Coordinator()) })
			}
		}
		for range 3 {
			createStarved()
		}
		requireCaughtUp()
		createStarved()
		requireCaughtUp()

		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		require.NoError(t, d.pods[0].Coordinator().Shutdown(ctx))
		require.NoError(t, ctx.Err(), "the handover has not finished")
		d.kill(1)
		requireCaughtUp()

		successor := d.pods[2].Coordinator()
		first := successor.Status().ClusterID
		d.kill(2)
		createStarved()
		createStarved()
		require.Eventually(t, func() bool { return successor.Status().Generation > 0 }, limit, time.Second)
		require.NotEqual(t, first, successor.Status().ClusterID)
	})
}
