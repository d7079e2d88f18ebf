package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"sync"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// schema takes a lock, because several processes may create the tables at once.
const schema = `
SELECT pg_advisory_xact_lock(hashtext('accounts schema'));
CREATE TABLE IF NOT EXISTS account (
	name      text PRIMARY KEY,
	partition integer NOT NULL,
	cents     bigint NOT NULL
);
CREATE INDEX IF NOT EXISTS account_partition ON account (partition);
CREATE TABLE IF NOT EXISTS layout (partitions integer NOT NULL);
INSERT INTO layout SELECT %d WHERE NOT EXISTS (SELECT FROM layout)`

var errInsufficientFunds = errors.New("insufficient funds")

// A store is the database that all processes share.
type store struct {
	db    *sql.DB
	guard *sqlfence.Guard[*sql.Tx]
	count int // of partitions
}

func openStore(ctx context.Context, db *sql.DB, count int) (*store, error) {
	if err := sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL); err != nil {
		return nil, err
	}
	if _, err := db.ExecContext(ctx, fmt.Sprintf(schema, count)); err != nil {
		return nil, err
	}
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{})
	return &store{db: db, guard: guard, count: count}, err
}

// A ledger holds the accounts of one partition.
type ledger struct {
	guard     *sqlfence.Guard[*sql.Tx]
	lease     *coordinator.Lease
	partition int

	mu    sync.Mutex // calls for different accounts overlap
	cents map[string]int64
}

// load raises the fence of partition p, and then reads its accounts. In the other order, an earlier
// owner that was paused could write after the read.
func (s *store) load(ctx context.Context, p int, lease *coordinator.Lease) (*ledger, error) {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	if err := s.guard.Accept(ctx, lease); err != nil {
		return nil, err
	}
	var count int
	if err := s.db.QueryRowContext(ctx, `SELECT partitions FROM layout`).Scan(&count); err != nil {
		return nil, err
	}
	if count != s.count {
		return nil, fmt.Errorf("the database has %d partitions, but this program has %d", count, s.count)
	}

	rows, err := s.db.QueryContext(ctx, `SELECT name, cents FROM account WHERE partition = $1`, p)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	l := &ledger{guard: s.guard, lease: lease, partition: p, cents: map[string]int64{}}
	for rows.Next() {
		var account string
		var cents int64
		if err := rows.Scan(&account, &cents); err != nil {
			return nil, err
		}
		l.cents[account] = cents
	}
	return l, rows.Err()
}

func (l *ledger) balance(account string) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cents[account]
}

// apply runs c, and returns the account's balance after it. If c has already run, it returns the
// result of that run.
func (l *ledger) apply(ctx context.Context, c call) (int64, error) {
	next := l.balance(c.Account) + c.Cents
	if c.Cents == 0 {
		return next, nil
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()

	once := token.WithIdempotencyKey(l.lease, c.idempotencyKey())
	once = token.WithFingerprint(once, fmt.Append(nil, c.Cents))
	receipt, err := l.guard.DoConcurrentWithReceipt(ctx, once, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
		// The guard calls this function only if it has no receipt. With an earlier check, the retry
		// of a withdrawal that has emptied the account would be refused.
		if next < 0 {
			return nil, errInsufficientFunds
		}
		_, err := tx.ExecContext(ctx, `INSERT INTO account VALUES ($1, $2, $3) ON CONFLICT (name) DO UPDATE SET cents = $3`,
			c.Account, l.partition, next)
		return fmt.Append(nil, next), err
	})
	switch {
	case errors.Is(err, errInsufficientFunds), errors.Is(err, token.ErrIdempotencyKeyReused):
		return 0, partition.Unchanged(err)
	case err != nil:
		return 0, err // the write may have committed, so the partition loads again
	case receipt.Replayed:
		return strconv.ParseInt(string(receipt.Value), 10, 64)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.cents[c.Account] = next
	return next, nil
}
