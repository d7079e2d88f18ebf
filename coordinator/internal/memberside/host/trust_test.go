package host

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/transport"
)

// A node with an empty directory has no catalog by which to judge a sender. Its peers answer late.
func TestEmptyDirectory_PrefersSeeds(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		forged := protocoltest.SupersedingCatalog(cl.nodes[1].in().id.State().Catalog)
		cl.wipe(3)
		cl.network.Partition(address(3), address(1))
		cl.network.Partition(address(1), address(3))
		cl.network.Partition(address(3), address(2))
		cl.network.Partition(address(2), address(3))
		cl.start(3)
		time.Sleep(election) // so that its first dials have failed
		endpoint := cl.endpoint(transport.Identity{Cluster: "test", Node: 9}, "forger:1")
		defer endpoint.Close()
		require.NoError(t, protocoltest.SendCatalog(t.Context(), endpoint, address(3), forged))
		cl.network.HealAll()
		cl.waitReplaced(3)
	})
}
