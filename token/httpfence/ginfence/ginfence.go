// Package ginfence checks fencing tokens in a Gin router, with an [httpfence.Guard].
//
// Use [Middleware] in place of [httpfence.Guard.Wrap]. Gin answers 200 for a handler that only
// calls Context.Error, and for some panics. A guard around the router cannot see those failures, so
// it would confirm the failed write.
package ginfence

import (
	"net/http"

	"github.com/gin-gonic/gin"

	"github.com/palisade-go/palisade/token/httpfence"
)

// Middleware returns a middleware that runs the handlers after it only if guard accepts the
// request. Put authentication, recovery and compression before it. It blocks while another request
// has locked the resource; see [httpfence.Guard.Wrap].
//
// A request has failed if a handler after the middleware panics or calls Context.Error. The errors
// of earlier middleware do not count. If a handler calls Context.Error and leaves the status at
// 200 without a body, the status becomes 500.
//
// The response to a failed write carries the token only if a guarded handler has sent it with a
// status of 400 or more. An [httpfence.Transport] reports a 2xx without the token as
// token.ErrUnknownOutcome.
//
// The response to a write is held back until the handlers return, because they can fail after they
// have answered. It is sent earlier if they flush it, or if its body exceeds 64 KiB. A later
// failure then aborts it, unless an earlier middleware has wrapped the ResponseWriter without an
// Unwrap method, as gin-contrib/gzip does.
func Middleware(guard *httpfence.Guard) gin.HandlerFunc {
	return func(c *gin.Context) {
		earlierErrors := len(c.Errors)
		hasError := func() bool { return len(c.Errors) > earlierErrors }

		var accepted, isWrite bool
		next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			accepted = true
			isWrite = runsAsWrite(w, r)
			c.Request = r
			if isWrite {
				runWrite(c, hasError)
			} else {
				c.Next()
			}
		})
		guard.Wrap(next).ServeHTTP(c.Writer, c.Request)

		if !accepted {
			c.Abort() // otherwise Gin runs the handlers after the rejection
			return
		}
		if !hasError() {
			return
		}
		if isWrite {
			// The guard has set the token again, and an error middleware may yet answer 200.
			c.Writer.Header().Del(httpfence.TokenHeader)
		}
		unanswered := !c.Writer.Written() && c.Writer.Status() == http.StatusOK
		if unanswered {
			c.Status(http.StatusInternalServerError)
		}
	}
}

// runsAsWrite reports whether the guard that has passed on w and r treats r as a write. The method
// does not show that, because Config.Safe decides. The guard withholds Hijack only from writes and
// shared reads.
func runsAsWrite(w http.ResponseWriter, r *http.Request) bool {
	_, canHijack := w.(http.Hijacker)
	isShared := r.Header.Get(httpfence.SharedHeader) != ""
	return !canHijack && !isShared
}

// runWrite runs the handlers of a write with a heldWriter.
func runWrite(c *gin.Context, hasError func() bool) {
	w := &heldWriter{ResponseWriter: c.Writer, hasError: hasError}
	c.Writer = w
	returned := false
	defer func() {
		c.Writer = w.ResponseWriter
		failed := !returned || hasError()
		w.finish(failed)
	}()
	c.Next()
	returned = true
}
