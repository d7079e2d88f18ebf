package raftlog

import (
	"bytes"
	"io"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

// paddingFS counts padding writes and can fail them with ENOSPC.
type paddingFS struct {
	walFS
	mem  *vfs.MemFS
	n    int
	full bool
}

func newPaddingFS() *paddingFS {
	fs := &paddingFS{mem: vfs.NewMem()}
	fs.walFS = walFS{pebbletest.Inject(fs.mem, func(op errorfs.Op) error {
		if op.Kind != errorfs.OpFileWriteAt {
			return nil
		}
		fs.n++
		if fs.full {
			return syscall.ENOSPC
		}
		return nil
	})}
	return fs
}

func (fs *paddingFS) create(t *testing.T, name string) vfs.File {
	t.Helper()
	file, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	return file
}

// write writes a copy of p, because MemFS overwrites its input under the race
// detector.
func write(t *testing.T, file vfs.File, p []byte) {
	t.Helper()
	n, err := file.Write(bytes.Clone(p))
	require.NoError(t, err)
	require.Len(t, p, n)
}

func (fs *paddingFS) content(t *testing.T, name string) []byte {
	t.Helper()
	file, err := fs.mem.Open(name)
	require.NoError(t, err)
	defer file.Close()
	content, err := io.ReadAll(file)
	require.NoError(t, err)
	return content
}

// withZeros pads p to size.
func withZeros(p []byte, size int) []byte {
	return append(bytes.Clone(p), make([]byte, size-len(p))...)
}

func TestWALPadding_GrowsInSteps(t *testing.T) {
	const step = 256 << 10
	fs := newPaddingFS()
	file := fs.create(t, "1.log")
	require.Empty(t, fs.content(t, "1.log"), "padded before the first write")
	record := bytes.Repeat([]byte{7}, 1000)
	var all []byte
	for len(all) <= step {
		write(t, file, record)
		all = append(all, record...)
		require.Equal(t, 1+len(all)/step, fs.n)
	}
	require.Equal(t, withZeros(all, 2*step), fs.content(t, "1.log"))
	long := bytes.Repeat([]byte{8}, 3*step)
	write(t, file, long)
	require.Equal(t, withZeros(append(all, long...), 5*step), fs.content(t, "1.log"))
	require.NoError(t, file.Close())
}

func TestWALPadding_RecycledFile(t *testing.T) {
	fs := newPaddingFS()
	old := bytes.Repeat([]byte{7}, 3000)
	file := fs.create(t, "old")
	write(t, file, old)
	require.NoError(t, file.Close())
	file, err := fs.ReuseForWrite("old", "2.log", vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	record := bytes.Repeat([]byte{8}, 2000)
	write(t, file, record)
	require.Equal(t, append(bytes.Clone(record), old[2000:]...), fs.content(t, "2.log"))
	write(t, file, record)
	require.Equal(t, withZeros(bytes.Repeat(record, 2), walPadding), fs.content(t, "2.log"))
	require.NoError(t, file.Close())
}

func TestWALPadding_SkipsOtherFiles(t *testing.T) {
	fs := newPaddingFS()
	file := fs.create(t, "1.sst")
	write(t, file, []byte("table"))
	require.NoError(t, file.Close())
	require.Equal(t, []byte("table"), fs.content(t, "1.sst"))
}

func TestWALPadding_IgnoresFullDisk(t *testing.T) {
	fs := newPaddingFS()
	fs.full = true
	file := fs.create(t, "1.log")
	for range 10 {
		write(t, file, []byte("entry"))
	}
	require.NoError(t, file.SyncData())
	require.NoError(t, file.Close())
	require.Equal(t, 1, fs.n, "padding was retried")
	require.Equal(t, bytes.Repeat([]byte("entry"), 10), fs.content(t, "1.log"))
}
