//go:build unix

package e2e

import (
	"fmt"
	"net/rpc"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/forge"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

func storedState(t *testing.T, dir string) datadir.State {
	s, err := forge.ReadState(dir)
	require.NoError(t, err)
	return s
}

// requireSameDirectories restarts each member, and checks that it still has the data that c lists.
func (c *cluster) requireSameDirectories(stored *catalog.Catalog) {
	for _, id := range c.ids {
		c.kill(id)
		c.start(id)
		c.waitReady(id)
		require.True(c.t, stored.Admits(catalog.NodeID(c.sample(id).NodeID), storedState(c.t, c.dataDir(id)).Store), "node %d", id)
	}
}

// Snapshots of all three volumes start at other addresses, within reach of the originals.
func TestCopiesOfAllVolumes(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.start(c.ids...)
	c.waitReady(c.ids...)
	leases := newCanaries(c, c.ids...)
	stored := storedState(t, c.dataDir(1)).Catalog

	for _, ownSeeds := range []bool{true, false} {
		addresses := testutil.ReserveAddrs(t, len(c.ids))
		configs := map[*process]NodeConfig{}
		for i, id := range c.ids {
			cfg := c.nodeConfig(id)
			cfg.Dir = filepath.Join(c.dir, fmt.Sprintf("copy-%d-%t", id, ownSeeds))
			cfg.Address = addresses[i]
			if ownSeeds {
				cfg.Seeds = addresses
			}
			c.running[id].pause()
			require.NoError(t, os.CopyFS(cfg.Dir, os.DirFS(c.dataDir(id))))
			c.running[id].signal(syscall.SIGCONT)
			configs[startProcess(t, cfg.Dir+".log", c.register, c.startCmd)] = cfg
		}
		start := time.Now()
		var opens []*rpc.Call
		for p, cfg := range configs {
			opens = append(opens, p.send("Open", cfg, nil))
		}
		for _, call := range opens {
			require.NoError(t, awaitCall(call, waitTimeout))
		}
		for p, cfg := range configs {
			var s Sample
			testutil.Poll(t, "the refusal of a copy", func() bool {
				p.call("Sample", nil, &s)
				return s.Err != ""
			})
			require.Contains(t, s.Err, member.ErrDuplicate.Error())
			require.Error(t, p.try("Acquire", "key", nil))
			require.True(t, storedState(t, cfg.Dir).Admitted(), "the copy must keep its data")
		}
		t.Logf("own seeds: %t: all copies refused after %v", ownSeeds, time.Since(start))
		leases.requireRenewable(c.ids...)
	}
	c.requireSameDirectories(stored)
}

func TestRemovedMemberCannotReplaceCatalog(t *testing.T) {
	integration(t)
	const removed = 3
	c := newCluster(t)
	c.start(c.ids...)
	c.waitReady(c.ids...)
	leases := newCanaries(c, c.ids...)
	c.startAdmin()
	c.start(c.newNode())
	removedID := c.sample(removed).NodeID
	c.admin.call("RemoveMember", removedID, nil)
	c.waitSettled()
	c.ids = c.except(removed)
	for _, id := range c.ids {
		testutil.Poll(t, "the removal to be stored", func() bool {
			_, listed := storedState(t, c.dataDir(id)).Catalog.Member(catalog.NodeID(removedID))
			return !listed
		})
	}

	ctx := testContext(t)
	self := transport.Identity{Cluster: clusterName, Node: uint64(removedID)}
	endpoint, err := transport.New(ctx, transport.Config{Identity: self, TLS: c.tls[removed], Version: protocol.Version})
	require.NoError(t, err)
	defer endpoint.Close()
	stored := storedState(t, c.dataDir(1)).Catalog
	for _, id := range c.ids {
		require.NoError(t, forge.SendCatalog(ctx, endpoint, c.addrs[id], forge.Superseding(stored)))
		require.NoError(t, forge.SendCatalog(ctx, endpoint, c.addrs[id], forge.Replacing(stored)))
	}

	// The removed member keeps its lease, and takes another.
	leases.requireRenewable(1, 2, removed)
	require.NotZero(t, c.token(removed, "Acquire", "after the removal"))
	c.requireSameDirectories(stored)
}
