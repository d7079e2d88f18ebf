package clock

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// System is the system clock. On Linux it is CLOCK_BOOTTIME, which keeps running
// during a suspend, unlike the runtime's monotonic clock. In a testing/synctest bubble
// it is the bubble's clock.
type System struct{}

// Now implements Clock.
func (System) Now() Instant { return system.now() }

var system = boottime{syscall: readKernel, read: runtimeSince(time.Now())}

// readKernel reads CLOCK_BOOTTIME, which requires a system call in Go.
func readKernel() time.Duration {
	var ts unix.Timespec
	// The call fails only for an unknown clock ID. CLOCK_BOOTTIME was added in Linux
	// 2.6.39, before the oldest kernel that Go supports.
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("clock: CLOCK_BOOTTIME: " + err.Error())
	}
	return time.Duration(ts.Nano())
}

// reading holds the values of the runtime's clocks, which need no system call.
type reading struct {
	monotonic time.Duration // not positive if that clock is unavailable
	wall      time.Duration
	virtual   bool // taken in a testing/synctest bubble; the other fields are zero
}

// shift is how far the wall clock is ahead of the monotonic one.
func (r reading) shift() time.Duration { return r.wall - r.monotonic }

// runtimeSince returns a function that reads the runtime's clocks, with monotonic
// time measured from start. There is no monotonic reading if the wall clock is
// outside the years 1885 to 2157 at start.
func runtimeSince(start time.Time) func() reading {
	if start == start.Round(0) { // Round(0) changes only a Time that has a monotonic reading
		return func() reading { return reading{virtual: InBubble()} }
	}
	return func() reading {
		now := time.Now()
		if isVirtual(now) {
			return reading{virtual: true}
		}
		return reading{monotonic: time.Since(start), wall: time.Duration(now.UnixNano())}
	}
}

// boottime derives CLOCK_BOOTTIME from the runtime's clocks. It avoids most
// system calls, which take more than ten times as long.
//
// CLOCK_BOOTTIME is ahead of the monotonic clock by the total time spent
// suspended. On resume, the kernel advances it and the wall clock in one step. A
// cached offset is therefore valid until the wall clock shifts against the
// monotonic clock. Setting the wall clock only causes an extra system call.
//
// A suspend is missed only if the wall clock is set back by the same amount
// before the next call, and then for at most maxSampleAge.
type boottime struct {
	syscall func() time.Duration
	read    func() reading
	last    atomic.Pointer[sample]
}

// sample is the cached result of a system call.
type sample struct {
	reading // taken before the system call
	// offset is a lower bound on CLOCK_BOOTTIME minus the monotonic clock. The slower the
	// system call, the lower the bound. refresh therefore keeps the largest offset so far.
	// Otherwise a slow call would move the clock backward, and extend leases.
	offset time.Duration
}

const (
	// maxSampleAge is how long a sample is valid, measured from before the system
	// call. It therefore also bounds the lag behind CLOCK_BOOTTIME if the sampling
	// thread is preempted.
	maxSampleAge = 500 * time.Microsecond
	// jitter is the largest change in shift that is treated as noise. The monotonic
	// and wall clocks are read at slightly different times.
	jitter = 20 * time.Microsecond
)

// now returns CLOCK_BOOTTIME. It uses the last sample if that is recent and the wall clock has not
// shifted since, and otherwise makes a system call.
func (b *boottime) now() Instant {
	// Load the sample before reading the clocks. A thread that is preempted in refresh
	// can store an offset that is too small by the length of the pause. Such a sample is
	// already older than maxSampleAge, but only a reading taken after the pause shows that.
	// With the opposite order, this call could read the clocks, be preempted too, and then
	// accept the sample. The result would lag, and a lease would seem valid for too long.
	l := b.last.Load()
	now := b.read()
	switch {
	case now.virtual:
		return virtualNow()
	case now.monotonic <= 0:
		return Instant(b.syscall())
	case l != nil && now.monotonic-l.monotonic < maxSampleAge && (now.shift()-l.shift()).Abs() < jitter:
		return Instant(now.monotonic + l.offset)
	}
	return b.refresh()
}

// refresh takes a new sample and returns the current time.
func (b *boottime) refresh() Instant {
	// The first reading dates the sample, so that a pause in this function counts toward its age.
	// The second gives the offset: it follows the system call, so the offset can be too small but
	// never too large.
	before := b.read()
	boot := b.syscall()
	after := b.read()
	for {
		known := b.last.Load()
		next := &sample{before, boot - after.monotonic}
		if known != nil {
			next.offset = max(next.offset, known.offset)
		}
		if b.last.CompareAndSwap(known, next) {
			return Instant(after.monotonic + next.offset)
		}
	}
}
