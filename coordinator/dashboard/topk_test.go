package dashboard

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestTopK_ErrorBound(t *testing.T) {
	seed := testutil.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	s, model := newTopK(), map[string]time.Duration{}
	var all time.Duration
	for range 100_000 {
		// A few keys are frequent; most are rare.
		key := fmt.Sprint("rare ", rng.IntN(50_000))
		if rng.IntN(3) == 0 {
			key = fmt.Sprint("hot ", rng.IntN(20))
		}
		d := time.Duration(rng.IntN(1000))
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
			s.add(fmt.Sprint(i), time.Second)
		}
	}
	for i := 1; i < topKCounters; i++ {
		c := s.byKey[fmt.Sprint(i)]
		require.Equal(t, time.Duration(i)*time.Second, c.sum)
		require.Zero(t, c.excess)
	}
}

func BenchmarkRecord(b *testing.B) {
	for _, keys := range []int{1, 100_000} {
		b.Run(fmt.Sprintf("%d keys", keys), func(b *testing.B) {
			b.ReportAllocs()
			m := newRecent()
			requests := make([]coordinator.RequestMeta, keys)
			for i := range requests {
				requests[i] = requestMeta(i)
			}
			e := &coordinator.StateEvent{At: noon, To: coordinator.StateActive, Result: coordinator.ResultAcquired}
			for i := range b.N {
				e.RequestMeta, e.Duration = requests[i%keys], time.Duration(1000+i%500)*time.Microsecond
				m.record(e)
			}
		})
	}
}

func TestHotKeys_Expiry(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	h := newHotKeys()
	h.add(start, "a", 2*time.Second)
	h.add(start, "b", time.Second)
	at := func(after time.Duration) (keys []string) {
		for _, k := range h.hottest(start.Add(after), 10) {
			keys = append(keys, fmt.Sprintf("%s %v", k.Key, k.Waited))
		}
		return keys
	}
	require.Equal(t, []string{"a 2", "b 1"}, at(0))
	require.Equal(t, []string{"a 2"}, at(0)[:len(h.hottest(start, 1))])
	h.add(start.Add(hotKeyPeriod), "b", 4*time.Second)
	require.Equal(t, []string{"b 5", "a 2"}, at(hotKeyPeriod))
	require.Equal(t, []string{"b 4"}, at(2*hotKeyPeriod))
	require.Empty(t, at(4*hotKeyPeriod))
	h.add(start.Add(4*hotKeyPeriod), "c", time.Second)
	h.add(start, "d", time.Second) // the wall clock went back
	require.Equal(t, []string{"d 1"}, at(0))
}

func TestHotKeys_NeverOverestimates(t *testing.T) {
	h := newHotKeys()
	for i := range 10 * topKCounters {
		h.add(noon, fmt.Sprint(i), time.Second)
	}
	require.EqualValues(t, 1, h.hottest(noon, 1)[0].Waited)
}

func TestHotKeys_OutOfOrderEvent(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, older := range []time.Duration{time.Microsecond, hotKeyPeriod - 1} {
		h := newHotKeys()
		h.add(start, "hot", time.Minute)
		boundary := start.Add(hotKeyPeriod)
		h.add(boundary, "next", time.Second)
		h.add(boundary.Add(-older), "late", time.Millisecond)
		require.Equal(t, []hotKey{{Key: "hot", Waited: 60}, {Key: "next", Waited: 1}, {Key: "late", Waited: 0.001}}, h.hottest(boundary, 10))
	}
}
