package integration

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/transport"
)

// versionCluster is a cluster whose processes have the current or the next protocol version.
type versionCluster struct {
	*manualCluster
	next    nextVersion
	members map[coordinator.NodeID]*coordinator.Coordinator
}

// newVersionCluster starts three members whose versions are ahead of the current one by 0 to 2.
func newVersionCluster(t *testing.T, ahead int) *versionCluster {
	c := &versionCluster{manualCluster: newManualCluster(t, false), members: map[coordinator.NodeID]*coordinator.Coordinator{}}
	for id := range c.peers {
		c.members[id] = c.open(id, c.env(c.peers[id], ahead))
	}
	for _, m := range c.members {
		require.NoError(t, m.WaitReady(harness.Context(t)))
	}
	return c
}

func (c *versionCluster) env(address string, ahead int) hooks.Env {
	if ahead == 1 {
		return c.next.env(c.network.Host(address))
	}
	return hooks.Env{ProtocolVersion: uint16(protocol.Version + ahead), Network: c.network.Host(address)}
}

// connect starts a client.
func (c *versionCluster) connect(ahead int) (*coordinator.Coordinator, error) {
	client, err := coordinator.Connect(hooks.With(harness.Context(c.t), c.env("client", ahead)), coordinator.ClientConfig{
		Cluster: "manual", Seeds: slices.Collect(maps.Values(c.peers)), TLS: transport.Insecure, TTL: harness.TTL,
	})
	if err == nil {
		c.t.Cleanup(func() { _ = client.Close() })
	}
	return client, err
}

// exercise makes client send each kind of request, and receive the common events.
func (c *versionCluster) exercise(client *coordinator.Coordinator) {
	t := c.t
	ctx := harness.Context(t)
	held, err := c.members[1].Acquire(ctx, "contended")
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
	status, err := client.Cluster(ctx)
	require.NoError(t, err)
	require.Len(t, status.Members, 3)

	require.NoError(t, c.members[1].Revoke(ctx, "contended", lease.Token(), "test"))
	harness.Receive(t, lease.Context().Done())
	require.ErrorIs(t, context.Cause(lease.Context()), coordinator.ErrRevoked)
	_ = lease.Release(ctx)
}

func TestVersion_NewerClientAndOlderMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, 0)
		client, err := c.connect(1)
		require.NoError(t, err)
		c.exercise(client)
		require.Positive(t, c.next.handshakes.Load())
	})
}

func TestVersion_OlderClientAndNewerMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, 1)
		client, err := c.connect(0)
		require.NoError(t, err)
		c.exercise(client)
		require.Positive(t, c.next.handshakes.Load())
		require.Positive(t, c.next.responses.Load())
	})
}

// This shows that the other tests depend on the negotiated version.
func TestVersion_RequestThatIgnoresVersionIsNotExecuted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, 0)
		c.next.ignoreVersion.Store(true)
		client, err := c.connect(1)
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), harness.TTL)
		defer cancel()
		_, err = client.Acquire(ctx, "key")
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestVersion_RollingUpgradeAndRollbackKeepLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVersionCluster(t, 0)
		var clients []*coordinator.Coordinator
		var leases []*coordinator.Lease
		for ahead, key := range []string{"older", "newer"} {
			client, err := c.connect(ahead)
			require.NoError(t, err)
			lease, err := client.Acquire(harness.Context(t), key)
			require.NoError(t, err)
			clients = append(clients, client)
			leases = append(leases, lease)
		}
		for _, ahead := range []int{1, 0} {
			for _, id := range slices.Sorted(maps.Keys(c.peers)) {
				require.NoError(t, c.members[id].Close())
				c.members[id] = c.open(id, c.env(c.peers[id], ahead))
				require.NoError(t, c.members[id].WaitReady(harness.Context(t)))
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
	for name, ahead := range map[string]struct{ members, client int }{"newer_client": {0, 2}, "newer_members": {2, 0}} {
		runInBubble(t, name, func(t *testing.T) {
			c := newVersionCluster(t, ahead.members)
			client, err := c.connect(ahead.client)
			if err == nil {
				err = client.WaitReady(harness.Context(t))
			}
			require.ErrorIs(t, err, coordinator.ErrPeerRejected)
			require.ErrorContains(t, err, "may differ by at most 1: upgrade the older process")
		})
	}
}
