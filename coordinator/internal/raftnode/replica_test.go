package raftnode

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	sm "github.com/lni/dragonboat/v4/statemachine"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/statemachine/pebblestore"
)

// newTestReplica returns a replica of group 1 that runs without Dragonboat.
func newTestReplica(t *testing.T) (*replica, *recorder) {
	store, err := pebblestore.Open("store", pebblestore.Options{FS: vfs.NewMem()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = store.Close() })
	sink := newRecorder()
	r, err := openReplica(testReplicaConfig(store, sink), 1, time.Second)
	require.NoError(t, err)
	close(r.verified)
	return r, sink
}

func testReplicaConfig(store *pebblestore.Store, sink backend.Sink) Config {
	return Config{
		Node: 1, Incarnation: 1, Store: store, Clock: clock.System{},
		Logger: slog.New(slog.DiscardHandler),
		Sink:   func(statemachine.GroupID) backend.Sink { return sink },
		Bootstrap: func(group statemachine.GroupID) statemachine.Bootstrap {
			return statemachine.Bootstrap{Group: group, Members: []statemachine.NodeID{1, 2, 3}}
		},
	}
}

// acquireEntry returns an entry in which node 1 acquires key.
func acquireEntry(t *testing.T, index uint64, key string) sm.Entry {
	data, err := statemachine.AppendBatch(nil, statemachine.Batch{
		Node: 1, Incarnation: 1, Number: statemachine.BatchNumber(index), MaxVersion: statemachine.CurrentVersion,
		Commands: []statemachine.Command{statemachine.Acquire{
			Seq: statemachine.Seq(index), TTL: time.Minute,
			Claims: []statemachine.Claim{{Key: key, Mode: statemachine.Exclusive}},
		}},
	})
	require.NoError(t, err)
	return sm.Entry{Index: index, Cmd: data}
}

// manyLeases returns an entry in which node 1 acquires count leases, numbered
// from seq.
func manyLeases(t *testing.T, index, seq uint64, count int) sm.Entry {
	batch := statemachine.Batch{Node: 1, Incarnation: 1, Number: statemachine.BatchNumber(index), MaxVersion: statemachine.CurrentVersion}
	for i := range uint64(count) {
		batch.Commands = append(batch.Commands, statemachine.Acquire{
			Seq: statemachine.Seq(seq + i), TTL: time.Minute,
			Claims: []statemachine.Claim{{Key: fmt.Sprint("key ", seq+i), Mode: statemachine.Exclusive}},
		})
	}
	data, err := statemachine.AppendBatch(nil, batch)
	require.NoError(t, err)
	return sm.Entry{Index: index, Cmd: data}
}

func dumpOf(t *testing.T, r *replica) string {
	var dump bytes.Buffer
	r.view(func(m *statemachine.Machine) { require.NoError(t, m.Dump(&dump)) })
	return dump.String()
}

func TestReplica_Update(t *testing.T) {
	t.Run("notifies the Sink in order", func(t *testing.T) {
		r, sink := newTestReplica(t)
		entries, err := r.Update([]sm.Entry{
			acquireEntry(t, 3, "a"), {Index: 5, Cmd: []byte("garbage")}, acquireEntry(t, 9, "b"),
		})
		require.NoError(t, err)
		for _, e := range entries {
			require.Equal(t, sm.Result{Value: 1}, e.Result)
		}
		require.Len(t, sink.entries, 2)
		require.Equal(t, statemachine.Index(3), sink.entries[0].index)
		require.Equal(t, statemachine.Index(9), sink.entries[1].index)
		require.EqualValues(t, 9, r.counters.applied.Load())
		require.EqualValues(t, 1, r.counters.entriesSkipped.Load())
	})

	t.Run("reports the start time", func(t *testing.T) {
		r, sink := newTestReplica(t)
		before := time.Now()
		_, err := r.Update([]sm.Entry{acquireEntry(t, 1, "a"), acquireEntry(t, 2, "b")})
		require.NoError(t, err)
		require.Len(t, sink.began, 2)
		for _, began := range sink.began {
			require.WithinRange(t, began, before, time.Now())
		}
	})

	t.Run("store failure suppresses events", func(t *testing.T) {
		r, sink := newTestReplica(t)
		require.NoError(t, r.store.Close())
		_, err := r.Update([]sm.Entry{manyLeases(t, 1, 1, maxUnsaved)})
		require.ErrorIs(t, err, pebblestore.ErrClosed)
		require.ErrorContains(t, err, "group 1")
		require.Zero(t, len(sink.entries)) // not Empty, which would print them all
	})

	t.Run("resumes from the store", func(t *testing.T) {
		fs := vfs.NewMem()
		store, err := pebblestore.Open("store", pebblestore.Options{FS: fs})
		require.NoError(t, err)
		r, err := openReplica(testReplicaConfig(store, newRecorder()), 1, time.Second)
		require.NoError(t, err)
		for index := uint64(1); index <= 20; index++ {
			_, err := r.Update([]sm.Entry{acquireEntry(t, index, "k")})
			require.NoError(t, err)
		}
		dump := dumpOf(t, r)
		require.NoError(t, r.Sync())
		require.NoError(t, store.Close())

		store, err = pebblestore.Open("store", pebblestore.Options{FS: fs})
		require.NoError(t, err)
		defer store.Close()
		sink := newRecorder()
		r, err = openReplica(testReplicaConfig(store, sink), 1, time.Second)
		require.NoError(t, err)
		close(r.verified)
		index, err := r.Open(nil)
		require.NoError(t, err)
		require.EqualValues(t, 20, index)
		require.Equal(t, dump, dumpOf(t, r))
		require.Len(t, sink.installed, 1)
		require.Equal(t, statemachine.Index(20), sink.installed[0].Index)
		require.Len(t, sink.installed[0].Leases, 1)
	})
}

