package httpfence_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

// lease is a fake lease that ends when lose is called.
type lease struct {
	token token.Token
	ctx   context.Context
	lose  context.CancelCauseFunc
}

var errLost = errors.New("lease lost")

func newLease(t *testing.T, owned token.Token) *lease {
	ctx, lose := context.WithCancelCause(context.Background())
	t.Cleanup(func() { lose(nil) })
	return &lease{owned, ctx, lose}
}

func (l *lease) Token() token.Token       { return l.token }
func (l *lease) Err() error               { return context.Cause(l.ctx) }
func (l *lease) Context() context.Context { return l.ctx }

type recordingTransport struct {
	requests []*http.Request
	status   int
}

func (s *recordingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	s.requests = append(s.requests, r)
	if r.Body != nil {
		_ = r.Body.Close()
	}
	return &http.Response{StatusCode: s.status, Header: r.Header.Clone(), Body: http.NoBody}, nil
}

func TestTransport_AddsToken(t *testing.T) {
	base := &recordingTransport{status: 200}
	transport := &httpfence.Transport{Base: base, Lease: newLease(t, 5)}
	req := call{}.request(t.Context(), "http://service")
	resp, err := transport.RoundTrip(req)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Empty(t, req.Header, "the caller's request must not change")
	require.Same(t, req, resp.Request)
	require.Equal(t, http.Header{httpfence.TokenHeader: {"5"}}, base.requests[0].Header)
}

type trackedBody struct {
	io.Reader
	closed bool
}

func (c *trackedBody) Close() error {
	c.closed = true
	return nil
}

func TestTransport_RejectsBeforeSending(t *testing.T) {
	ended := newLease(t, 5)
	ended.lose(errLost)
	finished, cancel := context.WithCancel(context.Background())
	cancel()
	held := newLease(t, 5)
	for _, tc := range []struct {
		name  string
		lease httpfence.Lease
		ctx   context.Context
		call  call
		want  error
	}{
		{"write after lease ended", ended, context.Background(), call{}, errLost},
		{"read after lease ended", ended, context.Background(), call{method: "GET"}, errLost},
		{"nil lease", nil, context.Background(), call{}, token.ErrInvalid},
		{"zero token", newLease(t, 0), context.Background(), call{}, token.ErrInvalid},
		{"other token in header", held, context.Background(), call{token: 4}, token.ErrInvalid},
		{"same token in header", held, context.Background(), call{token: 5}, token.ErrInvalid},
		{"canceled context", held, finished, call{}, context.Canceled},
	} {
		t.Run(tc.name, func(t *testing.T) {
			base := &recordingTransport{status: 200}
			transport := &httpfence.Transport{Base: base, Lease: tc.lease}
			req := tc.call.request(tc.ctx, "http://service")
			body := &trackedBody{Reader: strings.NewReader("text")}
			req.Body = body
			_, err := transport.RoundTrip(req)
			require.ErrorIs(t, err, tc.want)
			require.NotErrorIs(t, err, token.ErrUnknownOutcome)
			require.Empty(t, base.requests)
			require.True(t, body.closed)
		})
	}
}

func TestTransport_CancelsWhenLeaseEnds(t *testing.T) {
	entered := make(chan struct{}, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/body" {
			w.Header().Set(httpfence.TokenHeader, "5")
			_, _ = io.WriteString(w, "half")
			_ = http.NewResponseController(w).Flush()
		}
		entered <- struct{}{}
		<-r.Context().Done()
	}))
	defer server.Close()
	base := server.Client().Transport
	for _, method := range []string{"POST", "GET"} {
		t.Run(method, func(t *testing.T) {
			l := newLease(t, 5)
			ended := make(chan error, 1)
			go func() {
				transport := &httpfence.Transport{Base: base, Lease: l}
				_, err := transport.RoundTrip(call{method: method}.request(context.Background(), server.URL))
				ended <- err
			}()
			await(t, entered)
			l.lose(errLost)
			err := await(t, ended)
			require.ErrorIs(t, err, errLost)
			require.Equal(t, method == "POST", errors.Is(err, token.ErrUnknownOutcome))
		})
	}
	t.Run("while reading the body", func(t *testing.T) {
		l := newLease(t, 5)
		transport := &httpfence.Transport{Base: base, Lease: l}
		resp, err := transport.RoundTrip(call{path: "/body"}.request(context.Background(), server.URL))
		require.NoError(t, err)
		_, err = io.ReadFull(resp.Body, make([]byte, 4))
		require.NoError(t, err)
		await(t, entered)
		l.lose(errLost)
		_, err = resp.Body.Read(make([]byte, 1))
		require.ErrorIs(t, err, errLost)
		require.NoError(t, resp.Body.Close())
	})
}

