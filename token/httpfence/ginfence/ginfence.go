// Package ginfence checks fencing tokens in a Gin router, with an [httpfence.Guard].
//
// Use [Middleware] in place of [httpfence.Guard.Wrap]. Gin answers 200 for a handler that only
// calls Context.Error, and for some panics. A guard around the router cannot see those failures, so
// it would confirm the failed write.
package ginfence

import (
	"context"
	"net/http"

	"github.com/gin-gonic/gin"

	"github.com/palisade-go/palisade/token/httpfence"
)

// Middleware returns a middleware that runs the handlers after it only if guard accepts the
// request. Put authentication, recovery and compression before it, and any middleware that clears
// Context.Errors. It blocks while another request has locked the resource; see
// [httpfence.Guard.Wrap].
//
// A request has failed if a handler after the middleware panics or calls Context.Error. The errors
// of earlier middleware do not count. If a handler calls Context.Error and leaves the status at
// 200 without a body, the status becomes 500.
//
// The response to a failed write carries the token only if a guarded handler has sent it with a
// status of 400 or more. An [httpfence.Transport] reports a 2xx without the token as
// token.ErrUnknownOutcome.
//
// A read keeps its token after Context.Error. Its response is aborted if a handler calls
// Context.Error and Context.Abort after it has begun a body, as Gin does when it cannot render the
// rest.
//
// A response is held back until the handlers return, because they can fail after they have
// answered. It is sent earlier if they flush it, or if its body exceeds 64 KiB. The client then has
// the status and the token, and a later failure can only abort the rest of the body. Even that is
// impossible if an earlier middleware has wrapped the ResponseWriter without an Unwrap method, as
// gin-contrib/gzip does.
//
// Apart from the guard's headers, handlers that neither fail nor time out give the same answer as
// without the middleware. The exception is a handler that answers twice, with gin-contrib/gzip
// before the guard. The handlers of a write cannot hijack the connection.
func Middleware(guard *httpfence.Guard) gin.HandlerFunc {
	return func(c *gin.Context) {
		// Only the guard may run the remaining handlers. Unless they have returned, Gin would run
		// them without the guard: after a rejection, and after a panic whose recovery does not
		// call Context.Abort. A stale write could then overwrite that of the next holder.
		returned := false
		defer func() {
			if !returned {
				c.Abort()
			}
		}()

		failure := watchFailure(c)
		var mode httpfence.Mode
		next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			mode = httpfence.ModeOf(w)
			held := newHeldWriter(c, failure, mode == httpfence.ModeWrite)
			if mode != httpfence.ModeRead {
				held.deadline, _ = r.Context().Deadline()
				defer restoreContext(c.Request.Context(), c)
			}
			c.Request = r
			runHandlers(c, held)
			returned = true
		})
		guard.Wrap(next).ServeHTTP(c.Writer, c.Request)

		if !failure.hasOccurred() {
			return
		}
		if mode == httpfence.ModeWrite {
			// The guard has set the token again, and an error middleware may yet answer 200.
			c.Writer.Header().Del(httpfence.TokenHeader)
		}
		unanswered := !c.Writer.Written() && c.Writer.Status() == http.StatusOK
		if unanswered {
			c.Writer.Header().Del("Content-Length") // of a body that could not be read
			c.Status(http.StatusInternalServerError)
		}
	}
}

// restoreContext gives earlier middleware its context back. The guard cancels that of the handlers
// when they return, which would fail any later call of a database.
func restoreContext(ctx context.Context, c *gin.Context) {
	c.Request = c.Request.WithContext(ctx)
}

// runHandlers runs the guarded handlers with w as their ResponseWriter.
func runHandlers(c *gin.Context, w *heldWriter) {
	c.Writer = w
	returned := false
	defer func() {
		c.Writer = w.ResponseWriter
		w.finish(!returned || w.hasFailed())
	}()
	c.Next()
	returned = true
}