// requireSaved checks that the stored state equals the state in memory.
func requireSaved(t *testing.T, r *replica) {
	stored, err := r.load()
	require.NoError(t, err)
	var dump bytes.Buffer
	require.NoError(t, stored.Dump(&dump))
	require.Equal(t, dumpOf(t, r), dump.String())
}

func TestReplica_Save(t *testing.T) {
	// saved returns the stored applied index.
	saved := func(t *testing.T, r *replica) statemachine.Index {
		stored, err := r.load()
		require.NoError(t, err)
		return stored.Meta().Applied
	}
	update := func(t *testing.T, r *replica, e sm.Entry) {
		_, err := r.Update([]sm.Entry{e})
		require.NoError(t, err)
	}

	t.Run("record limit", func(t *testing.T) {
		r, _ := newTestReplica(t)
		update(t, r, manyLeases(t, 1, 1, maxUnsaved-4)) // the three sessions also count
		require.Zero(t, saved(t, r))
		update(t, r, manyLeases(t, 2, maxUnsaved, 1))
		require.EqualValues(t, 2, saved(t, r))
		update(t, r, manyLeases(t, 3, maxUnsaved+1, 1))
		require.EqualValues(t, 2, saved(t, r))
	})
	t.Run("byte limit", func(t *testing.T) {
		r, _ := newTestReplica(t)
		entry := sm.Entry{Index: 1, Cmd: make([]byte, maxUnsavedBytes-1)}
		update(t, r, entry)
		require.Zero(t, saved(t, r))
		update(t, r, sm.Entry{Index: 2, Cmd: []byte("?")})
		require.EqualValues(t, 2, saved(t, r))
		update(t, r, sm.Entry{Index: 3, Cmd: []byte("?")})
		require.EqualValues(t, 2, saved(t, r))
	})
	for name, save := range map[string]func(r *replica) error{
		"on Sync":            (*replica).Sync,
		"on PrepareSnapshot": func(r *replica) error { _, err := r.PrepareSnapshot(); return err },
		"on Close":           (*replica).Close,
	} {
		t.Run(name, func(t *testing.T) {
			r, _ := newTestReplica(t)
			update(t, r, acquireEntry(t, 1, "k"))
			require.Zero(t, saved(t, r))
			require.NoError(t, save(r))
			requireSaved(t, r)
		})
	}
	t.Run("snapshot install discards unsaved changes", func(t *testing.T) {
		from, _ := newTestReplica(t)
		update(t, from, acquireEntry(t, 1, "theirs"))
		prepared, err := from.PrepareSnapshot()
		require.NoError(t, err)
		var stream bytes.Buffer
		require.NoError(t, from.SaveSnapshot(prepared, &stream, nil))
		r, _ := newTestReplica(t)
		update(t, r, acquireEntry(t, 1, "ours"))
		require.NoError(t, r.RecoverFromSnapshot(&stream, nil))
		require.NoError(t, r.Sync())
		requireSaved(t, r)
	})
	t.Run("failure is permanent", func(t *testing.T) {
		r, _ := newTestReplica(t)
		update(t, r, acquireEntry(t, 1, "k"))
		state := r.state
		closed, err := pebblestore.Open("closed", pebblestore.Options{FS: vfs.NewMem()})
		require.NoError(t, err)
		r.state, err = closed.ReplicaState(1, 1)
		require.NoError(t, err)
		require.NoError(t, closed.Close())
		require.ErrorIs(t, r.Sync(), pebblestore.ErrClosed)
		r.state = state
		update(t, r, acquireEntry(t, 2, "k"))
		require.ErrorIs(t, r.Sync(), pebblestore.ErrClosed, "the store is missing entry 1")
		require.NoError(t, r.Close())
		require.Zero(t, saved(t, r))
	})
}

func TestReplica_OpenWaitsForVerification(t *testing.T) {
	r, _ := newTestReplica(t)
	r.verified = make(chan struct{})
	stop := make(chan struct{})
	close(stop)
	_, err := r.Open(stop)
	require.ErrorIs(t, err, sm.ErrOpenStopped)
}

