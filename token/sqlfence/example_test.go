package sqlfence_test

// This module has no database driver, so these examples are only compiled. The same code runs
// against a database in drivertest/example_test.go; see TestExamples_OfSQLFenceRunInDrivertest.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"sync"
	"time"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// These come from your program.
var (
	db    *sql.DB                  // from sql.Open, with the driver of your database
	guard *sqlfence.Guard[*sql.Tx] // from sqlfence.New
	lease token.Lease              // on the key account/ada, from Coordinator.Acquire or Do
	fence token.Token              // the result of the lease's Token method
	ctx   context.Context          // the result of the lease's Context method
)

// Fence protects a transaction that the application manages.
func ExampleFence() {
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
}

// The guard begins, fences and commits the transaction.
func ExampleGuard_Do() {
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
}

// The guard charges each fee once, even if this holder or a later one repeats the call. The
// statement is for PostgreSQL and SQLite.
func ExampleGuard_DoWithReceipt() {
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
}

// The workers of a leader share its lease. Except on SQLite, their transactions overlap. The
// statement is for PostgreSQL and SQLite.
func ExampleGuard_DoConcurrent() {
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
}

// A program that keeps using new keys, such as order/17, prunes their fences periodically.
func ExampleGuard_PruneFences() {
	// The age must be well above the life of any lease under the prefix.
	const week = 7 * 24 * time.Hour
	deleted, err := guard.PruneFences(ctx, "order/", week)
	fmt.Println(deleted, err)
}

// A fence column protects a single row without the guard's tables. The statement is for SQLite. On
// PostgreSQL, write $1 for ?1, and so on.
func ExampleRequireRowsAffected() {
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
}

// On MySQL, a fence column needs UpdateMySQL.
func ExampleUpdateMySQL() {
	// Every statement that writes the row must have the condition on last_fence.
	set := func(id string, cents int64, fence token.Token) error {
		return sqlfence.UpdateMySQL(ctx, db,
			`UPDATE account SET cents = ?, last_fence = LAST_INSERT_ID(?) WHERE id = ? AND last_fence <= ?`, cents, fence, id, fence)
	}
	if err := set("ada", 900, fence); err != nil {
		log.Print(err) // ErrNotWritten if the token is stale, or the account does not exist
	}
}
