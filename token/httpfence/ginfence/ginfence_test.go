package ginfence_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/gin-contrib/gzip"
	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/ginfence"
)

func TestMain(m *testing.M) {
	gin.SetMode(gin.TestMode)
	os.Exit(m.Run())
}

const path = "/documents/7"

var (
	errFault = errors.New("a fault")
	errReset = fmt.Errorf("read from database: %w", syscall.ECONNRESET)

	// largeBody is more than the middleware holds back.
	largeBody = strings.Repeat("x", 65<<10)

	recovery = gin.RecoveryWithWriter(io.Discard)
	compress = gzip.Gzip(gzip.DefaultCompression)
	// compressLarge buffers a small body until the handlers have returned.
	compressLarge = gzip.Gzip(gzip.DefaultCompression, gzip.WithMinLength(1<<10))
)

// lease is an httpfence.Lease that never ends.
type lease token.Token

func (l lease) Token() token.Token     { return token.Token(l) }
func (lease) Err() error               { return nil }
func (lease) Context() context.Context { return context.Background() }

// A layout is the middleware on both sides of the guard.
type layout struct{ before, behind gin.HandlersChain }

var layouts = map[string]layout{
	"recovery before":          {before: gin.HandlersChain{recovery}},
	"recovery and gzip before": {before: gin.HandlersChain{recovery, compress}},
	"gzip behind":              {before: gin.HandlersChain{recovery}, behind: gin.HandlersChain{compress}},
	"buffering gzip before":    {before: gin.HandlersChain{recovery, compressLarge}},
	"errors as 200 before":     {before: gin.HandlersChain{recovery, answerErrorsWith200}},
	"errors as 200 behind":     {before: gin.HandlersChain{recovery}, behind: gin.HandlersChain{answerErrorsWith200}},
}

func answerErrorsWith200(c *gin.Context) {
	c.Next()
	if len(c.Errors) > 0 && !c.Writer.Written() {
		c.JSON(http.StatusOK, gin.H{"error": c.Errors.String()})
	}
}

// newRouter returns a router whose guard takes a request with the query "write" for a write.
func newRouter(t *testing.T, l layout, handler gin.HandlerFunc) *gin.Engine {
	t.Helper()
	resource, err := httpfence.ByPath("/documents/")
	require.NoError(t, err)
	safe := func(r *http.Request) bool { return r.Method == http.MethodGet && !r.URL.Query().Has("write") }
	guard, err := httpfence.New(&httpfence.MemoryStore{}, httpfence.Config{Resource: resource, Safe: safe})
	require.NoError(t, err)
	fenced := gin.HandlersChain{ginfence.Middleware(guard)}
	router := gin.New()
	router.Any(path, slices.Concat(l.before, fenced, l.behind, gin.HandlersChain{handler})...)
	return router
}

// answer is what a holder gets for a request.
type answer struct {
	status int
	body   string
	err    error // of the request, or of reading the body
}

// send serves router, and sends it one request through transport.
func send(t *testing.T, router *gin.Engine, transport httpfence.Transport, method, query string) answer {
	t.Helper()
	return sendWith(t, router, method, query, func(base http.RoundTripper, r *http.Request) (*http.Response, error) {
		transport.Base = base
		return transport.RoundTrip(r)
	})
}