func TestReplica_Snapshot(t *testing.T) {
	filled := func(t *testing.T) *replica {
		r, _ := newTestReplica(t)
		for index := uint64(1); index <= 50; index++ {
			_, err := r.Update([]sm.Entry{acquireEntry(t, index, "k")})
			require.NoError(t, err)
		}
		return r
	}
	save := func(t *testing.T, r *replica) []byte {
		prepared, err := r.PrepareSnapshot()
		require.NoError(t, err)
		var stream bytes.Buffer
		require.NoError(t, r.SaveSnapshot(prepared, &stream, nil))
		return stream.Bytes()
	}

	t.Run("round trip", func(t *testing.T) {
		from := filled(t)
		to, sink := newTestReplica(t)
		require.NoError(t, to.RecoverFromSnapshot(bytes.NewReader(save(t, from)), nil))
		require.Equal(t, dumpOf(t, from), dumpOf(t, to))
		require.Equal(t, from.counters.applied.Load(), to.counters.applied.Load())
		require.EqualValues(t, 1, to.counters.snapshotsInstalled.Load())
		require.Len(t, sink.installed, 1)
		require.Equal(t, statemachine.Index(50), sink.installed[0].Index)
	})

	t.Run("excludes later entries", func(t *testing.T) {
		from := filled(t)
		dump := dumpOf(t, from)
		prepared, err := from.PrepareSnapshot()
		require.NoError(t, err)
		_, err = from.Update([]sm.Entry{acquireEntry(t, 51, "later")})
		require.NoError(t, err)
		var stream bytes.Buffer
		require.NoError(t, from.SaveSnapshot(prepared, &stream, nil))
		to, _ := newTestReplica(t)
		require.NoError(t, to.RecoverFromSnapshot(&stream, nil))
		require.Equal(t, dump, dumpOf(t, to))
	})

	t.Run("empty state", func(t *testing.T) {
		from, _ := newTestReplica(t)
		to, _ := newTestReplica(t)
		require.NoError(t, to.RecoverFromSnapshot(bytes.NewReader(save(t, from)), nil))
		require.Equal(t, dumpOf(t, from), dumpOf(t, to))
		_, err := to.Update([]sm.Entry{acquireEntry(t, 1, "k")})
		require.NoError(t, err)
	})

	t.Run("stopped", func(t *testing.T) {
		from := filled(t)
		stream := save(t, from)
		stop := make(chan struct{})
		close(stop)
		prepared, err := from.PrepareSnapshot()
		require.NoError(t, err)
		require.Equal(t, sm.ErrSnapshotStopped, from.SaveSnapshot(prepared, io.Discard, stop))
		to, sink := newTestReplica(t)
		before := dumpOf(t, to)
		require.Equal(t, sm.ErrSnapshotStopped, to.RecoverFromSnapshot(bytes.NewReader(stream), stop))
		require.Equal(t, before, dumpOf(t, to))
		require.Empty(t, sink.installed)
	})

	t.Run("write error", func(t *testing.T) {
		prepared, err := filled(t).PrepareSnapshot()
		require.NoError(t, err)
		from := filled(t)
		err = from.SaveSnapshot(prepared, failingWriter{}, nil)
		require.ErrorIs(t, err, sm.ErrSnapshotStreaming, "Dragonboat panics on any other error")
	})

	t.Run("corrupt stream changes nothing", func(t *testing.T) {
		stream := save(t, filled(t))
		stream[len(stream)/2] ^= 1
		to := filled(t)
		before := dumpOf(t, to)
		err := to.RecoverFromSnapshot(bytes.NewReader(stream), nil)
		require.ErrorIs(t, err, pebblestore.ErrCorrupt)
		require.Equal(t, before, dumpOf(t, to))
		require.Zero(t, to.counters.snapshotsInstalled.Load())
	})
}

// failingWriter is a snapshot connection that broke.
type failingWriter struct{}

func (failingWriter) Write([]byte) (int, error) { return 0, sm.ErrSnapshotStreaming }

func TestRecords_ReportsError(t *testing.T) {
	store, err := pebblestore.Open(filepath.Join(t.TempDir(), "store"), pebblestore.Options{})
	require.NoError(t, err)
	state, err := store.ReplicaState(1, 1)
	require.NoError(t, err)
	require.NoError(t, state.Commit([]statemachine.Record{
		{Key: []byte("a"), Value: []byte("1")}, {Key: []byte("b"), Value: []byte("2")},
	}))
	var failed error
	for range records(state, &failed) {
		break // stopping early is not an error
	}
	require.NoError(t, failed)
	require.NoError(t, store.Close())
	for range records(state, &failed) {
		require.Fail(t, "a closed store has no records")
	}
	require.True(t, errors.Is(failed, pebblestore.ErrClosed))
}
