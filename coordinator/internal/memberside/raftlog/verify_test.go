package raftlog

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

func TestVerify_DetectsDamage(t *testing.T) {
	disk := vfs.NewCrashableMem()
	// A small memtable would make Pebble recycle a WAL, which then ends with bytes that it does not
	// need.
	s, err := open(testDir, Options{FS: disk}, memTableBytes)
	require.NoError(t, err)
	save(t, s, update(raftpb.State{Term: 1}, entries(1, 1, 500)...)) // several blocks, of which a lookup reads one
	require.NoError(t, s.db.Flush())
	save(t, s, update(raftpb.State{Term: 2, Vote: 3}))
	require.NoError(t, s.Close())

	invertMiddle := func(data []byte) []byte {
		data[len(data)/2] ^= 0xff
		return data
	}
	zeroAll := func(data []byte) []byte { return make([]byte, len(data)) }
	dropEnd := func(data []byte) []byte { return data[:len(strings.TrimRight(string(data), "\x00"))-16] }
	for name, test := range map[string]struct {
		file   string                   // part of the name; the last match is damaged
		change func(data []byte) []byte // nil deletes the file
	}{
		"corrupt table":      {".sst", invertMiddle},
		"missing table":      {".sst", nil},
		"truncated WAL":      {".log", dropEnd},
		"missing WAL":        {".log", nil},
		"truncated manifest": {"MANIFEST-", dropEnd},
		"missing marker":     {"marker.manifest", nil},
		"missing records":    {pebbleutil.SyncedFile, nil},
		"truncated records":  {pebbleutil.SyncedFile, dropEnd},
		"unwritten records":  {pebbleutil.SyncedFile, zeroAll},
	} {
		t.Run(name, func(t *testing.T) {
			fsys := disk.CrashClone(vfs.CrashCloneCfg{})
			names, err := fsys.List(testStoreDir)
			require.NoError(t, err)
			names = slices.DeleteFunc(names, func(name string) bool {
				return !strings.Contains(name, test.file) || strings.HasPrefix(name, "marker") != strings.HasPrefix(test.file, "marker")
			})
			path := fsys.PathJoin(testStoreDir, slices.Max(names))
			file, err := fsys.Open(path)
			require.NoError(t, err)
			data, err := io.ReadAll(file)
			require.NoError(t, err)
			require.NoError(t, file.Close())
			require.NoError(t, fsys.Remove(path))
			if test.change != nil {
				file, err = fsys.Create(path, vfs.WriteCategoryUnspecified)
				require.NoError(t, err)
				_, err = file.Write(test.change(data))
				require.NoError(t, err)
				require.NoError(t, file.Close())
			}
			_, _, err = Verify(testDir, Options{FS: fsys})
			require.ErrorIs(t, err, ErrCorrupt)
		})
	}
}

// The store has lost the write that created it, but not the later ones.
func TestOpen_MissingFormatRecordIsCorruption(t *testing.T) {
	disk := vfs.NewCrashableMem()
	s := openStore(t, disk)
	save(t, s, update(raftpb.State{Term: 1}, entries(1, 1, 100)...))
	require.NoError(t, s.db.Delete([]byte{spaceFormat}, pebble.Sync))
	require.NoError(t, s.Close())

	_, err := open(testDir, Options{FS: disk}, smallMemTable)
	require.ErrorIs(t, err, ErrCorrupt)
	require.ErrorContains(t, err, "no format record")
}

// Close makes the record of the WAL durable, and the next start deletes that WAL.
func TestVerify_AcceptsPowerLossAfterRestart(t *testing.T) {
	disk := vfs.NewCrashableMem()
	s := openStore(t, disk)
	save(t, s, update(raftpb.State{Term: 1}, entries(1, 1, 100)...))
	require.NoError(t, s.Close())
	openStore(t, disk).db.TestOnlyWaitForCleaning()
	dir, err := disk.OpenDir(testStoreDir)
	require.NoError(t, err)
	require.NoError(t, dir.Sync())
	require.NoError(t, dir.Close())

	exists, _, err := Verify(testDir, Options{FS: disk.CrashClone(vfs.CrashCloneCfg{})})
	require.NoError(t, err)
	require.True(t, exists)
}
