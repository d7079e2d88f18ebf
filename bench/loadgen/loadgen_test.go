package loadgen

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeLocks is an in-memory lock table whose operations advance a fake clock.
type fakeLocks struct {
	acquireTime, releaseTime time.Duration
	fail                     func(iteration int) error

	mu          sync.Mutex
	now         Instant
	iterations  int
	releases    int
	acquired    []string // in acquisition order
	held        map[string]bool
	doubleGrant bool // a held key was granted again
	open        int  // open lockers
}

func (b *fakeLocks) pool() *Pool {
	b.held = map[string]bool{}
	s := NewPool(func(context.Context) (Locker, error) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.open++
		return &fakeLocker{fakeLocks: b}, nil
	})
	s.now = func() Instant {
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.now
	}
	return s
}

type fakeLocker struct {
	fakeLocks *fakeLocks
	keys      []string
}

func (m *fakeLocker) Acquire(_ context.Context, keys []string) error {
	b := m.fakeLocks
	b.mu.Lock()
	defer b.mu.Unlock()
	b.now = b.now.Add(b.acquireTime)
	b.iterations++
	if b.fail != nil {
		if err := b.fail(b.iterations); err != nil {
			return err
		}
	}
	for _, key := range keys {
		b.doubleGrant = b.doubleGrant || b.held[key]
		b.held[key] = true
	}
	b.acquired = append(b.acquired, keys...)
	m.keys = keys
	return nil
}

func (m *fakeLocker) Release(context.Context) error {
	b := m.fakeLocks
	b.mu.Lock()
	defer b.mu.Unlock()
	b.releases++
	if m.keys == nil {
		return nil
	}
	b.now = b.now.Add(b.releaseTime)
	for _, key := range m.keys {
		delete(b.held, key)
	}
	m.keys = nil
	return nil
}

func (m *fakeLocker) ReleaseAsync() error { return nil }

func (m *fakeLocker) Close() error {
	m.fakeLocks.mu.Lock()
	defer m.fakeLocks.mu.Unlock()
	m.fakeLocks.open--
	return nil
}

const ms = time.Millisecond

// Each pair takes 3 ms, so pairs complete at 3, 6, ... 42 ms.
func TestPool_MeasurementInterval(t *testing.T) {
	for _, c := range []struct {
		name           string
		warm, Duration time.Duration
		want           uint64
	}{
		{"unaligned", 10 * ms, 30 * ms, 10},
		{"start is inclusive", 12 * ms, 28 * ms, 10},
		{"end is exclusive", 10 * ms, 32 * ms, 10},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := &fakeLocks{acquireTime: 2 * ms, releaseTime: ms}
			result, err := b.pool().Run(t.Context(), Plan{Workers: 1, Prefix: "k", Warmup: c.warm, Duration: c.Duration})
			require.NoError(t, err)
			require.Equal(t, c.want, result.Pairs)
			require.Equal(t, []uint64{c.want}, result.WorkerPairs)
			require.Equal(t, c.Duration, result.Duration)
			require.InDelta(t, float64(c.want)/c.Duration.Seconds(), result.PerSecond(), 1e-9)
			require.Equal(t, c.want, result.Acquire.Count())
			require.InEpsilon(t, 2*ms, result.Acquire.Quantile(0.5), 0.01)
			require.InEpsilon(t, ms, result.Release.Quantile(0.5), 0.01)
			require.Empty(t, result.Grants)
		})
	}
}

func TestPool_PairExcludesBacklog(t *testing.T) {
	b := &fakeLocks{acquireTime: 2 * ms, releaseTime: ms}
	result, err := b.pool().Run(t.Context(), Plan{Workers: 1, Prefix: "k", Interval: ms / 2, Duration: 300 * ms})
	require.NoError(t, err)
	require.Greater(t, result.Acquire.Quantile(0.5), 100*ms)
	require.InEpsilon(t, 3*ms, result.Pair.Quantile(0.99), 0.01)
}

