package httpfence_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

// This test follows "Pruning" in docs/fencing/http.md.
func TestPruneFences_OldLeaderCreatesResources(t *testing.T) {
	const week = 7 * 24 * time.Hour
	synctest.Test(t, func(t *testing.T) {
		byDocument, err := httpfence.ByPath("/documents/")
		require.NoError(t, err)
		byCollection, err := httpfence.ByPath("/")
		require.NoError(t, err)
		resource := func(r *http.Request) (string, error) {
			if strings.HasPrefix(r.URL.Path, "/reports/") {
				return byCollection(r)
			}
			return byDocument(r)
		}
		guard, err := httpfence.New(&httpfence.MemoryStore{}, httpfence.Config{Resource: resource})
		require.NoError(t, err)
		send := func(method, path string, n token.Token) error {
			r := httptest.NewRequest(method, path, nil)
			r.Header.Set(httpfence.TokenHeader, n.String())
			w := httptest.NewRecorder()
			guard.Wrap(http.NotFoundHandler()).ServeHTTP(w, r)
			return httpfence.Error(w.Result())
		}
		newToken := func() token.Token {
			time.Sleep(time.Second)
			return token.At(time.Now())
		}

		time.Sleep(time.Until(time.Date(2026, time.June, 1, 0, 0, 0, 0, time.UTC)))
		leader := newToken()
		standby := newToken()
		require.NoError(t, send(http.MethodGet, "/reports/", leader))
		for _, name := range []string{"june", "july"} {
			require.NoError(t, send(http.MethodPut, "/documents/"+name, newToken()))
			time.Sleep(4 * week)
			deleted, err := guard.PruneFences(t.Context(), "/documents/", week)
			require.NoError(t, err)
			require.NoError(t, send(http.MethodPut, "/reports/"+name, leader))
			require.EqualValues(t, 1, deleted)
		}
		require.ErrorIs(t, send(http.MethodPut, "/documents/new", leader), token.ErrStale)
		require.NoError(t, send(http.MethodPut, "/documents/new", newToken()))

		require.NoError(t, send(http.MethodPut, "/reports/august", standby))
		require.ErrorIs(t, send(http.MethodPut, "/reports/september", leader), token.ErrStale)
	})
}

// ginContext imitates gin.Context with one handler after the middleware.
type ginContext struct {
	Writer  *deferredStatus
	Request *http.Request
	Errors  []error
	pending func(*ginContext) // nil once it has run, or after Abort
}

func (c *ginContext) Abort() { c.pending = nil }

func (c *ginContext) Status(status int) { c.Writer.WriteHeader(status) }

func (c *ginContext) Next() {
	if handler := c.pending; handler != nil {
		c.pending = nil
		handler(c)
	}
}

// This test follows "Routers" in docs/fencing/http.md.
func TestWrap_InsideGin(t *testing.T) {
	s := newService(t, httpfence.Config{})
	guard := s.guard
	fenced := func(c *ginContext) {
		guard.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			c.Request = r
			c.Next()
		})).ServeHTTP(c.Writer, c.Request)
		c.Abort() // otherwise Gin runs the handler after a 412
		unanswered := !c.Writer.Written() && c.Writer.Status() == http.StatusOK
		if len(c.Errors) > 0 && unanswered {
			c.Status(http.StatusInternalServerError) // Gin would send 200 for the failure
		}
	}
	var runs int
	handler := func(c *ginContext) {
		runs++
		query := c.Request.URL.Query()
		if query.Has("error") {
			c.Errors = append(c.Errors, errors.New("a fault"))
		}
		if query.Has("missing") {
			c.Status(http.StatusNotFound)
		}
	}
	s.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		writer := &deferredStatus{ResponseWriter: w, status: http.StatusOK}
		c := &ginContext{Writer: writer, Request: r, pending: handler}
		fenced(c)
		c.Next() // Gin continues after a middleware has returned
		writer.Flush()
	})

	for query, want := range map[string]int{
		"":              http.StatusOK,
		"error":         http.StatusInternalServerError,
		"error&missing": http.StatusNotFound,
	} {
		for _, method := range []string{http.MethodGet, http.MethodPut} {
			r := s.do(call{token: 5, method: method, path: "/documents/7?" + query})
			require.Equal(t, want, r.status, "%s with query %q", method, query)
			require.Equal(t, "5", r.header.Get(httpfence.TokenHeader))
		}
	}

	runs = 0
	s.do(call{token: 4}).requireProblem(t, http.StatusPreconditionFailed, "stale-token")
	require.Zero(t, runs)
}
