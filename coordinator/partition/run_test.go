package partition_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestRun_RandomEvents(t *testing.T) {
	for _, count := range []int{3, 13, 64} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			policy := harness.NewPolicyFile(t, "")
			run(t, 1, count, func(f *fixture) { testRandomEvents(f, policy) }, policy.Option())
		})
	}
}

func testRandomEvents(f *fixture, policy harness.PolicyFile) {
	const maxProcesses = 6
	random := harness.Rand(f)
	joined := func(p *process, within time.Duration) {
		f.processes = append(f.processes, p)
		started := f.settle(within)
		require.Equal(f, f.ownedBy(p), started, "only the new share may move")
	}
	joined(f.start(f.count), soon)

	for range testutil.ByTier(20, 100, 1000) {
		n := len(f.processes)
		if n == 1 || n < maxProcesses && random.IntN(2) == 0 {
			f.Log("join")
			joined(f.start(f.count), soon)
			continue
		}
		p, owned := f.remove(random.IntN(n))
		event := []string{"stop", "kill", "cut off", "crash loop", "stop at the rate limit"}[random.IntN(5)]
		f.Log(event, p.ID())
		within := afterExpiry
		switch event {
		case "stop":
			f.stop(p)
			p.Close()
			within = soon - stopTime
		case "kill":
			p.Kill()
		case "cut off":
			f.cluster.Isolate(p.ID())
		case "crash loop":
			for range 1 + random.IntN(5) {
				p = f.crash(p)
				time.Sleep(time.Duration(random.Int64N(int64(coordinator.DefaultTTL))))
				require.GreaterOrEqual(f, len(f.ownedBy(f.processes...)), (n-1)*(f.count/n), "the others must keep their shares")
			}
			f.processes = append(f.processes, p)
			f.settle(afterExpiry)
			continue
		case "stop at the rate limit":
			policy.Set(f, `"app": {"lock": ["orders/"], "max_rate": 1}`)
			f.stop(p)
			p.Close()
			time.Sleep(time.Duration(random.Int64N(int64(time.Minute))))
			policy.Set(f, "")
		}
		require.Equal(f, owned, f.settle(within), "only the partitions of the process may move")
		if event == "cut off" {
			f.cluster.Heal()
			joined(p, afterExpiry)
		}
	}
}

func TestRun_RollingRestart(t *testing.T) {
	run(t, 1, 64, func(f *fixture) {
		f.join(3)
		f.settle(soon)
		old := slices.Clone(f.processes)
		moves := 0
		for _, p := range old {
			f.remove(slices.Index(f.processes, p))
			f.stop(p)
			moves += len(f.settle(soon))
			f.join(1)
			moves += len(f.settle(soon))
		}
		require.LessOrEqual(f, moves, 130)
		require.Contains(f, f.logs.String(), `msg="partitions rebalanced" client=app`)
		require.Contains(f, f.logs.String(), "owned=32 previous=21 count=64")
		require.NotRegexp(f, "level=(WARN|ERROR)", f.logs.String())
	})
}

func TestRun_ManyProcesses(t *testing.T) {
	testutil.Integration(t)
	run(t, 1, 1024, func(f *fixture) {
		f.join(50)
		f.settle(10 * time.Second)

		p, owned := f.remove(7)
		f.stop(p)
		require.Equal(f, owned, f.settle(5*time.Second))

		// Only the new processes take partitions. Each takes at most the share that it has when it
		// joins, and later joins can only lower that.
		limit := 0
		for processes := 50; processes < 60; processes++ {
			limit += f.count / processes
		}
		f.join(10)
		require.LessOrEqual(f, len(f.settle(10*time.Second)), limit)
	})
}

func TestRun_SendsOnlyRenewalsWhenEven(t *testing.T) {
	run(t, 1, 64, func(f *fixture) {
		f.join(2)
		f.settle(soon)
		time.Sleep(time.Minute)

		// A process renews only in the groups in which it has won partitions, which need not be
		// all. Its other messages keep the connection alive. Polling would add hundreds.
		const (
			groups       = 4
			maxRenewals  = groups * (1 + uint64(4*time.Minute/coordinator.DefaultTTL))
			maxKeepalive = uint64(50)
		)
		for _, p := range f.processes {
			before := p.Coordinator().Status().Batches
			messages := f.messages(p.Node, time.Minute)
			batches := p.Coordinator().Status().Batches - before
			require.LessOrEqual(f, batches, maxRenewals)
			require.LessOrEqual(f, messages, batches+maxKeepalive)
		}
		require.Empty(f, f.started())
	})
}

