package sim

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShrink(t *testing.T) {
	var all []int
	for i := range 200 {
		all = append(all, i+1)
	}
	rest := func(without []int) []int {
		return slices.DeleteFunc(slices.Clone(all), func(n int) bool { return slices.Contains(without, n) })
	}
	t.Run("keeps only required items", func(t *testing.T) {
		for _, needed := range [][]int{{}, {1}, {200}, {17, 18}, {3, 99, 180}, {5, 6, 7, 8, 9, 100}} {
			without := Shrink(all, always, func(without []int) bool {
				require.True(t, slices.IsSorted(without))
				return !slices.ContainsFunc(needed, func(n int) bool { return slices.Contains(without, n) })
			})
			require.Equal(t, needed, append([]int{}, rest(without)...))
		}
	})
	t.Run("stops early", func(t *testing.T) {
		tries := 0
		without := Shrink(all, func() bool { return tries < 10 }, func([]int) bool { tries++; return tries == 1 })
		require.Equal(t, 10, tries)
		require.Equal(t, all[:100], without)
	})
	t.Run("all items required", func(t *testing.T) {
		require.Empty(t, Shrink(all, always, func([]int) bool { return false }))
	})
}

func always() bool { return true }

// Clock drift beyond the supported 5% violates G3. The simulator must find the
// violation and shrink it to a minimal plan.
func TestSimulation_FindsAndShrinksViolation(t *testing.T) {
	excessDrift := func(sim *simulation) { sim.driftPercent = 25 }
	for seed := int64(1); seed <= 60; seed++ {
		cfg := randomConfig(seed)
		cfg.delays = 0 // the drift would also shorten those
		if cfg.large() {
			continue // too slow to shrink
		}
		sim := newSimulation(seed, cfg, nil)
		excessDrift(sim)
		f := sim.run()
		if f == nil {
			continue
		}
		require.Equal(t, "G3", f.kind, "%v", f)
		best, rest := minimize(f, cfg, always, excessDrift)
		t.Logf("seed %d: shrunk from %d to %d items: %v\n%s", seed, len(sim.plan), len(rest), best, planText(rest))
		require.Equal(t, f.kind, best.kind)
		require.Less(t, len(rest), len(sim.plan)/4)
		for _, number := range rest.numbers() {
			fewer := newSimulation(seed, cfg, append(slices.Clone(best.without), number))
			excessDrift(fewer)
			again := fewer.run()
			require.True(t, again == nil || again.kind != f.kind, "still fails without item %d", number)
		}
		control := newSimulation(seed, cfg, best.without)
		require.Nil(t, control.run(), "fails with supported drift")
		return
	}
	require.Fail(t, "no seed violated G3")
}

func TestRanges_RoundTrip(t *testing.T) {
	for _, numbers := range [][]int{nil, {1}, {1, 2, 3}, {1, 3, 4, 5, 9}} {
		again, err := ParseRanges(FormatRanges(numbers))
		require.NoError(t, err)
		require.Equal(t, numbers, again)
	}
	require.Equal(t, "1,3-5,9", FormatRanges([]int{1, 3, 4, 5, 9}))
	for _, text := range []string{"x", "1-", "1,,2", "5-2"} {
		_, err := ParseRanges(text)
		require.Error(t, err, text)
	}
}
