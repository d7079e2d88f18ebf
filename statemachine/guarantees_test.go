package statemachine

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// These tests use events and queries to check the guarantees that apply to the
// state machine. The labels G1 to G11 refer to docs/reference/guarantees.md.

// runRandomLog applies a random log and calls check after each entry.
func runRandomLog(t *testing.T, entries int, check func(m *Machine, b Batch, events []Event)) {
	seed := newSeed()
	t.Logf("seed %d", seed)
	c := newGenerator(seed)
	c.largeBatch = false
	m := New(testBootstrap)
	for i := range entries {
		b := c.next(m)
		check(m, b, m.Apply(Index(i+1), b))
		if t.Failed() {
			t.Fatalf("seed %d: index %d", seed, i+1)
		}
	}
}

// arrivals maps an ID to the accepted Acquire commands in one batch, in order.
// There can be several, because a batch may reuse a seq after its request ends.
type arrivals map[LeaseID][]Acquire

func arrived(b Batch, events []Event) arrivals {
	rejected := make(map[int]bool)
	for _, r := range only[CommandRejected](events) {
		rejected[r.Ordinal] = true
	}
	all := make(arrivals)
	for i, c := range b.Commands {
		if a, ok := c.(Acquire); ok && !rejected[i] {
			id := leaseID(b.Session, a.Seq)
			all[id] = append(all[id], a)
		}
	}
	return all
}

// take removes and returns the first Acquire with the given ID.
func (a arrivals) take(id LeaseID) Acquire {
	first := a[id][0]
	a[id] = a[id][1:]
	return first
}

// history maps each live request to its Acquire command.
type history map[LeaseID]Acquire

// observe updates h and returns the Acquire that e refers to. requests must come
// from the same log entry as e.
func (h history) observe(requests arrivals, e Event) Acquire {
	var id LeaseID
	switch e := e.(type) {
	case Queued:
		id = e.Lease
	case Granted:
		id = e.Lease
	case Ended:
		defer delete(h, e.Lease)
		return h[e.Lease]
	default:
		return Acquire{}
	}
	if _, known := h[id]; !known {
		h[id] = requests.take(id)
	}
	return h[id]
}

// G1: a key has one writer, only readers, or permits within the capacity of its newest holder.
func TestMachine_MutualExclusion(t *testing.T) {
	holder := make(map[string][]LeaseID)
	live := make(history)
	grants := 0
	runRandomLog(t, 3000, func(_ *Machine, b Batch, events []Event) {
		requests := arrived(b, events)
		for _, e := range events {
			a := live.observe(requests, e)
			switch e := e.(type) {
			case Granted:
				for _, c := range a.Claims {
					permits := a.Permits
					for _, other := range holder[c.Key] {
						permits += live[other].Permits
						if c.Mode == Exclusive || !slices.Contains(live[other].Claims, c) || permits > a.Capacity {
							t.Errorf("%v is granted %q, which %v holds", e.Lease, c.Key, other)
						}
					}
					holder[c.Key] = append(holder[c.Key], e.Lease)
					grants++
				}
			case Ended:
				for _, c := range a.Claims {
					holder[c.Key] = slices.DeleteFunc(holder[c.Key], func(id LeaseID) bool { return id == e.Lease })
				}
			}
		}
	})
	require.NotZero(t, grants)
}

// G2: the tokens of a key increase.
func TestMachine_MonotonicTokens(t *testing.T) {
	t.Run("random log", func(t *testing.T) {
		last := make(map[string]token.Token)
		live := make(history)
		runRandomLog(t, 2000, func(_ *Machine, b Batch, events []Event) {
			requests := arrived(b, events)
			for _, e := range events {
				a := live.observe(requests, e)
				g, ok := e.(Granted)
				if !ok {
					continue
				}
				for _, c := range a.Claims {
					if g.Token <= last[c.Key] {
						t.Errorf("token %d for %q, after token %d", g.Token, c.Key, last[c.Key])
					}
					last[c.Key] = g.Token
				}
			}
		})
		require.NotEmpty(t, last)
	})
	t.Run("after reloading an empty group", func(t *testing.T) {
		g := newGroup(t)
		first := g.send(1, acquire(1, "k"), Release{Seq: 1})[0].(Granted).Token
		g.restart()
		require.Equal(t, Stats{Sessions: members}, g.m.Stats())
		require.Greater(t, g.send(1, acquire(2, "k"))[0].(Granted).Token, first)
	})
	t.Run("above the bootstrap counter", func(t *testing.T) {
		require.EqualValues(t, 42, newGroupWithCounter(t, 41).send(1, acquire(1, "k"))[0].(Granted).Token)
	})
}