// An errgroup cancels the context of a write with the error of another write.
func TestTransport_IgnoresResultOfOtherWrite(t *testing.T) {
	for _, other := range []error{&token.StaleError{Resource: "other"}, token.ErrInvalid, httpfence.ErrUnavailable} {
		for _, when := range []string{"before the status", "during the body"} {
			t.Run(when, func(t *testing.T) {
				ctx, cancel := context.WithCancelCause(t.Context())
				defer cancel(nil)
				finished := make(chan struct{})
				defer close(finished)
				s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, _ *http.Request) {
					if when == "before the status" {
						cancel(other)
					} else {
						w.(http.Flusher).Flush()
					}
					<-finished
				})
				client := http.Client{Transport: &httpfence.Transport{Base: s.server.Client().Transport, Lease: newLease(t, 5)}}
				resp, err := client.Do(call{}.request(ctx, s.server.URL))
				if when == "before the status" {
					require.ErrorIs(t, err, token.ErrUnknownOutcome)
				} else {
					require.NoError(t, err)
					cancel(other)
					_, err = read(resp)
				}
				require.ErrorContains(t, err, other.Error())
				require.NotErrorIs(t, err, other)
			})
		}
	}
}

func TestTransport_UnknownOutcome(t *testing.T) {
	server := newServer(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	transport := &httpfence.Transport{Base: server.Client().Transport, Lease: newLease(t, 5)}
	for method, unknown := range map[string]bool{"POST": true, "DELETE": true, "GET": false} {
		_, err := transport.RoundTrip(call{method: method}.request(context.Background(), server.URL))
		require.Error(t, err)
		require.Equal(t, unknown, errors.Is(err, token.ErrUnknownOutcome), method)
	}
	_, err := transport.RoundTrip(call{}.request(context.Background(), "http://"+testutil.ReserveAddrs(t, 1)[0]))
	require.Error(t, err)
	require.NotErrorIs(t, err, token.ErrUnknownOutcome, "no connection was made")

	// A transport without trace hooks may have sent the request.
	transport.Base = failingTransport{}
	_, err = transport.RoundTrip(call{}.request(context.Background(), "http://service"))
	require.ErrorIs(t, err, token.ErrUnknownOutcome)
}

type failingTransport struct{}

func (failingTransport) RoundTrip(*http.Request) (*http.Response, error) {
	return nil, errors.New("injected failure")
}

func TestTransport_RejectsCrossHostRedirect(t *testing.T) {
	reached := make(chan string, 10)
	other := newServer(t, func(_ http.ResponseWriter, r *http.Request) { reached <- r.Header.Get(httpfence.TokenHeader) })
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/away":
			http.Redirect(w, r, other.URL+"/documents/7", http.StatusTemporaryRedirect)
		case "/indirect":
			http.Redirect(w, r, "/away", http.StatusTemporaryRedirect)
		case "/moved":
			http.Redirect(w, r, "/documents/7", http.StatusPermanentRedirect)
		default:
			w.Header().Set(httpfence.TokenHeader, "5")
			fmt.Fprint(w, r.Header.Get(httpfence.TokenHeader))
		}
	}))
	defer server.Close()
	client := http.Client{Transport: &httpfence.Transport{Base: server.Client().Transport, Lease: newLease(t, 5)}}
	for _, method := range []string{"POST", "GET"} {
		for _, path := range []string{"/away", "/indirect"} {
			_, err := client.Do(call{method: method, path: path}.request(context.Background(), server.URL))
			require.ErrorIs(t, err, token.ErrInvalid)
			require.ErrorContains(t, err, "redirected from")
		}
	}
	require.Empty(t, reached)
	resp, err := client.Do(call{path: "/moved"}.request(t.Context(), server.URL))
	require.NoError(t, err)
	r, err := read(resp)
	require.NoError(t, err)
	require.Equal(t, "5", r.body, "same-origin redirects keep the token")
}

