package coordinator_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

func TestStatus(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Limits.MaxWaiters = 1 }))
		ctx := harness.Context(t)
		co := n.Coordinator()
		require.NoError(t, c.MoveLeader(ctx, "key", 2))
		requireDelta := func(t *testing.T, delta uint64, count func(coordinator.Status) uint64, action func()) {
			t.Helper()
			before := count(co.Status())
			action()
			require.Equal(t, before+delta, count(co.Status()))
		}
		step(t, "identity", func() {
			s := co.Status()
			require.Equal(t, "locktest", s.Cluster)
			require.Equal(t, processOf(n), coordinator.Process{Node: s.NodeID, Client: s.Client, Instance: s.Instance})
			require.True(t, s.Admitted)
			require.NoError(t, s.Err)
			if r == clientRole {
				require.Len(t, s.Peers, 3)
				require.Equal(t, 1, c.Node(int(s.Groups[0].Via)).Status().Clients)
				return
			}
			require.EqualValues(t, 1, s.Incarnation)
			n.Restart()
			co = n.Coordinator()
			require.NoError(t, c.WaitReady(ctx))
			require.EqualValues(t, 2, co.Status().Incarnation)
		})
		step(t, "groups", func() {
			require.NoError(t, c.MoveLeader(ctx, "key", 2))
			lease := n.Acquire(t, "key")
			waiter := n.StartAcquire(t, "key")
			n.WaitQueueLen(t, "key", 1)
			require.NoError(t, c.WaitEqualDumps(ctx))
			waitPreferredMember(t, c, n, "key")
			c.WaitFor(t, func() bool { return n.GroupStatus("key").Leader == 2 })
			s := co.Status()
			require.Equal(t, 2, s.Requests)
			require.Len(t, s.Groups, locktest.Groups)
			g := s.Groups[c.Group("key")-1]
			require.Equal(t, c.Group("key"), g.Group)
			require.NotZero(t, g.Term)
			require.NotZero(t, g.AppliedIndex)
			g = c.Node(1).GroupStatus("key") // only members have totals
			require.Equal(t, []int{1, 1, 1, 1}, []int{g.Leases, g.Waiters, g.Keys, g.LongestQueue})
			require.Len(t, g.Sessions, 1)
			require.Equal(t, processOf(n), g.Sessions[0].Process)
			harness.Release(t, lease)
			harness.Release(t, waiter.Lease())
			c.WaitIdle(t)
		})
		step(t, "acquire results", func() {
			requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.Acquired }, func() { harness.Release(t, n.Acquire(t, "key")) })
			holder := c.Node(2).Acquire(t, "key")
			requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.Locked }, func() {
				requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.RejectedLocked }, func() {
					_, err := co.TryAcquire(ctx, "key")
					require.ErrorIs(t, err, coordinator.ErrLocked)
				})
			})
			requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.Timeouts }, func() {
				err := n.AcquireUntilTimeout(t, "key")
				require.ErrorIs(t, err, context.DeadlineExceeded)
			})
			n.WaitQueueLen(t, "key", 0)
			requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.Canceled }, func() {
				waiter := n.StartAcquire(t, "key")
				n.WaitQueueLen(t, "key", 1)
				requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.QueueFull }, func() {
					requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.RejectedQueueFull }, func() {
						_, err := co.Acquire(ctx, "key")
						require.ErrorIs(t, err, coordinator.ErrQueueFull)
					})
				})
				waiter.Cancel()
				require.ErrorIs(t, waiter.Err(), context.Canceled)
			})
			requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.Deadlocks }, func() {
				lease := n.Acquire(t, "mine")
				_, err := co.Acquire(lease.Context(), "mine")
				require.ErrorIs(t, err, coordinator.ErrWouldDeadlock)
				harness.Release(t, lease)
			})
			harness.Release(t, holder)
		})
		step(t, "losses", func() {
			requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.LostRenewalTimeout }, func() {
				lease := n.Acquire(t, "key")
				isolateFor(c, n, harness.TTL)
				require.False(t, lease.Held())
			})
			requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.LostMaxHold }, func() {
				lease := n.Acquire(t, "key", coordinator.WithTTL(2*harness.TTL), coordinator.WithMaxHold(harness.TTL))
				time.Sleep(harness.TTL)
				require.False(t, lease.Held())
			})
			c.WaitIdle(t)
			require.NoError(t, c.MoveLeader(ctx, "key", 2))
			requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.LostExpired }, func() {
				requireDelta(t, 1, func(s coordinator.Status) uint64 { return s.Expiries }, func() {
					lease := n.Acquire(t, "key")
					waitPreferredMember(t, c, n, "key") // a switch could skip the expiry event
					pauseUntil(t, n, lease.Done())
				})
			})
		})
		step(t, "batches and failures", func() {
			lease := n.Acquire(t, "key")
			before := co.Status()
			time.Sleep(harness.TTL / 2)
			require.Greater(t, co.Status().Batches, before.Batches)

			before = co.Status()
			c.Isolate(n.ID())
			_, err := co.TryAcquire(ctx, "key")
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			c.Heal()
			require.NoError(t, c.WaitReady(ctx))
			after := co.Status()
			require.Equal(t, before.Unavailable+1, after.Unavailable)
			require.Greater(t, after.Retries, before.Retries)
			require.Greater(t, after.RenewFailures, before.RenewFailures)
			require.True(t, lease.Held())

			leader, err := c.WaitLeader(ctx, "key")
			require.NoError(t, err)
			require.NoError(t, c.MoveLeader(ctx, "key", leader%3+1))
			c.WaitFor(t, func() bool {
				return co.Status().LeaderChanges > after.LeaderChanges
			})
		})
		step(t, "after Close", func() {
			before := co.Status()
			n.Close()
			after := co.Status()
			require.Equal(t, before.Acquired, after.Acquired)
			require.NoError(t, after.Err)
		})
	})
}

