package integration

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/host"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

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
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		policies := harness.NewPolicyFile(t, fmt.Sprintf(`"app": {"lock": ["app/"], "read": ["shared/"], "max_ttl": "%v", "max_min_hold": "1s"}`, harness.TTL))
		c := harness.New(t, 1, harness.Layout(2, 0), policies.Option())
		ctx := harness.Context(t)
		client := c.AddClientAs("app")
		app := client.Coordinator()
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
		requireDenied(t, errorOf(app.Acquire(ctx, "app/1", coordinator.WithLockDelay(time.Minute))), "including any lock-delay")
		requireDenied(t, errorOf(app.Inspect(ctx, secret)), reading)
		requireDenied(t, errorOf(app.Inspect(ctx, secret, coordinator.WithStaleRead())), reading)
		requireDenied(t, errorOf(app.LookupRequest(ctx, secret, "id")), reading)
		requireDenied(t, firstError(app.List(ctx, "secret/")), reading)
		requireDenied(t, firstError(app.Watch(ctx, secret)), reading)
		requireDenied(t, firstError(election.New(app, secret).Observe(ctx)), reading)
		requireDenied(t, app.Revoke(ctx, secret, token, "stuck"), reading)
		require.Less(t, time.Since(start), harness.ElectionTimeout/2)

		harness.RequireRenewal(t, held, harness.TTL)
		require.Zero(t, app.Status().MemberSwitches)
	})
}

func TestPolicy_ChangesOnline(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		policies := harness.NewPolicyFile(t, "")
		opened := time.Now()
		c := harness.New(t, 1, policies.Option())
		ctx := harness.Context(t)
		client := c.AddClientAs("app")
		app := client.Coordinator()
		held := client.Acquire(t, "old/held")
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
		time.Sleep(harness.ElectionTimeout)

		policies.Set(t, `"*": {"lock": ["new/"]}`)
		requireDenied(t, harness.Receive(t, oldWatch), "reading")
		requireDenied(t, errorOf(app.Acquire(ctx, "old/free")), "locking")
		client.Acquire(t, "new/free")
		require.NoError(t, harness.Receive(t, newWatch))

		// What the name has, it keeps until it gives it up.
		harness.Release(t, blocker)
		harness.Release(t, waiter.Lease())
		harness.RequireRenewal(t, held, harness.TTL)
		harness.Release(t, held)
		require.Nil(t, c.Node(1).Inspect(t, "old/held").Holder)

		// In the next two calls, the client has not heard of the change yet.
		c.Delay(1, client.ID(), harness.ElectionTimeout/10, harness.ElectionTimeout/10)
		setUnnoticed := func(tenants string) {
			policies.Write(t, tenants)
			sinceReload := time.Since(opened) % host.PolicyReloadInterval
			synctest.Sleep(host.PolicyReloadInterval - sinceReload)
		}
		setUnnoticed("")
		held = client.Acquire(t, "old/held")
		setUnnoticed(`"app": {}`)
		requireDenied(t, errorOf(app.Acquire(ctx, "old/other")), `locking "old/other"`)
		harness.RequireRenewal(t, held, harness.TTL)
	})
}

func TestPolicy_Limits(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const maxTTL = harness.TTL / 2
		policies := harness.NewPolicyFile(t, fmt.Sprintf(`"app": {"lock": [""], "max_ttl": "%v", "max_waiters": 1}`, maxTTL))
		c := harness.New(t, 1, policies.Option())
		ctx := harness.Context(t)

		// Only a TTL that nobody has chosen is shortened.
		requireDenied(t, errorOf(c.AddClientAs("app").Coordinator().Acquire(ctx, "a")), "a TTL of at most")
		client := c.AddClientAs("app", func(cfg *coordinator.ClientConfig) { cfg.TTL = 0 })
		requireDenied(t, errorOf(client.Coordinator().Acquire(ctx, "a", coordinator.WithTTL(coordinator.DefaultTTL))), "a TTL of at most")
		client.Acquire(t, "a")
		require.Equal(t, maxTTL, client.Inspect(t, "a").TTL)

		client.StartAcquire(t, "a")
		client.WaitQueueLen(t, "a", 1)
		_, err := client.Coordinator().Acquire(ctx, "a")
		require.ErrorContains(t, err, "a queue length of at most 1")
		require.NotErrorIs(t, err, coordinator.ErrPermissionDenied, "callers take that as final")
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
		c.AddClientAs("other").StartAcquire(t, "a")
		client.WaitQueueLen(t, "a", 2)
	})
}

