package objectfence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func openFiles(t testing.TB, dir string) *FileStore {
	t.Helper()
	store, err := OpenFileStore(dir)
	require.NoError(t, err)
	return store
}

func TestOpenFileStore_RequiresDirectory(t *testing.T) {
	_, err := OpenFileStore(filepath.Join(t.TempDir(), "nothing"))
	require.ErrorIs(t, err, os.ErrNotExist)
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o644))
	_, err = OpenFileStore(file)
	require.ErrorContains(t, err, "is not a directory")
}

func TestFileStore_RelativeDirSurvivesChdir(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "object"), nil, 0o600))
	t.Chdir(dir)
	s := openFiles(t, ".")

	t.Chdir(t.TempDir())
	require.NoError(t, s.Remove(t.Context(), "object"))
	require.NoFileExists(t, filepath.Join(dir, "object"))
}

func TestFileStore_RemovedDirectoryIsAnError(t *testing.T) {
	dir := t.TempDir()
	g := newGuard(t, openFiles(t, dir))
	require.NoError(t, os.RemoveAll(dir))
	_, currentErr := g.Current(t.Context(), "r")
	_, openErr := g.store.Open(t.Context(), "a")
	_, deleteErr := g.DeleteUnreferenced(t.Context(), "r")
	for _, err := range []error{currentErr, openErr, deleteErr, Check(t.Context(), g.store)} {
		require.ErrorIs(t, err, os.ErrNotExist)
		require.NotErrorIs(t, err, ErrNotFound)
	}
}

func TestFileStore_SyncOrder(t *testing.T) {
	ctx := context.Background()
	disk := &faultDisk{disk: newPowerDisk()}
	store := &FileStore{dir: "dir", disk: disk}
	steps := func(do func()) []string {
		disk.trace = nil
		do()
		return disk.trace
	}
	require.Equal(t, []string{"lock", "read a", "replace a", "unlock"}, steps(func() {
		_, err := store.PutIf(ctx, "a", []byte("first"), Absent)
		require.NoError(t, err)
	}))
	require.Equal(t, []string{"lock", "read a", "unlock"}, steps(func() {
		_, err := store.PutIf(ctx, "a", []byte("second"), Absent)
		require.ErrorIs(t, err, ErrPreconditionFailed)
	}))
	require.Equal(t, []string{"read a", "sync dir"}, steps(func() {
		_, err := store.Get(ctx, "a")
		require.NoError(t, err)
	}), "Get must return only durable data")
	require.Equal(t, []string{"create b", "write b", "sync b", "sync dir"}, steps(func() {
		require.NoError(t, store.Upload(ctx, "b", strings.NewReader("body")))
	}))
	require.Equal(t, []string{"lock", "remove a", "sync dir", "unlock"}, steps(func() {
		require.NoError(t, store.Remove(ctx, "a"))
	}))
}

// After a power loss, the object must be entirely old or entirely new. It must be
// new if PutIf succeeded or Get returned the new content.
func TestFileStore_PowerLossAtEveryStep(t *testing.T) {
	ctx := context.Background()
	errPower := errors.New("power")
	for _, old := range []string{"", "old"} {
		for _, seen := range []bool{false, true} {
			for n, hit := 1, true; hit; n++ {
				power := newPowerDisk()
				match := Absent
				if old != "" {
					etag, err := (&FileStore{disk: power}).PutIf(ctx, "a", []byte(old), Absent)
					require.NoError(t, err)
					match = etag
				}
				faulty := &faultDisk{disk: power, n: n, onFault: func() { panic(errPower) }}
				power.afterRename = func() { _ = faulty.step("after rename", func() error { return nil }) }
				err := errPower
				func() {
					defer func() { _ = recover() }()
					_, err = (&FileStore{disk: faulty}).PutIf(ctx, "a", []byte("new"), match)
				}()
				hit = faulty.hit
				want := []string{old, "new"}
				if err == nil {
					want = []string{"new"}
				}
				if seen {
					object, err := (&FileStore{disk: power}).Get(ctx, "a")
					if err == nil {
						want = []string{string(object.Body)}
					}
				}
				after := &FileStore{disk: power.crash()}
				object, err := after.Get(ctx, "a")
				if !errors.Is(err, ErrNotFound) {
					require.NoError(t, err)
				}
				require.Contains(t, want, string(object.Body), "step %d", n)
				_, err = after.PutIf(ctx, "a", []byte("next"), object.ETag)
				require.NoError(t, err)
			}
		}
	}
}

