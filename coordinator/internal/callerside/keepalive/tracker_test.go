package keepalive

import (
	"flag"
	"math/rand"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

var replay = flag.Int64("seed", 0, "seed for randomized tests; 0 picks a new one")

func at(d time.Duration) clock.Instant { return clock.Instant(d) }

// G3: a lease expires locally, without any message, before a leader can expire
// it, even if both clocks drift by 5%.
func TestTracker_ExpiresBeforeLeader(t *testing.T) {
	for _, ttl := range []time.Duration{time.Nanosecond, 4 * time.Second, 15 * time.Second, 24 * time.Hour} {
		t.Run(ttl.String(), func(t *testing.T) {
			k := New()
			k.Sent(at(time.Hour))
			k.Renewed(at(time.Hour))
			k.Hold(1, ttl, 0, 0)
			end := at(time.Hour).Add(Validity(ttl))
			require.Empty(t, k.PopExpired(end-1))
			require.Equal(t, []Expired{{1, TTLPassed}}, k.PopExpired(end))

			// Real durations for a slow holder clock and a fast replica clock.
			holder := float64(Validity(ttl)) / 0.95
			replica := float64(ttl) / 1.05
			if ttl > time.Nanosecond {
				require.Less(t, holder, replica)
			}
		})
	}
}

func TestValidity(t *testing.T) {
	require.Equal(t, 9*time.Second, Validity(10*time.Second))
	require.Equal(t, 13500*time.Millisecond, Validity(15*time.Second))
	require.Equal(t, time.Duration(0), Validity(0))
	require.Positive(t, Validity(24*time.Hour))
}

func TestNext_MaxInterval(t *testing.T) {
	for _, ttl := range []time.Duration{1600 * time.Millisecond, 4 * time.Second, 16 * time.Second, time.Hour} {
		k := New()
		k.Hold(1, ttl, 0, 0)
		k.Sent(0)
		k.Renewed(0)
		next, ok := k.Next(0)
		require.True(t, ok)
		require.Equal(t, at(min(ttl/16, time.Second)), next)
	}
}

// A renewal must not read per-lease state, so a copy of the Tracker without that
// state must give the same results.
func TestTracker_RenewalCostIsConstant(t *testing.T) {
	entries := testutil.ByTier(200_000, 200_000, 1_000_000)
	before := testutil.HeapBytes()
	k := New()
	for seq := range statemachine.Seq(entries) {
		maxHold := time.Duration(0)
		if seq%2 == 0 {
			maxHold = time.Hour
		}
		k.Hold(seq+1, 10*time.Second, maxHold, at(time.Duration(seq)))
	}
	require.Len(t, k.ttls, 1, "one entry for each distinct TTL")
	require.Len(t, k.timeouts, 2)
	bare := *k
	bare.byTTL, bare.maxHolds, bare.deadlines = nil, nil, newDeadlines()
	first, _ := k.deadlines.Min()
	bare.deadlines.ReplaceOrInsert(first)

	now := clock.Instant(0)
	renew := func(k *Tracker) (renewAt, next clock.Instant) {
		k.Sent(now)
		k.Renewed(now)
		renewAt, ok := k.RenewAt()
		require.True(t, ok)
		next, ok = k.Next(now)
		require.True(t, ok)
		return renewAt, next
	}
	for range 10 {
		renewAt, next := renew(k)
		bareRenewAt, bareNext := renew(&bare)
		require.Equal(t, bareRenewAt, renewAt)
		require.Equal(t, bareNext, next)
		require.Empty(t, k.PopExpired(now))
		require.Empty(t, bare.PopExpired(now))
		now = renewAt
	}
	require.Zero(t, testing.AllocsPerRun(10, func() { renew(k); k.PopExpired(now) }))

	// Expiring all leases must free their memory.
	bare = Tracker{}
	require.Len(t, k.PopExpired(now.Add(10*time.Second)), entries)
	require.Zero(t, k.ShortestTimeout())
	require.Empty(t, k.byTTL)
	require.Empty(t, k.timeouts)
	require.Less(t, testutil.HeapBytes()-before, int64(1<<20), "retained heap bytes")
	runtime.KeepAlive(k)
}

// model is a naive reference implementation of Tracker.
type model struct {
	entries    map[statemachine.Seq]modelEntry
	renewedAt  clock.Instant
	hasRenewed bool
}

type modelEntry struct {
	ttl, maxHold time.Duration
	held         bool
	send         clock.Instant
}

func (n *model) popExpired(now clock.Instant) (expired []Expired) {
	for seq, e := range n.entries {
		switch {
		case n.hasRenewed && now >= n.renewedAt.Add(e.ttl*9/10):
			expired = append(expired, Expired{seq, TTLPassed})
		case e.held && e.maxHold > 0 && now >= e.send.Add(e.maxHold*9/10):
			expired = append(expired, Expired{seq, MaxHoldPassed})
		default:
			continue
		}
		delete(n.entries, seq)
	}
	slices.SortFunc(expired, func(a, b Expired) int { return int(a.Seq) - int(b.Seq) })
	return expired
}

func (n *model) shortestTimeout() (shortest time.Duration) {
	for _, e := range n.entries {
		for _, d := range []time.Duration{e.ttl, e.maxHold} {
			if d > 0 && (shortest == 0 || d < shortest) {
				shortest = d
			}
		}
	}
	return shortest
}

// nextEnd returns the earliest deadline, assuming no further renewal.
func (n *model) nextEnd() (end clock.Instant, ok bool) {
	for _, e := range n.entries {
		if n.hasRenewed && (!ok || n.renewedAt.Add(e.ttl*9/10) < end) {
			end, ok = n.renewedAt.Add(e.ttl*9/10), true
		}
		if e.held && e.maxHold > 0 && (!ok || e.send.Add(e.maxHold*9/10) < end) {
			end, ok = e.send.Add(e.maxHold*9/10), true
		}
	}
	return end, ok
}

func TestTracker_MatchesModel(t *testing.T) {
	seed := *replay
	if seed == 0 {
		seed = time.Now().UnixNano()
	}
	t.Logf("replay with: go test ./coordinator/internal/callerside/keepalive -run %s -seed %d", t.Name(), seed)
	random := rand.New(rand.NewSource(seed))
	durations := []time.Duration{4 * time.Second, 10 * time.Second, 30 * time.Second}
	for range 200 {
		k, n := New(), &model{entries: map[statemachine.Seq]modelEntry{}}
		now := clock.Instant(0)
		for range 100 {
			now = now.Add(time.Duration(random.Int63n(int64(2 * time.Second))))
			require.Equal(t, n.popExpired(now), k.PopExpired(now))
			seq := statemachine.Seq(1 + random.Intn(8))
			e := modelEntry{ttl: durations[random.Intn(3)], send: now - clock.Instant(random.Int63n(int64(time.Second)))}
			if random.Intn(2) == 0 {
				e.maxHold = durations[random.Intn(3)]
			}
			switch random.Intn(5) {
			case 0:
				send := now - clock.Instant(random.Int63n(int64(6*time.Second)))
				k.Renewed(send)
				if !n.hasRenewed || send > n.renewedAt {
					n.renewedAt, n.hasRenewed = send, true
				}
			case 1:
				e.held = true
				k.Drop(seq, n.entries[seq].ttl)
				k.Hold(seq, e.ttl, e.maxHold, e.send)
				n.entries[seq] = e
			case 2:
				k.Drop(seq, n.entries[seq].ttl)
				k.Wait(seq, e.ttl, e.maxHold)
				n.entries[seq] = e
			case 3:
				k.Drop(seq, n.entries[seq].ttl)
				delete(n.entries, seq)
			case 4:
				maxHoldPassed := e.maxHold > 0 && now >= e.send.Add(e.maxHold*9/10)
				usable := n.hasRenewed && now < n.renewedAt.Add(e.ttl*9/10) && !maxHoldPassed
				require.Equal(t, usable, k.Usable(now, e.ttl, e.maxHold, e.send))
			}
			require.Equal(t, n.shortestTimeout(), k.ShortestTimeout())
			next, tracked := k.Next(now)
			require.Equal(t, len(n.entries) > 0, tracked)
			if end, ok := n.nextEnd(); ok {
				require.LessOrEqual(t, next, end, "Next is after the earliest deadline")
			}
			if tracked {
				require.LessOrEqual(t, next, now.Add(min(k.ShortestTimeout()/16, MaxSleep)))
			}
		}
	}
}

// BenchmarkLease adds and drops one lease in a large Tracker.
func BenchmarkLease(b *testing.B) {
	for name, maxHold := range map[string]time.Duration{"plain": 0, "max-hold": time.Hour} {
		b.Run(name, func(b *testing.B) {
			k := trackerWithLeases(100_000, maxHold)
			b.ReportAllocs()
			b.ResetTimer()
			for n := range b.N {
				seq := statemachine.Seq(1_000_000 + n)
				k.Hold(seq, time.Minute, maxHold, clock.Instant(n))
				k.Drop(seq, time.Minute)
			}
		})
	}
}

// BenchmarkRenewal measures the Tracker calls of one renewal cycle.
func BenchmarkRenewal(b *testing.B) {
	k := trackerWithLeases(100_000, 0)
	b.ReportAllocs()
	b.ResetTimer()
	for n := range b.N {
		now := clock.Instant(n)
		k.Sent(now)
		k.Renewed(now)
		k.PopExpired(now)
		k.RenewAt()
		k.Next(now)
	}
}

// BenchmarkHeap measures the memory per lease.
func BenchmarkHeap(b *testing.B) {
	const leases = 100_000
	for name, maxHold := range map[string]time.Duration{"plain": 0, "max-hold": time.Hour} {
		b.Run(name, func(b *testing.B) {
			for range b.N {
				before := testutil.HeapBytes()
				k := trackerWithLeases(leases, maxHold)
				b.ReportMetric(float64(testutil.HeapBytes()-before)/leases, "B/lease")
				runtime.KeepAlive(k)
			}
		})
	}
}

func trackerWithLeases(leases int, maxHold time.Duration) *Tracker {
	k := New()
	k.Renewed(0)
	for seq := range statemachine.Seq(leases) {
		k.Hold(seq+1, time.Minute, maxHold, clock.Instant(seq))
	}
	return k
}
