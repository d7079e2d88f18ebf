package httpfence

import "net/http"

// streamWriter is the ResponseWriter of a handler that runs with its resource locked. It
// has no Unwrap or Hijack method, because a hijacked connection could outlive the
// resource lock.
//
// It adds the token header, but never a status, not even the default of 200. Suppose that the guard
// is a middleware of Echo, and the handler fails and returns its error. Echo sends that error only
// after the guard has returned. If the guard had sent 200 by then, the client would take the failed
// write for a success.
type streamWriter struct {
	*confirmation
	client  *clientWriter
	expired func() bool // reports whether the handler's context has ended

	refused bool // the guard has answered in place of an http.TimeoutHandler
}

// Header implements http.ResponseWriter.
func (w *streamWriter) Header() http.Header { return w.client.Header() }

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
	w.beginOrRefuse(status)
	if !w.refused {
		w.client.WriteHeader(status)
	}
}

// Write implements http.ResponseWriter.
func (w *streamWriter) Write(b []byte) (int, error) {
	w.beginOrRefuse(http.StatusOK)
	if w.refused {
		return len(b), nil
	}
	return w.client.Write(b)
}

// FlushError supports http.ResponseController.
func (w *streamWriter) FlushError() error {
	w.beginOrRefuse(http.StatusOK)
	return w.client.flush()
}

// Flush implements http.Flusher.
func (w *streamWriter) Flush() { _ = w.FlushError() }

// beginOrRefuse calls begin, or answers in place of an http.TimeoutHandler that has called it.
//
// It refuses an http.TimeoutHandler only for a write. The abandoned handler of a read changes
// nothing, and its response is discarded.
func (w *streamWriter) beginOrRefuse(status int) {
	if w.status == 0 && w.isWrite && calledByTimeoutHandler() {
		w.refused = true
		w.begin(http.StatusInternalServerError)
		refuseTimeoutHandler(w.client)
		return
	}
	w.begin(status)
}
