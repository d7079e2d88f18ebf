package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
)

func TestMembership_GrowReplaceShrink(t *testing.T) {
	t.Parallel()
	for _, replicas := range []int{0, 3} {
		t.Run(fmt.Sprint("replicas=", replicas), func(t *testing.T) {
			t.Parallel()
			c := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *coordinator.Config) {
				cfg.Replicas, cfg.ElectionTimeout = replicas, locktest.ElectionTimeout
			}))
			ctx := harness.Context(t)
			admin := c.AddClient().Coordinator()
			lease, err := admin.Acquire(ctx, "held", coordinator.WithTTL(time.Hour))
			require.NoError(t, err)
			reconcile := func(err error) {
				t.Helper()
				require.NoError(t, err)
				start := time.Now()
				require.NoError(t, admin.WaitReconciled(ctx))
				info, err := admin.Cluster(ctx)
				require.NoError(t, err)
				t.Log(time.Since(start), info.Groups)
			}
			for range 4 {
				n := c.AddNode()
				reconcile(admin.AddMember(ctx, coordinator.NodeID(n.ID()), n.Address()))
			}
			c.Node(3).Wipe()
			c.Node(3).Restart()
			reconcile(admin.ReplaceMember(ctx, 3))
			reconcile(admin.RemoveMember(ctx, 1))
			reconcile(admin.RemoveMember(ctx, 4))
			require.ErrorIs(t, admin.RemoveMember(ctx, 5), coordinator.ErrUnsafeChange)
			require.NoError(t, lease.Release(ctx))
			next, err := c.Node(1).Coordinator().Acquire(ctx, "held")
			require.NoError(t, err)
			require.Greater(t, next.Token(), lease.Token())
		})
	}
}
