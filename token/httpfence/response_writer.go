package httpfence

import (
	"net/http"

	"github.com/palisade-go/palisade/token"
)

// streamWriter is the ResponseWriter of a handler that runs with its resource locked. It
// has no Unwrap or Hijack method, because a hijacked connection could outlive the
// resource lock.
//
// It adds the token header, but never a status, not even the default of 200. Suppose that the guard
// is a middleware of Echo, and the handler fails and returns its error. Echo sends that error only
// after the guard has returned. If the guard had sent 200 by then, the client would take the failed
// write for a success.
type streamWriter struct {
	dst     *clientWriter
	token   token.Token
	isWrite bool        // the request is not a shared read
	expired func() bool // reports whether the handler's context has ended

	status   int  // the final status that was written or implied, or zero
	refused  bool // the guard has answered in place of an http.TimeoutHandler
	panicked bool // the handler has ended without returning
}

// Header implements http.ResponseWriter.
func (w *streamWriter) Header() http.Header { return w.dst.Header() }

// WriteHeader implements http.ResponseWriter. Once the handler's context has ended, it ignores
// status 200, which a body or a flush still implies. Otherwise:
//
//  1. The guard wraps a Gin router. A handler gives up at its timeout, and just returns.
//  2. Gin sends 200, as it does for every handler that has sent nothing.
//  3. The guard can no longer send 504, and the client takes the write for a success.
func (w *streamWriter) WriteHeader(status int) {
	if status == http.StatusOK && w.expired() {
		return
	}
	w.begin(status)
	if !w.refused {
		w.dst.WriteHeader(status)
	}
}

// Write implements http.ResponseWriter.
func (w *streamWriter) Write(b []byte) (int, error) {
	w.begin(http.StatusOK)
	if w.refused {
		return len(b), nil
	}
	return w.dst.Write(b)
}

// FlushError supports http.ResponseController.
func (w *streamWriter) FlushError() error {
	w.begin(http.StatusOK)
	return w.dst.flush()
}

// Flush implements http.Flusher.
func (w *streamWriter) Flush() { _ = w.FlushError() }

// begin prepares the header for the given status, unless the response already has a final one.
//
// It refuses an http.TimeoutHandler only for a write. The abandoned handler of a read changes
// nothing, and its response is discarded.
func (w *streamWriter) begin(status int) {
	if w.status != 0 {
		return
	}
	w.setToken(status)
	switch {
	case w.isWrite && calledByTimeoutHandler():
		w.refused = true
		w.status = http.StatusInternalServerError
		refuseTimeoutHandler(w.dst)
	case status >= http.StatusOK:
		w.status = status
	}
}

// setToken sets the token header for a response with the given status. For a shared read, it also
// forbids caching. The handler may have changed or removed those headers.
//
// After a panic, only an error status gets the token. A recovery middleware may just log the panic,
// or send a page with status 200. With the token, a Transport would take that for a success.
func (w *streamWriter) setToken(status int) {
	switch {
	case w.status != 0:
	case w.panicked && status < http.StatusBadRequest:
		w.Header().Del(TokenHeader)
	default:
		w.Header().Set(TokenHeader, w.token.String())
		if !w.isWrite {
			forbidCaching(w.Header())
		}
	}
}

// abort keeps a client from taking a 2xx response for a success. Otherwise:
//
//  1. A handler panics behind a compressing middleware, whose deferred Close sends 200.
//  2. A recovery middleware stops the panic. Its status 500 comes too late.
//  3. The server ends the response normally, and the client finds 200 and its token.
//
// The deadline fails all further writes to the connection or stream. An http.TimeoutHandler around
// the guard supports no deadline, but has not yet sent the header.
func (w *streamWriter) abort() {
	w.Header().Del(TokenHeader)
	_ = http.NewResponseController(w.dst.ResponseWriter).SetWriteDeadline(pastDeadline)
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
func (w *streamWriter) sentStatus() int {
	if router, ok := w.dst.ResponseWriter.(routerWriter); ok && router.Written() && router.Status() >= http.StatusOK {
		return router.Status()
	}
	return w.status
}

// answered reports whether the handler has sent a final status, or has set one for its router to
// send.
func (w *streamWriter) answered() bool {
	router, ok := w.dst.ResponseWriter.(routerWriter)
	return w.sentStatus() != 0 || ok && router.Status() > http.StatusOK
}
