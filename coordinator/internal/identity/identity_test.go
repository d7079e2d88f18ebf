package identity

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/palisade-go/palisade/statemachine"
)

func testBootstrap() Bootstrap {
	return Bootstrap{
		Cluster: "billing", Members: []statemachine.NodeID{1, 2, 3}, Groups: 8, Slots: 4096,
		Hash: "fnv1a64-fold/4096", Epoch: 0, Engine: "engine",
	}
}

func mustOpen(t *testing.T, dir string) *Identity {
	t.Helper()
	id, err := Open(dir, 1, testBootstrap())
	require.NoError(t, err)
	return id
}

func TestOpen_IncrementsIncarnation(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new", "dir")
	var directory statemachine.DirectoryID
	bootIDs := map[BootID]bool{{}: true}
	for start := 1; start <= 3; start++ {
		id := mustOpen(t, dir)
		require.Equal(t, statemachine.Incarnation(start), id.Incarnation)
		require.False(t, bootIDs[id.BootID])
		bootIDs[id.BootID] = true
		if start > 1 {
			require.Equal(t, directory, id.Directory)
		}
		directory = id.Directory
		require.NoError(t, id.Close())
	}
	other := mustOpen(t, t.TempDir())
	require.NotEqual(t, directory, other.Directory)
	require.NoError(t, other.Close())
}

func TestOpen_InUse(t *testing.T) {
	dir := t.TempDir()
	id := mustOpen(t, dir)
	before := list(t, dir)
	_, err := Open(dir, 1, testBootstrap())
	require.ErrorIs(t, err, ErrInUse)
	require.ErrorContains(t, err, dir)
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(dir, link))
	_, err = Open(link, 1, testBootstrap())
	require.ErrorIs(t, err, ErrInUse)
	require.ErrorIs(t, CheckFree(dir), ErrInUse)
	require.ErrorContains(t, CheckFree(dir), dir)
	require.Equal(t, before, list(t, dir))
	require.NoError(t, id.Close())
	require.NoError(t, CheckFree(dir))
	require.NoError(t, mustOpen(t, dir).Close())
	missing := filepath.Join(dir, "missing")
	require.NoError(t, CheckFree(missing))
	require.NoDirExists(t, missing)
}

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

func TestOpen_Mismatch(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, mustOpen(t, dir).Close())
	for name, c := range map[string]struct {
		change    func(*Bootstrap)
		both      []string
		ofVersion bool // fixed by the library version
	}{
		"cluster": {func(c *Bootstrap) { c.Cluster = "other" }, []string{"billing", "other"}, false},
		"members": {func(c *Bootstrap) { c.Members = []statemachine.NodeID{1, 2, 3, 4, 5} }, []string{"[1 2 3]", "[1 2 3 4 5]"}, false},
		"groups":  {func(c *Bootstrap) { c.Groups = 16 }, []string{"8", "16"}, false},
		"slots":   {func(c *Bootstrap) { c.Slots = 1 }, []string{"4096", "1"}, true},
		"hash":    {func(c *Bootstrap) { c.Hash = "crc" }, []string{"fnv1a64-fold/4096", "crc"}, true},
		"epoch":   {func(c *Bootstrap) { c.Epoch = 7 }, []string{"0", "7"}, false},
		"engine":  {func(c *Bootstrap) { c.Engine = "v9" }, []string{"engine", "v9"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			before := list(t, dir)
			changed := testBootstrap()
			c.change(&changed)
			_, err := Open(dir, 1, changed)
			var mismatch *MismatchError
			require.ErrorAs(t, err, &mismatch)
			require.Equal(t, name, mismatch.Field)
			require.Equal(t, c.both, []string{mismatch.Stored, mismatch.Configured})
			require.ErrorContains(t, err, dir)
			require.Equal(t, c.ofVersion, errors.Is(err, ErrFormat))
			require.Equal(t, c.ofVersion, strings.Contains(err.Error(), "this version has "+c.both[1]), "%v", err)
			require.Equal(t, !c.ofVersion, strings.Contains(err.Error(), "the configuration has "+c.both[1]), "%v", err)
			require.NotEqual(t, testBootstrap().DeploymentID(), changed.DeploymentID())
			require.Equal(t, before, list(t, dir))
		})
	}
	_, err := Open(dir, 2, testBootstrap())
	var mismatch *MismatchError
	require.ErrorAs(t, err, &mismatch)
	require.Equal(t, "node", mismatch.Field)
	require.ErrorIs(t, err, errNeverJoined)

	for name, known := range map[string]func(*Peers) error{
		"admitted": (*Peers).Admit,
		"has a peer record": func(p *Peers) error {
			return p.Record(2, PeerRecord{Incarnation: 1}, func(PeerRecord, bool) error { return nil })
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			id := mustOpen(t, dir)
			require.NoError(t, known(id.Peers))
			require.NoError(t, id.Close())
			_, err := Open(dir, 2, testBootstrap())
			require.ErrorAs(t, err, &mismatch)
			require.NotErrorIs(t, err, errNeverJoined)
		})
	}
}

