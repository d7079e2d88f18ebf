package diskstore

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/internal/storetest"
)

func TestGolden_Version1(t *testing.T) {
	golden := string(pebbletest.Golden(t, "version1.txt"))
	requireLine := func(name string, key, value []byte) {
		require.Contains(t, golden, fmt.Sprintf("\n%s %x %x\n", name, key, value))
	}
	requireLine("format", formatKey(), formatValue())
	require.NoError(t, checkFormat(formatValue()))
	requireLine("number", seqKey("/documents/7", 258), []byte("bill of ü"))

	requireFence := func(name, resource string, f fence) {
		requireLine(name, fenceKey(resource), pebbleutil.AppendChecksum(fenceKey(resource), f.encode()))
		decoded, err := decodeFence(f.encode())
		require.NoError(t, err)
		require.Equal(t, f, decoded)
	}
	requireFence("fence", "/documents/7", fence{highest: 34, first: 2, next: 9})
	requireFence("fence-of-none", "a", fence{first: 1, next: 1})

	for name, r := range map[string]*httpfence.Record{
		"begun": storetest.Pending(33, 7), "answered": storetest.Completed(1<<62+1, 8), "omitted": storetest.Omitted(34, 9),
	} {
		key, want := recordKey("/documents/7", "bill of ü"), record{seq: 3, Record: *r}
		requireLine(name, key, pebbleutil.AppendChecksum(key, want.encode()))
		decoded, err := decodeRecord(want.encode())
		require.NoError(t, err)
		require.Equal(t, want, decoded)
	}
}

func TestDecode_RejectsInvalidRecords(t *testing.T) {
	good := record{seq: 1, Record: *storetest.Completed(5, 1)}.encode()
	at := func(i int, bytes ...byte) []byte {
		changed := append([]byte(nil), good...)
		copy(changed[i:], bytes)
		return changed
	}
	const state, status, count = 48, 49, 51
	for name, value := range map[string][]byte{
		"zero sequence number": at(0, 0, 0, 0, 0, 0, 0, 0, 0),
		"zero token":           at(8, 0, 0, 0, 0, 0, 0, 0, 0),
		"64-bit token":         at(8, 0xff),
		"unknown state":        at(state, 3),
		"status too low":       at(status, 0, 100),
		"status too high":      at(status, 0xff, 0xff),
		"field count too high": at(count, 0xff, 0xff, 0xff, 0xff),
		"name too long":        at(count+4, 0xff, 0xff, 0xff, 0xff),
		"unsorted names":       at(count+8, 'Z'),
		"data after started":   append(record{seq: 1, Record: *storetest.Pending(5, 1)}.encode(), 0),
		"data after omitted":   append(record{seq: 1, Record: *storetest.Omitted(5, 1)}.encode(), 0),
	} {
		t.Run(name, func(t *testing.T) {
			_, err := decodeRecord(value)
			require.ErrorIs(t, err, ErrCorrupt)
		})
	}
	for name, value := range map[string][]byte{
		"short fence": make([]byte, 23), "zero first": fence{highest: 1, first: 0, next: 1}.encode(),
		"next below first": fence{highest: 1, first: 2, next: 1}.encode(),
		"invalid token":    fence{highest: 1 << 63, first: 1, next: 1}.encode(),
	} {
		_, err := decodeFence(value)
		require.ErrorIs(t, err, ErrCorrupt, name)
	}
}

// A decoder must either return ErrCorrupt or round-trip its input.
func FuzzRecord(f *testing.F) {
	for _, r := range []*httpfence.Record{storetest.Pending(1, 1), storetest.Completed(2, 2), storetest.Omitted(3, 3)} {
		f.Add(record{seq: 7, Record: *r}.encode())
	}
	empty := storetest.Pending(1, 1)
	empty.Response = &httpfence.Response{Status: 204, Header: http.Header{}}
	f.Add(record{seq: 1, Record: *empty}.encode())
	f.Fuzz(func(t *testing.T, value []byte) {
		r, err := decodeRecord(value)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			require.Zero(t, r)
			return
		}
		require.Equal(t, value, r.encode())
		require.True(t, r.Token.Valid())
	})
}

func FuzzFence(f *testing.F) {
	f.Add(fence{highest: 5, first: 1, next: 3}.encode())
	f.Add(fence{first: 1, next: 1}.encode())
	f.Fuzz(func(t *testing.T, value []byte) {
		decoded, err := decodeFence(value)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			return
		}
		require.Equal(t, value, decoded.encode())
		require.True(t, decoded.highest == 0 || decoded.highest.Valid())
	})
}
