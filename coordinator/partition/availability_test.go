package partition_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/guard"
)

// owned returns the number of partitions whose work has a valid lease.
func (f *fixture) owned() int { return f.count - len(f.ownedBy(nil)) }

func TestRun_CrashLoop(t *testing.T) {
	const step = 250 * time.Millisecond
	for _, test := range []struct {
		ttl, interval time.Duration
		minOwned      float64 // on average after the first TTL
	}{
		{coordinator.DefaultTTL, time.Second, 0.95},
		{coordinator.DefaultTTL, 5 * time.Second, 0.95},
		{coordinator.DefaultTTL, coordinator.DefaultTTL + step, 0.75},
		{time.Minute, 20 * time.Second, 0.95},
	} {
		t.Run(fmt.Sprint(test.ttl, "/", test.interval), func(t *testing.T) {
			noQueues := harness.NewPolicyFile(t, `"app": {"lock": [""], "max_waiters": 1}`)
			run(t, 1, 64, func(f *fixture) {
				ttl := coordinator.WithTTL(test.ttl)
				for range 4 {
					f.processes = append(f.processes, f.start(f.count, ttl))
				}
				f.settle(soon)
				bad, _ := f.remove(1)
				var owned, total int
				for elapsed := time.Duration(0); elapsed < 4*test.ttl; elapsed += step {
					if elapsed%test.interval == 0 {
						bad = f.crash(bad, ttl)
					}
					time.Sleep(step)
					for _, p := range f.processes {
						require.GreaterOrEqual(f, len(f.ownedBy(p)), f.count/4, "after %v", elapsed)
					}
					if elapsed > test.ttl {
						owned += f.owned()
						total += f.count
					}
				}
				require.GreaterOrEqual(f, float64(owned)/float64(total), test.minOwned)

				f.processes = append(f.processes, f.crash(bad, ttl))
				f.settle(test.ttl + soon)
			}, noQueues.Option())
		})
	}
}

func TestRun_LoneProcessDoesNotWait(t *testing.T) {
	run(t, 1, 8, func(f *fixture) {
		p := f.start(f.count)
		for range 10 {
			time.Sleep(12 * time.Second)
			p = f.crash(p)
		}
		require.Greater(f, len(f.started()), 3*f.count)
		require.NotContains(f, f.logs.String(), "earlier start")
	})
}

func TestRun_SameNameAndValue(t *testing.T) {
	run(t, 1, 8, func(f *fixture) {
		f.join(2)
		f.settle(soon)
		first := f.processes[0]
		f.processes = append(f.processes, f.startOn(first.Node, f.count))
		f.settle(soon)
		require.NotContains(f, f.logs.String(), "level=WARN", "a second call in one process must not wait")

		twin := f.cluster.AddClient(func(cfg *coordinator.ClientConfig) {
			cfg.Name = "app"
			cfg.Instance = first.Coordinator().Status().Instance
			cfg.Logger = first.Coordinator().Logger()
		}).Coordinator()
		ctx, cancel := context.WithCancel(f.Context())
		began := time.Now()
		err := partition.New(twin, "orders", f.count).Run(ctx, first.value(), func(context.Context, int, *coordinator.Lease) error {
			cancel()
			return nil
		})
		require.ErrorIs(f, err, context.Canceled)
		require.InDelta(f, coordinator.DefaultTTL, time.Since(began), float64(soon))
		require.Regexp(f, "level=WARN.*earlier start.*pass a different value", f.logs.String())
	})
}

// A further lease would leave no room for MaxCount partitions in one group.
func TestRun_StartLeavesNoLease(t *testing.T) {
	run(t, 1, 8, func(f *fixture) {
		f.join(1)
		f.settle(soon)
		f.processes = append(f.processes, f.start(f.count, coordinator.WithMinHold(time.Hour)))
		f.settle(soon)
		for info, err := range f.cluster.Node(1).Coordinator().List(f.Context(), "orders/roster/") {
			require.NoError(f, err)
			f.Fatalf("%s is still locked", info.Key)
		}
	})
}

func TestRun_RateLimit(t *testing.T) {
	policy := harness.NewPolicyFile(t, `"app": {"lock": [""], "max_rate": 50}`)
	run(t, 1, 64, func(f *fixture) {
		f.join(4)
		f.settle(time.Minute)
		flood, cancel := context.WithTimeout(f.Context(), 20*time.Second)
		defer cancel()
		c := f.client().Coordinator()
		go func() {
			for flood.Err() == nil {
				if lease, err := c.TryAcquire(flood, "flood"); err == nil {
					_ = lease.ReleaseAsync()
				}
				time.Sleep(4 * time.Millisecond)
			}
		}()
		time.Sleep(soon)

		p, owned := f.remove(0)
		f.stop(p)
		<-flood.Done()
		require.Regexp(f, "level=ERROR.*cannot take partitions.*limit exceeded", f.logs.String())
		require.Equal(f, owned, f.settle(afterExpiry))
	}, policy.Option())
}

