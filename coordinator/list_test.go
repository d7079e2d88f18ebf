package coordinator_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
)

func TestList_LimitsHoldersAndWaiters(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		const requests, listed = 40, 32
		c, n := r.setup(t, 1, oneGroup)
		ctx := harness.Context(t)
		for range requests {
			n.Acquire(t, "key", coordinator.WithShared())
		}
		for range requests {
			go n.Coordinator().Acquire(ctx, "key")
		}
		c.WaitFor(t, func() bool { return len(n.Inspect(t, "key").Waiters) == requests })
		all := n.Inspect(t, "key")
		require.Len(t, all.Holders, requests)

		list := func(opts ...coordinator.ReadOption) (only coordinator.KeyInfo) {
			for info, err := range n.Coordinator().List(ctx, "", opts...) {
				require.NoError(t, err)
				only = info
			}
			return only
		}
		info := list()
		require.Equal(t, all.Holders[:listed], info.Holders)
		require.Equal(t, requests-listed, info.Unlisted)
		require.Equal(t, all.Waiters[:listed], info.Waiters)
		require.Equal(t, requests, info.QueueLength)
		require.Equal(t, all.Waiters, list(coordinator.WithMaxWaiters(requests)).Waiters)
	})
}

func TestList_PrefixWithHashTag(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		for tenant := range 4 {
			prefix := fmt.Sprintf("{%d}/", tenant)
			n.Acquire(t, prefix+"key")
			var got []coordinator.KeyInfo
			for info, err := range n.Coordinator().List(harness.Context(t), prefix) {
				require.NoError(t, err)
				got = append(got, info)
			}
			require.Len(t, got, 1)
			require.Equal(t, n.Inspect(t, prefix+"key").Group, got[0].Group)
		}
	})
}
