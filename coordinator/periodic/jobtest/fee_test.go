package jobtest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file tests the reference's sample of a job that writes the rows of other keys.

func chargeFee(c *coordinator.Coordinator, dialect sqlfence.Dialect) periodic.Work[*sql.Tx] {
	return func(ctx context.Context, _ periodic.Period) (func(context.Context, *sql.Tx) error, error) {
		// Slow calls go here, because requests wait while the job holds their keys.
		keys := []string{"account/ada", "account/bob"}
		set, err := c.AcquireAll(ctx, keys, coordinator.WithWaitTimeout(time.Minute))
		if err != nil {
			return nil, err
		}
		// ctx ends after the save or a failure. Never derive it with a deferred cancel, as for a
		// timeout, which would free the keys before the save.
		context.AfterFunc(ctx, func() { _ = set.ReleaseAsync() })
		return func(ctx context.Context, tx *sql.Tx) error {
			if err := sqlfence.Fence(ctx, tx, dialect, set); err != nil {
				return err
			}
			_, err := tx.ExecContext(ctx, `UPDATE account SET cents = cents - 100 WHERE id IN ('ada', 'bob')`)
			return err
		}, nil
	}
}

// feeCents is what chargeFee takes from each account in each period.
const feeCents = 100

func TestFee_SampleAgrees(t *testing.T) {
	const sample = `(?s)\n(func chargeFee\(.*?\n}\n)`
	require.Equal(t, findIn(t, reference, sample), findIn(t, "coordinator/periodic/jobtest/fee_test.go", sample))
}

// newFeeJob creates the accounts, and a job that has the given number of periods to catch up on.
func newFeeJob(t *testing.T, f fixture, periods int) periodic.Job {
	require.NoError(t, periodic.Migrate(t.Context(), f.db, f.dialect))
	f.exec(t, `CREATE TABLE account (id VARCHAR(8) PRIMARY KEY, cents BIGINT NOT NULL)`)
	f.exec(t, `INSERT INTO account VALUES ('ada', 0), ('bob', 0)`)
	job := pastDays("fee", periods)
	f.exec(t, fmt.Sprintf(`INSERT INTO palisade_job VALUES ('fee', '%[1]s', '%[1]s')`, job.Start.Format(time.RFC3339)))
	return job
}

func selectBalance(id string) string { return `SELECT cents FROM account WHERE id = '` + id + `'` }

// credit adds a cent to an account. It reads and writes in two statements, so it overwrites a fee
// that commits between them.
func (f fixture) credit(ctx context.Context, lease token.Lease, id string) error {
	const thinkTime = 2 * time.Millisecond
	return f.guard.Do(ctx, lease, func(ctx context.Context, tx *sql.Tx) error {
		var cents int64
		if err := tx.QueryRowContext(ctx, selectBalance(id)).Scan(&cents); err != nil {
			return err
		}
		time.Sleep(thinkTime)
		_, err := tx.ExecContext(ctx, fmt.Sprintf(`UPDATE account SET cents = %d WHERE id = '%s'`, cents+1, id))
		return err
	})
}

func TestFee_ConcurrentRequests(t *testing.T) {
	const (
		periods           = 9
		callersPerAccount = 2
		callerPause       = 5 * time.Millisecond // or SQLite's one write lock is never free for the job
	)
	onEach(t, func(t *testing.T, f fixture) {
		job := newFeeJob(t, f, periods)
		run := newJobRun(t)
		credits := map[string]*atomic.Int64{"ada": {}, "bob": {}}
		running, stop := context.WithCancel(t.Context())
		var callers sync.WaitGroup
		defer callers.Wait()
		defer stop()
		for id, credited := range credits {
			request := func(ctx context.Context, lease *coordinator.Lease) error { return f.credit(ctx, lease, id) }
			for range callersPerAccount {
				callers.Go(func() {
					for running.Err() == nil && assert.NoError(t, run.c.Do(t.Context(), "account/"+id, request)) {
						credited.Add(1)
						time.Sleep(callerPause)
					}
				})
			}
		}
		testutil.Poll(t, "the credits", func() bool { return credits["ada"].Load() > 0 && credits["bob"].Load() > 0 })

		run.start(t, f.guard, job, 2, chargeFee(run.c, f.dialect))
		end := job.Start.AddDate(0, 0, periods).Format(time.RFC3339)
		testutil.Poll(t, "the periods", func() bool { return f.queryInt(t, `SELECT count(*) FROM palisade_job WHERE finished = '`+end+`'`) == 1 })
		stop()
		callers.Wait()
		for id, credited := range credits {
			require.Equal(t, credited.Load()-periods*feeCents, f.queryInt(t, selectBalance(id)), id)
		}
	})
}

// The first period is saved. The save of the second fails after it has charged the fee.
func TestFee_FencesAndFreesKeys(t *testing.T) {
	onEach(t, func(t *testing.T, f fixture) {
		job := newFeeJob(t, f, 2)
		run := newJobRun(t)
		earlier, err := run.c.Acquire(t.Context(), "account/ada")
		require.NoError(t, err)
		require.NoError(t, earlier.Release(t.Context()))

		var hasFailed atomic.Bool
		work := func(ctx context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
			save, err := chargeFee(run.c, f.dialect)(ctx, p)
			return func(ctx context.Context, tx *sql.Tx) error {
				if err := save(ctx, tx); err != nil || p.From.Equal(job.Start) {
					return err
				}
				hasFailed.Store(true)
				return errors.New("a bug")
			}, err
		}
		run.start(t, f.guard, job, 1, work)
		testutil.Poll(t, "the failure", hasFailed.Load)

		err = run.c.DoAll(t.Context(), []string{"account/ada", "account/bob"}, func(ctx context.Context, _ *coordinator.LeaseSet) error {
			return f.credit(ctx, token.Write{Resource: earlier.Key(), Token: earlier.Token()}, "ada")
		}, coordinator.WithWaitTimeout(time.Minute))
		require.ErrorIs(t, err, token.ErrStale, "the keys are free, and an earlier holder cannot overwrite the fee")
		require.EqualValues(t, -feeCents, f.queryInt(t, selectBalance("ada")))
	})
}
