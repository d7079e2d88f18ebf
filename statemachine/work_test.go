package statemachine

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// sendAll is like send for any number of commands. It resends those that are dropped.
func (g *group) sendAll(id SessionID, commands []Command) {
	for len(commands) > 0 {
		n := min(len(commands), MaxCommands)
		applied := g.apply(g.batch(id, commands[:n]...))[0].(Applied)
		commands = commands[n-applied.Dropped:]
	}
}

// repeat returns the commands for the seqs from 1 to n.
func repeat(n int, command func(Seq) Command) (commands []Command) {
	for seq := range Seq(n) {
		commands = append(commands, command(seq+1))
	}
	return commands
}

func waitToRead(seq Seq, keys ...string) Acquire {
	return inMode(waitFor(seq, keys...), Shared, Options{})
}

// ownKeys returns MaxClaims keys that only the given seq uses.
func ownKeys(seq Seq) (keys []string) {
	for i := range MaxClaims {
		keys = append(keys, fmt.Sprintf("%d/%03d", seq, i))
	}
	return keys
}

// resumeAll applies Resume commands as a leader would, and returns the events of each entry.
func (g *group) resumeAll() (entries [][]Event) {
	for g.m.HasDeferredKeys() {
		var commands []Command
		for key := range g.m.DeferredKeys("") {
			commands = append(commands, Resume{key})
		}
		entries = append(entries, g.control(commands...))
	}
	return entries
}

// countsOf returns the number of events of type E in each entry.
func countsOf[E Event](entries [][]Event) (counts []int) {
	for _, events := range entries {
		counts = append(counts, len(only[E](events)))
	}
	return counts
}

// fullRequests is the number of requests with MaxClaims keys that fit in one entry.
const fullRequests = MaxEntryKeys / MaxClaims

// resumedRequests is like fullRequests for an entry that has a Resume.
const resumedRequests = fullRequests / resumeDivisor

func TestWork_DropsCommandsBeyondLimit(t *testing.T) {
	const requests = fullRequests + 5
	g := newGroup(t)
	acquires := repeat(requests, func(seq Seq) Command {
		return inMode(acquire(seq, ownKeys(seq)...), Exclusive, Options{LockDelay: time.Second})
	})
	abandons := repeat(requests, func(seq Seq) Command { return Release{Seq: seq, Abandoned: true} })
	cancels := repeat(requests, func(seq Seq) Command { return Cancel{Seq: seq} })
	for _, step := range []struct {
		commands       []Command
		leases, delays int
	}{
		{acquires, fullRequests, 0},
		{abandons, 5, fullRequests},
		{cancels, 0, 5},
	} {
		events := g.apply(g.batch(1, step.commands...))
		require.Equal(t, 5, events[0].(Applied).Dropped)
		require.Equal(t, step.leases, g.m.Stats().Leases)
		require.Equal(t, step.delays, g.m.Stats().Delays)
		g.send(1, step.commands[fullRequests:]...)
	}
	require.Equal(t, Stats{Sessions: members}, g.m.Stats())
}

func TestDrop_AddsToDroppedCommands(t *testing.T) {
	g := newGroup(t)
	events := g.apply(g.batch(1, Drop{3}))
	require.Len(t, events, 1)
	require.Equal(t, 3, events[0].(Applied).Dropped)

	acquires := repeat(fullRequests+2, func(seq Seq) Command { return acquire(seq, ownKeys(seq)...) })
	events = g.apply(g.batch(1, append(acquires, Drop{3})...))
	require.Equal(t, 2+3, events[0].(Applied).Dropped)
	require.Equal(t, fullRequests, g.m.Stats().Leases)
}

func TestWork_LimitsKeysOfExpiry(t *testing.T) {
	g := newGroup(t)
	g.sendAll(1, repeat(2*fullRequests+1, func(seq Seq) Command { return acquire(seq, ownKeys(seq)...) }))
	entries := [][]Event{g.send(1, CloseSession{}), g.control(g.expire(1, time.Hour)), g.control(g.expire(1, time.Hour))}
	require.Equal(t, []int{fullRequests, fullRequests, 1}, countsOf[Ended](entries))
}

// The state that a replica loads between two entries must continue like the one in memory.
func withAndWithoutRestart(t *testing.T, test func(t *testing.T, g *group, maybeRestart func())) {
	t.Run("running", func(t *testing.T) { test(t, newGroup(t), func() {}) })
	t.Run("restarted", func(t *testing.T) {
		g := newGroup(t)
		test(t, g, g.restart)
	})
}

