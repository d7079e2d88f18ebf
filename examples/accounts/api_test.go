package main

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/accounts/internal/dbtest"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/testutil"
)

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

// startPair starts the owner of a single partition, and a service that only forwards to it. It
// returns once the partition has loaded.
func startPair(t *testing.T, db *sql.DB) (owner, other *service) {
	cluster := locktest.New(t, 1)
	owner, _ = startService(t, cluster, db, 1)
	require.Equal(t, balanceOf(0), owner.do(t.Context(), call{Account: "nobody"}))
	return owner, newService(cluster.AddClient().Coordinator(), owner.store)
}

// balanceOf returns the answer to a call that succeeds.
func balanceOf(cents int64) answer { return answer{http.StatusOK, fmt.Sprint(cents)} }

func TestAPI(t *testing.T) {
	db, _ := dbtest.New(t)
	owner, other := startPair(t, db)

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
		// A refusal stands, although the account has enough by now.
		{`{"account": "ada", "id": "5", "cents": 400}`, http.StatusOK, "450"},
		{`{"account": "ada", "id": "2", "cents": -300}`, http.StatusConflict, "insufficient funds"},
		{`{"account": "ada"}`, http.StatusOK, "450"},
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

func TestForward_ServerOutlastsUnusedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const address = "owner:8000"
		const margin = time.Second
		network := memnet.New(1)
		listener, err := network.Host(address).Listen(t.Context(), "")
		require.NoError(t, err)
		s := newService(nil, &store{count: 1})
		server := s.newServer()
		defer server.Close()
		go func() { _ = server.Serve(listener) }() // returns at Close
		conn, err := network.Host("sender").Dial(t.Context(), address)
		require.NoError(t, err)
		defer conn.Close()

		inPool := s.client.Transport.(*http.Transport).IdleConnTimeout
		require.NoError(t, conn.SetReadDeadline(time.Now().Add(inPool+margin)))
		_, err = conn.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded, "the server has closed a connection that forward may still use")
	})
}

func TestForward_FailureIsNot503(t *testing.T) {
	db, _ := dbtest.New(t)
	owner, other := startPair(t, db)
	_, err := db.Exec(`ALTER TABLE receipt ADD CHECK (cents <> 13)`)
	require.NoError(t, err)

	failing := call{Account: "ada", ID: "1", Cents: 13}
	require.Equal(t, http.StatusInternalServerError, owner.doForwarded(t.Context(), failing).status)
	require.Equal(t, http.StatusServiceUnavailable, other.do(t.Context(), failing).status, "the client must learn to retry")
}

func TestDo_OverloadedAccount(t *testing.T) {
	t.Parallel()
	db, _ := dbtest.New(t)
	owner, other := startPair(t, db)

	// While this call has the account's turn, a local and a forwarded deposit wait for it.
	err := owner.router.DoLocal(t.Context(), "ada", func(context.Context, *ledger) error {
		start := time.Now()
		answers := make(chan answer)
		for i, s := range []*service{owner, other} {
			go func() { answers <- s.do(t.Context(), call{Account: "ada", ID: fmt.Sprint(i), Cents: 1}) }()
		}
		assert.Equal(t, http.StatusServiceUnavailable, (<-answers).status)
		assert.Equal(t, http.StatusServiceUnavailable, (<-answers).status)
		assert.Less(t, time.Since(start), routeTimeout-connectionTimeout-databaseTimeout,
			"a call that started so late might not be answered")
		return nil
	})
	require.NoError(t, err)
	require.Equal(t, balanceOf(0), other.do(t.Context(), call{Account: "ada"}))
}

func TestRun_RefusesUnreachableAddress(t *testing.T) {
	for _, address := range []string{":8000", "0.0.0.0:8000", "[::]:8000", "[::ffff:0.0.0.0]:8000", "127.0.0.1:0", "[127.0.0.1]:8000", "127.0.0.1:"} {
		t.Setenv("API_ADDR", address)
		require.ErrorContains(t, run(t.Context()), "API_ADDR: the other processes cannot reach", address)
	}
}
