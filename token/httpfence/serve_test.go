package httpfence_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

func TestHandler_ReceivesBufferedRequest(t *testing.T) {
	s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil || r.ContentLength != int64(len(body)) || len(r.TransferEncoding) > 0 {
			panic("incomplete body")
		}
		_, _ = io.WriteString(w, r.Header.Get("X-Own")+" "+r.Header.Get(httpfence.TokenHeader)+" "+string(body))
	})
	require.Equal(t, "mine 5 text", s.do(call{token: 5, body: "text", header: http.Header{"X-Own": {"mine"}}}).body)
	chunked := rawHeadOnly + "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n"
	require.Equal(t, " 5 abc", s.raw(chunked, false).body)
}

func TestHandler_CompletesAfterClientDisconnect(t *testing.T) {
	entered, disconnected := make(chan struct{}), make(chan struct{})
	finished := make(chan error, 1)
	s := newService(t, httpfence.Config{})
	guarded := s.guard.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		close(entered)
		<-disconnected
		finished <- r.Context().Err()
		_, _ = io.WriteString(w, "done")
	}))
	s.listen(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		context.AfterFunc(r.Context(), func() { // runs when the client disconnects
			select {
			case <-disconnected:
			default:
				close(disconnected)
			}
		})
		guarded.ServeHTTP(w, r)
	}))
	ctx, cancel := context.WithCancel(context.Background())
	clientErr := make(chan error, 1)
	go func() {
		_, err := s.try(ctx, call{token: 5, key: "a"})
		clientErr <- err
	}()
	await(t, entered)
	cancel()
	require.ErrorIs(t, await(t, clientErr), context.Canceled)
	require.NoError(t, await(t, finished))
	again := s.do(call{token: 5, key: "a"})
	require.Equal(t, "done", again.body)
	require.Equal(t, "true", again.header.Get(httpfence.ReplayedHeader))
}

func TestHandler_Timeout(t *testing.T) {
	s := serve(t, httpfence.Config{HandlerTimeout: time.Millisecond}, func(w http.ResponseWriter, r *http.Request) {
		<-r.Context().Done()
		if _, limited := r.Context().Deadline(); limited {
			w.WriteHeader(http.StatusGatewayTimeout)
		}
	})
	for _, key := range []string{"", "a", "a"} {
		require.Equal(t, http.StatusGatewayTimeout, s.do(call{token: 5, key: key}).status)
	}
}

func TestHandler_PanicLeavesOutcomeUnknown(t *testing.T) {
	var runs atomic.Int64
	s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, r *http.Request) {
		runs.Add(1)
		_, _ = io.WriteString(w, "half")
		switch r.URL.Query().Get("mode") {
		case "abort":
			panic(http.ErrAbortHandler)
		case "exit":
			runtime.Goexit()
		case "panic":
			panic("a fault")
		}
	})
	for i, mode := range []string{"panic", "abort", "exit"} {
		t.Run(mode, func(t *testing.T) {
			before, low := runs.Load(), token.Token(10*(i+1))
			c := call{token: low + 1, key: mode, path: "/documents/7?mode=" + mode}
			_, err := s.try(context.Background(), c)
			require.Error(t, err)
			require.Equal(t, low+1, s.highest("/documents/7"))
			for _, retry := range []token.Token{low + 1, low, low + 3} {
				c.token = retry
				problem := s.do(c).requireProblem(t, 409, "outcome-unknown")
				require.Equal(t, httpfence.OutcomeUnknown, problem.Outcome)
				require.ErrorIs(t, problem, token.ErrUnknownOutcome)
				require.NotErrorIs(t, problem, token.ErrStale)
			}
			require.Equal(t, low+3, s.highest("/documents/7"))
			require.Equal(t, before+1, runs.Load())

			// The resource is unlocked, and both a new key and Prune allow progress.
			require.Equal(t, 200, s.do(call{token: low + 3, key: mode + "-again"}).status)
			require.NoError(t, s.guard.Prune(context.Background(), "/documents/7", token.IdempotencyKey(mode)))
			_, err = s.try(context.Background(), c)
			require.Error(t, err)
			require.Equal(t, before+3, runs.Load())
		})
	}
}

