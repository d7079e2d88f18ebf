package protocol

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestTopK_ErrorBound(t *testing.T) {
	seed := testutil.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	s, model := newTopK(), map[string]int64{}
	var all int64
	for range 100_000 {
		// A few keys are frequent; most are rare.
		key := fmt.Sprint("rare ", rng.IntN(50_000))
		if rng.IntN(3) == 0 {
			key = fmt.Sprint("hot ", rng.IntN(20))
		}
		d := int64(rng.IntN(1000))
		s.add(key, d)
		model[key] += d
		all += d
	}
	require.Len(t, s.counters, topKCounters)
	require.Len(t, s.byKey, topKCounters)
	for key, c := range s.byKey {
		require.Equal(t, key, c.key)
		require.GreaterOrEqual(t, c.sum, s.counters[0].sum)
		require.LessOrEqual(t, c.sum-c.excess, model[key], key)
		require.GreaterOrEqual(t, c.sum, model[key], key)
		require.LessOrEqual(t, c.excess, all/topKCounters, key)
	}
	for key, sum := range model {
		if sum > all/topKCounters {
			require.Contains(t, s.byKey, key)
		}
	}
	for i := range 20 {
		require.Contains(t, s.byKey, fmt.Sprint("hot ", i))
	}
}

func TestTopK_ExactBelowCapacity(t *testing.T) {
	s := newTopK()
	for i := range topKCounters {
		for range i {
			s.add(fmt.Sprint(i), 1)
		}
	}
	for i := 1; i < topKCounters; i++ {
		c := s.byKey[fmt.Sprint(i)]
		require.Equal(t, int64(i), c.sum)
		require.Zero(t, c.excess)
	}
}

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func TestHotKeyTracker_Expiry(t *testing.T) {
	h := NewHotKeyTracker()
	h.Add(start, "a", 2, true)
	h.Add(start, "b", 1, true)
	at := func(after time.Duration) (keys []string) {
		for _, k := range Hottest(h.Keys(start.Add(after)), 10) {
			keys = append(keys, fmt.Sprintf("%s %v", k.Name, k.Weight))
		}
		return keys
	}
	require.Equal(t, []string{"a 2", "b 1"}, at(0))
	require.Equal(t, []string{"a 2"}, at(0)[:len(Hottest(h.Keys(start), 1))])
	h.Add(start.Add(HotKeyPeriod), "b", 4, true)
	require.Equal(t, []string{"b 5", "a 2"}, at(HotKeyPeriod))
	require.Equal(t, []string{"b 4"}, at(2*HotKeyPeriod))
	require.Empty(t, at(4*HotKeyPeriod))
	h.Add(start.Add(4*HotKeyPeriod), "c", 1, true)
	h.Add(start, "d", 1, true) // the wall clock went back
	require.Equal(t, []string{"d 1"}, at(0))
}

func TestHotKeyTracker_NeverOverestimates(t *testing.T) {
	h := NewHotKeyTracker()
	for i := range 10 * topKCounters {
		h.Add(start, fmt.Sprint(i), 1, true)
	}
	require.EqualValues(t, 1, Hottest(h.Keys(start), 1)[0].Weight)
	require.EqualValues(t, 1, Hottest(h.Keys(start), 1)[0].Busy)
}

func TestHotKeyTracker_KeepsContendedKeyAmongFreeOnes(t *testing.T) {
	const waits = 3
	h := NewHotKeyTracker()
	for range waits {
		h.Add(start, "contended", 1, true)
		for i := range 10 * topKCounters {
			h.Add(start, fmt.Sprint(i), 1, false)
		}
	}
	require.Equal(t, []HotKey{{Name: "contended", Busy: waits}}, Hottest(h.Keys(start), 1))
}

func TestHottest_KeepsHeavyKeyAmongBusyOnes(t *testing.T) {
	const shown, requests, rareKeys = 20, 100_000, 10_000
	for busyUses, wantPosition := range map[int]int{1: 0, 3: shown - 1} {
		h := NewHotKeyTracker()
		for range requests {
			h.Add(start, "heavy", 1, false)
		}
		for i := range rareKeys * busyUses {
			h.Add(start, fmt.Sprint(i/busyUses), 1, true)
		}
		hottest := Hottest(h.Keys(start), shown)
		require.Len(t, hottest, shown)
		require.Equal(t, HotKey{Name: "heavy", Weight: requests}, hottest[wantPosition], "%d busy uses", busyUses)
	}
}

func TestHotKeyTracker_OutOfOrderEvent(t *testing.T) {
	for _, older := range []time.Duration{time.Microsecond, HotKeyPeriod - 1} {
		h := NewHotKeyTracker()
		h.Add(start, "hot", 60, true)
		boundary := start.Add(HotKeyPeriod)
		h.Add(boundary, "next", 1, true)
		h.Add(boundary.Add(-older), "late", 0, true)
		require.Equal(t, []HotKey{{"hot", 60, 1}, {"next", 1, 1}, {"late", 0, 1}}, Hottest(h.Keys(boundary), 10))
	}
}
