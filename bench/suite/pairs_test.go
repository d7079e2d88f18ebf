package suite

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/bench/loadgen"
)

// fakeResult returns a result with 2 ms acquires and 1 ms releases.
func fakeResult(p loadgen.Plan, pairs func(worker int) uint64) loadgen.Result {
	t := loadgen.Result{Duration: p.Duration}
	for i := range p.Workers {
		n := pairs(p.First + i)
		t.Pairs += n
		t.WorkerPairs = append(t.WorkerPairs, n)
		for range n {
			t.Acquire.Add(2 * time.Millisecond)
			t.Release.Add(time.Millisecond)
		}
	}
	return t
}

func TestPairs_MergesPools(t *testing.T) {
	c := newFakeCluster(func(_ int, p loadgen.Plan) (loadgen.Result, error) {
		return fakeResult(p, func(worker int) uint64 { return uint64(worker) }), nil
	})
	v, err := find(t, "one-16").Measure(t.Context(), Trial{Cluster: c, Duration: 2 * time.Second, Round: 3})
	require.NoError(t, err)
	require.InDelta(t, 15*16/2/2.0, v[PairsPerSecond.Name], 1e-9)
	require.InEpsilon(t, 2, v[AcquireP50.Name], 0.01)
	require.InEpsilon(t, 2, v[AcquireP999.Name], 0.01)
	require.InEpsilon(t, 1, v[ReleaseP99.Name], 0.01)
	require.Equal(t, 15.0, v[MaxWorkerPairs.Name])
	require.Equal(t, 0.0, v[MinWorkerPairs.Name])
	for i, workers := range []int{6, 5, 5} {
		require.Equal(t, []int{workers}, c.pools[i].ready)
		require.Len(t, c.pools[i].plans, 1)
		plan := c.pools[i].plans[0]
		require.Equal(t, workers, plan.Workers)
		require.Equal(t, loadgen.One, plan.Keys)
		require.Equal(t, "one-16/3", plan.Prefix, "each round must use a new key")
	}
}

func TestPairs_SingleWorkerUsesEveryPool(t *testing.T) {
	c := newFakeCluster(func(pool int, p loadgen.Plan) (loadgen.Result, error) {
		return fakeResult(p, func(int) uint64 { return uint64(10 * (pool + 1)) }), nil
	})
	result, err := Run(t.Context(), c.Pools(), loadgen.Plan{Workers: 1, Prefix: "k", Duration: 3 * time.Second})
	require.NoError(t, err)
	require.Equal(t, uint64(60), result.Pairs)
	require.Equal(t, 3*time.Second, result.Duration)
	require.InDelta(t, 20, result.PerSecond(), 1e-9)
	require.Equal(t, []uint64{60}, result.WorkerPairs)
	for _, s := range c.pools {
		require.Len(t, s.plans, 1)
		require.Equal(t, time.Second, s.plans[0].Duration)
		require.Equal(t, 1, s.plans[0].Workers)
	}
	v, err := Own(1).Measure(t.Context(), Trial{Cluster: c, Duration: 3 * time.Second})
	require.NoError(t, err)
	require.InDelta(t, 20, v[PairsPerSecond.Name], 1e-9)
	require.NotContains(t, v, MaxWorkerPairs.Name, "fairness applies only to contended keys")
}

func TestPairs_ExtendsSlowRun(t *testing.T) {
	c := newFakeCluster(func(_ int, p loadgen.Plan) (loadgen.Result, error) {
		return fakeResult(p, func(int) uint64 { return uint64(p.Duration / (4 * time.Second)) }), nil
	})
	v, err := find(t, "many").Measure(t.Context(), Trial{Cluster: c, Duration: time.Second})
	require.NoError(t, err)
	require.InDelta(t, 16/5.0, v[PairsPerSecond.Name], 1e-9)
	require.Equal(t, loadgen.Many, c.pools[0].plans[0].Keys)

	c = newFakeCluster(func(_ int, p loadgen.Plan) (loadgen.Result, error) {
		return fakeResult(p, func(int) uint64 { return 0 }), nil
	})
	_, err = find(t, "own-16").Measure(t.Context(), Trial{Cluster: c, Duration: time.Second})
	require.ErrorIs(t, err, errNoPair)
}

func TestPairs_PoolError(t *testing.T) {
	broken := errors.New("broken")
	c := newFakeCluster(func(pool int, p loadgen.Plan) (loadgen.Result, error) {
		if pool == 2 {
			return loadgen.Result{}, broken
		}
		return fakeResult(p, func(int) uint64 { return 1 }), nil
	})
	for _, name := range []string{"own-1", "own-16", "one-16", "many"} {
		_, err := find(t, name).Measure(t.Context(), Trial{Cluster: c, Duration: time.Second})
		require.ErrorIs(t, err, broken, name)
	}
}
