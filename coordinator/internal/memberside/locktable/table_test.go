package locktable

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/statemachine"
)

const election = time.Second

var testOwner = statemachine.Owner{1}

// runtimeClock follows package time, so it advances with a synctest bubble.
type runtimeClock struct{}

func (runtimeClock) Now() clock.Instant { return clock.Instant(time.Now().UnixNano()) }

// recorder is a Sink that lists the indexes of what it receives.
type recorder struct {
	states, entries []statemachine.Index
	onApplied       func()
}

func (r *recorder) Installed(state statemachine.SessionState) {
	r.states = append(r.states, state.Index)
}
func (r *recorder) Leader(protocol.LeaderInfo) {}

func (r *recorder) Applied(index statemachine.Index, _ []statemachine.Event) {
	r.entries = append(r.entries, index)
	if r.onApplied != nil {
		r.onApplied()
	}
}

// newTable returns a table in which entry 1 has opened session 1, and that session's subscriber.
func newTable() (*Table, *recorder) {
	bootstrap := statemachine.Bootstrap{Group: 1}
	subscribers := NewSubscribers(bootstrap)
	table := New(Config{
		Bootstrap:       bootstrap,
		ElectionTimeout: election,
		Clock:           runtimeClock{},
		Logger:          slog.New(slog.DiscardHandler),
		Subscribers:     subscribers,
		Failure:         pebbleutil.NewLatch(),
		OnCatalog:       func() {},
	})
	subscribers.SetTable(table)
	table.Apply([]Entry{{Index: 1, Data: protocol.OpenBatch(protocol.MemberSession(testOwner, 1))}})
	sink := new(recorder)
	subscribers.Subscribe(testOwner, sink)
	return table, sink
}

// batch returns an entry of session 1.
func batch(t testing.TB, index statemachine.Index, commands ...statemachine.Command) Entry {
	data, err := statemachine.AppendBatch(nil, statemachine.Batch{
		Session: 1, Owner: testOwner, Number: statemachine.BatchNumber(index), WallTime: time.Now().UnixNano(), Commands: commands,
	})
	require.NoError(t, err)
	return Entry{Index: index, Data: data}
}

// acquireMany returns n commands for the seqs from first on. Each has its own key, or shares the
// given one.
func acquireMany(first statemachine.Seq, n int, sharedKey string) (commands []statemachine.Command) {
	for seq := first; len(commands) < n; seq++ {
		claim := statemachine.Claim{Key: fmt.Sprint("key-", seq), Mode: statemachine.Exclusive}
		if sharedKey != "" {
			claim = statemachine.Claim{Key: sharedKey, Mode: statemachine.Shared}
		}
		commands = append(commands, statemachine.Acquire{Seq: seq, Claims: []statemachine.Claim{claim}, TTL: time.Hour})
	}
	return commands
}

func snapshotOf(t *testing.T, table *Table) (snapshot []byte) {
	require.NoError(t, table.View(func(m *statemachine.Machine) { snapshot = m.Snapshot() }))
	return snapshot
}

func TestApply_SkipsMalformedEntry(t *testing.T) {
	table, sink := newTable()
	table.Apply([]Entry{batch(t, 2), {Index: 5, Data: []byte("garbage")}, batch(t, 9)})
	require.Equal(t, []statemachine.Index{2, 9}, sink.entries)
	require.Equal(t, Stats{AppliedIndex: 9, EntriesSkipped: 1}, table.Stats())
}

func TestApply_ReleasesLockBetweenFullEntries(t *testing.T) {
	table, sink := newTable()
	var entries []Entry
	const perBatch = statemachine.MaxEntryKeys / 2
	for i := range 3 {
		entries = append(entries, batch(t, statemachine.Index(2+i), acquireMany(statemachine.Seq(1+i*perBatch), perBatch, "")...))
	}
	var seen []statemachine.Index
	sink.onApplied = func() {
		require.NoError(t, table.View(func(m *statemachine.Machine) { seen = append(seen, m.Meta().Applied) }))
	}
	table.Apply(entries)
	require.Equal(t, []statemachine.Index{3, 3, 4}, seen)
}

func TestApply_PanicStopsTable(t *testing.T) {
	table, sink := newTable()
	table.Apply([]Entry{batch(t, 2), batch(t, 2)}) // the machine panics at a repeated index
	table.Apply([]Entry{batch(t, 3)})
	require.Empty(t, sink.entries)
	require.ErrorIs(t, table.View(func(*statemachine.Machine) { t.Error("read after a failure") }), ErrApply)
}

