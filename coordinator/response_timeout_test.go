package coordinator

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestResponseTimer_RestartsWhenSessionOpens(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		g := c.view().groupOf(key1)
		commitTime := c.responseTimeout() * 2 / 3
		ctx, timer := c.startResponseTimer(context.Background(), g)
		defer timer.stop()
		start := time.Now()
		time.Sleep(commitTime)
		g.sessionID.Add(1)
		<-ctx.Done()
		require.InDelta(t, commitTime+c.responseTimeout(), time.Since(start), float64(timer.interval()))
	})
}

func TestResponseTimer_RestartsAreLimited(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		g := c.view().groupOf(key1)
		ctx, timer := c.startResponseTimer(context.Background(), g)
		defer timer.stop()
		for range 2 * (maxRestarts + 1) {
			g.sessionID.Add(1)
			time.Sleep(c.responseTimeout() / 2)
		}
		require.Equal(t, errNoResponse, contextError(ctx))
	})
}
