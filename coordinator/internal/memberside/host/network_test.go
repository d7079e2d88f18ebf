package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

func TestServe_ClientsReachOnlyRelay(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1)
		for _, self := range []transport.Identity{{Cluster: "test", Client: "worker"}, {Cluster: "test", Client: "alice", Admin: true}} {
			client := cl.endpoint(self, "client")
			defer client.Close()
			for _, service := range []string{protocol.ServiceSeeds, protocol.ServiceReports, protocol.ServiceRaft, protocol.ServiceSnapshot, "other", ""} {
				if self.Admin && service == protocol.ServiceSeeds {
					continue // for a recovery
				}
				_, _, err := client.Dial(t.Context(), address(1), service, nil)
				var rejected *netstream.RejectedError
				require.ErrorAs(t, err, &rejected, service)
				require.Equal(t, netstream.CodeIdentity, rejected.Code, service)
			}
		}

		member := cl.endpoint(transport.Identity{Cluster: "test", Node: 2}, address(2))
		defer member.Close()
		_, _, err := member.Dial(t.Context(), address(1), "other", nil)
		require.ErrorContains(t, err, `unknown service "other"`)
	})
}

func TestServe_RejectedMemberRefusesClients(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		refuses := func(caller transport.Identity) bool {
			endpoint := cl.endpoint(caller, "caller")
			defer endpoint.Close()
			_, reply, err := endpoint.Dial(t.Context(), address(1), protocol.ServiceRelay, nil)
			require.NoError(t, err)
			return strings.Contains(string(reply), "cannot join the others")
		}
		client := transport.Identity{Cluster: "test", Client: "worker"}
		cl.configure = func(cfg *Config) {
			cfg.WrapRejection = func(*netstream.RejectedError) error { return &protocol.PeerRejectedError{} }
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.stop(2)
		cl.wipe(3)
		time.Sleep(election)
		require.False(t, refuses(client), "no peer has rejected it")

		cl.start(2)
		cl.configure = func(cfg *Config) { cfg.Cluster = "other" }
		cl.start(3)
		time.Sleep(5 * election)
		require.False(t, refuses(client), "it has a quorum")

		cl.stop(2)
		cl.waitFor(func() bool { return refuses(client) })
		require.False(t, refuses(admin))
		require.False(t, refuses(transport.Identity{Cluster: "test", Node: 2}))

		cl.nodes[1].SetReady() // its own settings are then known to work
		cl.waitFor(func() bool { return cl.nodes[1].Health().FoundDown })
		require.False(t, refuses(client), "the cluster is down")
	})
}

// Open binds the address before it opens the directory. The bubble detects a leaked goroutine.
func TestOpen_FailureReleasesAddress(t *testing.T) {
	for _, name := range []string{"identity.json", datadir.RaftDir} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				cl.peers = []nodeID{1}
				cl.start(1)
				cl.waitReady(1)
				cl.stop(1)
				path := filepath.Join(cl.store(1), name)
				require.NoError(t, os.RemoveAll(path))
				require.NoError(t, os.WriteFile(path, []byte("damaged"), 0o600))
				require.Error(t, cl.open(1))

				require.NoError(t, datadir.CheckFree(cl.dir(1)))
				require.NoError(t, os.RemoveAll(cl.dir(1)))
				cl.start(1)
			})
		})
	}
}

func TestOpen_AddressInUse(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1)
		err := cl.open(1)
		require.ErrorIs(t, err, transport.ErrAddressInUse)
		require.ErrorIs(t, err, datadir.ErrInUse)

		cl.configure = func(cfg *Config) { cfg.Listen = address(1) }
		require.ErrorIs(t, cl.open(2), transport.ErrAddressInUse)
		require.NoDirExists(t, cl.dir(2))
	})
}
