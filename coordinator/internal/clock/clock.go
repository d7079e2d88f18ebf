// Package clock provides the monotonic clock that measures lease durations.
package clock

import "time"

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
