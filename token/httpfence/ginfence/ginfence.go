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
// A read without a token is never held back or aborted.
//
// A request with a token that has failed loses the token, so an [httpfence.Transport] reports a
// 2xx as [httpfence.ErrNoGuard], and for a write also as token.ErrUnknownOutcome. If the token was
// already sent, the response is aborted. The response keeps the token if it begins with a status
// of 400 or more. Only the handlers after the middleware count:
//
//   - A write has failed after a panic, a call of Context.Error, or an error status that comes too
//     late, because the response has begun with a lower one.
//   - A read has failed after a panic, or if both Context.Error and Context.Abort are called after
//     the body has begun. Gin calls both when it cannot render the rest of a body.
//
// Handlers can fail after they have answered, so the response to a request with a token is held
// back until they return. It is sent earlier if they flush it, or if its body exceeds 64 KiB. The
// rest cannot be aborted if an earlier middleware has wrapped the ResponseWriter without an Unwrap
// method, unless that is gin-contrib/gzip and it compresses the body.
//
// With or without a token, if a handler calls Context.Error and leaves the status at 200 without a
// body, the status becomes 500.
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

		var held *heldWriter
		next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			mode := httpfence.ModeOf(w)
			held = newHeldWriter(c, mode == httpfence.ModeWrite)
			if mode != httpfence.ModeRead {
				held.deadline, _ = r.Context().Deadline()
				defer restoreContext(c.Request.Context(), c)
			}
			c.Request = r
			runHandlers(c, held)
			returned = true
		})
		guard.Wrap(next).ServeHTTP(c.Writer, c.Request)
		if !returned {
			return // the guard has rejected the request
		}

		// A compressor before the guard may still buffer the body, which Written does not show.
		isAnswered := held.bodyBytes > 0 || c.Writer.Written()
		hasSentError := isAnswered && isError(c.Writer.Status())
		if held.hasFailed() && !hasSentError {
			// The guard has set the token again, and an error middleware may yet answer 200.
			c.Writer.Header().Del(httpfence.TokenHeader)
		}
		if held.failure.hasOccurred() && !isAnswered && c.Writer.Status() == http.StatusOK {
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
