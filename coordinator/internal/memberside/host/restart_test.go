package host

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

func markRolledBack(s *datadir.State) { s.Discard = datadir.RolledBack }

// failNextIdentityWrite makes the next write of a node's identity file find the disk full.
func (cl *cluster) failNextIdentityWrite(id nodeID) {
	if _, err := os.Stat("/dev/full"); err != nil {
		cl.t.Skip(err)
	}
	path := filepath.Join(cl.store(id), "identity.json.new")
	require.NoError(cl.t, os.Symlink("/dev/full", path))
}

// A rollout must not stop the next member while this one is between two incarnations.
func TestDiscard_EndsReadiness(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitCaughtUp(3)
		old := cl.nodes[3].in()
		old.discard(markRolledBack)
		require.Error(t, old.health().CatchUpErr)
		cl.waitCaughtUp(3)
	})
}

// The seeds service does not stop with an incarnation, so it can call discard at any later time.
func TestDiscard_LateCallKeepsNextIncarnation(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		n := cl.nodes[3]
		old := n.in()
		old.discard(markRolledBack)
		cl.waitFor(func() bool { return n.in() != old })
		old.discard(markRolledBack)
		require.NoError(t, n.Health().StorageErr)
	})
}

func TestDiscard_WaitsForSpaceToStoreMark(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		n := cl.nodes[3]
		cl.failNextIdentityWrite(3)
		n.in().discard(markRolledBack)
		cl.waitFor(func() bool {
			require.NoError(t, n.Health().StorageErr)
			return n.Health().StoresReplaced == 1
		})
		cl.waitCaughtUp(3)
	})
}

// A sole member cannot postpone its start.
func TestDiscard_WaitsForSpaceToCreateStore(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1)
		cl.waitReady(1)
		n := cl.nodes[1]
		old := n.in()
		require.NoError(t, old.mark(func(s *datadir.State) { s.Retire(catalog.Decision{}, 0) }))
		cl.failNextIdentityWrite(1)
		wait.Notify(old.needsRestart)
		time.Sleep(election)
		cl.waitReady(1)
		cl.requireGeneration(1, 1)
	})
}

func TestDiscard_WaitsForFileDescriptors(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var exhausted atomic.Bool
		fs := errorfs.Wrap(pebbleutil.NoSyncFS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpLock && exhausted.Load() {
				return syscall.EMFILE
			}
			return nil
		}))
		cl.configure = func(cfg *Config) { cfg.Env.FileSystems = FileSystems{Log: fs} }
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		exhausted.Store(true)
		for _, id := range []nodeID{2, 3} {
			cl.nodes[id].in().discard(markRolledBack)
		}
		time.Sleep(election / 10)
		require.NoError(t, cl.nodes[3].Health().StorageErr)
		cl.stop(2) // Close does not wait

		exhausted.Store(false)
		cl.waitFor(func() bool { return cl.nodes[3].in().raft.node() != nil })
	})
}