// G4: wall clocks affect no outcome.
func TestMachine_IgnoresWallClock(t *testing.T) {
	seed := newSeed()
	t.Logf("seed %d", seed)
	c := newGenerator(seed)
	c.largeBatch = false
	m, jumping := New(testBootstrap), New(testBootstrap)
	for i := range 800 {
		b := c.next(m)
		events := m.Apply(Index(i+1), b)
		b.WallTime = c.rng.Int63() - c.rng.Int63()
		other := jumping.Apply(Index(i+1), b)
		require.Len(t, other, len(events))
		for n := range events {
			require.IsType(t, events[n], other[n])
			if g, ok := events[n].(Granted); ok {
				require.Equal(t, g, other[n])
			}
		}
	}
	require.Equal(t, m.Stats(), jumping.Stats())
}

// G7: a request is never granted ahead of an earlier waiter for the same key.
func TestMachine_FIFO(t *testing.T) {
	var queue []LeaseID // waiters in arrival order
	live := make(history)
	fromQueue := 0
	runRandomLog(t, 3000, func(m *Machine, b Batch, events []Event) {
		requests := arrived(b, events)
		for _, e := range events {
			a := live.observe(requests, e)
			switch e := e.(type) {
			case Queued:
				queue = append(queue, e.Lease)
			case Granted:
				if slices.Contains(queue, e.Lease) {
					fromQueue++
				}
				for _, ahead := range queue {
					if ahead == e.Lease {
						break
					}
					for _, c := range a.Claims {
						if slices.ContainsFunc(live[ahead].Claims, func(o Claim) bool { return o.Key == c.Key }) {
							t.Errorf("%v overtakes %v on %q", e.Lease, ahead, c.Key)
						}
					}
				}
				queue = slices.DeleteFunc(queue, func(id LeaseID) bool { return id == e.Lease })
			case Ended:
				queue = slices.DeleteFunc(queue, func(id LeaseID) bool { return id == e.Lease })
			}
		}
	})
	require.NotZero(t, fromQueue)
}

// G7: the entry that frees a key also grants it to the next waiter.
func TestMachine_GrantsNextWaiterInSameEntry(t *testing.T) {
	for name, end := range map[string]func(g *group) []Event{
		"release":  func(g *group) []Event { return g.send(1, Release{Seq: 1}) },
		"cancel":   func(g *group) []Event { return g.send(1, Cancel{Seq: 1}) },
		"expire":   func(g *group) []Event { return g.control(g.expire(1, time.Hour)) },
		"max hold": func(g *group) []Event { return g.control(ExpireMaxHold{Lease: leaseID(1, 1)}) },
		"close":    func(g *group) []Event { return g.send(1, CloseSession{}) },
	} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t)
			a := acquire(1, "k")
			a.MaxHold = time.Minute
			g.send(1, a)
			g.send(2, waitFor(1, "k"))
			g.send(3, waitFor(1, "k"))
			events := end(g)
			require.Equal(t, leaseID(1, 1), events[0].(Ended).Lease)
			require.Equal(t, []Granted{{leaseID(2, 1), 2, 1}}, only[Granted](events))
		})
	}
}

