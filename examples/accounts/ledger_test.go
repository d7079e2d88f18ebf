package main

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/examples/accounts/internal/dbtest"
	"github.com/palisade-go/palisade/token"
)

// newLedgers returns a function that loads the same partition with a higher token each time.
func newLedgers(t *testing.T) (db *sql.DB, load func() *ledger) {
	db, _ = dbtest.New(t)
	s, err := openStore(t.Context(), db, 1)
	require.NoError(t, err)
	var latest token.Token
	return db, func() *ledger {
		latest++
		l, err := s.load(t.Context(), latest)
		require.NoError(t, err)
		return l
	}
}

func requireBalance(t *testing.T, want int64, l *ledger, c call) {
	t.Helper()
	balance, err := l.apply(t.Context(), c)
	require.NoError(t, err)
	require.Equal(t, want, balance)
}

func TestApply_FirstCallRaisesFence(t *testing.T) {
	_, load := newLedgers(t)
	for account, first := range map[string]call{"read": {}, "deposit": {ID: "first", Cents: 3}} {
		first.Account = account
		old := load()
		requireBalance(t, 5, old, call{account, "1", 5})

		// Until the new owner has used the account, the old one can write it.
		next := load()
		requireBalance(t, 7, old, call{account, "2", 2})
		requireBalance(t, 7+first.Cents, next, first)

		// The old owner is rejected, whether or not it has the balance in memory.
		for _, late := range []call{{account, "3", 1}, {account, "4", -100}} {
			_, err := old.apply(t.Context(), late)
			require.ErrorIs(t, err, token.ErrStale)
		}
		old.balances.Purge()
		for _, late := range []call{{account, "5", 1}, {Account: account}} {
			_, err := old.apply(t.Context(), late)
			require.ErrorIs(t, err, token.ErrStale)
		}
		requireBalance(t, 8+first.Cents, next, call{account, "4", 1})
	}
}

func TestApply_ReadOfMissingAccount(t *testing.T) {
	db, load := newLedgers(t)
	old := load()
	next := load()
	requireBalance(t, 0, next, call{Account: "ada"})
	require.Zero(t, queryInt(t, db, `SELECT count(*) FROM account`))

	// No fence stops the old owner, so the new one must not have kept the balance.
	requireBalance(t, 5, old, call{"ada", "1", 5})
	requireBalance(t, 5, next, call{Account: "ada"})
	requireBalance(t, 6, next, call{"ada", "2", 1})
}

func TestApply_MemoryIsBounded(t *testing.T) {
	_, load := newLedgers(t)
	l := load()
	requireBalance(t, 5, l, call{"idle", "1", 5})
	requireBalance(t, 7, l, call{"busy", "1", 7})
	for i := range maxCachedAccounts {
		l.balances.Add(fmt.Sprint(i), 0)
		requireBalance(t, 7, l, call{Account: "busy"})
	}
	require.Equal(t, maxCachedAccounts, l.balances.Len())
	require.True(t, l.balances.Contains("busy"))
	require.False(t, l.balances.Contains("idle"))
	requireBalance(t, 6, l, call{"idle", "2", 1})
}

// An interceptedConn passes each statement to intercept, and drops it if that returns true.
type interceptedConn struct {
	net.Conn
	intercept func(statement string) bool
}

func (c interceptedConn) Write(message []byte) (int, error) {
	const headerBytes = 5 // the type Q, and the length
	if message[0] == 'Q' && c.intercept(string(bytes.TrimRight(message[headerBytes:], "\x00"))) {
		return len(message), nil
	}
	return c.Conn.Write(message)
}

// openIntercepted returns a pool whose statements pass through intercept. It uses the simple
// protocol, in which a statement contains its arguments, so that a test can send it later.
func openIntercepted(t *testing.T, dsn string, intercept func(statement string) bool) *sql.DB {
	config, err := pgx.ParseConfig(dsn + " sslmode=disable default_query_exec_mode=simple_protocol")
	require.NoError(t, err)
	dial := config.DialFunc
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		return interceptedConn{conn, intercept}, err
	}
	db := stdlib.OpenDB(*config)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func TestApply_NumberOfStatements(t *testing.T) {
	_, dsn := dbtest.New(t)
	var statements atomic.Int64
	s, _ := startPair(t, openIntercepted(t, dsn, func(statement string) bool {
		if strings.Contains(statement, "'ada'") || strings.HasPrefix(strings.ToUpper(statement), "BEGIN") {
			statements.Add(1)
		}
		return false
	}))
	for _, step := range []struct {
		call       call
		statements int64
	}{
		{call{"ada", "1", 5}, 2},
		{call{"ada", "2", 5}, 1},
		{call{"ada", "3", -100}, 1},
		{call{Account: "ada"}, 0},
		{call{"ada", "2", 5}, 1},
		{call{Account: "ada"}, 1},
		{call{Account: "ada"}, 0},
	} {
		s.do(t.Context(), step.call)
		require.Equal(t, step.statements, statements.Swap(0), step.call)
	}
}

