package host

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// remove deletes the files of a stopped node that match a pattern.
func (cl *cluster) remove(id nodeID, pattern string) {
	paths, err := filepath.Glob(filepath.Join(cl.store(id), pattern))
	require.NoError(cl.t, err)
	require.NotEmpty(cl.t, paths)
	for _, path := range paths {
		require.NoError(cl.t, os.RemoveAll(path))
	}
}

func TestOpen_ReplacesCorruptStore(t *testing.T) {
	for name, pattern := range map[string]string{
		"log":      "raft/replicas/*/raftlog/*.log",
		"snapshot": "raft/replicas/*/snapshot-part-*/*/*/*.gbsnap",
		"identity": "identity.json",
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				cl.configure = func(cfg *Config) { cfg.Env.SnapshotEntries = 2 }
				cl.start(1, 2, 3)
				cl.waitReady(1, 2, 3)
				for range 5 {
					cl.waitFor(func() bool { return cl.nodes[3].in().raft.node().Commit(t.Context(), 1) == nil })
					time.Sleep(election)
				}
				cl.stop(3)
				cl.remove(3, pattern)

				cl.start(3)
				require.EqualValues(t, 1, cl.nodes[3].Health().StoresReplaced)
				require.Equal(t, datadir.Corrupt, cl.nodes[3].in().id.State().Discarded)
				cl.waitReady(3)
				require.Contains(t, cl.nodes[3].Membership().AutoRepair.Recent[0].Reason, "corrupt")
			})
		})
	}
}

func TestOpen_LostIdentitiesDoNotBootstrap(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.wipe(1, 2)
		cl.stop(3)
		cl.remove(3, "identity.json")
		cl.start(3)
		cl.stop(3)
		cl.start(1, 2, 3)
		time.Sleep(10 * election)
		for id, n := range cl.nodes {
			require.Nil(t, n.in().id.State().Catalog, "node %d", id)
		}
	})
}

func TestOpen_ReadErrorKeepsData(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.stop(3)
		// Fail each read in turn, until one start gets through the verification.
		for failAt := int32(1); ; failAt++ {
			var reads atomic.Int32
			var verified atomic.Bool
			failing := errorfs.Wrap(pebbleutil.NoSyncFS, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpMkdirAll {
					verified.Store(true)
				}
				if !verified.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsRead && reads.Add(1) == failAt {
					return syscall.EIO
				}
				return nil
			}))
			cl.configure = func(cfg *Config) { cfg.Env.FileSystems = FileSystems{Log: failing} }
			if err := cl.open(3); err != nil {
				require.ErrorIs(t, err, syscall.EIO)
				require.NotErrorIs(t, err, datadir.ErrCorrupt)
				continue
			}
			require.Zero(t, cl.nodes[3].Health().StoresReplaced, "read %d", failAt)
			if reads.Load() < failAt {
				return
			}
			cl.stop(3)
		}
	})
}

// The identity file is from before the cluster grew, so the node takes itself for the only member.
func TestStart_SoleMemberReturnsRollback(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1, 2, 3)
		cl.waitReady(1)
		path := filepath.Join(cl.store(1), "identity.json")
		old, err := os.ReadFile(path)
		require.NoError(t, err)
		cl.resize(1, 3)
		cl.start(4) // only now, because the resize may choose any spare
		cl.waitCaughtUp(4)
		cl.removeMembers(2, 1)
		cl.resize(2, 4)
		cl.waitReady(1)
		cl.stop(1, 2, 3, 4)

		require.NoError(t, os.WriteFile(filepath.Join(cl.store(1), "identity.json"), old, 0o600))
		require.ErrorIs(t, cl.open(1), protocol.ErrRolledBack)
		require.ErrorIs(t, cl.open(1), protocol.ErrRolledBack, "the store was replaced")
	})
}

func TestOpen_LowDiskKeepsQuorum(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var free [4]atomic.Uint64
		for i := range free {
			free[i].Store(2 * datadir.WarnFreeBytes)
		}
		cl.configure = func(cfg *Config) {
			cfg.Env.Gauge = func(string) (uint64, error) { return free[cfg.Node].Load(), nil }
		}
		waitForWarning := func(text string) {
			cl.waitFor(func() bool { return strings.Contains(fmt.Sprint(cl.nodes[1].Membership().Warnings), text) })
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		free[2].Store(datadir.WarnFreeBytes - 1)
		waitForWarning("node-2 is running out of disk space")
		time.Sleep(5 * election)
		free[2].Store(datadir.WarnFreeBytes + 1)
		cl.requireIdle(cl.nodes[1])

		cl.stop(2, 3)
		free[2].Store(200 << 20)
		free[3].Store(200 << 20)
		cl.start(2, 3)
		cl.waitReady(1, 2, 3)
		require.ErrorIs(t, cl.nodes[3].Accepting(), protocol.ErrDiskSpace)
		waitForWarning("node-3 is in low-disk mode")
	})
}

func TestOpen_EntryOfWrongType(t *testing.T) {
	for name, pattern := range map[string]string{
		"file":               "raft/replicas/*/raftlog/*.log",
		"directory":          datadir.RaftDir,
		"found by startRaft": "raft/replicas/*/snapshot-part-*",
	} {
		t.Run(name, func(t *testing.T) {
			withRunningCluster(t, func(t *testing.T, cl *cluster) {
				cl.stop(3)
				paths, err := filepath.Glob(filepath.Join(cl.store(3), pattern))
				require.NoError(t, err)
				cl.remove(3, pattern)
				if name == "file" {
					require.NoError(t, os.Mkdir(paths[0], 0o700))
				} else {
					require.NoError(t, os.WriteFile(paths[0], nil, 0o600))
				}
				cl.start(3)
				require.EqualValues(t, 1, cl.nodes[3].Health().StoresReplaced)
				cl.waitReady(3)
			})
		})
	}
}
