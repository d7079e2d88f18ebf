package pebbleutil

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

// Pebble's Open flushes what it finds in the log. When that leaves a level with too
// many tables, a compaction is due; and Open can still fail, and closes what it would
// use.
func TestNoCompactionOfADatabaseWhoseOpenFailed(t *testing.T) {
	if !pebbletest.Apart(t) {
		return
	}
	disk := vfs.NewCrashableMem()
	filling := formatted(disk)
	filling.DisableAutomaticCompactions = true
	db, err := Open("db", filling)
	require.NoError(t, err)
	for i := range 8 {
		require.NoError(t, db.Set([]byte("key"), fmt.Append(nil, i), pebble.Sync))
		require.NoError(t, db.Flush())
	}
	require.NoError(t, db.Set([]byte("key"), []byte("last"), pebble.Sync))
	for range 50 {
		crash := disk.CrashClone(vfs.CrashCloneCfg{})
		// The options are written late in Open, and renamed when they are whole.
		_, err := Open("db", formatted(errorfs.Wrap(crash, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpRename {
				return syscall.EIO
			}
			return nil
		}))))
		require.ErrorIs(t, err, syscall.EIO)
	}
	require.NoError(t, db.Close())
}
