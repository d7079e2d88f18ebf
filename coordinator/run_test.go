package coordinator

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestRun(t *testing.T) {
	for name, tt := range map[string]struct {
		signal, fatal bool
		result        func(context.Context) error
		want          error
	}{
		"work ends":               {result: func(context.Context) error { return nil }},
		"work fails":              {result: func(context.Context) error { return context.Canceled }, want: context.Canceled},
		"signal":                  {signal: true, result: context.Context.Err},
		"work fails after signal": {signal: true, result: func(context.Context) error { return ErrLocked }, want: ErrLocked},
		"fatal error":             {fatal: true, result: context.Cause, want: errInjected},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, _ := openFake(t, ClientConfig{})
				ctx, signal := context.WithCancel(t.Context())
				defer signal()
				err := c.Run(ctx, func(ctx context.Context, c *Coordinator) error {
					if tt.signal {
						signal()
					}
					mustAcquire(t, c, key1)
					if tt.fatal {
						c.fail(errInjected)
					}
					synctest.Wait()
					require.Equal(t, tt.signal || tt.fatal, ctx.Err() != nil)
					require.Equal(t, tt.signal || tt.fatal, c.Ready() != nil)
					require.Equal(t, tt.fatal, c.Live() != nil)
					return tt.result(ctx)
				})
				require.ErrorIs(t, err, tt.want)
				require.ErrorIs(t, c.Available(), ErrClosed)
			})
		})
	}
}

func TestRun_Panic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := openFake(t, ClientConfig{})
		lease := mustAcquire(t, c, key1)
		require.PanicsWithValue(t, "bug", func() {
			_ = c.Run(t.Context(), func(context.Context, *Coordinator) error { panic("bug") })
		})
		require.ErrorIs(t, lease.Err(), ErrClosed)
	})
}

func TestRun_ReturnsErrorJoinedWithCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := openFake(t, ClientConfig{})
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		err := c.Run(ctx, func(context.Context, *Coordinator) error { return errors.Join(ctx.Err(), io.ErrShortWrite) })
		require.ErrorIs(t, err, io.ErrShortWrite)
	})
}
