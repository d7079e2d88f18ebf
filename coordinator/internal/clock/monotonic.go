//go:build !linux

package clock

import "time"

// System is the system clock. Outside Linux it is the runtime's monotonic clock,
// which on most systems stops during a suspend.
type System struct{}

var start = time.Now()

// Now implements Clock.
func (System) Now() Instant { return Instant(time.Since(start)) }