// G8: overlapping multi-key requests are all granted if every holder releases.
func TestMultiKey_NoDeadlock(t *testing.T) {
	seed := newSeed()
	t.Logf("seed %d", seed)
	rng := newGenerator(seed).rng
	keys := manyKeys(6)
	for round := range 200 {
		g := newGroup(t)
		var held, served []LeaseID
		take := func(events []Event) {
			for _, e := range only[Granted](events) {
				held = append(held, e.Lease)
				served = append(served, e.Lease)
			}
		}
		const requests = 30
		for seq := Seq(1); seq <= requests; seq++ {
			picked := slices.Clone(keys)
			rng.Shuffle(len(picked), func(i, j int) { picked[i], picked[j] = picked[j], picked[i] })
			picked = picked[:1+rng.Intn(4)]
			slices.Sort(picked)
			a := waitFor(seq, picked...)
			a.Claims[rng.Intn(len(picked))].Mode += Mode(rng.Intn(2)) // Exclusive or Shared
			take(g.send(SessionID(1+rng.Intn(3)), a))
		}
		for len(held) > 0 {
			n := rng.Intn(len(held))
			id := held[n]
			held = slices.Delete(held, n, n+1)
			take(g.send(id.Session, Release{Seq: id.Seq}))
		}
		require.Len(t, served, requests, "seed %d, round %d", seed, round)
		require.Equal(t, Stats{Sessions: members}, g.m.Stats())
	}
}

// G8: a request holds either all of its keys or none.
func TestMultiKey_Atomic(t *testing.T) {
	runRandomLog(t, 1500, func(m *Machine, _ Batch, _ []Event) {
		for _, s := range m.ActiveSessions() {
			for _, r := range m.SessionState(s.Owner).Requests {
				l, _ := m.Lease(leaseID(s.ID, r.Seq))
				for _, c := range l.Claims {
					if v, _ := m.KeySummary(c.Key, 0); !slices.ContainsFunc(v.Holders, func(h Holder) bool { return h.Token == l.Token }) {
						t.Errorf("%v does not hold %q", l.ID, c.Key)
					}
				}
				w, _ := m.Waiter(leaseID(s.ID, r.Seq))
				for _, c := range w.Claims {
					v, inUse := m.KeySummary(c.Key, math.MaxInt)
					if !inUse || slices.ContainsFunc(v.Holders, func(h Holder) bool { return h.Token == w.Token }) ||
						!slices.ContainsFunc(v.Queue, func(o Waiter) bool { return o.ID == w.ID }) {
						t.Errorf("%v is not queued for %q", w.ID, c.Key)
					}
				}
			}
		}
	})
}

// G9: reapplying a batch, immediately or later, changes only the applied index.
func TestMachine_AtMostOnce(t *testing.T) {
	var sent []Batch
	repeated := 0
	seed := newSeed()
	t.Logf("seed %d", seed)
	c := newGenerator(seed)
	c.largeBatch = false
	m := New(testBootstrap)
	for range testutil.ByTier(300, 600, 600) {
		b := c.next(m)
		m.Apply(m.Meta().Applied+1, b)
		if b.Session != 0 {
			sent = append(sent, b)
		}
		if len(sent) == 0 {
			continue
		}
		for _, again := range []Batch{sent[len(sent)-1], sent[c.rng.Intn(len(sent))]} {
			before := withoutIndex(m)
			events := m.Apply(m.Meta().Applied+1, again)
			require.Empty(t, events, "seed %d: %+v", seed, again)
			require.Equal(t, before, withoutIndex(m), "seed %d: %+v", seed, again)
			repeated++
		}
	}
	require.NotZero(t, repeated)
}

// withoutIndex returns the snapshot of m with the applied index zeroed.
func withoutIndex(m *Machine) snapshotValues {
	v := valuesOf(m.Snapshot())
	v.header.Applied = 0
	return v
}

// G11: queue length is bounded.
func TestAcquire_MaxWaiters(t *testing.T) {
	g := newGroup(t)
	g.send(1, acquire(1, "k"))
	for seq := Seq(1); seq <= 100; seq++ {
		a := waitFor(seq, "k")
		a.MaxWaiters = 7
		e := g.send(2, a)[0]
		if seq <= 7 {
			require.Equal(t, leaseID(2, seq), e.(Queued).Lease)
		} else {
			require.Equal(t, RejectedQueueFull, e.(CommandRejected).Reason)
		}
	}
	require.Equal(t, Stats{Sessions: members, Leases: 1, Waiters: 7, Keys: 1, LongestQueue: 7}, g.m.Stats())
}

