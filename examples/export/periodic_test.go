package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file has the recipe "A job that must run" in docs/locks.md. It is in this module because its
// tests need both a cluster and a database.

// runJob commits work once for first, and for every interval after it, until ctx is done.
func runJob(ctx context.Context, c *coordinator.Coordinator, guard *sqlfence.Guard[*sql.Tx], name string,
	first time.Time, interval time.Duration, work func(ctx context.Context, tx *sql.Tx, due time.Time) error) {
	if first.IsZero() {
		panic("the job has no first period") // it would catch up from 1970
	}
	errNotDue := errors.New("the next period is not due")
	runNext := func(ctx context.Context, tx *sql.Tx) error {
		var finished int64 // in Unix nanoseconds
		if err := tx.QueryRowContext(ctx, `SELECT finished FROM jobs WHERE name = $1`, name).Scan(&finished); err != nil {
			return fmt.Errorf("read the job's row in the table jobs: %w", err)
		}
		due := time.Unix(0, max(first.UnixNano(), finished+interval.Nanoseconds())).UTC()
		if time.Now().Before(due) {
			return errNotDue
		}
		if _, err := tx.ExecContext(ctx, `UPDATE jobs SET finished = $1 WHERE name = $2`, due.UnixNano(), name); err != nil {
			return err
		}
		return work(ctx, tx, due)
	}

	checks := time.NewTicker(min(interval, time.Minute))
	for ctx.Err() == nil {
		err := c.Do(ctx, name, func(ctx context.Context, lease *coordinator.Lease) error {
			return guard.Do(ctx, lease, runNext)
		})
		if err == nil {
			continue // the next period may be due too
		}
		if !errors.Is(err, errNotDue) && ctx.Err() == nil {
			slog.Error("job failed", "job", name, "err", err)
		}
		select {
		case <-checks.C:
		case <-ctx.Done():
		}
	}
}

// A billingTest runs a job whose first period is due at 00:10, ten minutes after a bubble starts,
// and then every two minutes.
type billingTest struct {
	*testing.T
	cluster *locktest.Cluster
	dir     string
	db      *sql.DB
	guard   *sqlfence.Guard[*sql.Tx]
	first   time.Time
}

const billingInterval = 2 * time.Minute

func runBillingTest(t *testing.T, test func(*billingTest)) {
	synctest.Test(t, func(t *testing.T) {
		b := &billingTest{T: t, dir: t.TempDir(), first: time.Now().Add(10 * time.Minute)}
		var err error
		b.db, err = openDB(b.dir)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, b.db.Close()) })
		require.NoError(t, sqlfence.Migrate(t.Context(), b.db, sqlfence.SQLite))
		_, err = b.db.ExecContext(t.Context(), `
			CREATE TABLE jobs (name VARCHAR(255) PRIMARY KEY, finished BIGINT NOT NULL);
			INSERT INTO jobs VALUES ('billing', 0);
			CREATE TABLE bills (period TEXT)`)
		require.NoError(t, err)
		b.guard, err = sqlfence.New(b.db, sqlfence.SQLite, sqlfence.Config{})
		require.NoError(t, err)
		b.cluster = locktest.New(t, 1)
		test(b)
	})
}

// start runs the job in a new process. The job calls afterBilling within its transaction.
func (b *billingTest) start(afterBilling func(*locktest.Node) error) *locktest.Node {
	node := b.cluster.AddClient()
	go runJob(b.Context(), node.Coordinator(), b.guard, "billing", b.first, billingInterval,
		func(ctx context.Context, tx *sql.Tx, due time.Time) error {
			if _, err := tx.ExecContext(ctx, `INSERT INTO bills VALUES (?)`, due.Format("15:04")); err != nil {
				return err
			}
			return afterBilling(node)
		})
	return node
}

func succeed(*locktest.Node) error { return nil }

// requireBills sleeps until d after the first period is due, and checks the bills and their order.
func (b *billingTest) requireBills(d time.Duration, want string) {
	b.Helper()
	time.Sleep(time.Until(b.first.Add(d)))
	var got string
	row := b.db.QueryRowContext(b.Context(), `SELECT coalesce(group_concat(period), '') FROM bills`)
	require.NoError(b, row.Scan(&got))
	require.Equal(b, want, got)
}

func TestRunJob_FirstStart(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		require.PanicsWithValue(b, "the job has no first period", func() { runJob(b.Context(), nil, b.guard, "billing", time.Time{}, billingInterval, nil) })
		b.start(succeed)
		b.start(succeed)
		b.requireBills(-time.Second, "")
		b.requireBills(90*time.Second, "00:10")
		b.requireBills(billingInterval+90*time.Second, "00:10,00:12")
	})
}

func TestRunJob_CatchesUpInOrder(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		node := b.start(succeed)
		b.requireBills(90*time.Second, "00:10")
		node.Kill()
		b.requireBills(3*billingInterval+time.Second, "00:10")
		b.start(succeed)
		b.requireBills(3*billingInterval+2*time.Second, "00:10,00:12,00:14,00:16")
	})
}

func TestRunJob_Crash(t *testing.T) {
	for name, test := range map[string]struct {
		result error // of the work of the process that crashes
		calls  int32
	}{
		"before the commit": {errors.New("crashed"), 2},
		"after the commit":  {nil, 1},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				var calls atomic.Int32
				for range 2 {
					b.start(func(node *locktest.Node) error {
						if calls.Add(1) > 1 {
							return nil
						}
						b.cluster.Isolate(node.ID()) // it never releases the key
						return test.result
					})
				}
				b.requireBills(billingInterval-time.Second, "00:10")
				require.Equal(b, test.calls, calls.Load())
			})
		})
	}
}

// The paused holder gets its lease, and reaches the database only after its successor has billed.
func TestRunJob_PausedHolder(t *testing.T) {
	var logs testutil.Buffer
	testutil.SetDefaultLogger(t, slog.New(slog.NewTextHandler(&logs, nil)))
	runBillingTest(t, func(b *billingTest) {
		time.Sleep(time.Until(b.first))
		successorGuard := b.guard

		// The holder pauses in the wait for the only connection of its own pool.
		db, err := openDB(b.dir)
		require.NoError(b, err)
		defer db.Close()
		db.SetMaxOpenConns(1)
		b.guard, err = sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{})
		require.NoError(b, err)
		conn, err := db.Conn(b.Context())
		require.NoError(b, err)
		paused := b.start(succeed)
		time.Sleep(time.Second)
		paused.Clock().Freeze()
		b.cluster.Isolate(paused.ID())

		b.guard = successorGuard
		b.start(succeed)
		b.requireBills(time.Minute, "00:10")
		require.NoError(b, conn.Close())
		b.requireBills(90*time.Second, "00:10")
		require.Contains(b, logs.String(), token.ErrStale.Error())
	})
}
