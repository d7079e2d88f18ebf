package ginfence

import (
	"bufio"
	"net"
	"net/http"
	"time"

	"github.com/gin-gonic/gin"

	"github.com/palisade-go/palisade/token/httpfence"
)

// maxHeldBytes limits the body that a heldWriter holds back.
const maxHeldBytes = 64 << 10

// pastDeadline fails all further writes to a connection.
var pastDeadline = time.Unix(1, 0)

// heldWriter is the ResponseWriter of a write's handlers. It holds their response back until they
// have returned. Otherwise:
//
//  1. A handler answers 200, and Gin sends the header with the token.
//  2. A middleware between the guard and the handler fails to commit, and calls Context.Error.
//  3. The client finds 200 and its token. To abort the response needs a write deadline, which
//     Gin's compressor does not support.
type heldWriter struct {
	gin.ResponseWriter
	failure *failureWatch

	holding  bool   // the response has begun, and is not yet released
	body     []byte // while holding
	released bool   // all further calls go to the ResponseWriter
}

// WriteHeader implements http.ResponseWriter. As in Gin, the status is final once the response has
// begun.
func (w *heldWriter) WriteHeader(status int) {
	if !w.holding {
		w.ResponseWriter.WriteHeader(status)
	}
}

// WriteHeaderNow implements gin.ResponseWriter.
func (w *heldWriter) WriteHeaderNow() {
	if w.released {
		w.ResponseWriter.WriteHeaderNow()
		return
	}
	w.hold()
}

// Write implements http.ResponseWriter. An empty p does not begin the response, because Gin's
// compressor writes one for a handler that has not answered.
func (w *heldWriter) Write(p []byte) (int, error) {
	if !w.released && len(w.body)+len(p) > maxHeldBytes {
		w.releaseEarly()
	}
	if w.released {
		return w.ResponseWriter.Write(p)
	}
	if len(p) > 0 {
		w.hold()
	}
	w.body = append(w.body, p...)
	return len(p), nil
}

// WriteString implements gin.ResponseWriter.
func (w *heldWriter) WriteString(s string) (int, error) { return w.Write([]byte(s)) }

// Flush implements http.Flusher.
func (w *heldWriter) Flush() {
	if !w.released {
		w.releaseEarly()
	}
	w.ResponseWriter.Flush()
}

// Hijack implements http.Hijacker. It always fails, because the connection could outlive the
// resource lock.
func (w *heldWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return nil, nil, http.ErrNotSupported
}

// Written implements gin.ResponseWriter.
func (w *heldWriter) Written() bool { return w.holding || w.ResponseWriter.Written() }

// Size implements gin.ResponseWriter.
func (w *heldWriter) Size() int {
	if w.holding {
		return len(w.body)
	}
	return w.ResponseWriter.Size()
}

// Unwrap supports http.ResponseController.
func (w *heldWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// hold begins the response, unless it has begun.
func (w *heldWriter) hold() {
	if !w.holding {
		w.holding = true
		w.failure.record()
	}
}

// releaseEarly sends what is held, although the handlers have not returned.
func (w *heldWriter) releaseEarly() {
	w.failure.record()
	w.release(w.failure.hasOccurred())
}

// release sends what is held. If the write has failed, only an error status keeps the token.
func (w *heldWriter) release(failed bool) {
	if w.released {
		return
	}
	if failed && w.Status() < http.StatusBadRequest {
		w.Header().Del(httpfence.TokenHeader)
	}
	switch {
	case len(w.body) > 0:
		_, _ = w.ResponseWriter.Write(w.body) // a broken connection also fails any later write
	case w.holding:
		w.ResponseWriter.WriteHeaderNow()
	}
	w.holding = false
	w.body = nil
	w.released = true
}

// finish releases the response after the handlers have ended. It aborts one that has confirmed the
// write before that failed.
func (w *heldWriter) finish(failed bool) {
	hasToken := w.Header().Get(httpfence.TokenHeader) != ""
	sent := w.released || w.ResponseWriter.Written() // Engine.HandleContext bypasses w
	confirmed := sent && hasToken && w.Status() < http.StatusBadRequest
	if failed && confirmed {
		_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(pastDeadline) // may be unsupported
	}
	w.release(failed)
}
