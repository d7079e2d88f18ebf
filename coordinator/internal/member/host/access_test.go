package host

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/caller/router/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/transport"
)

// policyAt returns the policy that a node applies to a new connection of the client "app".
func (cl *cluster) policyAt(id nodeID) *policy.Policy {
	endpoint := cl.endpoint(transport.Identity{Cluster: "test", Client: "app"}, "client")
	defer endpoint.Close()
	conn, err := remote.Dial(cl.t.Context(), endpoint, address(id), wire.Secret{}, "")
	require.NoError(cl.t, err)
	defer conn.Close()
	return conn.Cluster.Policy
}

func (cl *cluster) setPolicy(via nodeID, lock string) *policy.Policy {
	p := &policy.Policy{Name: "app", Lock: []string{lock}}
	cl.commitChange(via, catalog.Change{Op: catalog.OpSetPolicy, Client: p.Name, Policy: p})
	return p
}

func TestSetPolicy_WaitsForReachableMembers(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.configure = func(cfg *Config) { cfg.ClientLimits.MaxConnections = 100 }
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)

		// Node 3 is far from the others, but not from the client.
		for _, id := range []nodeID{1, 2} {
			cl.network.Delay(address(id), address(3), election/10, election/10)
		}
		cl.waitReady(1, 2, 3)
		want := cl.setPolicy(1, "a")
		for id := range cl.nodes {
			require.Equal(t, want, cl.policyAt(id), "node %d", id)
		}

		cl.stop(3)
		start := time.Now()
		want = cl.setPolicy(1, "b")
		require.Equal(t, want, cl.policyAt(2))
		require.Less(t, time.Since(start), 5*election, "must not wait for a member that is down")
		cl.start(3)
		cl.waitReady(3)
		require.Equal(t, want, cl.policyAt(3))

		// A member that restarts alone has only its disk.
		cl.stop(1, 2, 3)
		cl.start(2)
		require.Equal(t, want, cl.policyAt(2))
	})
}

func TestCatalogInbox_EnforcesBeforeStoring(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1)
		cl.waitReady(1)
		in := cl.nodes[1].in()
		stored := in.id.State().Catalog
		inbox := &catalogInbox{cfg: in.cfg, id: in.id, changed: &in.loops.changed} // nothing stores its offers
		require.Same(t, stored, inbox.enforced())

		next, err := stored.Apply(catalog.Change{Op: catalog.OpSetPolicy, Client: "app", Policy: &policy.Policy{Name: "app"}})
		require.NoError(t, err)
		inbox.offer(next)
		require.Same(t, next, inbox.enforced())
	})
}
