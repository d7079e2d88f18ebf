package dashboard

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAccess_OnlyLocalByDefault(t *testing.T) {
	const localPeer, localHost = "127.0.0.1:50000", "localhost:8080"
	closed := New(Options{})
	open := New(Options{Authorize: func(*http.Request) error { return nil }})
	for _, tt := range []struct {
		peer, host, header string
		http10, local      bool
	}{
		{peer: localPeer, host: localHost, local: true},
		{peer: localPeer, host: "LocalHost", local: true},
		{peer: localPeer, host: "127.0.0.1:8080", local: true},
		{peer: "[::1]:50000", host: "[::1]:8080", local: true},
		{peer: "[::ffff:127.0.0.1]:50000", host: "[::1]", local: true},
		{peer: "192.0.2.7:50000", host: localHost},
		{peer: "127.0.0.6:50000", host: localHost},
		{peer: "@", host: localHost}, // a proxy on a Unix socket
		{peer: localPeer, host: ""},
		{peer: localPeer, host: "192.0.2.1:8080"},
		{peer: localPeer, host: "localhost.example.com"},
		{peer: localPeer, host: localHost, header: "Forwarded"},
		{peer: localPeer, host: localHost, header: "X-Forwarded-For"},
		{peer: localPeer, host: localHost, header: "X-Forwarded-Proto"},
		{peer: localPeer, host: localHost, header: "X-Real-IP"},
		{peer: localPeer, host: localHost, header: "Via"},
		{peer: localPeer, host: "127.0.0.1:8080", http10: true}, // nginx with only proxy_pass
	} {
		for _, path := range []string{"/", "/json", "/key?key=k", "/json/key?key=k", "/find", "/json/find"} {
			request := httptest.NewRequest(http.MethodGet, path, nil)
			request.RemoteAddr = tt.peer
			request.Host = tt.host
			if tt.http10 {
				request.Proto = "HTTP/1.0"
				request.ProtoMinor = 0
			}
			if tt.header != "" {
				request.Header.Set(tt.header, "")
			}
			response := httptest.NewRecorder()
			closed.ServeHTTP(response, request)
			assert.Equal(t, tt.local, response.Code != http.StatusForbidden, "%s %+v", path, tt)
			if response.Code == http.StatusForbidden {
				assert.Contains(t, response.Body.String(), "set Authorize")
			}

			response = httptest.NewRecorder()
			open.ServeHTTP(response, request)
			assert.NotEqual(t, http.StatusForbidden, response.Code, "with Authorize: %s %+v", path, tt)
		}
	}
}
