//go:build unix

package coordinator_test

import (
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/host"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/memnet"
)

// fillableDisk is a file system on which writes fail with ENOSPC while full is set.
type fillableDisk struct{ full atomic.Bool }

func (d *fillableDisk) wrap(fs vfs.FS) vfs.FS {
	return errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if d.full.Load() && (op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpFileWrite) {
			return syscall.ENOSPC
		}
		return nil
	}))
}

// Close keeps its bound on a full disk, and the stop completes when space returns. The
// bubble fails the test if any goroutine remains.
func TestClose_FullDisk(t *testing.T) {
	synctest.Test(t, testCloseOnFullDisk)
}

func testCloseOnFullDisk(t *testing.T) {
	// The cluster does not run node 1, because it would fail the test when Close fails.
	cluster := harness.New(t, 3, oneGroup, harness.DefaultTimeouts, harness.Stopped)
	var cfg member.Config
	cluster.Node(1).Start(func(used *member.Config) { cfg = *used })
	cluster.Node(1).Wipe()
	open := func(env hooks.Env) *coordinator.Coordinator {
		env.Network = cluster.Network.Host(cfg.Advertise)
		c, err := member.Open(hooks.With(t.Context(), env), cfg)
		require.NoError(t, err)
		return c
	}

	var disk fillableDisk
	env := hooks.Env{FileSystems: host.FileSystems{Log: disk.wrap(vfs.Default)}}
	c := open(env)
	disk.full.Store(true) // the node creates its log only after the others have started
	cluster.Node(2).Start()
	cluster.Node(3).Start()
	time.Sleep(10 * member.DefaultElectionTimeout)
	defer disk.full.Store(false)

	closed := make(chan error, 1)
	go func() { closed <- c.Close() }()
	select {
	case err := <-closed:
		require.ErrorContains(t, err, "still stopping")
		require.Equal(t, err, c.Close())
	case <-time.After(cfg.MaxCloseDuration()):
		require.FailNow(t, "Close exceeded MaxCloseDuration")
	}
	_, err := member.Open(hooks.With(t.Context(), hooks.Env{Network: memnet.New(1).Host(cfg.Advertise)}), cfg)
	require.ErrorIs(t, err, member.ErrDirectoryInUse)

	disk.full.Store(false)
	time.Sleep(member.DefaultElectionTimeout)
	c = open(env)
	defer func() { require.NoError(t, c.Close()) }()
	require.NoError(t, c.WaitAvailable(t.Context()))
}