// The network holds back a write until it has timed out. It then arrives before or after its
// account's next call.
func TestApply_WriteArrivesAfterTimeout(t *testing.T) {
	t.Parallel()
	for _, arrival := range []string{"before", "after"} {
		t.Run(arrival, func(t *testing.T) {
			t.Parallel()
			db, dsn := dbtest.New(t)
			var delayed atomic.Pointer[string]
			s, _ := startPair(t, openIntercepted(t, dsn, func(statement string) bool {
				return strings.Contains(statement, "'slow'") && delayed.CompareAndSwap(nil, &statement)
			}))
			arrive := func() {
				_, err := db.Exec(*delayed.Load())
				require.NoError(t, err)
			}
			slow := call{"ada", "slow", 10}
			require.Equal(t, balanceOf(100), s.do(t.Context(), call{"ada", "1", 100}))
			require.Equal(t, http.StatusServiceUnavailable, s.do(t.Context(), slow).status)

			if arrival == "before" {
				arrive()
				require.Equal(t, balanceOf(110), s.do(t.Context(), call{Account: "ada"}))
			} else {
				require.Equal(t, balanceOf(100), s.do(t.Context(), call{Account: "ada"}))
				arrive()
				require.EqualValues(t, 100, queryInt(t, db, `SELECT cents FROM account`))
			}
			require.Equal(t, balanceOf(110), s.do(t.Context(), slow))
			require.Equal(t, balanceOf(111), s.do(t.Context(), call{"ada", "2", 1}))
			require.EqualValues(t, 111, queryInt(t, db, `SELECT cents FROM account`))
		})
	}
}

// A write commits, but its answer is lost. A driver or a proxy then sends it again.
func TestApply_DriverRepeatsWrite(t *testing.T) {
	db, dsn := dbtest.New(t)
	var repeated atomic.Int64
	s, _ := startPair(t, openIntercepted(t, dsn, func(statement string) bool {
		if strings.Contains(statement, "'cut'") {
			repeated.Add(1)
			_, err := db.Exec(statement) // the first copy
			assert.NoError(t, err)
		}
		return false
	}))
	require.Equal(t, balanceOf(100), s.do(t.Context(), call{"ada", "1", 100}))
	require.Equal(t, balanceOf(110), s.do(t.Context(), call{"ada", "cut", 10}))
	require.EqualValues(t, 1, repeated.Load())
	require.Equal(t, balanceOf(111), s.do(t.Context(), call{"ada", "2", 1}))
}

func TestApply_OverloadedDatabase(t *testing.T) {
	t.Parallel()
	db, _ := dbtest.New(t)
	s, _ := startPair(t, db)
	require.Equal(t, balanceOf(5), s.do(t.Context(), call{"ada", "1", 5}))
	loaded := ledgerOf(t, s, "ada")

	for range maxConnections {
		require.NoError(t, s.store.reserve(t.Context()))
	}
	require.Equal(t, http.StatusServiceUnavailable, s.do(t.Context(), call{"ada", "2", 1}).status)
	require.Equal(t, balanceOf(5), s.do(t.Context(), call{Account: "ada"}))
	require.Same(t, loaded, ledgerOf(t, s, "ada"), "the partition has loaded again")

	s.store.release()
	require.Equal(t, balanceOf(6), s.do(t.Context(), call{"ada", "2", 1}))
}

// The test follows the README's repair, without a restart.
func TestApply_FenceIsTooHigh(t *testing.T) {
	db, _ := dbtest.New(t)
	s, _ := startPair(t, db)
	_, err := db.Exec(`INSERT INTO account VALUES ('ada', 5, 7, $1)`, token.Max)
	require.NoError(t, err)
	deposit := call{"ada", "1", 1}
	_, err = ledgerOf(t, s, "ada").apply(t.Context(), deposit)
	require.ErrorContains(t, err, `account "ada" has a higher fence`)

	_, err = db.Exec(`UPDATE layout SET generation = greatest(generation, (SELECT max(generation) FROM account)) + 1`)
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, s.do(t.Context(), deposit).status)
	require.Equal(t, balanceOf(6), s.do(t.Context(), deposit))
}
