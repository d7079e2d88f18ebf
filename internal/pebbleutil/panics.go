package pebbleutil

import (
	"fmt"
	"path"
	"runtime"
	"strings"
)

// This file converts panics into errors, so that a fault in Palisade, Dragonboat or Pebble does
// not end the program that embeds them.

// CatchPanic returns the result of call, or an error if it panics. A panic that does not carry an
// ordinary error indicates a bug, so the result then says where it occurred.
func CatchPanic(call func() error) (err error) {
	defer func() {
		switch value := recover().(type) {
		case nil:
		case runtime.Error:
			err = fmt.Errorf("panic in %s: %w", panicOrigin(), value)
		case error:
			err = value
		default:
			err = fmt.Errorf("panic in %s: %v", panicOrigin(), value)
		}
	}()
	return call()
}

// panicOrigin returns the function and line that began the panic that the caller is recovering
// from.
func panicOrigin() string {
	const maxFrames = 16
	pcs := make([]uintptr, maxFrames)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(1, pcs)])
	panicking := false
	for {
		frame, more := frames.Next()
		inRuntime := strings.HasPrefix(frame.Function, "runtime.")
		if panicking && !inRuntime || !more {
			return fmt.Sprintf("%s:%d", path.Base(frame.Function), frame.Line)
		}
		panicking = panicking || inRuntime
	}
}
