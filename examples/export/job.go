package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"time"

	_ "modernc.org/sqlite" // registers the "sqlite" driver

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

const (
	// resource is both the lock key and the name of the fenced resource. Tokens of
	// different keys are not comparable, so a resource must always use the same key.
	resource = "export"

	pageSize       = 100
	pageDuration   = time.Second // expected upper bound for one page
	commitTimeout  = 30 * time.Second
	commitAttempts = 3
)

const schema = `
CREATE TABLE IF NOT EXISTS orders (
	id    INTEGER PRIMARY KEY AUTOINCREMENT,
	cents INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS pages (
	number INTEGER PRIMARY KEY,
	orders INTEGER NOT NULL,
	cents  INTEGER NOT NULL,
	writes INTEGER NOT NULL DEFAULT 1 -- makes duplicate writes visible
);`

// openDB opens the shared database. With _txlock=immediate, a transaction waits
// for the write lock when it begins. Otherwise it could fail with SQLITE_BUSY when
// it upgrades from reading to writing.
func openDB(dir string) (*sql.DB, error) {
	options := url.Values{
		"_txlock": {"immediate"},
		"_pragma": {"busy_timeout(10000)", "journal_mode(WAL)", "synchronous(FULL)"},
	}
	dsn := url.URL{Scheme: "file", OmitHost: true, Path: filepath.Join(dir, "orders.db"), RawQuery: options.Encode()}
	return sql.Open("sqlite", dsn.String())
}

// migrate creates the job's tables and the guard's. They share a database because
// the guard checks the token in the transaction that writes the page.
func migrate(ctx context.Context, db *sql.DB) error {
	if _, err := db.ExecContext(ctx, schema); err != nil {
		return err
	}
	return sqlfence.Migrate(ctx, db, sqlfence.SQLite)
}

// page summarizes up to pageSize consecutive orders.
type page struct {
	number, orders int
	lastID, cents  int64
}

// idempotencyKey identifies the page and its input, but not the node or attempt.
// The next holder therefore skips unchanged pages and rewrites changed ones.
//
// The last order ID identifies the input because orders are append-only. If rows
// can change, include their versions or a digest.
func (p page) idempotencyKey() token.IdempotencyKey {
	return token.IdempotencyKey(fmt.Sprintf("page-%d/last-order-%d", p.number, p.lastID))
}

// job exports all orders, one page per transaction. It combines three mechanisms:
//
//   - The lease stops the job soon after the lock is lost, which avoids wasted work.
//   - The fencing token rejects writes from a previous holder.
//   - The idempotency key prevents a retry or a later holder from repeating a write.
type job struct {
	db           *sql.DB
	guard        *sqlfence.Guard[*sql.Tx]
	beforeCommit func(page) // lets the demo stall the job
}

// run exports all pages. After an error, committed pages remain and any node can
// run the job again.
func (j *job) run(ctx context.Context, lease *coordinator.Lease) error {
	// Fence out previous holders first, so that they cannot change what this run reads.
	if err := j.guard.Accept(ctx, lease); err != nil {
		return err
	}
	var prev page
	for {
		// Do not start a page if the lease could expire before it is finished.
		if err := lease.EnsureRemaining(ctx, pageDuration); err != nil {
			return err
		}
		// Do slow work outside the transaction. A process that is paused inside a
		// transaction blocks all other writers.
		p, err := j.nextPage(ctx, prev)
		if err != nil || p.orders == 0 {
			return err
		}
		j.beforeCommit(p)
		receipt, err := j.commit(ctx, lease, p)
		if err != nil {
			return fmt.Errorf("commit page %d: %w", p.number, err)
		}
		fmt.Printf("page %d: %d orders, replayed=%t\n", p.number, p.orders, receipt.Replayed)
		if p.orders < pageSize {
			return nil
		}
		prev = p
	}
}

func (j *job) nextPage(ctx context.Context, prev page) (page, error) {
	p := page{number: prev.number + 1}
	err := j.db.QueryRowContext(ctx, `
		SELECT count(*), coalesce(max(id), 0), coalesce(sum(cents), 0)
		FROM (SELECT id, cents FROM orders WHERE id > ? ORDER BY id LIMIT ?)`,
		prev.lastID, pageSize).Scan(&p.orders, &p.lastID, &p.cents)
	return p, err
}

// commit writes a page. If the outcome is unknown, it retries with the same
// idempotency key, and the guard either replays the result or performs the write.
func (j *job) commit(ctx context.Context, lease *coordinator.Lease, p page) (token.Receipt, error) {
	// Canceling a commit could leave its outcome unknown. It is safe to continue
	// after the lease is lost, because the guard checks the token.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
	defer cancel()

	once := token.WithIdempotencyKey(lease, p.idempotencyKey())
	var errs error
	for range commitAttempts {
		receipt, err := j.guard.DoWithReceipt(ctx, once, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			_, err := tx.ExecContext(ctx, `
				INSERT INTO pages (number, orders, cents) VALUES (?, ?, ?)
				ON CONFLICT (number) DO UPDATE
				SET orders = excluded.orders, cents = excluded.cents, writes = writes + 1`,
				p.number, p.orders, p.cents)
			return nil, err
		})
		if err == nil {
			return receipt, nil
		}
		errs = errors.Join(errs, err) // an earlier attempt may have committed
		if !errors.Is(err, token.ErrUnknownOutcome) {
			break
		}
	}
	return token.Receipt{}, errs
}