// followingTransport follows redirects itself, like the RoundTripper of go-retryablehttp.
type followingTransport struct {
	t      *testing.T
	client *http.Client
}

func (f followingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := f.client.Do(r)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(resp.Body)
	require.NoError(f.t, errors.Join(err, resp.Body.Close()))
	body := &trackedBody{Reader: strings.NewReader(string(data))}
	resp.Body = body
	f.t.Cleanup(func() { require.True(f.t, body.closed, "the body of a response was not closed") })
	return resp, nil
}

func TestTransport_WriteNeedsStatusAndToken(t *testing.T) {
	// answer sends the status with which the path ends, and the parameter "to" as the location.
	answer := func(w http.ResponseWriter, r *http.Request) {
		status, err := strconv.Atoi(path.Base(r.URL.Path))
		if err != nil {
			panic(err)
		}
		if to := r.URL.Query().Get("to"); to != "" {
			w.Header().Set("Location", to)
		}
		if other := r.URL.Query().Get("token"); other != "" {
			w.Header().Set(httpfence.TokenHeader, other)
		}
		w.WriteHeader(status)
	}
	s := newService(t, httpfence.Config{})
	mux := http.NewServeMux()
	mux.HandleFunc("/open/", answer)
	mux.Handle("/documents/", s.guard.Wrap(http.HandlerFunc(answer)))
	s.listen(mux)
	bases := map[string]http.RoundTripper{
		"plain":     s.server.Client().Transport,
		"following": followingTransport{t, s.server.Client()},
	}

	const (
		noToken    = "without the request's Fencing-Token"
		redirected = "must answer a write with a 2xx status"
	)
	for _, tc := range []struct {
		method, path string
		status       int    // of the response, if there is one
		cause        string // in the error otherwise
	}{
		{"PUT", "/documents/200", 200, ""},
		{"DELETE", "/documents/204", 204, ""},
		{"PUT", "/documents/500", 500, ""},
		{"PUT", "/open/401", 401, ""},
		{"PUT", "/open/307?to=/documents/201", 201, ""},
		{"PUT", "/open/308?to=/open/307?to=/documents/201", 201, ""},
		{"GET", "/open/301?to=/documents/200", 200, ""},
		{"", "/open/302?to=/documents/200", 200, ""},
		{"OPTIONS", "/open/302?to=/documents/200", 200, ""},

		{"POST", "/open/200", 0, noToken},
		{"PUT", "/open/200?token=4", 0, noToken},
		{"PUT", "/open/200?token=x", 0, noToken},
		{"PUT", "/open/307?to=/open/200", 0, noToken},
		{"PUT", "/documents/307?to=/open/200", 0, noToken},
		{"PUT", "/open/301?to=/documents/200", 0, redirected},
		{"POST", "/open/302?to=/open/200", 0, redirected},
		{"POST", "/documents/302?to=/documents/200", 0, redirected},
		{"POST", "/documents/303?to=/documents/412", 0, redirected},
		{"PUT", "/open/307?to=/documents/303?to=/documents/200", 0, redirected},
		{"PUT", "/documents/304", 0, redirected},
		{"PUT", "/documents/307", 0, "cannot be followed"},
	} {
		for name, base := range bases {
			t.Run(name+"/"+tc.method+tc.path, func(t *testing.T) {
				client := http.Client{Transport: &httpfence.Transport{Base: base, Lease: newLease(t, 5)}}
				req := call{path: tc.path, body: "text"}.request(t.Context(), s.server.URL)
				req.Method = tc.method
				resp, err := client.Do(req)
				if tc.cause != "" {
					require.ErrorIs(t, err, token.ErrUnknownOutcome)
					require.NotErrorIs(t, err, token.ErrInvalid)
					require.ErrorContains(t, err, tc.cause)
					require.Equal(t, tc.cause == noToken, errors.Is(err, httpfence.ErrNoGuard))
					return
				}
				require.NoError(t, err)
				require.NoError(t, resp.Body.Close())
				require.Equal(t, tc.status, resp.StatusCode)
			})
		}
	}

	t.Run("body that cannot be sent again", func(t *testing.T) {
		client := http.Client{Transport: &httpfence.Transport{Base: bases["plain"], Lease: newLease(t, 5)}}
		req := call{path: "/open/307?to=/documents/200", body: "text"}.request(t.Context(), s.server.URL)
		req.GetBody = nil
		_, err := client.Do(req)
		require.ErrorIs(t, err, token.ErrUnknownOutcome)
		require.ErrorContains(t, err, "GetBody")
	})
}

