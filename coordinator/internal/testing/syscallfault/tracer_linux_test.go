package syscallfault

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// childEnv makes the test binary run child in the given directory. The other
// variables set the Fault.
const (
	childEnv      = "SYSCALLFAULT_CHILD"
	atEnv         = "SYSCALLFAULT_AT"
	persistentEnv = "SYSCALLFAULT_PERSISTENT"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(childEnv); dir != "" {
		if err := child(dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// child runs the steps under a Tracer and notes the name and error of each.
func child(dir string) error {
	journal, err := os.Create(filepath.Join(dir, "journal"))
	if err != nil {
		return err
	}
	at, err := strconv.Atoi(os.Getenv(atEnv))
	if err != nil {
		return err
	}
	fault := Fault{At: at, Persistent: os.Getenv(persistentEnv) != "", Errno: syscall.ENOSPC}
	root := filepath.Join(dir, "root")
	w, err := Start(root, journal, fault)
	if err != nil {
		return err
	}
	for _, s := range steps(root) {
		if err := s.do(); err != nil {
			w.Note("%s: %v", s.name, err)
		} else {
			w.Note("%s", s.name)
		}
	}
	return nil
}

type step struct {
	name string
	do   func() error
}

func steps(root string) []step {
	in := func(name string) string { return filepath.Join(root, name) }
	var log *os.File
	return []step{
		{"make a directory", func() error { return os.Mkdir(in("store"), 0o700) }},
		{"link it", func() error { return os.Symlink("store", in("host")) }},
		{"open a log through the link", func() (err error) {
			log, err = os.OpenFile(in("host/1.log"), os.O_RDWR|os.O_CREATE, 0o600)
			return err
		}},
		{"write", func() error { _, err := log.Write([]byte("abcdef")); return err }},
		{"overwrite", func() error { _, err := log.WriteAt([]byte("CD"), 2); return err }},
		{"sync the log", func() error { return log.Sync() }},
		{"sync the directories", func() error { return errors.Join(syncDir(in("store")), syncDir(root)) }},
		{"write more", func() error { _, err := log.Write([]byte("ghi")); return err }},
		{"truncate", func() error { return log.Truncate(8) }},
		{"rename", func() error { return os.Rename(in("store/1.log"), in("store/2.log")) }},
		{"append by name", func() error {
			f, err := os.OpenFile(in("store/2.log"), os.O_WRONLY|os.O_APPEND, 0)
			if err != nil {
				return err
			}
			_, err = f.Write([]byte("!"))
			return errors.Join(err, f.Close())
		}},
		{"write file", func() error { return os.WriteFile(in("notes"), []byte("one"), 0o600) }},
		{"replace file", func() error { return os.WriteFile(in("notes"), []byte("2"), 0o600) }},
		{"remove a tree", func() error {
			err := errors.Join(os.MkdirAll(in("a/b"), 0o700), os.WriteFile(in("a/b/c"), nil, 0o600))
			return errors.Join(err, os.RemoveAll(in("a")))
		}},
		{"write elsewhere", func() error { return os.WriteFile(in("../elsewhere"), []byte("x"), 0o600) }},
	}
}

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// runChild runs child in a new process and returns its journal and root. It skips
// the test unless integration tests are enabled, because tracing needs seccomp
// user notifications.
func runChild(t *testing.T, at int, persistent bool) ([]Operation, string) {
	t.Helper()
	testutil.Integration(t)
	dir := t.TempDir()
	root := filepath.Join(dir, "root")
	require.NoError(t, os.Mkdir(root, 0o700))
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), childEnv+"="+dir, atEnv+"="+strconv.Itoa(at), "GORACE=atexit_sleep_ms=0")
	if persistent {
		cmd.Env = append(cmd.Env, persistentEnv+"=1")
	}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	f, err := os.Open(filepath.Join(dir, "journal"))
	require.NoError(t, err)
	defer f.Close()
	journal, err := ReadJournal(f)
	require.NoError(t, err)
	return journal, root
}

// tree maps each path under root to its content or link target.
func tree(t *testing.T, root string) map[string]string {
	t.Helper()
	found := make(map[string]string)
	require.NoError(t, filepath.Walk(root, func(at string, info os.FileInfo, err error) error {
		if err != nil || at == root {
			return err
		}
		name := strings.TrimPrefix(at, root+"/")
		switch {
		case info.IsDir():
			found[name] = "directory"
		case info.Mode()&os.ModeSymlink != 0:
			target, err := os.Readlink(at)
			found[name] = "-> " + target
			return err
		default:
			content, err := os.ReadFile(at)
			found[name] = string(content)
			return err
		}
		return nil
	}))
	return found
}

// after applies the journal up to the given note.
func after(t *testing.T, journal []Operation, note string) *Image {
	t.Helper()
	m := NewImage()
	for _, o := range journal {
		require.NoError(t, m.Apply(o))
		if o.Kind == Note && o.To == note {
			return m
		}
	}
	require.FailNow(t, "missing note "+note)
	return nil
}

func materialize(t *testing.T, m *Image, survival Survival) map[string]string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "image")
	require.NoError(t, m.Materialize(dir, survival, nil))
	return tree(t, dir)
}

