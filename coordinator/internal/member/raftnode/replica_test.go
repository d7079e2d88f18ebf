package raftnode

import (
	"bytes"
	"context"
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

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// newTestReplica returns the state machine of a replica of group 1 that runs without Dragonboat.
func newTestReplica(t *testing.T) (*stateMachine, *recorder) {
	store, err := pebblestore.Open("store", pebblestore.Options{FS: vfs.NewMem()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = store.Close() })
	sink := newRecorder()
	r, err := openTestReplica(store, sink)
	require.NoError(t, err)
	close(r.verified)
	return r, sink
}

func openTestReplica(store *pebblestore.Store, sink *recorder) (*stateMachine, error) {
	cfg := Config{
		Node: 1, Catalog: newCatalog(1, 1), Store: store, Clock: clock.System{},
		Logger:          slog.New(slog.DiscardHandler),
		OnChange:        func() {},
		ElectionTimeout: election,
		failure:         newFailure(),
	}
	r, err := openReplica(context.Background(), cfg, newGroupTable(cfg)[0], 1)
	if err != nil {
		return nil, err
	}
	r.machine.view(func(m *statemachine.Machine) { r.notifier.subscribers.Subscribe(m, testOwner, sink) })
	sink.installed = nil // the tests count only later states
	return r.machine, nil
}

var testOwner = statemachine.Owner{1}

// openEntry returns the entry that opens session 1.
func openEntry() sm.Entry {
	return sm.Entry{Index: 1, Cmd: protocol.OpenBatch(protocol.MemberSession(testOwner, 1))}
}

// acquireEntry returns an entry in which session 1 acquires key.
func acquireEntry(t *testing.T, index uint64, key string) sm.Entry {
	return batchEntry(t, index, acquireCommand(index, key))
}

func batchEntry(t *testing.T, index uint64, commands ...statemachine.Command) sm.Entry {
	data, err := statemachine.AppendBatch(nil, statemachine.Batch{
		Session: 1, Owner: testOwner, Number: statemachine.BatchNumber(index), Commands: commands,
	})
	require.NoError(t, err)
	return sm.Entry{Index: index, Cmd: data}
}

func acquireCommand(seq uint64, key string) statemachine.Command {
	return statemachine.Acquire{
		Seq: statemachine.Seq(seq), TTL: time.Minute, Claims: []statemachine.Claim{{Key: key, Mode: statemachine.Exclusive}},
	}
}

// acquires returns requests for count distinct keys, numbered from seq.
func acquires(seq, count uint64) (commands []statemachine.Command) {
	for i := range count {
		commands = append(commands, acquireCommand(seq+i, fmt.Sprint("key ", seq+i)))
	}
	return commands
}

func update(t *testing.T, r *stateMachine, entries ...sm.Entry) {
	_, err := r.Update(entries)
	require.NoError(t, err)
}

func dumpOf(t *testing.T, r *stateMachine) string {
	var dump bytes.Buffer
	r.view(func(m *statemachine.Machine) { require.NoError(t, m.Dump(&dump)) })
	return dump.String()
}

func TestReplica_Update(t *testing.T) {
	t.Run("notifies the Sink in order", func(t *testing.T) {
		r, sink := newTestReplica(t)
		entries, err := r.Update([]sm.Entry{
			openEntry(), {Index: 5, Cmd: []byte("garbage")}, acquireEntry(t, 9, "b"),
		})
		require.NoError(t, err)
		for _, e := range entries {
			require.Equal(t, sm.Result{Value: 1}, e.Result)
		}
		require.Len(t, sink.entries, 2)
		require.Equal(t, statemachine.Index(1), sink.entries[0].index)
		require.Equal(t, statemachine.Index(9), sink.entries[1].index)
		require.EqualValues(t, 9, r.counters.applied.Load())
		require.EqualValues(t, 1, r.counters.entriesSkipped.Load())
	})

	t.Run("store failure suppresses events", func(t *testing.T) {
		r, sink := newTestReplica(t)
		require.NoError(t, r.stored.store.Close())
		_, err := r.Update([]sm.Entry{openEntry(), batchEntry(t, 2, acquires(1, maxUnsaved)...)})
		require.NoError(t, err, "Dragonboat panics on an error")
		require.ErrorIs(t, r.failure.err(), pebblestore.ErrClosed)
		require.ErrorContains(t, r.failure.err(), "group 1")
		require.Zero(t, len(sink.entries)) // not Empty, which would print them all
	})

	t.Run("resumes from the store", func(t *testing.T) {
		fs := vfs.NewMem()
		store, err := pebblestore.Open("store", pebblestore.Options{FS: fs})
		require.NoError(t, err)
		r, err := openTestReplica(store, newRecorder())
		require.NoError(t, err)
		update(t, r, openEntry())
		for index := uint64(2); index <= 20; index++ {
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
		r, err = openTestReplica(store, sink)
		require.NoError(t, err)
		close(r.verified)
		index, err := r.Open(nil)
		require.NoError(t, err)
		require.EqualValues(t, 20, index)
		require.Equal(t, dump, dumpOf(t, r))
		require.Len(t, sink.installed, 1)
		require.Equal(t, statemachine.Index(20), sink.installed[0].Index)
		require.Len(t, sink.installed[0].Requests, 1)
	})
}

// requireSaved checks that the stored state equals the state in memory.
func requireSaved(t *testing.T, r *stateMachine) {
	stored, err := r.stored.load()
	require.NoError(t, err)
	var dump bytes.Buffer
	require.NoError(t, stored.Dump(&dump))
	require.Equal(t, dumpOf(t, r), dump.String())
}

func TestReplica_Save(t *testing.T) {
	// saved returns the stored applied index.
	saved := func(t *testing.T, r *stateMachine) statemachine.Index {
		stored, err := r.stored.load()
		require.NoError(t, err)
		return stored.Meta().Applied
	}

	t.Run("record limit", func(t *testing.T) {
		r, _ := newTestReplica(t)
		update(t, r, openEntry(), batchEntry(t, 2, acquires(1, maxUnsaved-2)...)) // the session also counts
		require.Zero(t, saved(t, r))
		update(t, r, batchEntry(t, 3, acquires(maxUnsaved, 1)...))
		require.EqualValues(t, 3, saved(t, r))
		update(t, r, batchEntry(t, 4, acquires(maxUnsaved+1, 1)...))
		require.EqualValues(t, 3, saved(t, r))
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
	for name, save := range map[string]func(r *stateMachine) error{
		"on Sync":            (*stateMachine).Sync,
		"on PrepareSnapshot": func(r *stateMachine) error { _, err := r.PrepareSnapshot(); return err },
		"on Close":           (*stateMachine).Close,
	} {
		t.Run(name, func(t *testing.T) {
			r, _ := newTestReplica(t)
			update(t, r, openEntry())
			require.Zero(t, saved(t, r))
			require.NoError(t, save(r))
			requireSaved(t, r)
		})
	}
	t.Run("snapshot install discards unsaved changes", func(t *testing.T) {
		from, _ := newTestReplica(t)
		update(t, from, openEntry(), acquireEntry(t, 2, "theirs"))
		prepared, err := from.PrepareSnapshot()
		require.NoError(t, err)
		var link bytes.Buffer
		require.NoError(t, from.SaveSnapshot(prepared, &link, nil))
		r, _ := newTestReplica(t)
		update(t, r, openEntry(), acquireEntry(t, 2, "ours"))
		require.NoError(t, r.RecoverFromSnapshot(&link, nil))
		require.NoError(t, r.Sync())
		requireSaved(t, r)
	})
	t.Run("failure is permanent", func(t *testing.T) {
		r, _ := newTestReplica(t)
		update(t, r, openEntry())
		state := r.stored.state
		closed, err := pebblestore.Open("closed", pebblestore.Options{FS: vfs.NewMem()})
		require.NoError(t, err)
		r.stored.state, err = closed.ReplicaState(1, 1)
		require.NoError(t, err)
		require.NoError(t, closed.Close())
		require.NoError(t, r.Sync(), "Dragonboat panics on an error")
		require.ErrorIs(t, r.failure.err(), pebblestore.ErrClosed)
		r.stored.state = state
		err = r.stored.commit(func() []statemachine.Record {
			t.Error("took further changes after a failed commit")
			return nil
		})
		require.ErrorIs(t, err, pebblestore.ErrClosed)
		update(t, r, acquireEntry(t, 2, "k"))
		require.NoError(t, r.Sync())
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
	filled := func(t *testing.T) *stateMachine {
		r, _ := newTestReplica(t)
		update(t, r, openEntry())
		for index := uint64(2); index <= 50; index++ {
			_, err := r.Update([]sm.Entry{acquireEntry(t, index, "k")})
			require.NoError(t, err)
		}
		return r
	}
	save := func(t *testing.T, r *stateMachine) []byte {
		prepared, err := r.PrepareSnapshot()
		require.NoError(t, err)
		var link bytes.Buffer
		require.NoError(t, r.SaveSnapshot(prepared, &link, nil))
		return link.Bytes()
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
		var link bytes.Buffer
		require.NoError(t, from.SaveSnapshot(prepared, &link, nil))
		to, _ := newTestReplica(t)
		require.NoError(t, to.RecoverFromSnapshot(&link, nil))
		require.Equal(t, dump, dumpOf(t, to))
	})

	t.Run("empty state", func(t *testing.T) {
		from, _ := newTestReplica(t)
		to, _ := newTestReplica(t)
		require.NoError(t, to.RecoverFromSnapshot(bytes.NewReader(save(t, from)), nil))
		require.Equal(t, dumpOf(t, from), dumpOf(t, to))
		_, err := to.Update([]sm.Entry{openEntry()})
		require.NoError(t, err)
	})

	t.Run("stopped", func(t *testing.T) {
		from := filled(t)
		link := save(t, from)
		stop := make(chan struct{})
		close(stop)
		prepared, err := from.PrepareSnapshot()
		require.NoError(t, err)
		require.Equal(t, sm.ErrSnapshotStopped, from.SaveSnapshot(prepared, io.Discard, stop))
		to, sink := newTestReplica(t)
		before := dumpOf(t, to)
		require.Equal(t, sm.ErrSnapshotStopped, to.RecoverFromSnapshot(bytes.NewReader(link), stop))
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

	t.Run("corrupt link fails the node", func(t *testing.T) {
		link := save(t, filled(t))
		link[len(link)/2] ^= 1
		to := filled(t)
		stop := make(chan struct{})
		go func() {
			<-to.failure.cause.Done()
			close(stop)
		}()
		require.Equal(t, sm.ErrSnapshotStopped, to.RecoverFromSnapshot(bytes.NewReader(link), stop))
		require.ErrorIs(t, to.failure.err(), pebblestore.ErrCorrupt)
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
