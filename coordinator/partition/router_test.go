package partition_test

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/partition"
)

// do calls router.Do, and forwards the call to the router of the owner's last start.
func (f *fixture) do(ctx context.Context, router *partition.Router[*state], key string, local localFunc) error {
	return router.Do(ctx, key, local, func(ctx context.Context, owner partition.Owner) error {
		f.mu.Lock()
		p := f.latest[owner.Value]
		f.mu.Unlock()
		// Once Run has ended, a process cannot tell that the owner is its own crashed start.
		isRunning := p.ctx.Err() == nil
		assert.False(f, isRunning && router == p.router, "a router must not forward to itself")
		return p.router.DoLocal(ctx, key, local)
	})
}

// caller returns a process that only routes.
func (f *fixture) caller(count int) (*locktest.Node, *partition.Router[*state]) {
	node := f.client()
	return node, partition.NewRouter[*state](partition.New(node.Coordinator(), "orders", count))
}

// keyIn returns a key of partition n.
func (f *fixture) keyIn(n int) string {
	set := partition.New(nil, "orders", f.count)
	for i := 0; ; i++ {
		if key := fmt.Sprint("key/", i); set.Of(key) == n {
			return key
		}
	}
}

func (f *fixture) callEach(router *partition.Router[*state]) {
	f.Helper()
	for n := range f.count {
		require.Equal(f, fmt.Sprint("orders/partition/", n), f.stateOf(router, f.keyIn(n)).lease.Key())
	}
}

func TestDo_KnownOwnerNeedsNoCluster(t *testing.T) {
	run(t, 1, 16, func(f *fixture) {
		f.load = loadNothing
		f.join(3)
		f.settle(soon)
		_, router := f.caller(f.count)
		owner := f.processes[0]
		otherSet := partition.New(owner.Coordinator(), "orders", f.count)
		routers := []*partition.Router[*state]{router, owner.router, partition.NewRouter[*state](owner.set), partition.NewRouter[*state](otherSet)}
		for _, router := range routers {
			f.callEach(router)
		}

		f.cluster.Node(1).Kill()
		time.Sleep(5 * time.Second)
		began := time.Now()
		for _, router := range routers {
			f.callEach(router)
		}
		require.Zero(f, time.Since(began))
	})
}

func TestDo_WaitsForOwner(t *testing.T) {
	const loadTime = 10 * time.Second
	run(t, 1, 1, func(f *fixture) {
		f.load = func(context.Context, *coordinator.Lease) (*state, error) {
			time.Sleep(loadTime)
			return new(state), nil
		}
		_, router := f.caller(f.count)
		ctx, cancel := context.WithTimeout(f.Context(), soon)
		defer cancel()
		err := f.do(ctx, router, "a", doNothing)
		require.ErrorIs(f, err, context.DeadlineExceeded)
		require.ErrorIs(f, err, partition.ErrNoOwner)

		f.join(1)
		began := time.Now()
		own := harness.Go(func() error { return f.do(f.Context(), f.processes[0].router, "a", doNothing) })
		f.stateOf(router, "a")
		require.NoError(f, harness.Receive(f, own))
		require.Less(f, time.Since(began), loadTime+200*time.Millisecond)
	})
}

func TestDo_WaitingCallsShareLookups(t *testing.T) {
	run(t, 1, 1024, func(f *fixture) {
		messages := func(calls int) uint64 {
			node, router := f.caller(f.count)
			ctx, cancel := context.WithCancel(f.Context())
			defer cancel()
			for i := range calls {
				go func() { _ = f.do(ctx, router, fmt.Sprint(i), doNothing) }()
			}
			return f.messages(node, 5*time.Second)
		}
		// After the first 7 rounds of lookups, each waits for at least 50 ms. A round sends one
		// read for each of a few calls, or else a list, which takes fewer. Up to 30 further
		// messages connect the client, watch the roster and keep the stream alive.
		const few = 10
		const limit = uint64((7+5*time.Second/(50*time.Millisecond))*few + 30)
		require.LessOrEqual(f, messages(few), limit)
		require.LessOrEqual(f, messages(1000), limit)
	})
}

// Work that keeps failing releases its lease before each attempt, so a list of a large set nearly
// always finds some partition without an owner.
func TestDo_FailingLoadsCauseNoMoreLookups(t *testing.T) {
	const (
		latency = 2 * time.Millisecond
		period  = 5 * time.Second
	)
	run(t, 1, 512, func(f *fixture) {
		f.loadUntil(nil, io.EOF)
		f.join(1)
		f.cluster.Delay(f.processes[0].ID(), 1, latency, latency)
		time.Sleep(period)
		node, router := f.caller(f.count)
		ctx, cancel := context.WithCancel(f.Context())
		defer cancel()
		for i := range 1000 {
			go func() { _ = f.do(ctx, router, fmt.Sprint(i), doNothing) }()
		}

		time.Sleep(period)
		// Two lists are at least 62 ms apart, and each takes one request for each of the 4 groups.
		require.Less(f, f.messages(node, period), uint64(500))
	})
}

