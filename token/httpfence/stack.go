package httpfence

import "runtime"

// Names of functions, as package runtime reports them.
const (
	// panicFunction runs the deferred calls of a goroutine that panics.
	panicFunction = "runtime.gopanic"
	// timeoutHandlerMethod is the ServeHTTP method of the type that http.TimeoutHandler returns.
	timeoutHandlerMethod = "net/http.(*timeoutHandler).ServeHTTP"
)

// maxFrames limits the search of the stack. It allows for many wrappers of a ResponseWriter.
const maxFrames = 64

// calledBy reports whether the named function is on the stack of the calling goroutine.
func calledBy(function string) bool {
	var callers [maxFrames]uintptr
	n := runtime.Callers(0, callers[:])
	frames := runtime.CallersFrames(callers[:n])
	for {
		frame, more := frames.Next()
		if frame.Function == function {
			return true
		}
		if !more {
			return false
		}
	}
}
