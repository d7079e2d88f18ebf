package pebbleutil

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

// Otherwise a power loss during the first start could look like an incomplete move.
func TestRecordSyncs_FileIsDurableBeforeDatabase(t *testing.T) {
	disk := vfs.NewCrashableMem()
	require.NoError(t, makeDir("/db", disk))
	lock, err := RecordSyncs(disk).Lock("/db/LOCK")
	require.NoError(t, err)
	defer lock.Close()
	require.NoError(t, checkSyncedFileExists(disk.CrashClone(vfs.CrashCloneCfg{}), "/db"))
}
