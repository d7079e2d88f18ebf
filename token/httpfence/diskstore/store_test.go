package diskstore

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/nosync"
	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/fencetest"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/internal/storetest"
	"github.com/palisade-go/palisade/token/internal/fencetable"
)

func TestMain(m *testing.M) { pebbletest.Main(m) }

const testDir = "/fences"

func openStore(t testing.TB, dir string, cfg Config) *Store {
	t.Helper()
	s, err := Open(dir, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func TestStore_Conformance(t *testing.T) {
	storetest.Run(t, func(t *testing.T) httpfence.Store {
		return openStore(t, testDir, Config{MaxIdempotencyKeys: storetest.MaxIdempotencyKeys, fs: vfs.NewMem()})
	})
}

// This runs the guard suite end to end: HTTP client, middleware and store.
func TestMiddleware_Conformance(t *testing.T) {
	testutil.Integration(t)
	type opened struct {
		dir   string
		store *Store
	}
	all := map[fencetest.Guard]opened{}
	open := func(t *testing.T, dir string, service *storetest.Lists) fencetest.Guard {
		store := openStore(t, dir, Config{fs: nosync.PebbleFS})
		g := storetest.Serve(t, store, service)
		all[g] = opened{dir, store}
		return g
	}
	opts := fencetest.Options{
		KeepsFenceOfFailedWrite: true, Steps: fencetest.MinSteps,
		Reopen: func(t *testing.T, g fencetest.Guard) fencetest.Guard {
			service := g.(*storetest.GuardedLists).Stop()
			require.NoError(t, all[g].store.Close())
			return open(t, all[g].dir, service)
		},
	}
	fencetest.Run(t, opts, func(t *testing.T) fencetest.Guard { return open(t, t.TempDir(), &storetest.Lists{}) })
}

func TestStore_Reopen(t *testing.T) {
	ctx, dir := t.Context(), filepath.Join(t.TempDir(), "made", "if missing")
	s := openStore(t, dir, Config{MaxIdempotencyKeys: 3})
	records := map[token.IdempotencyKey]*httpfence.Record{
		"begun": storetest.Pending(5, 1), "answered": storetest.Completed(6, 2), "omitted": storetest.Omitted(7, 3),
	}
	for id, record := range records {
		require.NoError(t, s.Save(ctx, "a", httpfence.Change{Highest: 7, IdempotencyKey: id, Record: record}))
	}
	require.NoError(t, s.Close())
	require.NoError(t, s.Close())

	s = openStore(t, dir, Config{MaxIdempotencyKeys: 3})
	for id, record := range records {
		loaded, err := s.Load(ctx, "a", id)
		require.NoError(t, err)
		require.Equal(t, httpfence.ResourceState{Highest: 7, Record: record}, loaded)
	}
	require.NoError(t, s.Close())

	t.Run("with a lower limit", func(t *testing.T) {
		s := openStore(t, dir, Config{MaxIdempotencyKeys: 1})
		require.NoError(t, s.Save(ctx, "a", httpfence.Change{IdempotencyKey: "next", Record: storetest.Pending(7, 4)}))
		for id := range records {
			loaded, err := s.Load(ctx, "a", id)
			require.NoError(t, err)
			require.Equal(t, httpfence.ResourceState{Highest: 7}, loaded)
		}
		require.Len(t, pebbletest.Keys(t, s.db, nil), 4, "want format, fence, record and index keys")
	})
}

func TestSave_BoundsKeyCount(t *testing.T) {
	ctx := t.Context()
	s := openStore(t, testDir, Config{MaxIdempotencyKeys: 5, fs: vfs.NewMem()})
	for i := range 500 {
		id := token.IdempotencyKey(fmt.Sprint(i))
		require.NoError(t, s.Save(ctx, "a", httpfence.Change{Highest: 1, IdempotencyKey: id, Record: storetest.Pending(1, 1)}))
		if i%7 == 0 {
			require.NoError(t, s.Save(ctx, "a", httpfence.Change{IdempotencyKey: id}))
		}
		require.LessOrEqual(t, len(pebbletest.Keys(t, s.db, nil)), 2+2*5)
	}
	require.NoError(t, s.Save(ctx, "unknown", httpfence.Change{IdempotencyKey: "x"}))
	require.LessOrEqual(t, len(pebbletest.Keys(t, s.db, nil)), 2+2*5, "deleting an unknown key must not create a fence")
}

func TestOpen_Errors(t *testing.T) {
	t.Run("in use", func(t *testing.T) {
		dir := t.TempDir()
		openStore(t, dir, Config{})
		_, err := Open(dir, Config{})
		require.ErrorIs(t, err, ErrInUse)
		require.ErrorContains(t, err, dir)
		link := filepath.Join(t.TempDir(), "link")
		require.NoError(t, os.Symlink(dir, link))
		_, err = Open(link, Config{})
		require.ErrorIs(t, err, ErrInUse)
	})
	t.Run("config limits", func(t *testing.T) {
		for _, n := range []int{-1, IdempotencyKeysLimit + 1} {
			_, err := Open(testDir, Config{MaxIdempotencyKeys: n, fs: vfs.NewMem()})
			require.ErrorIs(t, err, token.ErrInvalid)
		}
		openStore(t, testDir, Config{MaxIdempotencyKeys: IdempotencyKeysLimit, fs: vfs.NewMem()})
		require.Equal(t, 1_000_000, IdempotencyKeysLimit)
		require.EqualValues(t, 1000, openStore(t, testDir, Config{fs: vfs.NewMem()}).max, "the default")
	})
	for name, value := range map[string]string{
		"no format record": "", "wrong magic": "OTHERMAG\x00\x01",
		"older version": "PALHTTPF\x00\x01", "newer version": "PALHTTPF\x00\x03",
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			db, err := pebble.Open(testDir, &pebble.Options{FS: fs, Logger: pebbleutil.Logger{}})
			require.NoError(t, err)
			require.NoError(t, db.Set([]byte("something"), nil, pebble.Sync))
			if value != "" {
				require.NoError(t, db.Set([]byte{fencetable.KindFormat}, []byte(value), pebble.Sync))
			}
			require.NoError(t, db.Close())
			_, err = Open(testDir, Config{fs: fs})
			require.ErrorIs(t, err, ErrFormat)
		})
	}
}

