//go:build unix

package httpfence

import (
	"io/fs"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestDiskStore_CreatesPrivateFiles(t *testing.T) {
	testutil.ClearUmask(t)
	dir := t.TempDir()
	require.NoError(t, openDisk(t, dir).Save(t.Context(), "a", 5))
	require.Len(t, testutil.RequirePrivate(t, dir), 2)
}

func TestDiskStore_RemovedDirectoryIsAnError(t *testing.T) {
	dir := t.TempDir()
	s := openDisk(t, dir)
	require.NoError(t, s.Save(t.Context(), "a", 5))
	require.NoError(t, os.RemoveAll(dir))
	_, _, err := s.Load(t.Context(), "a")
	require.ErrorIs(t, err, fs.ErrNotExist)
}
