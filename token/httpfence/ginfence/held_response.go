package ginfence

import (
	"bytes"
	"maps"
	"net/http"
	"slices"

	"github.com/gin-gonic/gin"
)

// A heldResponse records the calls that have made a response, so that they can be repeated later
// with the same result.
type heldResponse struct {
	header   http.Header // as it was when the response began
	isLate   bool        // the response began after httpfence.Config.HandlerTimeout
	isForced bool        // WriteHeaderNow has begun it

	// writes stay apart, because the server refuses a whole write that exceeds the Content-Length.
	writes [][]byte
	size   int // the sum of their lengths
}

func (r *heldResponse) write(p []byte) {
	if len(p) == 0 && len(r.writes) > 0 {
		return
	}
	r.writes = append(r.writes, bytes.Clone(p))
	r.size += len(p)
}

// sendTo sends the response with the header that it had when it began. Otherwise:
//
//  1. A handler answers 401, and lacks a return.
//  2. It goes on, and sets a session cookie. Gin would drop that, because the header has been sent.
//  3. The held response is sent, and the client gets the cookie.
//
// It then repeats the later changes of the header, because they can set trailers.
func (r *heldResponse) sendTo(w gin.ResponseWriter) {
	header := w.Header()
	latest := maps.Clone(header)
	clear(header)
	maps.Copy(header, r.header)

	if r.isForced {
		w.WriteHeaderNow()
	}
	for _, p := range r.writes {
		_, _ = w.Write(p) // a broken connection also fails any later write
	}

	for name := range r.header {
		if _, isKept := latest[name]; !isKept {
			delete(header, name)
		}
	}
	for name, values := range latest {
		if !slices.Equal(values, r.header[name]) {
			header[name] = values
		}
	}
}
