package main

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// dailyJob is the recipe "A job that must run" in docs/locks.md. It is in this module because its
// tests need both a cluster and a database.
type dailyJob struct {
	locks *coordinator.Coordinator
	guard *sqlfence.Guard[*sql.Tx]
	work  func(ctx context.Context, day string) error             // may be repeated
	save  func(ctx context.Context, tx *sql.Tx, day string) error // commits once for each day
}

// run checks at startup, and then every minute, that today's job is done.
func (j *dailyJob) run(ctx context.Context) {
	for ctx.Err() == nil {
		today := time.Now().UTC().Format(time.DateOnly)
		if err := j.ensureDone(ctx, today); err != nil {
			slog.Error("daily job failed", "day", today, "err", err)
		}
		select {
		case <-time.After(time.Minute):
		case <-ctx.Done():
		}
	}
}

// ensureDone waits for the key, and runs the job unless the database has a receipt for day.
func (j *dailyJob) ensureDone(ctx context.Context, day string) error {
	const key = "daily-report"
	return j.locks.Do(ctx, key, func(ctx context.Context, lease *coordinator.Lease) error {
		// Raise the fence, so that an earlier holder cannot commit after the check below.
		if err := j.guard.Accept(ctx, lease); err != nil {
			return err
		}
		_, done, err := j.guard.Receipt(ctx, key, token.IdempotencyKey(day))
		if done || err != nil {
			return err
		}
		if err := j.work(ctx, day); err != nil {
			return err
		}
		// Commit the job's writes and the receipt in one transaction.
		once := token.WithIdempotencyKey(lease, token.IdempotencyKey(day))
		return j.guard.Do(ctx, once, func(ctx context.Context, tx *sql.Tx) error {
			return j.save(ctx, tx, day)
		})
	})
}

// newDailyJob returns a job that lacks locks and work, and a function that lists its saved days.
func newDailyJob(t *testing.T) (job dailyJob, savedDays func() string) {
	db, err := openDB(t.TempDir())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	require.NoError(t, sqlfence.Migrate(t.Context(), db, sqlfence.SQLite))
	_, err = db.ExecContext(t.Context(), `CREATE TABLE reports (day TEXT)`)
	require.NoError(t, err)

	job.guard, err = sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{})
	require.NoError(t, err)
	job.save = func(ctx context.Context, tx *sql.Tx, day string) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO reports VALUES (?)`, day)
		return err
	}
	return job, func() (days string) {
		row := db.QueryRowContext(t.Context(), `SELECT coalesce(group_concat(day), '') FROM reports`)
		require.NoError(t, row.Scan(&days))
		return days
	}
}

func TestDailyJob_WinnerCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		job, savedDays := newDailyJob(t)
		cluster := locktest.New(t, 3)
		winner := make(chan *locktest.Node)
		var attempts atomic.Int32
		for _, node := range cluster.Nodes() {
			process := job
			process.locks = node.Coordinator()
			process.work = func(ctx context.Context, _ string) error {
				if attempts.Add(1) == 1 {
					winner <- node
					<-ctx.Done()
				}
				return ctx.Err()
			}
			go process.run(t.Context())
		}
		(<-winner).Kill()
		require.Empty(t, savedDays())

		time.Sleep(2 * coordinator.DefaultTTL)
		require.Equal(t, "2000-01-01", savedDays())
		require.EqualValues(t, 2, attempts.Load(), "the third process must find the receipt")
	})
}

func TestDailyJob_StartsLateAndRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(24*time.Hour - 90*time.Second) // all processes are down for most of the day
		job, savedDays := newDailyJob(t)
		job.locks = locktest.New(t, 1).Node(1).Coordinator()
		failed := false
		job.work = func(context.Context, string) error {
			if !failed {
				failed = true
				return errors.New("injected failure")
			}
			return nil
		}
		go job.run(t.Context())

		time.Sleep(200 * time.Second) // two checks on each day
		require.Equal(t, "2000-01-01,2000-01-02", savedDays())
	})
}
