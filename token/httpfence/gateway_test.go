package httpfence_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

func serveGateway(t *testing.T, cfg httpfence.Config, target string) *service {
	t.Helper()
	s := newService(t, cfg)
	parsed, err := url.Parse(target)
	require.NoError(t, err)
	g, err := httpfence.NewGateway(s.guard, httpfence.GatewayConfig{Target: parsed})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, g.Close()) })
	s.listen(g)
	return s
}

// newUpstream starts an unguarded service.
func newUpstream(t *testing.T, handler http.HandlerFunc) *httptest.Server {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = discardLog
	server.Start()
	t.Cleanup(server.Close)
	return server
}

func TestGateway_FencesUpstream(t *testing.T) {
	var handler echoHandler
	s := serveGateway(t, httpfence.Config{}, newUpstream(t, handler.ServeHTTP).URL)
	first := s.do(call{token: 5, key: "a", body: "x"})
	require.Equal(t, "run 1: POST /documents/7 x", first.body)
	require.Equal(t, "5", first.header.Get(httpfence.TokenHeader))
	s.do(call{token: 4}).requireProblem(t, 412, "stale-token")
	s.do(call{}).requireProblem(t, 428, "missing-token")
	s.do(call{token: 6, path: "/documents/8%2f..%2f7"}).requireProblem(t, 400, "invalid-request")
	again := s.do(call{token: 6, key: "a", body: "x"})
	require.Equal(t, first.body, again.body)
	require.Equal(t, "true", again.header.Get(httpfence.ReplayedHeader))
	require.EqualValues(t, 1, handler.runs.Load())
	require.Equal(t, "run 2: GET /anything ", s.do(call{method: "GET", path: "/anything"}).body)
}

func TestGateway_Strict(t *testing.T) {
	s := newService(t, httpfence.Config{})
	target, err := url.Parse(newUpstream(t, (&echoHandler{}).ServeHTTP).URL)
	require.NoError(t, err)
	g, err := httpfence.NewGatewayStrict(s.guard, httpfence.GatewayConfig{Target: target})
	require.NoError(t, err)
	defer g.Close()
	s.listen(g)
	require.Equal(t, 200, s.do(call{token: 5}).status)
	s.do(call{token: 5}).requireProblem(t, 412, "stale-token")
}

func TestGateway_StripsUnsafeHeaders(t *testing.T) {
	got := make(chan *http.Request, 10)
	upstream := newUpstream(t, func(_ http.ResponseWriter, r *http.Request) { got <- r })
	s := serveGateway(t, httpfence.Config{}, upstream.URL+"/legacy")
	header := http.Header{
		"X-Idempotency-Key": {"k"}, "Idempotency_key": {"k"}, "X-Http-Method-Override": {"DELETE"}, "X_http_method": {"DELETE"},
		"X-Method-Override": {"DELETE"}, "Upgrade": {"websocket"}, "Connection": {"Upgrade, X-Hop"}, "X-Hop": {"1"},
		"X-Original-Url": {"/documents/8"}, "X-Rewrite-Url": {"/documents/8"}, "X.http.method": {"DELETE"},
		"X_forwarded_host": {"other"}, "X-Forwarded-For": {"6.6.6.6"}, "Keep": {"1"},
	}
	for _, c := range []call{{token: 5, key: "a", header: header}, {method: "GET", header: header}} {
		s.do(c)
		r := await(t, got)
		require.Equal(t, "/legacy/documents/7", r.URL.Path)
		require.Equal(t, strings.TrimPrefix(upstream.URL, "http://"), r.Host)
		require.Equal(t, "127.0.0.1", r.Header.Get("X-Forwarded-For"))
		require.Equal(t, "1", r.Header.Get("Keep"))
		if c.token != 0 {
			require.Equal(t, "5", r.Header.Get(httpfence.TokenHeader))
		}
		for name := range header {
			if name != "Keep" && name != "X-Forwarded-For" {
				require.Empty(t, r.Header[name], name)
			}
		}
		require.Empty(t, r.Header.Values(httpfence.IdempotencyKeyHeader))
	}
	s.raw("CONNECT h:1 HTTP/1.1\r\nHost: h:1\r\nFencing-Token: 5\r\n\r\n", false).requireProblem(t, 400, "invalid-request")
	require.Empty(t, got)
}

func TestGateway_UnreachableUpstreamIsRetryable(t *testing.T) {
	address := testutil.ReserveAddrs(t, 1)[0]
	s := serveGateway(t, httpfence.Config{}, "http://"+address)
	for range 2 {
		r := s.do(call{token: 5, key: "a"})
		problem := r.requireProblem(t, 502, "upstream-unreachable")
		require.Equal(t, httpfence.OutcomeNotApplied, problem.Outcome)
		require.ErrorIs(t, problem, httpfence.ErrUnavailable)
	}
	s.do(call{method: "GET"}).requireProblem(t, 502, "upstream-unreachable")
	require.Equal(t, token.Token(5), s.highest("/documents/7"))

	listener, err := net.Listen("tcp", address)
	require.NoError(t, err)
	up := &httptest.Server{Listener: listener, Config: &http.Server{Handler: &echoHandler{}, ReadHeaderTimeout: testTimeout}}
	up.Start()
	defer up.Close()
	require.Equal(t, "run 1: POST /documents/7 ", s.do(call{token: 5, key: "a"}).body)
}