func TestHealth_NotReadyWhileIsolated(t *testing.T) {
	t.Parallel()
	for _, state := range []string{"busy", "idle", "starting"} {
		t.Run(state, func(t *testing.T) {
			forEachRole(t, func(t *testing.T, r role) {
				c, n := r.setup(t, 3)
				require.NoError(t, n.Coordinator().Ready())
				for _, peer := range c.Nodes() {
					c.BlackHole(n.ID(), peer.ID())
					c.BlackHole(peer.ID(), n.ID())
				}
				switch state {
				case "busy":
					n.StartAcquire(t, "key")
				case "starting":
					n.Kill()
					n.Restart()
					require.Error(t, n.Coordinator().Ready())
				}
				co := n.Coordinator()
				c.WaitFor(t, func() bool { return co.Ready() != nil })
				require.ErrorIs(t, co.Ready(), coordinator.ErrUnavailable)
				require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, co.Ready()))
				require.NoError(t, co.Live())

				c.Heal()
				c.WaitFor(t, func() bool { return co.Ready() == nil })
			})
		})
	}
}

func TestHealth_DuringShutdown(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		ctx := harness.Context(t)
		co := n.Coordinator()
		c.WaitFor(t, func() bool { return co.Ready() == nil })
		lease := n.Acquire(t, "key")
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		require.ErrorIs(t, co.Shutdown(canceled), context.Canceled)
		require.ErrorIs(t, co.Ready(), coordinator.ErrClosed)
		require.True(t, lease.Held())
		require.NoError(t, co.Live())
		harness.Release(t, lease)
		n.Close()
		require.ErrorIs(t, co.Ready(), coordinator.ErrClosed)
		require.NoError(t, co.Live())
	})
}

func TestHealth_Handlers(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		co := n.Coordinator()
		c.WaitFor(t, func() bool { return co.Ready() == nil })
		handlers := map[string]http.Handler{"Live": co.LiveHandler(), "Ready": co.ReadyHandler()}
		serve := func(name, method string) *httptest.ResponseRecorder {
			resp := httptest.NewRecorder()
			handlers[name].ServeHTTP(resp, httptest.NewRequest(method, "/any/path", nil))
			return resp
		}
		for name := range handlers {
			for _, method := range []string{http.MethodGet, http.MethodHead} {
				resp := serve(name, method)
				require.Equal(t, http.StatusOK, resp.Code, "%s %s", method, name)
				require.Equal(t, "text/plain; charset=utf-8", resp.Header().Get("Content-Type"))
				require.Equal(t, "ok\n", resp.Body.String()) // a real server omits the body for HEAD
			}
			for _, method := range []string{http.MethodPost, http.MethodPut, http.MethodDelete, http.MethodOptions, "get"} {
				resp := serve(name, method)
				require.Equal(t, http.StatusMethodNotAllowed, resp.Code, "%s %s", method, name)
				require.Equal(t, "GET, HEAD", resp.Header().Get("Allow"))
			}
		}
		n.Close()
		resp := serve("Ready", http.MethodGet)
		require.Equal(t, http.StatusServiceUnavailable, resp.Code)
		require.Equal(t, co.Ready().Error()+"\n", resp.Body.String())
		require.Equal(t, "text/plain; charset=utf-8", resp.Header().Get("Content-Type"))
		require.Equal(t, http.StatusOK, serve("Live", http.MethodGet).Code)
	})
}
