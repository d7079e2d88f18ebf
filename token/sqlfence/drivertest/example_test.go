package drivertest

// This file runs the examples of package sqlfence. Each function opens a database, repeats the code
// of one example, and checks the result.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// openExample creates a database with one application table.
func openExample(ctx context.Context) (db *sql.DB, closeAll func()) {
	dir, err := os.MkdirTemp("", "sqlfence")
	if err != nil {
		log.Fatal(err)
	}
	db, err = sql.Open("sqlite", "file:"+filepath.Join(dir, "shop.db")+"?_pragma=busy_timeout(5000)")
	if err != nil {
		log.Fatal(err)
	}
	if _, err := db.ExecContext(ctx, `
		CREATE TABLE account (id TEXT PRIMARY KEY, cents BIGINT NOT NULL, last_fence BIGINT NOT NULL);
		INSERT INTO account VALUES ('ada', 1000, 0)`); err != nil {
		log.Fatal(err)
	}
	return db, func() {
		_ = db.Close()
		_ = os.RemoveAll(dir)
	}
}

// leaseWith stands for a lease on the key account/ada, which Coordinator.Acquire would return.
func leaseWith(t token.Token) token.Lease { return token.Write{Resource: "account/ada", Token: t} }

func openGuard(ctx context.Context) (guard *sqlfence.Guard[*sql.Tx], closeAll func()) {
	db, closeAll := openExample(ctx)
	err := sqlfence.Migrate(ctx, db, sqlfence.SQLite)
	if err == nil {
		guard, err = sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{})
	}
	if err != nil {
		log.Fatal(err)
	}
	return guard, closeAll
}

func Example_fence() {
	ctx := context.Background()
	db, closeAll := openExample(ctx)
	defer closeAll()
	lease := leaseWith(34)

	// Call Migrate once at startup. Use the dialect of your database here and below.
	if err := sqlfence.Migrate(ctx, db, sqlfence.SQLite); err != nil {
		log.Fatal(err)
	}

	withdraw := func(ctx context.Context, lease token.Lease) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := sqlfence.Fence(ctx, tx, sqlfence.SQLite, lease); err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, `UPDATE account SET cents = cents - 100 WHERE id = 'ada'`); err != nil {
			return err
		}
		return tx.Commit()
	}
	err := withdraw(ctx, lease)
	if errors.Is(err, token.ErrStale) {
		fmt.Println("a later holder has written, so stop working under this lease")
		return
	}
	fmt.Println(err)

	fmt.Println(errors.Is(withdraw(ctx, leaseWith(33)), token.ErrStale))
	// Output:
	// <nil>
	// true
}

