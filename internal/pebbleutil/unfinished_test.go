package pebbleutil

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

// Who starts the program anew until there is room must not take that room.
func TestOpensThatFailLeaveNothing(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	dir := t.TempDir()
	_, err := vfs.Clone(killed(t), vfs.Default, "db", dir)
	require.NoError(t, err)
	names := func(dir string) (list []string) {
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		for _, entry := range entries {
			list = append(list, entry.Name())
		}
		return list
	}
	files, descriptors := names(dir), names("/dev/fd")
	for range 3 {
		_, err := Open(dir, formatted(errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
				return syscall.ENOSPC
			}
			return nil
		}))))
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Equal(t, files, names(dir))
		require.Len(t, names("/dev/fd"), len(descriptors))
	}
}

// Every operation fails in turn while tables are made and take the place of others.
func TestNoTableIsRemovedThatMayBeNeeded(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	for _, mode := range []string{pebbletest.Once, pebbletest.Ever} {
		t.Run(mode, func(t *testing.T) {
			failures := 0
			for n, reached := 1, true; reached; n++ {
				disk := vfs.NewMem()
				fault := pebbletest.NewFault(n, mode)
				db, err := OpenWatched("db", formatted(fault.On(disk)))
				require.NoError(t, err)
				fault.Arm()
				kept := 0
				for err == nil && kept < 4 {
					err = db.Do(func() error { return db.Set(fmt.Append(nil, kept), []byte("value"), pebble.Sync) })
					if err != nil {
						break
					}
					kept++
					err = db.Do(db.Flush)
					if err == nil && kept%2 == 0 {
						err = db.Do(func() error { return db.Compact(context.Background(), []byte("0"), []byte("9"), false) })
					}
				}
				if closeErr := db.Close(); err == nil {
					err = closeErr
				}
				fault.Disarm()
				reached = fault.Hit()
				if err != nil {
					failures++
					require.ErrorIs(t, err, syscall.EIO)
				}
				again, err := Open("db", formatted(disk))
				require.NoError(t, err, "after fault %d", n)
				for i := range kept {
					_, closer, err := again.Get(fmt.Append(nil, i))
					require.NoError(t, err, "after fault %d", n)
					require.NoError(t, closer.Close())
				}
				require.NoError(t, again.Close())
			}
			require.Greater(t, failures, 50, "nothing was tested")
		})
	}
}
