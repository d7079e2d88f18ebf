package pebbleutil

import (
	"encoding/hex"
	"io"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// A store ignores a SyncedFile that it cannot decode. So an old data directory would still
// open after a change of this format, but a loss of synced data in it would go unnoticed.
func TestGolden_SyncedFile(t *testing.T) {
	fsys := RecordSyncs(vfs.NewMem())
	lock, err := fsys.Lock("LOCK")
	require.NoError(t, err)
	wal, err := fsys.Create("000002.log", vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	_, err = wal.Write([]byte("record"))
	require.NoError(t, err)
	require.NoError(t, wal.Sync())
	require.NoError(t, wal.Close())
	require.NoError(t, lock.Close())

	file, err := fsys.Open(SyncedFile)
	require.NoError(t, err)
	defer file.Close()
	data, err := io.ReadAll(file)
	require.NoError(t, err)
	testutil.Golden(t, "synced-v1.txt", SyncedFile+"\n"+hex.Dump(data))
}
