package ginfence_test

import (
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token/httpfence"
)

var seedFlag = flag.Uint64("seed", 0, "the seed of TestMiddleware_AnswersLikePlainGin; 0 chooses one")

// A call is one use of Gin by a handler.
type call struct {
	name string
	run  gin.HandlerFunc
}

// randomCall returns a call that is no failure in itself.
func randomCall(random *rand.Rand, statuses []int) call {
	status := statuses[random.IntN(len(statuses))]
	bodies := []string{"", "", "a", "<html>", largeBody}
	body := bodies[random.IntN(len(bodies))]
	value := fmt.Sprint(random.IntN(10))
	calls := []call{
		{"Status", setStatus(status)},
		{"AbortWithStatus", func(c *gin.Context) { c.AbortWithStatus(status) }},
		{"String", respond(status, body)},
		{"Data", func(c *gin.Context) { c.Data(status, "text/csv", []byte(body)) }},
		{"Write", func(c *gin.Context) { _, _ = c.Writer.Write([]byte(body)) }},
		{"WriteString", func(c *gin.Context) { _, _ = c.Writer.WriteString(body) }},
		{"WriteHeaderNow", func(c *gin.Context) { c.Writer.WriteHeaderNow() }},
		{"Flush", flush},
		{"SetCookie", func(c *gin.Context) { c.SetCookie("session", value, 0, "", "", true, true) }},
		{"set header", func(c *gin.Context) { c.Header("Version", value) }},
		{"delete header", func(c *gin.Context) { c.Header("Version", "") }},
		{"declare trailer", func(c *gin.Context) { c.Header("Trailer", "Version") }},
		{"answer unless written", func(c *gin.Context) {
			if !c.Writer.Written() {
				c.JSON(status, value)
			}
		}},
	}
	chosen := calls[random.IntN(len(calls))]
	chosen.name = fmt.Sprintf("%s(%d, %.8q)", chosen.name, status, body)
	return chosen
}

// randomHandler returns a handler that makes a few random calls.
func randomHandler(random *rand.Rand, statuses []int) call {
	const maxCalls = 4
	var names []string
	var handlers []gin.HandlerFunc
	for range random.IntN(maxCalls + 1) {
		next := randomCall(random, statuses)
		names = append(names, next.name)
		handlers = append(handlers, next.run)
	}
	return call{strings.Join(names, ", "), steps(handlers...)}
}

// wholeAnswer is all that a client gets, apart from the date and the guard's headers.
type wholeAnswer struct {
	Status          int
	Header, Trailer http.Header
	Body            string
	IsBroken        bool
}

func fetch(t *testing.T, server *httptest.Server, method string, header http.Header) wholeAnswer {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, server.URL+path, nil)
	require.NoError(t, err)
	request.Header = header.Clone()
	request.Close = true // a handler can leave the connection unusable
	response, err := server.Client().Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	for _, name := range []string{"Date", "Cache-Control", httpfence.TokenHeader} {
		response.Header.Del(name)
	}
	return wholeAnswer{
		Status:   response.StatusCode,
		Header:   response.Header,
		Trailer:  response.Trailer,
		Body:     strings.ReplaceAll(string(body), largeBody, "(large)"),
		IsBroken: err != nil,
	}
}

func TestMiddleware_AnswersLikePlainGin(t *testing.T) {
	const sequences = 200
	seed := *seedFlag
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("-seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	requests := []struct {
		method string
		header http.Header
	}{
		{http.MethodPut, http.Header{httpfence.TokenHeader: {"5"}}},
		{http.MethodGet, http.Header{httpfence.TokenHeader: {"5"}}},
		{http.MethodGet, http.Header{httpfence.TokenHeader: {"5"}, httpfence.SharedHeader: {"true"}}},
		{http.MethodGet, http.Header{}},
	}

	for range sequences {
		compression := []string{"none", "none", "before", "behind"}[random.IntN(4)]
		request := requests[random.IntN(len(requests))]
		statuses := []int{200, 200, 201, 204, 304}
		if request.method == http.MethodGet { // a write fails if such a status comes too late
			statuses = append(statuses, 401, 500)
		}
		if compression == "before" {
			// In plain Gin, the compressor garbles a body after a second, different status.
			statuses = []int{200}
		}
		handler := randomHandler(random, statuses)
		inner := randomHandler(random, statuses)
		outer := randomHandler(random, statuses)
		if compression == "behind" {
			// Without the guard, these calls would go to the compressor after it has closed.
			outer = call{"", steps()}
		}
		var hasFailed bool // Gin calls Context.Error for a body that the server refuses
		l := layout{
			before: gin.HandlersChain{func(c *gin.Context) {
				c.Next()
				hasFailed = len(c.Errors) > 0
				outer.run(c)
			}},
			behind: gin.HandlersChain{steps((*gin.Context).Next, inner.run)},
		}
		switch compression {
		case "before":
			l.before = slices.Insert(l.before, 0, compress)
		case "behind":
			l.behind = append(l.behind, compress)
		}
		answerOf := func(router *gin.Engine) wholeAnswer {
			server := httptest.NewServer(router)
			defer server.Close()
			return fetch(t, server, request.method, request.header)
		}

		plain := gin.New()
		plain.Any(path, slices.Concat(l.before, l.behind, gin.HandlersChain{handler.run})...)
		want := answerOf(plain)
		if hasFailed {
			continue
		}
		got := answerOf(newRouter(t, l, handler.run))
		require.Equal(t, want, got, "%v, gzip: %s\nhandler: %s\nthen, behind the guard: %s\nthen, before the guard: %s",
			request, compression, handler.name, inner.name, outer.name)
	}
}
