package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
)

// newDatabase returns an empty schema, and its connection string. It needs that of a PostgreSQL
// superuser in PALISADE_POSTGRES, as keywords and values.
func newDatabase(t *testing.T) (db *sql.DB, dsn string) {
	dsn = os.Getenv("PALISADE_POSTGRES")
	if dsn == "" {
		t.Skip("PALISADE_POSTGRES is not set")
	}
	schema := "accounts_" + strings.ToLower(rand.Text())
	dsn += " search_path=" + schema
	db, err := sql.Open("pgx", dsn)
	require.NoError(t, err)
	db.SetMaxOpenConns(maxConnections)
	_, err = db.Exec("CREATE SCHEMA " + schema)
	require.NoError(t, err)
	t.Cleanup(func() {
		defer db.Close()
		_, err := db.Exec("DROP SCHEMA " + schema + " CASCADE")
		require.NoError(t, err)
	})
	return db, dsn
}

// startService starts a service in this process. stop ends its Run.
func startService(t *testing.T, cluster *locktest.Cluster, db *sql.DB, count int) (s *service, stop func()) {
	store, err := openStore(t.Context(), db, count)
	require.NoError(t, err)
	s = newService(cluster.AddClient().Coordinator(), store)
	server := httptest.NewServer(s.handler())
	t.Cleanup(server.Close)

	ctx, cancel := context.WithCancel(t.Context())
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		_ = s.set.Run(ctx, server.Listener.Addr().String(), s.work)
	}()
	stop = func() {
		cancel()
		<-returned
	}
	t.Cleanup(stop)
	return s, stop
}

func TestAPI(t *testing.T) {
	db, _ := newDatabase(t)
	cluster := locktest.New(t, 1)
	owner, _ := startService(t, cluster, db, 1)
	other := newService(cluster.AddClient().Coordinator(), owner.store)

	var loaded *ledger
	for i, test := range []struct {
		body   string
		status int
		text   string
	}{
		{`{"account": "ada", "id": "1", "cents": 250}`, http.StatusOK, "250"},
		{`{"account": "ada", "id": "1", "cents": 250}`, http.StatusOK, "250"},
		{`{"account": "bob", "id": "1", "cents": 7}`, http.StatusOK, "7"},
		{`{"account": "ada", "id": "1", "cents": 9}`, http.StatusUnprocessableEntity, "another amount"},
		{`{"account": "ada", "id": "2", "cents": -300}`, http.StatusConflict, "insufficient funds"},
		{`{"account": "ada", "id": "3", "cents": -200}`, http.StatusOK, "50"},
		{`{"account": "ada", "id": "3", "cents": -200}`, http.StatusOK, "50"},
		{`{"account": "ada"}`, http.StatusOK, "50"},
		{`{"account": "a\u0000"}`, http.StatusBadRequest, "account must match"},
		{`{"account": "ada", "cents": 1}`, http.StatusBadRequest, "id must match"},
		{`{"account": "ada", "id": "4", "cents": 9223372036854775807}`, http.StatusBadRequest, "cents must be"},
		{`{"account": "ada", "id": "4", "cent": 1}`, http.StatusBadRequest, "unknown field"},
	} {
		response := httptest.NewRecorder()
		receiver := []*service{owner, other}[i%2]
		receiver.handler().ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/calls", strings.NewReader(test.body)))
		require.Equal(t, test.status, response.Code, test.body)
		require.Contains(t, response.Body.String(), test.text, test.body)

		current := ledgerOf(t, owner, "ada")
		require.True(t, loaded == nil || loaded == current, "%s made the partition load again", test.body)
		loaded = current
	}
}

// ledgerOf returns the ledger with which s serves an account.
func ledgerOf(t *testing.T, s *service, account string) (found *ledger) {
	require.NoError(t, s.router.DoLocal(t.Context(), account, func(_ context.Context, l *ledger) error {
		found = l
		return nil
	}))
	return found
}

func TestForward_RepeatsOnlyWhatHasNotRun(t *testing.T) {
	s := newService(nil, &store{count: 1})
	deposit := call{Account: "ada", ID: "1", Cents: 1}
	_, err := s.forward(t.Context(), testutil.ReserveAddrs(t, 1)[0], deposit)
	require.ErrorIs(t, err, partition.ErrNotOwner)

	// The owner answers one call, and crashes during the next on the same connection.
	server := httptest.NewUnstartedServer(nil)
	server.Config.Handler = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "ada") {
			_ = server.Listener.Close()
			panic(http.ErrAbortHandler)
		}
	})
	server.Start()
	defer server.Close()
	address := server.Listener.Addr().String()
	_, err = s.forward(t.Context(), address, call{Account: "bob"})
	require.NoError(t, err)
	_, err = s.forward(t.Context(), address, deposit)
	require.Error(t, err)
	require.NotErrorIs(t, err, partition.ErrNotOwner)
}

func readBalances(ctx context.Context, db *sql.DB) (map[string]int64, error) {
	rows, err := db.QueryContext(ctx, `SELECT name, cents FROM account`)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	balances := map[string]int64{}
	for rows.Next() {
		var account string
		var cents int64
		if err := rows.Scan(&account, &cents); err != nil {
			return nil, err
		}
		balances[account] = cents
	}
	return balances, rows.Err()
}
