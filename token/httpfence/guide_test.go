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
	Writer  http.ResponseWriter
	Request *http.Request
	Errors  []error
	pending func(*ginContext) // nil once it has run, or after Abort
}

func (c *ginContext) Abort() { c.pending = nil }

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
		isRead := c.Request.Method == http.MethodGet || c.Request.Method == http.MethodHead
		if len(c.Errors) > 0 && !isRead {
			c.Writer.Header().Del(httpfence.TokenHeader) // Gin would send 200 for the failed write
		}
	}
	var handler echoHandler
	s.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := &ginContext{Writer: w, Request: r, pending: func(c *ginContext) {
			if c.Request.Method != http.MethodPost {
				c.Errors = append(c.Errors, errors.New("disk full"))
				return
			}
			handler.ServeHTTP(c.Writer, c.Request)
		}}
		fenced(c)
		c.Next() // Gin continues after a middleware has returned
	})

	require.Equal(t, "run 1: POST /documents/7 text", s.do(call{token: 5, body: "text"}).body)
	s.do(call{token: 4}).requireProblem(t, http.StatusPreconditionFailed, "stale-token")
	require.EqualValues(t, 1, handler.runs.Load())
	require.Empty(t, s.do(call{token: 5, method: http.MethodDelete}).header.Get(httpfence.TokenHeader))
	require.Equal(t, "5", s.do(call{token: 5, method: http.MethodGet}).header.Get(httpfence.TokenHeader))
}