// After an I/O error, the object must be entirely old or new and the store must
// still work.
func TestFileStore_PutFailsAtEveryStep(t *testing.T) {
	ctx := context.Background()
	for _, after := range []bool{false, true} {
		outcomes := map[string]int{}
		for n, hit := 1, true; hit; n++ {
			dir := t.TempDir()
			match, err := openFiles(t, dir).PutIf(ctx, "a", []byte("old"), Absent)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(filepath.Join(dir, tempFile), []byte("left by a crash"), 0o644))
			faulty := &faultDisk{disk: osDisk{dir}, n: n, after: after}
			_, err = (&FileStore{dir: dir, disk: faulty}).PutIf(ctx, "a", []byte("new"), match)
			hit = faulty.hit
			if hit && faulty.trace[n-1] != "unlock" {
				require.ErrorIs(t, err, errDisk, "step %d", n)
				require.NotErrorIs(t, err, ErrPreconditionFailed)
			} else {
				require.NoError(t, err)
			}
			store := openFiles(t, dir)
			object, getErr := store.Get(ctx, "a")
			require.NoError(t, getErr)
			require.Contains(t, []string{"old", "new"}, string(object.Body))
			if err == nil {
				require.Equal(t, "new", string(object.Body))
			}
			outcomes[fmt.Sprint(string(object.Body), " ", err == nil)]++
			_, err = store.PutIf(ctx, "a", []byte("next"), object.ETag)
			require.NoError(t, err, "step %d", n)
		}
		require.Positive(t, outcomes["old false"])
		require.Equal(t, after, outcomes["new false"] > 0, "PutIf fails with the new content only if replace fails after taking effect")
		require.Positive(t, outcomes["new true"])
	}
}

func TestFileStore_GetFailsAtEveryStep(t *testing.T) {
	ctx := context.Background()
	dir := t.TempDir()
	_, err := openFiles(t, dir).PutIf(ctx, "a", []byte("body"), Absent)
	require.NoError(t, err)
	for n := range 2 {
		faulty := &faultDisk{disk: osDisk{dir}, n: n + 1}
		_, err := (&FileStore{dir: dir, disk: faulty}).Get(ctx, "a")
		require.ErrorIs(t, err, errDisk)
	}
}

func TestFileStore_LockExcludesWriters(t *testing.T) {
	dir := t.TempDir()
	store := openFiles(t, dir)
	unlock, locked, err := osDisk{dir}.lock()
	require.NoError(t, err)
	require.True(t, locked)
	_, again, err := osDisk{dir}.lock()
	require.NoError(t, err)
	require.False(t, again)

	ctx, cancel := context.WithCancel(context.Background())
	waits := &faultDisk{disk: store.disk, n: 3, onFault: cancel}
	_, err = (&FileStore{dir: dir, disk: waits}).PutIf(ctx, "a", []byte("x"), Absent)
	require.Error(t, err)
	require.Equal(t, []string{"lock", "lock", "lock"}, waits.trace)
	_, err = store.Get(context.Background(), "a")
	require.ErrorIs(t, err, ErrNotFound, "readers need no lock")
	require.NoError(t, unlock())
	_, err = store.PutIf(context.Background(), "a", []byte("x"), Absent)
	require.NoError(t, err)
}

func TestFileStore_ListAndRemove(t *testing.T) {
	ctx := context.Background()
	dir := t.TempDir()
	store := openFiles(t, dir)
	for _, name := range []Name{"a", "b", "c"} {
		_, err := store.PutIf(ctx, name, nil, Absent)
		require.NoError(t, err)
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, ".next"), nil, 0o644))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "README"), nil, 0o644))
	require.NoError(t, os.Mkdir(filepath.Join(dir, "directory"), 0o755))
	require.NoError(t, store.Remove(ctx, "b"))
	require.NoError(t, store.Remove(ctx, "b"), "Remove is idempotent")
	require.ErrorIs(t, store.Remove(ctx, "../b"), token.ErrInvalid)
	names, err := store.List(ctx, "")
	require.NoError(t, err)
	slices.Sort(names)
	require.Equal(t, []Name{"a", "c"}, names)
	done, cancel := context.WithCancel(ctx)
	cancel()
	_, err = store.List(done, "")
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, store.Remove(done, "a"), context.Canceled)
}

func TestFileStore_SizeLimit(t *testing.T) {
	testutil.Nightly(t)
	ctx := context.Background()
	dir := t.TempDir()
	store := openFiles(t, dir)
	_, err := store.PutIf(ctx, "a", make([]byte, MaxObjectBytes+1), Absent)
	require.ErrorIs(t, err, ErrTooLarge)
	_, err = store.Get(ctx, "a")
	require.ErrorIs(t, err, ErrNotFound)
	file, err := os.Create(filepath.Join(dir, "a"))
	require.NoError(t, err)
	require.NoError(t, file.Truncate(MaxObjectBytes+1))
	require.NoError(t, file.Close())
	_, err = store.Get(ctx, "a")
	require.ErrorIs(t, err, ErrTooLarge)
	_, err = store.PutIf(ctx, "a", nil, Absent)
	require.ErrorIs(t, err, ErrTooLarge)
}

