package jobtest

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/token/sqlfence/pgxfence"
)

// This file tests the statements of package periodic on each database, in real time.

// pastDays returns a job that has the given number of daily periods from January 1, 2026. The next
// one ends in the distant future.
func pastDays(name string, days int) periodic.Job {
	start := time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)
	schedule := func(from time.Time) time.Time {
		if from.Before(start.AddDate(0, 0, days)) {
			return from.AddDate(0, 0, 1)
		}
		return from.AddDate(100, 0, 0)
	}
	return periodic.Job{Name: name, Schedule: schedule, Start: start}
}

// A jobRun runs a job in several goroutines, each with a Runner of its own.
type jobRun struct {
	c    *coordinator.Coordinator
	logs testutil.Buffer
	stop func()
}

// startJob runs a job, each of whose periods adds its day of the month to the table entry.
func startJob[Tx any](t *testing.T, guard *sqlfence.Guard[Tx], job periodic.Job, runners int) *jobRun {
	driver, _ := guard.Driver()
	work := func(_ context.Context, p periodic.Period) (func(context.Context, Tx) error, error) {
		return func(ctx context.Context, tx Tx) error {
			insert := fmt.Sprintf(`INSERT INTO entry SELECT count(*), %d FROM entry`, p.From.Day())
			_, err := driver.Adapt(tx).Exec(ctx, insert)
			return err
		}, nil
	}
	return startWork(t, guard, job, runners, work)
}

func startWork[Tx any](t *testing.T, guard *sqlfence.Guard[Tx], job periodic.Job, runners int, work periodic.Work[Tx]) *jobRun {
	r := newJobRun(t)
	r.start(t, guard, job, runners, work)
	return r
}

func newJobRun(t *testing.T) *jobRun {
	r := new(jobRun)
	logged := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Logger = slog.New(slog.NewJSONHandler(&r.logs, nil)) })
	r.c = locktest.New(t, 1, logged).Node(1).Coordinator()
	return r
}

func (r *jobRun) start[Tx any](t *testing.T, guard *sqlfence.Guard[Tx], job periodic.Job, runners int, work periodic.Work[Tx]) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for range runners {
		runner, err := periodic.New(r.c, guard, periodic.Config{})
		require.NoError(t, err)
		running.Go(func() { assert.ErrorIs(t, runner.Run(ctx, job, work), context.Canceled) })
	}
	r.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(r.stop)
}

// awaitDays waits until as many days are saved as want has, and checks their order.
func (f fixture) awaitDays(t *testing.T, want ...int64) {
	t.Helper()
	testutil.Poll(t, "the periods", func() bool { return f.queryInt(t, `SELECT count(*) FROM entry`) >= int64(len(want)) })
	for seq, day := range want {
		require.Equal(t, day, f.queryInt(t, fmt.Sprint(`SELECT day FROM entry WHERE seq = `, seq)))
	}
}

