package httpfence_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

func TestNew_InvalidConfig(t *testing.T) {
	_, err := httpfence.New(nil, httpfence.Config{
		MaxRequestBytes: -1, MaxRequests: -1, MaxWaiters: -1,
		BodyTimeout: -1, WaitTimeout: -1, HandlerTimeout: -1, ResponseTimeout: -1,
	})
	require.ErrorIs(t, err, token.ErrInvalid)
	for _, wantErr := range []string{
		"store is nil", "Config.Resource is nil", "Config.MaxRequestBytes is -1, want 0 to 67108864",
		"Config.MaxRequests is -1", "Config.MaxWaiters is -1",
		"Config.BodyTimeout is -1ns", "Config.WaitTimeout is -1ns", "Config.HandlerTimeout is -1ns", "Config.ResponseTimeout is -1ns",
	} {
		require.ErrorContains(t, err, wantErr)
	}
	resource := func(*http.Request) (string, error) { return "a", nil }
	_, err = httpfence.New(&httpfence.MemoryStore{}, httpfence.Config{Resource: resource, MaxRequestBytes: 64<<20 + 1})
	require.ErrorContains(t, err, "MaxRequestBytes is 67108865")
	_, err = httpfence.New(&httpfence.MemoryStore{}, httpfence.Config{Resource: resource, MaxRequestBytes: 64 << 20})
	require.NoError(t, err)
}

func TestConfig_Defaults(t *testing.T) {
	cfg := httpfence.WithDefaults(httpfence.Config{})
	require.EqualValues(t, httpfence.DefaultMaxRequestBytes, cfg.MaxRequestBytes)
	require.Equal(t, httpfence.DefaultMaxRequests, cfg.MaxRequests)
	require.Equal(t, httpfence.DefaultMaxWaiters, cfg.MaxWaiters)
	require.Equal(t, httpfence.DefaultBodyTimeout, cfg.BodyTimeout)
	require.Equal(t, httpfence.DefaultWaitTimeout, cfg.WaitTimeout)
	require.Equal(t, httpfence.DefaultHandlerTimeout, cfg.HandlerTimeout)
	require.Equal(t, httpfence.DefaultResponseTimeout, cfg.ResponseTimeout)
	require.Equal(t, time.Second, httpfence.WithDefaults(httpfence.Config{HandlerTimeout: 1}).ResponseTimeout)
}

func TestGuard_Accept(t *testing.T) {
	ctx := context.Background()
	s := newService(t, httpfence.Config{})
	require.NoError(t, s.guard.Accept(ctx, token.Write{Resource: "a", Token: 5}))
	require.NoError(t, s.guard.Accept(ctx, token.Write{Resource: "a", Token: 5}))
	var stale *token.StaleError
	require.ErrorAs(t, s.guard.Accept(ctx, token.Write{Resource: "a", Token: 4}), &stale)
	require.Equal(t, token.StaleError{Resource: "a", Given: 4, Highest: 5}, *stale)
	require.ErrorIs(t, s.guard.Accept(ctx, token.Write{Resource: "a", Token: 6, IdempotencyKey: "op"}), token.ErrInvalid)
	require.ErrorIs(t, s.guard.Accept(ctx, token.Write{Resource: "", Token: 6}), token.ErrInvalid)
	require.ErrorIs(t, s.guard.Accept(ctx, token.Write{Resource: "a"}), token.ErrInvalid)
	require.ErrorIs(t, s.guard.Accept(ctx, sharedLease{staticLease(6)}), token.ErrInvalid)
	require.Equal(t, token.Token(5), s.highest("a"))
	require.Zero(t, s.highest(""))
}

// echoHandler counts its runs and echoes the method, path and body.
type echoHandler struct{ runs atomic.Int64 }

func (c *echoHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n := c.runs.Add(1)
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(err)
	}
	fmt.Fprintf(w, "run %d: %s %s %s", n, r.Method, r.URL.Path, body)
}

func TestConfig_OnStale(t *testing.T) {
	reported := make(chan token.StaleError, 3)
	s := serve(t, httpfence.Config{OnStale: func(e *token.StaleError) { reported <- *e }}, new(echoHandler).ServeHTTP)
	require.Equal(t, 200, s.do(call{token: 5}).status)
	s.do(call{token: 4}).requireProblem(t, 412, "stale-token")
	s.do(call{method: "GET", token: 3}).requireProblem(t, 412, "stale-token")
	s.do(call{}).requireProblem(t, 428, "missing-token")
	for _, given := range []token.Token{4, 3} {
		require.Equal(t, token.StaleError{Resource: "/documents/7", Given: given, Highest: 5}, <-reported)
	}
	require.Empty(t, reported)
}

