package coordinator_test

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
)

// The engine applies again what the store had not synced, and begins with that
// before Open has returned. It once met a group that could not tell its observers
// yet, which ended the process.
func TestAnObservedNodeIsOpenedAgainAfterACrash(t *testing.T) {
	t.Parallel()
	const groups = 32 // the first are busy while the last are opened
	cfg := coordinator.Config{Dir: t.TempDir(), Groups: groups, Observers: []coordinator.Observer{carrier{}}}
	store := vfs.NewCrashableMem()
	open := func() *coordinator.Coordinator {
		c, err := coordinator.Open(hooks.With(patient(t), hooks.Env{StoreFS: store}), cfg)
		require.NoError(t, err)
		require.NoError(t, c.WaitReady(patient(t)))
		return c
	}
	c := open()
	for i := range 4 * groups {
		lease, err := c.Acquire(patient(t), fmt.Sprintf("key %d", i))
		require.NoError(t, err)
		release(t, lease)
	}
	applied := c.Status().Groups[0].AppliedIndex
	crashed := store.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, c.Close())

	store = crashed
	c = open()
	defer func() { require.NoError(t, c.Close()) }()
	require.Greater(t, c.Status().Groups[0].AppliedIndex, applied)
}