func TestRun_RaftLeaderFails(t *testing.T) {
	run(t, 3, 16, func(f *fixture) {
		f.join(3)
		f.settle(soon)
		f.cluster.Node(f.cluster.Leader("orders/roster")).Kill()
		require.Empty(f, f.settle(2*afterExpiry))
	})
}

func TestRun_ResumesAfterOutage(t *testing.T) {
	run(t, 1, 16, func(f *fixture) {
		var working atomic.Int32
		f.work = func(ctx context.Context, _ int, lease *coordinator.Lease) error {
			working.Add(1)
			defer working.Add(-1)
			return untilCanceled(f.T, ctx, lease)
		}
		f.join(3)
		f.settle(soon)
		f.cluster.Node(1).Kill()
		time.Sleep(afterExpiry)
		require.Zero(f, working.Load())
		time.Sleep(time.Minute)
		f.cluster.Node(1).Restart()
		f.settle(2 * afterExpiry)
	})
}

// The process keeps its roster lease, so nothing else reports that partitions have no owner.
func TestRun_OtherGroupIsDown(t *testing.T) {
	twoGroups := locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Groups = 2
		cfg.Replicas = 3
	})
	run(t, 6, 8, func(f *fixture) {
		f.join(1)
		f.settle(soon)
		otherGroup := 3 - f.cluster.Group("orders/roster")
		for _, id := range admin.DescribeLocal(f.cluster.Node(1).Coordinator()).Groups[otherGroup-1].Voters {
			f.cluster.Isolate(int(id))
		}
		time.Sleep(2 * afterExpiry)
		require.NotEmpty(f, f.ownedBy(f.processes...))
		require.Regexp(f, "level=ERROR.*cannot take partitions.*unavailable", f.logs.String())

		f.cluster.Heal()
		f.settle(afterExpiry)
	}, twoGroups)
}

func TestRun_RestartsWork(t *testing.T) {
	failed := errors.New("injected failure")
	for name, test := range map[string]struct {
		end    func(*coordinator.Lease) error
		logged string
	}{
		"returns early": {func(*coordinator.Lease) error { return nil }, "work returned nil"},
		"fails":         {func(*coordinator.Lease) error { return failed }, failed.Error()},
		"is stale":      {func(*coordinator.Lease) error { return token.ErrStale }, token.ErrStale.Error()},
		"releases":      {(*coordinator.Lease).ReleaseAsync, coordinator.ErrReleased.Error()},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, 4, func(f *fixture) {
				var last atomic.Uint64
				var healthy atomic.Bool
				f.work = func(ctx context.Context, n int, lease *coordinator.Lease) error {
					if n != 1 || healthy.Load() {
						return untilCanceled(f.T, ctx, lease)
					}
					previous := last.Swap(uint64(lease.Token()))
					assert.Greater(f, uint64(lease.Token()), previous)
					return test.end(lease)
				}
				f.join(1)
				time.Sleep(time.Minute)
				synctest.Wait() // a restart that is due at this instant must not count as the healthy one
				started := f.started()
				others := slices.DeleteFunc(slices.Clone(started), func(n int) bool { return n == 1 })
				require.Equal(f, []int{0, 2, 3}, others)
				require.Greater(f, len(started)-len(others), 12, "the backoff is at most 5 s")
				require.Less(f, len(started)-len(others), 130, "there must be a backoff")
				require.Regexp(f, "level=ERROR.* partition=1 .*"+test.logged, f.logs.String())
				require.LessOrEqual(f, strings.Count(f.logs.String(), "level=ERROR"), 20)

				healthy.Store(true)
				require.Equal(f, []int{1}, f.settle(5*time.Second+time.Millisecond))
			})
		})
	}
}

