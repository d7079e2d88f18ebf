package httpfence

import (
	"net/http"

	"github.com/palisade-go/palisade/token"
)

// streamWriter is the ResponseWriter of a handler that runs with its resource locked. It
// has no Unwrap or Hijack method, because a hijacked connection could outlive the
// resource lock.
type streamWriter struct {
	dst   *clientWriter
	token token.Token
	wrote bool
}

// Header implements http.ResponseWriter.
func (w *streamWriter) Header() http.Header { return w.dst.Header() }

// WriteHeader implements http.ResponseWriter and adds the token header.
func (w *streamWriter) WriteHeader(status int) {
	w.wrote = w.wrote || status >= 200
	w.Header().Set(TokenHeader, w.token.String())
	w.dst.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *streamWriter) Write(b []byte) (int, error) {
	w.ensureHeader()
	return w.dst.Write(b)
}

// FlushError supports http.ResponseController.
func (w *streamWriter) FlushError() error {
	w.ensureHeader()
	return w.dst.flush()
}

// Flush implements http.Flusher.
func (w *streamWriter) Flush() { _ = w.FlushError() }

func (w *streamWriter) ensureHeader() {
	if !w.wrote {
		w.WriteHeader(http.StatusOK)
	}
}
