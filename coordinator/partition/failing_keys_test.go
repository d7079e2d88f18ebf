package partition_test

import (
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/partition"
)

// callTime is how long a healthy call takes.
const callTime = 5 * time.Millisecond

func succeedSlowly(context.Context, *state) error {
	time.Sleep(callTime)
	return nil
}

func failAtOnce(context.Context, *state) error { return io.EOF }

// repeat makes calls in the background until the test ends, and counts those that succeed.
func (f *fixture) repeat(router *partition.Router[*state], key func() string, local localFunc) *atomic.Int64 {
	var succeeded atomic.Int64
	var caller sync.WaitGroup
	f.Cleanup(caller.Wait)
	caller.Go(func() {
		for f.Context().Err() == nil {
			if f.do(f.Context(), router, key(), local) == nil {
				succeeded.Add(1)
			}
		}
	})
	return &succeeded
}

func always(key string) func() string { return func() string { return key } }

func everNew() func() string {
	n := 0
	return func() string {
		n++
		return fmt.Sprint(n)
	}
}

// measure lets the calls settle. It then returns the rate of those that succeed, as a share of the
// rate without faults, and the number of loads a second.
func (f *fixture) measure(succeeded *atomic.Int64) (share, loadsPerSecond float64) {
	const period = 10 * time.Second
	time.Sleep(2 * soon)
	succeeded.Store(0)
	f.started()
	time.Sleep(period)
	return float64(succeeded.Load()) / float64(period/callTime), float64(len(f.started())) / period.Seconds()
}

func TestServe_FailingKeysDelayOthersLittle(t *testing.T) {
	for name, tt := range map[string]struct {
		keys, callers int
		isRemote      bool
	}{
		"in the owner's process": {keys: 1, callers: 1},
		"in the same router":     {keys: 1, callers: 1, isRemote: true},
		"many callers":           {keys: 1, callers: 100, isRemote: true},
		"several keys":           {keys: 3, callers: 3},
	} {
		t.Run(name, func(t *testing.T) {
			runServing(t, func(f *fixture, p *process, _ *state) {
				_, remote := f.caller(f.count)
				failing := p.router
				if tt.isRemote {
					failing = remote
				}
				for i := range tt.callers {
					f.repeat(failing, always(fmt.Sprint("bad/", i%tt.keys)), failAtOnce)
				}
				share, loadsPerSecond := f.measure(f.repeat(remote, always("good"), succeedSlowly))
				// After each load, the bad keys are held for 500 ms, and the next load follows
				// within 50 ms of their failure. The good key's caller resumes within 40 ms of a
				// load.
				require.Greater(f, share, 0.8)
				require.Less(f, loadsPerSecond, 2.1)
			})
		})
	}
}

func TestServe_KeyThatFailedOnceIsNotStarved(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		f.repeat(p.router, always("bad"), failAtOnce)
		time.Sleep(soon)
		require.Equal(f, io.EOF, f.do(f.Context(), p.router, "good", failAtOnce))
		share, _ := f.measure(f.repeat(p.router, always("good"), succeedSlowly))
		require.Greater(f, share, 0.8)
	})
}

func TestServe_HeldKeyIsReleasedDespiteOtherFailures(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		require.Equal(f, io.EOF, f.do(f.Context(), p.router, "a", failAtOnce))
		f.repeat(p.router, everNew(), func(context.Context, *state) error {
			time.Sleep(300 * time.Millisecond)
			return io.EOF
		})
		began := time.Now()
		f.stateOf(p.router, "a")
		require.Less(f, time.Since(began), time.Second)
	})
}

func TestServe_EverNewFailingKeysLoadSlowly(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		_, loadsPerSecond := f.measure(f.repeat(p.router, everNew(), failAtOnce))
		require.Positive(f, loadsPerSecond)
		require.LessOrEqual(f, loadsPerSecond, 4.0, "each delay is at least 250 ms")
	})
}

func TestServe_RetryOfSingleFailureIsNotHeld(t *testing.T) {
	runServing(t, func(f *fixture, p *process, _ *state) {
		time.Sleep(10 * time.Second)
		require.Equal(f, io.EOF, f.do(f.Context(), p.router, "a", failAtOnce))
		began := time.Now()
		f.stateOf(p.router, "a")
		require.Less(f, time.Since(began), 200*time.Millisecond)
	})
}