func TestTransport_ReadNeedsToken(t *testing.T) {
	needsToken := map[int]bool{200: true, 206: true, 304: true, 404: true, 410: true, 302: false, 401: false, 503: false}
	for status, needed := range needsToken {
		for _, method := range []string{"", "GET", "HEAD", "OPTIONS"} {
			for _, answered := range []string{"", "4", "5"} {
				body := &trackedBody{}
				base := roundTripFunc(func(*http.Request) (*http.Response, error) {
					return &http.Response{StatusCode: status, Header: http.Header{httpfence.TokenHeader: {answered}}, Body: body}, nil
				})
				req := call{}.request(t.Context(), "http://service")
				req.Method = method
				_, err := (&httpfence.Transport{Base: base, Lease: newLease(t, 5)}).RoundTrip(req)
				refused := needed && method != "OPTIONS" && answered != "5"
				require.Equal(t, refused, err != nil, "%q, status %d, token %q: %v", method, status, answered, err)
				require.Equal(t, refused, errors.Is(err, httpfence.ErrNoGuard))
				require.Equal(t, refused, body.closed)
				require.NotErrorIs(t, err, token.ErrUnknownOutcome)
			}
		}
	}
}

// The cache in this test ignores Cache-Control, as nginx does with proxy_ignore_headers.
func TestTransport_RefusesCachedRead(t *testing.T) {
	guarded := newService(t, httpfence.Config{}).guard.Wrap(&echoHandler{})
	for _, shared := range []bool{false, true} {
		var stored *httptest.ResponseRecorder
		cache := roundTripFunc(func(r *http.Request) (*http.Response, error) {
			if stored == nil {
				stored = httptest.NewRecorder()
				guarded.ServeHTTP(stored, r)
			}
			return stored.Result(), nil
		})
		transport := &httpfence.Transport{Base: cache, Lease: newLease(t, 5), Shared: shared}
		req := call{method: "GET"}.request(t.Context(), "http://service")
		resp, err := transport.RoundTrip(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())

		_, err = transport.RoundTrip(req)
		require.ErrorIs(t, err, httpfence.ErrNoGuard)
		require.ErrorContains(t, err, "bypass the cache")
	}
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// net/http repeats a request with an Idempotency-Key if a reused connection fails.
func TestTransport_RepeatedWrite(t *testing.T) {
	for name, tc := range map[string]struct {
		afterFirstCopy func(*service) error
		status         int // of the handler's answer to the second copy, or zero if the guard rejects that
	}{
		"stale": {afterFirstCopy: func(s *service) error {
			return s.guard.Accept(t.Context(), token.Write{Resource: "/documents/7", Token: 6})
		}},
		"unavailable": {afterFirstCopy: func(s *service) error {
			s.store.failNth(1, false)
			return nil
		}},
		"applied":            {func(*service) error { return nil }, http.StatusCreated},
		"problem of handler": {func(*service) error { return nil }, http.StatusPreconditionFailed},
	} {
		t.Run(name, func(t *testing.T) {
			s := newService(t, httpfence.Config{Logger: slog.New(slog.DiscardHandler)})
			guarded := s.guard.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "application/problem+json")
				w.WriteHeader(cmp.Or(tc.status, http.StatusOK))
			}))
			var requests atomic.Int32
			server := newServer(t, func(w http.ResponseWriter, r *http.Request) {
				guarded.ServeHTTP(w, r)
				if requests.Add(1) == 2 {
					assert.NoError(t, tc.afterFirstCopy(s))
					panic(http.ErrAbortHandler)
				}
			})
			client := http.Client{Transport: &httpfence.Transport{Base: server.Client().Transport, Lease: newLease(t, 5)}}
			write := call{header: http.Header{"Idempotency-Key": {"key"}}}
			resp, err := client.Do(write.request(t.Context(), server.URL)) // opens the connection
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())

			resp, err = client.Do(write.request(t.Context(), server.URL))
			require.EqualValues(t, 3, requests.Load())
			if tc.status == 0 {
				require.ErrorIs(t, err, token.ErrUnknownOutcome)
				return
			}
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			require.Equal(t, tc.status, resp.StatusCode)
		})
	}
}

