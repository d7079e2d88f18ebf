package pebblefence

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/internal/fencetable"
)

// writeN performs n writes with the idempotency keys 0 to n-1.
func writeN(t *testing.T, g *Guard, resource string, n int) {
	t.Helper()
	for i := range n {
		receipt, err := g.Do(t.Context(), nthWrite(resource, i), put("last "+resource, fmt.Sprint(i)))
		require.NoError(t, err)
		require.False(t, receipt.Replayed)
	}
}

func nthWrite(resource string, i int) token.Write {
	return token.Write{Resource: resource, Token: 5, IdempotencyKey: token.IdempotencyKey(fmt.Sprint(i))}
}

// retained reports whether idempotency key i is stored. It writes nothing.
func retained(t *testing.T, g *Guard, resource string, i int) bool {
	t.Helper()
	errAbort := fmt.Errorf("not replayed")
	receipt, err := g.Do(t.Context(), nthWrite(resource, i), func(*pebble.Batch) ([]byte, error) { return nil, errAbort })
	if err != nil {
		require.Equal(t, errAbort, err)
		return false
	}
	require.Equal(t, token.Receipt{Token: 5, Value: []byte(fmt.Sprint("wrote ", i)), Replayed: true}, receipt)
	return true
}

func countRecords(t *testing.T, g *Guard, kind byte) int {
	return len(pebbletest.Keys(t, g.store.db, g.table.Key(kind)))
}

func TestEviction_OldestFirst(t *testing.T) {
	g, err := New(Config{DB: openDB(t, vfs.NewMem()), Prefix: testPrefix, MaxIdempotencyKeys: 3})
	require.NoError(t, err)
	writeN(t, g, "other", 2)
	writeN(t, g, "r", 3)
	require.True(t, retained(t, g, "r", 0))
	_, err = g.Do(t.Context(), nthWrite("r", 3), put("last r", "3"))
	require.NoError(t, err)
	for i, want := range []bool{false, true, true, true} {
		require.Equal(t, want, retained(t, g, "r", i), i)
	}
	require.True(t, retained(t, g, "other", 0), "the limit is per resource")
	require.Equal(t, 5, countRecords(t, g, fencetable.KindRecord))
	require.Equal(t, 5, countRecords(t, g, fencetable.KindIndex))

	t.Run("evicted key runs again", func(t *testing.T) {
		receipt, err := g.Do(t.Context(), nthWrite("r", 0), put("last r", "again"))
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5, Value: []byte("wrote again")}, receipt)
		require.Equal(t, "again", read(t, g.store.db, "last r"))
	})
	t.Run("evicted key with stale token", func(t *testing.T) {
		require.NoError(t, g.Accept(t.Context(), token.Write{Resource: "r", Token: 6}))
		_, err := g.Do(t.Context(), nthWrite("r", 1), mustNotRun(t))
		require.ErrorIs(t, err, token.ErrStale)
	})
	t.Run("writes without a key do not evict", func(t *testing.T) {
		for range 5 {
			_, err := g.Do(t.Context(), token.Write{Resource: "other", Token: 5}, put("x", "x"))
			require.NoError(t, err)
		}
		require.True(t, retained(t, g, "other", 0))
	})
	t.Run("failed writes do not evict", func(t *testing.T) {
		before := dump(t, g.store.db)
		for i := range 5 {
			require.False(t, retained(t, g, "other", 100+i))
		}
		require.Equal(t, before, dump(t, g.store.db))
	})
}

func TestEviction_DefaultLimit(t *testing.T) {
	g := memGuard(t)
	writeN(t, g, "r", 1001)
	require.False(t, retained(t, g, "r", 0))
	require.True(t, retained(t, g, "r", 1))
	require.Equal(t, 1000, countRecords(t, g, fencetable.KindRecord))
}

func TestEviction_LoweredLimit(t *testing.T) {
	db := openDB(t, vfs.NewMem())
	g, err := New(Config{DB: db, Prefix: testPrefix, MaxIdempotencyKeys: 2500})
	require.NoError(t, err)
	writeN(t, g, "r", 2500)
	g, err = New(Config{DB: db, Prefix: testPrefix, MaxIdempotencyKeys: 10})
	require.NoError(t, err)
	for i, want := range []int{1501, 502, 10, 10} {
		_, err := g.Do(t.Context(), nthWrite("r", 2500+i), put("x", "x"))
		require.NoError(t, err)
		require.Equal(t, want, countRecords(t, g, fencetable.KindRecord))
		require.Equal(t, want, countRecords(t, g, fencetable.KindIndex))
	}
}

func TestPrune(t *testing.T) {
	ctx := t.Context()
	db := openDB(t, vfs.NewMem())
	g, err := New(Config{DB: db, Prefix: testPrefix, MaxIdempotencyKeys: 3000})
	require.NoError(t, err)
	writeN(t, g, "r", 2100)
	writeN(t, g, "other", 1)

	t.Run("invalid arguments", func(t *testing.T) {
		_, err := g.Prune(ctx, "r", -1)
		require.ErrorIs(t, err, token.ErrInvalid)
		for _, resource := range []string{"", strings.Repeat("r", token.MaxResourceBytes+1), "a\x00"} {
			_, err := g.Prune(ctx, resource, 1)
			require.ErrorIs(t, err, token.ErrInvalid)
			_, err = g.Highest(ctx, resource)
			require.ErrorIs(t, err, token.ErrInvalid)
		}
	})
	t.Run("keeps newest", func(t *testing.T) {
		pruned, err := g.Prune(ctx, "r", 2)
		require.NoError(t, err)
		require.Equal(t, 2098, pruned)
		require.True(t, retained(t, g, "r", 2098))
		require.True(t, retained(t, g, "r", 2099))
		require.False(t, retained(t, g, "r", 2097))
		require.Equal(t, 3, countRecords(t, g, fencetable.KindRecord))
		require.Equal(t, 3, countRecords(t, g, fencetable.KindIndex))
	})
	t.Run("keeps fence and other resources", func(t *testing.T) {
		highest, err := g.Highest(ctx, "r")
		require.NoError(t, err)
		require.EqualValues(t, 5, highest)
		require.True(t, retained(t, g, "other", 0))
	})
	t.Run("nothing to prune", func(t *testing.T) {
		written := db.Metrics().WAL.BytesIn
		for _, resource := range []string{"r", "unknown"} {
			pruned, err := g.Prune(ctx, resource, 2)
			require.NoError(t, err)
			require.Zero(t, pruned)
		}
		require.Equal(t, written, db.Metrics().WAL.BytesIn)
	})
	t.Run("corrupt index", func(t *testing.T) {
		require.NoError(t, db.Delete(g.table.IndexKey("r", 2099), pebble.Sync))
		_, err := g.Prune(ctx, "r", 0)
		require.ErrorIs(t, err, ErrCorrupt)
	})
}
