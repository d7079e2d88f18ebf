package fair

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

var (
	alice = Tenant{Client: "a"}
	bob   = Tenant{Client: "b"}
	carol = Tenant{Client: "c"}
)

func TestSemaphore_TenantsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewSemaphore(1)
		require.True(t, s.TryAcquire())
		var served []string
		// A waiter is named by its client's letter and a digit.
		for waiter := range strings.FieldsSeq("a1 a2 a3 b1 b2 c1") {
			go func() {
				if s.Acquire(t.Context(), Tenant{Client: waiter[:1]}) == nil {
					served = append(served, waiter)
					s.Release()
				}
			}()
			synctest.Wait()
		}
		require.False(t, s.TryAcquire())
		s.Release()
		synctest.Wait()
		require.Equal(t, strings.Fields("a1 b1 c1 a2 b2 a3"), served)
		require.Empty(t, s.queues)
	})
}

// The release races with the cancellation, so the waiter sometimes has the slot when it gives up.
func TestSemaphore_CanceledWaiterKeepsNoSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewSemaphore(1)
		for range 100 {
			require.True(t, s.TryAcquire())
			ctx, cancel := context.WithCancel(t.Context())
			go func() {
				if s.Acquire(ctx, alice) == nil {
					s.Release()
				}
			}()
			synctest.Wait()
			cancel()
			s.Release()
			synctest.Wait()
			require.Equal(t, 1, s.free)
			require.Empty(t, s.queues)
		}
	})
}

// takeAll returns how many things tenant can take, and why it cannot take more.
func takeAll(q *Quota, tenant Tenant) (int, error) {
	for taken := 0; ; taken++ {
		if err := q.Take(tenant, true); err != nil {
			return taken, err
		}
	}
}

func TestQuota_TenantGetsHalfOfWhatOthersLeave(t *testing.T) {
	q := NewQuota(128, "watches", "raise the limit")
	for i, want := range []int{64, 32, 16, 8, 4, 2, 1, 1, 0} {
		taken, _ := takeAll(q, Tenant{Client: string(rune('a' + i))})
		require.Equal(t, want, taken)
	}
	_, err := takeAll(q, alice)
	require.ErrorContains(t, err, `128 of 128 watches, including 64 for client "a", and a tenant`)
	_, err = takeAll(q, bob)
	require.ErrorContains(t, err, `including 64 for client "a" and 32 for client "b"`)
	require.ErrorContains(t, err, "raise the limit")
	require.ErrorContains(t, q.Take(bob, false), `including 64 for another tenant and 32 for client "b"`)

	for admin, want := range []int{4, 2} {
		tenant := Tenant{Client: string(rune('a' + admin)), Admin: true}
		taken, _ := takeAll(q, tenant)
		require.Equal(t, want, taken, "the reserve")
	}
	for range 64 {
		q.Return(alice)
	}
	require.NotContains(t, q.byTenant, alice)
	require.NoError(t, q.Take(carol, true))
}
