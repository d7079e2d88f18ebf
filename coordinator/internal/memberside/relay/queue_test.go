package relay

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	sm "github.com/palisade-go/palisade/statemachine"
)

// schedulerFixture is a scheduler whose proposals have no outcome until finish is called.
type schedulerFixture struct {
	*scheduler
	proposed []uint64 // the IDs of the entries
	pending  []func(error)
	credits  chan protocol.Credit
}

func runScheduler(t *testing.T, test func(*testing.T, *schedulerFixture)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, &schedulerFixture{scheduler: newScheduler(time.Second, func() uint64 { return 0 }), credits: make(chan protocol.Credit, 1000)})
	})
}

func (f *schedulerFixture) sender(tenant string) *sender {
	return f.newSender(fair.Tenant{Client: tenant}, 1)
}

// submit submits an entry, and returns the room that it had.
func (f *schedulerFixture) submit(s *sender, id uint64, e entry) (had int) {
	e.propose = func(done func(error)) {
		f.proposed = append(f.proposed, id)
		f.pending = append(f.pending, done)
	}
	s.submit(id, func(r int) entry {
		had = r
		return e
	})
	return had
}

func (f *schedulerFixture) ask(s *sender) {
	s.requestCredit(func(c protocol.Credit) { f.credits <- c })
}

// finish fails the oldest proposal, which leaves the window as it is.
func (f *schedulerFixture) finish() {
	done := f.pending[0]
	f.pending = f.pending[1:]
	done(errStopped)
}

var (
	renewal      = entry{bytes: 60}
	manyReleases = entry{bytes: 2 * minWindow}
	manyAcquires = entry{bytes: 2 * minWindow, offered: 2 * minWindow, acquires: true}
)

func TestScheduler_AcquiresHoldUpOnlyAcquiresOfTheirQueue(t *testing.T) {
	runScheduler(t, func(t *testing.T, f *schedulerFixture) {
		s := f.sender("a")
		empty := f.submit(s, 1, manyAcquires)
		s.close()
		full := f.submit(f.sender("a"), 2, renewal)
		require.Negative(t, full, "after reconnecting")
		require.Equal(t, empty, f.submit(f.sender("b"), 3, entry{bytes: 1}), "another tenant")
		require.InDelta(t, empty, f.submit(f.newSender(fair.Tenant{Client: "a"}, 2), 4, manyAcquires), 2, "another group")
		require.Equal(t, []uint64{1, 2, 3, 4}, f.proposed)
	})
}

func TestScheduler_ProcessesTakeTurnsWithoutCopies(t *testing.T) {
	runScheduler(t, func(t *testing.T, f *schedulerFixture) {
		busy, closed, holder := f.sender("a"), f.sender("a"), f.sender("a")
		for _, id := range []uint64{1, 2, 3, 2, 3} {
			f.submit(busy, id, manyReleases)
		}
		f.submit(closed, 4, manyAcquires)
		f.submit(holder, 5, renewal)
		closed.close()
		require.Equal(t, []uint64{1}, f.proposed)
		for len(f.pending) > 0 {
			f.finish()
		}
		require.Equal(t, []uint64{1, 2, 5, 3}, f.proposed)
		require.Zero(t, f.load)
		require.Empty(t, busy.proposed)
	})
}

func TestScheduler_ProposesCopyOnlyOfOverdueEntry(t *testing.T) {
	runScheduler(t, func(t *testing.T, f *schedulerFixture) {
		f.sizer.base = time.Second
		s := f.sender("a")
		for range copyCommits + 1 {
			f.submit(s, 1, renewal)
			time.Sleep(time.Second)
		}
		require.Len(t, f.proposed, 2)
	})
}

func TestScheduler_ManyHoldersRenewAtOnce(t *testing.T) {
	runScheduler(t, func(t *testing.T, f *schedulerFixture) {
		const holders = 4000
		busy := f.sender("a")
		f.submit(busy, 1, manyReleases) // fills the window
		f.submit(busy, 2, manyReleases)
		for range holders {
			s := f.sender("a")
			for id := range uint64(maxRenewals + 1) {
				f.submit(s, id, entry{bytes: 60, holder: true})
			}
		}
		require.Equal(t, 1+holders*maxRenewals, len(f.proposed))

		f.pending[1](errStopped) // the holder's last renewal can now use its own room
		require.Equal(t, 2+holders*maxRenewals, len(f.proposed))
	})
}

func TestScheduler_ConnectionsDoNotEnlargeWindow(t *testing.T) {
	for name, e := range map[string]entry{
		"empty batches without a lease": {bytes: 64},
		"cancels of holders":            {bytes: 2 * maxRenewalBytes, holder: true},
	} {
		runScheduler(t, func(t *testing.T, f *schedulerFixture) {
			for range 3000 {
				f.submit(f.sender("a"), 1, e)
			}
			require.Equal(t, minWindow/e.bytes, len(f.proposed), name)
		})
	}
}

