package fair

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBudget_SelectsVictim(t *testing.T) {
	// A buffer is named by its tenant's letter and a digit.
	type set struct {
		buffer string
		bytes  int
	}
	for name, tc := range map[string]struct {
		policy EvictionPolicy
		sets   []set
		want   []string
	}{
		"at_limit":           {EvictLargest, []set{{"a1", 60}, {"b1", 40}}, nil},
		"largest":            {EvictLargest, []set{{"a1", 30}, {"a2", 50}, {"a3", 30}}, []string{"a2"}},
		"itself":             {EvictLargest, []set{{"a1", 30}, {"b1", 80}}, []string{"b1"}},
		"many_small":         {EvictLargest, []set{{"a1", 45}, {"b1", 20}, {"b2", 21}, {"b3", 20}}, []string{"b2"}},
		"oldest":             {EvictOldest, []set{{"a1", 20}, {"a2", 30}, {"a3", 60}}, []string{"a1"}},
		"several":            {EvictOldest, []set{{"a1", 20}, {"a2", 30}, {"a3", 90}}, []string{"a1", "a2"}},
		"growth_keeps_age":   {EvictOldest, []set{{"a1", 20}, {"a2", 30}, {"a1", 21}, {"a3", 60}}, []string{"a1"}},
		"zero_resets_age":    {EvictOldest, []set{{"a1", 20}, {"a2", 30}, {"a1", 0}, {"a1", 20}, {"a3", 60}}, []string{"a2"}},
		"many_tenants":       {EvictOldest, []set{{"a1", 20}, {"b1", 20}, {"c1", 20}, {"d1", 45}}, []string{"a1"}},
		"slow_but_small_one": {EvictOldest, []set{{"a1", 10}, {"b1", 40}, {"b2", 40}, {"b3", 40}}, []string{"b1"}},
	} {
		t.Run(name, func(t *testing.T) {
			b := NewBudget(100, tc.policy)
			var reclaimed []string
			buffers := map[string]*Buffer{}
			for _, s := range tc.sets {
				if buffers[s.buffer] == nil {
					buffers[s.buffer] = b.Open(s.buffer[:1], func() { reclaimed = append(reclaimed, s.buffer) })
				}
				buffers[s.buffer].Set(s.bytes)
				require.LessOrEqual(t, b.Used(), 100)
			}
			require.Equal(t, tc.want, reclaimed)
		})
	}
}

// A connection frees its memory only after it has been reclaimed or closed.
func TestBuffer_StaysEmptyAfterClose(t *testing.T) {
	for _, policy := range []EvictionPolicy{EvictLargest, EvictOldest} {
		b := NewBudget(100, policy)
		var reclaimed atomic.Int32
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				for range 100 {
					a := b.Open("a", func() { reclaimed.Add(1) })
					a.Add(60)
					a.Add(60)
					a.Add(-120)
					a.Close()
					a.Add(1)
				}
			})
		}
		wg.Wait()
		require.EqualValues(t, 800, reclaimed.Load())
		require.Zero(t, b.Used())
		require.Empty(t, b.buffers)
	}
}
