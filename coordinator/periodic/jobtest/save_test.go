package jobtest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/periodic"
)

// This file tests saves that end their transaction.

// A fault runs in the first save, after that has added its entry.
type fault func(ctx context.Context, tx *sql.Tx) error

func endWith(statement string, result error) func(*testing.T, fixture) fault {
	return func(t *testing.T, _ fixture) fault {
		return func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, statement)
			assert.NoError(t, err)
			return result
		}
	}
}

// loseDeadlock returns a fault that MySQL rolls back, because the other transaction of the deadlock
// has written more rows.
func loseDeadlock(t *testing.T, f fixture) fault {
	const (
		lockFirst  = `UPDATE other SET n = n + 1 WHERE id = 1`
		lockSecond = `UPDATE other SET n = n + 1 WHERE id = 2`
		otherRows  = 50
	)
	f.exec(t, `INSERT INTO other VALUES (1, 0), (2, 0)`)
	other, err := f.db.Begin()
	require.NoError(t, err)
	for range otherRows {
		_, err = other.Exec(lockSecond)
		require.NoError(t, err)
	}
	return func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, lockFirst)
		assert.NoError(t, err)
		var waiting sync.WaitGroup
		defer waiting.Wait()
		waiting.Go(func() {
			_, err := other.Exec(lockFirst)
			assert.NoError(t, errors.Join(err, other.Commit()))
		})
		_, err = tx.ExecContext(ctx, lockSecond)
		assert.ErrorContains(t, err, "Deadlock")
		return err
	}
}

func ignoreDeadlock(t *testing.T, f fixture) fault {
	lose := loseDeadlock(t, f)
	return func(ctx context.Context, tx *sql.Tx) error {
		_ = lose(ctx, tx)
		return nil
	}
}

func TestPeriodic_SaveEndsItsTransaction(t *testing.T) {
	mysql := targets["MySQL/Default"]
	errBug := errors.New("a bug")
	const (
		goesOn = iota
		// The job stops, and the operator completes or removes the period's results.
		completed
		removed
	)
	for name, test := range map[string]struct {
		target  target
		fault   func(*testing.T, fixture) fault
		outcome int
	}{
		"SQLite/commits and fails":     {sqlite, endWith(`COMMIT`, errBug), completed},
		"SQLite/rolls back":            {sqlite, endWith(`ROLLBACK`, nil), removed},
		"PostgreSQL/commits and fails": {postgres, endWith(`COMMIT`, errBug), removed},
		"MySQL/truncates and fails":    {mysql, endWith(`TRUNCATE other`, errBug), removed},
		"MySQL/truncates":              {mysql, endWith(`TRUNCATE other`, nil), goesOn},
		"MySQL/ignores a deadlock":     {mysql, ignoreDeadlock, completed},
		"MySQL/returns a deadlock":     {mysql, loseDeadlock, goesOn},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, test.target)
				require.NoError(t, periodic.Migrate(t.Context(), f.db, f.dialect))
				f.exec(t, `CREATE TABLE other (id BIGINT PRIMARY KEY, n BIGINT)`)
				start := time.Now().Truncate(minute)
				job := periodic.Job{Name: "billing", Schedule: periodic.Every(minute), Start: start, Delay: noDelay}

				// Each save adds one entry before the fault, and one after it.
				var saves atomic.Int64
				fail := test.fault(t, f)
				work := func(_ context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
					return func(ctx context.Context, tx *sql.Tx) error {
						const insert = `INSERT INTO entry VALUES (%d, 0)`
						seq := 2 * (p.From.Sub(start) / minute)
						_, err := tx.ExecContext(ctx, fmt.Sprintf(insert, seq))
						if err == nil && saves.Add(1) == 1 {
							err = fail(ctx, tx)
						}
						if err == nil {
							_, err = tx.ExecContext(ctx, fmt.Sprintf(insert, seq+1))
						}
						return err
					}, nil
				}
				run := startWork(t, f.guard, job, 1, work)
				time.Sleep(time.Until(start.Add(minute + 10*second)))

				statements := statementPattern.FindAllString(run.logs.String(), 2)
				require.Equal(t, test.outcome != goesOn, len(statements) == 2, run.logs.String())
				switch test.outcome {
				case completed:
					f.exec(t, `INSERT INTO entry SELECT 1 - seq, 0 FROM entry`)
					f.exec(t, statements[0])
				case removed:
					f.exec(t, `DELETE FROM entry`)
					f.exec(t, strings.Replace(statements[1], "BEGINNING OF THE PERIOD", start.UTC().Format(time.RFC3339), 1))
				}
				time.Sleep(time.Until(start.Add(2*minute + second)))
				require.EqualValues(t, 4, f.queryInt(t, `SELECT count(*) FROM entry`), run.logs.String())
			})
		})
	}
}