func TestWork_DefersGrants(t *testing.T) {
	withAndWithoutRestart(t, func(t *testing.T, g *group, maybeRestart func()) {
		keys := ownKeys(0)
		g.send(1, acquire(1, keys...), acquire(2, "other"))
		g.sendAll(2, repeat(fullRequests+resumedRequests+1, func(seq Seq) Command { return waitToRead(seq, keys...) }))
		g.send(3, waitFor(1, "other"))
		first := g.send(1, Release{Seq: 1})
		maybeRestart()

		rejected := g.send(3, inMode(acquire(2, keys[1]), Shared, Options{}))
		require.Len(t, only[CommandRejected](rejected), 1, "a request passed the deferred readers")
		require.Len(t, only[Granted](g.send(1, Release{Seq: 2})), 1, "another key waited for the deferred readers")
		require.Empty(t, only[Contended](g.send(3, waitToRead(3, keys[1]))), "a later reader contended with the granted ones")

		entries := append([][]Event{first}, g.resumeAll()...)
		require.Equal(t, []int{fullRequests, resumedRequests, 2}, countsOf[Granted](entries))
		require.Empty(t, only[Contended](slices.Concat(entries...)), "readers do not contend with each other")
		require.NoError(t, g.m.Check())
	})
}

// The holders are notified although the deferred waiter ahead of the writer is never granted.
func TestWork_NotifiesAfterDeferredGrantIsCanceled(t *testing.T) {
	g := newGroup(t)
	g.m.maxEntryKeys = 1
	g.send(1, acquire(1, "b"))
	g.send(2, waitToRead(1, "b"))
	g.send(2, waitToRead(2, "a", "b"))
	g.send(3, waitFor(1, "b"))
	g.send(1, Release{Seq: 1})
	g.send(2, Cancel{Seq: 2})
	require.Equal(t, []Contended{{leaseID(2, 1)}}, only[Contended](slices.Concat(g.resumeAll()...)))
}

func TestWork_DefersNotifications(t *testing.T) {
	withAndWithoutRestart(t, func(t *testing.T, g *group, maybeRestart func()) {
		keys := ownKeys(0)
		g.sendAll(1, repeat(fullRequests+resumedRequests+1, func(seq Seq) Command { return waitToRead(seq, keys...) }))
		first := g.send(2, waitFor(1, keys...))
		maybeRestart()
		entries := append([][]Event{first}, g.resumeAll()...)
		require.Equal(t, []int{fullRequests, resumedRequests, 1}, countsOf[Contended](entries))
		require.NoError(t, g.m.Check())
	})
}

// With a tiny limit, most entries leave work behind. A replica that restarts often must still agree
// with one that does not, and no work may be forgotten.
func TestWork_DeterministicAcrossRestarts(t *testing.T) {
	first := newSeed()
	t.Logf("first seed %d", first)
	for i := range testutil.ByTier[int64](3, 30, 300) {
		seed := first + i
		gen := newGenerator(seed)
		gen.largeBatch = false
		bootstrap := testBootstrap
		bootstrap.MaxEntryKeys = 1 + gen.rng.Intn(3)
		running := &group{t, New(bootstrap)}
		restarted := &group{t, New(bootstrap)}
		for range 400 {
			b := gen.next(running.m)
			if deferred := slices.Collect(running.m.DeferredKeys("")); len(deferred) > 0 && gen.rng.Intn(3) == 0 {
				b = Batch{Commands: []Command{Resume{deferred[gen.rng.Intn(len(deferred))]}}}
			}
			require.Equal(t, running.apply(b), restarted.apply(b), "seed %d", seed)
			require.NoError(t, running.m.Check(), "seed %d", seed)
			var err error
			restarted.m, err = Load(bootstrap, restarted.m.Snapshot())
			require.NoError(t, err, "seed %d", seed)
		}
		running.resumeAll()
		require.NoError(t, running.m.Check(), "seed %d", seed)
	}
}

func TestWork_LimitsRequestsOfSession(t *testing.T) {
	skipIfCheckingInvariants(t)
	const limit = MaxSessionRequests
	g := newGroup(t)
	g.sendAll(1, repeat(limit, func(seq Seq) Command { return waitFor(seq, "k") }))
	g.restart()
	events := g.send(1, acquire(limit+1, "a"), Cancel{Seq: limit}, acquire(limit+2, "a"))
	rejected := only[CommandRejected](events)
	require.Len(t, rejected, 1)
	require.Equal(t, Seq(limit+1), rejected[0].Seq)
	require.Equal(t, RejectedSessionFull, rejected[0].Reason)
	require.Equal(t, limit, g.m.RequestCount(owner(1)))
	require.IsType(t, Granted{}, g.send(2, acquire(1, "b"))[0], "another session")
}

