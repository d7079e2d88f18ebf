package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

func TestSpaceLevel(t *testing.T) {
	type step struct {
		free         uint64
		low, changed bool
	}
	var l SpaceLevel
	for i, s := range []step{
		{free: MinFreeBytes},
		{free: MinFreeBytes - 1, low: true, changed: true},
		{free: 0, low: true},
		{free: MinFreeBytes, low: true},
		{free: ResumeFreeBytes - 1, low: true},
		{free: ResumeFreeBytes, changed: true},
		{free: MinFreeBytes},
		{free: MinFreeBytes - 1, low: true, changed: true},
	} {
		low, changed := l.Update(s.free)
		require.Equal(t, s.low, low, "step %d", i)
		require.Equal(t, s.changed, changed, "step %d", i)
		needed := uint64(MinFreeBytes)
		if low {
			needed = ResumeFreeBytes
		}
		require.Equal(t, needed, l.NeededBytes(), "step %d", i)
	}
}

func TestSpaceLevel_Error(t *testing.T) {
	var err error = &protocol.DiskSpaceError{Dir: "some/where", FreeBytes: 17, NeededBytes: MinFreeBytes}
	require.Equal(t, "low disk space: some/where has 17 bytes free and needs 268435456", err.Error())
	require.ErrorIs(t, fmt.Errorf("open: %w", err), protocol.ErrDiskSpace)
}

func TestFreeBytes(t *testing.T) {
	dir := t.TempDir()

	t.Run("plausible value", func(t *testing.T) {
		usage, err := vfs.Default.GetDiskUsage(dir)
		require.NoError(t, err)
		free, err := FreeBytes(dir)
		require.NoError(t, err)
		require.NotZero(t, free)
		require.LessOrEqual(t, free, usage.TotalBytes)
	})
	t.Run("missing directory", func(t *testing.T) {
		_, err := FreeBytes(filepath.Join(dir, "not", "there", "yet"))
		require.NoError(t, err)
		require.NoDirExists(t, filepath.Join(dir, "not"))
		_, err = FreeBytes(filepath.Join("not", "there", "yet"))
		require.NoError(t, err)
	})
	t.Run("error names the path", func(t *testing.T) {
		file := filepath.Join(dir, "file")
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		_, err := FreeBytes(filepath.Join(file, "below"))
		require.ErrorIs(t, err, syscall.ENOTDIR)
		var at *fs.PathError
		require.ErrorAs(t, err, &at)
		require.Equal(t, filepath.Join(file, "below"), at.Path)
	})
}

func TestAvailable(t *testing.T) {
	require.EqualValues(t, 12, available(vfs.DiskUsage{TotalBytes: 20, AvailBytes: 12}))
	require.EqualValues(t, 0, available(vfs.DiskUsage{TotalBytes: 20}), "full")
	require.EqualValues(t, uint64(math.MaxUint64), available(vfs.DiskUsage{}), "unknown size")
}

func TestCheckSpace(t *testing.T) {
	free := func(bytes uint64, err error) SpaceGauge {
		return func(dir string) (uint64, error) {
			require.Equal(t, "dir", dir)
			return bytes, err
		}
	}
	require.NoError(t, CheckSpace(free(MinFreeBytes, nil), "dir"))
	var low *protocol.DiskSpaceError
	require.ErrorAs(t, CheckSpace(free(MinFreeBytes-1, nil), "dir"), &low)
	require.Equal(t, protocol.DiskSpaceError{Dir: "dir", FreeBytes: MinFreeBytes - 1, NeededBytes: MinFreeBytes}, *low)
	unknown := errors.New("statfs failed")
	require.ErrorIs(t, CheckSpace(free(0, unknown), "dir"), unknown)
}
