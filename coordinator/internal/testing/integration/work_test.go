package integration

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// A release unblocks more readers than one entry may grant, and a writer then contends with all of
// them. Their releases do not fit in one entry either.
func TestWork_ContinuesInLaterEntries(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const readers = 2*statemachine.MaxEntryKeys/statemachine.MaxClaims + 1
		c := harness.New(t, 3)
		var keys []string
		for i := range statemachine.MaxClaims {
			keys = append(keys, fmt.Sprint("{tag}", i))
		}
		client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Limits.MaxKeys = statemachine.MaxClaims })
		writer := c.Node(1).Acquire(t, keys[0])
		leases := make([]*coordinator.LeaseSet, readers)
		granted := harness.Go(func() error {
			harness.Parallel(readers, func(i int) {
				var err error
				leases[i], err = client.Coordinator().AcquireAll(harness.Context(t), keys, coordinator.WithShared())
				if err != nil {
					t.Errorf("reader %d: %v", i, err)
				}
			})
			return nil
		})
		c.Node(1).WaitQueueLen(t, keys[0], readers)
		harness.Release(t, writer)
		harness.Receive(t, granted)
		require.False(t, t.Failed())

		next := c.Node(2).StartAcquire(t, keys[1])
		for _, lease := range leases {
			harness.Receive(t, lease.Contended())
		}
		harness.Parallel(readers, func(i int) { harness.Release(t, leases[i]) })
		harness.Release(t, next.Lease())
		c.WaitIdle(t)
	})
}
