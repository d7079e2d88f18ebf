package integration

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestReady_WaitsForReplacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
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
		time.Sleep(5 * locktest.ElectionTimeout)
		require.Zero(t, third.Status().Groups[1].Via, "an unused group is not checked during its replacement")
		require.NoError(t, third.WaitReady(harness.Context(t)), "it can take locks")
		require.ErrorIs(t, third.Ready(), coordinator.ErrUnavailable)
		require.ErrorContains(t, third.Ready(), "become voters")
		blockStep("")
		testutil.Poll(t, "the replacement", func() bool { return third.Ready() == nil })
	})
}