func TestStore_Closed(t *testing.T) {
	s := openStore(t, testDir, Config{fs: vfs.NewMem()})
	require.NoError(t, s.Close())
	_, err := s.Load(t.Context(), "a", "")
	require.ErrorIs(t, err, ErrClosed)
	require.ErrorIs(t, s.Save(t.Context(), "a", httpfence.Change{Highest: 1}), ErrClosed)
}

func TestStore_CorruptRecord(t *testing.T) {
	ctx := t.Context()
	fs := vfs.NewMem()
	s := openStore(t, testDir, Config{fs: fs})
	save := func(resource string) {
		require.NoError(t, s.Save(ctx, resource, httpfence.Change{Highest: 5, IdempotencyKey: "op", Record: storetest.Completed(5, 1)}))
	}
	for _, key := range [][]byte{s.table.FenceKey("a"), s.table.RecordKey("a", "op")} {
		save("a")
		value, closer, err := s.db.Get(key)
		require.NoError(t, err)
		intact := append([]byte(nil), value...)
		require.NoError(t, closer.Close())
		for i := range intact {
			corrupt := append([]byte(nil), intact...)
			corrupt[i] ^= 0x40
			require.NoError(t, s.db.Set(key, corrupt, pebble.NoSync))
			_, err := s.Load(ctx, "a", "op")
			require.ErrorIs(t, err, ErrCorrupt, "byte %d of key %q", i, key)
			change := httpfence.Change{Highest: 9, IdempotencyKey: "op", Record: storetest.Pending(9, 1)}
			require.ErrorIs(t, s.Save(ctx, "a", change), ErrCorrupt)
			require.NoError(t, s.db.Set(key, intact[:i], pebble.NoSync))
			_, err = s.Load(ctx, "a", "op")
			require.ErrorIs(t, err, ErrCorrupt, "truncated to %d bytes", i)
		}
		require.NoError(t, s.db.Set(key, intact, pebble.NoSync))
		_, err = s.Load(ctx, "a", "op")
		require.NoError(t, err)
	}
	// A fence copied from another resource fails its checksum.
	save("b")
	value, closer, err := s.db.Get(s.table.FenceKey("b"))
	require.NoError(t, err)
	require.NoError(t, s.db.Set(s.table.FenceKey("c"), value, pebble.NoSync))
	require.NoError(t, closer.Close())
	_, err = s.Load(ctx, "c", "")
	require.ErrorIs(t, err, ErrCorrupt)
}