func TestOpen_IgnoresMemberOrder(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, mustOpen(t, dir).Close())
	c := testBootstrap()
	c.Members = []statemachine.NodeID{3, 1, 2}
	id, err := Open(dir, 1, c)
	require.NoError(t, err)
	require.Equal(t, testBootstrap().DeploymentID(), id.Bootstrap.DeploymentID())
	require.NoError(t, id.Close())
}

func TestOpen_CorruptDirectory(t *testing.T) {
	for name, c := range map[string]struct {
		corrupt func(t *testing.T, dir string)
		want    error
	}{
		"identity not JSON":        {write(identityFile, "{"), ErrCorrupt},
		"identity empty":           {write(identityFile, ""), ErrCorrupt},
		"identity of format 0":     {write(identityFile, "{}"), ErrCorrupt},
		"identity of format 3":     {write(identityFile, `{"format":3}`), ErrFormat},
		"identity too large":       {write(identityFile, strings.Repeat(" ", maxFileBytes+1)), ErrCorrupt},
		"identity missing":         {remove(identityFile), ErrCorrupt},
		"incarnation not a number": {write(incarnationFile, "x"), ErrCorrupt},
		"incarnation empty":        {write(incarnationFile, ""), ErrCorrupt},
		"incarnation missing":      {remove(incarnationFile), ErrCorrupt},
		"directory ID truncated": {func(t *testing.T, dir string) {
			data, err := os.ReadFile(filepath.Join(dir, identityFile))
			require.NoError(t, err)
			id := mustOpen(t, dir)
			require.NoError(t, id.Close())
			cut := strings.Replace(string(data), id.Directory.String(), id.Directory.String()[:30], 1)
			write(identityFile, cut)(t, dir)
		}, ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, mustOpen(t, dir).Close())
			require.NoError(t, os.Mkdir(filepath.Join(dir, RaftDir), 0o700))
			c.corrupt(t, dir)
			before := list(t, dir)
			_, err := Open(dir, 1, testBootstrap())
			require.ErrorIs(t, err, c.want)
			require.ErrorContains(t, err, dir)
			require.Equal(t, before, list(t, dir))
		})
	}
}

func TestOpen_IgnoresLeftoverTempFile(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, mustOpen(t, dir).Close())
	write(incarnationFile+".new", "99")(t, dir)
	id := mustOpen(t, dir)
	require.Equal(t, statemachine.Incarnation(2), id.Incarnation)
	require.NoError(t, id.Close())
}

func TestBootstrap_Golden(t *testing.T) {
	// The values come from an independent implementation. Changing them would make
	// existing data directories unusable.
	require.Equal(t, uint64(0x9335cf770164df9e), testBootstrap().DeploymentID())
	require.Equal(t, "13a13fcf-7e26-5210-bc72-5c2610fc1400", HostID("billing", 1))
	require.NotEqual(t, HostID("billing", 1), HostID("billing", 2))
	require.NotEqual(t, HostID("billing", 1), HostID("other", 1))
}

func write(name, content string) func(*testing.T, string) {
	return func(t *testing.T, dir string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
}

func remove(name string) func(*testing.T, string) {
	return func(t *testing.T, dir string) { require.NoError(t, os.Remove(filepath.Join(dir, name))) }
}

// list returns the files of a directory with their content.
func list(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return errors.Join(err)
		}
		data, err := os.ReadFile(path)
		files[strings.TrimPrefix(path, dir+"/")] = string(data)
		return err
	}))
	return files
}
