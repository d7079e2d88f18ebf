package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/statemachine"
)

// evictionCluster is a cluster with TLS. Without it, every client would be an admin.
type evictionCluster struct {
	*harness.Cluster
	ca    *tlstest.CA
	dirs  *certificateDirs
	admin *coordinator.Coordinator // has the name "app", which the tests evict
}

func newEvictionCluster(t *testing.T, members, groups int, changes ...func(*member.Config)) *evictionCluster {
	c := &evictionCluster{ca: tlstest.NewCA(t), dirs: newCertificateDirs(t)}
	files := c.dirs.issue("*.members.test", c.ca, time.Time{})
	replicas := 3
	if members == 1 {
		replicas = 0
	}
	c.Cluster = harness.New(t, members, harness.Layout(groups, replicas), locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.TLS = files
		cfg.ElectionTimeout = member.DefaultElectionTimeout
		cfg.TTL = trustTTL
		cfg.MaxTTL = 2 * trustTTL
		for _, change := range changes {
			change(cfg)
		}
	}))
	c.admin = addTLSClient(c.Cluster, c.dirs.issue("app.ops.test", c.ca, time.Time{})).Coordinator()
	return c
}

func (c *evictionCluster) client(name string) *harness.Node {
	return addTLSClient(c.Cluster, c.dirs.issue(name+".apps.test", c.ca, time.Time{}))
}

func requireEvicted(t *testing.T, err error) {
	t.Helper()
	require.ErrorIs(t, err, coordinator.ErrPermissionDenied)
	require.NotErrorIs(t, err, coordinator.ErrUnavailable)
	require.ErrorContains(t, err, `client "app" was evicted`)
}

