package admin_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

func setPolicy(t *testing.T, c *harness.Cluster, p admin.Policy) {
	t.Helper()
	require.NoError(t, admin.SetPolicy(harness.Context(t), c.Node(1).Coordinator(), p))
}

// firstError returns the error with which a List or Watch begins.
func firstError[T any](seq func(func(T, error) bool)) error {
	for _, err := range seq {
		return err
	}
	return nil
}

func errorOf[T any](_ T, err error) error { return err }

func requireDenied(t *testing.T, err error, text string) {
	t.Helper()
	require.ErrorIs(t, err, coordinator.ErrPermissionDenied)
	require.NotErrorIs(t, err, coordinator.ErrUnavailable)
	require.ErrorContains(t, err, text)
	require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
}

func TestPolicy_DeniesAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 1, harness.Layout(2, 0))
		ctx := harness.Context(t)
		client := c.AddClientAs("app")
		app := client.Coordinator()
		setPolicy(t, c, admin.Policy{Name: "app", Lock: []string{"app/"}, Read: []string{"shared/"}, MaxTTL: harness.TTL, MaxMinHold: time.Second})
		held := client.Acquire(t, "app/held")
		busy, secret := c.KeyIn(1, "app/busy"), c.KeyIn(2, "secret/")
		c.Node(1).Acquire(t, busy)
		c.Node(1).Acquire(t, "shared/1")
		token := c.Node(1).Acquire(t, secret).Token()

		var listed []string
		for info, err := range app.List(ctx, "") {
			require.NoError(t, err)
			listed = append(listed, info.Key)
		}
		require.Equal(t, []string{busy, "app/held", "shared/1"}, listed)
		require.NotNil(t, client.Inspect(t, "shared/1").Holder)

		const locking, reading = `the policy for "app" does not allow locking`, `the policy for "app" does not allow reading`
		lead := func(context.Context, *coordinator.Lease) error { return nil }
		start := time.Now()
		requireDenied(t, errorOf(app.Acquire(ctx, secret)), locking)
		requireDenied(t, errorOf(app.TryAcquire(ctx, "shared/1", coordinator.WithShared())), locking)
		requireDenied(t, errorOf(app.AcquireAll(ctx, []string{busy, secret})), locking)
		requireDenied(t, election.New(app, secret).Run(ctx, "", lead), locking)
		requireDenied(t, errorOf(app.Acquire(ctx, "app/1", coordinator.WithTTL(harness.TTL+1))), "a TTL of at most")
		requireDenied(t, errorOf(app.Acquire(ctx, "app/1", coordinator.WithMinHold(time.Hour))), "a minimum hold of at most 1s")
		requireDenied(t, errorOf(app.Acquire(ctx, "app/1", coordinator.WithLockDelay(time.Minute))), "a lock-delay of at most")
		requireDenied(t, errorOf(app.Inspect(ctx, secret)), reading)
		requireDenied(t, errorOf(app.Inspect(ctx, secret, coordinator.WithStaleRead())), reading)
		requireDenied(t, errorOf(app.LookupRequest(ctx, secret, "id")), reading)
		requireDenied(t, firstError(app.List(ctx, "secret/")), reading)
		requireDenied(t, firstError(app.Watch(ctx, secret)), reading)
		requireDenied(t, firstError(election.New(app, secret).Observe(ctx)), reading)
		requireDenied(t, app.Revoke(ctx, secret, token, "stuck"), reading)
		requireDenied(t, admin.DeletePolicy(ctx, app, "app"), "use an admin certificate")
		require.Less(t, time.Since(start), locktest.ElectionTimeout/2)

		harness.RequireRenewal(t, held, harness.TTL)
		require.Zero(t, app.Status().MemberSwitches)
	})
}