// net/http retries a request with an Idempotency-Key when a reused connection
// breaks.
func TestHandler_RunsOnceDespiteTransportRetry(t *testing.T) {
	var runs atomic.Int64
	s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(httpfence.IdempotencyKeyHeader) != "" {
			runs.Add(1)
			panic(http.ErrAbortHandler)
		}
	})
	s.server.Client().Transport.(*http.Transport).DisableKeepAlives = false
	require.Equal(t, 200, s.do(call{token: 5}).status)
	s.do(call{token: 5, key: "a"}).requireProblem(t, 409, "outcome-unknown") // the response to the retry
	require.EqualValues(t, 1, runs.Load())
}

func TestHandler_PanicAbortsStreamedResponse(t *testing.T) {
	s := serve(t, httpfence.Config{MaxResponseBytes: 10}, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, strings.Repeat("x", 10_000))
		panic(http.ErrAbortHandler)
	})
	_, err := s.try(context.Background(), call{token: 5, key: "a"})
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	s.do(call{token: 5, key: "a"}).requireProblem(t, 409, "outcome-unknown")
}

func TestConfig_IdempotentAllowsRerun(t *testing.T) {
	var runs atomic.Int64
	s := serve(t, httpfence.Config{
		Idempotent: func(r *http.Request) bool { return r.Method == http.MethodPut },
	}, func(w http.ResponseWriter, _ *http.Request) {
		if runs.Add(1) == 1 {
			panic(http.ErrAbortHandler)
		}
		_, _ = io.WriteString(w, "done")
	})
	c := call{method: "PUT", token: 5, key: "a"}
	_, err := s.try(context.Background(), c)
	require.Error(t, err)
	c.token = 4
	s.do(c).requireProblem(t, 409, "outcome-unknown") // a stale retry does not run
	c.token = 6
	first := s.do(c)
	require.Equal(t, "done", first.body)
	require.Equal(t, "6", first.header.Get(httpfence.TokenHeader))
	require.Equal(t, "6", s.do(c).header.Get(httpfence.TokenHeader))
	require.EqualValues(t, 2, runs.Load())
}

func TestOutcome_ControlsRetries(t *testing.T) {
	var runs atomic.Int64
	cfg := httpfence.Config{Outcome: func(status int, header http.Header) httpfence.Outcome {
		if status == http.StatusTooManyRequests && header.Get("Retry-After") != "" {
			return httpfence.OutcomeNotApplied
		}
		return httpfence.OutcomeApplied
	}}
	s := serve(t, cfg, func(w http.ResponseWriter, r *http.Request) {
		runs.Add(1)
		switch r.URL.Query().Get("set") {
		case "unknown":
			httpfence.SetOutcome(r.Context(), httpfence.OutcomeNotApplied)
			httpfence.SetOutcome(r.Context(), httpfence.OutcomeUnknown)
		case "not":
			httpfence.SetOutcome(r.Context(), httpfence.OutcomeNotApplied)
		case "applied":
			httpfence.SetOutcome(r.Context(), httpfence.OutcomeApplied)
		}
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusTooManyRequests)
	})
	for _, tc := range []struct {
		set         string
		runs        int64
		retryStatus int
	}{
		{"", 2, 429}, // Config.Outcome applies
		{"not", 2, 429},
		{"applied", 1, 429},
		{"unknown", 1, 409}, // the last SetOutcome wins
	} {
		t.Run("set="+tc.set, func(t *testing.T) {
			runs.Store(0)
			c := call{token: 5, key: "op" + tc.set, path: "/documents/7?set=" + tc.set}
			require.Equal(t, 429, s.do(c).status)
			require.Equal(t, token.Token(5), s.highest("/documents/7"))
			require.Equal(t, tc.retryStatus, s.do(c).status)
			require.Equal(t, tc.runs, runs.Load())
		})
	}
	httpfence.SetOutcome(context.Background(), httpfence.OutcomeNotApplied) // must not panic
}

