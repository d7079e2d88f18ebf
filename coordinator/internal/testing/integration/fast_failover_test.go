package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestFailover_DoesNotWaitForTimeouts(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	const e, groups = 2 * time.Second, 2
	slowElections := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ElectionTimeout = e })
	for name, stop := range map[string]func(*harness.Node){
		"crash":           func(n *harness.Node) { n.Kill() },
		"rolling restart": func(n *harness.Node) { n.Close() },
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := harness.New(t, 3, slowElections, harness.Layout(groups, 0))
			client := c.AddClient()
			lease := client.Acquire(t, "held")
			for leader := 1; leader <= 3; leader++ {
				useGroups := func() {
					for _, n := range []*harness.Node{client, c.Node(leader%3 + 1), c.Node((leader+1)%3 + 1)} {
						for group := 1; group <= groups; group++ {
							harness.Release(t, n.Acquire(t, c.KeyIn(group, "key")))
						}
					}
				}
				c.MoveAllLeaders(t, leader)
				client.UseLeader(t, "key")
				useGroups()
				time.Sleep(e)
				require.Equal(t, groups, servedBy(client, c.Node(leader)))

				start := time.Now()
				stop(c.Node(leader))
				useGroups()
				require.Less(t, time.Since(start), e/20)
				c.Node(leader).Restart()
				require.NoError(t, c.WaitAvailable(harness.Context(t)))
			}
			harness.RequireHeld(t, lease)
			harness.Release(t, lease)
			require.Zero(t, c.Stats().ExpiriesProposed)
		})
	}
}