func TestPolicy_ChangesOnline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 1)
		ctx := harness.Context(t)
		client := c.AddClientAs("app")
		app := client.Coordinator()
		held := client.Acquire(t, "old/held")
		cache := coordinator.WithCache(time.Hour)
		harness.Release(t, client.Acquire(t, "old/cached", cache))
		blocker := c.Node(1).Acquire(t, "old/busy")
		waiter := client.StartAcquire(t, "old/busy")
		client.WaitQueueLen(t, "old/busy", 1)
		watch := func(key string) <-chan error {
			return harness.Go(func() error {
				for info, err := range app.Watch(ctx, key) {
					if err != nil || info.Holder != nil {
						return err
					}
				}
				return nil
			})
		}
		oldWatch, newWatch := watch("old/free"), watch("new/free")
		time.Sleep(locktest.ElectionTimeout)

		setPolicy(t, c, admin.Policy{Name: admin.DefaultName, Lock: []string{"new/"}})
		requireDenied(t, harness.Receive(t, oldWatch), "reading")
		requireDenied(t, errorOf(app.Acquire(ctx, "old/cached", cache)), "locking")
		client.Acquire(t, "new/free")
		require.NoError(t, harness.Receive(t, newWatch))

		// What the name has, it keeps until it gives it up.
		harness.Release(t, blocker)
		harness.Release(t, waiter.Lease())
		harness.RequireRenewal(t, held, harness.TTL)
		harness.Release(t, held)
		require.Nil(t, c.Node(1).Inspect(t, "old/held").Holder)

		// In the next two calls, the client has not heard of the change yet.
		c.Delay(1, client.ID(), locktest.ElectionTimeout/10, locktest.ElectionTimeout/10)
		require.NoError(t, admin.DeletePolicy(ctx, c.Node(1).Coordinator(), admin.DefaultName))
		held = client.Acquire(t, "old/held")
		setPolicy(t, c, admin.Policy{Name: "app"})
		requireDenied(t, errorOf(app.Acquire(ctx, "old/other")), `locking "old/other"`)
		harness.RequireRenewal(t, held, harness.TTL)
	})
}

func TestPolicy_Limits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxTTL = harness.TTL / 2
		c := harness.New(t, 1)
		ctx := harness.Context(t)
		err := admin.SetPolicy(ctx, c.Node(1).Coordinator(), admin.Policy{Name: "app", MaxTTL: locktest.ElectionTimeout})
		require.ErrorIs(t, err, coordinator.ErrInvalid)
		setPolicy(t, c, admin.Policy{Name: "app", Lock: []string{""}, MaxTTL: maxTTL, MaxWaiters: 1})

		// Only a TTL that nobody has chosen is shortened.
		requireDenied(t, errorOf(c.AddClientAs("app").Coordinator().Acquire(ctx, "a")), "a TTL of at most")
		client := c.AddClientAs("app", func(cfg *coordinator.ClientConfig) { cfg.TTL = 0 })
		requireDenied(t, errorOf(client.Coordinator().Acquire(ctx, "a", coordinator.WithTTL(coordinator.DefaultTTL))), "a TTL of at most")
		client.Acquire(t, "a")
		require.Equal(t, maxTTL, client.Inspect(t, "a").TTL)

		client.StartAcquire(t, "a")
		client.WaitQueueLen(t, "a", 1)
		_, err = client.Coordinator().Acquire(ctx, "a")
		requireDenied(t, err, "a queue length of at most 1")
		require.ErrorIs(t, err, coordinator.ErrQueueFull)
		c.AddClientAs("other").StartAcquire(t, "a")
		client.WaitQueueLen(t, "a", 2)
	})
}

