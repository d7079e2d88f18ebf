package integration

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// newClusterWithLimits starts three members with one group. The tenant "restricted" has a policy.
func newClusterWithLimits(t *testing.T, limits member.ClientLimits) *harness.Cluster {
	policies := harness.NewPolicyFile(t, `"restricted": {"lock": ["restricted/"]}`)
	return harness.New(t, 3, policies.Option(), locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Groups = 1
		cfg.ClientLimits = limits
		cfg.MaxTTL = time.Hour
	}))
}

// usageOf returns the usage of an ordinary client's name.
func usageOf(t *testing.T, operator *coordinator.Coordinator, name string) admin.Usage {
	list, err := admin.Clients(harness.Context(t), operator)
	require.NoError(t, err)
	i := slices.IndexFunc(list, func(u admin.Usage) bool { return u.Name == name && !u.Admin })
	require.NotEqual(t, -1, i, "%q is not in %+v", name, list)
	return list[i]
}

// lockInTurn starts clients with the same name one after the other, until one is refused. Each
// calls lock and then crashes. It returns the number of successes, and the error.
func lockInTurn(c *harness.Cluster, name string, lock func(client *coordinator.Coordinator, key string) error) (int, error) {
	for n := 0; ; n++ {
		client := c.AddClientAs(name)
		err := lock(client.Coordinator(), fmt.Sprint(name, "/", n))
		client.Kill()
		if err != nil {
			return n, err
		}
	}
}

func TestQuota_OnlyTheFaultyNameIsRefused(t *testing.T) {
	testutil.Integration(t)
	runInBubble(t, "sessions", func(t *testing.T) {
		c := newClusterWithLimits(t, member.ClientLimits{MaxSessions: 8})
		leaveLease := func(client *coordinator.Coordinator, key string) error {
			_, err := client.Acquire(harness.Context(t), key, coordinator.WithTTL(time.Hour))
			return err
		}
		n, err := lockInTurn(c, "faulty", leaveLease)
		require.Equal(t, 4, n)
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
		require.ErrorContains(t, err, "client faulty uses 4 of its quota of 4 sessions")
		require.NoError(t, leaveLease(c.AddClientAs("app").Coordinator(), "app"))

		// More faulty names take the rest. The admin still gets a lock, and sees who is at fault.
		for _, name := range []string{"second", "third", "fourth"} {
			_, err = lockInTurn(c, name, leaveLease)
		}
		require.ErrorContains(t, err, "client faulty uses 4 of the group's 8 sessions, which leaves a quota of 0 for client fourth")
		operator := c.AddClient()
		operator.Acquire(t, "admin")
		usage := usageOf(t, operator.Coordinator(), "faulty")
		require.Equal(t, 4, usage.Leases)
		require.InDelta(t, 1, usage.SessionShare, 0)

		// A client with a policy does not learn the names of others.
		_, err = lockInTurn(c, "restricted", leaveLease)
		require.ErrorContains(t, err, "another client uses 4 of the group's 8 sessions")
	})

	runInBubble(t, "minimum holds", func(t *testing.T) {
		const size = 192 + 192 + 768 + len("faulty/0")
		c := newClusterWithLimits(t, member.ClientLimits{MaxBytes: 8 * size})
		leaveHold := func(client *coordinator.Coordinator, key string) error {
			lease, err := client.Acquire(harness.Context(t), key, coordinator.WithMinHold(24*time.Hour))
			if err != nil {
				return err
			}
			return lease.Release(harness.Context(t))
		}
		n, err := lockInTurn(c, "faulty", leaveHold)
		require.Equal(t, 4, n)
		require.ErrorContains(t, err, fmt.Sprintf("client faulty uses %d of its quota of %[1]d bytes", 4*size))

		// Members have a quota of their own for delays, and can take other locks when it is full.
		first := c.Node(1)
		for i := range 4 {
			require.NoError(t, leaveHold(first.Coordinator(), fmt.Sprint("member/", i)))
		}
		require.ErrorContains(t, leaveHold(first.Coordinator(), "member/4"), "bytes of minimum holds and lock-delays")
		harness.Release(t, first.Acquire(t, "member/4"))

		for _, n := range c.Nodes() {
			n.Close()
		}
		for _, n := range c.Nodes() {
			n.Restart()
		}
		require.NoError(t, c.Node(1).WaitAvailable(harness.Context(t)))
		require.ErrorIs(t, leaveHold(c.AddClientAs("faulty").Coordinator(), "faulty/9"), coordinator.ErrLimitExceeded)
		require.NoError(t, leaveHold(c.AddClientAs("app").Coordinator(), "app"))
		require.Equal(t, 4, usageOf(t, first.Coordinator(), "faulty").Delays)
	})
}

func TestClients_CountsAllGroupsAndMembers(t *testing.T) {
	testutil.Integration(t)
	runInBubble(t, "usage", func(t *testing.T) {
		// Each member stores only some of the groups.
		c := harness.New(t, 6, harness.Layout(4, 3))
		app := c.AddClientAs("app").Coordinator()
		const leases = 20
		for i := range leases {
			_, err := app.Acquire(harness.Context(t), fmt.Sprint(i))
			require.NoError(t, err)
		}
		watchCtx, stopWatch := context.WithCancel(t.Context())
		defer stopWatch()
		go func() {
			for range app.Watch(watchCtx, "0") {
			}
		}()

		_, err := admin.Clients(harness.Context(t), app)
		require.ErrorIs(t, err, coordinator.ErrPermissionDenied)

		operator := c.AddClient().Coordinator()
		for _, reader := range []*coordinator.Coordinator{operator, c.Node(4).Coordinator()} {
			testutil.Poll(t, "the watch", func() bool { return usageOf(t, reader, "app").Watches == 1 })
			usage := usageOf(t, reader, "app")
			require.Equal(t, 4, usage.Sessions)
			require.Equal(t, leases, usage.Leases)
			require.Positive(t, usage.Connections)
		}

		c.Node(4).Kill()
		list, err := harness.Retry(t, func(ctx context.Context) ([]admin.Usage, error) { return admin.Clients(ctx, operator) })
		require.NoError(t, err, "a member that is down is left out")
		require.NotEmpty(t, list)
	})

	runInBubble(t, "several pages", func(t *testing.T) {
		c := harness.New(t, 1, harness.Layout(1, 0))
		const names = protocol.MaxPageUsage + 10
		for i := range names {
			client := c.AddClientAs(fmt.Sprint("app-", i))
			_, err := client.Coordinator().Acquire(harness.Context(t), fmt.Sprint(i))
			require.NoError(t, err)
			client.Kill()
		}
		list, err := admin.Clients(harness.Context(t), c.Node(1).Coordinator())
		require.NoError(t, err)
		require.Len(t, list, names)
	})
}
