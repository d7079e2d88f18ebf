package httpfence

import (
	"net/http"
	"reflect"
)

// A guard refuses an http.TimeoutHandler behind it. Otherwise:
//
//  1. The TimeoutHandler returns while its handler still runs, and the guard unlocks the resource.
//  2. The next holder writes.
//  3. The abandoned handler overwrites that.

// timeoutHandlerType is the unexported type that http.TimeoutHandler returns.
var timeoutHandlerType = reflect.TypeOf(http.TimeoutHandler(nil, 0, ""))

func isTimeoutHandler(h http.Handler) bool { return reflect.TypeOf(h) == timeoutHandlerType }

// calledByTimeoutHandler reports whether an http.TimeoutHandler is on the stack. That finds one
// behind a router, because it sends every response itself, whether or not it has timed out. It does
// not find one around the guard, which calls the guard on another goroutine.
func calledByTimeoutHandler() bool { return calledBy(timeoutHandlerMethod) }

func (g *Guard) logTimeoutHandler() {
	g.cfg.Logger.Error("http.TimeoutHandler behind the guard would let a handler write after the next holder; " +
		"use http.TimeoutHandler(guard.Wrap(handler), ...) instead")
}

// refuseTimeoutHandler answers in place of an http.TimeoutHandler.
func refuseTimeoutHandler(w http.ResponseWriter) {
	http.Error(w, "httpfence: http.TimeoutHandler must be around the guard, not behind it", http.StatusInternalServerError)
}