// A partition that always fails is free for most of the time unless its owner keeps the lease.
func TestRun_FailingPartitionsHideNoOthers(t *testing.T) {
	const failing = 12
	run(t, 1, 24, func(f *fixture) {
		f.work = func(ctx context.Context, n int, lease *coordinator.Lease) error {
			if n < failing {
				return errors.New("injected failure")
			}
			return untilCanceled(f.T, ctx, lease)
		}
		f.join(3)
		for range 3 {
			time.Sleep(20 * time.Second)
			p, _ := f.remove(0)
			f.stop(p)
			f.join(1)
			time.Sleep(soon)
			require.NotContains(f, f.owners()[failing:], (*process)(nil))
		}
	})
}

func TestRun_Revoked(t *testing.T) {
	run(t, 1, 8, func(f *fixture) {
		f.join(2)
		f.settle(soon)
		f.revoke("orders/partition/5")
		require.Equal(f, []int{5}, f.settle(soon))
		require.Regexp(f, "level=ERROR.* partition=5 .*revoked", f.logs.String())

		f.revoke("orders/roster")
		require.NotEmpty(f, f.settle(soon))
		require.Regexp(f, "level=ERROR.*lost the roster lease", f.logs.String())
	})
}

func TestRun_WorkIgnoresContext(t *testing.T) {
	run(t, 1, 8, func(f *fixture) {
		unblock := make(chan struct{})
		var blocked atomic.Bool
		f.work = func(ctx context.Context, n int, lease *coordinator.Lease) error {
			if n == 3 && !blocked.Swap(true) {
				<-unblock
			}
			return untilCanceled(f.T, ctx, lease)
		}
		f.join(1)
		f.settle(soon)
		first, _ := f.remove(0)
		first.cancel()
		f.join(1)

		time.Sleep(soon)
		require.Len(f, f.ownedBy(f.processes...), 7)
		time.Sleep(time.Minute)
		require.Equal(f, []int{3}, f.ownedBy(first))
		require.Regexp(f, "level=WARN.*has not returned.* partition=3 ", f.logs.String())
		require.Empty(f, first.result, "Run must wait for work")

		close(unblock)
		require.ErrorIs(f, harness.Receive(f, first.result), context.Canceled)
		f.settle(soon)
	})
}

func TestRun_RevokingFreesStuckPartition(t *testing.T) {
	run(t, 1, 1, func(f *fixture) {
		f.work = func(context.Context, int, *coordinator.Lease) error {
			<-f.Context().Done()
			return nil
		}
		f.join(1)
		f.settle(soon)
		f.revoke("orders/partition/0")
		require.Equal(f, []int{0}, f.settle(afterExpiry))
	})
}

func TestRun_Shutdown(t *testing.T) {
	run(t, 1, 8, func(f *fixture) {
		f.join(2)
		f.settle(soon)
		p, owned := f.remove(0)
		began := time.Now()
		require.NoError(f, p.Coordinator().Shutdown(f.Context()))
		require.GreaterOrEqual(f, time.Since(began), stopTime)
		require.ErrorIs(f, harness.Receive(f, p.result), coordinator.ErrClosed)
		require.Equal(f, owned, f.settle(soon))
	})
}

func TestRun_CountsDiffer(t *testing.T) {
	run(t, 1, 8, func(f *fixture) {
		f.join(2)
		f.settle(soon)
		for _, count := range []int{4, 16} {
			err := harness.Receive(f, f.start(count).result)
			require.ErrorIs(f, err, partition.ErrCountMismatch)
			require.ErrorContains(f, err, fmt.Sprintf("this process has %d partitions, but client app", count))
			require.Empty(f, f.settle(soon))
		}
	})
}

func TestRun_OldCountIsStillStopping(t *testing.T) {
	run(t, 1, 8, func(f *fixture) {
		f.work = func(ctx context.Context, n int, _ *coordinator.Lease) error {
			<-ctx.Done()
			if n == 7 {
				time.Sleep(2 * soon)
			}
			return nil
		}
		f.join(1)
		f.settle(soon)
		f.processes[0].cancel()
		time.Sleep(soon)
		require.ErrorIs(f, harness.Receive(f, f.start(4).result), partition.ErrCountMismatch)
		require.Empty(f, f.started())
	})
}

