package raftlog

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

func TestMain(m *testing.M) {
	for _, name := range []string{
		"config", "dragonboat", "logdb", "LogDB", "pebblekv", "raft", "raftpb", "registry",
		"rsm", "server", "settings", "tan", "tools", "transport",
	} {
		logger.GetLogger(name).SetLevel(logger.CRITICAL)
	}
	pebbletest.Main(m)
}

const (
	testDir      = "/node"
	testStoreDir = testDir + "/" + DirName
)

// smallMemTable forces frequent memtable and WAL rotations.
const smallMemTable = 64 << 10

func openStore(t testing.TB, fs vfs.FS) *Store {
	t.Helper()
	s, err := open(testDir, Options{FS: fs}, smallMemTable)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// update returns an update for group 1, replica 1.
func update(state raftpb.State, entries ...raftpb.Entry) raftpb.Update {
	return raftpb.Update{ShardID: 1, ReplicaID: 1, State: state, EntriesToSave: entries}
}

// entries returns the entries in [first, last] with the given term.
func entries(term, first, last uint64) []raftpb.Entry {
	var list []raftpb.Entry
	for index := first; index <= last; index++ {
		list = append(list, raftpb.Entry{Term: term, Index: index, Cmd: []byte(fmt.Sprintf("command %d of term %d", index, term))})
	}
	return list
}

func snapshotAt(index, term uint64) raftpb.Snapshot {
	return raftpb.Snapshot{
		ShardID: 1, Index: index, Term: term, Type: raftpb.OnDiskStateMachine,
		Filepath: fmt.Sprintf("/snapshots/%d", index), FileSize: index,
		Membership: raftpb.Membership{ConfigChangeId: index, Addresses: map[uint64]string{1: "a"}},
	}
}

func save(t testing.TB, s raftio.ILogDB, updates ...raftpb.Update) {
	t.Helper()
	require.NoError(t, s.SaveRaftState(updates, 1))
}

func saveSnapshot(t testing.TB, s raftio.ILogDB, ss raftpb.Snapshot) {
	t.Helper()
	require.NoError(t, s.SaveSnapshots([]raftpb.Update{{ShardID: 1, ReplicaID: 1, Snapshot: ss}}))
}

// read returns the entries of group 1, replica 1.
func read(t testing.TB, s raftio.ILogDB, low, high uint64) []raftpb.Entry {
	t.Helper()
	list, _, err := s.IterateEntries(nil, 0, 1, 1, low, high, 1<<40)
	require.NoError(t, err)
	return list
}

func readState(t testing.TB, s raftio.ILogDB, snapshot uint64) raftio.RaftState {
	t.Helper()
	state, err := s.ReadRaftState(1, 1, snapshot)
	require.NoError(t, err)
	return state
}

// fill appends 1000-byte entries and saves a snapshot at last. The entry count
// must be a multiple of 100.
func fill(t *testing.T, s *Store, group, first, last uint64) {
	t.Helper()
	for ; first <= last; first += 100 {
		list := entries(1, first, first+99)
		for i := range list {
			list[i].Cmd = bytes.Repeat([]byte{byte(i)}, 1000)
		}
		save(t, s, raftpb.Update{ShardID: group, ReplicaID: 1, State: raftpb.State{Term: 1, Commit: first + 99}, EntriesToSave: list})
	}
	require.NoError(t, s.SaveSnapshots([]raftpb.Update{{ShardID: group, ReplicaID: 1, Snapshot: snapshotAt(last, 1)}}))
}