func TestTransport_OtherRequestOfBaseIsNoCopy(t *testing.T) {
	s := serve(t, httpfence.Config{}, func(http.ResponseWriter, *http.Request) {})
	s.do(call{token: 6})
	base := roundTripFunc(func(r *http.Request) (*http.Response, error) {
		_, err := s.try(r.Context(), call{method: "GET"}) // as if for credentials
		require.NoError(t, err)
		return s.server.Client().Transport.RoundTrip(r)
	})
	resp, err := (&httpfence.Transport{Base: base, Lease: newLease(t, 5)}).RoundTrip(call{}.request(t.Context(), s.server.URL))
	require.NoError(t, err)
	require.ErrorIs(t, httpfence.Error(resp), token.ErrStale)
}

// requireNoSuccess sends a write, a read and a shared read to server. Each must fail.
func requireNoSuccess(t *testing.T, server *httptest.Server) {
	t.Helper()
	send := func(method string, shared bool) error {
		transport := &httpfence.Transport{Base: server.Client().Transport, Lease: newLease(t, 5), Shared: shared}
		resp, err := transport.RoundTrip(call{method: method}.request(t.Context(), server.URL))
		if err != nil {
			return err
		}
		return resp.Body.Close()
	}
	assert.ErrorIs(t, send("POST", false), token.ErrUnknownOutcome, "write")
	assert.Error(t, send("GET", false), "read")
	assert.Error(t, send("GET", true), "shared read")
}

// recovering imitates a middleware that stops a panic, and then calls answer.
func recovering(next http.Handler, answer func(http.ResponseWriter)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			_ = recover()
			answer(w)
		}()
		next.ServeHTTP(w, r)
	})
}

func sendNothing(http.ResponseWriter) {}

type panickingReader struct{}

func (panickingReader) Read([]byte) (int, error) { panic("a fault") }

// A middleware before the guard recovers from the handler's panic, and sends no error status.
func TestTransport_PanicIsNoSuccess(t *testing.T) {
	guard := newService(t, httpfence.Config{}).guard
	for name, answer := range map[string]func(http.ResponseWriter){
		"nothing": sendNothing,
		"status":  func(w http.ResponseWriter) { w.WriteHeader(http.StatusOK) },
		"page":    func(w http.ResponseWriter) { _, _ = io.WriteString(w, "sorry") },
	} {
		for router, handler := range map[string]http.Handler{
			"Echo":     answerLate(guard, silentHandlers["panic"], answer),
			"net/http": recovering(guard.Wrap(silentHandlers["panic"]), answer),
		} {
			t.Run(router+"/"+name, func(t *testing.T) {
				requireNoSuccess(t, newServer(t, handler.ServeHTTP))
			})
		}
	}
}