func TestHandler_StalledClientReleasesLock(t *testing.T) {
	testutil.Integration(t)
	big := strings.Repeat("x", 8<<20)
	for _, key := range []string{"", "Idempotency-Key: a\r\n"} {
		cfg := httpfence.Config{HandlerTimeout: 10 * time.Millisecond, MaxResponseBytes: 4 << 20}
		s := serve(t, cfg, func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get(httpfence.TokenHeader) == "5" {
				_, _ = io.WriteString(w, big)
			}
		})
		conn := s.dial()
		_, err := io.WriteString(conn, rawHeadOnly+key+"Content-Length: 0\r\n\r\n")
		require.NoError(t, err)
		_, err = bufio.NewReader(conn).ReadString('\n') // the handler is running
		require.NoError(t, err)
		require.Equal(t, 200, s.do(call{token: 6}).status)
	}
}

// Raw request prefixes, without and with an idempotency key.
const (
	rawHeadOnly = "POST /documents/7 HTTP/1.1\r\nHost: h\r\nFencing-Token: 5\r\n"
	rawHead     = rawHeadOnly + "Idempotency-Key: a\r\n"
)

func TestBody_Limits(t *testing.T) {
	var handler echoHandler
	s := serve(t, httpfence.Config{MaxRequestBytes: 10}, handler.ServeHTTP)
	chunked := rawHead + "Transfer-Encoding: chunked\r\n\r\n"
	for _, tc := range []struct {
		name, bytes string
		closeWrite  bool
		status      int
		kind        string
	}{
		{"Content-Length too large", rawHead + "Content-Length: 11\r\nExpect: 100-continue\r\n\r\n", false,
			413, "body-too-large"},
		{"chunked body too large", chunked + "6\r\nabcdef\r\n5\r\nghijk\r\n", false, 413, "body-too-large"},
		{"truncated", rawHead + "Content-Length: 10\r\n\r\nhalf", true, 400, "invalid-request"},
		{"invalid chunk", chunked + "zz\r\nabc\r\n", false, 400, "invalid-request"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			problem := s.raw(tc.bytes, tc.closeWrite).requireProblem(t, tc.status, tc.kind)
			require.Equal(t, httpfence.OutcomeNotApplied, problem.Outcome)
			require.Zero(t, s.highest("/documents/7"))
			require.Zero(t, handler.runs.Load())
		})
	}
	require.Equal(t, "run 1: POST /documents/7 abcdefghij", s.do(call{token: 5, body: "abcdefghij"}).body)
}

func TestGuard_RejectsRequestSmuggling(t *testing.T) {
	var handler echoHandler
	s := serve(t, httpfence.Config{}, handler.ServeHTTP)
	for name, bytes := range map[string]string{
		"two lengths":        rawHead + "Content-Length: 1\r\nContent-Length: 2\r\n\r\nab",
		"unknown encoding":   rawHead + "Content-Length: 1\r\nTransfer-Encoding: xchunked\r\n\r\na",
		"space before colon": strings.Replace(rawHead, "Fencing-Token:", "Fencing-Token :", 1) + "Content-Length: 0\r\n\r\n",
		"zero byte in key":   strings.Replace(rawHead, "Key: a", "Key: a\x00", 1) + "Content-Length: 0\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			conn := s.dial()
			_, err := io.WriteString(conn, bytes)
			require.NoError(t, err)
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			require.NoError(t, err)
			defer resp.Body.Close()
			require.GreaterOrEqual(t, resp.StatusCode, 400)
		})
	}
	require.Zero(t, handler.runs.Load())
	require.Zero(t, s.highest("/documents/7"))
	// An underscore does not match the hyphen.
	r := s.raw("POST /documents/7 HTTP/1.1\r\nHost: h\r\nFencing_Token: 5\r\nContent-Length: 0\r\n\r\n", false)
	r.requireProblem(t, 428, "missing-token")
	// A folded line belongs to the previous header.
	r = s.raw("POST /documents/8 HTTP/1.1\r\nHost: h\r\nFencing-Token: 5\r\nX: y\r\n Fencing-Token: 9\r\n"+
		"Content-Length: 0\r\n\r\n", false)
	require.Equal(t, "5", r.header.Get(httpfence.TokenHeader))
	// A token in a trailer is ignored.
	trailer := "POST /documents/7 HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\nTrailer: Fencing-Token\r\n\r\n" +
		"0\r\nFencing-Token: 5\r\n\r\n"
	s.raw(trailer, false).requireProblem(t, 428, "missing-token")
}

