package pebblefence

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/token"
)

// fillGolden writes every kind of record.
func fillGolden(t *testing.T, db *pebble.DB) {
	g, err := New(Config{DB: db, Prefix: testPrefix, MaxIdempotencyKeys: 2})
	require.NoError(t, err)
	copy(g.id, "the guard's id..")
	require.NoError(t, db.Set(g.keys.guard(), g.id, pebble.Sync))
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

func TestDecode_RejectsInvalidRecords(t *testing.T) {
	for name, f := range map[string]fence{
		"no token":     {0, 1, 1},
		"64 bits":      {1<<63 | 1, 1, 1},
		"counter 0":    {1 << 53, 1, 1},
		"number 0":     {5, 0, 1},
		"next below":   {5, 3, 2},
		"next wrapped": {5, math.MaxUint64, 0},
	} {
		_, err := decodeFence(f.encode())
		require.ErrorIs(t, err, ErrCorrupt, name)
	}
	f := fence{7, 2, 5}
	_, err := decodeOperation(operation{seq: 4, token: 7, value: make([]byte, MaxValueBytes)}.encode(), f)
	require.NoError(t, err)
	for name, o := range map[string]operation{
		"evicted":        {1, 7, nil},
		"beyond next":    {5, 7, nil},
		"token above":    {3, 8, nil},
		"no token":       {3, 0, nil},
		"value too long": {3, 7, make([]byte, MaxValueBytes+1)},
	} {
		_, err := decodeOperation(o.encode(), f)
		require.ErrorIs(t, err, ErrCorrupt, name)
	}
}

func FuzzFence(f *testing.F) {
	f.Add(fence{7, 2, 5}.encode())
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := decodeFence(data)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			require.Zero(t, got)
			return
		}
		require.True(t, got.highest.Valid())
		require.LessOrEqual(t, got.first, got.next)
		require.Equal(t, data, got.encode())
	})
}

func FuzzOperation(f *testing.F) {
	f.Add(operation{4, 7, []byte("value")}.encode())
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := decodeOperation(data, fence{1 << 40, 2, 1 << 60})
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			require.Zero(t, got)
			return
		}
		require.True(t, got.token.Valid())
		require.LessOrEqual(t, len(got.value), MaxValueBytes)
		require.Equal(t, data, got.encode())
	})
}
