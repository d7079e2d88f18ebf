package wait

import (
	"cmp"
	"sync/atomic"
	"time"
)

// This file detects stalled event loops.
//
// A loop marks the beginning and end of each iteration, and any goroutine can ask
// when the current iteration began. Waiting for work between iterations is not a
// stall. Neither is a system suspend, because the package uses the runtime's
// monotonic clock.

// watchdogEpoch is the origin of timestamps, which lets them fit in an atomic integer.
var watchdogEpoch = time.Now()

// Watchdog monitors one loop. The zero value is idle. Calls to Begin and End must
// not overlap; the other methods are safe for concurrent use and never block.
type Watchdog struct {
	// since is the beginning of the current iteration in nanoseconds after start, or
	// 0 if the loop is idle.
	since atomic.Int64
	// longest is the longest duration of an iteration that ended after the last TakeLongest.
	longest atomic.Int64
}

// Begin marks the beginning of an iteration.
func (w *Watchdog) Begin() {
	now := int64(time.Since(watchdogEpoch))
	w.since.Store(cmp.Or(now, 1)) // 0 would mean idle
}

// End marks the end of an iteration.
func (w *Watchdog) End() {
	since := w.since.Swap(0)
	if since == 0 {
		return
	}
	elapsed := int64(time.Since(watchdogEpoch)) - since
	if elapsed > w.longest.Load() {
		w.longest.Store(elapsed)
	}
}

// TakeLongest returns the duration of the longest iteration since the last call, including
// the current one, and whether an iteration is running.
func (w *Watchdog) TakeLongest() (longest time.Duration, running bool) {
	since, running := w.Since()
	if running {
		longest = time.Since(since)
	}
	return max(longest, time.Duration(w.longest.Swap(0))), running
}

// Since returns when the current iteration began, or false if the loop is idle.
func (w *Watchdog) Since() (time.Time, bool) {
	since := w.since.Load()
	if since == 0 {
		return time.Time{}, false
	}
	return watchdogEpoch.Add(time.Duration(since)), true
}
