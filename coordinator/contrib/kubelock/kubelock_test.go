package kubelock_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/contrib/kubelock"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// The timings are close to the longest that client-go accepts for this reservation.
const (
	leaseDuration = 2999 * time.Millisecond
	renewDeadline = 2990 * time.Millisecond
	retryPeriod   = 2490 * time.Millisecond
	reservation   = 6 * time.Second
	failover      = 4 * reservation // covers the TTL, a Raft election and a candidate's jitter
	key           = "leader"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

// A candidate runs a LeaderElector.
type candidate struct {
	*kubelock.Lock
	elector     *leaderelection.LeaderElector
	cancel      context.CancelFunc
	afterUpdate chan func() // runs in the elector's goroutine
	leads       atomic.Bool // from OnStartedLeading to OnStoppedLeading
	overlapped  atomic.Bool // the other candidate led when this one started to
}

func (c *candidate) Update(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	err := c.Lock.Update(ctx, record)
	select {
	case fault := <-c.afterUpdate:
		fault()
	default:
	}
	return err
}

func (c *candidate) run(t *testing.T, other *candidate) {
	elector, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock: c, LeaseDuration: leaseDuration, RenewDeadline: renewDeadline, RetryPeriod: retryPeriod, ReleaseOnCancel: true,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) {
				c.leads.Store(true)
				c.overlapped.Store(other.leads.Load())
			},
			OnStoppedLeading: func() { c.leads.Store(false) },
		},
	})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	c.elector = elector
	c.cancel = cancel
	go elector.Run(ctx)
	time.Sleep(2 * reservation)
}

// elect returns a leader on node 1 and a follower with the same identity on node 2.
func elect(t *testing.T) (c *locktest.Cluster, a, b *candidate) {
	c = locktest.New(t, 3)
	require.NoError(t, c.MoveLeader(t.Context(), key, 3))
	a = &candidate{Lock: newLock(t, c.Node(1), leaseDuration), afterUpdate: make(chan func())}
	b = &candidate{Lock: newLock(t, c.Node(2), leaseDuration)}
	a.run(t, b)
	b.run(t, a)
	require.True(t, a.leads.Load())
	require.False(t, b.elector.IsLeader())
	return c, a, b
}

func TestLock_LeadersDoNotOverlap(t *testing.T) {
	for name, fault := range map[string]func(*testing.T, *locktest.Cluster, *candidate){
		"partition": func(_ *testing.T, c *locktest.Cluster, _ *candidate) { c.Isolate(1) },
		"partition and short pause": func(_ *testing.T, c *locktest.Cluster, _ *candidate) {
			c.Isolate(1)
			time.Sleep(reservation - retryPeriod - renewDeadline - time.Millisecond)
		},
		"crash": func(_ *testing.T, c *locktest.Cluster, _ *candidate) { c.Node(1).Kill() },
		"crash as Raft leader": func(t *testing.T, c *locktest.Cluster, _ *candidate) {
			assert.NoError(t, c.MoveLeader(t.Context(), key, 1))
			c.Node(1).Kill()
		},
		"revocation": func(t *testing.T, c *locktest.Cluster, a *candidate) {
			assert.NoError(t, c.Node(3).Coordinator().Revoke(t.Context(), key, a.Lease().Token(), "test"))
		},
		"cancellation": func(_ *testing.T, _ *locktest.Cluster, a *candidate) { a.cancel() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, a, b := elect(t)
				a.afterUpdate <- func() { fault(t, c, a) }
				// b polls, so it could miss a short overlap. A waiter gets the key as soon as it is
				// free.
				ctx, cancel := context.WithTimeout(t.Context(), failover)
				defer cancel()
				start := time.Now()
				waiter, err := c.Node(2).Coordinator().Acquire(ctx, key)
				require.NoError(t, err)
				require.False(t, a.leads.Load(), "the key was free while its elector led")
				require.GreaterOrEqual(t, time.Since(start), reservation)
				require.NoError(t, waiter.Release(ctx))

				time.Sleep(reservation)
				require.True(t, b.leads.Load())
				require.False(t, b.overlapped.Load())
			})
		})
	}
}

func TestLock_SurvivesRaftLeaderCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a, b := elect(t)
		c.Node(c.Leader(key)).Kill()
		time.Sleep(failover)
		require.True(t, a.leads.Load())
		require.Nil(t, b.Lease())
	})
}

func TestLock_LongPauseEndsTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a, b := elect(t)
		a.afterUpdate <- func() { time.Sleep(failover + reservation) }
		c.Isolate(1)
		time.Sleep(failover)
		require.True(t, b.overlapped.Load(), "a paused elector cannot stop")
		require.False(t, a.Lease().Held())
		require.Greater(t, b.Lease().Token(), a.Lease().Token())

		c.Heal()
		b.cancel()
		synctest.Wait()
		require.NoError(t, b.Release(t.Context()))
		require.False(t, b.Lease().Held())
		time.Sleep(2 * reservation)
		require.False(t, a.leads.Load(), "it must stop although the key is free")

		a.run(t, b)
		require.Greater(t, a.Lease().Token(), b.Lease().Token())
	})
}

