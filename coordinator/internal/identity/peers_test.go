package identity

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func acceptAll(PeerRecord, bool) error { return nil }

func testRecord(n byte) PeerRecord {
	return PeerRecord{Directory: statemachine.DirectoryID{n}, Incarnation: statemachine.Incarnation(n), BootID: BootID{n, n}}
}

func TestPeers_SurviveRestart(t *testing.T) {
	dir := t.TempDir()
	id := mustOpen(t, dir)
	require.False(t, id.Peers.Admitted())
	_, known := id.Peers.Lookup(2)
	require.False(t, known)

	require.NoError(t, id.Peers.Record(2, testRecord(7), func(before PeerRecord, known bool) error {
		require.False(t, known)
		require.Zero(t, before)
		return nil
	}))
	require.NoError(t, id.Peers.Record(3, testRecord(8), acceptAll))
	require.NoError(t, id.Peers.Admit())
	require.NoError(t, id.Close())

	id = mustOpen(t, dir)
	require.True(t, id.Peers.Admitted())
	record, known := id.Peers.Lookup(2)
	require.True(t, known)
	require.Equal(t, testRecord(7), record)
	require.NoError(t, id.Peers.Record(2, testRecord(9), func(before PeerRecord, known bool) error {
		require.True(t, known)
		require.Equal(t, testRecord(7), before)
		return nil
	}))
	require.NoError(t, id.Close())
	id = mustOpen(t, dir)
	record, _ = id.Peers.Lookup(2)
	require.Equal(t, testRecord(9), record)
	record, _ = id.Peers.Lookup(3)
	require.Equal(t, testRecord(8), record)
	require.True(t, id.Peers.Admitted())
	require.NoError(t, id.Close())
}

func TestPeers_FailedRecordChangesNothing(t *testing.T) {
	dir := t.TempDir()
	id := mustOpen(t, dir)
	require.NoError(t, id.Peers.Record(2, testRecord(1), acceptAll))
	before := list(t, dir)
	no := errors.New("no")
	require.ErrorIs(t, id.Peers.Record(2, testRecord(2), func(PeerRecord, bool) error { return no }), no)
	require.Equal(t, before, list(t, dir))

	// A directory in place of the temporary file makes every write fail.
	require.NoError(t, os.Mkdir(filepath.Join(dir, peersFile+".new"), 0o700))
	require.ErrorContains(t, id.Peers.Record(2, testRecord(2), acceptAll), peersFile)
	require.ErrorContains(t, id.Peers.Admit(), peersFile)
	record, _ := id.Peers.Lookup(2)
	require.Equal(t, testRecord(1), record)
	require.False(t, id.Peers.Admitted())
	require.NoError(t, id.Peers.Record(2, testRecord(1), acceptAll), "an unchanged record needs no write")
	require.NoError(t, id.Close())
}

// After Close, another process may own the directory.
func TestPeers_NoWritesAfterClose(t *testing.T) {
	dir := t.TempDir()
	id := mustOpen(t, dir)
	require.NoError(t, id.Peers.Record(2, testRecord(1), acceptAll))
	require.NoError(t, id.Close())
	before := list(t, dir)
	require.ErrorIs(t, id.Peers.Record(2, testRecord(2), acceptAll), ErrClosed)
	require.ErrorIs(t, id.Peers.Record(3, testRecord(2), acceptAll), ErrClosed)
	require.ErrorIs(t, id.Peers.Admit(), ErrClosed)
	require.Equal(t, before, list(t, dir))
	require.NoError(t, id.Peers.Record(2, testRecord(1), acceptAll), "an unchanged record needs no write")
}

// A node that has lost its peer records could accept a wiped member.
func TestPeers_CorruptFile(t *testing.T) {
	withRecords := func(body string) string { return `{"admitted":true,"met":{` + body + `}}` }
	for name, corrupt := range map[string]func(*testing.T, string){
		"missing":         remove(peersFile),
		"empty":           write(peersFile, ""),
		"not JSON":        write(peersFile, "["),
		"no records":      write(peersFile, `{"admitted":true}`),
		"invalid node ID": write(peersFile, withRecords(`"x":{}`)),
		"short id": write(peersFile,
			withRecords(`"2":{"directory":"00","incarnation":1,"start":"00000000000000000000000000000001"}`)),
		"invalid boot ID": write(peersFile,
			withRecords(`"2":{"directory":"00000000000000000000000000000001","incarnation":1,"start":"zz"}`)),
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, mustOpen(t, dir).Close())
			require.NoError(t, os.Mkdir(filepath.Join(dir, RaftDir), 0o700))
			corrupt(t, dir)
			before := list(t, dir)
			_, err := Open(dir, 1, testBootstrap())
			require.ErrorIs(t, err, ErrCorrupt)
			require.ErrorContains(t, err, peersFile)
			require.Equal(t, before, list(t, dir))
		})
	}
}

func TestPeers_MissingFileWithoutStores(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, mustOpen(t, dir).Close())
	remove(peersFile)(t, dir)
	_, err := Open(dir, 1, testBootstrap())
	require.ErrorIs(t, err, ErrCorrupt)
	require.ErrorContains(t, err, peersFile)
}