func TestTracer_JournalReproducesFiles(t *testing.T) {
	journal, root := runChild(t, 0, false)
	last := steps("")[len(steps(""))-1].name
	m := after(t, journal, last)
	require.Equal(t, map[string]string{
		"store": "directory", "host": "-> store", "store/2.log": "abCDefgh!", "notes": "2",
	}, tree(t, root))
	require.Equal(t, tree(t, root), materialize(t, m, All))
	require.Equal(t, map[string]string{"store": "directory", "host": "-> store", "store/1.log": "abCDef"}, materialize(t, m, Synced))
	var notes []string
	for _, o := range journal {
		if o.Kind == Note {
			notes = append(notes, o.To)
		}
		require.NotContains(t, o.Path, "elsewhere")
	}
	require.Len(t, notes, len(steps("")))
	for i, s := range steps("") {
		require.Equal(t, s.name, notes[i])
	}
}

func TestTracer_DurableOnlyAfterSync(t *testing.T) {
	journal, _ := runChild(t, 0, false)
	require.Empty(t, materialize(t, after(t, journal, "write"), Synced))
	require.Empty(t, materialize(t, after(t, journal, "sync the log"), Synced), "directory is not synced yet")
	require.Equal(t, "abCDef", materialize(t, after(t, journal, "sync the directories"), Synced)["store/1.log"])
	require.Equal(t, "abCDef", materialize(t, after(t, journal, "rename"), Synced)["store/1.log"], "rename is not synced yet")
}

func TestTracer_InjectsFault(t *testing.T) {
	whole, _ := runChild(t, 0, false)
	calls := len(slices.DeleteFunc(slices.Clone(whole), func(o Operation) bool { return o.Kind == Note }))
	require.Greater(t, calls, 20)
	for _, persistent := range []bool{false, true} {
		for at := 1; at <= calls; at += 3 {
			journal, _ := runChild(t, at, persistent)
			var failed []Operation
			reported := false
			for _, o := range journal {
				if o.Errno == syscall.ENOSPC {
					failed = append(failed, o)
				}
				reported = reported || o.Kind == Note && strings.Contains(o.To, syscall.ENOSPC.Error())
			}
			require.NotEmpty(t, failed, "call %d", at)
			if !persistent {
				require.Len(t, failed, 1, "call %d", at)
			}
			// os.RemoveAll retries a failed unlink.
			removed := failed[0].Kind == Unlink && !persistent
			require.True(t, reported || removed, "call %d, %v: no error was returned", at, failed)
		}
	}
}

func TestImage_FailedSyncLosesData(t *testing.T) {
	m := NewImage()
	require.NoError(t, m.Apply(Operation{Kind: Open, Path: "log", FD: 7, Flags: syscall.O_CREAT}))
	require.NoError(t, m.Apply(Operation{Kind: Open, Path: ".", FD: 8}))
	require.NoError(t, m.Apply(Operation{Kind: Sync, FD: 8}))
	require.NoError(t, m.Apply(Operation{Kind: Write, FD: 7, Data: []byte("lost")}))
	require.NoError(t, m.Apply(Operation{Kind: Sync, FD: 7, Errno: syscall.EIO}))
	require.NoError(t, m.Apply(Operation{Kind: Write, FD: 7, Offset: 4, Data: []byte("kept")}))
	require.NoError(t, m.Apply(Operation{Kind: Sync, FD: 7}))
	require.Equal(t, map[string]string{"log": "\x00\x00\x00\x00kept"}, materialize(t, m, Synced))
	require.Equal(t, map[string]string{"log": "lostkept"}, materialize(t, m, All), "data stays in the page cache")
}
