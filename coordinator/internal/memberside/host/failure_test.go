package host

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// waitStorageErr waits until the storage of a node has failed, and returns the error.
func (cl *cluster) waitStorageErr(id nodeID) error {
	cl.waitFor(func() bool { return cl.nodes[id].Health().StorageErr != nil })
	return cl.nodes[id].Health().StorageErr
}

// Two of three members lose their disks for a moment.
func TestStorageFailure_KeepsData(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		var failing atomic.Bool
		cl.configure = func(cfg *Config) {
			fs := pebbletest.FailIf(pebbleutil.NoSyncFS, syscall.EIO, func(errorfs.Op) bool { return cfg.Node != 3 && failing.Load() })
			cfg.Env.FileSystems = FileSystems{Log: fs}
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		directory := cl.nodes[1].in().id.State().Store
		failing.Store(true)
		cl.waitFor(func() bool { // causes log writes
			_ = cl.nodes[3].in().raft.node().Commit(t.Context(), catalog.StorageGroup)
			return cl.nodes[1].Health().StorageErr != nil && cl.nodes[2].Health().StorageErr != nil
		})
		failing.Store(false)
		time.Sleep(20 * election)

		for i, id := range []nodeID{1, 2} {
			n := cl.nodes[id]
			require.ErrorIs(t, n.Health().StorageErr, protocol.ErrStorageFailed)
			require.ErrorIs(t, n.Health().StorageErr, syscall.EIO)
			require.NoError(t, n.failure(), "the process must continue")
			local, _ := n.Local()
			require.True(t, wait.IsClosed(local.Done), "the replicas must not start again")
			require.Contains(t, cl.nodes[3].Membership().Members[i].Problem, syscall.EIO.Error())
		}

		cl.stop(1, 2)
		cl.start(1, 2)
		cl.waitReady(1, 2, 3)
		require.Equal(t, directory, cl.nodes[1].in().id.State().Store)
	})
}

func TestStorageFailure_DeletedDirectory(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		time.Sleep(30 * election) // until the group writes nothing
		synctest.Wait()           // RemoveAll fails if the member creates a file meanwhile
		require.NoError(t, os.RemoveAll(cl.dir(1)))
		require.ErrorIs(t, cl.waitStorageErr(1), os.ErrNotExist)
		cl.waitReady(2, 3)
	})
}

func TestStorageFailure_IdentityFile(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		// A file cannot be renamed over a directory.
		path := filepath.Join(cl.store(1), "identity.json")
		require.NoError(t, os.Remove(path))
		require.NoError(t, os.Mkdir(path, 0o700))
		cl.stop(2)
		cl.start(2) // node 1 must record this start
		require.ErrorContains(t, cl.waitStorageErr(1), "identity.json")
		cl.waitReady(2, 3)
	})
}

func TestStorageFailure_InNewStore(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.configure = func(cfg *Config) {
			fs := pebbletest.FailIf(pebbleutil.NoSyncFS, syscall.EIO, func(op errorfs.Op) bool { return strings.Contains(op.Path, "palisade-2-") })
			cfg.Env.FileSystems = FileSystems{Log: fs}
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		cl.nodes[1].in().discard(func(s *datadir.State) { s.Discard = datadir.RolledBack })
		require.ErrorIs(t, cl.waitStorageErr(1), syscall.EIO)
		require.NoError(t, cl.nodes[1].failure())
	})
}

func TestStorageFailure_SoleMemberStops(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1)
		cl.waitReady(1)
		synctest.Wait() // RemoveAll fails if the member creates a file meanwhile
		require.NoError(t, os.RemoveAll(cl.dir(1)))
		cl.waitFor(func() bool { return cl.nodes[1].failure() != nil })
		require.ErrorIs(t, cl.nodes[1].failure(), protocol.ErrStorageFailed)
	})
}

