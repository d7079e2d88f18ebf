package integration

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestReady_WaitsForReplacement(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.DefaultTimeouts)
		blockStep := func(step catalog.Action) {
			for _, n := range c.Nodes() {
				n.SetFaults(func(f *testcluster.Faults) { f.BlockedStep = string(step) })
			}
		}
		blockStep(catalog.Promote)
		c.Node(3).Close()
		c.Node(3).Wipe()

		third := c.Node(3).Start()
		testutil.Poll(t, "the new directory to be bound", func() bool { return third.Status().Member.Admitted })
		time.Sleep(5 * member.DefaultElectionTimeout)
		require.NoError(t, third.WaitAvailable(harness.Context(t)), "it can take locks")
		require.NoError(t, third.Available())
		require.ErrorIs(t, third.Ready(), coordinator.ErrUnavailable)
		require.ErrorContains(t, third.Status().Member.CatchUpErr, "become voters")
		time.Sleep(stalledRollout)
		require.ErrorContains(t, third.Ready(), "become voters", "there is no time limit with a quorum")
		blockStep("")
		testutil.Poll(t, "the replacement", func() bool { return testcluster.CheckCaughtUp(third) == nil })
		require.NoError(t, third.Ready())
	})
}

func TestLive_AfterStorageFailure(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, harness.Layout(1, 3))
		// failBriefly hides the store of a member until it has noticed.
		failBriefly := func(n *harness.Node) {
			store := protocoltest.StorePath(n.Dir())
			require.NoError(t, os.Rename(store, store+".hidden"))
			c.WaitFor(t, func() bool { return n.Status().Member.StorageErr != nil })
			require.NoError(t, os.Rename(store+".hidden", store))
		}
		first := c.Node(1)
		failBriefly(first)
		nextToken(t, first.Coordinator())
		require.NoError(t, first.Coordinator().Available())
		require.NoError(t, first.Coordinator().Live(), "it has just started")

		first.Clock().Advance(10 * time.Minute)
		lease := first.Acquire(t, "held")
		require.NoError(t, first.Coordinator().Live(), "it holds a lease")
		harness.Release(t, lease)
		require.ErrorContains(t, first.Coordinator().Live(), "holds no lease")

		failBriefly(c.Node(2))
		time.Sleep(10 * harness.ElectionTimeout)
		require.NoError(t, c.Node(3).Coordinator().Live())
		for _, n := range c.Nodes()[:2] {
			require.ErrorIs(t, n.Coordinator().Live(), member.ErrStorageFailed)
			require.ErrorContains(t, n.Coordinator().Live(), "no quorum")
			require.ErrorIs(t, n.Coordinator().Available(), member.ErrStorageFailed)
		}
		first.Restart()
		nextToken(t, c.Node(3).Coordinator())
	})
}
