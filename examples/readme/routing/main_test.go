package main

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

func TestReadme_LimitsEachTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 3)
		ctx, stop := context.WithCancel(t.Context())
		var processes sync.WaitGroup
		defer processes.Wait()
		defer stop()
		var callers []partition.Method[struct{}, bool]
		for _, node := range cluster.Nodes() {
			processes.Go(func() { assert.ErrorIs(t, serve(ctx, node.Coordinator()), context.Canceled) })
			limits := partition.NewService[*Window](partition.New(node.Coordinator(), "limits", 64), partition.ServiceConfig{})
			callers = append(callers, limits.Method[struct{}, bool]("allow"))
		}

		for _, tenant := range []string{"acme", "acme", "", "\x00\xff"} {
			time.Sleep(2 * time.Minute)
			var allowed atomic.Int64
			var calls sync.WaitGroup
			for i := range 10 * requestsPerMinute {
				calls.Go(func() {
					isAllowed, err := callers[i%len(callers)](ctx, tenant, struct{}{})
					if assert.NoError(t, err) && isAllowed {
						allowed.Add(1)
					}
				})
			}
			calls.Wait()
			require.EqualValues(t, requestsPerMinute, allowed.Load(), "tenant %q", tenant)
		}
		_, err := callers[0](ctx, strings.Repeat("x", partition.MaxKeyBytes+1), struct{}{})
		require.ErrorIs(t, err, partition.ErrNotRun)
	})
}