func TestPool_AsyncDoesNotWaitForRelease(t *testing.T) {
	b := &fakeLocks{acquireTime: 2 * ms, releaseTime: 2 * ms}
	result, err := b.pool().Run(t.Context(), Plan{Workers: 1, Prefix: "k", Duration: 21 * ms, Async: true})
	require.NoError(t, err)
	require.EqualValues(t, 10, result.Pairs)
}

func TestPool_RecordGrants(t *testing.T) {
	b := &fakeLocks{acquireTime: 2 * ms, releaseTime: ms}
	result, err := b.pool().Run(t.Context(), Plan{Workers: 1, Prefix: "k", Duration: 6 * ms, RecordGrants: true})
	require.NoError(t, err)
	at := func(d time.Duration) Instant { return Instant(d) }
	require.Equal(t, []Grant{{at(0), at(2 * ms)}, {at(3 * ms), at(5 * ms)}}, result.Grants)
}

func TestPool_KeyPatterns(t *testing.T) {
	for _, c := range []struct {
		name       string
		keys       Keys
		iterations int
		want       []string
	}{
		{"one", One, 2, []string{"k", "k"}},
		{"own", Own, 18, []string{
			"k/5/0", "k/5/1", "k/5/2", "k/5/3", "k/5/4", "k/5/5", "k/5/6", "k/5/7", "k/5/8", "k/5/9",
			"k/5/10", "k/5/11", "k/5/12", "k/5/13", "k/5/14", "k/5/15", "k/5/0", "k/5/1"}},
		{"many", Many, 1, []string{
			"k/5/0", "k/5/1", "k/5/2", "k/5/3", "k/5/4", "k/5/5", "k/5/6", "k/5/7", "k/5/8", "k/5/9",
			"k/5/10", "k/5/11", "k/5/12", "k/5/13", "k/5/14", "k/5/15"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := &fakeLocks{acquireTime: ms, releaseTime: ms}
			plan := Plan{Workers: 1, First: 5, Keys: c.keys, Prefix: "k", Duration: time.Hour, Iterations: c.iterations}
			_, err := b.pool().Run(t.Context(), plan)
			require.NoError(t, err)
			require.Equal(t, c.want, b.acquired)
			require.Empty(t, b.held)
		})
	}
}

func TestPool_IndependentWorkers(t *testing.T) {
	b := &fakeLocks{acquireTime: ms, releaseTime: ms}
	s := b.pool()
	plan := Plan{Workers: 16, Prefix: "k", Duration: time.Hour, Iterations: 20}
	result, err := s.Run(t.Context(), plan)
	require.NoError(t, err)
	require.False(t, b.doubleGrant)
	require.Equal(t, uint64(16*20), result.Pairs)
	require.Len(t, result.WorkerPairs, 16)
	for _, iterations := range result.WorkerPairs {
		require.Equal(t, uint64(20), iterations)
	}
	require.Equal(t, 16, b.open)

	_, err = s.Run(t.Context(), plan)
	require.NoError(t, err)
	require.Equal(t, 16, b.open, "lockers must be reused")
	require.NoError(t, s.Close())
	require.Zero(t, b.open)
}

var errBroken = errors.New("broken")

func TestPool_ErrorAbortsRun(t *testing.T) {
	b := &fakeLocks{acquireTime: ms, releaseTime: ms, fail: func(iteration int) error {
		if iteration == 3 {
			return errBroken
		}
		return nil
	}}
	_, err := b.pool().Run(t.Context(), Plan{Workers: 2, Prefix: "k", Duration: time.Hour})
	require.ErrorIs(t, err, errBroken)
	require.ErrorContains(t, err, "worker ")
}

