package httpfence_test

import (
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
