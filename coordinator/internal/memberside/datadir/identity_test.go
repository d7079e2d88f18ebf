package datadir

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.UseMemoryTempDir()
	m.Run()
}

func testBootstrap() catalog.Bootstrap {
	return catalog.Bootstrap{Groups: 1, Settings: catalog.Settings{Size: 3, Generation: 3, MaxTTL: time.Minute}}
}

// memberDir creates the directory of node 1 in a running cluster.
func memberDir(t *testing.T, change func(*State)) (string, State) {
	t.Helper()
	id, b := mustOpen(t, t.TempDir()), testBootstrap()
	c, err := catalog.Round{Answers: []catalog.Answer{
		{Node: 1, Config: b, Report: catalog.Report{Address: "a:1", Store: id.State().Store}},
		{Node: 2, Config: b, Report: catalog.Report{Address: "b:1", Store: catalog.StoreID(fmt.Sprintf("%032d", 2))}},
		{Node: 3, Config: b, Report: catalog.Report{Address: "c:1", Store: catalog.StoreID(fmt.Sprintf("%032d", 3))}},
	}}.Propose(1)
	require.NoError(t, err)
	require.NoError(t, id.Update(func(s *State) bool {
		s.SetCatalog(c)
		s.SetPeer(c.Members[1].Store, Start{7, uuid.New()})
		s.Started = 1
		change(s)
		return true
	}))
	require.NoError(t, id.Close())
	writeData(t, id.Path)
	return id.Dir, id.State()
}

func unchanged(*State) {}

func writeData(t *testing.T, dir string) {
	require.NoError(t, os.Mkdir(filepath.Join(dir, RaftDir), 0o700))
	write(filepath.Join(RaftDir, "data"), RaftDir)(t, dir)
}

// openErr returns the error of an Open that must not change the directory.
func openErr(t *testing.T, dir, cluster string, node catalog.NodeID) error {
	t.Helper()
	before := list(t, dir)
	_, err := Options{}.Open(dir, cluster, node)
	require.Equal(t, before, list(t, dir))
	return err
}

func mustOpen(t *testing.T, dir string) *Identity {
	t.Helper()
	id, err := Options{}.Open(dir, "billing", 1)
	require.NoError(t, err)
	return id
}

func TestOpen_IncrementsIncarnation(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new", "dir")
	var directory catalog.StoreID
	bootIDs := map[uuid.UUID]bool{{}: true}
	for start := 1; start <= 3; start++ {
		id := mustOpen(t, dir)
		require.Equal(t, uint64(start), id.Incarnation)
		require.False(t, bootIDs[id.BootID])
		bootIDs[id.BootID] = true
		if start > 1 {
			require.Equal(t, directory, id.State().Store)
		}
		directory = id.State().Store
		require.NoError(t, id.Close())
	}
	other := mustOpen(t, t.TempDir())
	require.NotEqual(t, directory, other.State().Store)
	require.NoError(t, other.Close())
}

func TestOpen_InUse(t *testing.T) {
	dir := t.TempDir()
	id := mustOpen(t, dir)
	before := list(t, dir)
	_, err := Options{}.Open(dir, "billing", 1)
	require.ErrorIs(t, err, ErrInUse)
	require.ErrorContains(t, err, dir)
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(dir, link))
	_, err = Options{}.Open(link, "billing", 1)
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

func TestOpen_Mismatch(t *testing.T) {
	dir, _ := memberDir(t, unchanged)
	for want, err := range map[MismatchError]error{
		{dir, "cluster", "billing", "other"}: openErr(t, dir, "other", 1),
		{dir, "node", "1", "2"}:              openErr(t, dir, "billing", 2),
	} {
		var got *MismatchError
		require.ErrorAs(t, err, &got)
		require.Equal(t, want, *got)
	}
}

func TestOpen_UnusedDirectoryAcceptsNewSettings(t *testing.T) {
	old := mustOpen(t, t.TempDir())
	require.NoError(t, old.Close())
	id, err := Options{}.Open(old.Dir, "other", 2)
	require.NoError(t, err)
	defer id.Close()
	require.NotEqual(t, old.State().Store, id.State().Store, "a peer may have bound the old ID to node 1")
}

func TestOpen_KeepsState(t *testing.T) {
	dir, want := memberDir(t, unchanged)
	write(identityFile+".new", "left by a crash")(t, newest(t, dir))
	id, err := Options{}.Open(dir, "billing", 1)
	require.NoError(t, err)
	defer id.Close()
	want.Incarnation++
	require.Equal(t, want.BootIDs, id.Earlier)
	want.BootIDs = append([]uuid.UUID{id.BootID}, want.BootIDs...)
	require.Equal(t, want, id.State())
}

func TestOpen_CorruptDirectory(t *testing.T) {
	edit := func(change func(*State)) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			s, err := read(dir)
			require.NoError(t, err)
			change(&s)
			require.NoError(t, writeState(dir, s))
		}
	}
	for name, corrupt := range map[string]func(*testing.T, string){
		"truncated":            write(identityFile, "{"),
		"empty":                write(identityFile, ""),
		"zeros":                write(identityFile, "\x00\x00"),
		"no format":            write(identityFile, "{}"),
		"too large":            write(identityFile, strings.Repeat(" ", maxFileBytes+1)),
		"missing":              remove(identityFile),
		"negative format":      edit(func(s *State) { s.Format = -1 }),
		"short directory ID":   edit(func(s *State) { s.Store = s.Store[:30] }),
		"no incarnation":       edit(func(s *State) { s.Incarnation = 0 }),
		"incarnation overflow": edit(func(s *State) { s.Incarnation = math.MaxUint64 }),
		"malformed catalog":    edit(func(s *State) { s.Catalog.Groups = nil }),
	} {
		t.Run(name, func(t *testing.T) {
			dir, _ := memberDir(t, unchanged)
			corrupt(t, newest(t, dir))
			err := openErr(t, dir, "billing", 1)
			require.ErrorIs(t, err, ErrCorrupt)
			require.ErrorContains(t, err, dir)
		})
	}
}

func TestOpen_UnsupportedFormat(t *testing.T) {
	dir, _ := memberDir(t, unchanged)
	write(identityFile, `{"format_version":2,"node":"a new type"}`)(t, newest(t, dir))
	err := openErr(t, dir, "billing", 1)
	require.ErrorIs(t, err, ErrFormat)
	require.ErrorContains(t, err, newest(t, dir)+" is of format 2, this version reads up to 1")
}

func TestUpdate_FailureChangesNothing(t *testing.T) {
	dir, s := memberDir(t, unchanged)
	id := mustOpen(t, dir)
	before := list(t, dir)
	change := func(s *State) bool {
		s.SetPeer("other", Start{})
		return true
	}
	require.NoError(t, os.Mkdir(filepath.Join(id.Path, identityFile+".new"), 0o700)) // every write fails
	require.ErrorContains(t, id.Update(change), identityFile)
	require.NoError(t, id.Update(func(s *State) bool { return !change(s) }))
	remove(identityFile+".new")(t, id.Path)
	require.NoError(t, id.Close())
	require.ErrorIs(t, id.Update(change), ErrClosed)
	require.Equal(t, s.Peers, id.State().Peers)
	require.Equal(t, before, list(t, dir))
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