// Each of three names may see only two of the three keys in a cycle.
func TestPolicy_DeadlockThroughHiddenKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 1, harness.Layout(2, 0))
		names := []string{"alice", "bob", "carol"}
		keys := []string{"apples", "beans", "cherries"}
		var clients []*harness.Node
		var leases []*coordinator.Lease
		for i, name := range names {
			setPolicy(t, c, admin.Policy{Name: name, Lock: []string{keys[i], keys[(i+1)%3]}})
			clients = append(clients, c.AddClientAs(name))
			leases = append(leases, clients[i].Acquire(t, keys[i]))
		}
		results := make([]error, 3)
		harness.Parallel(3, func(i int) {
			ctx, cancel := leases[i].Bind(harness.Context(t))
			defer cancel()
			results[i] = clients[i].Coordinator().Do(ctx, keys[(i+1)%3], func(context.Context, *coordinator.Lease) error { return nil })
			_ = leases[i].ReleaseAsync()
		})
		victims := 0
		for i, err := range results {
			if err == nil {
				continue
			}
			victims++
			var deadlock *coordinator.DeadlockError
			require.ErrorAs(t, err, &deadlock)
			require.Len(t, deadlock.Cycle, 3)
			require.Equal(t, coordinator.DeadlockWait{Held: true}, deadlock.Cycle[1])
			require.ErrorContains(t, err, "another process waits for a hidden key")
			require.NotContains(t, err.Error(), keys[(i+2)%3])
		}
		require.Equal(t, 1, victims)
	})
}

func TestPolicy_SurvivesReplacementAndRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups, cfg.MaxTTL = 1, harness.TTL }))
		ctx := harness.Context(t)
		want := admin.Policy{Name: "app", Lock: []string{"app/"}, MaxWaiters: 7}
		setPolicy(t, c, want)

		// Node 3 is replaced, and is then the only survivor.
		c.Node(3).Wipe()
		c.Node(3).Restart()
		require.NoError(t, c.Node(3).WaitVoter(ctx))
		for _, id := range []int{1, 2} {
			c.Node(id).Wipe()
		}
		for _, id := range []int{1, 2} {
			c.Node(id).Restart()
		}
		harness.Recover(t, c.Node(3).Coordinator(), admin.RecoveryOptions{Lost: []coordinator.NodeID{1, 2}, HoldersStopped: true})

		client := c.AddClientAs("app")
		client.Acquire(t, "app/1")
		requireDenied(t, errorOf(client.Coordinator().Acquire(ctx, "other")), "locking")
		policies, err := admin.Policies(ctx, c.Node(1).Coordinator())
		require.NoError(t, err)
		require.Equal(t, []admin.Policy{want}, policies)
	})
}

// ErrQueueFull also stands for quotas, so its text must say that a key's queue is meant.
func TestFullQueue_SaysWhatToDo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 1, harness.Layout(1, 0))
		faulty := c.AddClientAs("faulty")
		faulty.Acquire(t, "key")
		faulty.StartAcquire(t, "key")
		faulty.WaitQueueLen(t, "key", 1)
		other := c.AddClientAs("other", func(cfg *coordinator.ClientConfig) { cfg.Limits.MaxWaiters = 1 })
		_, err := other.Coordinator().Acquire(harness.Context(t), "key")
		require.ErrorIs(t, err, coordinator.ErrQueueFull)
		require.ErrorContains(t, err, "Limits.MaxWaiters")
	})
}

func TestPolicy_RateCostsNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 1)
		setPolicy(t, c, admin.Policy{Name: "app", Lock: []string{""}, MaxRate: 2})
		client := c.AddClientAs("app")
		held := client.Acquire(t, "held")
		released := client.Acquire(t, "released")

		_, err := client.Coordinator().Acquire(t.Context(), "third")
		require.ErrorIs(t, err, coordinator.ErrQueueFull)
		require.NotErrorIs(t, err, coordinator.ErrPermissionDenied)
		require.ErrorContains(t, err, "at most 2 acquires a second")
		harness.Release(t, released)
		for end := time.Now().Add(2 * harness.TTL); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
			_, err := client.Coordinator().TryAcquire(t.Context(), "held")
			require.Error(t, err)
		}
		harness.RequireHeld(t, held)
	})
}