func TestStorageFailure_AfterDisconnectIsReportedByClose(t *testing.T) {
	for _, file := range []string{"log", "identity"} {
		t.Run(file, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				var failing atomic.Bool
				cl.peers = []nodeID{1}
				cl.configure = func(cfg *Config) {
					fs := pebbletest.FailIf(pebbleutil.NoSyncFS, syscall.EIO, func(errorfs.Op) bool { return failing.Load() })
					cfg.Env.FileSystems = FileSystems{Log: fs}
				}
				cl.start(1)
				cl.waitReady(1)
				n := cl.nodes[1]
				delete(cl.nodes, 1)
				n.Disconnect()

				var cause error = syscall.EIO
				if file == "log" {
					failing.Store(true)
					raft := n.in().raft.node()
					cl.waitFor(func() bool {
						_ = raft.Commit(t.Context(), catalog.StorageGroup) // causes a log write
						return raft.Failure() != nil
					})
					failing.Store(false)
				} else {
					synctest.Wait() // for updates in progress
					path := filepath.Join(n.in().id.Path, "identity.json")
					require.NoError(t, os.Remove(path))
					require.NoError(t, os.Mkdir(path, 0o700))
					cause = n.in().mark(func(*datadir.State) {})
				}
				require.NoError(t, n.Health().StorageErr)
				err := n.Close()
				require.ErrorIs(t, err, protocol.ErrStorageFailed)
				require.ErrorIs(t, err, cause)
			})
		})
	}
}

// The second member of a cluster has no replica, so it cannot serve the first.
func TestStorageFailure_SoleVoterStops(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1, 2)
		cl.resize(1, 3)
		cl.waitCaughtUp(2)
		synctest.Wait() // RemoveAll fails if the member creates a file meanwhile
		require.NoError(t, os.RemoveAll(cl.dir(1)))
		cl.waitFor(func() bool { return cl.nodes[1].failure() != nil })
		require.ErrorIs(t, cl.nodes[1].failure(), protocol.ErrStorageFailed)
	})
}

// A copy may have taken locks among other copies, so it must not continue through the real members.
func TestFail_DuplicateIsFatal(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		const elsewhere = "copy:1"
		dir := t.TempDir()
		cl.stop(3)
		require.NoError(t, os.CopyFS(dir, os.DirFS(cl.dir(3))))
		cl.start(3)
		cl.waitReady(3)
		original := cl.nodes[3]
		defer original.Close()
		cl.configure = func(cfg *Config) {
			cfg.Dir = dir
			cfg.Listen = elsewhere
			cfg.Advertise = elsewhere
		}
		cl.start(3)
		duplicate := cl.nodes[3]
		cl.waitFor(func() bool { return duplicate.failure() != nil || duplicate.Health().StorageErr != nil })
		require.NoError(t, duplicate.Health().StorageErr)
		require.ErrorIs(t, duplicate.failure(), protocol.ErrDuplicate)
	})
}

// Dragonboat's snapshot worker is blocked forever here, so the directory must not be opened again.
func TestStorageFailure_AbandonedDirectoryStaysLocked(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.configure = func(cfg *Config) { cfg.Env.SnapshotEntries = 10 }
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		snapshots, err := filepath.Glob(filepath.Join(cl.store(1), datadir.RaftDir, "replicas/*/snapshot-part-*/*"))
		require.NoError(t, err)
		synctest.Wait() // RemoveAll fails if the member creates a file meanwhile
		require.NoError(t, os.RemoveAll(snapshots[0]))
		require.NoError(t, os.WriteFile(snapshots[0], nil, 0o600))
		cl.waitFor(func() bool {
			_ = cl.nodes[3].in().raft.node().Commit(t.Context(), catalog.StorageGroup)
			return cl.nodes[1].Health().StorageErr != nil
		})
		time.Sleep(election)
		cl.stop(1)
		require.ErrorIs(t, datadir.CheckFree(cl.dir(1)), datadir.ErrInUse)
		err = cl.open(1)
		require.ErrorIs(t, err, datadir.ErrInUse)
		require.ErrorContains(t, err, "restart the process")
		require.ErrorContains(t, err, syscall.ENOTDIR.Error())
		syscall.Exit(0) // the bubble cannot end
	})
}
