package httpfence

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"slices"

	"github.com/palisade-go/palisade/token"
)

// varyByToken keeps a cache from answering a holder's read with the response to anyone else's, even
// to one without a token. See RFC 9110, section 12.5.5.
func varyByToken(h http.Header) {
	if !slices.Contains(h.Values("Vary"), TokenHeader) {
		h.Add("Vary", TokenHeader)
	}
}

// forbidCaching marks the response to a read with a token, in place of the handler's own
// Cache-Control. Vary alone is not enough:
//
//  1. A holder reads a counter, and a cache stores the response for that token.
//  2. The holder increments the counter, and reads it again.
//  3. The cache answers with the old value and the right token, so the next increment is lost.
func forbidCaching(h http.Header) {
	h.Set("Cache-Control", "no-store")
	varyByToken(h)
}

// readWriter is the ResponseWriter of a read under an exclusive lease. It sets the guard's headers
// again just before they are sent. A handler may have replaced them, and an httputil.ReverseProxy
// clears them after a 1xx response.
//
// The resource is not locked, so the handler keeps the optional methods of the server's writer.
type readWriter struct {
	http.ResponseWriter
	token token.Token
	sent  bool // the final header has been sent
}

// serve calls next with w.
func (w *readWriter) serve(next http.Handler, r *http.Request) {
	w.setHeaders() // for a handler that uses its router's ResponseWriter instead, as in Gin
	next.ServeHTTP(w, r)
	w.setHeaders() // for a handler that has sent nothing
}

// setHeaders sets the guard's headers, unless it is too late.
func (w *readWriter) setHeaders() {
	if w.sent {
		return
	}
	w.Header().Set(TokenHeader, w.token.String())
	forbidCaching(w.Header())
}

// begin prepares the header for the given status.
func (w *readWriter) begin(status int) {
	w.setHeaders()
	if status >= http.StatusOK {
		w.sent = true
	}
}

// WriteHeader implements http.ResponseWriter.
func (w *readWriter) WriteHeader(status int) {
	w.begin(status)
	w.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *readWriter) Write(p []byte) (int, error) {
	w.begin(http.StatusOK)
	return w.ResponseWriter.Write(p)
}

// ReadFrom implements io.ReaderFrom, which lets the server use sendfile.
func (w *readWriter) ReadFrom(src io.Reader) (int64, error) {
	w.setHeaders() // an empty src sends no header, so this is not begin
	return io.Copy(w.ResponseWriter, src)
}

// FlushError supports http.ResponseController.
func (w *readWriter) FlushError() error {
	w.begin(http.StatusOK)
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// Flush implements http.Flusher.
func (w *readWriter) Flush() { _ = w.FlushError() }

// Hijack implements http.Hijacker.
func (w *readWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

// CloseNotify implements the deprecated http.CloseNotifier, without which Gin's Stream panics.
func (w *readWriter) CloseNotify() <-chan bool {
	if notifier, ok := w.ResponseWriter.(interface{ CloseNotify() <-chan bool }); ok {
		return notifier.CloseNotify()
	}
	return nil
}

// Unwrap supports http.ResponseController.
func (w *readWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