func TestRestore(t *testing.T) {
	from, _ := newTable()
	from.Apply([]Entry{batch(t, 50, acquireMany(1, 3, "")...)})
	snapshot := snapshotOf(t, from)

	to, sink := newTable()
	require.ErrorIs(t, to.Restore(snapshot[1:]), statemachine.ErrMalformed)
	require.NoError(t, to.Restore(snapshot))
	require.Equal(t, snapshot, snapshotOf(t, to))
	require.Equal(t, from.Stats(), to.Stats())
	require.Equal(t, []statemachine.Index{1, 50}, sink.states)
}

func TestHotKeys_CountsRecentRequestsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := batch(t, 2, acquireMany(1, 1, "")...)
		time.Sleep(time.Hour)
		table, _ := newTable()
		require.NoError(t, table.Restore(snapshotOf(t, table)))
		free := batch(t, 3, acquireMany(2, 3, "free")...)
		duplicate := Entry{Index: 4, Data: free.Data}
		table.Apply([]Entry{old, free, duplicate, batch(t, 5, acquireMany(5, 2, "key-1")...)})
		require.ElementsMatch(t, []protocol.HotKey{{Name: "free", Weight: 3}, {Name: "key-1", Weight: 2, Busy: 2}}, table.HotKeys())
	})
}

// Each entry acquires and releases a new key, which is the worst case for the hot keys.
func BenchmarkApply(b *testing.B) {
	for _, tracked := range []bool{false, true} {
		b.Run(fmt.Sprint("hotkeys=", tracked), func(b *testing.B) {
			table, _ := newTable()
			if !tracked {
				table.machine.OnAcquire(nil)
			}
			entries := make([]Entry, b.N)
			for i := range entries {
				seq := statemachine.Seq(1 + i)
				entries[i] = batch(b, statemachine.Index(2+i), acquireMany(seq, 1, "")[0], statemachine.Release{Seq: seq})
			}
			b.ResetTimer()
			for _, e := range entries {
				table.Apply([]Entry{e})
			}
		})
	}
}

func TestWaitKey_ManyHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, _ := newTable()
		const holders = protocol.MaxPageHolders + 1
		table.Apply([]Entry{batch(t, 2, acquireMany(1, holders, "shared")...)})
		var digest uint64
		require.NoError(t, table.View(func(m *statemachine.Machine) {
			digest = protocol.Query{Key: &protocol.KeyQuery{Key: "shared"}}.Eval(m).Key.Digest()
		}))

		// The check of a small key does not wait for those of large ones.
		table.watchers.largeCheckMu.Lock()
		require.NoError(t, table.WaitKey(t.Context(), "free", digest))
		table.watchers.largeCheckMu.Unlock()

		done := make(chan error, 1)
		go func() { done <- table.WaitKey(t.Context(), "shared", digest) }()
		synctest.Wait()
		require.Empty(t, done)
		table.Apply([]Entry{batch(t, 3, statemachine.Release{Seq: holders})})
		require.NoError(t, <-done)
	})
}

// fakeRaft is a replica that believes that it leads.
type fakeRaft struct {
	term     uint64
	barrier  func(*fakeRaft) error
	proposed bool
}

func (r *fakeRaft) Leader() (protocol.LeaderInfo, bool) {
	return protocol.LeaderInfo{Leader: 1, Term: r.term}, true
}
func (r *fakeRaft) Propose([]byte, time.Duration, func(error)) { r.proposed = true }

func (r *fakeRaft) Barrier(_ context.Context, timeout time.Duration) error {
	time.Sleep(timeout)
	return r.barrier(r)
}

func TestLeaderLoop_RequiresBarrier(t *testing.T) {
	for name, barrier := range map[string]func(*fakeRaft) error{
		"passed":    func(*fakeRaft) error { return nil },
		"no quorum": func(*fakeRaft) error { return context.DeadlineExceeded },
		"other term": func(r *fakeRaft) error {
			r.term++
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				table, _ := newTable()
				table.Apply([]Entry{batch(t, 2, acquireMany(1, 1, "")...)})
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Hour)
				defer cancel()
				raft := &fakeRaft{term: 1, barrier: barrier}
				table.RunLeaderLoop(ctx, raft)
				require.Equal(t, name == "passed", raft.proposed)
				require.Equal(t, name == "passed", table.Stats().Promotions > 0)
			})
		})
	}
}
