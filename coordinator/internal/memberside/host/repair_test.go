package host

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// Nothing but the planner's own timer marks the end of the delay. A new leader does not start it
// again.
func TestRepair_InIdleCluster(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		const replaceAfter = time.Minute
		cl.configure = func(cfg *Config) { cfg.ReplaceAfter = replaceAfter }
		cl.start(1, 2, 3, 4)
		cl.waitReady(1, 2, 3)
		voters := func() []nodeID { return cl.nodes[1].Membership().Groups[0].Voters }

		cl.stop(3)
		time.Sleep(replaceAfter / 2)
		leader := cl.nodes[1].Status(1).Leader
		next := leader%2 + 1
		require.NoError(t, cl.nodes[leader].in().raft.node().Transfer(1, next))
		time.Sleep(replaceAfter/2 - 2*exchangeInterval)
		require.Equal(t, next, cl.nodes[1].Status(1).Leader)
		cl.requireIdle(cl.nodes[1])
		require.Equal(t, []nodeID{1, 2, 3}, voters())
		time.Sleep(exchangeInterval + 10*election)
		require.Equal(t, []nodeID{1, 2, 4}, voters())
		cl.requireIdle(cl.nodes[1])

		cl.start(3)
		cl.waitFor(func() bool { return cl.nodes[3].Health().Spare })
	})
}

// A second process is started with the ID of a member, which is cut off only from the leader.
func TestRepair_KeepsMemberThatOthersReach(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		leader := cl.nodes[1].Status(1).Leader
		victim := leader%3 + 1
		cl.network.Partition(address(leader), address(victim))
		cl.network.Partition(address(victim), address(leader))

		const mistake = "mistake:1"
		original := cl.nodes[victim]
		defer original.Close()
		cl.configure = func(cfg *Config) {
			cfg.Dir = t.TempDir()
			cfg.Listen = mistake
			cfg.Advertise = mistake
		}
		cl.start(victim)
		time.Sleep(4 * catalog.ReplaceElections * election)
		require.Equal(t, leader, cl.nodes[leader].Status(1).Leader)
		require.Contains(t, cl.nodes[leader].Membership().Members[victim-1].Problem, "is still connected to its store")
		require.False(t, cl.nodes[victim].Health().Admitted)

		original.Disconnect()
		cl.waitReplaced(victim)
	})
}
