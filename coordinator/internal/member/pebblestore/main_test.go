package pebblestore

import (
	"bytes"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/statemachine"
)

const testDir = "/node/machines"

func TestMain(m *testing.M) { pebbletest.Main(m) }

// smallMemTable forces frequent memtable rotations.
const smallMemTable = 64 << 10

func set(key, value string) statemachine.Record {
	return statemachine.Record{Key: []byte(key), Value: []byte(value)}
}

func del(key string) statemachine.Record {
	return statemachine.Record{Key: []byte(key)}
}

func commit(t testing.TB, state *ReplicaState, records ...statemachine.Record) {
	t.Helper()
	require.NoError(t, state.Commit(records))
}

func contents(t testing.TB, state *ReplicaState) map[string]string {
	t.Helper()
	got, err := load(state)
	require.NoError(t, err)
	return got
}

func load(state *ReplicaState) (map[string]string, error) {
	got := map[string]string{}
	err := state.ForEach(func(key, value []byte) error {
		got[string(key)] = string(value)
		return nil
	})
	return got, err
}

func openStore(t testing.TB, fs vfs.FS) *Store {
	t.Helper()
	s, err := open(testDir, Options{FS: fs}, smallMemTable)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func replicaState(t testing.TB, s *Store, group, replica uint64) *ReplicaState {
	t.Helper()
	state, err := s.ReplicaState(group, replica)
	require.NoError(t, err)
	return state
}

// image returns a snapshot of state in the image format.
func image(t testing.TB, state *ReplicaState) []byte {
	t.Helper()
	sn := state.Snapshot()
	defer sn.Close()
	var out bytes.Buffer
	require.NoError(t, sn.WriteTo(&out, nil))
	return out.Bytes()
}

// rawKeys returns every key of the store.
func rawKeys(t testing.TB, s *Store) [][]byte {
	t.Helper()
	return pebbletest.Keys(t, s.db, nil)
}