// Each of three names may see only two of the three keys in a cycle.
func TestPolicy_DeadlockThroughHiddenKey(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		policies := harness.NewPolicyFile(t, `
			"alice": {"lock": ["apples", "beans"]},
			"bob":   {"lock": ["beans", "cherries"]},
			"carol": {"lock": ["cherries", "apples"]}`)
		c := harness.New(t, 1, harness.Layout(2, 0), policies.Option())
		names := []string{"alice", "bob", "carol"}
		keys := []string{"apples", "beans", "cherries"}
		var clients []*harness.Node
		var leases []*coordinator.Lease
		for i, name := range names {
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

// ErrLimitExceeded also stands for quotas, so its text must say that a key's queue is meant.
func TestFullQueue_SaysWhatToDo(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 1, harness.Layout(1, 0))
		faulty := c.AddClientAs("faulty")
		faulty.Acquire(t, "key")
		faulty.StartAcquire(t, "key")
		faulty.WaitQueueLen(t, "key", 1)
		other := c.AddClientAs("other", func(cfg *coordinator.ClientConfig) { cfg.Limits.MaxWaiters = 1 })
		_, err := other.Coordinator().Acquire(harness.Context(t), "key")
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
		require.ErrorContains(t, err, "Limits.MaxWaiters")
	})
}

func TestPolicy_RateCostsNoLease(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 1, harness.NewPolicyFile(t, `"app": {"lock": [""], "max_rate": 2}`).Option())
		client := c.AddClientAs("app")
		held := client.Acquire(t, "held")
		released := client.Acquire(t, "released")

		_, err := client.Coordinator().Acquire(t.Context(), "third")
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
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

const tenantDenied = `the policy file denies the tenant "app"`

func TestPolicy_DeniedTenantLosesItsLeases(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		policies := harness.NewPolicyFile(t, "")
		c := harness.New(t, 3, harness.DefaultTimeouts, policies.Option())
		ctx := harness.Context(t)
		app, other := c.AddClientAs("app"), c.AddClientAs("other")
		lease := app.Acquire(t, "key")
		kept := other.Acquire(t, "kept")

		policies.Set(t, `"app": {"deny": true, "lock": [""]}`)
		promised := time.Now().Add(lease.Remaining())
		time.Sleep(3 * member.DefaultElectionTimeout)
		requireDenied(t, errorOf(app.Coordinator().Acquire(ctx, "free")), tenantDenied)
		requireDenied(t, errorOf(app.Coordinator().Inspect(ctx, "free")), tenantDenied)
		requireDenied(t, app.Coordinator().Available(), tenantDenied)
		requireDenied(t, c.AddClientAs("app").Coordinator().WaitAvailable(ctx), tenantDenied)
		other.Acquire(t, "key")
		require.WithinRange(t, time.Now(), promised, promised.Add(coordinator.DefaultTTL))
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)

		policies.Set(t, "")
		time.Sleep(3 * member.DefaultElectionTimeout)
		for i, client := range c.Clients() {
			c.Node(client.ID()).Acquire(t, fmt.Sprint("free/", i))
		}
		harness.RequireHeld(t, kept)
	})
}