func TestGuard_RejectsInvalidRequests(t *testing.T) {
	var handler echoHandler
	s := serve(t, httpfence.Config{}, handler.ServeHTTP)
	require.Equal(t, 200, s.do(call{token: 5}).status)

	header := func(name string, values ...string) http.Header { return http.Header{name: values} }
	for _, tc := range []struct {
		name    string
		call    call
		status  int
		kind    string
		wantErr string
	}{
		{"no token", call{}, 428, "missing-token", "no Fencing-Token header"},
		{"empty token", call{header: header("Fencing-Token", "")}, 400, "invalid-request", "empty text"},
		{"zero token", call{header: header("Fencing-Token", "0")}, 400, "invalid-request", "zero token"},
		{"two tokens", call{header: header("Fencing-Token", "6", "7")}, 400, "invalid-request", "2 Fencing-Token headers"},
		{"duplicate token", call{header: header("Fencing-Token", "6", "6")}, 400, "invalid-request", "2 Fencing-Token headers"},
		{"token list", call{header: header("Fencing-Token", "6, 7")}, 400, "invalid-request", ""},
		{"no resource", call{token: 6, path: "/documents/"}, 400, "invalid-request", "names no resource"},
		{"ambiguous path", call{token: 6, path: "/documents//7"}, 400, "invalid-request", "empty segment"},
		{"long resource", call{token: 6, path: "/documents/" + strings.Repeat("x", 512)}, 400, "invalid-request", "longer than 512"},
		{"lowercase method", call{method: "get"}, 428, "missing-token", ""},
		{"unknown method", call{method: "PROPFIND"}, 428, "missing-token", ""},
		{"read with invalid token", call{method: "GET", header: header("Fencing-Token", "x")}, 400, "invalid-request", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			problem := s.do(tc.call).requireProblem(t, tc.status, tc.kind)
			require.Contains(t, problem.Detail, tc.wantErr)
			require.ErrorIs(t, problem, token.ErrInvalid)
			require.Equal(t, token.Token(5), s.highest("/documents/7"))
			require.EqualValues(t, 1, handler.runs.Load())
		})
	}
}

func TestGuard_RejectsStaleToken(t *testing.T) {
	var handler echoHandler
	s := serve(t, httpfence.Config{}, handler.ServeHTTP)
	require.Equal(t, 200, s.do(call{token: 34}).status)
	for _, c := range []call{{token: 33}, {token: 33, method: "GET"}, {token: 33, method: "DELETE"}} {
		r := s.do(c)
		problem := r.requireProblem(t, 412, "stale-token")
		require.Equal(t, "application/problem+json", r.header.Get("Content-Type"))
		require.Empty(t, r.header.Values(httpfence.TokenHeader))
		var stale *token.StaleError
		require.ErrorAs(t, problem, &stale)
		require.Equal(t, token.StaleError{Resource: "/documents/7", Given: 33, Highest: 34}, *stale)
	}
	require.EqualValues(t, 1, handler.runs.Load())
	require.Equal(t, 200, s.do(call{token: 33, path: "/documents/8"}).status)
}

func TestGuard_ReadWithTokenRaisesFence(t *testing.T) {
	var handler echoHandler
	s := serve(t, httpfence.Config{}, handler.ServeHTTP)
	require.Equal(t, 200, s.do(call{token: 5}).status)
	for _, method := range []string{"GET", "HEAD", "OPTIONS"} {
		r := s.do(call{method: method})
		require.Equal(t, 200, r.status, method)
		require.Empty(t, r.header.Values(httpfence.TokenHeader))
	}
	require.Equal(t, token.Token(5), s.highest("/documents/7"))

	r := s.do(call{method: "GET", token: 7})
	require.Equal(t, 200, r.status)
	require.Equal(t, "7", r.header.Get(httpfence.TokenHeader))
	require.Equal(t, token.Token(7), s.highest("/documents/7"))
	s.do(call{token: 6}).requireProblem(t, 412, "stale-token")
	s.do(call{method: "GET", token: 6}).requireProblem(t, 412, "stale-token")
}

func TestConfig_Safe(t *testing.T) {
	var handler echoHandler
	s := serve(t, httpfence.Config{
		Safe: func(r *http.Request) bool { return r.Method == "GET" && r.URL.Query().Get("delete") == "" },
	}, handler.ServeHTTP)
	require.Equal(t, 200, s.do(call{method: "GET"}).status)
	s.do(call{method: "GET", path: "/documents/7?delete=1"}).requireProblem(t, 428, "missing-token")
	s.do(call{method: "OPTIONS"}).requireProblem(t, 428, "missing-token")
}

func TestConfig_ResourceError(t *testing.T) {
	var handler echoHandler
	s := serve(t, httpfence.Config{Resource: func(r *http.Request) (string, error) {
		if r.URL.Path == "/none" {
			return "", nil
		}
		return "x", errors.New("no such thing")
	}}, handler.ServeHTTP)
	require.Contains(t, s.do(call{token: 1}).requireProblem(t, 400, "invalid-request").Detail, "no such thing")
	require.Contains(t, s.do(call{token: 1, path: "/none"}).requireProblem(t, 400, "invalid-request").Detail, "empty resource name")
	require.Zero(t, handler.runs.Load())
}

