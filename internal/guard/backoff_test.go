package guard

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBackoff_Limit(t *testing.T) {
	var limits []time.Duration
	for n := 1; n <= 9; n++ {
		limits = append(limits, backoffLimit(n)/time.Millisecond)
	}
	require.Equal(t, []time.Duration{2, 4, 8, 16, 32, 64, 128, 250, 250}, limits)
	require.Equal(t, maxBackoff, backoffLimit(1<<30))
}

// slowContext delays a select on Done until the longest backoff has elapsed.
type slowContext struct{ context.Context }

func (c slowContext) Done() <-chan struct{} {
	time.Sleep(maxBackoff)
	return c.Context.Done()
}

func TestBackoff_CancellationTakesPrecedence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		require.NoError(t, Backoff(ctx, 1))
		cancel()
		for range 100 { // select picks at random
			require.ErrorIs(t, Backoff(slowContext{ctx}, 1), context.Canceled)
		}
	})
}