// A list of all owners fails while any group is down.
func TestDo_OtherGroupIsDown(t *testing.T) {
	twoGroups := locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Groups = 2
		cfg.Replicas = 3
	})
	run(t, 6, 64, func(f *fixture) {
		f.load = loadNothing
		f.join(1)
		f.settle(soon)
		otherGroup := 3 - f.cluster.Group("orders/roster")
		for _, id := range admin.DescribeLocal(f.cluster.Node(1).Coordinator()).Groups[otherGroup-1].Voters {
			f.cluster.Isolate(int(id))
		}
		time.Sleep(afterExpiry)

		_, router := f.caller(f.count)
		owned := f.ownedBy(f.processes...)
		require.NotEmpty(f, owned)
		ctx, cancel := context.WithTimeout(f.Context(), coordinator.DefaultTTL)
		defer cancel()
		for _, n := range f.ownedBy(nil) {
			go func() { _ = f.do(ctx, router, f.keyIn(n), doNothing) }()
		}
		began := time.Now()
		harness.Parallel(len(owned), func(i int) { assert.NoError(f, f.do(ctx, router, f.keyIn(owned[i]), doNothing)) })
		require.Less(f, time.Since(began), 2*soon)
		f.cluster.Heal()
	}, twoGroups)
}

func TestDo_ForwardFails(t *testing.T) {
	runServing(t, func(f *fixture, _ *process, _ *state) {
		_, router := f.caller(f.count)
		for _, failure := range []error{io.EOF, partition.ErrNoOwner, coordinator.ErrUnavailable} {
			calls := 0
			err := router.Do(f.Context(), "a", doNothing, func(context.Context, partition.Owner) error {
				calls++
				require.Equal(f, 1, calls)
				return failure
			})
			require.Equal(f, failure, err)
		}
	})
}

func TestDo_SendsNothingToProcessThatHasLeft(t *testing.T) {
	for name, leave := range map[string]func(*fixture, *process){
		"stops": (*fixture).stop,
		"is killed": func(_ *fixture, p *process) {
			p.Kill()
			time.Sleep(coordinator.DefaultTTL)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runServing(t, func(f *fixture, p *process, _ *state) {
				_, router := f.caller(f.count)
				f.stateOf(router, "a")
				f.join(1)
				leave(f, p)
				time.Sleep(time.Second)
				require.NoError(f, router.Do(f.Context(), "a", doNothing, func(_ context.Context, owner partition.Owner) error {
					require.Equal(f, f.processes[1].value(), owner.Value)
					return nil
				}))
			})
		})
	}
}

func TestDo_CountsDiffer(t *testing.T) {
	run(t, 1, 4, func(f *fixture) {
		f.load = loadNothing
		f.join(1)
		f.settle(soon)
		for _, count := range []int{2, 1000} {
			_, router := f.caller(count)
			require.ErrorIs(f, f.do(f.Context(), router, "a", doNothing), partition.ErrCountMismatch)
		}

		late, err := f.client().Coordinator().Acquire(f.Context(), "orders/roster", coordinator.WithShared(), coordinator.WithMetadata("count=2 late"))
		require.NoError(f, err)
		defer late.ReleaseAsync()
		_, router := f.caller(f.count)
		f.callEach(router)
	})
}

func TestDo_NoRightToRead(t *testing.T) {
	for _, readable := range []string{"orders/roster", "orders/partition/"} {
		t.Run(readable, func(t *testing.T) {
			policy := harness.NewPolicyFile(t, fmt.Sprintf(`"caller": {"read": [%q]}`, readable))
			run(t, 1, 1, func(f *fixture) {
				f.load = loadNothing
				f.join(1)
				node := f.cluster.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "caller" })
				router := partition.NewRouter[*state](partition.New(node.Coordinator(), "orders", f.count))
				require.ErrorIs(f, f.do(f.Context(), router, "a", doNothing), coordinator.ErrPermissionDenied)
				require.Less(f, f.messages(node, 10*time.Second), uint64(50))

				policy.Set(f, "")
				time.Sleep(soon)
				f.stateOf(router, "a")
			}, policy.Option())
		})
	}
}

// The bubble also checks that no goroutine remains.
func TestDo_Shutdown(t *testing.T) {
	run(t, 1, 1, func(f *fixture) {
		node, router := f.caller(f.count)
		c := node.Coordinator()
		waiting := harness.Go(func() error { return f.do(f.Context(), router, "a", doNothing) })
		time.Sleep(soon)
		require.NoError(f, c.Shutdown(f.Context()))
		require.ErrorIs(f, harness.Receive(f, waiting), coordinator.ErrClosed)

		unused := partition.NewRouter[*state](partition.New(c, "orders", 1))
		require.ErrorIs(f, f.do(f.Context(), unused, "a", doNothing), coordinator.ErrClosed)
	})
}

func TestDo_InvalidArguments(t *testing.T) {
	runServing(t, func(f *fixture, p *process, s *state) {
		for _, set := range []*partition.Set{nil, partition.New(nil, "a", 1), partition.New(p.Coordinator(), "a", -1)} {
			router := partition.NewRouter[*state](set)
			require.ErrorIs(f, f.do(f.Context(), router, "a", doNothing), coordinator.ErrInvalid)
			require.ErrorIs(f, router.Serve(f.Context(), s.lease, nil), coordinator.ErrInvalid)
		}
		require.ErrorIs(f, f.do(f.Context(), p.router, "a", nil), coordinator.ErrInvalid)
		require.ErrorIs(f, p.router.Do(f.Context(), "a", doNothing, nil), coordinator.ErrInvalid)
	})
}