// start sends a request in the background.
func (s *service) start(ctx context.Context, c call) <-chan reply {
	done := make(chan reply, 1)
	go func() {
		r, err := s.try(ctx, c)
		if err != nil {
			r = reply{body: err.Error()}
		}
		done <- r
	}()
	return done
}

// serveBlocking returns an in-process service whose handler blocks until release
// is called. It must be used inside a synctest bubble.
func serveBlocking(t *testing.T, cfg httpfence.Config) (s *service, release func()) {
	released := make(chan struct{})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	s = newService(t, cfg)
	s.handler = s.guard.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-released }))
	return s, release
}

// enqueue starts a request and waits until it blocks or completes.
func (s *service) enqueue(ctx context.Context, c call) <-chan reply {
	defer synctest.Wait()
	return s.start(ctx, c)
}

func TestLock_SerializesRequestsPerResource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, release := serveBlocking(t, httpfence.Config{})
		var replies []<-chan reply
		for _, c := range []call{{token: 5}, {token: 6}, {token: 7, method: "GET"}, {token: 1, path: "/documents/8"}} {
			replies = append(replies, s.enqueue(t.Context(), c))
		}
		late := s.enqueue(t.Context(), call{token: 4})
		require.Equal(t, token.Token(5), s.highest("/documents/7"), "higher tokens wait")
		require.Equal(t, token.Token(1), s.highest("/documents/8"), "other resources do not wait")
		release()
		for _, r := range replies {
			require.Equal(t, 200, (<-r).status, "any order but FIFO makes a request stale")
		}
		(<-late).requireProblem(t, 412, "stale-token")
		require.Zero(t, s.guard.Callers("/documents/7"))
	})
}

func TestLock_Limits(t *testing.T) {
	for name, tc := range map[string]struct {
		cfg    httpfence.Config
		active int
		path   string
		delay  time.Duration
	}{
		"MaxWaiters":  {cfg: httpfence.Config{MaxWaiters: 2}, active: 3},
		"MaxRequests": {cfg: httpfence.Config{MaxRequests: 1}, active: 2, path: "/documents/8"},
		"WaitTimeout": {cfg: httpfence.Config{WaitTimeout: time.Second}, active: 1, delay: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, release := serveBlocking(t, tc.cfg)
				var replies []<-chan reply
				for range tc.active {
					replies = append(replies, s.enqueue(t.Context(), call{token: 5}))
				}
				for _, method := range []string{"POST", "GET"} {
					start := time.Now()
					s.do(call{method: method, token: 9, path: tc.path}).requireProblem(t, 503, "busy")
					require.Equal(t, tc.delay, time.Since(start))
				}
				release()
				for _, r := range replies {
					require.Equal(t, 200, (<-r).status)
				}
				require.Equal(t, 200, s.do(call{token: 5, path: tc.path}).status)
			})
		})
	}
}

func TestLock_CanceledWaiterLeavesQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, release := serveBlocking(t, httpfence.Config{MaxWaiters: 1})
		first := s.enqueue(t.Context(), call{token: 5})
		ctx, cancel := context.WithCancel(t.Context())
		second := s.enqueue(ctx, call{token: 6, body: "text"})
		w := token.Write{Resource: "/documents/7", Token: 9}
		require.ErrorIs(t, s.guard.Accept(ctx, w), httpfence.ErrUnavailable, "the queue is full")
		cancel()
		await(t, second)
		require.Equal(t, 1, s.guard.Callers(w.Resource))
		require.ErrorIs(t, s.guard.Accept(ctx, w), context.Canceled)
		release()
		await(t, first)
		require.Equal(t, token.Token(5), s.highest(w.Resource))
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// A blocked logger or OnStale callback must hold neither the resource lock nor a
// MaxRequests slot.
func TestGuard_BlockedCallbackDoesNotStallOthers(t *testing.T) {
	for name, tc := range map[string]struct {
		call     call
		failCall int // the store call to fail, or zero
	}{
		"stale write":        {call: call{token: 4}},
		"stale read":         {call: call{token: 4, method: "GET"}},
		"load error":         {call: call{token: 5}, failCall: 1},
		"load error on read": {call: call{token: 5, method: "GET"}, failCall: 1},
		"error saving fence": {call: call{token: 6}, failCall: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				block := func() { <-t.Context().Done() }
				logger := slog.New(slog.NewTextHandler(writerFunc(func(p []byte) (int, error) {
					block()
					return len(p), nil
				}), nil))
				s := newService(t, httpfence.Config{
					MaxRequests: 1, Logger: logger, OnStale: func(*token.StaleError) { block() },
				})
				s.handler = s.guard.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
				require.Equal(t, 200, s.do(call{token: 5}).status)

				s.store.failNth(tc.failCall, false)
				require.Empty(t, s.enqueue(t.Context(), tc.call), "the callback was not called")
				require.Zero(t, s.guard.Callers("/documents/7"), "the resource is still locked")
				require.Equal(t, 200, s.do(call{token: 7}).status)
			})
		})
	}
}
