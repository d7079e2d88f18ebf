package raftlog

import (
	"bytes"
	"encoding/binary"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

// fillGolden writes every kind of record.
func fillGolden(t *testing.T, s *Store) {
	t.Helper()
	require.NoError(t, s.SaveBootstrapInfo(1, 1, raftpb.Bootstrap{Addresses: map[uint64]string{1: "a:1"}, Type: raftpb.OnDiskStateMachine}))
	list := entries(3, 1, 5)
	list[1] = raftpb.Entry{Term: 3, Index: 2, Type: raftpb.ConfigChangeEntry, Key: 1 << 60, ClientID: 7, SeriesID: 8, RespondedTo: 9, Cmd: []byte{0, 255}}
	list[2].Cmd = nil
	save(t, s, update(raftpb.State{Term: 3, Vote: 2, Commit: 4}, list...))
	saveSnapshot(t, s, snapshotAt(2, 3))
	require.NoError(t, s.RemoveEntriesTo(1, 1, 1))
	const group, replica = 0x0102030405060708, 0xfffefdfcfbfaf9f8
	received := snapshotAt(9, 4)
	received.ShardID = group
	require.NoError(t, s.SaveBootstrapInfo(group, replica, raftpb.Bootstrap{Join: true, Type: received.Type}))
	save(t, s, raftpb.Update{ShardID: group, ReplicaID: replica, State: raftpb.State{Term: 4, Commit: 9}, Snapshot: received})
}

func requireGolden(t *testing.T, s *Store) {
	t.Helper()
	require.Equal(t, string(pebbletest.Golden(t, "layout-v1.txt")), pebbletest.Dump(t, s.db))
}

func TestGolden_Layout(t *testing.T) {
	s := openStore(t, vfs.NewMem())
	fillGolden(t, s)
	requireGolden(t, s)
}

func TestGolden_OpensVersion1(t *testing.T) {
	dir := t.TempDir()
	pebbletest.ExtractGolden(t, "store-v1.tar", filepath.Join(dir, DirName))
	s, err := open(dir, Options{}, memTableBytes)
	require.NoError(t, err)
	defer s.Close()
	requireGolden(t, s)
	require.Equal(t, raftpb.State{Term: 3, Vote: 2, Commit: 4}, readState(t, s, 2).State)
	require.Len(t, read(t, s, 2, 9), 4)
	nodes, err := s.ListNodeInfo()
	require.NoError(t, err)
	require.Len(t, nodes, 2)
}

// A decoder must either return ErrCorrupt or round-trip its input. Records that
// contain maps have no canonical encoding, so they are compared after decoding.

func FuzzDecodeStatus(f *testing.F) {
	f.Add(statusValue(8, 2, 10))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, value []byte) {
		s, err := decodeStatus(value)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			return
		}
		roundTrip := make([]byte, statusBytes)
		s.put(roundTrip)
		require.Equal(t, value, roundTrip)
		require.LessOrEqual(t, s.removed, s.last)
		require.LessOrEqual(t, s.Commit, s.last)
	})
}

func FuzzDecodeEntry(f *testing.F) {
	full := raftpb.Entry{Term: 1 << 50, Index: 2, Type: 1, Key: 3, ClientID: 4, SeriesID: 5, RespondedTo: 6, Cmd: []byte("command")}
	f.Add(uint64(2), marshal(f, &full))
	f.Add(uint64(1), marshal(f, &entries(1, 1, 1)[0]))
	f.Add(uint64(0), []byte{0x7f})
	f.Add(uint64(0), []byte{7, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01}) // huge command length
	f.Fuzz(func(t *testing.T, index uint64, value []byte) {
		before := bytes.Clone(value)
		e, err := decodeEntry(index, value)
		require.Equal(t, before, value)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			return
		}
		require.Equal(t, index, e.Index)
		require.LessOrEqual(t, len(e.Cmd), len(value))
		for i := range value {
			value[i] = 0 // Pebble reuses this memory
		}
		require.True(t, equalEntries(e, mustDecode(t, index, before)), "entry aliases its input")
	})
}

func mustDecode(t *testing.T, index uint64, value []byte) raftpb.Entry {
	e, err := decodeEntry(index, value)
	require.NoError(t, err)
	return e
}

func FuzzDecodeSnapshot(f *testing.F) {
	ss := snapshotAt(7, 2)
	ss.Files = []*raftpb.SnapshotFile{{Filepath: "file", FileSize: 3, FileId: 4, Metadata: []byte{5}}}
	ss.Membership.Removed = map[uint64]bool{3: true}
	f.Add(marshal(f, &ss))
	f.Fuzz(func(t *testing.T, value []byte) {
		ss, err := decodeSnapshot(value)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			return
		}
		roundTrip, err := decodeSnapshot(marshal(t, &ss))
		require.NoError(t, err)
		require.Equal(t, ss.Index, roundTrip.Index)
		require.Equal(t, ss.Membership.ConfigChangeId, roundTrip.Membership.ConfigChangeId)
		require.Equal(t, len(ss.Membership.Addresses), len(roundTrip.Membership.Addresses))
	})
}

func FuzzDecodeBootstrap(f *testing.F) {
	f.Add(marshal(f, &raftpb.Bootstrap{Addresses: map[uint64]string{1: "a"}, Join: true, Type: raftpb.OnDiskStateMachine}))
	f.Fuzz(func(t *testing.T, value []byte) {
		b, err := decodeBootstrap(value)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			return
		}
		roundTrip, err := decodeBootstrap(marshal(t, &b))
		require.NoError(t, err)
		require.Equal(t, b, roundTrip)
	})
}

func FuzzParseKeys(f *testing.F) {
	f.Add(entryKey(replicaID{1, 2}, 3))
	f.Add(recordKey(replicaID{1, 2}, kindStatus))
	f.Fuzz(func(t *testing.T, key []byte) {
		id, err := parsePrefix(key)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			return
		}
		lower, upper := span(id)
		require.GreaterOrEqual(t, bytes.Compare(key, lower), 0)
		require.Negative(t, bytes.Compare(key, upper))
		index, err := parseEntryKey(key)
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			return
		}
		require.Equal(t, key, entryKey(id, index))
		require.Equal(t, index, binary.BigEndian.Uint64(key[len(key)-8:]))
	})
}
