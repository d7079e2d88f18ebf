package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const writeInterval = time.Second

// writeTimeout is replaced by the test.
var writeTimeout = 10 * time.Second

const (
	ledgerSchema = `CREATE TABLE IF NOT EXISTS ledger (
		id         bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
		writer     text NOT NULL,
		token      bigint NOT NULL,
		written_at timestamptz NOT NULL DEFAULT now());`
	insertRow = `INSERT INTO ledger (writer, token) VALUES ($1, $2)`
)

// A ledger does the leader's work, which here is to add a row to a table every second.
type ledger struct {
	writer string // identifies this process
	pool   *pgxpool.Pool
	schema string // SQL to run before the first write; empty once it has run

	reached atomic.Bool // the database has answered at least once
}

// ready stops the rollout of a release that cannot reach the database, such as one with a wrong
// password. A later outage of the database does not make it fail.
func (l *ledger) ready(ctx context.Context) error {
	if l.reached.Load() {
		return nil
	}
	if err := l.pool.Ping(ctx); err != nil {
		slog.Error("cannot reach the database", "err", err)
		return errors.New("waiting for the database; see the log")
	}
	l.reached.Store(true)
	return nil
}

// A fenceFunc fails if a later leader has written. Otherwise it excludes other writers until tx
// ends.
type fenceFunc func(ctx context.Context, tx pgx.Tx) error

// run writes rows until ctx is done, which means that the term has ended or the process is
// stopping.
func (l *ledger) run(ctx context.Context, term int64, fence fenceFunc) error {
	slog.Info("started leading", "writer", l.writer, "token", term)
	defer slog.Info("stopped leading", "writer", l.writer, "token", term)
	for ctx.Err() == nil {
		// A write that has begun may finish, so that a signal does not discard it. That is safe
		// after the term has ended too, because of the fence.
		if err := l.write(context.WithoutCancel(ctx), term, fence); err != nil {
			slog.Error("write failed", "err", err)
		}
		select {
		case <-time.After(writeInterval):
		case <-ctx.Done():
		}
	}
	return nil
}

// write adds one row in a fenced transaction.
func (l *ledger) write(ctx context.Context, term int64, fence fenceFunc) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if l.schema != "" {
		if _, err := l.pool.Exec(ctx, l.schema); err != nil {
			return fmt.Errorf("create tables: %w", err)
		}
		l.schema = ""
	}
	return pgx.BeginFunc(ctx, l.pool, func(tx pgx.Tx) error {
		if err := fence(ctx, tx); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, insertRow, l.writer, term)
		return err
	})
}
