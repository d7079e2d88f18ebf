package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token"
)

// schema creates the tables, given the number of partitions. It takes a lock, because several
// processes may run it at once.
const schema = `
SELECT pg_advisory_xact_lock(hashtext('accounts schema'));

CREATE TABLE IF NOT EXISTS account (
	name       text PRIMARY KEY,
	cents      bigint NOT NULL DEFAULT 0,
	generation integer NOT NULL,
	last_fence bigint NOT NULL
);

CREATE TABLE IF NOT EXISTS receipt (
	account text,
	id      text,
	cents   bigint NOT NULL, -- the amount of the call
	balance bigint,          -- after the call, or NULL if it was refused
	PRIMARY KEY (account, id)
);

CREATE TABLE IF NOT EXISTS layout (
	only_row   boolean PRIMARY KEY DEFAULT true CHECK (only_row),
	partitions integer NOT NULL,
	generation integer NOT NULL
);
INSERT INTO layout (partitions, generation) VALUES (%d, 1) ON CONFLICT DO NOTHING`

// A fence identifies one load of a partition. Each account's row has the highest fence that has
// used it, in the columns generation and last_fence.
//
// The token alone would not do. A change of the count moves an account to another partition, and
// the tokens of two partitions cannot be compared. So each change raises the generation, which is
// compared first.
type fence struct {
	generation int
	token      token.Token
}

// staleError reports that the row of an account has a higher fence than f.
func (f fence) staleError(account string) error {
	return fmt.Errorf("%w: account %q has a higher fence than generation %d, token %d; "+
		"if that persists, raise the generation in the table layout", token.ErrStale, account, f.generation, f.token)
}

// A store is the database that all processes share. Each of its reads and writes is one statement.
// No transaction stays open between two, so a process that freezes holds no row locks.
type store struct {
	db    *sql.DB
	count int // of partitions
	connections
}

// openStore checks the database's settings, and creates the tables if they are missing.
func openStore(ctx context.Context, db *sql.DB, count int) (*store, error) {
	// A statement outside a transaction runs at the default level. Above read committed, it can
	// fail with a conflict, and each failed write makes its partition load again.
	var isolation string
	if err := db.QueryRowContext(ctx, `SHOW default_transaction_isolation`).Scan(&isolation); err != nil {
		return nil, err
	}
	if isolation != "read committed" {
		return nil, fmt.Errorf("the database's default isolation level is %s; "+
			"run ALTER ROLE CURRENT_USER SET default_transaction_isolation = 'read committed'", isolation)
	}

	if _, err := db.ExecContext(ctx, fmt.Sprintf(schema, count)); err != nil {
		return nil, fmt.Errorf("create the tables, which needs an empty database at the first start: %w", err)
	}
	return &store{db: db, count: count, connections: limitConnections(db, 0)}, nil
}

// generation returns the current generation. It fails if the database has another count.
func (s *store) generation(ctx context.Context) (int, error) {
	var count, generation int
	if err := s.db.QueryRowContext(ctx, `SELECT partitions, generation FROM layout`).Scan(&count, &generation); err != nil {
		return 0, err
	}
	if count != s.count {
		return 0, fmt.Errorf("%w: the database has %d partitions, but this program has %d",
			partition.ErrCountMismatch, count, s.count)
	}
	return generation, nil
}

// raiseOrCreate raises the fence of an account to f, and returns its balance. It creates the
// account if that is missing.
//
// If an earlier owner's write has locked the row, the statement waits, and returns the balance
// after that write. Any write of that owner that comes later finds the higher fence.
func (s *store) raiseOrCreate(ctx context.Context, f fence, account string) (int64, error) {
	const statement = `
INSERT INTO account (name, generation, last_fence) VALUES ($1, $2, $3)
ON CONFLICT (name) DO UPDATE SET generation = $2, last_fence = $3
WHERE (account.generation, account.last_fence) <= ($2, $3)
RETURNING cents`

	var balance int64
	err := s.db.QueryRowContext(ctx, statement, account, f.generation, f.token).Scan(&balance)
	if errors.Is(err, sql.ErrNoRows) {
		return 0, f.staleError(account)
	}
	return balance, err
}

// raise is like raiseOrCreate, but returns sql.ErrNoRows if the account is missing.
func (s *store) raise(ctx context.Context, f fence, account string) (int64, error) {
	// The result is NULL if the account exists, but the UPDATE has found a higher fence.
	const statement = `
WITH raised AS (
	UPDATE account SET generation = $2, last_fence = $3
	WHERE name = $1 AND (generation, last_fence) <= ($2, $3)
	RETURNING cents
)
SELECT (SELECT cents FROM raised) FROM account WHERE name = $1`

	var balance sql.NullInt64
	if err := s.db.QueryRowContext(ctx, statement, account, f.generation, f.token).Scan(&balance); err != nil {
		return 0, err
	}
	if !balance.Valid {
		return 0, f.staleError(account)
	}
	return balance.Int64, nil
}

// A receipt is the stored outcome of a call.
type receipt struct {
	cents    int64         // the amount of the call
	balance  sql.NullInt64 // after the call, or NULL if it was refused
	replayed bool          // the receipt was already there
}

// write stores the outcome of c, unless c already has a receipt. balance is the new balance, or
// NULL to refuse c. The caller must have raised the account's fence to f, and have computed the
// outcome from the balance before.
//
// The parts of the statement commit together, or not at all:
//
//  1. "earlier" looks for a receipt of c.
//  2. If there is none, "fenced" locks the account's row, checks that it still has the fence f and
//     the balance before, and sets the new one. A refusal keeps the balance, but needs the same
//     lock and checks.
//  3. If "fenced" has matched the row, "saved" inserts the receipt.
//  4. The result is the receipt of step 1 or 3. If there is neither, a check has failed.
//
// The fence stops only other owners. The check of the balance also protects a change that an
// operator has made with SQL, and notices a commit that a failover of the database has lost.
//
// If two copies of the statement run at once, both can miss the receipt in step 1. The second then
// violates the primary key in step 3, which also undoes its step 2.
func (s *store) write(ctx context.Context, f fence, c call, before int64, balance sql.NullInt64) (receipt, error) {
	const statement = `
WITH earlier AS (
	SELECT cents, balance FROM receipt WHERE account = $1 AND id = $4
), fenced AS (
	UPDATE account SET cents = coalesce($6, cents)
	WHERE name = $1 AND generation = $2 AND last_fence = $3 AND cents = $7 AND NOT EXISTS (SELECT FROM earlier)
	RETURNING name
), saved AS (
	INSERT INTO receipt (account, id, cents, balance)
	SELECT name, $4, $5, $6 FROM fenced
	RETURNING cents, balance
)
SELECT cents, balance, true AS replayed FROM earlier
UNION ALL
SELECT cents, balance, false FROM saved`

	var r receipt
	row := s.db.QueryRowContext(ctx, statement, c.Account, f.generation, f.token, c.ID, c.Cents, balance, before)
	err := row.Scan(&r.cents, &r.balance, &r.replayed)
	if errors.Is(err, sql.ErrNoRows) {
		return receipt{}, fmt.Errorf("%w: account %q has another fence or balance than in memory", token.ErrStale, c.Account)
	}
	return r, err
}