// catchUp starts a job whose first period has ended, runs the statement that its error suggests,
// and lets three runners catch up.
func catchUp[Tx any](t *testing.T, f fixture, guard *sqlfence.Guard[Tx]) {
	var migrating sync.WaitGroup
	for range 4 {
		migrating.Go(func() { assert.NoError(t, periodic.Migrate(t.Context(), f.db, f.dialect)) })
	}
	migrating.Wait()
	job := pastDays(`Müller's $1 ? \`, 5)
	f.exec(t, `INSERT INTO palisade_job VALUES ($1, 'other', 'other')`, strings.ToLower(job.Name))

	stopped := startJob(t, guard, job, 1)
	var statement string
	testutil.Poll(t, "the error", func() bool {
		statement = regexp.MustCompile(`INSERT INTO [^;]*`).FindString(stopped.logs.String())
		return statement != ""
	})
	stopped.stop()
	_, err := f.db.ExecContext(t.Context(), strings.ReplaceAll(statement, `\\`, `\`)) // undoes the escape of JSON
	require.NoError(t, err)

	startJob(t, guard, job, 3)
	f.awaitDays(t, 1, 2, 3, 4, 5)
	require.EqualValues(t, 1, f.queryInt(t, `SELECT count(*) FROM palisade_job WHERE finished = '2026-01-06T00:00:00Z'`))

	job = periodic.Job{Name: "new", Schedule: periodic.Every(time.Second), StartWhenCreated: true}
	startJob(t, guard, job, 1)
	testutil.Poll(t, "a period of the new job", func() bool {
		return f.queryInt(t, `SELECT count(*) FROM palisade_job WHERE name = 'new' AND finished <> started`) == 1
	})
}

func TestPeriodic_EachDatabase(t *testing.T) {
	onEach(t, func(t *testing.T, f fixture) { catchUp(t, f, f.guard) })
}

func TestPeriodic_Pgx(t *testing.T) {
	f := newFixture(t, postgres)
	pool, err := pgxpool.New(t.Context(), f.dsn)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	guard, err := pgxfence.New(pool, sqlfence.Config{})
	require.NoError(t, err)
	catchUp(t, f, guard)
}

func TestPeriodic_MigrateNeedsItsColumns(t *testing.T) {
	f := newFixture(t, sqlite)
	f.exec(t, `CREATE TABLE palisade_job (name TEXT)`)
	require.ErrorContains(t, periodic.Migrate(t.Context(), f.db, f.dialect), "started")
}

// The test follows the upgrade steps from the recipe that earlier versions had in their guide.
func TestPeriodic_MoveFromRecipe(t *testing.T) {
	const (
		createOld = `CREATE TABLE IF NOT EXISTS jobs (name VARCHAR(255) PRIMARY KEY, finished BIGINT NOT NULL)`
		insertOld = `INSERT INTO jobs VALUES ('billing', 0)`
	)
	job := pastDays("billing", 5)
	for name, test := range map[string]struct {
		finished int64
		days     []int64
	}{
		"has run":   {job.Start.AddDate(0, 0, 3).UnixNano(), []int64{4, 5}},
		"never ran": {0, []int64{1, 2, 3, 4, 5}},
	} {
		t.Run(name, func(t *testing.T) {
			onEach(t, func(t *testing.T, f fixture) {
				f.exec(t, createOld)
				f.exec(t, insertOld)
				f.exec(t, `UPDATE jobs SET finished = $1`, test.finished)

				require.NoError(t, periodic.Migrate(t.Context(), f.db, f.dialect))
				f.exec(t, statementIn(t, upgrading, "Stop the recipe"))
				f.exec(t, statementIn(t, upgrading, "Copy on "+f.dialect.String()))

				// An old process restarts. It can neither read its row, nor advance it.
				f.exec(t, createOld)
				for _, statement := range []string{
					insertOld,
					`SELECT finished FROM jobs WHERE name = 'billing'`,
					`UPDATE jobs SET finished = 1 WHERE name = 'billing' AND finished = 0`,
				} {
					_, err := f.db.ExecContext(t.Context(), statement)
					require.Error(t, err, statement)
				}

				startJob(t, f.guard, job, 1)
				f.awaitDays(t, test.days...)
			})
		})
	}
}

// The process and the members share the bubble's clock, as they do that of a single machine.
func TestPeriodic_ClockIsAheadOfDatabase(t *testing.T) {
	future := time.Now().AddDate(4, 0, 0).Truncate(time.Hour)
	past := time.Date(2000, time.January, 2, 0, 0, 0, 0, time.UTC)
	for _, server := range []string{"PostgreSQL/Default", "MySQL/Default"} {
		for name, test := range map[string]struct {
			now     time.Time
			job     periodic.Job
			periods int64
			rows    int64
		}{
			"behind":                  {past, periodic.Job{StartWhenCreated: true}, 1, 1},
			"ahead":                   {future, periodic.Job{Start: future}, 0, 1},
			"ahead, StartWhenCreated": {future, periodic.Job{StartWhenCreated: true}, 0, 0},
		} {
			t.Run(server+"/"+name, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					time.Sleep(time.Until(test.now))
					f := newFixture(t, targets[server])
					require.NoError(t, periodic.Migrate(t.Context(), f.db, f.dialect))
					test.job.Name = "billing"
					test.job.Schedule = periodic.Every(minute)
					run := startJob(t, f.guard, test.job, 1)
					time.Sleep(time.Until(test.now.Add(90 * second)))

					require.Equal(t, test.periods, f.queryInt(t, `SELECT count(*) FROM entry`))
					require.Equal(t, test.rows, f.queryInt(t, `SELECT count(*) FROM palisade_job`))
					require.Equal(t, test.periods == 0, strings.Contains(run.logs.String(), "clock is over a minute ahead"))
				})
			})
		}
	}
}

// The test measures jobs that are due together in three processes. It asserts no time.
func TestPeriodic_DueTogether(t *testing.T) {
	testutil.Nightly(t)
	const (
		idleTime   = 5 * time.Second
		settleTime = 3 * time.Second
	)
	for _, jobs := range []int{50, 500, 5000} {
		t.Run(fmt.Sprint(jobs), func(t *testing.T) {
			f := newFixture(t, postgres)
			require.NoError(t, periodic.Migrate(t.Context(), f.db, f.dialect))
			cluster := locktest.New(t, 3)
			start := time.Now().Truncate(time.Second)
			due := start.Add(settleTime + idleTime)
			const insert = `INSERT INTO palisade_job SELECT 'job ' || n, $1, $1 FROM generate_series(1, $2::int) n`
			f.exec(t, insert, start.Format(time.RFC3339), jobs)
			schedule := func(from time.Time) time.Time {
				if from.Before(due) {
					return due
				}
				return from.AddDate(1, 0, 0)
			}

			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			defer running.Wait()
			defer cancel()
			var pools []*sql.DB
			for _, n := range cluster.Nodes() {
				own := f.connect(t)
				pools = append(pools, own)
				runner := newRunner(t, n.Coordinator(), own)
				for i := range jobs {
					job := periodic.Job{Name: fmt.Sprint("job ", i+1), Schedule: schedule, Start: start, Delay: noDelay}
					running.Go(func() { _ = runner.Run(ctx, job, noSave) })
				}
			}

			entries := func() (n uint64) {
				for _, g := range cluster.Node(1).Coordinator().Status().Groups {
					n += g.AppliedIndex
				}
				return n
			}
			time.Sleep(time.Until(due.Add(-idleTime)))
			before := entries()
			time.Sleep(time.Until(due.Add(-100 * time.Millisecond)))
			idleEntries := entries() - before

			testutil.Poll(t, "the jobs", func() bool { return f.queryInt(t, `SELECT count(*) FROM palisade_job WHERE finished = started`) == 0 })
			took := time.Since(due)
			peak := 0
			for _, own := range pools {
				peak = max(peak, own.Stats().OpenConnections) // the pool keeps all that it has opened
			}
			require.LessOrEqual(t, peak, periodic.DefaultMaxRuns+1)
			t.Logf("%v, or %v for each job; at most %d connections in a process; %d Raft entries while idle",
				took.Round(time.Millisecond), took/time.Duration(jobs), peak, idleEntries)
		})
	}
}

func newRunner(t *testing.T, c *coordinator.Coordinator, db *sql.DB) *periodic.Runner[*sql.Tx] {
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{})
	require.NoError(t, err)
	runner, err := periodic.New(c, guard, periodic.Config{})
	require.NoError(t, err)
	return runner
}

func noSave(context.Context, periodic.Period) (func(context.Context, *sql.Tx) error, error) {
	return nil, nil
}