func TestBody_SlowClient(t *testing.T) {
	t.Run("times out", func(t *testing.T) {
		var handler echoHandler
		s := serve(t, httpfence.Config{BodyTimeout: 20 * time.Millisecond}, handler.ServeHTTP)
		r := s.raw(rawHead+"Content-Length: 10\r\n\r\nhalf", false)
		problem := r.requireProblem(t, 408, "body-too-slow")
		require.ErrorIs(t, problem, httpfence.ErrUnavailable)
		require.Zero(t, s.highest("/documents/7"))
		require.Zero(t, handler.runs.Load())
	})
	t.Run("request canceled", func(t *testing.T) {
		ctx, end := context.WithCancel(context.Background())
		s := newService(t, httpfence.Config{})
		guarded := s.guard.Wrap(&echoHandler{})
		s.listen(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			end()
			guarded.ServeHTTP(w, r.WithContext(ctx))
		}))
		s.raw(rawHead+"Content-Length: 10\r\n\r\nhalf", false).requireProblem(t, 408, "body-too-slow")
	})
	t.Run("does not block other requests", func(t *testing.T) {
		var handler echoHandler
		s := serve(t, httpfence.Config{}, handler.ServeHTTP)
		slow := s.dial()
		_, err := io.WriteString(slow, rawHead+"Content-Length: 4\r\nExpect: 100-continue\r\n\r\n")
		require.NoError(t, err)
		reader := bufio.NewReader(slow)
		line, err := reader.ReadString('\n')
		require.NoError(t, err)
		require.Contains(t, line, "100 Continue")
		require.Equal(t, 200, s.do(call{token: 6}).status)
		_, err = reader.ReadString('\n')
		require.NoError(t, err)
		_, err = io.WriteString(slow, "late")
		require.NoError(t, err)
		resp, err := http.ReadResponse(reader, nil)
		require.NoError(t, err)
		r, err := read(resp)
		require.NoError(t, err)
		r.requireProblem(t, 412, "stale-token")
	})
	t.Run("connection is reusable", func(t *testing.T) {
		s := serve(t, httpfence.Config{}, (&echoHandler{}).ServeHTTP)
		conn := s.dial()
		reader := bufio.NewReader(conn)
		for i := range 3 {
			_, err := fmt.Fprintf(conn, rawHeadOnly+"Content-Length: 1\r\n\r\n%d", i)
			require.NoError(t, err)
			resp, err := http.ReadResponse(reader, nil)
			require.NoError(t, err)
			r, err := read(resp)
			require.NoError(t, err)
			require.Equal(t, 200, r.status)
		}
	})
}

