package main

import (
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/locktest"
)

func transferBody(id, from, to string, cents any) string {
	return fmt.Sprintf(`{"id": %q, "from": %q, "to": %q, "cents": %v}`, id, from, to, cents)
}

func TestAPI(t *testing.T) {
	t.Chdir(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		s, err := openStore("", true)
		require.NoError(t, err)
		defer s.db.Close()
		require.NoError(t, s.createTables(t.Context()))
		exec := func(statement string, args ...any) {
			_, err := s.db.Exec(statement, args...)
			require.NoError(t, err)
		}
		exec(`INSERT INTO accounts VALUES ('full', $1)`, int64(math.MaxInt64))
		cluster := locktest.New(t, 3)
		c := cluster.Node(1).Coordinator()
		api := newAPI(c, s, func(err error) error { return err })
		check := func(name, body string, status int) {
			t.Helper()
			w := httptest.NewRecorder()
			api.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/transfers", strings.NewReader(body)))
			assert.Equal(t, status, w.Code, "%s: %s", name, w.Body)
			assert.NotContains(t, w.Body.String(), "account/", "%s: the response shows a lock key", name)
		}

		check("transfer", transferBody("1", "ada", "bob", 100), http.StatusOK)
		check("retry", transferBody("1", "ada", "bob", 100), http.StatusOK)
		check("same id, other amount", transferBody("1", "ada", "bob", 200), http.StatusConflict)
		check("same id, other sender", transferBody("1", "eve", "bob", 100), http.StatusConflict)
		check("same id, other direction", transferBody("1", "bob", "ada", 100), http.StatusConflict)
		check("insufficient funds", transferBody("2", "ada", "bob", 9901), http.StatusUnprocessableEntity)
		check("whole balance", transferBody("3", "eve", "ada", 10000), http.StatusOK)
		check("retry after funds arrive", transferBody("2", "ada", "bob", 9901), http.StatusUnprocessableEntity)
		check("balance overflows", transferBody("4", "ada", "full", 1), http.StatusUnprocessableEntity)

		valid := transferBody("5", "ada", "bob", 1)
		check("no id", transferBody("", "ada", "bob", 1), http.StatusBadRequest)
		check("long name", transferBody("5", strings.Repeat("a", 65), "bob", 1), http.StatusBadRequest)
		check("same account", transferBody("5", "ada", "ada", 1), http.StatusBadRequest)
		for _, cents := range []string{"0", "-1", "1.5", "9223372036854775808"} {
			check(cents+" cents", transferBody("5", "ada", "bob", cents), http.StatusBadRequest)
		}
		check("two bodies", valid+valid, http.StatusBadRequest)
		check("unknown sender", transferBody("5", "nobody", "bob", 1), http.StatusNotFound)
		check("unknown recipient", transferBody("5", "ada", "nobody", 1), http.StatusNotFound)
		check("huge body", valid+strings.Repeat(" ", maxBodyBytes), http.StatusRequestEntityTooLarge)

		for _, key := range []string{"account/ada", "account/bob"} {
			lease, err := c.Acquire(t.Context(), key)
			require.NoError(t, err)
			check(key+" is locked", valid, http.StatusServiceUnavailable)
			require.NoError(t, lease.Release(t.Context()))

			exec(`UPDATE palisade_fence SET token = token + (1 << 50) WHERE resource = $1`, key)
			check(key+" has a higher fence", valid, http.StatusServiceUnavailable)
			exec(`UPDATE palisade_fence SET token = token - (1 << 50) WHERE resource = $1`, key)
		}
		cluster.Isolate(1)
		check("no quorum", valid, http.StatusServiceUnavailable)
		cluster.Node(1).Close()
		check("closed", valid, http.StatusServiceUnavailable)

		balances, err := s.balances(t.Context())
		require.NoError(t, err)
		require.Equal(t, map[string]int64{"ada": 19900, "bob": 10100, "eve": 0, "full": math.MaxInt64}, balances)
	})
}

func TestOpenStore_SQLiteNeedsDevelopmentMode(t *testing.T) {
	_, err := openStore("", false)
	require.ErrorContains(t, err, "DATABASE_URL is not set")
}