func TestScheduler_GivesCreditOnlyForFreeRoom(t *testing.T) {
	runScheduler(t, func(t *testing.T, f *schedulerFixture) {
		s, gone := f.sender("a"), f.sender("a")
		f.ask(gone)
		<-f.credits
		gone.close()
		require.Zero(t, s.q.reserved)
		s.q.creditUse = 1
		f.ask(s)
		require.Equal(t, protocol.Credit{Bytes: minWindow}, <-f.credits)
		f.submit(s, 1, manyAcquires)
		for range cap(f.credits) {
			s := f.sender("a")
			f.ask(s)
			f.ask(s)
		}
		time.Sleep(time.Second)
		require.Empty(t, f.credits)
		f.finish()
		require.Len(t, f.credits, minWindow/minCredit)
		time.Sleep(3 * time.Second)
		require.Len(t, f.credits, cap(f.credits), "unused credit holds up the later processes")
		require.Equal(t, time.Second, (<-f.credits).Waited)
	})
}

// One queue keeps its window full. The disk changes after each phase.
func TestWindowSizer_FollowsTheDisk(t *testing.T) {
	const ms = time.Millisecond
	w := windowSizer{electionTimeout: time.Second}
	now := time.Now()
	for _, phase := range []struct {
		name           string
		pause, sync    time.Duration
		bytesPerSecond time.Duration
		least, most    int
	}{
		{"fast", 0, ms, 1e9, maxLimit / 2, maxLimit},
		{"throttled", 0, ms, 1e6, 125_000, 250_000},
		{"slow syncs under load", 0, 500 * ms, 1e9, 2 * shortBacklog, maxLimit},
		{"slow syncs from the start", time.Minute, 500 * ms, 1e9, maxLimit / 2, maxLimit},
		{"throttled from the start", time.Minute, ms, 1e5, 12_500, 100_000},
	} {
		now = now.Add(phase.pause)
		for range 12 {
			load := w.window(now, 0)
			s := w.begin(now, load, 0)
			s.applied = true
			s.load = load
			s.backlog = load
			s.latency = phase.sync + time.Duration(load)*time.Second/phase.bytesPerSecond
			now = now.Add(s.latency)
			w.end(now, s)
		}
		require.GreaterOrEqual(t, w.window(now, 0), phase.least, phase.name)
		require.LessOrEqual(t, w.window(now, 0), phase.most, phase.name)
	}
	require.Equal(t, minWindow, w.window(now, w.limit), "the others use the whole limit")
	require.Equal(t, minWindow/2, w.window(now, w.limit+shortBacklog), "they exceed it")
}

func TestWindowSizer_LateEntry(t *testing.T) {
	const limit = 1 << 20
	now := time.Now()
	w := windowSizer{electionTimeout: time.Second, limit: limit}
	late := sample{applied: true, limit: limit, load: limit / 16, backlog: limit, latency: 300 * time.Millisecond}
	w.end(now, late)
	require.Equal(t, limit, w.limit, "the backlog is that of other members")

	late.load = limit
	w.end(now, late)
	reduced := w.limit
	require.Less(t, reduced, limit)
	w.end(now, late)
	require.Equal(t, reduced, w.limit, "entries that were late together count once")
	w.end(now, sample{applied: true, needed: limit, load: limit, backlog: limit, latency: time.Millisecond})
	require.Equal(t, reduced, w.limit, "one prompt entry")
}

func TestTruncate_KeepsWhatHasRoom(t *testing.T) {
	commands := []sm.Command{sm.Release{Seq: 1}, sm.Cancel{Seq: 2}, acquire(3, "a"), acquire(4, "b")}
	for r, kept := range map[int]int{999: 4, 1: 3, 0: 2} {
		b := sm.Batch{Commands: slices.Clone(commands)}
		want := slices.Clone(commands[:kept])
		if truncate(&b, r) {
			want = append(want, sm.Drop{Commands: uint16(len(commands) - kept)})
		}
		require.Equal(t, want, b.Commands, "room for %d bytes", r)
	}
	tooMany := sm.Batch{Commands: slices.Repeat(commands[:1], protocol.MaxBatchCommands+2)}
	require.True(t, truncate(&tooMany, 0))
	require.Equal(t, []sm.Command{sm.Drop{Commands: 2}}, tooMany.Commands[protocol.MaxBatchCommands:])
}

func TestScheduler_PromotedSenderGivesUpItsTurn(t *testing.T) {
	runScheduler(t, func(t *testing.T, f *schedulerFixture) {
		holder := f.sender("a")
		small := entry{bytes: 60, holder: true}
		for id := range uint64(maxRenewals) {
			f.submit(holder, id, small)
		}
		f.submit(f.sender("a"), 100, manyReleases)
		f.submit(holder, 101, small)
		small.acquires = true
		f.submit(f.sender("a"), 102, small) // it is no renewal, so it waits for the window
		for len(f.pending) > 0 {
			f.finish()
		}
		require.Equal(t, []uint64{100, 101, 102}, f.proposed[maxRenewals:])
	})
}
