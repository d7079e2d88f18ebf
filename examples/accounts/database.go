package main

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/accounts/guarded"
)

// These are the values of LEDGER.
const (
	columnLedger = "column"
	guardLedger  = "guard"
)

// openLedger prepares the database for the named ledger, and returns the function that loads its
// partitions.
func openLedger(ctx context.Context, db *sql.DB, name string, count int) (loadFunc, error) {
	if name != columnLedger && name != guardLedger {
		return nil, fmt.Errorf("LEDGER is %q; want %s or %s", name, columnLedger, guardLedger)
	}
	stored, err := storedLedger(ctx, db)
	if err != nil {
		return nil, err
	}
	// The two ledgers cannot see each other's fences or receipts.
	if stored != "" && stored != name {
		return nil, fmt.Errorf("the database has the tables of the ledger %q; set LEDGER=%[1]s, or use an empty database", stored)
	}
	if name == guardLedger {
		return openGuarded(ctx, db, count)
	}

	s, err := openStore(ctx, db, count)
	if err != nil {
		return nil, err
	}
	return s.loadAccounts, nil
}

// storedLedger returns the name of the ledger whose tables the database has, or "" if it has none.
func storedLedger(ctx context.Context, db *sql.DB) (string, error) {
	const query = `
SELECT to_regclass('layout') IS NOT NULL,
	EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('layout') AND attname = 'generation')`

	var hasLayout, hasGeneration bool
	err := db.QueryRowContext(ctx, query).Scan(&hasLayout, &hasGeneration)
	switch {
	case err != nil || !hasLayout:
		return "", err
	case hasGeneration:
		return columnLedger, nil
	}
	return guardLedger, nil
}

func openGuarded(ctx context.Context, db *sql.DB, count int) (loadFunc, error) {
	s, err := guarded.Open(ctx, db, count)
	if err != nil {
		return nil, err
	}
	pool := limitConnections(db, guarded.MaxLoads)
	return func(ctx context.Context, p int, lease *coordinator.Lease) (accounts, error) {
		l, err := s.Load(ctx, p, lease)
		return guardedAccounts{l, pool}, err
	}, nil
}

// guardedAccounts adapts a ledger of package guarded.
type guardedAccounts struct {
	ledger *guarded.Ledger
	connections
}

func (a guardedAccounts) apply(ctx context.Context, c call) (int64, error) {
	if c.isRead() {
		return a.ledger.Balance(c.Account), nil
	}
	if err := a.reserveForCall(ctx); err != nil {
		return 0, err
	}
	defer a.release()
	return a.ledger.Add(ctx, c.Account, c.ID, c.Cents)
}

// connections has an element for each reserved connection of a pool.
type connections chan struct{}

// limitConnections sizes the pool of db for maxConnections reserved connections, and for the given
// number of others.
func limitConnections(db *sql.DB, others int) connections {
	db.SetMaxOpenConns(maxConnections + others)
	db.SetMaxIdleConns(maxConnections + others)
	return make(connections, maxConnections)
}

// reserve blocks until a connection of the pool is free, or ctx is done. The caller may then use
// one connection, until it calls release.
//
// A statement would also wait in the pool itself. But if it timed out there, its error would not
// show that it was never sent.
func (c connections) reserve(ctx context.Context) error {
	select {
	case c <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for a database connection: %w", ctx.Err())
	}
}

// reserveForCall is like reserve, but refuses the call if the database is overloaded. A write that
// timed out would make the partition load again, and add to the overload.
func (c connections) reserveForCall(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, connectionTimeout)
	defer cancel()
	return partition.Unchanged(c.reserve(ctx))
}

func (c connections) release() { <-c }
