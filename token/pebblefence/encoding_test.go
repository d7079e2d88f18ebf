package pebblefence

import (
	"bufio"
	"bytes"
	"encoding/hex"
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

// fillGolden writes every kind of record.
func fillGolden(t *testing.T, db *pebble.DB) {
	g, err := New(Config{DB: db, Prefix: testPrefix, MaxIdempotencyKeys: 2})
	require.NoError(t, err)
	copy(g.id, "the guard's id..")
	require.NoError(t, db.Set(g.table.Key(kindGuard), g.id, pebble.Sync))
	for n, w := range []token.Write{
		{Resource: "invoices", Token: 33, IdempotencyKey: "evicted"},
		{Resource: "invoices", Token: 33, IdempotencyKey: "invoices of 2026-11"},
		{Resource: "invoices", Token: 34, IdempotencyKey: "Rechnungen für März"},
		{Resource: "a", Token: 1<<53 | 7},
	} {
		value := fmt.Sprint(n)
		if n == 1 {
			value = ""
		}
		_, err := g.Do(t.Context(), w, put("data", value))
		require.NoError(t, err)
	}
	require.NoError(t, g.Accept(t.Context(), token.Write{Resource: "invoices", Token: 40}))
}

func TestGolden_Layout(t *testing.T) {
	db := openDB(t, vfs.NewMem())
	fillGolden(t, db)
	require.Equal(t, string(pebbletest.Golden(t, "records-v1.txt")), pebbletest.Dump(t, db, testPrefix))
}

func TestGolden_ReadsVersion1(t *testing.T) {
	db := openDB(t, vfs.NewMem())
	records := 0
	for lines := bufio.NewScanner(bytes.NewReader(pebbletest.Golden(t, "records-v1.txt"))); lines.Scan(); records++ {
		left, right, found := strings.Cut(lines.Text(), " -> ")
		require.True(t, found)
		key, err := hex.DecodeString(left)
		require.NoError(t, err)
		value, err := hex.DecodeString(right)
		require.NoError(t, err)
		// Checksums exclude the prefix, so records can move to another one.
		require.NoError(t, db.Set(append([]byte("moved/"), key...), value, pebble.Sync))
	}
	require.Equal(t, 8, records)
	g, err := New(Config{DB: db, Prefix: []byte("moved/")})
	require.NoError(t, err)
	ctx := t.Context()
	for resource, want := range map[string]token.Token{"invoices": 40, "a": 1<<53 | 7} {
		highest, err := g.Highest(ctx, resource)
		require.NoError(t, err)
		require.Equal(t, want, highest)
	}
	for operation, want := range map[token.IdempotencyKey]token.Receipt{
		"invoices of 2026-11": {Token: 33, Value: []byte("wrote "), Replayed: true},
		"Rechnungen für März": {Token: 34, Value: []byte("wrote 2"), Replayed: true},
	} {
		got, err := g.Do(ctx, token.Write{Resource: "invoices", Token: 5, IdempotencyKey: operation}, put("data", "again"))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	pruned, err := g.Prune(ctx, "invoices", 0)
	require.NoError(t, err)
	require.Equal(t, 2, pruned)
}

// Compare overlaps with a brute-force search over all short keys of a small alphabet.
func TestKeyspace_Overlaps(t *testing.T) {
	var all [][]byte
	for length, last := 0, [][]byte{{}}; length < 4; length++ {
		all = append(all, last...)
		var next [][]byte
		for _, key := range last {
			for _, b := range []byte{0, 'a', 0xff} {
				next = append(next, append(bytes.Clone(key), b))
			}
		}
		last = next
	}
	overlapping := 0
	for _, prefix := range [][]byte{{'a'}, {0xff}, {'a', 0xff}, {0, 'a'}} {
		keys := newKeyspace(prefix)
		for _, start := range all {
			for _, end := range all {
				if bytes.Compare(start, end) >= 0 {
					continue // an empty range
				}
				found := false
				for _, key := range all {
					inside := bytes.Compare(key, start) >= 0 && bytes.Compare(key, end) < 0
					found = found || inside && bytes.HasPrefix(key, prefix)
				}
				if found {
					overlapping++
					require.True(t, keys.overlaps(start, end), "%q: %q to %q", prefix, start, end)
				} else if len(start) < 3 && len(end) < 3 {
					require.False(t, keys.overlaps(start, end), "%q: %q to %q", prefix, start, end)
				}
			}
		}
	}
	require.Greater(t, overlapping, 100)
}

func TestCheckRecord(t *testing.T) {
	f := fencetable.Fence{Highest: 7, First: 2, Next: 5}
	require.NoError(t, checkRecord(fencetable.Record{Seq: 4, Token: 7, Value: make([]byte, MaxValueBytes)}, f))
	for name, r := range map[string]fencetable.Record{
		"evicted":        {Seq: 1, Token: 7},
		"beyond next":    {Seq: 5, Token: 7},
		"value too long": {Seq: 3, Token: 7, Value: make([]byte, MaxValueBytes+1)},
	} {
		require.ErrorIs(t, checkRecord(r, f), ErrCorrupt, name)
	}
}
