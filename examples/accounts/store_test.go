package main

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/examples/accounts/internal/dbtest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// queryInt returns the result of a query that selects one number.
func queryInt(t *testing.T, db *sql.DB, query string) (n int64) {
	require.NoError(t, db.QueryRow(query).Scan(&n))
	return n
}

func TestOpenStore_NeedsReadCommitted(t *testing.T) {
	_, dsn := dbtest.New(t)
	for _, level := range []string{"repeatable read", "serializable"} {
		db, err := sql.Open("pgx", dsn+" default_transaction_isolation='"+level+"'")
		require.NoError(t, err)
		_, err = openStore(t.Context(), db, 1)
		require.ErrorContains(t, err, "is "+level+"; run ALTER ROLE")
		require.NoError(t, db.Close())
	}
}

func TestOpenStore_LayoutHasOneRow(t *testing.T) {
	db, _ := dbtest.New(t)
	for _, count := range []int{8, 16} {
		_, err := openStore(t.Context(), db, count)
		require.NoError(t, err)
	}
	require.EqualValues(t, 8, queryInt(t, db, `SELECT sum(partitions) FROM layout`))
	for _, onlyRow := range []bool{true, false} {
		_, err := db.Exec(`INSERT INTO layout VALUES ($1, 16, 2)`, onlyRow)
		require.ErrorContains(t, err, "violates")
	}
}

func TestOpenStore_OtherTables(t *testing.T) {
	db, _ := dbtest.New(t)
	_, err := db.Exec(`CREATE TABLE layout (partitions integer NOT NULL)`)
	require.NoError(t, err)
	_, err = openStore(t.Context(), db, 1)
	require.ErrorContains(t, err, "needs an empty database")
}

// A write is committing when the next owner raises the fence.
func TestRaise_WaitsForWrite(t *testing.T) {
	db, _ := dbtest.New(t)
	s, err := openStore(t.Context(), db, 1)
	require.NoError(t, err)
	_, err = s.raiseOrCreate(t.Context(), fence{1, 1}, "ada")
	require.NoError(t, err)

	for i, raise := range []func(context.Context, fence, string) (int64, error){s.raise, s.raiseOrCreate} {
		tx, err := db.Begin()
		require.NoError(t, err)
		defer func() { _ = tx.Rollback() }()
		var written, writer int64
		require.NoError(t, tx.QueryRow(`UPDATE account SET cents = cents + 5 RETURNING cents, pg_backend_pid()`).Scan(&written, &writer))

		read := make(chan int64, 1)
		go func() {
			balance, err := raise(t.Context(), fence{2 + i, 1}, "ada")
			assert.NoError(t, err)
			read <- balance
		}()
		waiters := fmt.Sprintf(`SELECT count(*) FROM pg_stat_activity WHERE %d = ANY (pg_blocking_pids(pid))`, writer)
		testutil.Poll(t, "the raise to wait", func() bool { return len(read) > 0 || queryInt(t, db, waiters) > 0 })
		require.NoError(t, tx.Commit())
		require.Equal(t, written, <-read)
	}
}
