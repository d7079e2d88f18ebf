package httpfence

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/token"
)

// recorder is the ResponseWriter for a write with an idempotency key. It buffers
// the response so that the guard can store it before sending it. A body larger
// than maxBytes cannot be stored and is streamed instead.
//
// It has no Flush, Hijack or Unwrap method, since those would expose a response
// that might never be stored.
type recorder struct {
	dst      *clientWriter
	maxBytes int
	token    token.Token

	header    http.Header // the handler's mutable header
	status    int         // zero until the header is written
	written   http.Header // copy of header taken by WriteHeader
	body      []byte
	streaming bool // the body exceeded maxBytes
}

func newRecorder(dst *clientWriter, maxBytes int, t token.Token) *recorder {
	return &recorder{dst: dst, maxBytes: maxBytes, token: t, header: make(http.Header)}
}

// Header implements http.ResponseWriter.
func (r *recorder) Header() http.Header { return r.header }

// WriteHeader implements http.ResponseWriter. It drops 1xx responses.
func (r *recorder) WriteHeader(status int) {
	if r.status != 0 || 100 <= status && status < 200 {
		return
	}
	r.status = status
	r.written = r.header.Clone()
}

// Write implements http.ResponseWriter.
func (r *recorder) Write(p []byte) (int, error) {
	if r.status == 0 {
		r.WriteHeader(http.StatusOK)
	}
	if !bodyAllowed(r.status) {
		return 0, http.ErrBodyNotAllowed
	}
	if !r.streaming && len(r.body)+len(p) <= r.maxBytes {
		r.body = append(r.body, p...)
		return len(p), nil
	}
	if !r.streaming {
		r.streaming = true
		r.written.Set(TokenHeader, r.token.String())
		copyHeader(r.dst.Header(), r.written)
		r.dst.WriteHeader(r.status)
		if _, err := r.dst.Write(r.body); err != nil {
			return 0, err
		}
		r.body = nil
	}
	return r.dst.Write(p)
}

// finish returns the response after the handler has returned.
func (r *recorder) finish() *Response {
	if r.status == 0 {
		r.WriteHeader(http.StatusOK)
	}
	return &Response{Status: r.status, Header: r.written, Trailer: r.trailer(), Body: r.body}
}

// storable returns the replayable part of resp, or only its status if it is too
// large.
func (r *recorder) storable(resp *Response) *Response {
	stored := *resp
	stored.Header = replayHeader(resp.Header)
	if r.streaming || stored.Bytes() > int64(r.maxBytes) {
		return &Response{Status: resp.Status, Omitted: true}
	}
	return &stored
}

// reply returns a handler that sends resp, or nil if it was already streamed.
func (r *recorder) reply(resp *Response) http.Handler {
	if r.streaming {
		for name, values := range resp.Trailer {
			r.dst.Header()[http.TrailerPrefix+name] = values
		}
		return nil
	}
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { resp.send(w, r.token) })
}

// trailer collects the declared trailers and those set with http.TrailerPrefix.
func (r *recorder) trailer() http.Header {
	var trailer http.Header
	keep := func(name string, values []string) {
		if trailer == nil {
			trailer = make(http.Header)
		}
		trailer[name] = slices.Clone(values)
	}
	for _, name := range listedNames(r.written["Trailer"]) {
		if values, set := r.header[name]; set {
			keep(name, values)
		}
	}
	for name, values := range r.header {
		if name, prefixed := strings.CutPrefix(name, http.TrailerPrefix); prefixed {
			keep(http.CanonicalHeaderKey(name), values)
		}
	}
	return trailer
}

// send writes the response, which was produced with token t.
func (r *Response) send(dst http.ResponseWriter, t token.Token) {
	h := dst.Header()
	copyHeader(h, r.Header)
	for name := range h {
		if strings.HasPrefix(name, http.TrailerPrefix) {
			delete(h, name) // already in r.Trailer
		}
	}
	h.Set(TokenHeader, t.String())
	h.Del("Trailer")
	h.Del("Content-Length")
	for name := range r.Trailer {
		h.Add("Trailer", name)
	}
	if bodyAllowed(r.Status) && len(r.Trailer) == 0 {
		h.Set("Content-Length", strconv.Itoa(len(r.Body)))
	}
	dst.WriteHeader(r.Status)
	if len(r.Body) > 0 {
		if _, err := dst.Write(r.Body); err != nil {
			return // the client disconnected
		}
	}
	for name, values := range r.Trailer {
		h[name] = values
	}
}

// unstoredHeaders are specific to one connection, message or client. Cookies are
// credentials and must not be replayed to the next holder.
var unstoredHeaders = []string{
	"Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Connection", "Proxy-Authorization", "Te", "Trailer",
	"Transfer-Encoding", "Upgrade", "Content-Length", "Date", "Set-Cookie",
	TokenHeader, ReplayedHeader,
}

// replayHeader returns a copy of the fields of h that may be replayed.
func replayHeader(h http.Header) http.Header {
	stored := h.Clone()
	for _, name := range listedNames(slices.Concat(h["Connection"], h["Trailer"])) {
		stored.Del(name)
	}
	for name := range stored {
		if strings.HasPrefix(name, http.TrailerPrefix) {
			delete(stored, name)
		}
	}
	for _, name := range unstoredHeaders {
		stored.Del(name)
	}
	return stored
}

func copyHeader(dst, src http.Header) {
	for name, values := range src {
		dst[name] = slices.Clone(values)
	}
}

func bodyAllowed(status int) bool {
	return status != http.StatusNoContent && status != http.StatusNotModified
}

// streamWriter is the ResponseWriter for a write without an idempotency key. It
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
