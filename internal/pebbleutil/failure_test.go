package pebbleutil

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

// killed returns the disk of a process that was killed: the log has what the next
// Open replays and flushes. Pebble reads a table with a deleted range again as soon as
// it is flushed.
func killed(t *testing.T) *vfs.MemFS {
	t.Helper()
	disk := vfs.NewCrashableMem()
	db, err := Open("db", formatted(disk))
	require.NoError(t, err)
	for i := range 10 {
		require.NoError(t, db.Set(fmt.Append(nil, "key-", i), []byte("value"), pebble.Sync))
	}
	require.NoError(t, db.DeleteRange([]byte("a"), []byte("b"), pebble.Sync))
	after := disk.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, db.Close())
	return after
}

// requireWhole opens what killed returned.
func requireWhole(t *testing.T, disk vfs.FS, at string) {
	t.Helper()
	db, err := Open("db", formatted(disk))
	require.NoError(t, err, at)
	for i := range 10 {
		value, closer, err := db.Get(fmt.Append(nil, "key-", i))
		require.NoError(t, err, at)
		require.Equal(t, "value", string(value), at)
		require.NoError(t, closer.Close())
	}
	require.NoError(t, db.Close(), at)
}

// Pebble would try to flush for ever.
func TestOpenOnAFullDiskReturns(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	disk := killed(t)
	var tables, changes atomic.Int64
	_, err := Open("db", formatted(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			changes.Add(1)
		}
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
			tables.Add(1)
			return syscall.ENOSPC
		}
		return nil
	}))))
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.EqualValues(t, 1, tables.Load())
	before := changes.Load()
	requireWhole(t, disk, "there is room again")
	require.Equal(t, before, changes.Load(), "what was left behind goes on")
}

// Pebble would close what the goroutines of the flush still use. Every operation fails
// in turn that comes after the first table was begun.
func TestOpenThatFailsAfterAFlushReturns(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	for _, mode := range []string{pebbletest.Once, pebbletest.Ever} {
		t.Run(mode, func(t *testing.T) {
			failures := 0
			for n, reached := 1, true; reached; n++ {
				disk := killed(t)
				fault := pebbletest.NewFault(n, mode)
				db, err := Open("db", formatted(errorfs.Wrap(fault.On(disk), errorfs.InjectorFunc(func(op errorfs.Op) error {
					if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
						fault.Arm()
					}
					return nil
				}))))
				fault.Disarm()
				reached = fault.Hit()
				if err == nil { // pebble does without some operations
					require.NoError(t, db.Close())
				} else {
					failures++
					require.ErrorIs(t, err, syscall.EIO)
				}
				requireWhole(t, disk, fmt.Sprint("after fault ", n))
			}
			require.Greater(t, failures, 10, "nothing was tested")
		})
	}
}
