// Package clock provides the monotonic clock that measures lease durations.
//
// In a testing/synctest bubble, [System] reads the bubble's clock instead, so that time.Sleep
// expires leases in a test. It decides on each call, by the calling goroutine. An Instant
// from inside a bubble is not comparable with one from outside it.
package clock

import "time"

// DriftDivisor expresses the largest error in a clock's rate that the guarantees allow,
// which is 5%. A process that must wait for at least d waits for d + d/DriftDivisor on its
// own clock.
const DriftDivisor = 20

// Instant is the time since a clock's arbitrary origin. Instants from different
// clocks are not comparable.
type Instant time.Duration

// Add returns the instant d later.
func (i Instant) Add(d time.Duration) Instant { return i + Instant(d) }

// Sub returns the time from j to i.
func (i Instant) Sub(j Instant) time.Duration { return time.Duration(i - j) }

// Clock is a monotonic time source. It includes time spent in system suspend if
// the operating system supports that.
type Clock interface {
	Now() Instant
}

// The fake clock of a testing/synctest bubble starts in the year 2000. Package time
// keeps monotonic readings until the year 2157.
var (
	bubbleStart  = time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)
	monotonicEnd = time.Date(2157, time.January, 1, 0, 0, 0, 0, time.UTC)
)

// InBubble reports whether the calling goroutine runs in a testing/synctest bubble.
func InBubble() bool { return isVirtual(time.Now()) }

// isVirtual reports whether now, a result of time.Now, was read in a bubble.
//
// time.Now omits the monotonic reading in two cases: in a bubble, and when the wall
// clock is outside the years 1885 to 2157. (Round(0) removes that reading, so it changes
// only a Time that has one.) The year tells the cases apart, and they must not be confused.
// Otherwise an operator who sets the wall clock to 2200 would make leases follow that
// clock, and setting it back would extend them.
func isVirtual(now time.Time) bool {
	hasMonotonic := now != now.Round(0)
	return !hasMonotonic && !now.Before(bubbleStart) && now.Before(monotonicEnd)
}

// virtualNow returns the time of the caller's bubble. It is positive, because callers
// use the zero Instant for "not set".
func virtualNow() Instant { return Instant(time.Now().UnixNano()) }
