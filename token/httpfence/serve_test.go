package httpfence_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"mime/multipart"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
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
	chunked := rawHead + "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n"
	require.Equal(t, " 5 abc", s.raw(chunked, false).body)
}

func TestHandler_LeavesNoUploadedFile(t *testing.T) {
	const form = "--b\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\ntext\r\n--b--\r\n"
	header := http.Header{"Content-Type": {"multipart/form-data; boundary=b"}}
	var upload *multipart.FileHeader
	s := newService(t, httpfence.Config{})
	s.handler = s.guard.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		const maxMemory = 0 // so that the upload goes to a temporary file
		require.NoError(t, r.ParseMultipartForm(maxMemory))
		upload = r.MultipartForm.File["f"][0]
	}))
	for name, c := range map[string]call{
		"write":        {token: 5, body: form, header: header},
		"read":         {method: http.MethodGet, token: 5, body: form, header: header},
		"without lock": {method: http.MethodGet, body: form, header: header},
	} {
		require.Equal(t, http.StatusOK, s.do(c).status, name)
		_, err := upload.Open()
		require.ErrorIs(t, err, fs.ErrNotExist, name)
	}
}

func TestHandler_CompletesAfterClientDisconnect(t *testing.T) {
	entered, disconnected := make(chan struct{}), make(chan struct{})
	finished := make(chan error, 1)
	s := newService(t, httpfence.Config{})
	guarded := s.guard.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		close(entered)
		<-disconnected
		finished <- r.Context().Err()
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
		_, err := s.try(ctx, call{token: 5})
		clientErr <- err
	}()
	await(t, entered)
	cancel()
	require.ErrorIs(t, await(t, clientErr), context.Canceled)
	require.NoError(t, await(t, finished))
}

func TestHandler_Timeout(t *testing.T) {
	write := call{token: 5}
	sharedRead := call{method: "GET", token: 5, header: http.Header{httpfence.SharedHeader: {"true"}}}
	for name, tc := range map[string]struct {
		answer http.HandlerFunc
		status int
	}{
		"no status":  {silentHandlers["return"], http.StatusGatewayTimeout},
		"own status": {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) }, http.StatusCreated},
		"own body":   {func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "done") }, http.StatusOK},
		// Gin's engine does this after a handler that has sent nothing.
		"only 200": {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) }, http.StatusGatewayTimeout},
		"200 and body": {func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusOK)
			_, _ = io.WriteString(w, "done")
		}, http.StatusOK},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newService(t, httpfence.Config{})
				s.handler = s.guard.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					<-r.Context().Done()
					tc.answer(w, r)
				}))
				for _, c := range []call{write, sharedRead} {
					start := time.Now()
					require.Equal(t, tc.status, s.do(c).status)
					require.Equal(t, httpfence.DefaultHandlerTimeout, time.Since(start))
				}
			})
		})
	}
}

func TestWrap_RefusesTimeoutHandler(t *testing.T) {
	var log strings.Builder
	var handler echoHandler
	s := newService(t, httpfence.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	s.handler = s.guard.Wrap(http.TimeoutHandler(&handler, time.Minute, ""))
	require.Equal(t, http.StatusInternalServerError, s.do(call{token: 5}).status)
	require.Zero(t, handler.runs.Load())
	require.Contains(t, log.String(), "http.TimeoutHandler(guard.Wrap(handler)")

	s.handler = http.TimeoutHandler(s.guard.Wrap(&handler), time.Minute, "")
	require.Equal(t, http.StatusOK, s.do(call{token: 5}).status)
}

func TestWrap_RefusesTimeoutHandlerBehindRouter(t *testing.T) {
	const timeout = time.Second
	for _, duration := range []time.Duration{0, 2 * timeout} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			s := newService(t, httpfence.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
			router := http.NewServeMux()
			router.Handle("/documents/7", http.TimeoutHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodPost {
					time.Sleep(duration)
				}
				_, _ = io.WriteString(w, "done")
			}), timeout, ""))
			router.Handle("/documents/8", &echoHandler{})
			s.handler = s.guard.Wrap(router)

			sharedRead := call{method: "GET", token: 5, header: http.Header{httpfence.SharedHeader: {"true"}}}
			require.Equal(t, "done", s.do(sharedRead).body)
			require.Equal(t, http.StatusOK, s.do(call{token: 5, path: "/documents/8"}).status)
			require.Empty(t, log.String())

			r := s.do(call{token: 5})
			require.Equal(t, http.StatusInternalServerError, r.status)
			require.Equal(t, "httpfence: http.TimeoutHandler must be around the guard, not behind it\n", r.body)
			require.Contains(t, log.String(), "http.TimeoutHandler(guard.Wrap(handler)")
			time.Sleep(duration) // lets the abandoned handler return
		})
	}
}

