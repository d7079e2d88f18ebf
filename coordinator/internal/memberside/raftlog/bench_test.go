package raftlog

import (
	"bytes"
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

const commandBytes = 100

func benchEntries(first uint64, n int) []raftpb.Entry {
	list := make([]raftpb.Entry, n)
	for i := range list {
		list[i] = raftpb.Entry{Term: 1, Index: first + uint64(i), Cmd: bytes.Repeat([]byte{7}, commandBytes)}
	}
	return list
}

// BenchmarkVerify measures what Verify adds to a start with 256 MiB of log in the page cache.
func BenchmarkVerify(b *testing.B) {
	const entryBytes, batch, batches = 1 << 10, 1 << 10, 256
	dir := b.TempDir()
	s, err := open(dir, Options{FS: pebbleutil.NoSyncFS}, memTableBytes)
	require.NoError(b, err)
	for i := range uint64(batches) {
		list := benchEntries(i*batch+1, batch)
		for j := range list {
			list[j].Cmd = make([]byte, entryBytes)
		}
		save(b, s, update(raftpb.State{Term: 1}, list...))
	}
	require.NoError(b, s.Close())
	for b.Loop() {
		_, _, err := Verify(dir, Options{})
		require.NoError(b, err)
	}
}
