package host

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/caller/router/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/relay"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/coordinator/internal/testing/forge"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

func TestRemoved_HasOnlyRightsOfClient(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1, 2, 3, 4}
		cl.configure = func(cfg *Config) {
			cfg.ClientLimits = relay.Limits{MaxConnections: 8, MaxSessions: 8, MaxBytes: 1 << 20}
		}
		cl.start(cl.peers...)
		cl.waitReady(cl.peers...)
		endpoint := cl.endpoint(transport.Identity{Cluster: "test", Node: 4}, "removed:1")
		defer endpoint.Close()
		secret := wire.Secret{4}
		conn, err := remote.Dial(t.Context(), endpoint, address(1), secret, "") // before the removal
		require.NoError(t, err)
		go conn.Run(nil, func(protocol.Cluster) {})
		cl.change(1, catalog.OpRemove, 4)
		time.Sleep(election)

		add := protocol.AdminRequest{Change: catalog.Change{Op: catalog.OpAdd, Node: 9, Address: address(9)}}
		revoke := protocol.AdminRequest{Revoke: &statemachine.Revoke{Key: "key", Token: 1}}
		raise := protocol.AdminRequest{Raise: &protocol.TokenRaise{Group: 1, Counter: 1}}
		for _, request := range []protocol.AdminRequest{add, revoke, raise} {
			result, err := conn.Admin(t.Context(), request)
			require.NoError(t, err)
			require.NotNil(t, result.Refused)
			require.ErrorIs(t, result.Refused, catalog.ErrPermissionDenied)
		}
		for _, service := range []string{protocol.ServiceRaft, protocol.ServiceSnapshot, "added later"} {
			_, _, err := endpoint.Dial(t.Context(), address(1), service, nil)
			var rejected *transport.RejectedError
			require.ErrorAs(t, err, &rejected)
			require.Equal(t, protocol.CodeRemoved, rejected.Code, service)
		}

		conn.Propose(1, nil, election, nil) // opens a session
		time.Sleep(election)
		var session statemachine.Session
		require.NoError(t, cl.nodes[1].in().raft.node().View(1, func(m *statemachine.Machine) {
			session, _ = m.Session(m.SessionState(secret.Owner()).Session)
		}))
		require.Equal(t, "removed-node-4", session.Process.Client)
		require.NotZero(t, session.MaxBytes)

		cl.commitChange(1, catalog.Change{Op: catalog.OpAdd, Node: 4, Address: address(4)})
		time.Sleep(election)
		result, err := conn.Admin(t.Context(), add)
		require.NoError(t, err)
		require.Nil(t, result.Refused, "after it was added again")
	})
}

// A node with an empty directory has no catalog by which to judge a sender. Its peers answer late.
func TestEmptyDirectory_PrefersConfiguredPeers(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		forged := forge.Superseding(cl.nodes[1].in().id.State().Catalog)
		cl.wipe(3)
		cl.network.Partition(address(3), address(1))
		cl.network.Partition(address(1), address(3))
		cl.network.Partition(address(3), address(2))
		cl.network.Partition(address(2), address(3))
		cl.start(3)
		time.Sleep(election) // so that its first dials have failed
		endpoint := cl.endpoint(transport.Identity{Cluster: "test", Node: 9}, "forger:1")
		defer endpoint.Close()
		require.NoError(t, forge.SendCatalog(t.Context(), endpoint, address(3), forged))
		cl.network.HealAll()
		cl.waitReplaced(3)
	})
}