// G11: the work per log entry is bounded.
func TestMachine_MaxExpiriesPerEntry(t *testing.T) {
	g := newGroup(t)
	const requests = 2*MaxExpiriesPerEntry + 17
	var commands []Command
	for i, key := range manyKeys(requests) {
		commands = append(commands, acquire(Seq(i+1), key))
	}
	g.send(1, commands...)
	g.send(2, waitFor(1, manyKeys(1)...))
	t.Run("expire", func(t *testing.T) {
		m, err := Load(testBootstrap, g.m.Snapshot())
		require.NoError(t, err)
		expire := g.expire(1, time.Hour)
		next := Seq(1)
		for _, want := range []int{MaxExpiriesPerEntry, MaxExpiriesPerEntry, 17, 0} {
			ended := only[Ended](m.Apply(m.Meta().Applied+1, Batch{Commands: []Command{expire}}))
			require.Len(t, ended, want)
			for _, e := range ended {
				require.Equal(t, Ended{Lease: leaseID(1, next), Reason: EndExpired}, e)
				next++
			}
			require.NoError(t, m.Check())
		}
		require.Equal(t, Stats{Sessions: members, Leases: 1, Keys: 1}, m.Stats())
	})
	t.Run("close", func(t *testing.T) {
		require.Len(t, only[Ended](g.send(1, CloseSession{})), MaxExpiriesPerEntry)
		g.restart()
		require.True(t, g.m.SessionState(owner(1)).Closed)
		require.Empty(t, g.apply(g.batch(1)), "a closed session cannot be renewed")
		require.Empty(t, g.control(OpenSession{Owner: owner(1), Process: Process{Node: 1}, MaxSessions: 9}), "or reopened")

		expire := g.expire(1, time.Hour)
		require.Len(t, g.control(expire), MaxExpiriesPerEntry)
		require.Equal(t, []Event{Ended{Lease: leaseID(1, requests), Reason: EndClosed}, SessionDeleted{Session: 1}}, g.control(expire)[16:])
		require.Empty(t, g.control(expire))
		require.Equal(t, Stats{Sessions: members - 1, Leases: 1, Keys: 1}, g.m.Stats())
		require.NoError(t, g.m.Check())
	})
}

func TestExpireMaxHold_DeletesClosedSession(t *testing.T) {
	g := newGroup(t)
	const last = MaxExpiriesPerEntry + 1
	var commands []Command
	for seq := range Seq(last) {
		a := waitFor(seq+1, "k")
		a.MaxHold = time.Minute
		commands = append(commands, a)
	}
	g.send(1, append(commands, CloseSession{})...)
	id := leaseID(1, last)
	require.Equal(t, []Event{Ended{Lease: id, Reason: EndMaxHold}, TimerStopped{Timer{id, last, TimerMaxHold}}, SessionDeleted{Session: 1}}, g.control(ExpireMaxHold{Lease: id}))
}

// If an expiry takes several entries, one of the session's remaining waiters can
// be granted in between. The next Expire must end that lease.
func TestExpire_GrantBetweenEntries(t *testing.T) {
	g := newGroup(t)
	g.send(1, acquire(1, "k"))
	var commands []Command
	for seq := Seq(2); seq <= MaxExpiriesPerEntry+2; seq++ {
		commands = append(commands, waitFor(seq, "k"))
	}
	g.send(1, commands...)
	g.send(2, waitFor(1, "k"))
	expire := g.expire(1, time.Hour)
	events := g.control(expire)
	require.Len(t, only[Ended](events), MaxExpiriesPerEntry)
	require.Equal(t, leaseID(1, MaxExpiriesPerEntry+1), only[Granted](events)[0].Lease)
	require.IsType(t, Granted{}, events[MaxExpiriesPerEntry], "the grant must follow all Ended events")
	events = g.control(expire)
	require.Equal(t, []Event{
		Ended{Lease: leaseID(1, MaxExpiriesPerEntry+1), Reason: EndExpired},
		Ended{Lease: leaseID(1, MaxExpiriesPerEntry+2), Reason: EndExpired, Waiting: true},
		Granted{Lease: leaseID(2, 1), Token: MaxExpiriesPerEntry + 3, LastBatch: 1},
	}, events)
}
