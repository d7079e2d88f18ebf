package fencetable

import (
	"errors"
	"math"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
)

var errCorrupt = errors.New("corrupt")

// newTable returns an empty table, and a batch whose changes it reads as if they
// were committed.
func newTable(t *testing.T) (Table, *pebble.Batch) {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), Logger: pebbleutil.Logger{}})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	batch := db.NewIndexedBatch()
	get := func(key []byte) ([]byte, bool, error) {
		value, closer, err := batch.Get(key)
		if errors.Is(err, pebble.ErrNotFound) {
			return nil, false, nil
		}
		require.NoError(t, err)
		defer closer.Close()
		return append([]byte(nil), value...), true, nil
	}
	return Table{Get: get, ErrCorrupt: errCorrupt}, batch
}

func TestEvict_KeepsRecordAddedAgainAfterDelete(t *testing.T) {
	table, batch := newTable(t)
	f, err := table.Fence("r")
	require.NoError(t, err)
	require.NoError(t, table.SetRecord(batch, "r", &f, "a", Record{Token: 5}))
	require.NoError(t, table.SetRecord(batch, "r", &f, "b", Record{Token: 5}))
	require.NoError(t, table.DeleteRecord(batch, "r", &f, "a", 1))
	require.NoError(t, table.SetRecord(batch, "r", &f, "a", Record{Token: 5}))

	require.NoError(t, table.Evict(batch, "r", &f, 1))
	require.Equal(t, Fence{First: 3, Next: 4}, f)
	for id, want := range map[token.IdempotencyKey]bool{"a": true, "b": false} {
		_, found, err := table.Record("r", id)
		require.NoError(t, err)
		require.Equal(t, want, found, id)
	}
}

func TestFence_RejectsInvalidValues(t *testing.T) {
	table, batch := newTable(t)
	for name, value := range map[string][]byte{
		"short":            make([]byte, fenceBytes-1),
		"64-bit token":     Fence{1<<63 | 1, 1, 1}.encode(),
		"54-bit token":     Fence{1 << 53, 1, 1}.encode(),
		"zero first":       Fence{5, 0, 1}.encode(),
		"next below first": Fence{5, 3, 2}.encode(),
		"next wrapped":     Fence{5, math.MaxUint64, 0}.encode(),
	} {
		require.NoError(t, table.set(batch, table.FenceKey("r"), value))
		_, err := table.Fence("r")
		require.ErrorIs(t, err, errCorrupt, name)
	}
}

func TestRecord_RejectsInvalidValues(t *testing.T) {
	table, batch := newTable(t)
	for name, value := range map[string][]byte{
		"short":                make([]byte, recordHeaderBytes-1),
		"zero sequence number": Record{Token: 5}.encode(),
		"zero token":           Record{Seq: 1}.encode(),
		"64-bit token":         Record{Seq: 1, Token: 1<<63 | 1}.encode(),
	} {
		require.NoError(t, table.set(batch, table.RecordKey("r", "a"), value))
		_, _, err := table.Record("r", "a")
		require.ErrorIs(t, err, errCorrupt, name)
	}
}

// A decoder must either fail or round-trip its input.
func FuzzFence(f *testing.F) {
	f.Add(Fence{7, 2, 5}.encode())
	f.Add(Fence{0, 1, 1}.encode())
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := decodeFence(data)
		if err != nil {
			require.Zero(t, got)
			return
		}
		require.True(t, got.Highest == 0 || got.Highest.Valid())
		require.LessOrEqual(t, got.First, got.Next)
		require.Equal(t, data, got.encode())
	})
}

func FuzzRecord(f *testing.F) {
	f.Add(Record{4, 7, []byte("value")}.encode())
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := decodeRecord(data)
		if err != nil {
			require.Zero(t, got)
			return
		}
		require.True(t, got.Token.Valid())
		require.Equal(t, data, got.encode())
	})
}
