//go:build unix

package datadir

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// A forked child shares all descriptors until it calls exec. Close must release
// the lock explicitly, because closing one descriptor is not enough.
func TestClose_UnlocksInheritedDescriptor(t *testing.T) {
	dir := t.TempDir()
	id := mustOpen(t, dir)
	// Package flock does not expose its descriptor, so find it by inode.
	var want, got unix.Stat_t
	require.NoError(t, unix.Stat(id.lock.Path(), &want))
	fd := 0
	for ; unix.Fstat(fd, &got) != nil || got.Dev != want.Dev || got.Ino != want.Ino; fd++ {
		require.Less(t, fd, 1024, "lock file is not open")
	}
	inherited, err := unix.Dup(fd)
	require.NoError(t, err)
	defer func() { require.NoError(t, unix.Close(inherited)) }()
	require.ErrorIs(t, CheckFree(dir), ErrInUse)
	require.NoError(t, id.Close())
	require.NoError(t, CheckFree(dir))
	require.NoError(t, mustOpen(t, dir).Close())
}

func TestOpen_IgnoresInaccessibleUnrelatedEntries(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.Chmod(".", 0o777))
	require.NoError(t, os.Mkdir("lost+found", 0))
	require.NoError(t, os.Mkdir(".snapshot", 0))
	require.NoError(t, os.WriteFile("aquota.user", nil, 0))
	// Permissions do not apply to root.
	if os.Geteuid() == 0 {
		if err := syscall.Seteuid(65534); err != nil {
			t.Skip("cannot drop privileges:", err)
		}
		defer func() { require.NoError(t, syscall.Seteuid(0)) }()
	}
	require.NoError(t, mustOpen(t, ".").Close())
	require.NoError(t, os.Mkdir(filepath.Join(newest(t, "."), RaftDir), 0))
	_, err := Options{}.Open(".", "billing", 1)
	require.ErrorIs(t, err, os.ErrPermission)
}
