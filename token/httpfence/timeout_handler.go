package httpfence

import (
	"net/http"
	"reflect"
	"runtime"
)

// A guard refuses an http.TimeoutHandler behind it. Otherwise:
//
//  1. The TimeoutHandler returns while its handler still runs, and the guard unlocks the resource.
//  2. The next holder writes.
//  3. The abandoned handler overwrites that.

// timeoutHandlerType is the unexported type that http.TimeoutHandler returns.
var timeoutHandlerType = reflect.TypeOf(http.TimeoutHandler(nil, 0, ""))

// timeoutHandlerMethod is the name of that type's ServeHTTP method in a stack trace.
const timeoutHandlerMethod = "net/http.(*timeoutHandler).ServeHTTP"

// maxFrames limits the search of the stack. It allows for many wrappers of a ResponseWriter.
const maxFrames = 64

func isTimeoutHandler(h http.Handler) bool { return reflect.TypeOf(h) == timeoutHandlerType }

// calledByTimeoutHandler reports whether an http.TimeoutHandler is on the stack. That finds one
// behind a router, because it sends every response itself, whether or not it has timed out. It does
// not find one around the guard, which calls the guard on another goroutine.
func calledByTimeoutHandler() bool {
	var callers [maxFrames]uintptr
	n := runtime.Callers(0, callers[:])
	frames := runtime.CallersFrames(callers[:n])
	for {
		frame, more := frames.Next()
		if frame.Function == timeoutHandlerMethod {
			return true
		}
		if !more {
			return false
		}
	}
}

func (g *Guard) logTimeoutHandler() {
	g.cfg.Logger.Error("http.TimeoutHandler behind the guard would let a handler write after the next holder; " +
		"use http.TimeoutHandler(guard.Wrap(handler), ...) instead")
}

// refuseTimeoutHandler answers in place of an http.TimeoutHandler.
func refuseTimeoutHandler(w http.ResponseWriter) {
	http.Error(w, "httpfence: http.TimeoutHandler must be around the guard, not behind it", http.StatusInternalServerError)
}
