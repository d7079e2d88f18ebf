package diskstore

import (
	"net/http"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/internal/storetest"
	"github.com/palisade-go/palisade/token/internal/fencetable"
)

func TestGolden_Version2(t *testing.T) {
	const resource = "/documents/7"
	s := openStore(t, testDir, Config{MaxIdempotencyKeys: 4, fs: vfs.NewMem()})
	want := map[token.IdempotencyKey]*httpfence.Record{}
	for _, change := range []httpfence.Change{
		{IdempotencyKey: "evicted", Record: storetest.Pending(33, 5)},
		{IdempotencyKey: "deleted", Record: storetest.Pending(33, 6)},
		{IdempotencyKey: "pending", Record: storetest.Pending(33, 7), Highest: 34},
		{IdempotencyKey: "bill of ü", Record: storetest.Completed(1<<52+1, 8)},
		{IdempotencyKey: "omitted", Record: storetest.Omitted(34, 9)},
		{IdempotencyKey: "deleted"},
	} {
		require.NoError(t, s.Save(t.Context(), resource, change))
		want[change.IdempotencyKey] = change.Record
	}
	want["evicted"] = nil
	require.Equal(t, string(pebbletest.Golden(t, "records-v2.txt")), pebbletest.Dump(t, s.db, nil))
	for id, record := range want {
		loaded, err := s.Load(t.Context(), resource, id)
		require.NoError(t, err)
		require.Equal(t, httpfence.ResourceState{Highest: 34, Record: record}, loaded, id)
	}
}

func TestDecode_RejectsInvalidRecords(t *testing.T) {
	good := encodeRecord(storetest.Completed(5, 1)).Value
	at := func(i int, bytes ...byte) []byte {
		changed := append([]byte(nil), good...)
		copy(changed[i:], bytes)
		return changed
	}
	const state, status, count = 32, 33, 35
	for name, value := range map[string][]byte{
		"unknown state":        at(state, 3),
		"status too low":       at(status, 0, 100),
		"status too high":      at(status, 0xff, 0xff),
		"field count too high": at(count, 0xff, 0xff, 0xff, 0xff),
		"name too long":        at(count+4, 0xff, 0xff, 0xff, 0xff),
		"unsorted names":       at(count+8, 'Z'),
		"data after started":   append(encodeRecord(storetest.Pending(5, 1)).Value, 0),
		"data after omitted":   append(encodeRecord(storetest.Omitted(5, 1)).Value, 0),
	} {
		t.Run(name, func(t *testing.T) {
			_, err := decodeRecord(fencetable.Record{Value: value})
			require.ErrorIs(t, err, ErrCorrupt)
		})
	}
}

// A decoder must either return ErrCorrupt or round-trip its input.
func FuzzRecord(f *testing.F) {
	for _, r := range []*httpfence.Record{storetest.Pending(1, 1), storetest.Completed(2, 2), storetest.Omitted(3, 3)} {
		f.Add(encodeRecord(r).Value)
	}
	empty := storetest.Pending(1, 1)
	empty.Response = &httpfence.Response{Status: 204, Header: http.Header{}}
	f.Add(encodeRecord(empty).Value)
	f.Fuzz(func(t *testing.T, value []byte) {
		r, err := decodeRecord(fencetable.Record{Value: value})
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			require.Zero(t, r)
			return
		}
		require.Equal(t, value, encodeRecord(r).Value)
	})
}
