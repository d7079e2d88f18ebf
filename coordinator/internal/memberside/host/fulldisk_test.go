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

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

func TestOpen_FullDiskPostponesStart(t *testing.T) {
	for _, failing := range []string{"identity", "log"} {
		t.Run(failing, func(t *testing.T) {
			if _, err := os.Stat("/dev/full"); err != nil {
				t.Skip(err)
			}
			withCluster(t, func(t *testing.T, cl *cluster) {
				cl.start(1, 2, 3)
				cl.waitReady(1, 2, 3)
				cl.stop(3)

				var free atomic.Uint64
				full := errorfs.Wrap(pebbleutil.NoSyncFS, errorfs.InjectorFunc(func(op errorfs.Op) error {
					if op.Kind == errorfs.OpCreate && free.Load() == 0 {
						return syscall.ENOSPC
					}
					return nil
				}))
				fileSystems := FileSystems{Log: pebbleutil.NoSyncFS}
				switch failing {
				case "identity":
					require.NoError(t, os.Symlink("/dev/full", filepath.Join(cl.store(3), "identity.json.new")))
				case "log":
					fileSystems.Log = full
				}
				cl.configure = func(cfg *Config) {
					cfg.Env.FileSystems = fileSystems
					cfg.Env.Gauge = func(string) (uint64, error) { return free.Load(), nil }
				}
				cl.start(3)
				cl.stop(3) // Close does not wait for space
				if failing == "identity" {
					require.NoError(t, os.Symlink("/dev/full", filepath.Join(cl.store(3), "identity.json.new")))
				}
				cl.start(3)

				n := cl.nodes[3]
				time.Sleep(20 * election)
				local, _ := n.Local()
				require.Len(t, local.Cluster.Members, 3)
				require.True(t, wait.IsClosed(local.Done))
				require.ErrorIs(t, n.Accepting(), protocol.ErrDiskSpace)
				require.NotNil(t, local.Replicas, "the router would ignore the description of the cluster")
				require.ErrorIs(t, n.Health().MemberErr, protocol.ErrDiskSpace)
				require.Contains(t, cl.nodes[1].Membership().Members[2].Problem, "disk is full")

				free.Store(datadir.ResumeFreeBytes)
				cl.waitReady(3)
				require.Zero(t, n.Health().StoresReplaced)
			})
		})
	}
}
