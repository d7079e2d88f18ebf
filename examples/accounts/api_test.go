package main

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/accounts/internal/dbtest"
	"github.com/palisade-go/palisade/token"
)

// A testService is a service of the column ledger.
type testService struct {
	*service
	store *store
	stop  func() // ends its Run

	mu     sync.Mutex
	loaded map[int]*ledger // the last one of each partition
}

// own runs s until stop is called or the test ends.
func own(t *testing.T, s *service) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = s.own(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// startService starts a service in the first member of cluster.
func startService(t *testing.T, cluster *locktest.Cluster, db *sql.DB, count int) *testService {
	store, err := openStore(t.Context(), db, count)
	require.NoError(t, err)
	s := &testService{store: store, loaded: map[int]*ledger{}}
	s.service = newService(cluster.Node(1).Coordinator(), count, func(ctx context.Context, p int, lease *coordinator.Lease) (accounts, error) {
		l, err := store.load(ctx, lease.Token())
		s.mu.Lock()
		defer s.mu.Unlock()
		s.loaded[p] = l
		return l, err
	})
	s.stop = own(t, s.service)
	return s
}

// startPair starts the owner of a single partition, and a service in a spare that only calls it. It
// returns once the partition has loaded.
func startPair(t *testing.T, db *sql.DB) (owner *testService, other *service) {
	cluster := locktest.New(t, 1)
	owner = startService(t, cluster, db, 1)
	require.Equal(t, balanceOf(0), owner.do(t.Context(), call{Account: "nobody"}))
	return owner, newService(cluster.AddNode().Coordinator(), 1, nil)
}

// ledgerOf returns the ledger with which s serves an account.
func ledgerOf(t *testing.T, s *testService, account string) *ledger {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loaded[partition.New(nil, setName, s.store.count).Of(account)]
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
		{`{"account": "ada", "id": "4", "cent": 1}`, http.StatusBadRequest, "unknown object member"},
		{`{"account": "ada", "id": "4"}`, http.StatusBadRequest, "needs cents"},
		{`{"account": "ada", "id": "4", "cents": null}`, http.StatusBadRequest, "needs cents"},
		{`{"account": "ada", "id": "4", "cents": 1, "cents": 2}`, http.StatusBadRequest, "duplicate"},
		{`{"account": "ada", "id": "4", "cents": 1} {"account": "bob", "id": "4", "cents": 1}`, http.StatusBadRequest, "after top-level value"},
		{`{"account": "ada"}` + "\r\n", http.StatusOK, "450"},
	} {
		response := httptest.NewRecorder()
		receiver := []*service{owner.service, other}[i%2]
		receiver.handler().ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/calls", strings.NewReader(test.body)))
		require.Equal(t, test.status, response.Code, test.body)
		require.Contains(t, response.Body.String(), test.text, test.body)

		current := ledgerOf(t, owner, "ada")
		require.True(t, loaded == nil || loaded == current, "%s made the partition load again", test.body)
		loaded = current
	}
}

// These calls reach the handler, as those of a caller that does not check its input do.
func TestApply_BadInputKeepsPartition(t *testing.T) {
	db, _ := dbtest.New(t)
	owner, other := startPair(t, db)
	loaded := ledgerOf(t, owner, "ada")
	for _, bad := range []call{{"ada", strings.Repeat("1", 250), 1}, {"ada", "1\x00", 1}, {"ada\x00", "1", 1}, {"ada", "1", math.MaxInt64}} {
		_, err := other.apply(t.Context(), bad.Account, bad)
		require.ErrorContains(t, err, " must ")
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	}

	requireBalance(t, 1, loaded, call{"ada", "1", 1})
	requireBalance(t, math.MaxInt64, loaded, call{"ada", "2", math.MaxInt64 - 1})
	tooHigh := answer{http.StatusConflict, errOverflow.Error()}
	require.Equal(t, tooHigh, other.do(t.Context(), call{"ada", "3", 1}))
	require.Equal(t, balanceOf(math.MaxInt64-5), other.do(t.Context(), call{"ada", "4", -5}))
	require.Equal(t, tooHigh, other.do(t.Context(), call{"ada", "3", 1}), "the refusal was not stored")
	require.Same(t, loaded, ledgerOf(t, owner, "ada"))
}

func TestAPI_HidesDatabaseErrors(t *testing.T) {
	db, _ := dbtest.New(t)
	_, other := startPair(t, db)
	_, err := db.Exec(`ALTER TABLE receipt ADD CONSTRAINT secret CHECK (cents <> 13)`)
	require.NoError(t, err)
	failed := other.do(t.Context(), call{Account: "ada", ID: "1", Cents: 13})
	require.Equal(t, http.StatusServiceUnavailable, failed.status)
	require.NotContains(t, failed.text, "secret")
}
