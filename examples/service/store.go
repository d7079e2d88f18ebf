package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the "pgx" driver
	_ "modernc.org/sqlite"             // registers the "sqlite" driver

	"github.com/palisade-go/palisade/token/sqlfence"
)

const (
	sqliteURL      = "file:ledger.db?_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)"
	maxConnections = 10
	retryInterval  = time.Second
)

// schema is a format, whose argument is the type of a column that numbers the rows.
const schema = `
CREATE TABLE IF NOT EXISTS accounts (
	name  text PRIMARY KEY,
	cents bigint NOT NULL
);
CREATE TABLE IF NOT EXISTS ledger (
	id         %s PRIMARY KEY,
	account    text NOT NULL,
	cents      bigint NOT NULL,
	writer     text NOT NULL,
	token      bigint NOT NULL,
	written_at timestamptz NOT NULL DEFAULT CURRENT_TIMESTAMP
);
INSERT INTO accounts VALUES ('ada', 10000), ('bob', 10000), ('eve', 10000) ON CONFLICT DO NOTHING`

var errNoAccount = errors.New("no such account")

// A store is the database that all processes share.
type store struct {
	db        *sql.DB
	dialect   sqlfence.Dialect
	guard     *sqlfence.Guard[*sql.Tx]
	hasTables atomic.Bool
}

// openStore does not connect, because a member must run, and vote, while the database is down.
func openStore(url string, development bool) (*store, error) {
	driver := "pgx"
	dialect := sqlfence.PostgreSQL
	if url == "" {
		// In a cluster, each process would have its own SQLite file, and so its own balances.
		if !development {
			return nil, errors.New("DATABASE_URL is not set; want a value such as postgres://user:password@host/database?lock_timeout=10s, " +
				"or PALISADE_DEVELOPMENT=true for a single process on SQLite")
		}
		driver = "sqlite"
		dialect = sqlfence.SQLite
		url = sqliteURL
	}
	db, err := sql.Open(driver, url)
	if err != nil {
		return nil, fmt.Errorf("DATABASE_URL: %w", err)
	}
	db.SetMaxOpenConns(maxConnections)
	db.SetMaxIdleConns(maxConnections)
	guard, err := sqlfence.New(db, dialect, sqlfence.Config{})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &store{db: db, dialect: dialect, guard: guard}, nil
}

// ready stops the rollout of a release that cannot use the database, such as one with a wrong
// password. A later outage of the database does not make it fail.
func (s *store) ready(context.Context) error {
	if !s.hasTables.Load() {
		return errors.New("waiting for the database; see the log")
	}
	return nil
}

// waitForTables tries to create the tables until it succeeds or ctx is done. If several processes
// create them at once, an attempt can fail even though the database is healthy.
func (s *store) waitForTables(ctx context.Context) error {
	for {
		err := s.createTables(ctx)
		if err == nil {
			s.hasTables.Store(true)
			return nil
		}
		slog.Error("cannot prepare the database; retrying", "err", err)
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (s *store) createTables(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	if err := sqlfence.Migrate(ctx, s.db, s.dialect); err != nil {
		return err
	}
	idType := "bigint GENERATED ALWAYS AS IDENTITY"
	if s.dialect == sqlfence.SQLite {
		idType = "integer"
	}
	_, err := s.db.ExecContext(ctx, fmt.Sprintf(schema, idType))
	return err
}

// balances returns the cents in each account. It needs no lock, because one statement sees either
// all of a transfer or none of it.
func (s *store) balances(ctx context.Context) (map[string]int64, error) {
	rows, err := s.db.QueryContext(ctx, `SELECT name, cents FROM accounts`)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	balances := make(map[string]int64)
	for rows.Next() {
		var account string
		var cents int64
		if err := rows.Scan(&account, &cents); err != nil {
			return nil, err
		}
		balances[account] = cents
	}
	return balances, rows.Err()
}

func readBalance(ctx context.Context, tx *sql.Tx, account string) (cents int64, err error) {
	err = tx.QueryRowContext(ctx, `SELECT cents FROM accounts WHERE name = $1`, account).Scan(&cents)
	if errors.Is(err, sql.ErrNoRows) {
		return 0, fmt.Errorf("%w: %q", errNoAccount, account)
	}
	return cents, err
}

func writeBalance(ctx context.Context, tx *sql.Tx, account string, cents int64) error {
	_, err := tx.ExecContext(ctx, `UPDATE accounts SET cents = $1 WHERE name = $2`, cents, account)
	return err
}
