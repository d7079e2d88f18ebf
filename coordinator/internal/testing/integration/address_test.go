package integration

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/topology"
)

// Every address that the client knows leads to another member afterwards.
func TestAddresses_ClientFollowsExchange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		client := c.AddClient()
		lease := client.Acquire(t, "key")
		addresses := map[coordinator.NodeID]string{1: c.Node(2).Address(), 2: c.Node(3).Address(), 3: c.Node(1).Address()}
		for _, n := range c.Nodes() {
			n.Kill()
		}
		for _, n := range c.Nodes() {
			n.Restart(func(cfg *member.Config) { cfg.Peers = addresses })
		}
		waitCluster(t, client.Coordinator(), func(info topology.Cluster) bool {
			moved := 0
			for _, m := range info.Members {
				if m.Address == addresses[m.ID] && m.Problem == "" {
					moved++
				}
			}
			return moved == len(addresses)
		})
		harness.RequireRenewal(t, lease, harness.TTL)

		// The client must be able to use each member at its new address.
		for _, n := range c.Nodes() {
			n.Close()
			harness.RequireRenewal(t, lease, harness.TTL)
			n.Restart()
			require.NoError(t, c.WaitReady(harness.Context(t)))
		}
		c.WaitFor(t, func() bool {
			for _, p := range client.Status().Peers {
				if p.Address != addresses[p.NodeID] {
					return false
				}
			}
			return true
		})
	})
}
