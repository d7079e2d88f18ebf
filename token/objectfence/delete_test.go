package objectfence

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// delayedStore calls before at the start of each Get and Remove.
type delayedStore struct {
	Store
	before func()
}

func (s delayedStore) Get(ctx context.Context, name Name) (Object, error) {
	s.before()
	return s.Store.Get(ctx, name)
}

func (s delayedStore) Remove(ctx context.Context, name Name) error {
	s.before()
	return s.Store.Remove(ctx, name)
}

func TestGuard_DeletesConcurrently(t *testing.T) {
	const objects, latency = 1937, 20 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		newArchivingGuard(t, store, objects+1)
		time.Sleep(time.Hour)
		var inProgress atomic.Int32
		g := newGuard(t, delayedStore{store, func() {
			assert.LessOrEqual(t, inProgress.Add(1), int32(32))
			time.Sleep(latency)
			inProgress.Add(-1)
		}})

		start := time.Now()
		receipts, err := g.PruneReceiptsOf(t.Context(), "r", time.Minute)
		require.NoError(t, err)
		require.EqualValues(t, objects, receipts)
		require.LessOrEqual(t, time.Since(start), 4*time.Second)
		t.Log("PruneReceiptsOf took", time.Since(start))

		start = time.Now()
		versions, err := g.DeleteUnreferenced(t.Context(), "r")
		require.NoError(t, err)
		require.Equal(t, objects, versions)
		require.LessOrEqual(t, time.Since(start), 2*time.Second)
	})
}

func TestDeleteEach_StopsAfterFailure(t *testing.T) {
	for want, fail := range map[string]func() error{
		errLost.Error(): func() error { return errLost },
		"panic: test":   func() error { panic("test") },
	} {
		synctest.Test(t, func(t *testing.T) {
			names := make([]Name, 100)
			names[0] = "bad"
			deleted, err := deleteEach(names, func(name Name) (bool, error) {
				time.Sleep(time.Second)
				if name == "bad" {
					return false, fail()
				}
				time.Sleep(time.Second)
				return true, nil
			})
			require.ErrorContains(t, err, want)
			require.EqualValues(t, 31, deleted, "the calls that were in progress")
		})
	}
}
