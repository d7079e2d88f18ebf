package testutil

import (
	"testing"
	"time"
)

// Poll calls cond every 20 ms until it returns true, and fails the test after two minutes. It works
// in real and in virtual time. Unlike require.Eventually, it calls cond on the test's goroutine.
func Poll(t testing.TB, what string, cond func() bool) {
	t.Helper()
	const interval, timeout = 20 * time.Millisecond, 2 * time.Minute
	for start := time.Now(); !cond(); time.Sleep(interval) {
		if time.Since(start) > timeout {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}
