package integration

import (
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
)

func TestReady_WaitsForReplacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newManualCluster(t, false)
		var blocked atomic.Bool
		blocked.Store(true)
		defer blocked.Store(false)
		env := hooks.Env{OnStep: func(step string) {
			for step == string(catalog.Promote) && blocked.Load() {
				time.Sleep(locktest.ElectionTimeout)
			}
		}}
		m.open(1, env)
		m.open(2, env)
		third := m.open(3, env)
		poll(t, "the first start", func() bool { return third.Ready() == nil })
		require.NoError(t, third.Close())
		require.NoError(t, os.RemoveAll(m.nodeDir(3)))

		third = m.open(3, env)
		poll(t, "the new directory to be bound", func() bool { return third.Status().Member.Admitted })
		time.Sleep(5 * locktest.ElectionTimeout)
		require.Zero(t, third.Status().Groups[1].Via, "an unused group is not probed during its replacement")
		require.NoError(t, third.WaitReady(harness.Context(t)), "it can take locks")
		require.ErrorIs(t, third.Ready(), coordinator.ErrUnavailable)
		require.ErrorContains(t, third.Ready(), "become voters")
		blocked.Store(false)
		poll(t, "the replacement", func() bool { return third.Ready() == nil })
	})
}
