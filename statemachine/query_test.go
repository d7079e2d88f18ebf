package statemachine

import (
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
		LastBatch: 1, Ticket: 1, RequestID: "r", Metadata: "m", Contended: true}
	wait := Waiter{ID: leaseID(2, 1), Process: Process{Node: 2}, Claims: claims("b", "x"), TTL: time.Second, MaxHold: time.Minute, Ticket: 3, Token: 3}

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
		require.Equal(t, Holder{Lease: lease.ID, Process: Process{Node: 1}, Key: "b", Token: 1, RequestID: "r", Metadata: "m", TTL: lease.TTL, Access: Access{Mode: Exclusive}}, h)
		for _, key := range []string{"x", "free"} {
			_, held = g.m.Holder(key)
			require.False(t, held, "%q is reserved or free", key)
		}
		require.Zero(t, testing.AllocsPerRun(100, func() { g.m.Holder("b") }))
	})
	t.Run("results are copies", func(t *testing.T) {
		w, _ := g.m.Waiter(leaseID(2, 1))
		w.Claims[0].Key = "changed"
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
			1: {Index: 7, Session: 1, LastBatch: 1, Requests: []RequestState{{5, 1, 1, true, nil}, {3, 2, 1, true, nil}}},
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
	t.Run("TTLs", func(t *testing.T) {
		require.Equal(t, []time.Duration{10 * time.Second}, ttlsOf(g.m, 1))
		require.Equal(t, []time.Duration{time.Second}, ttlsOf(g.m, 2))
		require.Empty(t, ttlsOf(g.m, 9))
	})
	t.Run("Session", func(t *testing.T) {
		_, ok := g.m.Session(9)
		require.False(t, ok)
		s, ok := g.m.Session(3)
		require.True(t, ok)
		require.Equal(t, Session{ID: 3, Owner: owner(3), Process: Process{Node: 3}, MaxSessions: members, LastBatch: 1, LastUsed: 6}, s)
	})
}

// ttlsOf returns the distinct TTLs of a session's requests, in increasing order.
func ttlsOf(m *Machine, id SessionID) (ttls []time.Duration) {
	for last := time.Duration(0); ; {
		_, next := m.SearchTTLs(id, func(ttl time.Duration) bool { return ttl > last })
		if next == 0 {
			return ttls
		}
		ttls = append(ttls, next)
		last = next
	}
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
	g.sendAll(client, fill)
	require.Len(t, ttlsOf(g.m, client), MaxClientTTLs)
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
	require.Empty(t, ttlsOf(g.m, 1))
	g.send(1, with(1, 3), with(2, 1), with(3, 3), with(4, 2))
	require.Equal(t, []time.Duration{1, 2, 3}, ttlsOf(g.m, 1))
	g.send(1, Release{Seq: 4})
	require.Equal(t, []time.Duration{1, 3}, ttlsOf(g.m, 1))
	g.send(1, Release{Seq: 1})
	require.Equal(t, []time.Duration{1, 3}, ttlsOf(g.m, 1))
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

func TestKeySummary(t *testing.T) {
	g := newGroup(t)
	a := acquire(5, "a", "b")
	a.RequestID, a.Metadata = "r", "m"
	g.send(1, a)
	g.send(2, waitFor(1, "b", "x"))
	g.send(3, waitFor(9, "b"), waitFor(2, "b"))
	holders := func(key string) []Holder {
		h, _ := g.m.Holder(key)
		return []Holder{h}
	}
	first, _ := g.m.Waiter(leaseID(2, 1))
	second, _ := g.m.Waiter(leaseID(3, 9))
	first.Claims, second.Claims = nil, nil
	first.Access.Mode, second.Access.Mode = Exclusive, Exclusive
	for key, want := range map[string]KeySummary{
		"a":    {Key: "a", Holders: holders("a")},
		"b":    {Key: "b", Holders: holders("b"), Waiters: 3, Queue: []Waiter{first, second}},
		"x":    {Key: "x", Waiters: 1, Queue: []Waiter{first}},
		"free": {},
	} {
		got, inUse := g.m.KeySummary(key, 2)
		require.Equal(t, want, got)
		require.Equal(t, key != "free", inUse)
	}
	require.Equal(t, []string{"a", "b", "x"}, slices.Collect(g.m.Keys("")))
}

func TestQueries_LimitResults(t *testing.T) {
	skipIfCheckingInvariants(t)
	g := newGroup(t)
	for seq := range Seq(MaxListedHolders + 2) {
		g.send(1, inMode(acquire(seq+1, "k"), Shared, Options{}))
	}
	for seq := range Seq(100) {
		g.send(2, inMode(waitFor(seq+1, "k"), Exclusive, Options{Holding: make([]LeaseRef, MaxHolding)}))
	}
	summary, _ := g.m.KeySummary("k", 1)
	require.Len(t, summary.Holders, MaxListedHolders)
	require.Equal(t, 2, summary.Unlisted)
	require.Equal(t, leaseID(2, 1), summary.Queue[0].ID)
	require.Len(t, g.m.WaitQueues([]OwnedLease{{leaseID(1, 1), owner(1)}})[0].Waiters, maxWaitItems/2/(1+MaxHolding))
}

func TestQueries_DelayIsNotARequest(t *testing.T) {
	g := newGroup(t)
	g.send(1, inMode(acquire(1, "k"), Exclusive, Options{MinHold: 1}), Release{Seq: 1}, waitFor(2, "k"))
	id, _ := g.m.FindRequest("k", 1, "")
	require.Equal(t, leaseID(1, 2), id)
	found, delay, _ := g.m.HasToken("k", 1)
	require.True(t, found && delay)
	found, delay, _ = g.m.HasToken("k", 2)
	require.True(t, found && !delay)
	require.Equal(t, Stats{Sessions: members, Waiters: 1, Delays: 1, Keys: 1, LongestQueue: 1}, g.m.Stats())
}

func TestWaitQueues(t *testing.T) {
	g := newGroup(t)
	permits := func(seq Seq, n uint32, keys ...string) Acquire {
		return inMode(waitFor(seq, keys...), Semaphore, Options{Permits: n, Capacity: 5})
	}
	nested := permits(3, 1, "s")
	nested.Holding, nested.Nested = []LeaseRef{{7, leaseID(8, 9)}}, true
	g.send(1, permits(1, 2, "idle", "s"), permits(2, 2, "s"), permits(3, 1, "s"))
	g.send(2, permits(1, 2, "s", "t"), permits(2, 4, "s"), nested)
	multiKey := Wait{ID: leaseID(2, 1), Process: Process{Node: 2}, Owner: owner(2), Room: 3, MultiKey: true}
	require.Equal(t, []WaitQueue{
		{Key: "s", Holders: []WaitHolder{{leaseID(1, 1), 2, owner(1)}, {leaseID(1, 3), 1, owner(1)}}, Waiters: []Wait{
			multiKey,
			// The unlisted request for four permits is ahead and limits the room.
			{ID: leaseID(2, 3), Process: Process{Node: 2}, Owner: owner(2), Room: 1, Holding: nested.Holding, Nested: true},
		}},
		{Key: "t", Waiters: []Wait{multiKey}},
	}, g.m.WaitQueues([]OwnedLease{
		{leaseID(1, 1), owner(1)},
		{leaseID(9, 9), owner(1)}, // unknown
		{leaseID(1, 2), owner(2)}, // of another owner
		{leaseID(1, 3), owner(1)},
		{leaseID(2, 1), owner(2)},
	}))
}

func TestKeys_FollowsChangesAndLoad(t *testing.T) {
	g := newGroup(t)
	g.send(1, acquire(1, "d"), acquire(2, "b"), acquire(3, "freed"), acquire(4, "handed over"))
	g.send(2, waitFor(1, "a", "b"), waitFor(2, "handed over"))
	g.send(1, Release{Seq: 3}, Release{Seq: 4})
	want := []string{"a", "b", "d", "handed over"}
	require.Equal(t, want, slices.Collect(g.m.Keys("")))
	require.Equal(t, want[1:], slices.Collect(g.m.Keys("b")))

	loaded, err := Load(testBootstrap, g.m.Snapshot())
	require.NoError(t, err)
	g.m = loaded
	require.Equal(t, want, slices.Collect(g.m.Keys("")))
	g.send(1, Release{Seq: 1}, acquire(5, "c"))
	require.Equal(t, []string{"c", "handed over"}, slices.Collect(g.m.Keys("b\x00")))
}

func TestShortKeySummary(t *testing.T) {
	const holders, limit = 5, 2
	for _, c := range []struct {
		delays Seq // the oldest holders
		want   []Seq
	}{
		{0, []Seq{1, 2}},
		{1, []Seq{1, 2}},
		{2, []Seq{1, 2, 3}},
		{3, []Seq{1, 2, 4}},
		{5, []Seq{1, 2}},
	} {
		g := newGroup(t)
		for seq := range Seq(holders) {
			g.send(1, inMode(acquire(seq+1, "k"), Shared, Options{MinHold: 1}))
		}
		for seq := range c.delays {
			g.send(1, Release{Seq: seq + 1})
		}
		summary, _ := g.m.ShortKeySummary("k", limit, 0)
		var got []Seq
		for _, h := range summary.Holders {
			got = append(got, h.Lease.Seq)
		}
		require.Equal(t, c.want, got, "%d delays", c.delays)
		require.Equal(t, holders-len(c.want), summary.Unlisted)
	}
}