func TestRun_QuotaIsFull(t *testing.T) {
	smallQuota := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ClientLimits.MaxBytes = 1 << 20 })
	run(t, 1, 2000, func(f *fixture) {
		f.join(1)
		p := f.processes[0]
		time.Sleep(10 * time.Second)
		owned := f.ownedBy(p)
		require.NotEmpty(f, owned)
		require.Less(f, len(owned), f.count)

		require.Less(f, f.messages(p.Node, 30*time.Second), uint64(1000))
		require.Empty(f, p.result)
		require.Equal(f, owned, f.ownedBy(p))
		require.Regexp(f, "level=ERROR.*cannot take partitions.*limit exceeded", f.logs.String())
	}, smallQuota)
}

func TestRun_WatchIsRefused(t *testing.T) {
	fewWatches := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ClientLimits.MaxWatches = 4 })
	run(t, 1, 8, func(f *fixture) {
		f.join(1)
		f.settle(soon)
		watching, stopWatching := context.WithCancel(f.Context())
		defer stopWatching()
		c := f.client().Coordinator()
		go func() {
			for range c.Watch(watching, "other") {
			}
		}()
		time.Sleep(soon)

		refused := f.start(f.count)
		f.settle(soon)
		require.Empty(f, f.settle(time.Minute), "further attempts must move nothing")
		require.Regexp(f, "level=ERROR.*cannot be on the roster.*watches", f.logs.String())

		stopWatching()
		f.processes = append(f.processes, refused)
		f.settle(afterExpiry)
	}, fewWatches)
}

func TestRun_ListsRarelyBesideStuckWork(t *testing.T) {
	const pagesPerList = 4000 / 256
	run(t, 1, 4000, func(f *fixture) {
		other := f.client().Coordinator()
		stuck, err := other.Acquire(f.Context(), "orders/partition/0")
		require.NoError(f, err)
		stopping, err := other.Acquire(f.Context(), "orders/partition/1")
		require.NoError(f, err)
		f.join(1)
		time.Sleep(3 * time.Second)
		require.NoError(f, stopping.Release(f.Context()))
		time.Sleep(500 * time.Millisecond)
		require.Equal(f, f.count-1, f.owned(), "an ordinary move must not be slow")

		time.Sleep(10 * time.Second)
		p := f.processes[0]
		polling := f.messages(p.Node, 20*time.Second)

		require.NoError(f, stuck.Release(f.Context()))
		f.settle(5 * time.Second)
		lists := (polling - f.messages(p.Node, 20*time.Second)) / pagesPerList
		require.Less(f, lists, uint64(15))
	})
}

func TestRun_WarningsAreLimited(t *testing.T) {
	run(t, 1, 100, func(f *fixture) {
		f.work = func(ctx context.Context, _ int, _ *coordinator.Lease) error {
			<-ctx.Done()
			time.Sleep(6 * time.Second)
			return nil
		}
		f.join(1)
		f.settle(soon)
		f.stop(f.processes[0])
		require.Equal(f, 10, strings.Count(f.logs.String(), "has not returned"))
	})
}

func TestRun_MoveInterruptsGuard(t *testing.T) {
	commit := func(ctx context.Context) error {
		return guard.WithContextError(ctx, fmt.Errorf("commit: %w", guard.UnknownOutcome(ctx.Err())))
	}
	for name, test := range map[string]struct {
		result    func(context.Context) error
		isFailure bool
	}{
		"commit":        {commit, false},
		"statement":     {func(ctx context.Context) error { return guard.WithContextError(ctx, io.EOF) }, false},
		"request":       {func(ctx context.Context) error { return guard.UnknownOutcome(context.Cause(ctx)) }, false},
		"other commit":  {func(context.Context) error { return guard.UnknownOutcome(io.EOF) }, true},
		"further error": {func(ctx context.Context) error { return errors.Join(commit(ctx), io.EOF) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, 2, func(f *fixture) {
				f.work = func(ctx context.Context, _ int, _ *coordinator.Lease) error {
					<-ctx.Done()
					return fmt.Errorf("accept: %w", test.result(ctx))
				}
				for range 2 {
					f.join(1)
					f.settle(soon)
				}
				require.Equal(f, test.isFailure, strings.Contains(f.logs.String(), "level=ERROR"), f.logs.String())
			})
		})
	}
}
