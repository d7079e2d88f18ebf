package fair

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	alice = Name{Client: "a"}
	bob   = Name{Client: "b"}
	carol = Name{Client: "c"}
)

func TestSemaphore_NamesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewSemaphore(1)
		require.True(t, s.TryAcquire())
		var served []string
		// A waiter is named by its client's letter and a digit.
		for _, waiter := range strings.Fields("a1 a2 a3 b1 b2 c1") {
			go func() {
				if s.Acquire(t.Context(), Name{Client: waiter[:1]}) == nil {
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

// takeAll returns how many things name can take, and why it cannot take more.
func takeAll(q *Quota, name Name) (int, error) {
	for taken := 0; ; taken++ {
		if err := q.Take(name, true); err != nil {
			return taken, err
		}
	}
}

func TestQuota_NameGetsHalfOfWhatOthersLeave(t *testing.T) {
	q := NewQuota(128, "watches", "raise the limit")
	for i, want := range []int{64, 32, 16, 8, 4, 2, 1, 1, 0} {
		taken, _ := takeAll(q, Name{Client: string(rune('a' + i))})
		require.Equal(t, want, taken)
	}
	_, err := takeAll(q, alice)
	require.ErrorContains(t, err, `128 of 128 watches, including 64 for client "a", and a name`)
	_, err = takeAll(q, bob)
	require.ErrorContains(t, err, `including 64 for client "a" and 32 for client "b"`)
	require.ErrorContains(t, err, "raise the limit")
	require.ErrorContains(t, q.Take(bob, false), `including 64 for another name and 32 for client "b"`)

	for admin, want := range []int{4, 2} {
		name := Name{Client: string(rune('a' + admin)), Admin: true}
		taken, _ := takeAll(q, name)
		require.Equal(t, want, taken, "the reserve")
	}
	for range 64 {
		q.Return(alice)
	}
	require.NotContains(t, q.byName, alice)
	require.NoError(t, q.Take(carol, true))
}

// load is a name that repeats one kind of work.
type load struct {
	name Name
	work Work
	// pause follows each millisecond of work. With the test's share, which is one processor, a name is
	// heavy if its pause is below a millisecond.
	pause time.Duration
}

const (
	heavy = time.Millisecond / 4
	light = 20 * time.Millisecond
)

func TestThrottle_Rates(t *testing.T) {
	const limited, unlimited, lightRate = 1000, 4000, 50 // per second
	for name, tc := range map[string]struct {
		loads []load
		want  []float64
	}{
		"alone":               {[]load{{alice, Reads, heavy}}, []float64{unlimited}},
		"beside_light":        {[]load{{alice, Reads, heavy}, {bob, Proposals, light}}, []float64{limited, lightRate}},
		"beside_heavy":        {[]load{{alice, Reads, heavy}, {bob, Proposals, heavy}}, []float64{unlimited, unlimited}},
		"two_beside_light":    {[]load{{alice, Reads, heavy}, {bob, Reads, heavy}, {carol, Reads, light}}, []float64{limited, limited, lightRate}},
		"beside_itself":       {[]load{{alice, Reads, heavy}, {alice, Proposals, light}}, []float64{unlimited, lightRate}},
		"kinds_are_separate":  {[]load{{alice, Reads, heavy}, {alice, Proposals, heavy}, {bob, Reads, light}}, []float64{limited, limited, lightRate}},
		"connections_share":   {[]load{{alice, Reads, heavy}, {alice, Reads, heavy}, {bob, Reads, light}}, []float64{limited / 2, limited / 2, lightRate}},
		"beside_handshakes":   {[]load{{alice, Reads, heavy}, {bob, Handshakes, light}}, []float64{unlimited, lightRate}},
		"excess_alone":        {[]load{{alice, Excess, heavy}}, []float64{limited}},
		"beside_light_excess": {[]load{{alice, Reads, heavy}, {bob, Excess, light}}, []float64{unlimited, lightRate}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				throttle := NewThrottle(shareDivisor)
				const warmup = 3 * burst
				measured := time.Now().Add(warmup)
				ctx, cancel := context.WithTimeout(t.Context(), warmup+time.Second)
				defer cancel()
				got := make([]float64, len(tc.loads))
				var wg sync.WaitGroup
				for i, l := range tc.loads {
					wg.Go(func() {
						a := throttle.Open(l.name)
						defer a.Close()
						for ctx.Err() == nil && a.Wait(ctx, l.work, time.Millisecond) == nil {
							if time.Now().After(measured) {
								got[i]++
							}
							time.Sleep(l.pause)
						}
					})
				}
				wg.Wait()
				require.InEpsilonSlice(t, tc.want, got, 0.05)
			})
		})
	}
}

func TestThrottle_LimitEndsWithOtherNamesActivity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		throttle := NewThrottle(shareDivisor)
		a := throttle.Open(alice)
		throttle.Charge(bob, Proposals, time.Microsecond)
		time.Sleep(activeFor / 2)
		a.Charge(Reads, time.Hour)
		require.False(t, a.TryCharge(Reads, 0))
		time.Sleep(activeFor / 2)
		require.True(t, a.TryCharge(Reads, 0))
	})
}

func TestThrottle_DebtIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		throttle := NewThrottle(shareDivisor)
		a := throttle.Open(alice)
		a.Charge(Reads, time.Microsecond) // its own activity must not limit it
		for _, want := range []time.Duration{maxUnlimitedDebt, maxDebt} {
			a.Charge(Reads, time.Hour) // the first time, no other name is active yet
			throttle.Charge(bob, Proposals, time.Microsecond)
			require.Equal(t, want, a.delay(throttle.now(), Reads))
		}
	})
}

func TestThrottle_WaitEndsWithLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		throttle := NewThrottle(shareDivisor)
		a := throttle.Open(alice)
		throttle.Charge(bob, Proposals, time.Microsecond)
		a.Charge(Reads, time.Hour)
		start := time.Now()
		require.NoError(t, a.Wait(t.Context(), Reads, 0))
		require.Equal(t, activeFor, time.Since(start))
	})
}

func TestThrottle_ForgetsOnlyIdleNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		throttle := NewThrottle(shareDivisor)
		open := throttle.Open(alice)
		throttle.Charge(carol, Reads, time.Millisecond)
		time.Sleep(time.Minute)
		closed := throttle.Open(bob)
		require.Len(t, throttle.accounts, 2)
		time.Sleep(time.Minute)
		closed.Charge(Reads, time.Millisecond)
		closed.Close()
		throttle.Open(carol)
		require.Same(t, open, throttle.Open(alice))
		require.Same(t, closed, throttle.Open(bob))
	})
}
