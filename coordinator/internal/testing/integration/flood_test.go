package integration

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestFlood_Watches(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 8
		c := harness.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ClientLimits.MaxWatches = limit }))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		// watch returns the error of a watch that ends within a second.
		watch := func(n *harness.Node, key string) error {
			ended := harness.Go(func() (err error) {
				for _, err = range n.Coordinator().Watch(ctx, key) {
				}
				return err
			})
			select {
			case err := <-ended:
				return err
			case <-time.After(time.Second):
				return nil
			}
		}
		noisy := c.AddClientAs("noisy")
		lease := noisy.Acquire(t, "held")
		for i := range limit / 2 {
			require.NoError(t, watch(noisy, fmt.Sprint(i)))
		}
		err := watch(noisy, "more")
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
		require.ErrorContains(t, err, "limit exceeded: refused by ")
		require.ErrorContains(t, err, `4 for client "noisy"`)
		require.ErrorContains(t, err, "ClientLimits.MaxWatches")
		require.NoError(t, watch(c.AddClientAs("quiet"), "more"))
		harness.RequireHeld(t, lease)
	})
}
