package pebbleutil

import (
	"bytes"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

var errSentinel = errors.New("sentinel")

func TestPrefixEnd(t *testing.T) {
	for prefix, want := range map[string]string{"\x00": "\x01", "a/": "a0", "a\xff\xff": "b", "a\xff\x00": "a\xff\x01"} {
		require.Equal(t, want, string(PrefixEnd([]byte(prefix))))
	}
	require.Nil(t, PrefixEnd([]byte("\xff\xff")))
}

func TestVerifyChecksum(t *testing.T) {
	key := []byte("key")
	record := AppendChecksum(key, []byte("value"))
	value, err := VerifyChecksum(key, record, errSentinel)
	require.NoError(t, err)
	require.Equal(t, "value", string(value))

	requireRejected := func(key, record []byte) {
		_, err := VerifyChecksum(key, record, errSentinel)
		require.ErrorIs(t, err, errSentinel, "%q: %x", key, record)
	}
	requireRejected([]byte("other"), record)
	for i := range record {
		requireRejected(key, record[:i])
		for bit := range 8 {
			flipped := bytes.Clone(record)
			flipped[i] ^= 1 << bit
			requireRejected(key, flipped)
		}
	}
}
