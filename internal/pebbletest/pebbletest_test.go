package pebbletest

import (
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

func write(fs vfs.FS, name string, sync bool) error {
	file, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := file.Write([]byte("content")); err != nil || !sync {
		return err
	}
	return file.Sync()
}

func syncRoot(t *testing.T, fs vfs.FS) {
	dir, err := fs.OpenDir("/")
	require.NoError(t, err)
	require.NoError(t, dir.Sync())
	require.NoError(t, dir.Close())
}

func TestCrashFS_KeepsSyncedData(t *testing.T) {
	fs := NewCrashFS("/", Rand(t))
	fs.Record(1)
	require.NoError(t, write(fs, "/synced", true))
	syncRoot(t, fs)
	require.Greater(t, fs.Drain(func(Crash) {}), 4)

	fs.Durable.Store(1)
	fs.Started.Store(2)
	require.NoError(t, write(fs, "/unsynced", false))
	fs.Drain(func(Crash) {})
	fs.Capture("end")
	require.Equal(t, 2, fs.Drain(func(crash Crash) {
		require.Equal(t, []int{1, 2}, []int{crash.Durable, crash.Started})
		_, err := crash.FS.Stat("/synced")
		require.NoError(t, err)
		_, err = crash.FS.Stat("/unsynced")
		require.True(t, crash.torn || err != nil)
	}))
}

func TestDanglingManifest(t *testing.T) {
	fs := vfs.NewMem()
	require.False(t, DanglingManifest(fs, "/"))
	require.NoError(t, write(fs, "/marker.manifest.000001.MANIFEST-000001", true))
	require.True(t, DanglingManifest(fs, "/"))
	require.NoError(t, write(fs, "/MANIFEST-000001", true))
	require.False(t, DanglingManifest(fs, "/"))
}

func TestFault_FailsNthOperation(t *testing.T) {
	for persistent, afterwards := range map[bool]error{false: nil, true: syscall.EIO} {
		f := &Fault{N: 3, Persistent: persistent}
		fs := f.Wrap(vfs.NewMem())
		require.NoError(t, write(fs, "/not-armed", true))
		f.Arm()
		require.False(t, f.Hit())
		require.ErrorIs(t, write(fs, "/armed", true), syscall.EIO, "the sync is the third operation")
		require.True(t, f.Hit())
		require.ErrorIs(t, write(fs, "/afterwards", true), afterwards)
		f.Disarm()
		require.NoError(t, write(fs, "/disarmed", true))
	}
}
