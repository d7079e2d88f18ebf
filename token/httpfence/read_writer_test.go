package httpfence_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token/httpfence"
)

// nonceHeader is spelled out, because clients in other languages depend on the name.
const nonceHeader = "Fencing-Nonce"

var readsWithToken = []call{
	{method: "GET", token: 5, header: http.Header{nonceHeader: {"abc"}}},
	{method: "GET", token: 5, header: http.Header{nonceHeader: {"abc"}, httpfence.SharedHeader: {"true"}}},
}

func requireReadHeaders(t *testing.T, r reply) {
	t.Helper()
	require.Equal(t, []string{"5"}, r.header.Values(httpfence.TokenHeader))
	require.Equal(t, []string{"no-store"}, r.header.Values("Cache-Control"))
	require.Equal(t, []string{"abc"}, r.header.Values(nonceHeader))
}

func TestRead_CacheableOnlyWithoutToken(t *testing.T) {
	for name, send := range map[string]func(http.ResponseWriter){
		"nothing": func(http.ResponseWriter) {},
		"status":  func(w http.ResponseWriter) { w.WriteHeader(http.StatusNotFound) },
		"body":    func(w http.ResponseWriter) { _, _ = io.WriteString(w, "text") },
		"copy":    func(w http.ResponseWriter) { _, _ = io.CopyN(w, strings.NewReader("text"), 4) },
		"flush":   func(w http.ResponseWriter) { w.(http.Flusher).Flush() },
	} {
		t.Run(name, func(t *testing.T) {
			s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, _ *http.Request) {
				clear(w.Header())
				w.Header().Set("Cache-Control", "max-age=60")
				send(w)
			})
			for _, c := range readsWithToken {
				requireReadHeaders(t, s.do(c))
			}
			require.Equal(t, "max-age=60", s.do(call{method: "GET"}).header.Get("Cache-Control"))
		})
	}
}

// In Gin, a handler answers through the router's ResponseWriter.
func TestRead_NotCacheableThroughRouter(t *testing.T) {
	s := newService(t, httpfence.Config{})
	s.handler = http.HandlerFunc(func(router http.ResponseWriter, r *http.Request) {
		s.guard.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			_, _ = io.WriteString(router, "text")
		})).ServeHTTP(router, r)
	})
	for _, c := range readsWithToken {
		requireReadHeaders(t, s.do(c))
	}
}

// A ReverseProxy clears the header after it has forwarded a 1xx response.
func TestRead_KeepsHeadersAfterEarlyHints(t *testing.T) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		_, _ = io.WriteString(w, "text")
	}))
	defer backend.Close()
	target, err := url.Parse(backend.URL)
	require.NoError(t, err)
	s := serve(t, httpfence.Config{}, httputil.NewSingleHostReverseProxy(target).ServeHTTP)
	for _, c := range readsWithToken {
		requireReadHeaders(t, s.do(c))
	}
}

func TestRead_KeepsMethodsOfResponseWriter(t *testing.T) {
	s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, _ *http.Request) {
		assert.NoError(t, http.NewResponseController(w).SetWriteDeadline(time.Time{}))
		assert.NotNil(t, w.(interface{ CloseNotify() <-chan bool }).CloseNotify())
		conn, _, err := w.(http.Hijacker).Hijack()
		if !assert.NoError(t, err) {
			return
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\nhijacked")
	})
	require.Equal(t, "hijacked", s.do(call{method: "GET", token: 5}).body)
}
