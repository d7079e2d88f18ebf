package clock

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// kernel simulates the system clocks, which advance slightly on every read.
type kernel struct {
	monotonic, suspended, set time.Duration
	syscalls                  int
	between                   func() // called after each clock read
}

func (k *kernel) advance(d time.Duration) { k.monotonic += d }
func (k *kernel) suspend(d time.Duration) { k.suspended += d }
func (k *kernel) boot() time.Duration     { return k.monotonic + k.suspended }

func (k *kernel) syscall() time.Duration {
	k.syscalls++
	k.advance(time.Microsecond)
	now := k.boot()
	k.between()
	k.advance(time.Microsecond)
	return now
}

func (k *kernel) read() reading {
	wall := k.boot() + k.set
	k.between()
	k.advance(50 * time.Nanosecond)
	now := reading{monotonic: k.monotonic, wall: wall}
	k.between()
	return now
}

// callDuration bounds the duration of a call that is not preempted.
const callDuration = 10 * time.Microsecond

func newKernel() (*kernel, *boottime) {
	k := &kernel{monotonic: time.Hour, between: func() {}}
	return k, &boottime{syscall: k.syscall, read: k.read}
}

func TestBoottime_CachesSystemCall(t *testing.T) {
	k, b := newKernel()
	began := k.monotonic
	for k.monotonic-began < 100*maxSampleAge {
		b.now()
	}
	require.InDelta(t, 100, k.syscalls, 1)
}

func TestBoottime_DetectsSuspend(t *testing.T) {
	k, b := newKernel()
	b.now()
	for _, d := range []time.Duration{time.Millisecond, time.Hour} {
		k.suspend(d)
		require.GreaterOrEqual(t, time.Duration(b.now()), k.boot()-callDuration)
	}
}

// Setting the wall clock back hides a suspend only until the sample expires.
func TestBoottime_DetectsHiddenSuspend(t *testing.T) {
	k, b := newKernel()
	b.now()
	k.suspend(time.Hour)
	k.set -= time.Hour
	require.Less(t, time.Duration(b.now()), k.boot()-time.Minute, "the suspend should still be hidden")
	k.advance(maxSampleAge)
	require.GreaterOrEqual(t, time.Duration(b.now()), k.boot()-callDuration)
}

// Under any interleaving of suspends, clock changes and preemption, the result is
// monotonic and lags CLOCK_BOOTTIME by less than maxSampleAge.
func TestBoottime_RandomInterleavings(t *testing.T) {
	seed := testutil.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	k, b := newKernel()
	var last time.Duration
	check := func() {
		called, before := k.boot(), last
		now := time.Duration(b.now())
		if now > k.boot() || now <= called-maxSampleAge || now < before {
			t.Fatalf("got %v after %v in a call from %v to %v", now, before, called, k.boot())
		}
		last = max(last, now)
	}
	randomEvent := func() {
		switch r.IntN(50) {
		case 0:
			k.suspend(time.Duration(r.Int64N(int64(time.Hour))))
		case 1:
			k.set += time.Duration(r.Int64N(int64(time.Hour))) - time.Hour/2
		case 2: // the thread is preempted
			k.advance(time.Duration(r.Int64N(int64(2 * maxSampleAge))))
		case 3: // another thread reads the clock
			between := k.between
			k.between = func() {
				if r.IntN(5) == 0 { // and is also preempted
					k.advance(time.Duration(r.Int64N(int64(2 * maxSampleAge))))
				}
			}
			check()
			k.between = between
		}
	}
	for range 200_000 {
		k.advance(time.Duration(r.Int64N(int64(maxSampleAge / 4))))
		k.between = randomEvent
		check()
		k.between = func() {}
	}
}

func TestBoottime_MatchesKernel(t *testing.T) {
	now := time.Now()
	for name, start := range map[string]time.Time{"default": now, "no monotonic clock": now.Round(0)} {
		t.Run(name, func(t *testing.T) {
			b := boottime{syscall: readKernel, read: runtimeSince(start)}
			for range 10_000 {
				before := readKernel()
				now := time.Duration(b.now())
				require.LessOrEqual(t, now, readKernel())
				require.Greater(t, now, before-maxSampleAge)
			}
		})
	}
}

func BenchmarkNow(b *testing.B) {
	for name, now := range map[string]func(){"System": func() { System{}.Now() }, "SystemCall": func() { readKernel() }} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for range b.N {
				now()
			}
		})
	}
}
