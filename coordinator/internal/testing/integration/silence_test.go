package integration

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

// The client uses the leader, so no follower has a request until the client has left it.
func TestFailover_SilentLeader(t *testing.T) {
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

// A queued request has no proposal in flight. Its grant is committed by the new leader, and the client
// learns of it only after it has left the old one.
func TestFailover_QueuedClientLeavesSilentMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const e, leader = member.DefaultElectionTimeout, 1
		defaults := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ElectionTimeout = e })
		c := harness.New(t, 3, defaults, harness.Layout(1, 0))
		c.MoveAllLeaders(t, leader)
		lease := c.Node(2).Acquire(t, "key")
		client := c.AddClient()
		waiter := client.StartAcquire(t, "key", coordinator.WithTTL(time.Minute))
		time.Sleep(2 * e)
		require.Equal(t, 1, servedBy(client, c.Node(leader)))

		c.Isolate(leader)
		start := time.Now()
		harness.Release(t, lease)
		granted := waiter.Lease()
		require.Less(t, time.Since(start), e*3/4)
		harness.Release(t, granted)
		c.Heal()
	})
}

func TestClient_IdleSendsNoPings(t *testing.T) {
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