func TestGateway_LostResponseIsNotRetried(t *testing.T) {
	var runs atomic.Int64
	upstream := newUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("mode") == "" {
			return
		}
		runs.Add(1)
		_, _ = io.Copy(io.Discard, r.Body) // the server detects disconnects only after the body
		switch r.URL.Query().Get("mode") {
		case "abort":
			panic(http.ErrAbortHandler)
		case "half":
			w.Header().Set("Content-Length", "100")
			_, _ = io.WriteString(w, "half")
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		case "slow":
			<-r.Context().Done()
		}
	})
	for _, tc := range []struct {
		name, mode, method string
		status             int
	}{
		{"with body", "abort", "POST", 502},
		// net/http would retry this request if Idempotency-Key were forwarded.
		{"without body", "abort", "DELETE", 502},
		{"timeout", "slow", "POST", 504},
		{"truncated", "half", "POST", 0}, // aborts the client's connection too
	} {
		t.Run(tc.name, func(t *testing.T) {
			runs.Store(0)
			cfg := httpfence.Config{}
			if tc.mode == "slow" {
				testutil.Integration(t)
				cfg.HandlerTimeout = 2 * time.Second
			}
			s := serveGateway(t, cfg, upstream.URL)
			// net/http retries only on a reused connection.
			require.Equal(t, 200, s.do(call{token: 5}).status)
			c := call{method: tc.method, token: 5, key: "a", path: "/documents/7?mode=" + tc.mode}
			if tc.method == "POST" {
				c.body = "text"
			}
			r, err := s.try(context.Background(), c)
			if tc.status == 0 {
				require.Error(t, err)
			} else {
				require.NoError(t, err)
				problem := r.requireProblem(t, tc.status, "outcome-unknown")
				require.Equal(t, httpfence.OutcomeUnknown, problem.Outcome)
				require.ErrorIs(t, problem, token.ErrUnknownOutcome)
			}
			s.do(c).requireProblem(t, 409, "outcome-unknown")
			require.EqualValues(t, 1, runs.Load())
		})
	}
	s := serveGateway(t, httpfence.Config{}, upstream.URL)
	s.do(call{method: "GET", path: "/documents/7?mode=abort"}).requireProblem(t, 502, "upstream-unreachable")
}

func TestGateway_CompletesAfterClientDisconnect(t *testing.T) {
	entered, release := make(chan struct{}), make(chan struct{})
	upstream := newUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		close(entered)
		<-release
		_, _ = fmt.Fprint(w, "done ", r.Context().Err())
	})
	s := serveGateway(t, httpfence.Config{}, upstream.URL)
	conn := s.dial()
	_, err := io.WriteString(conn, rawHead+"Content-Length: 0\r\n\r\n")
	require.NoError(t, err)
	await(t, entered)
	require.NoError(t, conn.Close())
	// The next request waits until the abandoned one completes.
	next := s.start(context.Background(), call{token: 6, key: "a"})
	require.Eventually(t, func() bool { return s.guard.Callers("/documents/7") == 2 }, testTimeout, time.Millisecond)
	close(release)
	r := await(t, next)
	require.Equal(t, "done <nil>", r.body)
	require.Equal(t, "true", r.header.Get(httpfence.ReplayedHeader))
}

func TestGateway_ReplaysUpstreamErrors(t *testing.T) {
	var runs atomic.Int64
	upstream := newUpstream(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Trailer", "Digest")
		w.WriteHeader(http.StatusInternalServerError)
		_, _ = fmt.Fprint(w, "failed ", runs.Add(1))
		w.Header().Set("Digest", "sum")
	})
	s := serveGateway(t, httpfence.Config{}, upstream.URL)
	for range 2 {
		r := s.do(call{token: 5, key: "a"})
		require.Equal(t, 500, r.status)
		require.Equal(t, "failed 1", r.body)
		require.Equal(t, http.Header{"Digest": {"sum"}}, r.trailer)
	}
}

func TestGateway_RejectsUpgrade(t *testing.T) {
	upstream := newUpstream(t, func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n")
	})
	s := serveGateway(t, httpfence.Config{}, upstream.URL)
	for _, c := range []call{{token: 5}, {token: 5, key: "a"}} {
		s.do(c).requireProblem(t, 502, "outcome-unknown")
	}
	conn := s.dial()
	_, err := io.WriteString(conn, "GET /documents/7 HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n")
	require.NoError(t, err)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(t, err)
	r, err := read(resp)
	require.NoError(t, err)
	r.requireProblem(t, 502, "upstream-unreachable")
}

func TestNewGateway_InvalidConfig(t *testing.T) {
	_, err := httpfence.NewGateway(nil, httpfence.GatewayConfig{})
	require.ErrorIs(t, err, token.ErrInvalid)
	require.ErrorContains(t, err, "guard is nil")
	require.ErrorContains(t, err, "Target is nil")
	guard := newService(t, httpfence.Config{}).guard
	for target, wantErr := range map[string]string{
		"ftp://h": "scheme", "http:///a": "no host", "http://h?a=b": "query", "http://u@h": "user",
		"http://h#f": "fragment", "/a": "scheme",
	} {
		parsed, err := url.Parse(target)
		require.NoError(t, err)
		_, err = httpfence.NewGateway(guard, httpfence.GatewayConfig{Target: parsed})
		require.ErrorContains(t, err, wantErr, target)
	}
}

func TestGateway_CustomTransport(t *testing.T) {
	s := newService(t, httpfence.Config{})
	target, err := url.Parse("http://service")
	require.NoError(t, err)
	g, err := httpfence.NewGateway(s.guard, httpfence.GatewayConfig{Target: target, Transport: failingTransport{}})
	require.NoError(t, err)
	s.listen(g)
	problem := s.do(call{token: 5, key: "a"}).requireProblem(t, 502, "outcome-unknown")
	require.ErrorIs(t, problem, token.ErrUnknownOutcome)
	require.NoError(t, g.Close())
	require.NoError(t, g.Close())
}
