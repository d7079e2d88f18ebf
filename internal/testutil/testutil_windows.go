package testutil

import (
	"time"

	"golang.org/x/sys/windows"
)

// CPUTime returns the CPU time used by this process.
func CPUTime() time.Duration {
	var created, exited, kernel, user windows.Filetime
	if err := windows.GetProcessTimes(windows.CurrentProcess(), &created, &exited, &kernel, &user); err != nil {
		panic(err)
	}
	high, low := int64(kernel.HighDateTime)+int64(user.HighDateTime), int64(kernel.LowDateTime)+int64(user.LowDateTime)
	return time.Duration(high<<32+low) * 100 * time.Nanosecond
}

// writableBytes returns zero, because Windows has no /dev/shm.
func writableBytes(string) uint64 { return 0 }
