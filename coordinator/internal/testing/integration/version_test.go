package integration

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/internal/testutil"
)

// versionCluster is a cluster whose processes have the current or the next protocol version.
type versionCluster struct {
	*harness.Cluster
	t     *testing.T
	next  nextVersion
	ahead int // how far the version of the next process is ahead of the current one, from 0 to 2
}

func newVersionCluster(t *testing.T, ahead int) *versionCluster {
	c := &versionCluster{t: t, ahead: ahead}
	c.Cluster = harness.New(t, 3, harness.Prepare(func(_ int, p *testcluster.Process) {
		p.Env.ProtocolVersion = uint16(protocol.Version + c.ahead)
		if c.ahead == 1 {
			p.Env.Network = &nextNetwork{Network: p.Env.Network, next: &c.next}
		}
	}))
	return c
}

// connect starts a client.
func (c *versionCluster) connect(ahead int) *coordinator.Coordinator {
	c.ahead = ahead
	return c.AddClient().Coordinator()
}

// exercise makes client send each kind of request, and receive the common events.
func (c *versionCluster) exercise(client *coordinator.Coordinator) {
	t := c.t
	ctx := harness.Context(t)
	held, err := c.Node(1).Coordinator().Acquire(ctx, "contended")
	require.NoError(t, err)
	_, err = client.TryAcquire(ctx, "contended")
	require.ErrorIs(t, err, coordinator.ErrLocked)
	time.AfterFunc(time.Second, func() { _ = held.Release(ctx) })
	lease, err := client.Acquire(ctx, "contended")
	require.NoError(t, err)
	require.Greater(t, lease.Token(), held.Token())

	info, err := client.Inspect(ctx, "contended")
	require.NoError(t, err)
	require.Equal(t, lease.Token(), info.Holder.Token)
	listed := 0
	for _, err := range client.List(ctx, "contended") {
		require.NoError(t, err)
		listed++
	}
	require.Equal(t, 1, listed)
	status, err := admin.Describe(ctx, client)
	require.NoError(t, err)
	require.Len(t, status.Members, 3)

	require.NoError(t, c.Node(1).Coordinator().Revoke(ctx, "contended", lease.Token(), "test"))
	harness.Receive(t, lease.Context().Done())
	require.ErrorIs(t, context.Cause(lease.Context()), coordinator.ErrRevoked)
	_ = lease.Release(ctx)
}

func TestVersion_NewerClientAndOlderMembers(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, 0)
		client := c.connect(1)
		c.exercise(client)
		require.Positive(t, c.next.handshakes.Load())
	})
}

func TestVersion_OlderClientAndNewerMembers(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, 1)
		client := c.connect(0)
		c.exercise(client)
		require.Positive(t, c.next.handshakes.Load())
		require.Positive(t, c.next.responses.Load())
	})
}

// This shows that the other tests depend on the negotiated version.
func TestVersion_RequestThatIgnoresVersionIsNotExecuted(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, 0)
		c.next.ignoreVersion.Store(true)
		client := c.connect(1)
		ctx, cancel := context.WithTimeout(t.Context(), harness.TTL)
		defer cancel()
		_, err := client.Acquire(ctx, "key")
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestVersion_RollingUpgradeAndRollbackKeepLeases(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, 0)
		var clients []*coordinator.Coordinator
		var leases []*coordinator.Lease
		for ahead, key := range []string{"older", "newer"} {
			client := c.connect(ahead)
			lease, err := client.Acquire(harness.Context(t), key)
			require.NoError(t, err)
			clients = append(clients, client)
			leases = append(leases, lease)
		}
		for _, ahead := range []int{1, 0} {
			c.ahead = ahead
			for _, n := range c.Nodes() {
				require.NoError(t, n.Start().WaitAvailable(harness.Context(t)))
				time.Sleep(harness.TTL)
				for i, client := range clients {
					harness.RequireHeld(t, leases[i])
					c.exercise(client)
				}
			}
		}
		require.Positive(t, c.next.reports.Load())
		require.Positive(t, c.next.requestFields.Load())
		require.Positive(t, c.next.ops.Load())
		require.Positive(t, c.next.events.Load())
	})
}

func TestVersion_TwoApartIsRejected(t *testing.T) {
	testutil.Integration(t)
	for name, ahead := range map[string]struct{ members, client int }{"newer_client": {0, 2}, "newer_members": {2, 0}} {
		runInBubble(t, name, func(t *testing.T) {
			c := newVersionCluster(t, ahead.members)
			err := c.connect(ahead.client).WaitAvailable(harness.Context(t))
			require.ErrorIs(t, err, coordinator.ErrPeerRejected)
			require.ErrorContains(t, err, "may differ by at most 1: upgrade the older process")
		})
	}
}