// The guard wraps a whole router, so the panic never reaches it. The deferred call stands for the
// Close of a compressor, which sends 200 before the recovery can send 500.
func TestTransport_PanicBehindRecoveryIsNoSuccess(t *testing.T) {
	guard := newService(t, httpfence.Config{}).guard
	for name, send := range map[string]func(http.ResponseWriter){
		"status": func(w http.ResponseWriter) { w.WriteHeader(http.StatusOK) },
		"body":   func(w http.ResponseWriter) { _, _ = io.WriteString(w, "trailer") },
		"copy":   func(w http.ResponseWriter) { _, _ = io.CopyN(w, strings.NewReader("trailer"), 7) },
		"flush":  func(w http.ResponseWriter) { w.(http.Flusher).Flush() },
	} {
		t.Run(name, func(t *testing.T) {
			compressed := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				defer send(w)
				panic("a fault")
			})
			requireNoSuccess(t, newServer(t, guard.Wrap(recovering(compressed, sendFailure)).ServeHTTP))
		})
	}
}

func TestTransport_PanicAfterStatusIsNoSuccess(t *testing.T) {
	guard := newService(t, httpfence.Config{}).guard
	panicAfter := func(send func(http.ResponseWriter)) http.Handler {
		handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			send(w)
			panic("a fault")
		})
		return recovering(guard.Wrap(handler), sendNothing)
	}
	sendStatus := func(w http.ResponseWriter) { w.WriteHeader(http.StatusCreated) }
	copyPart := func(w http.ResponseWriter) { _, _ = io.CopyN(w, strings.NewReader("text"), 2) }
	panicInCopy := func(w http.ResponseWriter) {
		src := io.MultiReader(strings.NewReader("te"), panickingReader{})
		_, _ = io.CopyN(w, src, 4)
	}
	for name, tc := range map[string]struct {
		handler http.Handler
		http2   bool
	}{
		"HTTP/1":         {handler: panicAfter(sendStatus)},
		"HTTP/2":         {handler: panicAfter(sendStatus), http2: true},
		"part of a body": {handler: panicAfter(copyPart)},
		"during a copy":  {handler: panicAfter(panicInCopy)},
		"TimeoutHandler": {handler: http.TimeoutHandler(panicAfter(sendStatus), time.Hour, "")},
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewUnstartedServer(tc.handler)
			server.EnableHTTP2 = tc.http2
			server.StartTLS()
			defer server.Close()
			requireNoSuccess(t, server)
		})
	}

	t.Run("error status", func(t *testing.T) {
		s := newService(t, httpfence.Config{})
		s.listen(panicAfter(sendFailure))
		require.Equal(t, "failed\n", s.do(call{token: 5}).body)
	})
}

func TestTransport_RejectsSchemeOrPortChange(t *testing.T) {
	base := &recordingTransport{status: 200}
	transport := &httpfence.Transport{Base: base, Lease: newLease(t, 5)}
	for first, next := range map[string]string{"https://h": "http://h", "http://h": "https://h", "http://h:80": "http://h:81"} {
		req := call{}.request(context.Background(), next)
		req.Response = &http.Response{Request: call{}.request(context.Background(), first)}
		_, err := transport.RoundTrip(req)
		require.ErrorIs(t, err, token.ErrInvalid, "from %s to %s", first, next)
	}
	require.Empty(t, base.requests)
}

// A function that returns a *coordinator.Lease may return nil, which is not a nil interface.
func TestTransport_RejectsNilPointerAsLease(t *testing.T) {
	type lease struct{ httpfence.Lease }
	transport := &httpfence.Transport{Lease: (*lease)(nil)}
	_, err := transport.RoundTrip(httptest.NewRequest(http.MethodPut, "http://resource/", nil))
	require.ErrorIs(t, err, token.ErrInvalid)
}

// newServer starts an unguarded service.
func newServer(t *testing.T, handler http.HandlerFunc) *httptest.Server {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = discardLog
	server.Start()
	t.Cleanup(server.Close)
	return server
}
