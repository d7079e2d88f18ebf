package host

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/transport"
)

var admin = transport.Identity{Cluster: "test", Client: "admin", Admin: true}

// sendOrder orders one node to retire from its present cluster.
func (cl *cluster) sendOrder(from transport.Identity, to nodeID, stopped ...string) error {
	client := seeds.Client{Endpoint: cl.endpoint(from, "operator")}
	defer client.Endpoint.Close()
	order := &catalog.Order{Clusters: []catalog.ClusterID{cl.nodes[to].Membership().ID}, Stopped: stopped}
	_, err := client.Ask(cl.t.Context(), address(to), seeds.Question{Order: order})
	return err
}

// requireGeneration waits until the nodes have a quorum in a cluster with the given generation.
func (cl *cluster) requireGeneration(generation uint64, ids ...nodeID) {
	for _, id := range ids {
		cl.waitFor(func() bool { return cl.nodes[id].Membership().Generation == generation })
	}
	cl.waitReady(ids...)
}

func withRunningCluster(t *testing.T, test func(*testing.T, *cluster)) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		test(t, cl)
	})
}

// The command reaches one node, which then restarts. The others still have a quorum.
func TestRecovery_OrderSpreads(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		require.ErrorIs(t, cl.sendOrder(transport.Identity{Cluster: "test", Client: "app"}, 1), transport.ErrRejected)
		require.NoError(t, cl.sendOrder(admin, 1))
		cl.stop(1)
		cl.start(1)
		cl.requireGeneration(1, 1, 2, 3)
	})
}

func TestRecovery_FailedStoreMustBeNamed(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1, 2, 3, 4}
		cl.configure = func(cfg *Config) { cfg.Bootstrap.Size = 3 }
		cl.start(cl.peers...)
		cl.waitReady(1, 2, 3)
		cl.nodes[2].stopReplicas(syscall.EIO)
		require.NoError(t, cl.sendOrder(admin, 1))
		time.Sleep(2 * exchangeInterval)
		require.Contains(t, cl.nodes[3].Health().Outage, "node-2 at node-2:1 has stopped using its store")

		require.NoError(t, cl.sendOrder(admin, 1, address(2)))
		cl.requireGeneration(1, 1, 3, 4)
	})
}

func TestRecovery_RetiredMemberRejoinsWholeCluster(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		n := cl.nodes[1]
		old := n.in()
		old.retire(catalog.Decision{Retire: catalog.CauseLost})
		cl.waitFor(func() bool { return n.in() != old })
		cl.waitReplaced(1)
		require.Equal(t, old.Membership().ID, n.Membership().ID)
	})
}

func TestRecovery_AsksUnlistedMembers(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		cl.stop(1)
		cl.peers = []nodeID{1}
		cl.start(1)
		require.Len(t, cl.nodes[1].SeedsClient().Round(t.Context(), seeds.Question{}).Processes(), 3)
	})
}
