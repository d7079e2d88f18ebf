package httpfence_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token/httpfence"
)

// headerConfig takes the resource from a header, and lets another header mark a GET as a write.
var headerConfig = httpfence.Config{
	Resource: func(r *http.Request) (string, error) {
		if r.Header.Get("X-Document") == "" {
			return "", errors.New("no document")
		}
		return r.Header.Get("X-Tenant") + "/" + r.Header.Get("X-Document"), nil
	},
	Safe: func(r *http.Request) bool { return r.Method == http.MethodGet && r.Header.Get("X-Action") == "" },
}

// newGuardedProxy returns a guarded handler that forwards requests, and a channel of what the
// upstream service receives. That service uses HTTP/2, which can carry trailers in any request.
func newGuardedProxy(t *testing.T) (*service, <-chan *http.Request) {
	received := make(chan *http.Request, 100)
	upstream := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_ = r.ParseForm() // reads the body and the trailers
		received <- r
	}))
	upstream.EnableHTTP2 = true
	upstream.StartTLS()
	t.Cleanup(upstream.Close)
	target, err := url.Parse(upstream.URL)
	require.NoError(t, err)
	s := newService(t, headerConfig)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = upstream.Client().Transport
	s.listen(s.guard.Wrap(proxy))
	return s, received
}

// rawRequest returns a request for document 7. lines are headers, separated by "|".
func rawRequest(method, lines string) string {
	return method + " / HTTP/1.1\r\nHost: h\r\nX-Document: 7\r\n" + strings.ReplaceAll(lines, "|", "\r\n") + "\r\n\r\n"
}

// fencingFields returns the fields whose names resemble those of the protocol.
func fencingFields(h http.Header) http.Header {
	fields := http.Header{}
	for name, values := range h {
		if strings.HasPrefix(strings.ToLower(name), "fencing") {
			fields[name] = values
		}
	}
	return fields
}

func TestHeaders_UpstreamSeesCheckedToken(t *testing.T) {
	exclusive := http.Header{"Fencing-Token": {"5"}}
	shared := http.Header{"Fencing-Token": {"5"}, "Fencing-Shared": {"true"}}
	const withTrailer = "Fencing-Token: 5|Content-Type: application/x-www-form-urlencoded|Transfer-Encoding: chunked|" +
		"Trailer: Fencing-Token, Fencing_Token||1|x|0|Fencing-Token: 9|Fencing_Token: 9"
	s, received := newGuardedProxy(t)
	for _, tt := range []struct {
		method, lines string
		want          http.Header
	}{
		{"POST", "Fencing-Token: 5|Connection: Fencing-Token", exclusive},
		{"POST", "Fencing-Token: 5|Connection: keep-alive|Connection: a,\tfencing-TOKEN ,b", exclusive},
		{"GET", "Fencing-Token: 5|Connection: Fencing-Token", exclusive},
		{"GET", "Fencing-Token: 5|Fencing-Shared: true|Connection: Fencing-Shared", shared},
		{"POST", "Fencing-Token: 5|Fencing_Token: 9|FENCING.TOKEN: 9|fencing~token: 9|Fencing_Shared: true", exclusive},
		{"GET", "Fencing_Token: 9", http.Header{}},
		{"POST", withTrailer, exclusive},
		{"GET", withTrailer, exclusive},
		{"POST", "Fencing-Token: 5|Accept: a|Accept: b|Api_Key: k|Connection: X-Hop|X-Hop: 1", exclusive},
	} {
		require.Equal(t, http.StatusOK, s.raw(rawRequest(tt.method, tt.lines), false).status, tt.lines)
		r := await(t, received)
		require.Equal(t, tt.want, fencingFields(r.Header), tt.lines)
		require.Empty(t, fencingFields(r.Trailer), tt.lines)
		require.Equal(t, "7", r.Header.Get("X-Document"))
		require.Equal(t, strings.Contains(tt.lines, "Api_Key"), r.Header.Get("Api_Key") == "k")
	}
}

func TestHeaders_AmbiguousRequestIsRejected(t *testing.T) {
	s, received := newGuardedProxy(t)
	for _, lines := range []string{
		"Fencing-Token: 5|Connection: x-document",
		"Fencing-Token: 5|X-Tenant: a|Connection: close, X-Tenant",
		"Fencing-Token: 5|X-Document: 8",
		"Fencing-Token: 5|X_Document: 8",
		"Fencing-Token: 5|X.Tenant: b",
		"Fencing-Token: 5|X_Tenant: b|Connection: X-Tenant",
		"Fencing-Token: 5|Fencing-Token: 9",
	} {
		for _, method := range []string{"POST", "GET"} {
			s.raw(rawRequest(method, lines), false).requireProblem(t, 400, "invalid-request")
		}
	}
	s.raw(rawRequest("GET", "X_Action: delete"), false).requireProblem(t, 400, "invalid-request")
	require.Empty(t, received)
}