// Each store call fails in turn, before or after taking effect. The reported
// outcome must be accurate, and an applied operation must not run twice.
func TestStoreFailure_OutcomeIsAccurate(t *testing.T) {
	for _, tc := range []struct {
		name    string
		call    call
		outcome httpfence.Outcome // set by the handler
	}{
		{"applied", call{token: 5, key: "a", body: "x"}, httpfence.OutcomeApplied},
		{"not applied", call{token: 5, key: "a", body: "x"}, httpfence.OutcomeNotApplied},
		{"no key", call{token: 5, body: "x"}, httpfence.OutcomeApplied},
		{"read", call{method: "GET", token: 5}, httpfence.OutcomeApplied},
	} {
		for _, after := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/after=%v", tc.name, after), func(t *testing.T) {
				failures := 0
				for n := 1; ; n++ {
					var runs atomic.Int64
					var log testutil.Buffer
					cfg := httpfence.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}
					s := serve(t, cfg, func(w http.ResponseWriter, r *http.Request) {
						runs.Add(1)
						httpfence.SetOutcome(r.Context(), tc.outcome)
						_, _ = io.WriteString(w, "done")
					})
					s.store.failNth(n, after)
					first := s.do(tc.call)
					hit := s.store.hit()
					s.store.failNth(0, false)
					if !hit {
						require.Equal(t, 200, first.status)
						require.Empty(t, log.String())
						require.Positive(t, failures)
						return
					}
					failures++
					require.Contains(t, log.String(), "disk failure at call "+fmt.Sprint(n))
					require.NotNil(t, first.problem, "an unstored response must not be sent")
					require.NotContains(t, first.problem.Detail, "disk", "store errors must not reach clients")
					switch first.problem.Outcome {
					case httpfence.OutcomeNotApplied:
						first.requireProblem(t, 503, "store-unavailable")
						require.Zero(t, runs.Load())
					case httpfence.OutcomeUnknown:
						first.requireProblem(t, 500, "outcome-unknown")
						require.EqualValues(t, 1, runs.Load())
					default:
						t.Fatalf("outcome %s", first.problem.Outcome)
					}
					before := runs.Load()
					again := s.do(tc.call)
					switch {
					case again.problem != nil: // the record is pending
						again.requireProblem(t, 409, "outcome-unknown")
						require.Equal(t, before, runs.Load())
					case again.header.Get(httpfence.ReplayedHeader) != "":
						require.Equal(t, before, runs.Load())
						require.EqualValues(t, 1, before)
					default:
						allowed := before == 0 || tc.outcome == httpfence.OutcomeNotApplied
						require.True(t, allowed, "run again after an outcome of %s", first.problem.Outcome)
					}
				}
			})
		}
	}
}

func TestStoreFailure_AbortsStreamedResponse(t *testing.T) {
	s := serve(t, httpfence.Config{MaxResponseBytes: 10}, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, strings.Repeat("x", 10_000))
	})
	s.store.failNth(3, false) // the Save of the response
	_, err := s.try(context.Background(), call{token: 5, key: "a"})
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	s.store.failNth(0, false)
	s.do(call{token: 5, key: "a"}).requireProblem(t, 409, "outcome-unknown")
}

func TestStoreFailure_ReturnedByMethods(t *testing.T) {
	ctx := context.Background()
	s := newService(t, httpfence.Config{})
	w := token.Write{Resource: "a", Token: 5}
	for n, call := range []func() error{
		func() error { _, err := s.guard.Highest(ctx, "a"); return err },
		func() error { return s.guard.Accept(ctx, w) },
		func() error { return s.guard.Prune(ctx, "a", "op") },
	} {
		s.store.failNth(1, false)
		err := call()
		require.ErrorIs(t, err, httpfence.ErrUnavailable, "call %d", n)
		require.ErrorIs(t, err, storeFault{1})
	}
	s.store.failNth(2, false)
	require.ErrorIs(t, s.guard.Accept(ctx, w), storeFault{2})
	s.store.failNth(0, false)
	require.Zero(t, s.highest("a"))
}

func TestSharedRead_Rejections(t *testing.T) {
	s := serve(t, httpfence.Config{}, func(http.ResponseWriter, *http.Request) { t.Error("handler was called") })
	shared := func(values ...string) http.Header { return http.Header{httpfence.SharedHeader: values} }
	for _, c := range []call{
		{method: "POST", token: 5, header: shared("true")},
		{method: "GET", token: 5, header: shared("true"), key: "a"},
		{method: "GET", token: 5, header: shared("false")},
		{method: "GET", token: 5, header: shared("true", "true")},
	} {
		s.do(c).requireProblem(t, 400, "invalid-request")
	}
	s.do(call{method: "GET", header: shared("true")}).requireProblem(t, 428, "missing-token")
	s.store.failNth(1, false)
	s.do(call{method: "GET", token: 5, header: shared("true")}).requireProblem(t, 503, "store-unavailable")
	require.Zero(t, s.highest("/documents/7"))
}