// sendWith is like send, but lets roundTrip send the request through the server's transport.
func sendWith(t *testing.T, router *gin.Engine, method, query string, roundTrip func(http.RoundTripper, *http.Request) (*http.Response, error)) answer {
	t.Helper()
	server := httptest.NewServer(router)
	defer server.Close()
	request, err := http.NewRequestWithContext(t.Context(), method, server.URL+path+query, nil)
	require.NoError(t, err)
	response, err := roundTrip(server.Client().Transport, request)
	if err != nil {
		return answer{err: err}
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return answer{status: response.StatusCode, body: string(body), err: err}
}

var (
	holder       = httpfence.Transport{Lease: lease(5)}
	sharedHolder = httpfence.Transport{Lease: lease(5), Shared: true}
)

func put(t *testing.T, l layout, handler gin.HandlerFunc) answer {
	t.Helper()
	return send(t, newRouter(t, l, handler), holder, http.MethodPut, "")
}

// readWithoutToken serves router, and sends it a GET that has no token.
func readWithoutToken(t *testing.T, router *gin.Engine) answer {
	t.Helper()
	return sendWith(t, router, http.MethodGet, "", http.RoundTripper.RoundTrip)
}

func fail(c *gin.Context) { _ = c.Error(errFault) }

func failAndAbort(c *gin.Context) {
	fail(c)
	c.Abort()
}

func recoverAndAnswer(c *gin.Context) {
	defer func() { c.String(http.StatusOK, "%v", recover()) }()
	panic(errFault)
}

// steps returns a handler that calls each of handlers in turn.
func steps(handlers ...gin.HandlerFunc) gin.HandlerFunc {
	return func(c *gin.Context) {
		for _, handler := range handlers {
			handler(c)
		}
	}
}

func setStatus(status int) gin.HandlerFunc { return func(c *gin.Context) { c.Status(status) } }

func respond(status int, body string) gin.HandlerFunc {
	return func(c *gin.Context) { c.String(status, body) }
}

func panicWith(err error) gin.HandlerFunc { return func(*gin.Context) { panic(err) } }

func flush(c *gin.Context) { c.Writer.Flush() }

func TestMiddleware_RejectsStaleWrite(t *testing.T) {
	for name, l := range layouts {
		runs := 0
		router := newRouter(t, l, func(*gin.Context) { runs++ })
		require.Equal(t, http.StatusOK, send(t, router, holder, http.MethodPut, "").status, name)
		stale := send(t, router, httpfence.Transport{Lease: lease(4)}, http.MethodPut, "")
		require.Equal(t, http.StatusPreconditionFailed, stale.status, name)
		require.Contains(t, stale.body, "stale-token", name)
		require.Equal(t, 1, runs, name)
	}
}

// Gin runs the remaining handlers after a recovery that does not abort.
func TestMiddleware_RunsNoHandlerAfterPanic(t *testing.T) {
	onlyAnswer := gin.CustomRecoveryWithWriter(io.Discard, func(c *gin.Context, _ any) { c.Status(500) })
	runs := 0
	handler := func(*gin.Context) { runs++ }

	l := layout{before: gin.HandlersChain{onlyAnswer}, behind: gin.HandlersChain{panicWith(errFault)}}
	require.Equal(t, answer{status: 500}, put(t, l, handler))
	require.Zero(t, runs, "after a panic behind the guard")

	resource := func(*http.Request) (string, error) { panic(errFault) }
	guard, err := httpfence.New(&httpfence.MemoryStore{}, httpfence.Config{Resource: resource})
	require.NoError(t, err)
	router := gin.New()
	router.PUT(path, onlyAnswer, ginfence.Middleware(guard), handler)
	require.Equal(t, answer{status: 500}, send(t, router, holder, http.MethodPut, ""))
	require.Zero(t, runs, "after a panic in the guard's configuration")
}

func TestMiddleware_KeepsContextOfEarlierMiddleware(t *testing.T) {
	answerContextError := func(c *gin.Context) {
		c.Next()
		c.String(http.StatusOK, "%v, aborted: %t", c.Request.Context().Err(), c.IsAborted())
	}
	router := newRouter(t, layout{before: gin.HandlersChain{answerContextError}}, steps())
	want := answer{status: 200, body: "<nil>, aborted: false"}
	require.Equal(t, want, send(t, router, holder, http.MethodPut, ""))
	require.Equal(t, want, send(t, router, sharedHolder, http.MethodGet, ""))
}

func TestMiddleware_WriteCannotHijack(t *testing.T) {
	hijack := func(c *gin.Context) {
		conn, _, err := http.NewResponseController(c.Writer).Hijack()
		if err == nil {
			_ = conn.Close()
			return
		}
		c.String(http.StatusOK, "%v", err)
	}
	require.Equal(t, answer{status: 200, body: http.ErrNotSupported.Error()}, put(t, layout{}, hijack))
}

func TestMiddleware_KeepsAnswerOfWrite(t *testing.T) {
	sendNow := func(c *gin.Context) { c.AbortWithStatus(http.StatusAccepted) }
	writeString := func(c *gin.Context) { _, _ = c.Writer.WriteString("b") }
	for name, tt := range map[string]struct {
		handler gin.HandlerFunc
		want    answer
	}{
		"nothing":           {steps(), answer{status: 200}},
		"status":            {setStatus(204), answer{status: 204}},
		"body":              {steps(respond(201, "a"), writeString), answer{status: 201, body: "ab"}},
		"large body":        {steps(respond(200, "a"), respond(200, largeBody)), answer{status: 200, body: "a" + largeBody}},
		"stream":            {steps(respond(200, "a"), flush, writeString), answer{status: 200, body: "ab"}},
		"second status":     {steps(respond(201, "a"), setStatus(202)), answer{status: 201, body: "a"}},
		"status sent":       {steps(sendNow, setStatus(201)), answer{status: 202}},
		"error with status": {steps(fail, respond(409, "conflict")), answer{status: 409, body: "conflict"}},
	} {
		for layoutName, l := range layouts {
			if layoutName == "buffering gzip before" {
				continue // even in plain Gin, it garbles a body that comes in parts
			}
			t.Run(name+"/"+layoutName, func(t *testing.T) {
				require.Equal(t, tt.want, put(t, l, tt.handler))
			})
		}
	}
}

func TestMiddleware_NeverConfirmsFailedWrite(t *testing.T) {
	clearErrors := func(c *gin.Context) { c.Errors = nil }
	for name, handler := range map[string]gin.HandlerFunc{
		"error":                 fail,
		"204, then error":       steps(setStatus(204), fail),
		"204 sent, then error":  func(c *gin.Context) { _ = c.AbortWithError(204, errFault) },
		"error, then body":      steps(fail, respond(200, "done")),
		"error, then large":     steps(fail, respond(200, largeBody)),
		"error, then flush":     steps(fail, flush),
		"body, then error":      steps(respond(200, "done"), fail),
		"404, then error":       steps(setStatus(404), fail),
		"error, body, cleared":  steps(fail, respond(200, "done"), clearErrors),
		"panic":                 panicWith(errFault),
		"panic, then body":      recoverAndAnswer,
		"body, then panic":      steps(respond(200, "done"), panicWith(errFault)),
		"panic with conn reset": panicWith(errReset),
	} {
		for layoutName, l := range layouts {
			t.Run(name+"/"+layoutName, func(t *testing.T) {
				got := put(t, l, handler)
				if got.status < http.StatusBadRequest {
					require.ErrorIs(t, got.err, token.ErrUnknownOutcome, "status %d", got.status)
				}
			})
		}
	}
}

// A middleware cannot commit its transaction after the handler has answered.
func TestMiddleware_LateErrorStatusFailsWrite(t *testing.T) {
	cannotCommit := steps((*gin.Context).Next, respond(500, "cannot commit"))
	for name, l := range layouts {
		l.behind = slices.Insert(slices.Clone(l.behind), 0, cannotCommit)
		require.ErrorIs(t, put(t, l, respond(200, "done")).err, httpfence.ErrNoGuard, name)
	}
	emptyBody := layout{behind: gin.HandlersChain{cannotCommit, compress}}
	require.ErrorIs(t, put(t, emptyBody, steps()).err, httpfence.ErrNoGuard)
}

func TestMiddleware_TimelyErrorStatusKeepsToken(t *testing.T) {
	handler := steps(respond(404, "missing"), setStatus(500), failAndAbort)
	for _, method := range []string{http.MethodGet, http.MethodPut} {
		request := httptest.NewRequest(method, path, nil)
		request.Header.Set(httpfence.TokenHeader, "5")
		response := httptest.NewRecorder()
		newRouter(t, layout{}, handler).ServeHTTP(response, request)
		require.Equal(t, http.StatusNotFound, response.Code, method)
		require.Equal(t, "5", response.Result().Header.Get(httpfence.TokenHeader), method)
	}
}

// Gin's recovery turns such a panic into a call of Context.Error, and sends no status.
func TestMiddleware_ConnectionResetRecoveredBehindGuard(t *testing.T) {
	got := put(t, layout{behind: gin.HandlersChain{recovery}}, panicWith(errReset))
	require.Equal(t, http.StatusInternalServerError, got.status)
}

func TestMiddleware_PanicRecoveredBehindGuardFailsWrite(t *testing.T) {
	answer200 := gin.CustomRecoveryWithWriter(io.Discard, func(c *gin.Context, _ any) {
		c.AbortWithStatusJSON(http.StatusOK, gin.H{"ok": false})
	})
	for name, tt := range map[string]struct {
		behind gin.HandlersChain
		begin  gin.HandlerFunc
	}{
		"answer is held":      {gin.HandlersChain{answer200}, respond(200, "done")},
		"gzip holds recovery": {gin.HandlersChain{compressLarge, answer200}, steps()},
	} {
		got := put(t, layout{behind: tt.behind}, steps(tt.begin, panicWith(errFault)))
		assert.ErrorIs(t, got.err, token.ErrUnknownOutcome, name)
	}

	stream := steps(respond(200, "a"), flush, panicWith(errFault))
	got := put(t, layout{behind: gin.HandlersChain{answer200}}, stream)
	assert.Error(t, got.err, "an answer that was sent must be aborted")
}

func TestMiddleware_AbortsAnswerThatWasSent(t *testing.T) {
	beginnings := map[string]gin.HandlerFunc{
		"large body": respond(200, largeBody),
		"stream":     steps(respond(200, "a"), flush),
	}
	layouts := maps.Clone(layouts)
	layouts["error logger behind gzip"] = layout{before: gin.HandlersChain{recovery, compress, gin.ErrorLogger()}}
	for name, tt := range map[string]struct {
		method  string
		failure gin.HandlerFunc
	}{
		"write, error":       {http.MethodPut, fail},
		"write, late status": {http.MethodPut, setStatus(500)},
		"write, panic":       {http.MethodPut, panicWith(errFault)},
		"read, error":        {http.MethodGet, failAndAbort},
		"read, panic":        {http.MethodGet, panicWith(errFault)},
	} {
		for beginningName, begin := range beginnings {
			for layoutName, l := range layouts {
				t.Run(name+"/"+beginningName+"/"+layoutName, func(t *testing.T) {
					router := newRouter(t, l, steps(begin, tt.failure))
					require.Error(t, send(t, router, holder, tt.method, "").err)
				})
			}
		}
	}
}

// Engine.HandleContext replaces the ResponseWriter, and clears the errors.
func TestMiddleware_FollowsForwardedWrite(t *testing.T) {
	forward := func(target gin.HandlerFunc) answer {
		var router *gin.Engine
		router = newRouter(t, layout{before: gin.HandlersChain{fail}}, func(c *gin.Context) {
			c.Request.URL.Path = "/target"
			router.HandleContext(c)
		})
		router.PUT("/target", target)
		return send(t, router, holder, http.MethodPut, "")
	}
	require.Equal(t, answer{status: 200, body: "done"}, forward(respond(200, "done")))
	require.ErrorIs(t, forward(fail).err, token.ErrUnknownOutcome)
	require.ErrorIs(t, forward(steps(respond(200, "done"), fail)).err, token.ErrUnknownOutcome)
}

func TestMiddleware_ErrorWithoutStatusIs500(t *testing.T) {
	for name, l := range layouts {
		if strings.HasPrefix(name, "errors as 200") {
			continue
		}
		router := newRouter(t, l, fail)
		require.Equal(t, answer{status: 500}, readWithoutToken(t, router), name)
		require.Equal(t, answer{status: 500}, send(t, router, holder, http.MethodPut, ""), name)
		require.Equal(t, answer{status: 500}, send(t, router, holder, http.MethodGet, ""), name)
		require.Equal(t, answer{status: 500}, send(t, router, sharedHolder, http.MethodGet, ""), name)
	}
}

// breakAfter returns a handler whose document of unknown length cannot be read beyond part.
func breakAfter(part string) gin.HandlerFunc {
	return func(c *gin.Context) {
		document := io.MultiReader(strings.NewReader(part), iotest.ErrReader(errFault))
		c.DataFromReader(http.StatusOK, -1, "text/plain", document, nil)
	}
}

func TestMiddleware_NeverConfirmsPartOfRead(t *testing.T) {
	for name, l := range layouts {
		router := newRouter(t, l, breakAfter("half"))
		for _, reader := range []httpfence.Transport{holder, sharedHolder} {
			err := send(t, router, reader, http.MethodGet, "").err
			require.ErrorIs(t, err, httpfence.ErrNoGuard, name)
			require.ErrorContains(t, err, "handler has failed", name)
		}
	}
	bodyAfterError := newRouter(t, layout{behind: gin.HandlersChain{compressLarge}}, breakAfter("half"))
	require.ErrorIs(t, send(t, bodyAfterError, holder, http.MethodGet, "").err, httpfence.ErrNoGuard)
}

func TestMiddleware_PanicRecoveredBehindGuardFailsRead(t *testing.T) {
	for name, handler := range map[string]gin.HandlerFunc{
		"panic, then body": recoverAndAnswer,
		"body, then panic": steps(respond(200, "half"), panicWith(errFault)),
	} {
		router := newRouter(t, layout{behind: gin.HandlersChain{recovery}}, handler)
		require.ErrorIs(t, send(t, router, holder, http.MethodGet, "").err, httpfence.ErrNoGuard, name)
	}
}

func TestMiddleware_FailedReadWithoutTokenIsLikePlainGin(t *testing.T) {
	redirect := func(c *gin.Context) { c.Redirect(http.StatusFound, "/login") }
	for name, handler := range map[string]gin.HandlerFunc{
		"redirect":    steps(redirect, failAndAbort),
		"whole body":  steps(respond(200, "whole"), failAndAbort),
		"large part":  breakAfter(largeBody),
		"late status": steps(respond(200, "a"), setStatus(500)),
		"panic":       steps(respond(200, "a"), panicWith(errFault)),
	} {
		for layoutName, l := range layouts {
			t.Run(name+"/"+layoutName, func(t *testing.T) {
				plain := gin.New()
				plain.GET(path, slices.Concat(l.before, l.behind, gin.HandlersChain{handler})...)
				require.Equal(t, readWithoutToken(t, plain), readWithoutToken(t, newRouter(t, l, handler)))
			})
		}
	}
}

func TestMiddleware_ReadCanHijack(t *testing.T) {
	hijack := func(c *gin.Context) {
		c.AbortWithStatus(http.StatusNoContent) // as a WebSocket library sends its 101
		conn, _, err := c.Writer.Hijack()
		if assert.NoError(t, err) {
			_ = conn.Close()
		}
	}
	require.Equal(t, answer{status: 204}, send(t, newRouter(t, layout{}, hijack), holder, http.MethodGet, ""))
}

func TestMiddleware_IgnoresEarlierErrors(t *testing.T) {
	router := newRouter(t, layout{before: gin.HandlersChain{fail}}, steps())
	for _, method := range []string{http.MethodGet, http.MethodPut} {
		require.Equal(t, answer{status: 200}, send(t, router, holder, method, ""), method)
	}
}

func TestMiddleware_ReadKeepsTokenAfterError(t *testing.T) {
	for _, status := range []int{http.StatusNoContent, http.StatusNotFound} {
		router := newRouter(t, layout{}, steps(fail, setStatus(status)))
		require.Equal(t, answer{status: status}, send(t, router, holder, http.MethodGet, ""))
		require.Equal(t, answer{status: status}, send(t, router, sharedHolder, http.MethodGet, ""))
	}
	for name, handler := range map[string]gin.HandlerFunc{
		"body, then error":        steps(respond(200, "whole"), fail),
		"error, abort, then body": steps(failAndAbort, respond(200, "whole")),
	} {
		for _, l := range []layout{{}, layouts["buffering gzip before"]} {
			got := send(t, newRouter(t, l, handler), holder, http.MethodGet, "")
			require.Equal(t, answer{status: 200, body: "whole"}, got, name)
		}
	}
}

func TestMiddleware_GuardDecidesWhatIsAWrite(t *testing.T) {
	router := newRouter(t, layout{}, steps(fail, setStatus(204)))
	require.ErrorIs(t, send(t, router, holder, http.MethodGet, "?write").err, httpfence.ErrNoGuard)
}

func TestMiddleware_HandlerTimeout(t *testing.T) {
	awaitTimeout := func(c *gin.Context) { <-c.Request.Context().Done() }
	for _, tt := range []struct {
		then gin.HandlerFunc
		want int
	}{
		{steps(), http.StatusGatewayTimeout},
		{fail, http.StatusGatewayTimeout},
		{func(c *gin.Context) { c.AbortWithStatus(http.StatusOK) }, http.StatusGatewayTimeout},
		{respond(200, ""), http.StatusGatewayTimeout},
		{respond(200, "done"), http.StatusOK},
	} {
		synctest.Test(t, func(t *testing.T) {
			write := httptest.NewRequest(http.MethodPut, path, nil)
			sharedRead := httptest.NewRequest(http.MethodGet, path, nil)
			sharedRead.Header.Set(httpfence.SharedHeader, "true")
			for _, request := range []*http.Request{write, sharedRead} {
				request.Header.Set(httpfence.TokenHeader, "5")
				response := httptest.NewRecorder()
				newRouter(t, layout{}, steps(awaitTimeout, tt.then)).ServeHTTP(response, request)
				require.Equal(t, tt.want, response.Code, request.Method)
			}
		})
	}
}
