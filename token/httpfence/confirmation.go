package httpfence

import (
	"net/http"

	"github.com/palisade-go/palisade/token"
)

// confirmation sets the response headers that tell a client that the guard has accepted its
// request. A [Transport] takes a 2xx status with those headers for a success, so a handler that has
// panicked must not produce both.
//
// The headers are set again just before they are sent. A handler may have replaced them, and an
// httputil.ReverseProxy clears them after a 1xx response.
type confirmation struct {
	dst     http.ResponseWriter // the one that the guard was given
	token   token.Token
	nonce   string // of the request, or empty
	isWrite bool

	status   int  // the final status that was written or implied, or zero
	panicked bool // the handler has panicked, or has ended its goroutine
}

// serve calls next with w, which must call begin before it sends anything.
func (c *confirmation) serve(next http.Handler, w http.ResponseWriter, r *http.Request) {
	c.setHeaders(http.StatusOK) // for a handler that uses its router's ResponseWriter instead, as in Gin
	returned := false
	defer func() {
		c.panicked = c.panicked || !returned
		c.setHeaders(http.StatusOK) // the server sends that status if nobody sends another
		if !returned && isSuccess(c.sentStatus()) {
			c.abort()
		}
	}()
	next.ServeHTTP(w, r)
	returned = true
}

// begin prepares the header for the given status, unless the response already has a final one.
func (c *confirmation) begin(status int) {
	c.setHeaders(status)
	if c.status == 0 && status >= http.StatusOK {
		c.status = status
	}
}

// setHeaders sets the guard's headers for a response with the given status, unless it is too late.
//
// After a panic, only an error status gets the token. A recovery middleware may just log the panic,
// or send a page with status 200. With the token, a Transport would take that for a success.
//
// A panic does not always reach serve, so setHeaders also looks for one on the stack:
//
//  1. The guard wraps a router that has a recovery middleware, and a compressing one behind that.
//  2. A handler panics. The compressor's deferred Close sends 200, which calls setHeaders.
//  3. The recovery stops the panic. Its status 500 comes too late, and the router returns normally.
func (c *confirmation) setHeaders(status int) {
	if c.status != 0 {
		return
	}
	h := c.dst.Header()
	if !c.isWrite {
		forbidCaching(h)
	}
	if c.nonce != "" {
		h.Set(NonceHeader, c.nonce)
	}
	c.panicked = c.panicked || calledBy(panicFunction)
	if c.panicked && status < http.StatusBadRequest {
		h.Del(TokenHeader)
		return
	}
	h.Set(TokenHeader, c.token.String())
}

// forbidCaching marks the response to a read with a token, in place of the handler's own
// Cache-Control. A client that sends no nonce depends on that:
//
//  1. A holder reads a counter, and a cache stores the response.
//  2. The holder increments the counter, and reads it again.
//  3. The cache answers with the old value and the right token, so the next increment is lost.
//
// The guard sends no Vary header. Some caches read only the last one, and an http.TimeoutHandler
// replaces that of an outer middleware with an inner one. Either would hide the middleware's
// "Vary: Cookie", and the cache would give one user's response to another.
func forbidCaching(h http.Header) {
	h.Set("Cache-Control", "no-store")
}

// abort keeps a client from taking a 2xx response for a success. Otherwise:
//
//  1. A handler sends 200 and a part of its body, and panics.
//  2. A recovery middleware before the guard stops the panic. Its status 500 comes too late.
//  3. The server ends the response normally, and the client finds 200 and its token.
//
// The deadline fails all further writes to the connection or stream. An http.TimeoutHandler around
// the guard supports no deadline, but has not yet sent the header.
func (c *confirmation) abort() {
	c.dst.Header().Del(TokenHeader)
	_ = http.NewResponseController(c.dst).SetWriteDeadline(pastDeadline)
}

// routerWriter is the ResponseWriter of Gin. A handler behind a Gin middleware answers through
// that writer, and not through the one that the guard has passed on.
type routerWriter interface {
	// Status returns the status that has been or will be sent. The default is 200.
	Status() int
	// Written reports whether the status has been sent.
	Written() bool
}

// sentStatus returns the final status that has been sent through any writer, or zero.
func (c *confirmation) sentStatus() int {
	if router, ok := c.dst.(routerWriter); ok && router.Written() && router.Status() >= http.StatusOK {
		return router.Status()
	}
	return c.status
}

// answered reports whether the handler has sent a final status, or has set one for its router to
// send.
func (c *confirmation) answered() bool {
	router, ok := c.dst.(routerWriter)
	return c.sentStatus() != 0 || ok && router.Status() > http.StatusOK
}