// Some caches read only the last Vary header, and http.TimeoutHandler replaces an outer one with
// the inner one. A Vary of the guard would then hide "Vary: Cookie", and one user would get the
// response to another.
func TestRead_SendsNoVary(t *testing.T) {
	s := serve(t, httpfence.Config{}, func(http.ResponseWriter, *http.Request) {})
	for _, c := range readsWithToken {
		require.Empty(t, s.do(c).header.Values("Vary"))
	}
}

func TestRead_WithoutTokenIsUntouched(t *testing.T) {
	s := newService(t, httpfence.Config{})
	s.handler = s.guard.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	require.Empty(t, s.do(call{method: "GET", header: http.Header{nonceHeader: {"abc"}}}).header)
}

func TestHandler_PanicKeepsFenceAndUnlocks(t *testing.T) {
	for name, fail := range map[string]func(){
		"panic": func() { panic("a fault") },
		"abort": func() { panic(http.ErrAbortHandler) },
		"exit":  runtime.Goexit,
	} {
		t.Run(name, func(t *testing.T) {
			s := serve(t, httpfence.Config{MaxRequests: 1}, func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get(httpfence.TokenHeader) == "5" {
					_, _ = io.WriteString(w, strings.Repeat("x", 10_000)) // more than the server buffers
					fail()
				}
			})
			_, err := s.try(t.Context(), call{token: 5})
			require.ErrorIs(t, err, io.ErrUnexpectedEOF)
			s.do(call{token: 4}).requireProblem(t, 412, "stale-token")
			require.Equal(t, 200, s.do(call{token: 6}).status)
		})
	}
}

func TestHandler_StalledClientReleasesLock(t *testing.T) {
	testutil.Integration(t)
	s := serve(t, httpfence.Config{HandlerTimeout: 10 * time.Millisecond}, func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusCreated) // even if the short timeout has passed
		if r.Header.Get(httpfence.TokenHeader) == "5" {
			_, _ = io.WriteString(w, strings.Repeat("x", 8<<20))
		}
	})
	conn := s.dial()
	_, err := io.WriteString(conn, rawHead+"Content-Length: 0\r\n\r\n")
	require.NoError(t, err)
	_, err = bufio.NewReader(conn).ReadString('\n') // the handler is running
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, s.do(call{token: 6}).status)
}

// rawHead is the start of a request.
const rawHead = "POST /documents/7 HTTP/1.1\r\nHost: h\r\nFencing-Token: 5\r\n"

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
			s.raw(tc.bytes, tc.closeWrite).requireProblem(t, tc.status, tc.kind)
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
		"zero byte in token": strings.Replace(rawHead, "Token: 5", "Token: 5\x00", 1) + "Content-Length: 0\r\n\r\n",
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
			_, err := fmt.Fprintf(conn, rawHead+"Content-Length: 1\r\n\r\n%d", i)
			require.NoError(t, err)
			resp, err := http.ReadResponse(reader, nil)
			require.NoError(t, err)
			r, err := read(resp)
			require.NoError(t, err)
			require.Equal(t, 200, r.status)
		}
	})
}

// The Load and the Save of a request fail in turn, the latter before or after taking effect.
func TestStoreFailure_HandlerDoesNotRun(t *testing.T) {
	for _, method := range []string{"POST", "GET"} {
		for _, fault := range []struct {
			call  int
			after bool
		}{{1, false}, {2, false}, {2, true}} {
			t.Run(fmt.Sprint(method, fault), func(t *testing.T) {
				var handler echoHandler
				var log testutil.Buffer
				s := serve(t, httpfence.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, handler.ServeHTTP)
				s.store.failNth(fault.call, fault.after)
				problem := s.do(call{method: method, token: 5}).requireProblem(t, 503, "store-unavailable")
				require.Zero(t, handler.runs.Load())
				require.Contains(t, log.String(), storeFault{fault.call}.Error())
				require.NotContains(t, problem.Detail, "disk", "store errors must not reach clients")

				require.Equal(t, 200, s.do(call{method: method, token: 5}).status)
				require.Equal(t, token.Token(5), s.highest("/documents/7"))
			})
		}
	}
}

func TestStoreFailure_ReturnedByMethods(t *testing.T) {
	ctx := context.Background()
	s := newService(t, httpfence.Config{})
	w := token.Write{Resource: "a", Token: 5}
	for n, call := range []func() error{
		func() error { _, err := s.guard.Highest(ctx, "a"); return err },
		func() error { return s.guard.Accept(ctx, w) },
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
