package loadgen

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAccounts_Distribution(t *testing.T) {
	const draws = 100_000
	const harmonic1000 = 7.485
	for skew, share := range map[float64]float64{0: 1.0 / AccountCount, 1: 1 / harmonic1000} {
		next := Plan{Keys: Accounts, Prefix: "a", SetSize: 1, Skew: skew}.keys(0)
		counts := map[string]float64{}
		for i := range draws {
			counts[next(i)[0]]++
		}
		require.Len(t, counts, AccountCount)
		require.InDelta(t, share, counts["a/500"]/draws, 0.004, "skew %v", skew)
	}
}

func TestAccounts_DistinctAndSorted(t *testing.T) {
	next := Plan{Keys: Accounts, SetSize: 8, Skew: 1}.keys(0)
	for i := range 100 {
		keys := next(i)
		require.Len(t, keys, 8)
		require.IsIncreasing(t, keys)
	}
}

func TestCheckExclusion(t *testing.T) {
	holds := []Hold{
		{Worker: 1, Keys: []string{"b", "c"}, From: 20, To: 30},
		{Worker: 2, Keys: []string{"a", "b"}, From: 10, To: 20},
		{Worker: 3, Keys: []string{"d"}, From: 10, To: 30},
	}
	require.NoError(t, CheckExclusion(holds))
	holds = append(holds, Hold{Worker: 4, Keys: []string{"a", "c"}, From: 29, To: 40})
	require.EqualError(t, CheckExclusion(holds), "workers 1 and 4 held c at the same time")
}

func TestPool_CountsUnfinishedWait(t *testing.T) {
	locks := &fakeLocks{acquireTime: 100 * ms}
	r, err := locks.pool().Run(t.Context(), Plan{Workers: 1, Warmup: ms, Duration: 10 * ms, Contended: true})
	require.NoError(t, err)
	require.Zero(t, r.Pairs)
	require.InEpsilon(t, 100*ms, r.Acquire.Quantile(1), 0.01)
}
