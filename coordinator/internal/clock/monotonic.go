//go:build !linux

package clock

import "time"

// System is the system clock. Outside Linux it is the runtime's monotonic clock,
// which on most systems stops during a suspend. In a testing/synctest bubble it is the
// bubble's clock.
type System struct{}

var start = time.Now()

// Now implements Clock.
func (System) Now() Instant {
	if InBubble() {
		return virtualNow()
	}
	return Instant(time.Since(start))
}