func TestEvict(t *testing.T) {
	runInBubble(t, "life cycle", func(t *testing.T) {
		ctx := harness.Context(t)
		c := newEvictionCluster(t, 3, 2)
		app, other := c.client("app"), c.client("other")
		day := coordinator.WithMinHold(24 * time.Hour)
		delayed, held := c.KeyIn(1, "delayed"), c.KeyIn(2, "held")
		harness.Release(t, app.Acquire(t, delayed, day))
		lease := app.Acquire(t, held, day, coordinator.WithLockDelay(trustTTL))
		kept := other.Acquire(t, "kept")
		waiter := app.StartAcquire(t, "kept")
		other.WaitQueueLen(t, "kept", 1)
		adminLease, err := c.admin.Acquire(ctx, "admin")
		require.NoError(t, err)
		watch := func(n *harness.Node, until func(coordinator.KeyInfo) bool) <-chan error {
			return harness.Go(func() error {
				for info, err := range n.Coordinator().Watch(ctx, held) {
					if err != nil || until(info) {
						return err
					}
				}
				return nil
			})
		}
		ownWatch := watch(app, func(coordinator.KeyInfo) bool { return false })
		otherWatch := watch(other, func(info coordinator.KeyInfo) bool { return info.Holder != nil && info.Holder.Revoked })

		require.ErrorIs(t, admin.Evict(ctx, other.Coordinator(), "app"), coordinator.ErrPermissionDenied)
		promised := time.Now().Add(lease.Remaining())
		require.NoError(t, admin.Evict(ctx, c.admin, "app"))
		require.Empty(t, other.Inspect(t, delayed).Delayed)
		require.NoError(t, harness.Receive(t, otherWatch))

		// The process learns why, long before its lease would time out.
		harness.Receive(t, lease.Done())
		require.Greater(t, time.Until(promised), trustTTL/4)
		for _, err := range []error{lease.Err(), waiter.Err(), lease.Release(ctx)} {
			requireEvicted(t, err)
			require.ErrorIs(t, err, coordinator.ErrRevoked)
		}
		requireEvicted(t, harness.Receive(t, ownWatch))

		// The key passes on after the TTL, and without a delay.
		other.Acquire(t, held)
		require.WithinRange(t, time.Now(), promised, promised.Add(trustTTL))

		// However often it calls, it makes about one connection in two seconds.
		dials := func() (n uint64) {
			for _, m := range c.Nodes() {
				n += uint64(c.Traffic(app.ID(), m.ID()).Dials)
			}
			return n
		}
		before, start := dials(), time.Now()
		for range 5 {
			_, err = app.Coordinator().Acquire(ctx, "free")
			requireEvicted(t, err)
			_, err = app.Coordinator().TryAcquire(ctx, "free")
			requireEvicted(t, err)
			_, err = app.Coordinator().Inspect(ctx, "free")
			requireEvicted(t, err)
		}
		require.LessOrEqual(t, dials()-before, 1+uint64(time.Since(start)/time.Second))
		requireEvicted(t, app.Coordinator().Ready())
		requireEvicted(t, c.client("app").Coordinator().WaitReady(ctx))
		usage, err := admin.Clients(ctx, c.admin)
		require.NoError(t, err)
		require.Equal(t, admin.Usage{Name: "app", Evicted: true}, usage[0])

		require.NoError(t, admin.Readmit(ctx, c.admin, "app"))
		app.Acquire(t, delayed)
		require.ErrorIs(t, admin.Readmit(ctx, c.admin, "app"), coordinator.ErrNotFound)
		harness.RequireHeld(t, kept)
		harness.RequireHeld(t, adminLease)
	})

	// The process never meets a refusal, so only the group can tell it that its session has ended.
	runInBubble(t, "readmitted before the process notices", func(t *testing.T) {
		ctx := harness.Context(t)
		c := newEvictionCluster(t, 1, 1)
		app := c.client("app")
		lease := app.Acquire(t, "key", coordinator.WithTTL(2*trustTTL))
		c.Partition(app.ID(), 1)
		require.NoError(t, admin.Evict(ctx, c.admin, "app"))
		require.NoError(t, admin.Readmit(ctx, c.admin, "app"))
		c.Heal()
		harness.Receive(t, lease.Done())
		requireEvicted(t, lease.Err())
		_, err := app.TryAcquire(t, "key")
		require.ErrorIs(t, err, coordinator.ErrLocked)
	})

	runInBubble(t, "clears a full quota", func(t *testing.T) {
		const connections = 8
		c := newEvictionCluster(t, 1, 1, func(cfg *member.Config) {
			cfg.ClientLimits.MaxBytes = 1 << 20
			cfg.ClientLimits.MaxConnections = connections
		})
		for process := range 3 {
			app := c.client("app")
			for request := 0; ; request++ {
				var keys []string
				for i := range 64 {
					keys = append(keys, fmt.Sprint(process, "/", request, "/", i))
				}
				set, err := app.Coordinator().AcquireAll(harness.Context(t), keys, coordinator.WithMinHold(24*time.Hour))
				if err != nil {
					require.ErrorIs(t, err, coordinator.ErrQueueFull)
					break
				}
				harness.Release(t, set)
			}
			app.Close()
		}
		require.Greater(t, c.Node(1).GroupStatus("key").Keys, statemachine.MaxEntryKeys, "one entry must not suffice")
		for range connections {
			c.client("app")
		}
		time.Sleep(time.Second) // they take all the connections that they can
		operator := addTLSClient(c.Cluster, c.dirs.issue("alice.ops.test", c.ca, time.Time{})).Coordinator()

		require.NoError(t, admin.Evict(harness.Context(t), operator, "app"))
		require.Zero(t, c.Node(1).GroupStatus("key").Keys)
		c.WaitFor(t, func() bool { return c.Node(1).Status().Member.Clients == 2 }) // the admins
	})

	runInBubble(t, "group without a quorum", func(t *testing.T) {
		testutil.Integration(t)
		c := newEvictionCluster(t, 6, 2)
		key := c.KeyIn(2, "key")
		harness.Release(t, c.client("app").Acquire(t, key, coordinator.WithMinHold(24*time.Hour)))
		down := c.Dumps(2)[:2]
		for _, replica := range down {
			c.Node(replica.Node).Kill()
		}
		ctx, cancel := context.WithTimeout(t.Context(), trustTTL)
		defer cancel()
		err := admin.Evict(ctx, c.admin, "app")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.ErrorContains(t, err, "group 2")
		require.Equal(t, coordinator.OutcomeApplied, harness.Outcome(t, err))

		// Nobody repeats the call.
		for _, replica := range down {
			c.Node(replica.Node).Restart()
		}
		c.client("other").Acquire(t, key)
	})

	// The only survivor has joined after the eviction.
	runInBubble(t, "replacement, and recovery with more groups", func(t *testing.T) {
		testutil.Integration(t)
		c := newEvictionCluster(t, 3, 1)
		app := c.client("app")
		harness.Release(t, app.Acquire(t, "key", coordinator.WithMinHold(24*time.Hour)))
		require.NoError(t, admin.Evict(harness.Context(t), c.admin, "app"))
		c.Node(3).Wipe()
		c.Node(3).Restart()
		require.NoError(t, c.Node(3).WaitVoter(harness.Context(t)))
		require.NoError(t, c.WaitEqualDumps(harness.Context(t)))

		loseDisks(c.Cluster, 1, 2)
		requireEvicted(t, c.client("app").Coordinator().WaitReady(harness.Context(t)))
		startRecovery(t, c.Node(3).Coordinator(), admin.RecoveryOptions{Lost: []coordinator.NodeID{1, 2}, Groups: 3})
		c.WaitFor(t, func() bool { return c.admin.Status().Generation == 1 }) // a change does not follow a recovery
		require.NoError(t, admin.Evict(harness.Context(t), c.admin, "second"), "during the wait")
		requireEvicted(t, c.client("app").Coordinator().WaitReady(harness.Context(t)))
		require.ErrorIs(t, c.client("second").Coordinator().WaitReady(harness.Context(t)), coordinator.ErrPermissionDenied)

		require.NoError(t, admin.Readmit(harness.Context(t), c.admin, "app"))
		require.NoError(t, c.WaitReady(harness.Context(t)))
		for group := 1; group <= 3; group++ {
			app.Acquire(t, c.KeyIn(group, "key"))
		}
	})

	runInBubble(t, "restart and recovery", func(t *testing.T) {
		testutil.Integration(t)
		ctx := harness.Context(t)
		c := newEvictionCluster(t, 3, 1)
		app := c.client("app")
		app.Acquire(t, "key")
		require.NoError(t, admin.Evict(ctx, c.admin, "app"))
		for _, n := range c.Nodes() {
			n.Kill()
		}
		c.Node(1).Restart()
		requireEvicted(t, c.client("app").Coordinator().WaitReady(ctx))

		for _, id := range []int{2, 3} {
			c.Node(id).Wipe()
			c.Node(id).Restart()
		}
		harness.Recover(t, c.Node(1).Coordinator(), admin.RecoveryOptions{Lost: []coordinator.NodeID{2, 3}})
		require.NoError(t, c.WaitReady(harness.Context(t)))
		requireEvicted(t, app.Coordinator().WaitReady(harness.Context(t)))
		require.NoError(t, admin.Readmit(harness.Context(t), c.Node(1).Coordinator(), "app"))
		app.Acquire(t, "key")
		require.EqualValues(t, 1, app.Status().Generation)
	})
}
