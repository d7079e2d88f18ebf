package httpfence

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func requireFence(t *testing.T, s Store, resource string, want token.Token) {
	t.Helper()
	got, _, err := s.Load(t.Context(), resource)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestMemoryStore_Full(t *testing.T) {
	s := &MemoryStore{MaxResources: 1}
	require.NoError(t, s.Save(t.Context(), "a", 5))
	require.ErrorIs(t, s.Save(t.Context(), "b", 5), ErrFull)
	require.NoError(t, s.Save(t.Context(), "a", 6))
	requireFence(t, s, "a", 6)
	requireFence(t, s, "b", 0)
}

func openDisk(t *testing.T, dir string) *DiskStore {
	t.Helper()
	s, err := OpenDiskStore(dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func TestOpenDiskStore_RequiresDirectory(t *testing.T) {
	_, err := OpenDiskStore(filepath.Join(t.TempDir(), "mistyped"))
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestOpenDiskStore_SyncsDirectory(t *testing.T) {
	dir := t.TempDir()
	errSync := errors.New("injected failure")
	_, err := openDiskStore(dir, func(synced string) error {
		require.Equal(t, dir, synced)
		return errSync
	})
	require.ErrorIs(t, err, errSync)
	openDisk(t, dir) // the failed call has unlocked it
}

func TestDiskStore_HasOneUser(t *testing.T) {
	dir := t.TempDir()
	first := openDisk(t, dir)
	_, err := OpenDiskStore(dir)
	require.ErrorIs(t, err, ErrInUse)

	require.NoError(t, first.Close())
	second := openDisk(t, dir)
	require.ErrorIs(t, first.Save(t.Context(), "a", 5), fs.ErrClosed)
	_, _, err = first.Load(t.Context(), "a")
	require.ErrorIs(t, err, fs.ErrClosed)
	requireFence(t, second, "a", 0)
}

// The test runs itself in a child process, which raises a fence until it is killed.
func TestDiskStore_SurvivesKill(t *testing.T) {
	const dirVariable = "HTTPFENCE_TEST_DIR"
	if dir := os.Getenv(dirVariable); dir != "" {
		s := openDisk(t, dir)
		for fence := token.Token(1); ; fence++ {
			require.NoError(t, s.Save(t.Context(), "a", fence))
			fmt.Println(fence)
		}
	}
	dir := t.TempDir()
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), dirVariable+"="+dir)
	stdout, err := child.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	output := bufio.NewReader(stdout)
	_, err = output.Peek(1)
	require.NoError(t, err)
	_, err = OpenDiskStore(dir)
	require.ErrorIs(t, err, ErrInUse)

	require.NoError(t, child.Process.Kill())
	lines, err := io.ReadAll(output)
	require.NoError(t, err)
	require.Error(t, child.Wait())
	saved := token.Token(bytes.Count(lines, []byte("\n")))
	fence, _, err := openDisk(t, dir).Load(t.Context(), "a")
	require.NoError(t, err)
	require.Contains(t, []token.Token{saved, saved + 1}, fence)
}

func TestDiskStore_FailedSaveIsNotLoaded(t *testing.T) {
	s := openDisk(t, t.TempDir())
	require.NoError(t, s.Save(t.Context(), "a", 33))
	errSync := errors.New("injected failure to sync the directory")
	s.writeFile = func(path string, data []byte, perm fs.FileMode) error {
		require.NoError(t, osutil.WriteFile(path, data, perm))
		return errSync
	}
	for range 2 {
		require.ErrorIs(t, s.Save(t.Context(), "a", 34), errSync)
		requireFence(t, s, "a", 33)
	}
	s.writeFile = osutil.WriteFile
	require.NoError(t, s.Save(t.Context(), "a", 34))
	requireFence(t, s, "a", 34)
}

// The failed Save has replaced the file, so a restart would end a fence of 100. A write with that
// token must therefore not run without another Save.
func TestDiskStore_FailedResetIsLoaded(t *testing.T) {
	s := openDisk(t, t.TempDir())
	require.NoError(t, s.Save(t.Context(), "a", 100))
	errSync := errors.New("injected failure to sync the directory")
	s.writeFile = func(path string, data []byte, perm fs.FileMode) error {
		require.NoError(t, osutil.WriteFile(path, data, perm))
		return errSync
	}
	require.ErrorIs(t, s.Save(t.Context(), "a", 5), errSync)
	requireFence(t, s, "a", 5)
}

func TestDiskStore_FullDiskKeepsNoNewResources(t *testing.T) {
	s := openDisk(t, t.TempDir())
	errFull := errors.New("injected full disk")
	s.writeFile = func(string, []byte, fs.FileMode) error { return errFull }
	require.ErrorIs(t, s.Save(t.Context(), "a", 5), errFull)
	requireFence(t, s, "a", 0)
	_, kept := s.lastDurable.Load("a")
	require.False(t, kept)
}

func TestDiskStore_DetectsDamage(t *testing.T) {
	s := openDisk(t, t.TempDir())
	intact := encodeFence("a", 34)
	damaged := [][]byte{encodeFence("b", 34)}
	for i := range intact {
		flipped := bytes.Clone(intact)
		flipped[i] ^= 1
		damaged = append(damaged, flipped, intact[:i])
	}
	for _, data := range damaged {
		require.NoError(t, os.WriteFile(s.path("a"), data, osutil.PrivateFileMode))
		_, _, err := s.Load(t.Context(), "a")
		require.ErrorIs(t, err, ErrCorrupt, "%q", data)
	}
	requireFence(t, s, "b", 0)
}

func TestDiskStore_RelativeDirSurvivesChdir(t *testing.T) {
	t.Chdir(t.TempDir())
	s := openDisk(t, ".")
	require.NoError(t, s.Save(t.Context(), "a", 5))
	t.Chdir(t.TempDir())
	requireFence(t, s, "a", 5)
}

func TestMemoryStore_CopiesResource(t *testing.T) {
	var s MemoryStore
	var reused testutil.ReusedStrings
	require.NoError(t, s.Save(t.Context(), reused.New("a"), 5))
	reused.Overwrite()
	requireFence(t, &s, reused.New("a"), 5)
	reused.Overwrite()
	requireFence(t, &s, "a", 5)
}

func TestDiskStore_CopiesStrings(t *testing.T) {
	var reused testutil.ReusedStrings
	s := openDisk(t, reused.New(t.TempDir()))
	reused.Overwrite()
	require.NoError(t, s.Save(t.Context(), "a", 33))

	errSync := errors.New("injected failure to sync the directory")
	s.writeFile = func(path string, data []byte, perm fs.FileMode) error {
		require.NoError(t, osutil.WriteFile(path, data, perm))
		return errSync
	}
	require.ErrorIs(t, s.Save(t.Context(), reused.New("a"), 34), errSync)
	reused.Overwrite()
	requireFence(t, s, "a", 33)
}
