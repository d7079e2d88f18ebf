package member

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

func TestDevelopment_StartsEmptyWithLongTTL(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	log := setEnv(t, "DEVELOPMENT=true")
	start := func(wantDirs int) (*coordinator.Coordinator, *coordinator.Lease) {
		c, err := OpenOrConnect(t.Context())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() }) // it may report the lease
		lease, err := c.Acquire(t.Context(), "key", coordinator.WithTTL(5*time.Second), coordinator.WithLockDelay(time.Second))
		require.NoError(t, err)
		require.Greater(t, lease.Remaining(), 12*time.Hour)
		info, err := c.Inspect(t.Context(), "key")
		require.NoError(t, err)
		require.Greater(t, info.TTL, lease.Remaining())
		dirs, err := os.ReadDir(os.TempDir())
		require.NoError(t, err)
		require.Len(t, dirs, wantDirs)
		return c, lease
	}

	first, abandoned := start(1)
	_, err := first.Acquire(t.Context(), "other", coordinator.WithTTL(2*DefaultMaxTTL))
	require.ErrorIs(t, err, coordinator.ErrInvalid, "production would reject this TTL")
	require.ErrorIs(t, abandoned.EnsureRemaining(t.Context(), time.Minute), coordinator.ErrInvalid, "it exceeds the requested TTL")
	require.NoError(t, first.Close())
	require.Contains(t, log.String(), "development mode")

	_, lease := start(1)
	require.Greater(t, lease.Token(), abandoned.Token(), "the database keeps its fences")
	start(2) // the directory of a running member stays
}