// childEnv runs the test binary as a child process. Its value is "add DIR ID 0"
// or "crash DIR STEP AFTER".
const childEnv = "OBJECTFENCE_TEST_CHILD"

const (
	children = 4
	// A child that pauses before its swap gets an unknown outcome if the others swap maxSwaps times.
	additions     = (maxSwaps - 1) / (children - 1)
	crashExitCode = 77
)

func childCommand(args ...any) *exec.Cmd {
	command := exec.Command(os.Args[0])
	command.Env = append(os.Environ(), childEnv+"="+fmt.Sprintln(args...))
	command.Stderr = os.Stderr
	return command
}

// child is the child's main function and returns its exit code.
func child(args string) int {
	var op, dir string
	var a, b int
	if _, err := fmt.Sscan(args, &op, &dir, &a, &b); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	if err := map[string]func(string, int, int) error{"add": addChild, "crash": crashChild}[op](dir, a, b); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// addChild repeatedly increments a guarded counter.
func addChild(dir string, number, _ int) error {
	store, err := OpenFileStore(dir)
	if err != nil {
		return err
	}
	g, err := New(Config{Store: store})
	if err != nil {
		return err
	}
	for n := range additions {
		w := token.Write{Resource: "count", Token: 5, IdempotencyKey: token.IdempotencyKey(fmt.Sprintf("%d of %d", n, number))}
		receipt, err := g.Do(context.Background(), w, func(_ context.Context, old []byte) (Update, error) {
			count := 0
			if old != nil {
				var err error
				if count, err = strconv.Atoi(string(old)); err != nil {
					return Update{}, err
				}
			}
			return Update{Body: []byte(strconv.Itoa(count + 1))}, nil
		})
		if err != nil || receipt.Replayed {
			return fmt.Errorf("addition %d: %v, %w", n, receipt, err)
		}
	}
	return nil
}

func TestFileStore_ProcessesLoseNoUpdates(t *testing.T) {
	testutil.Integration(t)
	dir := t.TempDir()
	g := newGuard(t, openFiles(t, dir))
	done := make(chan error, children)
	for number := range children {
		command := childCommand("add", dir, number, 0)
		require.NoError(t, command.Start())
		go func() { done <- command.Wait() }()
	}
	last := 0
	for running := children; running > 0; {
		content, err := g.Current(context.Background(), "count")
		require.NoError(t, err)
		if content.Body != nil {
			count, err := strconv.Atoi(string(content.Body))
			require.NoError(t, err)
			require.GreaterOrEqual(t, count, last)
			last = count
		}
		select {
		case err := <-done:
			require.NoError(t, err)
			running--
		default:
		}
	}
	require.Equal(t, strconv.Itoa(children*additions), contentOf(t, g, "count"))
}

// crashChild exits at the given step of a PutIf.
func crashChild(dir string, step, after int) error {
	store, err := OpenFileStore(dir)
	if err != nil {
		return err
	}
	store.disk = &faultDisk{disk: store.disk, n: step, after: after == 1, onFault: func() { os.Exit(crashExitCode) }}
	_, err = store.PutIf(context.Background(), "a", []byte("new"), fileETag([]byte("old")))
	return err
}

// After a crash, the object must be entirely old or new, and the lock must be
// free.
func TestFileStore_ProcessCrashAtEveryStep(t *testing.T) {
	testutil.Integration(t)
	ctx := context.Background()
	for after := range 2 {
		found := map[string]int{}
		for step := 1; ; step++ {
			dir := t.TempDir()
			store := openFiles(t, dir)
			_, err := store.PutIf(ctx, "a", []byte("old"), Absent)
			require.NoError(t, err)
			command := childCommand("crash", dir, step, after)
			err = command.Run()
			if err == nil {
				require.Greater(t, step, 4, "every step was reached")
				break
			}
			require.Equal(t, crashExitCode, command.ProcessState.ExitCode(), "%v", err)
			object, err := store.Get(ctx, "a")
			require.NoError(t, err)
			require.Contains(t, []string{"old", "new"}, string(object.Body))
			found[string(object.Body)]++
			_, err = store.PutIf(ctx, "a", []byte("next"), object.ETag)
			require.NoError(t, err)
		}
		require.Positive(t, found["old"])
		require.Positive(t, found["new"])
	}
}

var errDisk = errors.New("injected disk failure")

// faultDisk injects a fault at its nth step.
type faultDisk struct {
	disk
	mu      sync.Mutex
	n       int      // 0: never
	after   bool     // fail after the step takes effect
	onFault func()   // optional; called before failing
	trace   []string // steps so far
	hit     bool
}

func (d *faultDisk) step(op string, do func() error) error {
	d.mu.Lock()
	d.trace = append(d.trace, op)
	now := len(d.trace) == d.n
	d.hit = d.hit || now
	d.mu.Unlock()
	if now && !d.after {
		return d.fault()
	}
	if err := do(); err != nil {
		return err
	}
	if now {
		return d.fault()
	}
	return nil
}

func (d *faultDisk) fault() error {
	if d.onFault != nil {
		d.onFault()
	}
	return errDisk
}

func (d *faultDisk) lock() (unlock func() error, locked bool, err error) {
	err = d.step("lock", func() (err error) {
		unlock, locked, err = d.disk.lock()
		return err
	})
	if err != nil {
		if locked {
			err = errors.Join(err, unlock())
		}
		return nil, false, err
	}
	if !locked {
		return nil, false, nil
	}
	release := unlock // the return statement overwrites unlock
	return func() error {
		// Always release the real lock so that the test can continue.
		return errors.Join(d.step("unlock", func() error { return nil }), release())
	}, true, nil
}

func (d *faultDisk) read(name string) (body []byte, err error) {
	err = d.step("read "+name, func() (err error) {
		body, err = d.disk.read(name)
		return err
	})
	return body, err
}

func (d *faultDisk) create(name string) error {
	return d.step("create "+name, func() error { return d.disk.create(name) })
}

func (d *faultDisk) write(name string, body io.Reader) error {
	return d.step("write "+name, func() error { return d.disk.write(name, body) })
}

func (d *faultDisk) sync(name string) error {
	return d.step("sync "+name, func() error { return d.disk.sync(name) })
}

func (d *faultDisk) replace(name string, body []byte) error {
	return d.step("replace "+name, func() error { return d.disk.replace(name, body) })
}

func (d *faultDisk) syncDir() error { return d.step("sync dir", d.disk.syncDir) }

func (d *faultDisk) remove(name string) error {
	return d.step("remove "+name, func() error { return d.disk.remove(name) })
}

// powerDisk is an in-memory disk that loses all unsynced directory entries and
// file content on power loss.
type powerDisk struct {
	visible, durable map[string]*file
	locked           bool
	afterRename      func() // optional; called by replace before it syncs the directory
}

type file struct {
	body   []byte
	synced bool
}

func newPowerDisk() *powerDisk {
	return &powerDisk{visible: make(map[string]*file), durable: make(map[string]*file)}
}

// crash returns the state of the disk after a power loss.
func (d *powerDisk) crash() *powerDisk {
	after := newPowerDisk()
	for name, f := range d.durable {
		left := &file{synced: true}
		if f.synced {
			left.body = f.body
		}
		after.visible[name], after.durable[name] = left, left
	}
	return after
}

func (d *powerDisk) lock() (func() error, bool, error) {
	if d.locked {
		return nil, false, nil
	}
	d.locked = true
	return func() error { d.locked = false; return nil }, true, nil
}

func (d *powerDisk) read(name string) ([]byte, error) {
	f := d.visible[name]
	if f == nil {
		return nil, fs.ErrNotExist
	}
	return bytes.Clone(f.body), nil
}

func (d *powerDisk) create(name string) error {
	d.visible[name] = &file{}
	return nil
}

func (d *powerDisk) write(name string, body io.Reader) error {
	data, err := io.ReadAll(body)
	d.visible[name].body, d.visible[name].synced = data, false
	return err
}

func (d *powerDisk) statDir() error { return nil }

func (d *powerDisk) sync(name string) error {
	d.visible[name].synced = true
	return nil
}

// replace models osutil.ReplaceFile.
func (d *powerDisk) replace(name string, body []byte) error {
	d.visible[name] = &file{body: bytes.Clone(body), synced: true}
	if d.afterRename != nil {
		d.afterRename()
	}
	return d.syncDir()
}

func (d *powerDisk) syncDir() error {
	d.durable = maps.Clone(d.visible)
	return nil
}

func (d *powerDisk) remove(name string) error {
	delete(d.visible, name)
	return nil
}

func (d *powerDisk) list() ([]string, error) {
	return slices.Collect(maps.Keys(d.visible)), nil
}
