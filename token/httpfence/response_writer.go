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
	dst      *clientWriter
	token    token.Token
	expired  func() bool // reports whether the handler's context has ended
	wrote    bool        // the final header has been written
	panicked bool        // the handler has ended without returning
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
	w.setToken(status)
	w.wrote = w.wrote || status >= 200
	w.dst.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *streamWriter) Write(b []byte) (int, error) {
	w.setToken(http.StatusOK)
	w.wrote = true
	return w.dst.Write(b)
}

// FlushError supports http.ResponseController.
func (w *streamWriter) FlushError() error {
	w.setToken(http.StatusOK)
	w.wrote = true
	return w.dst.flush()
}

// Flush implements http.Flusher.
func (w *streamWriter) Flush() { _ = w.FlushError() }

// setToken sets the token header for a response with the given status. The handler may have changed
// or removed the header.
//
// After a panic, only an error status gets the token. A recovery middleware may just log the panic,
// or send a page with status 200. With the token, a Transport would take that for a success.
func (w *streamWriter) setToken(status int) {
	switch {
	case w.wrote:
	case w.panicked && status < http.StatusBadRequest:
		w.Header().Del(TokenHeader)
	default:
		w.Header().Set(TokenHeader, w.token.String())
	}
}
