package pebblefence

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/fencetest"
)

const testDir = "db"

var testPrefix = []byte("fence/")

func TestMain(m *testing.M) { pebbletest.Main(m) }

// options returns Pebble options whose logger panics on Fatalf and whose
// compaction scheduler starts no ticker goroutine.
func options(fs vfs.FS) *pebble.Options {
	opts := &pebble.Options{FS: fs, Logger: pebbleutil.Logger{}, FormatMajorVersion: pebble.FormatNewest}
	opts.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
	return opts
}

// openDB opens a database that is closed at the end of the test.
func openDB(t testing.TB, fs vfs.FS) *pebble.DB {
	t.Helper()
	db, err := pebble.Open(testDir, options(fs))
	require.NoError(t, err)
	t.Cleanup(func() { closeDB(t, db) })
	return db
}

// closeDB closes db unless it is already closed.
func closeDB(t testing.TB, db *pebble.DB) {
	defer func() {
		if r := recover(); r != nil {
			require.ErrorIs(t, r.(error), pebble.ErrClosed)
		}
	}()
	require.NoError(t, db.Close())
}

func newGuard(t testing.TB, db *pebble.DB) *Guard {
	t.Helper()
	g, err := New(Config{DB: db, Prefix: testPrefix})
	require.NoError(t, err)
	return g
}

func memGuard(t testing.TB) *Guard {
	t.Helper()
	return newGuard(t, openDB(t, vfs.NewMem()))
}

// put returns a write function that sets one key and returns a value.
func put(key, value string) func(*pebble.Batch) ([]byte, error) {
	return func(b *pebble.Batch) ([]byte, error) {
		return []byte("wrote " + value), b.Set([]byte(key), []byte(value), nil)
	}
}

// read returns key's value, or "" if it does not exist.
func read(t testing.TB, db *pebble.DB, key string) string {
	t.Helper()
	value, _, err := pebbleutil.Get(db, []byte(key))
	require.NoError(t, err)
	return string(value)
}

// dump formats all records except the random guard ID.
func dump(t testing.TB, db *pebble.DB) string {
	t.Helper()
	iter, err := db.NewIter(nil)
	require.NoError(t, err)
	var text strings.Builder
	for ok := iter.First(); ok; ok = iter.Next() {
		if key := string(iter.Key()); key != string(testPrefix)+"\x01" {
			fmt.Fprintf(&text, "%q -> %x\n", key, iter.Value())
		}
	}
	require.NoError(t, iter.Close())
	return text.String()
}

// listGuard implements fencetest.Guard with one list of entries per resource.
type listGuard struct {
	*Guard
	fs vfs.FS
}

func (g listGuard) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.Do(ctx, w, g.add(w.Resource, entry))
}

func (g listGuard) AppendStrict(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.DoStrict(ctx, w, g.add(w.Resource, entry))
}

func (g listGuard) add(resource, entry string) func(*pebble.Batch) ([]byte, error) {
	return func(b *pebble.Batch) ([]byte, error) {
		list, err := entries(b, resource)
		if err != nil {
			return nil, err
		}
		if err := b.Set(entryKey(resource, len(list)), []byte(entry), nil); err != nil {
			return nil, err
		}
		if strings.HasPrefix(entry, "fail") {
			return nil, errors.New(entry)
		}
		return []byte(strconv.Itoa(len(list) + 1)), nil
	}
}

func (g listGuard) Entries(_ context.Context, resource string) ([]string, error) {
	return entries(g.store.db, resource)
}

func (g listGuard) ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) (list []string, err error) {
	err = g.Read(ctx, resource, t, func(r pebble.Reader) error {
		checked()
		list, err = entries(r, resource)
		return err
	})
	return list, err
}

func entryKey(resource string, at int) []byte {
	return []byte(fmt.Sprintf("entry/%x/%06d", resource, at))
}

func entries(from pebble.Reader, resource string) ([]string, error) {
	lower := []byte(fmt.Sprintf("entry/%x/", resource))
	iter, err := from.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: pebbleutil.PrefixEnd(lower)})
	if err != nil {
		return nil, err
	}
	var list []string
	for ok := iter.First(); ok; ok = iter.Next() {
		list = append(list, string(iter.Value()))
	}
	return list, iter.Close()
}

func TestGuard_Conformance(t *testing.T) {
	open := func(t *testing.T, fs vfs.FS) fencetest.Guard {
		return listGuard{newGuard(t, openDB(t, fs)), fs}
	}
	fencetest.Run(t, fencetest.Options{
		Reopen: func(t *testing.T, g fencetest.Guard) fencetest.Guard {
			old := g.(listGuard)
			require.NoError(t, old.store.db.Close())
			return open(t, old.fs)
		},
	}, func(t *testing.T) fencetest.Guard { return open(t, vfs.NewMem()) })
}