// Programs that predate the package hold the same keys through elections, without a count.
func TestRun_BesideElections(t *testing.T) {
	run(t, 1, 4, func(f *fixture) {
		old := f.cluster.AddClient().Coordinator()
		entry, err := old.Acquire(f.Context(), "orders/roster", coordinator.WithShared())
		require.NoError(f, err)
		term, err := election.New(old, "orders/partition/0").Campaign(f.Context(), "")
		require.NoError(f, err)
		f.join(1)
		time.Sleep(soon)
		require.Len(f, f.ownedBy(f.processes...), 2)

		require.NoError(f, entry.Release(f.Context()))
		time.Sleep(soon)
		require.Equal(f, []int{1, 2, 3}, f.ownedBy(f.processes...))
		require.NoError(f, term.Release(f.Context()))
		f.settle(soon)
	})
}

func TestRun_InvalidArguments(t *testing.T) {
	run(t, 1, 1, func(f *fixture) {
		c := f.cluster.Node(1).Coordinator()
		work := func(context.Context, int, *coordinator.Lease) error {
			f.Error("work was called")
			return nil
		}
		for text, set := range map[string]*partition.Set{
			"coordinator is nil": partition.New(nil, "a", 1),
			"count is 0":         partition.New(c, "a", 0),
			"count is -1":        partition.New(c, "a", -1),
			"count is 65536":     partition.New(c, "a", partition.MaxCount+1),
			"name has 0 bytes":   partition.New(c, "", 1),
			"name has 497 bytes": partition.New(c, strings.Repeat("a", partition.MaxNameBytes+1), 1),
			`"\xff" must be`:     partition.New(c, "\xff", 1),
			`"\x00" must be`:     partition.New(c, "\x00", 1),
			"must be exclusive":  partition.New(c, "a", 1, coordinator.WithShared()),
			"WithPermits":        partition.New(c, "a", 1, coordinator.WithPermits(1, 2)),
			"TTL is 1ns":         partition.New(c, "a", 1, coordinator.WithTTL(1)),
		} {
			err := set.Run(f.Context(), "", work)
			require.ErrorIs(f, err, coordinator.ErrInvalid, text)
			require.ErrorContains(f, err, text)
		}
		valid := partition.New(c, "a", 1)
		require.ErrorIs(f, valid.Run(f.Context(), "", nil), coordinator.ErrInvalid)
		require.ErrorContains(f, valid.Run(f.Context(), strings.Repeat("a", partition.MaxValueBytes+1), work), "value has 1001 bytes")
	})
}

func TestRun_Refused(t *testing.T) {
	policy := func(rights string) func(*testing.T, *member.Config) {
		return func(t *testing.T, cfg *member.Config) {
			cfg.PolicyFile = string(harness.NewPolicyFile(t, `"app": `+rights))
		}
	}
	for name, test := range map[string]struct {
		configure func(*testing.T, *member.Config)
		want      error
	}{
		"roster":     {policy(`{"lock": ["orders/partition/"]}`), coordinator.ErrPermissionDenied},
		"list":       {policy(`{"lock": ["orders/roster"]}`), coordinator.ErrPermissionDenied},
		"partitions": {policy(`{"lock": ["orders/roster"], "read": ["orders/"]}`), coordinator.ErrPermissionDenied},
		"rate":       {policy(`{"lock": ["orders/"], "max_rate": 200}`), nil},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, 2000, func(f *fixture) {
				f.join(1)
				p := f.processes[0]
				if test.want == nil {
					f.settle(time.Minute)
					return
				}
				require.Less(f, f.messages(p.Node, 10*time.Second), uint64(1000))
				require.ErrorIs(f, harness.Receive(f, p.result), test.want)
				for info, err := range f.cluster.Node(1).Coordinator().List(f.Context(), "orders/") {
					require.NoError(f, err)
					f.Fatalf("%s is still locked", info.Key)
				}
			}, locktest.WithConfig(func(_ int, cfg *member.Config) { test.configure(t, cfg) }))
		})
	}
}
