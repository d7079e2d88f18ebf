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
	wrote    bool // the final header has been written
	panicked bool // the handler has ended without returning
}

// Header implements http.ResponseWriter.
func (w *streamWriter) Header() http.Header { return w.dst.Header() }

// WriteHeader implements http.ResponseWriter.
func (w *streamWriter) WriteHeader(status int) {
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