func TestPolicy_SurvivesLossOfAllDisks(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		policies := harness.NewPolicyFile(t, "")
		c := harness.New(t, 3, policies.Option(), locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Storage = member.Ephemeral
			cfg.MaxTTL = harness.TTL
		}))
		denied, limited := c.AddClientAs("app"), c.AddClientAs("limited")
		harness.Release(t, denied.Acquire(t, "key"))
		harness.Release(t, limited.Acquire(t, "key"))
		policies.Set(t, `"app": {"deny": true}, "limited": {"lock": ["limited/"]}`)
		old := c.Node(1).Status().ClusterID

		for _, n := range c.Nodes() {
			n.Wipe()
		}
		for _, n := range c.Nodes() {
			n.Restart()
		}
		require.NoError(t, c.WaitAvailable(harness.Context(t)))
		require.NotEqual(t, old, c.Node(1).Status().ClusterID)

		for _, client := range []*harness.Node{limited, c.AddClientAs("limited")} {
			harness.Release(t, client.Acquire(t, "limited/1"))
			requireDenied(t, errorOf(client.TryAcquire(t, "key")), "does not allow locking")
		}
		for _, client := range []*harness.Node{denied, c.AddClientAs("app")} {
			requireDenied(t, errorOf(client.TryAcquire(t, "key")), tenantDenied)
		}
	})
}

func TestPolicy_MissingAndDifferingFiles(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		files := map[int]harness.PolicyFile{}
		for node := 1; node <= 3; node++ {
			files[node] = harness.NewPolicyFile(t, "")
			require.NoError(t, os.Remove(string(files[node])))
		}
		c := harness.New(t, 3, harness.Stopped, locktest.WithConfig(func(node int, cfg *member.Config) { cfg.PolicyFile = string(files[node]) }))
		for _, n := range c.Nodes() {
			n.Start()
		}
		operator := c.AddClient().Coordinator()
		warnings := func() string {
			cluster, err := admin.Describe(harness.Context(t), operator)
			require.NoError(t, err)
			return fmt.Sprint(cluster.Warnings)
		}
		c.Node(1).Acquire(t, "own")
		app := c.AddClientAs("app")
		_, err := app.TryAcquire(t, "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.ErrorContains(t, err, "until it can load its policy file")
		require.Equal(t, 3, strings.Count(warnings(), "serves no clients"))
		require.ErrorContains(t, c.Node(1).Coordinator().Ready(), "policy file")

		// One member that accepts a tenant is enough.
		files[1].Set(t, "")
		files[2].Set(t, `"app": {"deny": true}`)
		app.Acquire(t, "key")
		for i := range 8 {
			c.AddClientAs("app").Acquire(t, fmt.Sprint("key/", i))
		}
		require.Contains(t, warnings(), "enforce different policies")

		files[2].Set(t, "")
		files[3].Set(t, "")
		require.Equal(t, "[]", warnings())
		require.NoError(t, c.Node(1).Coordinator().Ready())
		files[3].Set(t, "invalid")
		require.Contains(t, warnings(), "enforces the previous one")
	})
}

// The version of the catalog does not show that the policy has changed.
func TestPolicy_ChangesWhileDisconnected(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		policies := harness.NewPolicyFile(t, "")
		c := harness.New(t, 1, policies.Option())
		client := c.AddClientAs("app", func(cfg *coordinator.ClientConfig) { cfg.TTL = 0 })
		client.Inspect(t, "key")
		policies.Set(t, `"app": {"deny": true}`)
		policies.Set(t, `"app": {"lock": [""], "max_ttl": "5s"}`)
		client.Inspect(t, "key") // an idle client may not have reconnected yet
		client.Acquire(t, "key")
		require.Equal(t, 5*time.Second, client.Inspect(t, "key").TTL)
	})
}

func TestMaxTTL_LowerSettingOfMemberApplies(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const maxTTL = harness.TTL + time.Second
		c := harness.New(t, 1)
		client := c.AddClient()
		held := client.Acquire(t, "held")
		c.Node(1).Kill()
		c.Node(1).Restart(func(cfg *member.Config) { cfg.MaxTTL = maxTTL })
		for _, n := range []*harness.Node{client, c.Node(1)} {
			harness.Release(t, n.Acquire(t, "key", coordinator.WithLockDelay(time.Second)))
			for _, tooLong := range []coordinator.AcquireOption{coordinator.WithTTL(maxTTL + 1), coordinator.WithLockDelay(time.Second + 1)} {
				_, err := n.Coordinator().Acquire(harness.Context(t), "key", tooLong)
				require.ErrorIs(t, err, coordinator.ErrInvalid)
				require.ErrorContains(t, err, maxTTL.String()+" (Config.MaxTTL")
				require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
			}
		}
		harness.RequireRenewal(t, held, harness.TTL)
	})
}
