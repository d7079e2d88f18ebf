package main

import (
	"context"
	"database/sql"
	"log"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file has the snippets of the README and of docs/start/concepts.md. The latter takes
// interfaces, so that TestReadme_NeedsLockAndGuard can run it without its lock or its guard.

type (
	setFunc   = func(context.Context, *coordinator.LeaseSet) error
	txFunc    = func(context.Context, *sql.Tx) error
	mergeFunc = func(ctx context.Context, db *sql.DB, owners ...string) (file string, err error)
)

// locker is the part of a Coordinator that the snippets use.
type locker interface {
	DoAll(context.Context, []string, setFunc, ...coordinator.AcquireOption) error
}

// fencer is the part of a sqlfence.Guard that the snippets use.
type fencer interface {
	Accept(context.Context, token.Lease) error
	Do(context.Context, token.Lease, txFunc) error
}

func readmeMerge(ctx context.Context, c locker, guard fencer, db *sql.DB, mergeAlbums mergeFunc) error {
	keys := []string{"album/tom", "album/ann"}
	return c.DoAll(ctx, keys, func(ctx context.Context, leases *coordinator.LeaseSet) error {
		if err := guard.Accept(ctx, leases); err != nil { // from now on, earlier holders cannot write
			return err
		}
		// mergeAlbums uploads the merged file without a guard. It must use a new file name, so
		// that no earlier holder can overwrite the file.
		file, err := mergeAlbums(ctx, db, "tom", "ann") // reads both rows
		if err != nil {
			return err
		}
		// The guard commits this transaction, unless it has seen a later holder's token.
		return guard.Do(ctx, leases, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, `UPDATE album SET file = $1 WHERE owner IN ('tom', 'ann')`, file)
			return err
		})
	}, coordinator.WithWaitTimeout(30*time.Minute), coordinator.WithMaxHold(time.Hour))
}

func readmeReport(ctx context.Context, c *coordinator.Coordinator, guard fencer, render func(context.Context) string) error {
	return c.Do(ctx, "report/42", func(ctx context.Context, lease *coordinator.Lease) error {
		body := render(ctx) // ctx is canceled if the lock is lost
		// The guard commits this transaction, unless it has seen a later holder's token.
		return guard.Do(ctx, lease, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, `UPDATE report SET body = $1 WHERE id = 42`, body)
			return err
		})
	})
}

func readmeSetup(ctx context.Context, db *sql.DB, use func(*coordinator.Coordinator, fencer)) {
	check(sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL)) // creates the guard's tables
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{})
	check(err)
	c, err := member.Open(ctx, member.Config{Development: true}) // a cluster of one
	check(err)
	defer c.Close()

	use(c, guard)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
