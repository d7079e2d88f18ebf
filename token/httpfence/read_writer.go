package httpfence

import (
	"bufio"
	"io"
	"net"
	"net/http"
)

// readWriter is the ResponseWriter of a read under an exclusive lease.
//
// The resource is not locked, so the handler keeps the optional methods of the server's writer.
type readWriter struct {
	http.ResponseWriter
	*confirmation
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

// ReadFrom implements io.ReaderFrom, which lets the server use sendfile once the response has a
// status. http.ServeContent sends one before it copies.
//
// A copy that begins the response goes through Write. Otherwise:
//
//  1. The server reads the first bytes of src, and sends 200 without a call of begin.
//  2. src panics. The guard knows of no status, so it does not abort the response.
//  3. A recovery middleware stops the panic, and the client takes a part of the body for all of it.
func (w *readWriter) ReadFrom(src io.Reader) (int64, error) {
	if w.status == 0 {
		withoutReadFrom := struct{ io.Writer }{w}
		return io.Copy(withoutReadFrom, src)
	}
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
