package statemachine

import (
	"fmt"
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestQueries(t *testing.T) {
	g := newGroup(t)
	a := acquire(5, "a", "b")
	a.MaxHold, a.RequestID, a.Metadata = time.Hour, "r", "m"
	g.send(1, a, acquire(3, "c"))
	w := waitFor(1, "b", "x")
	w.TTL, w.MaxHold = time.Second, time.Minute
	g.send(2, w)
	g.send(3, waitFor(9, "b"), waitFor(2, "a", "b", "c"), waitFor(1, "x"))
	idle := g.open(OpenSession{Owner: owner(7), Process: Process{Client: "app"}, MaxSessions: 1})
	lease := Lease{ID: leaseID(1, 5), Claims: claims("a", "b"), Token: 1, TTL: 10 * time.Second, MaxHold: time.Hour,
		LastBatch: 1, Ticket: 1, RequestID: "r", Metadata: "m"}
	wait := Waiter{ID: leaseID(2, 1), Process: Process{Node: 2}, Claims: claims("b", "x"), TTL: time.Second, MaxHold: time.Minute, Ticket: 3}

	t.Run("Lease and Waiter", func(t *testing.T) {
		got, ok := g.m.Lease(leaseID(1, 5))
		require.True(t, ok)
		require.Equal(t, lease, got)
		_, ok = g.m.Lease(leaseID(2, 1))
		require.False(t, ok)
		waiters, ok := g.m.Waiter(leaseID(2, 1))
		require.True(t, ok)
		require.Equal(t, wait, waiters)
		_, ok = g.m.Waiter(leaseID(1, 5))
		require.False(t, ok)
		for _, id := range []LeaseID{{}, leaseID(9, 5), leaseID(1, 6)} {
			_, ok = g.m.Lease(id)
			require.False(t, ok)
			_, ok = g.m.Waiter(id)
			require.False(t, ok)
			_, ok = g.m.Position(id)
			require.False(t, ok)
		}
	})
	t.Run("Holder", func(t *testing.T) {
		h, held := g.m.Holder("b")
		require.True(t, held)
		require.Equal(t, Holder{Lease: lease.ID, Process: Process{Node: 1}, Key: "b", Token: 1, RequestID: "r", Metadata: "m", TTL: lease.TTL}, h)
		for _, key := range []string{"x", "free"} {
			_, held = g.m.Holder(key)
			require.False(t, held, "%q is reserved or free", key)
		}
		require.Zero(t, testing.AllocsPerRun(100, func() { g.m.Holder("b") }))
	})
	t.Run("results are copies", func(t *testing.T) {
		v, _ := g.m.KeySummary("b", 1)
		v.Queue[0].Claims[0].Key = "changed"
		require.NoError(t, g.m.Check())
	})
	t.Run("Position", func(t *testing.T) {
		for id, want := range map[LeaseID]int{leaseID(2, 1): 1, leaseID(3, 9): 2, leaseID(3, 2): 3, leaseID(3, 1): 2} {
			got, ok := g.m.Position(id)
			require.True(t, ok)
			require.Equal(t, want, got, "%v", id)
		}
		_, ok := g.m.Position(leaseID(1, 5))
		require.False(t, ok)
	})
	t.Run("SessionState", func(t *testing.T) {
		for n, want := range map[uint64]SessionState{
			1: {Index: 7, Session: 1, LastBatch: 1, Requests: []RequestState{{5, 1, 1}, {3, 2, 1}}},
			3: {Index: 7, Session: 3, LastBatch: 1, Requests: []RequestState{{Seq: 9}, {Seq: 2}, {Seq: 1}}},
			7: {Index: 7, Session: idle},
			9: {Index: 7},
		} {
			require.Equal(t, want, g.m.SessionState(owner(n)))
		}
	})
	t.Run("ActiveSessions", func(t *testing.T) {
		var ids []SessionID
		for _, s := range g.m.ActiveSessions() {
			ids = append(ids, s.ID)
		}
		require.Equal(t, []SessionID{1, 2, 3}, ids)
	})
	t.Run("MaxHoldLeases", func(t *testing.T) {
		require.Equal(t, []Lease{lease}, slices.Collect(g.m.MaxHoldLeases()))
		for range g.m.MaxHoldLeases() {
			break
		}
	})
	t.Run("TTLs", func(t *testing.T) {
		require.Equal(t, []time.Duration{10 * time.Second}, g.m.TTLs(1))
		require.Equal(t, []time.Duration{time.Second}, g.m.TTLs(2))
		require.Empty(t, g.m.TTLs(9))
	})
	t.Run("Session", func(t *testing.T) {
		_, ok := g.m.Session(9)
		require.False(t, ok)
		s, ok := g.m.Session(3)
		require.True(t, ok)
		require.Equal(t, Session{ID: 3, Owner: owner(3), Process: Process{Node: 3}, LastBatch: 1, LastUsed: 6}, s)
	})
	t.Run("Records stops early", func(t *testing.T) {
		all := len(recordsOf(g.m))
		for n := 1; n <= all; n++ {
			seen := 0
			for range g.m.Records() {
				if seen++; seen == n {
					break
				}
			}
			require.Equal(t, n, seen)
		}
	})
}

func TestTTLs_LimitedForClients(t *testing.T) {
	g := newGroup(t)
	client := g.open(OpenSession{Owner: owner(99), Process: Process{Client: "app"}, MaxSessions: 1})
	with := func(seq Seq, ttl time.Duration) Acquire {
		a := waitFor(seq, "k")
		a.TTL = ttl
		return a
	}
	var fill []Command
	for i := 1; i <= MaxClientTTLs; i++ {
		fill = append(fill, with(Seq(i), time.Duration(i)))
	}
	require.Empty(t, only[CommandRejected](g.send(client, fill...)))
	rejected := only[CommandRejected](g.send(client, with(9001, time.Hour), with(9002, 1), Cancel{Seq: 2}, with(9003, time.Hour)))
	require.Len(t, rejected, 1)
	require.Equal(t, Seq(9001), rejected[0].Seq)
	require.Equal(t, RejectedQuota, rejected[0].Reason)
}

func TestTTLs_TracksRequests(t *testing.T) {
	g := newGroup(t)
	with := func(seq Seq, ttl time.Duration) Acquire {
		a := acquire(seq, manyKeys(int(seq))[seq-1])
		a.TTL = ttl
		return a
	}
	require.Empty(t, g.m.TTLs(1))
	g.send(1, with(1, 3), with(2, 1), with(3, 3), with(4, 2))
	require.Equal(t, []time.Duration{1, 2, 3}, g.m.TTLs(1))
	g.send(1, Release{Seq: 4})
	require.Equal(t, []time.Duration{1, 3}, g.m.TTLs(1))
	g.send(1, Release{Seq: 1})
	require.Equal(t, []time.Duration{1, 3}, g.m.TTLs(1))
}

func TestStats_LongestQueue(t *testing.T) {
	g := newGroup(t)
	longest := func() int { return g.m.Stats().LongestQueue }
	g.send(1, acquire(1, "a"), acquire(2, "b"))
	require.Zero(t, longest())
	g.send(2, waitFor(1, "a"), waitFor(2, "a"), waitFor(3, "b"))
	require.Equal(t, 2, longest())
	g.send(2, waitFor(4, "a", "b"), waitFor(5, "b"))
	require.Equal(t, 3, longest())
	g.send(2, Cancel{Seq: 1})
	require.Equal(t, 3, longest(), "b still has three waiters")
	g.send(2, Cancel{Seq: 5})
	require.Equal(t, 2, longest())
	g.send(2, Cancel{Seq: 2}, Cancel{Seq: 3}, Cancel{Seq: 4})
	require.Zero(t, longest())
	require.Equal(t, Stats{Sessions: members, Leases: 2, Keys: 2}, g.m.Stats())
}

func TestWalk_Summaries(t *testing.T) {
	g := newGroup(t)
	a := acquire(5, "a", "b")
	a.RequestID, a.Metadata = "r", "m"
	g.send(1, a)
	g.send(2, waitFor(1, "b", "x"))
	g.send(3, waitFor(9, "b"), waitFor(2, "b"))
	holder := func(key string) Holder {
		return Holder{Lease: leaseID(1, 5), Process: Process{Node: 1}, Key: key, Token: 1, RequestID: "r", Metadata: "m", TTL: 10 * time.Second}
	}
	first, _ := g.m.Waiter(leaseID(2, 1))
	second, _ := g.m.Waiter(leaseID(3, 9))
	want := map[string]KeySummary{
		"a": {Holder: holder("a"), Held: true},
		"b": {Holder: holder("b"), Held: true, Waiters: 3, Queue: []Waiter{first, second}},
		"x": {Holder: Holder{Key: "x"}, Waiters: 1, Queue: []Waiter{first}},
	}
	seen := map[string]KeySummary{}
	for summary := range g.m.Walk(2) {
		require.NotContains(t, seen, summary.Holder.Key)
		seen[summary.Holder.Key] = summary
		one, inUse := g.m.KeySummary(summary.Holder.Key, 2)
		require.True(t, inUse)
		require.Equal(t, summary, one)
	}
	require.Equal(t, want, seen)
	_, inUse := g.m.KeySummary("free", 2)
	require.False(t, inUse)
	for summary := range g.m.Walk(0) {
		require.Empty(t, summary.Queue)
	}
}

func TestWalk_MachineChangesDuringIteration(t *testing.T) {
	skipIfCheckingInvariants(t)
	const kept, released, added = 100, 4 * minTableShrink, 100
	g := newGroup(t)
	seq := Seq(0)
	take := func(name string, i int) {
		seq++
		g.send(1, acquire(seq, fmt.Sprintf("%s %d", name, i)))
	}
	for i := range kept {
		take("kept", i)
	}
	before := seq
	for i := range released {
		take("released", i)
	}
	next, stop := iter.Pull(g.m.Walk(0))
	defer stop()
	seen := map[string]bool{}
	for range 10 {
		summary, ok := next()
		require.True(t, ok)
		seen[summary.Holder.Key] = true
	}
	for i := range added {
		take("added", i)
	}
	peak := g.m.keys.peak
	for s := before + 1; s <= before+released; s++ {
		g.send(1, Release{Seq: s})
	}
	require.Less(t, g.m.keys.peak, peak, "table was not rebuilt")
	for summary, ok := next(); ok; summary, ok = next() {
		require.NotContains(t, seen, summary.Holder.Key, "visited twice")
		require.NotContains(t, summary.Holder.Key, "released")
		seen[summary.Holder.Key] = true
	}
	for i := range kept {
		require.Contains(t, seen, fmt.Sprintf("kept %d", i))
	}
}
