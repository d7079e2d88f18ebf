package drivertest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"sync"
	"time"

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

// Fence protects a transaction that the application manages.
func Example_fence() {
	ctx := context.Background() // use lease.Context() in a real program
	db, closeAll := openExample(ctx)
	defer closeAll()
	if err := sqlfence.Migrate(ctx, db, sqlfence.SQLite); err != nil {
		log.Fatal(err)
	}

	withdraw := func(lease token.Lease) error {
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
	fmt.Println(withdraw(leaseWith(34)))
	fmt.Println(errors.Is(withdraw(leaseWith(33)), token.ErrStale))
	// Output:
	// <nil>
	// true
}

// The guard begins, fences and commits the transaction.
func Example_guard() {
	ctx := context.Background() // use lease.Context() in a real program
	db, closeAll := openExample(ctx)
	defer closeAll()
	if err := sqlfence.Migrate(ctx, db, sqlfence.SQLite); err != nil {
		log.Fatal(err)
	}
	guard, err := sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{})
	if err != nil {
		log.Fatal(err)
	}

	lease := leaseWith(34)
	err = guard.Do(ctx, lease, func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE account SET cents = cents - 100 WHERE id = 'ada'`)
		return err
	})
	fmt.Println(err)
	// Output: <nil>
}

// The guard deduplicates a repeated fee and rejects a stale holder.
func Example_receipt() {
	ctx := context.Background() // use lease.Context() in a real program
	guard, closeAll := openGuard(ctx)
	defer closeAll()

	fee := func(fence token.Token, key token.IdempotencyKey) {
		lease := leaseWith(fence)
		once := token.WithIdempotencyKey(lease, key)
		receipt, err := guard.DoWithReceipt(ctx, once, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			var cents int64
			err := tx.QueryRowContext(ctx, `UPDATE account SET cents = cents - 100 WHERE id = 'ada' RETURNING cents`).Scan(&cents)
			return fmt.Append(nil, cents), err
		})
		fmt.Printf("token %v, %s: balance %s, replayed %v, stale %v\n",
			fence, key, receipt.Value, receipt.Replayed, errors.Is(err, token.ErrStale))
	}
	fee(33, "fee for May")
	fee(34, "fee for May") // the next holder repeats the operation
	fee(34, "fee for June")
	fee(33, "fee for July") // the first holder resumes
	// Output:
	// token 33, fee for May: balance 900, replayed false, stale false
	// token 34, fee for May: balance 900, replayed true, stale false
	// token 34, fee for June: balance 800, replayed false, stale false
	// token 33, fee for July: balance , replayed false, stale true
}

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

// The workers of a leader share its lease. Except on SQLite, their transactions overlap.
func Example_workers() {
	ctx := context.Background() // use lease.Context() in a real program
	guard, closeAll := openGuard(ctx)
	defer closeAll()

	lease := leaseWith(34)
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

	const week = 7 * 24 * time.Hour
	deleted, err := guard.PruneFences(ctx, "order/", week)
	fmt.Println(deleted, err)
	// Output: 0 <nil>
}

// On MySQL, a fence column needs UpdateMySQL.
func Example_fenceColumnMySQL() {
	ctx := context.Background()
	db, err := sql.Open("mysql", "app@tcp(localhost)/shop")
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	set := func(id string, cents int64, fence token.Token) error {
		return sqlfence.UpdateMySQL(ctx, db,
			`UPDATE account SET cents = ?, last_fence = LAST_INSERT_ID(?) WHERE id = ? AND last_fence <= ?`, cents, fence, id, fence)
	}
	fmt.Println(set("ada", 900, 34))
}

// A fence column protects a single row without the guard's tables.
func Example_fenceColumn() {
	ctx := context.Background()
	db, closeAll := openExample(ctx)
	defer closeAll()

	set := func(id string, cents int64, fence token.Token) error {
		return sqlfence.RequireRowsAffected(db.ExecContext(ctx,
			`UPDATE account SET cents = ?2, last_fence = ?3 WHERE id = ?1 AND last_fence <= ?3`, id, cents, fence))
	}
	fmt.Println(set("ada", 900, 34))
	fmt.Println(set("ada", 950, 33))
	fmt.Println(set("eve", 0, 34))
	// Output:
	// <nil>
	// sqlfence: no row written: possible causes are a stale token, a missing row, a repeated write under the same lease, and another condition of the statement
	// sqlfence: no row written: possible causes are a stale token, a missing row, a repeated write under the same lease, and another condition of the statement
}
