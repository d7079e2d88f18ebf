package gossip

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

func copyAddress(id catalog.NodeID) string { return fmt.Sprintf("copy-%d:1", id) }

// withCopies returns a cluster with copies of the given stores. If ownSeeds is set, the copies
// are configured with each other's addresses.
func (cl *cluster) withCopies(ownSeeds bool, ids ...catalog.NodeID) *cluster {
	copies := *cl
	copies.dirs = map[catalog.NodeID]string{}
	for _, id := range ids {
		copies.dirs[id] = cl.copyDir(id)
		if ownSeeds {
			copies.seeds = append(copies.seeds, copyAddress(id))
		}
	}
	return &copies
}

func (cl *cluster) startCopy(id catalog.NodeID) *node {
	return cl.startAt(id, cl.dirs[id], copyAddress(id))
}

// requireUndisturbed checks that the nodes have recorded and reach each other, and have been given
// no catalog or verdict.
func requireUndisturbed(t *testing.T, nodes ...*node) {
	t.Helper()
	for _, n := range nodes {
		require.Nil(t, n.rejected.Load(), "node %d", n.node)
		require.Nil(t, n.offered.Load(), "node %d", n.node)
		for _, other := range nodes {
			if other != n {
				require.Equal(t, other.id.Start, n.id.State().Peers[other.id.State().Store])
				require.False(t, n.Unreachable(other.node))
				got, _ := n.Resolve(other.node)
				require.Equal(t, other.Reports()[other.node].Address, got)
			}
		}
	}
}

func TestStart_CopiesAreRefused(t *testing.T) {
	for _, ownSeeds := range []bool{false, true} {
		for _, ids := range [][]catalog.NodeID{{2}, {1, 3}, {1, 2, 3}} {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one, two, three := cl.start(1), cl.start(2), cl.start(3)
				copies := cl.withCopies(ownSeeds, ids...)
				copies.changeCatalog(func(c *catalog.Catalog) { c.Version++ })
				cl.network.Partition(copyAddress(ids[0]), address(ids[0])) // only a peer can refuse this one
				for _, id := range ids {
					require.Equal(t, protocol.CodeDuplicateNode, codeOf(copies.startCopy(id).rejected.Load()), "copy %d", id)
				}
				requireUndisturbed(t, one, two, three)
				two.stop()
				requireUndisturbed(t, one, cl.start(2), three)
			})
		}
	}
}

func TestStart_CopyFindsItsOriginal(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one := cl.start(1)
		duplicate := cl.withCopies(false, 1).startCopy(1)
		require.Equal(t, protocol.CodeDuplicateNode, codeOf(duplicate.rejected.Load()))
		requireUndisturbed(t, one)
	})
}

// The copies have admitted each other and committed a catalog before they reach the originals. At
// that moment one original is down, and then it restarts.
func TestStart_CopiesThatRanApart(t *testing.T) {
	for _, ids := range [][]catalog.NodeID{{1, 3}, {1, 2, 3}} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			one, two, three := cl.start(1), cl.start(2), cl.start(3)
			copies := cl.withCopies(true, ids...)
			copies.changeCatalog(func(c *catalog.Catalog) { c.Version++ })
			for _, id := range ids {
				for original := range cl.dirs {
					cl.network.Partition(copyAddress(id), address(original))
				}
			}
			running := map[catalog.NodeID]*node{}
			for _, id := range ids {
				running[id] = copies.startCopy(id)
			}
			require.False(t, running[1].Unreachable(3))

			one.stop()
			cl.network.Heal(copyAddress(1), address(2))
			if running[2] != nil {
				running[2].stop() // so that copy 1 tries the address in the catalog
			}
			time.Sleep(exchangeInterval)
			require.NotNil(t, running[1].Rejection(2))
			cl.network.HealAll()
			one = cl.start(1)
			time.Sleep(exchangeInterval)
			requireUndisturbed(t, one, two, three)
		})
	}
}

// Node 1 cannot dial node 2 until it has accepted a request from its current host.
func TestStart_MemberMovesDuringDNSOutage(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, two := cl.start(1), cl.start(2)
		cl.network.SetLookup(func(_ context.Context, _, host string) ([]string, error) {
			if host == "moved" {
				return nil, errors.New("server failure")
			}
			return []string{host}, nil
		})
		for _, at := range []string{"first-host:1", "second-host:1"} {
			two.stop()
			two = cl.startAdvertising(2, cl.dirs[2], at, "moved:1")
			requireUndisturbed(t, one, two)
		}
	})
}

// Node 1 cannot reach node 2, and admits a copy. Node 3 knows better.
func TestStart_OriginalWithQuorumKeepsRunning(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, two, three := cl.start(1), cl.start(2), cl.start(3)
		cl.network.Partition(address(1), address(2))
		cl.network.Partition(copyAddress(2), address(2))
		cl.network.Partition(copyAddress(2), address(3))
		// The partition makes node 2 start an exchange. If that arrived after node 1 has recorded
		// the copy, but before it has dialed it, node 1 would take node 2 for an old copy.
		settle()
		duplicate := cl.withCopies(false, 2).startCopy(2)
		require.Equal(t, duplicate.id.Start, one.id.State().Peers[two.id.State().Store])
		time.Sleep(exchangeInterval)
		require.Equal(t, protocol.CodeDuplicateNode, codeOf(two.Rejection(1)), "%v", two.Peers())
		requireUndisturbed(t, two, three)
	})
}

// The streams of the previous process stay open, as after a power loss.
func TestStart_RetriesWhileOldStreamIsOpen(t *testing.T) {
	for _, at := range []string{address(2), "moved:1"} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			one, two := cl.start(1), cl.start(2)
			cl.network.Stall(address(1), address(2))
			cl.network.Stall(address(2), address(1))
			two.stop()
			two = cl.startAt(2, cl.dirs[2], at)
			require.Equal(t, protocol.CodeUnconfirmed, codeOf(two.Rejection(1)))
			time.Sleep(6 * time.Second) // after which the transport ends a silent stream
			requireUndisturbed(t, one, two)
		})
	}
}