func TestWork_LimitsRequestsOfKey(t *testing.T) {
	skipIfCheckingInvariants(t)
	g := newGroup(t)
	read := func(seq Seq) Command { return waitToRead(seq, "k") }
	g.sendAll(1, repeat(MaxKeyRequests/2, read))
	g.sendAll(2, repeat(MaxKeyRequests/2-1, read))
	rejected := only[CommandRejected](g.send(3, waitToRead(1, "k"), waitToRead(2, "k"), waitFor(3, "k")))
	require.Len(t, rejected, 2)
	for _, e := range rejected {
		require.Equal(t, RejectedQueueFull, e.Reason)
	}
}

func TestTable_DoesNotRebuildWhileLarge(t *testing.T) {
	var keys table[int, int]
	for i := range maxTableShrink + 2 {
		keys.put(i, i)
	}
	keys.peak = 1_000_000
	keys.remove(0)
	require.Equal(t, 1_000_000, keys.peak)
	keys.remove(1)
	require.Equal(t, maxTableShrink, keys.peak)
}

// One client queues thousands of requests with many keys each. No query may cost their product.
func TestQueries_BoundedForLongQueues(t *testing.T) {
	skipIfCheckingInvariants(t)
	waiters := testutil.ByTier(2000, 30_000, 30_000)
	g := newGroup(t)
	keys := ownKeys(0)
	request := waitFor(0, keys...)
	g.send(1, acquire(1, keys...))
	g.sendAll(2, repeat(waiters, func(seq Seq) Command {
		request.Seq = seq
		return request
	}))

	t.Run("KeySummary", func(t *testing.T) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		summary, _ := g.m.KeySummary(keys[0], waiters)
		runtime.ReadMemStats(&after)
		const bytesPerWaiter = 256
		require.Less(t, int(after.TotalAlloc-before.TotalAlloc), bytesPerWaiter*len(summary.Queue))
		require.Equal(t, waiters, summary.Waiters)
	})
	t.Run("Position", func(t *testing.T) {
		for _, want := range []int{waiters / 2, waiters} {
			position, _ := g.m.Position(leaseID(2, Seq(want)))
			require.Equal(t, want, position)
		}
	})
	t.Run("Position stops counting", func(t *testing.T) {
		// Only the last key has another waiter ahead, and the count does not get that far.
		last := keys[MaxClaims-1]
		g.send(3, waitFor(1, last), waitFor(2, keys...), waitFor(3, keys...))
		position, _ := g.m.Position(leaseID(3, 2))
		require.Equal(t, waiters+1, position)
	})
}

func TestKeySummary_LimitsWaiters(t *testing.T) {
	skipIfCheckingInvariants(t)
	g := newGroup(t)
	g.sendAll(1, repeat(MaxListedWaiters+2, func(seq Seq) Command { return waitFor(seq, "k") }))
	summary, _ := g.m.KeySummary("k", 2*MaxListedWaiters)
	require.Len(t, summary.Queue, MaxListedWaiters)
	summary, _ = g.m.KeySummary("k", -1)
	require.Empty(t, summary.Queue)
}

func TestWaitQueues_LimitsKeys(t *testing.T) {
	g := newGroup(t)
	g.send(1, acquire(1, ownKeys(1)...), acquire(2, "k"))
	g.send(2, waitFor(1, "k"))
	ids := slices.Repeat([]OwnedLease{{leaseID(1, 1), owner(1)}}, maxWaitKeys/2/MaxClaims)
	ids = append(ids, OwnedLease{leaseID(1, 2), owner(1)})
	require.Len(t, g.m.WaitQueues(ids[1:]), 1)
	require.Empty(t, g.m.WaitQueues(ids))
}

// A faulty session reuses a seq, so that its delays have the same ID.
func TestDelays_WithSameID(t *testing.T) {
	g := newGroup(t)
	for _, key := range []string{"a", "b", "c", "d"} {
		g.send(1, inMode(acquire(1, key), Exclusive, Options{MinHold: time.Hour}), Release{Seq: 1})
	}
	timers := g.m.Timers()
	g.control(timers[1].Command(0), timers[3].Command(0))
	for _, want := range [][]string{{"a"}, nil} {
		g.send(1, Cancel{Seq: 1})
		require.Equal(t, want, slices.Collect(g.m.Keys("")))
		require.NoError(t, g.m.Check())
	}
}
