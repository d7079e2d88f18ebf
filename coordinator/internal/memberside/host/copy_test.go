package host

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
)

// copies returns a cluster with copies of the nodes' directories, which are configured with each
// other's addresses. The nodes keep running.
func (cl *cluster) copies(network *memnet.Network, ids ...nodeID) *cluster {
	copies := &cluster{t: cl.t, root: cl.t.TempDir(), network: network, nodes: map[nodeID]*testNode{}, peers: cl.peers}
	copies.networkAt = func(address string) netstream.Network { return network.Host(address) }
	copies.configure = func(cfg *Config) {
		for _, id := range ids {
			cfg.Seeds[id-1] = fmt.Sprintf("copy-%d:1", id)
		}
		cfg.Listen = cfg.Seeds[cfg.Node-1]
		cfg.Advertise = cfg.Listen
	}
	time.Sleep(exchangeInterval) // so that no file changes meanwhile
	for _, id := range ids {
		require.NoError(cl.t, os.CopyFS(copies.dir(id), os.DirFS(cl.dir(id))))
	}
	return copies
}

func TestCopy_StopsItsProcess(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		copies := cl.copies(cl.network, 2)
		copies.start(2)
		defer copies.stop(2)
		time.Sleep(election)
		require.ErrorIs(t, copies.nodes[2].failure(), protocol.ErrDuplicate)
		require.NoError(t, copies.nodes[2].Health().StorageErr)
		cl.waitReady(1, 2, 3)
	})
}

// Copies of all directories have run elsewhere, and have committed catalogs there. One of them is
// then used to restore a member.
func TestCopy_RestoredAfterRunningElsewhere(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		copies := cl.copies(memnet.New(2), 1, 2, 3)
		copies.start(1, 2, 3)
		copies.waitReady(1, 2, 3)
		for range 3 {
			copies.commitChange(3, catalog.Change{Op: catalog.OpDisableRepair})
			copies.commitChange(3, catalog.Change{Op: catalog.OpEnableRepair})
		}
		time.Sleep(election)
		copies.stop(1, 2, 3)

		cl.wipe(3)
		require.NoError(t, os.Rename(copies.dir(3), cl.dir(3)))
		cl.start(3)
		time.Sleep(election)
		for id, want := range map[nodeID]uint64{1: 0, 2: 0, 3: 1} {
			require.Equal(t, want, cl.nodes[id].Health().StoresReplaced, "node %d", id)
		}
		cl.waitReplaced(3)
		cl.waitReady(1, 2, 3)
	})
}
