package guard

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

func TestLock_MutualExclusion(t *testing.T) {
	var m KeyMutex
	var wg sync.WaitGroup
	count := 0
	for range 500 {
		wg.Go(func() {
			unlock, err := m.Lock(t.Context(), "a")
			if err != nil {
				t.Error(err)
				return
			}
			defer unlock()
			n := count
			runtime.Gosched()
			count = n + 1
		})
	}
	wg.Wait()
	require.Equal(t, 500, count)
	require.Empty(t, m.entries)
}

func TestLock_Waiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := KeyMutex{MaxWaiters: 1}
		unlockA, err := m.Lock(t.Context(), "a")
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() {
			_, err := m.Lock(ctx, "a")
			done <- err
		}()
		synctest.Wait()
		require.Equal(t, 2, m.Callers("a"))

		_, err = m.Lock(t.Context(), "a")
		require.ErrorIs(t, err, ErrTooManyWaiters)
		unlockB, err := m.Lock(t.Context(), "b")
		require.NoError(t, err, "keys are independent")

		cancel()
		require.ErrorIs(t, <-done, context.Canceled)
		unlockA()
		unlockB()
		require.Empty(t, m.entries)
	})
}

func TestLock_CanceledContextOnFreeKey(t *testing.T) {
	var m KeyMutex
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 200 { // select picks at random
		_, err := m.Lock(ctx, "a")
		require.ErrorIs(t, err, context.Canceled)
	}
	require.Empty(t, m.entries)
}

// The entry of a key outlives its first caller if another one waits.
func TestLock_CopiesKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m KeyMutex
		var reused testutil.ReusedStrings
		unlock, err := m.Lock(t.Context(), reused.New("a"))
		require.NoError(t, err)
		go func() { _, _ = m.Lock(t.Context(), "a") }()
		synctest.Wait()
		unlock()
		synctest.Wait()
		reused.Overwrite()
		require.Equal(t, 1, m.Callers("a"))
	})
}