func Example_guard() {
	ctx := context.Background()
	db, closeAll := openExample(ctx)
	defer closeAll()
	lease := leaseWith(34)

	// Call Migrate and New once at startup, with the dialect of your database.
	if err := sqlfence.Migrate(ctx, db, sqlfence.SQLite); err != nil {
		log.Fatal(err)
	}
	guard, err := sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{})
	if err != nil {
		log.Fatal(err)
	}

	// After a conflict, the function runs again. So it must have no effect outside tx.
	err = guard.Do(ctx, lease, func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE account SET cents = cents - 100 WHERE id = 'ada'`)
		return err
	})
	fmt.Println(err)
	// Output: <nil>
}

func Example_receipt() {
	ctx := context.Background()
	guard, closeAll := openGuard(ctx)
	defer closeAll()
	lease := leaseWith(34)

	charge := func(lease token.Lease, key token.IdempotencyKey) {
		once := token.WithIdempotencyKey(lease, key)
		receipt, err := guard.DoWithReceipt(ctx, once, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			var cents int64
			err := tx.QueryRowContext(ctx, `UPDATE account SET cents = cents - 100 WHERE id = 'ada' RETURNING cents`).Scan(&cents)
			return fmt.Append(nil, cents), err
		})
		if err != nil {
			fmt.Printf("%s: failed, stale %v\n", key, errors.Is(err, token.ErrStale))
			return
		}
		fmt.Printf("%s: balance %s, replayed %v\n", key, receipt.Value, receipt.Replayed)
	}
	charge(lease, "ada's fee for 2026-05")
	charge(lease, "ada's fee for 2026-05") // changes nothing, and gets the same balance

	next := leaseWith(35)
	charge(next, "ada's fee for 2026-05") // the next holder repeats the operation
	charge(next, "ada's fee for 2026-06")
	charge(lease, "ada's fee for 2026-07") // the first holder resumes
	// Output:
	// ada's fee for 2026-05: balance 900, replayed false
	// ada's fee for 2026-05: balance 900, replayed true
	// ada's fee for 2026-05: balance 900, replayed true
	// ada's fee for 2026-06: balance 800, replayed false
	// ada's fee for 2026-07: failed, stale true
}

func Example_workers() {
	ctx := context.Background()
	guard, closeAll := openGuard(ctx)
	defer closeAll()
	lease := leaseWith(34)

	// Here, the lease is the leader's. Every write to these accounts must use the same key.
	var workers sync.WaitGroup
	for _, id := range []string{"bob", "eve"} {
		workers.Go(func() {
			err := guard.DoConcurrent(ctx, lease, func(ctx context.Context, tx *sql.Tx) error {
				_, err := tx.ExecContext(ctx, `UPDATE account SET cents = cents + 1 WHERE id = $1`, id)
				return err
			})
			fmt.Println(err)
		})
	}
	workers.Wait()
	// Output:
	// <nil>
	// <nil>
}

func Example_prune() {
	ctx := context.Background()
	guard, closeAll := openGuard(ctx)
	defer closeAll()

	// The age must be well above the life of any lease under the prefix.
	const week = 7 * 24 * time.Hour
	deleted, err := guard.PruneFences(ctx, "order/", week)
	fmt.Println(deleted, err)
	// Output: 0 <nil>
}

func Example_fenceColumn() {
	ctx := context.Background()
	db, closeAll := openExample(ctx)
	defer closeAll()
	const fence = 34

	// Every statement that writes the row must have the condition on last_fence.
	set := func(id string, cents int64, fence token.Token) error {
		return sqlfence.RequireRowsAffected(db.ExecContext(ctx,
			`UPDATE account SET cents = ?2, last_fence = ?3 WHERE id = ?1 AND last_fence <= ?3`, id, cents, fence))
	}
	err := set("ada", 900, fence)
	if errors.Is(err, sqlfence.ErrNotWritten) {
		fmt.Println("the token is stale, or the account does not exist")
		return
	}
	fmt.Println(err)

	fmt.Println(set("ada", 950, fence-1))
	fmt.Println(set("eve", 0, fence))
	// Output:
	// <nil>
	// sqlfence: no row written: possible causes are a stale token, a missing row, a repeated write under the same lease, and another condition of the statement
	// sqlfence: no row written: possible causes are a stale token, a missing row, a repeated write under the same lease, and another condition of the statement
}

// This example is a test, so that it can be skipped without a server.
func TestExample_FenceColumnMySQL(t *testing.T) {
	ctx := t.Context()
	f := mysqlFixture(t, nil)
	f.exec(t, `CREATE TABLE account (id VARCHAR(64) PRIMARY KEY, cents BIGINT NOT NULL, last_fence BIGINT NOT NULL)`)
	f.exec(t, `INSERT INTO account VALUES ('ada', 1000, 0)`)
	db := f.db
	const fence = 34

	// Every statement that writes the row must have the condition on last_fence.
	set := func(id string, cents int64, fence token.Token) error {
		return sqlfence.UpdateMySQL(ctx, db,
			`UPDATE account SET cents = ?, last_fence = LAST_INSERT_ID(?) WHERE id = ? AND last_fence <= ?`, cents, fence, id, fence)
	}
	if err := set("ada", 900, fence); err != nil {
		log.Print(err) // ErrNotWritten if the token is stale, or the account does not exist
	}

	require.ErrorIs(t, set("ada", 950, fence-1), sqlfence.ErrNotWritten)
	require.EqualValues(t, 900, f.queryInt(t, `SELECT cents FROM account`))
}