func TestPool_IgnoreErrors(t *testing.T) {
	b := &fakeLocks{acquireTime: ms, releaseTime: ms, fail: func(iteration int) error {
		if iteration%2 == 1 {
			return errBroken
		}
		return nil
	}}
	plan := Plan{Workers: 1, Prefix: "k", Duration: time.Hour, Iterations: 10, IgnoreErrors: true, RecordGrants: true}
	result, err := b.pool().Run(t.Context(), plan)
	require.NoError(t, err)
	require.Equal(t, uint64(5), result.Failures)
	require.Equal(t, uint64(5), result.Pairs)
	require.Len(t, result.Grants, 5)
}

func TestPool_ContextCanceled(t *testing.T) {
	b := &fakeLocks{acquireTime: ms, releaseTime: ms}
	ctx, cancel := context.WithCancelCause(t.Context())
	b.fail = func(iteration int) error {
		if iteration == 100 {
			cancel(errBroken)
		}
		return nil
	}
	_, err := b.pool().Run(ctx, Plan{Workers: 4, Prefix: "k", Duration: 1000 * time.Hour})
	require.ErrorIs(t, err, errBroken)
}

func TestPool_PrepareError(t *testing.T) {
	s := NewPool(func(context.Context) (Locker, error) { return nil, errBroken })
	require.ErrorIs(t, s.Prepare(t.Context(), 1), errBroken)
	require.NoError(t, s.Close())
}

func TestPlan_Split(t *testing.T) {
	for workers := range 10 {
		parts := Plan{Workers: workers, First: 7, Prefix: "k"}.Split(3)
		require.Len(t, parts, 3)
		next := 7
		for i, p := range parts {
			require.Equal(t, next, p.First)
			require.Contains(t, []int{workers / 3, workers/3 + 1}, p.Workers, "pool %d, %d workers", i, workers)
			require.Equal(t, "k", p.Prefix)
			next += p.Workers
		}
		require.Equal(t, 7+workers, next)
	}
}

func TestNow_Monotonic(t *testing.T) {
	a := Now()
	b := Now()
	require.GreaterOrEqual(t, b, a)
	require.Equal(t, 5*time.Second, a.Add(5*time.Second).Sub(a))
}

func TestResult_MergeAndAppend(t *testing.T) {
	one := func() Result {
		result := Result{Pairs: 3, Duration: 2 * time.Second, WorkerPairs: []uint64{3}, Failures: 1, Grants: []Grant{{1, 2}}}
		result.Acquire.Add(ms)
		result.Release.Add(2 * ms)
		return result
	}
	merged, appended := one(), one()
	merged.Merge(one())
	require.Equal(t, 2*time.Second, merged.Duration)
	require.InDelta(t, 3, merged.PerSecond(), 1e-9)
	require.Equal(t, []uint64{3, 3}, merged.WorkerPairs)
	require.Equal(t, uint64(2), merged.Failures)
	require.Len(t, merged.Grants, 2)
	require.Equal(t, uint64(2), merged.Acquire.Count())
	require.Equal(t, uint64(2), merged.Release.Count())
	appended.Append(one())
	require.Equal(t, 4*time.Second, appended.Duration)
	require.InDelta(t, 1.5, appended.PerSecond(), 1e-9)
	empty := Result{}
	require.Zero(t, empty.PerSecond())
}

// Pairs start every 3 ms, and the fifth starts at 12 ms.
func TestPool_Sufficient(t *testing.T) {
	for lastFailure, want := range map[int]int{0: 5, 7: 8} {
		b := &fakeLocks{acquireTime: 3 * ms, fail: func(iteration int) error {
			if iteration <= lastFailure {
				return errors.New("injected error")
			}
			return nil
		}}
		plan := Plan{Workers: 1, Keys: Listed, List: []string{"a", "b"}, Duration: time.Second, Sufficient: 10 * ms, IgnoreErrors: true}
		_, err := b.pool().Run(t.Context(), plan)
		require.NoError(t, err)
		require.Equal(t, want, b.iterations)
		require.Equal(t, plan.List, b.acquired[:2])
	}
}
