package integration

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// The client uses the leader, so no follower has a request until the client has left it.
func TestFailover_SilentLeader(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	const e, groups, leader = member.DefaultElectionTimeout, 2, 1
	defaults := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ElectionTimeout = e })
	for name, caller := range map[string]func(*harness.Cluster) *harness.Node{
		"member": func(c *harness.Cluster) *harness.Node { return c.Node(2) },
		"client": func(c *harness.Cluster) *harness.Node { return c.AddClient() },
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := harness.New(t, 3, defaults, harness.Layout(groups, 0))
			n := caller(c)
			useGroups := func() {
				for group := 1; group <= groups; group++ {
					harness.Release(t, n.Acquire(t, c.KeyIn(group, "key")))
				}
			}
			c.MoveAllLeaders(t, leader)
			if n.IsClient() {
				n.UseLeader(t, "key")
			}
			lease := n.Acquire(t, "held")
			useGroups()
			time.Sleep(e)
			if name == "client" {
				require.Equal(t, groups, servedBy(n, c.Node(leader)))
			}

			c.Isolate(leader)
			start := time.Now()
			useGroups()
			t.Log("all groups granted a key after", time.Since(start))
			require.Less(t, time.Since(start), e/4)
			harness.RequireHeld(t, lease)
			harness.Release(t, lease)
			c.Heal()
		})
	}
}

// No client has a second connection. A queued request has no proposal in flight, and its client
// learns of the grant only after it has left the member.
func TestFailover_ManyClientsLeaveSilentMember(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	const e, ttl, frozen, holders = member.DefaultElectionTimeout, coordinator.DefaultTTL, 1, 65
	defaults := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ElectionTimeout = e })
	for name, leader := range map[string]int{"leader": frozen, "follower": 2} {
		runInBubble(t, name, func(t *testing.T) {
			c := harness.New(t, 3, defaults, harness.Layout(1, 0))
			c.MoveAllLeaders(t, leader)
			connect := func() *harness.Node {
				return c.AddClient(func(cfg *coordinator.ClientConfig) {
					cfg.Seeds = []string{c.Node(frozen).Address()}
					cfg.TTL = ttl
				})
			}
			blocker := c.Node(2).Acquire(t, "key")
			waiter := connect().StartAcquire(t, "key")
			caller := connect()
			leases := map[*harness.Node]*coordinator.Lease{}
			for i := range holders {
				n := connect()
				leases[n] = n.Acquire(t, fmt.Sprint("held", i))
				time.Sleep(ttl / 5 / holders)
			}
			otherConnections := func() int { return c.Node(2).Status().Member.Clients + c.Node(3).Status().Member.Clients }
			require.Equal(t, holders+2, c.Node(frozen).Status().Member.Clients)
			require.Zero(t, otherConnections())

			c.Isolate(frozen)
			start := time.Now()
			requireWithin := func(limit time.Duration, what string) {
				t.Log(what, "took", time.Since(start))
				require.Less(t, time.Since(start), limit, what)
			}
			require.NoError(t, blocker.ReleaseAsync())
			caller.Acquire(t, "free")
			requireWithin(e/4, "a new call")
			waiter.Lease()
			require.Equal(t, 2, otherConnections(), "only the clients with a call have dialed, once each")
			requireWithin(e*3/4, "a queued call")
			for n := range leases {
				c.WaitFor(t, func() bool { return servedBy(n, c.Node(frozen)) == 0 })
			}
			requireWithin(ttl*2/3, "the last idle holder")
			time.Sleep(ttl / 2)
			for _, lease := range leases {
				harness.RequireHeld(t, lease)
			}
			c.Heal()
		})
	}
}

func TestClient_IdleSendsNoPings(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const idle = 10 * time.Second
		const emptyFrames = 5 // of the transport, in that time
		c := harness.New(t, 1, harness.Layout(1, 0))
		client := c.AddClient()
		harness.Release(t, client.Acquire(t, "key"))
		before := c.Traffic(client.ID(), 1).Sent
		time.Sleep(idle)
		require.LessOrEqual(t, c.Traffic(client.ID(), 1).Sent-before, uint64(emptyFrames))
	})
}
