//go:build race && !go1.27

package locktest

// Before Go 1.27, the timers of a bubble share one context of the race detector. If two threads run
// timers at once, the process can crash; see https://go.dev/issue/78156.
const bubbleNeedsOneProcessor = true
