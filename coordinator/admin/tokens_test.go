package admin_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token"
)

func TestRaiseTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const groups = 4
		const hour = token.Token(time.Hour / time.Microsecond)
		c := harness.New(t, 6, harness.Layout(groups, 3), locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.MaxTTL = harness.TTL }))
		ctx := harness.Context(t)
		client := c.AddClient()
		requireAbove := func(fence token.Token) {
			for group := 1; group <= groups; group++ {
				lease := c.Node(1).Acquire(t, c.KeyIn(group, "key"))
				require.Greater(t, lease.Token(), fence)
				harness.Release(t, lease)
			}
		}
		raise := func(above token.Token, force bool) error {
			return admin.RaiseTokens(ctx, client.Coordinator(), above, admin.RaiseOptions{Force: force})
		}
		held := client.Acquire(t, "held")

		require.NoError(t, raise(held.Token()+23*hour, false))
		requireAbove(held.Token() + 23*hour)
		require.ErrorContains(t, raise(held.Token()+25*hour, false), "--force")
		require.ErrorIs(t, raise(0, true), coordinator.ErrInvalid)
		require.ErrorIs(t, raise(1<<52+1, true), coordinator.ErrInvalid)
		require.NoError(t, raise(1<<52, true))
		require.NoError(t, raise(1<<52, false), "it changes nothing")
		requireAbove(1 << 52)
		harness.RequireRenewal(t, held, harness.TTL)
		harness.Release(t, held)

		t.Log("Recoveries keep a counter that is ahead of the clock.")
		for range 2 {
			harness.Recover(t, c.Node(1).Coordinator(), admin.RecoveryOptions{Replace: true})
		}
		requireAbove(1<<52 + 1)
	})
}
