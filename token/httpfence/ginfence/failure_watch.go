package ginfence

import (
	"runtime"
	"slices"

	"github.com/gin-gonic/gin"
)

// A failureWatch tells whether the guarded handlers of a request have failed.
type failureWatch struct {
	c             *gin.Context
	earlierErrors []*gin.Error // of the middleware before the guard
	recorded      bool         // record has found an error or a panic
	panicked      bool         // record has found a panic
}

// watchFailure must be called before the guarded handlers run.
func watchFailure(c *gin.Context) *failureWatch {
	return &failureWatch{c: c, earlierErrors: slices.Clone(c.Errors)}
}

// hasOccurred reports whether a guarded handler has called Context.Error, or record has found a
// failure. The number of errors does not show that, because Engine.HandleContext clears them.
func (f *failureWatch) hasOccurred() bool {
	if f.recorded || len(f.c.Errors) > len(f.earlierErrors) {
		return true
	}
	return !slices.Equal(f.c.Errors, f.earlierErrors[:len(f.c.Errors)])
}

// record remembers a failure that is visible now. A heldWriter calls it when a status is set, and
// when its response begins. Otherwise:
//
//  1. A handler panics, or calls Context.Error.
//  2. A guarded middleware recovers or takes the error, and answers 200 with a message.
//  3. The handlers return without a panic or an error, and the client finds 200 and its token.
func (f *failureWatch) record() {
	f.panicked = f.panicked || isPanicking()
	f.recorded = f.hasOccurred() || f.panicked
}

// isPanicking reports whether the caller runs in a deferred call of a panic, even a recovered one.
func isPanicking() bool {
	const maxFrames = 64 // allows for many wrappers of a ResponseWriter
	var callers [maxFrames]uintptr
	n := runtime.Callers(0, callers[:])
	return slices.ContainsFunc(callers[:n], func(returnAddress uintptr) bool {
		caller := runtime.FuncForPC(returnAddress - 1)
		return caller.Name() == "runtime.gopanic"
	})
}
