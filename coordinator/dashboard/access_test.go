package dashboard

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// keyPaths are the paths that can show keys.
var keyPaths = []string{"/", "/json", "/key?key=k", "/json/key?key=k", "/find", "/json/find", "/partitions?name=s", "/json/partitions?name=s"}

func respond(d *Dashboard, r *http.Request) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	d.ServeHTTP(response, r)
	return response
}

// requireServesNobody sends local requests. A request through nginx or HAProxy on the same machine
// can be identical to them.
func requireServesNobody(t *testing.T, d *Dashboard) {
	t.Helper()
	for _, path := range keyPaths {
		response := respond(d, testutil.LocalRequest(path))
		require.Equal(t, http.StatusForbidden, response.Code, path)
		require.Regexp(t, "set Authorize.*dashboard.LocalOnly", response.Body.String())
	}
}

func TestAccess_NobodyByDefault(t *testing.T) {
	t.Run("not open", func(t *testing.T) {
		requireServesNobody(t, New(Options{}))
	})
	t.Run("member and client", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := locktest.New(t, 1)
			for _, node := range []*locktest.Node{cluster.Node(1), cluster.AddClient()} {
				d := New(Options{})
				d.Attach(node.Coordinator())
				requireServesNobody(t, d)
			}
		})
	})
	t.Run("development mode", func(t *testing.T) {
		t.Setenv("TMPDIR", t.TempDir())
		d := New(Options{})
		c, err := member.Open(t.Context(), member.Config{Development: true, Observers: []coordinator.Observer{d}})
		require.NoError(t, err)
		defer c.Close()
		requireServesNobody(t, d)
	})
}

func TestAccess_HidesTextAroundLocalOnlyError(t *testing.T) {
	d := New(Options{Authorize: func(r *http.Request) error { return fmt.Errorf("secret: %w", LocalOnly(r)) }})
	response := respond(d, httptest.NewRequest(http.MethodGet, "/", nil))
	assert.Contains(t, response.Body.String(), "only local callers")
	assert.NotContains(t, response.Body.String(), "secret")
}

func TestAccess_LocalOnly(t *testing.T) {
	const localPeer, localHost = "127.0.0.1:50000", "localhost:8080"
	local := New(Options{Authorize: LocalOnly})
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
		{peer: localPeer, host: "127.0.0.1:8080", http10: true}, // nginx before 1.29.7, with only proxy_pass
	} {
		for _, path := range keyPaths {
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
			response := respond(local, request)
			assert.Equal(t, tt.local, response.Code != http.StatusForbidden, "%s %+v", path, tt)
			if response.Code == http.StatusForbidden {
				assert.Contains(t, response.Body.String(), "set Authorize")
			}

			response = respond(open, request)
			assert.NotEqual(t, http.StatusForbidden, response.Code, "with Authorize: %s %+v", path, tt)
		}
	}
}
