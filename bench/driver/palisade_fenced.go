package driver

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"path/filepath"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the driver "pgx"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file benchmarks transactions on a PostgreSQL server, with and without a fence.

// Protection is what keeps other writers out of a transaction.
type Protection int

// The kinds of Protection.
const (
	Unprotected  Protection = iota
	AdvisoryLock            // pg_advisory_xact_lock, as the first statement
	OwnLease                // an acquire before the transaction and a release after it
	OwnFence                // OwnLease with sqlfence.Fence
	HeldFence               // sqlfence.Fence, with one lease that all workers use throughout
	DoConcurrent            // Guard.DoConcurrent, with one such lease
)

// Transaction describes a transaction that updates the row of its worker.
type Transaction struct {
	Protection Protection
	Isolation  sql.IsolationLevel
	// Work is the delay between the update and the commit.
	Work time.Duration
}

// Transactor is a Cluster that supports the fenced workloads.
type Transactor interface {
	// Transact runs a plan in which each acquire stands for one attempt at tx, including its
	// Protection. The first call starts PostgreSQL.
	Transact(ctx context.Context, tx Transaction, p loadgen.Plan) (loadgen.Result, error)
}

// Transact implements Transactor.
func (c *palisadeClientCluster) Transact(ctx context.Context, tx Transaction, p loadgen.Plan) (loadgen.Result, error) {
	if err := c.members.startDatabase(ctx); err != nil {
		return loadgen.Result{}, err
	}
	db := c.members.database.db
	// With a single attempt, the guard cannot hide a conflict.
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{Isolation: tx.Isolation, MaxAttempts: 1})
	if err != nil {
		return loadgen.Result{}, err
	}
	client := c.clients[0]
	held, err := client.Acquire(ctx, p.Prefix)
	if err != nil {
		return loadgen.Result{}, err
	}
	rows := 0
	pool := loadgen.NewPool(func(ctx context.Context) (loadgen.Locker, error) {
		rows++
		_, err := db.ExecContext(ctx, `INSERT INTO account VALUES ($1, 0) ON CONFLICT DO NOTHING`, rows)
		return &rowWriter{Transaction: tx, db: db, guard: guard, client: client, held: held, row: rows}, err
	})
	result, err := pool.Run(ctx, p)
	return result, errors.Join(err, pool.Close(), held.Release(ctx))
}

// startDatabase sets c.database, unless that is already running.
func (c *palisadeCluster) startDatabase(ctx context.Context) (err error) {
	if c.database == nil {
		c.database, err = openDatabase(ctx, filepath.Dir(c.dir))
	}
	return err
}

// database is a PostgreSQL server with the tables of the fenced and update workloads.
type database struct {
	dir    string
	server Cluster
	url    string
	db     *sql.DB
}

// openDatabase starts a server in a new directory under parent.
func openDatabase(ctx context.Context, parent string) (*database, error) {
	dir, err := os.MkdirTemp(parent, "database-")
	if err != nil {
		return nil, err
	}
	server, err := Postgres{}.Open(ctx, Config{Dir: dir})
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	url := postgresURL(server.(*singleServer).ports.Address(0))
	db, err := sql.Open("pgx", url)
	if err != nil {
		return nil, errors.Join(err, server.Close(), os.RemoveAll(dir))
	}
	db.SetMaxIdleConns(postgresMaxConnections)
	d := &database{dir: dir, server: server, url: url, db: db}
	_, err = db.ExecContext(ctx, `CREATE TABLE account (id int PRIMARY KEY, balance bigint, last_fence bigint NOT NULL DEFAULT 0)`)
	if err == nil {
		err = sqlfence.Migrate(ctx, db, sqlfence.PostgreSQL)
	}
	if err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

func (d *database) close() error {
	return errors.Join(d.db.Close(), d.server.Close(), os.RemoveAll(d.dir))
}

// rowWriter is a loadgen.Locker whose Acquire runs a whole transaction.
type rowWriter struct {
	Transaction
	db     *sql.DB
	guard  *sqlfence.Guard[*sql.Tx]
	client *coordinator.Coordinator
	held   *coordinator.Lease
	row    int
}

func (w *rowWriter) Acquire(ctx context.Context, keys []string) error {
	switch w.Protection {
	case DoConcurrent:
		return w.guard.DoConcurrent(ctx, w.held, w.update)
	case OwnLease, OwnFence:
		lease, err := w.client.Acquire(ctx, keys[0])
		if err != nil {
			return err
		}
		err = w.transact(ctx, keys[0], lease)
		return errors.Join(err, lease.Release(ctx))
	default:
		return w.transact(ctx, keys[0], w.held)
	}
}

// transact runs one transaction. An advisory lock uses key, and a fence uses lease.
func (w *rowWriter) transact(ctx context.Context, key string, lease *coordinator.Lease) error {
	tx, err := w.db.BeginTx(ctx, &sql.TxOptions{Isolation: w.Isolation})
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	switch w.Protection {
	case AdvisoryLock:
		_, err = tx.ExecContext(ctx, `SELECT pg_advisory_xact_lock(hashtextextended($1, 0))`, key)
	case OwnFence, HeldFence:
		err = sqlfence.Fence(ctx, tx, sqlfence.PostgreSQL, lease)
	default:
	}
	if err != nil {
		return err
	}
	if err := w.update(ctx, tx); err != nil {
		return err
	}
	return tx.Commit()
}

func (w *rowWriter) update(ctx context.Context, tx *sql.Tx) error {
	_, err := tx.ExecContext(ctx, `UPDATE account SET balance = balance + 1 WHERE id = $1`, w.row)
	time.Sleep(w.Work)
	return err
}

func (*rowWriter) Release(context.Context) error { return nil }
func (*rowWriter) Close() error                  { return nil }