func newLock(t *testing.T, n *locktest.Node, leaseDuration time.Duration) *kubelock.Lock {
	lock, err := kubelock.New(t.Context(), n.Coordinator(), key, "pod", leaseDuration)
	require.NoError(t, err)
	return lock
}

func TestNew_RejectsLeaseDurationBeyondMaxTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 1)
		for _, n := range []*locktest.Node{c.Node(1), c.AddClient()} {
			_, err := kubelock.New(t.Context(), n.Coordinator(), key, "pod", 35*time.Second)
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			require.ErrorContains(t, err, "lower LeaseDuration (to 23s")
			newLock(t, n, 23*time.Second)
		}
	})
}

func TestRun_FreesKeyWhenWorkHasStopped(t *testing.T) {
	const windDown = 2 * time.Minute // even half of it is longer than the reservation and the TTL
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		elected := make(chan context.CancelFunc)
		var running sync.WaitGroup
		for _, n := range c.Nodes()[:2] {
			lock := newLock(t, n, 15*time.Second)
			ctx, stop := context.WithCancel(t.Context())
			config := runConfig(func(ctx context.Context) {
				elected <- stop
				<-ctx.Done()
				time.Sleep(windDown)
			})
			config.Callbacks.OnStoppedLeading = func() { time.Sleep(windDown / 2) }
			running.Go(func() { assert.NoError(t, lock.Run(ctx, config)) })
		}
		stopFirst := <-elected
		stopFirst()
		stopped := time.Now().Add(windDown)
		stopSecond := <-elected
		assert.WithinRange(t, time.Now(), stopped, stopped.Add(5*time.Second))
		stopSecond()
		running.Wait()
	})
}

// runConfig returns the usual configuration for Lock.Run.
func runConfig(work func(context.Context)) leaderelection.LeaderElectionConfig {
	return leaderelection.LeaderElectionConfig{
		RenewDeadline: 10 * time.Second,
		RetryPeriod:   2 * time.Second,
		Callbacks:     leaderelection.LeaderCallbacks{OnStartedLeading: work, OnStoppedLeading: func() {}},
	}
}

func TestRun_EndsWithWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := locktest.New(t, 1).Node(1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		lock := newLock(t, n, 15*time.Second)
		require.NoError(t, lock.Run(ctx, runConfig(func(context.Context) {})))
		require.NoError(t, ctx.Err(), "the key was held without any work")

		lock = newLock(t, n, 15*time.Second)
		err := lock.Run(ctx, runConfig(func(leading context.Context) {
			assert.NoError(t, n.Coordinator().Revoke(ctx, key, lock.Lease().Token(), "test"))
			<-leading.Done()
		}))
		require.ErrorIs(t, err, coordinator.ErrLeaseLost)
		require.ErrorContains(t, err, "revoked")
	})
}

func TestRun_RefusesUnsupportedOptions(t *testing.T) {
	for name, set := range map[string]func(*leaderelection.LeaderElectionConfig){
		"Coordinated": func(config *leaderelection.LeaderElectionConfig) { config.Coordinated = true },
		"Recovery": func(config *leaderelection.LeaderElectionConfig) {
			config.Recovery = new(leaderelection.RecoveryConfig)
		},
	} {
		t.Run(name, func(t *testing.T) {
			config := runConfig(func(context.Context) {})
			set(&config)
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				err := newLock(t, locktest.New(t, 1).Node(1), 15*time.Second).Run(ctx, config)
				require.ErrorIs(t, err, coordinator.ErrInvalid)
				require.ErrorContains(t, err, name)
			})
		})
	}
}

func TestRun_ReturnsRefusalAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 1)
		client := c.AddClient()
		c.Isolate(client.ID())
		client.Restart()
		lock := newLock(t, client, 35*time.Second)
		c.Heal()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := lock.Run(ctx, runConfig(func(context.Context) { t.Error("elected") }))
		require.ErrorIs(t, err, coordinator.ErrInvalid)
	})
}

// An elector that cannot read the key never tries to acquire it.
func TestRun_ReturnsRefusalOfRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := locktest.New(t, 1).Node(1)
		lock := newLock(t, n, 15*time.Second)
		n.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := lock.Run(ctx, runConfig(func(context.Context) { t.Error("elected") }))
		require.ErrorIs(t, err, coordinator.ErrClosed)
	})
}

func TestNew_CopiesStrings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 1).Node(1).Coordinator()
		var reused testutil.ReusedStrings
		l, err := kubelock.New(t.Context(), c, reused.New(key), reused.New("pod"), leaseDuration)
		require.NoError(t, err)
		reused.Overwrite()
		assert.Equal(t, key, l.Describe())
		assert.Equal(t, "pod", l.Identity())
	})
}

func TestRelease_NilReceiver(t *testing.T) {
	var l *kubelock.Lock
	require.ErrorIs(t, l.Release(t.Context()), coordinator.ErrInvalid)
}

func TestFormat_PrintsNoSharedState(t *testing.T) {
	require.Equal(t, `kubelock.Lock for ""`, fmt.Sprintf("%#v", new(kubelock.Lock)))
}
