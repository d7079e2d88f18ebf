package jobtest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file tests the rules of package periodic, on SQLite and in virtual time.

// A billingTest runs a job that bills each minute. It begins at the job's start.
type billingTest struct {
	*testing.T
	cluster *locktest.Cluster
	file    string
	db      *sql.DB
	logs    testutil.Buffer
	start   time.Time

	// These apply to the processes that start later.
	job    periodic.Job
	config periodic.Config
}

// A jobProcess is a client that runs the job.
type jobProcess struct {
	*locktest.Node
	runner  *periodic.Runner[*sql.Tx]
	metrics *metrics.Metrics
	cancel  context.CancelFunc
	result  chan error // of Run
}

// steps are the parts of a job that a test chooses. Each may be nil.
type steps struct {
	work step // runs before the transaction
	save step // runs at its end
}

type step func(context.Context, *jobProcess) error

func (s step) run(ctx context.Context, p *jobProcess) error {
	if s == nil {
		return nil
	}
	return s(ctx, p)
}

// once returns a step that runs s only the first time.
func once(s step) step {
	var done atomic.Bool
	return func(ctx context.Context, p *jobProcess) error {
		if done.Swap(true) {
			return nil
		}
		return s(ctx, p)
	}
}

// sleeping returns a step that takes d, even if it is canceled.
func sleeping(d time.Duration) step {
	return func(context.Context, *jobProcess) error {
		time.Sleep(d)
		return nil
	}
}

func runBillingTest(t *testing.T, test func(*billingTest)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := &billingTest{T: t, cluster: locktest.New(t, 1), file: filepath.Join(t.TempDir(), "test.db")}
		b.db = b.open()
		require.NoError(t, periodic.Migrate(t.Context(), b.db, sqlfence.SQLite))
		b.exec(`CREATE TABLE bill (period TEXT)`)
		b.beginAt(time.Now().Truncate(time.Hour).Add(time.Minute))
		test(b)
	})
}

// open returns a pool of one connection. Two would wait for each other in real time.
func (b *billingTest) open() *sql.DB {
	db, err := sql.Open(sqlite.driver, b.file+sqlite.options+"&_pragma=synchronous(off)")
	require.NoError(b, err)
	db.SetMaxOpenConns(1)
	b.Cleanup(func() { assert.NoError(b, db.Close()) })
	return db
}

func (b *billingTest) beginAt(start time.Time) {
	b.start = start
	b.job = periodic.Job{Name: "billing", Schedule: periodic.Every(time.Minute), Start: start}
	time.Sleep(time.Until(start))
}

// useRealTokens makes the tokens follow the bubble's clock, as they follow the time in production.
// In a plain bubble, which starts in 2000, token.At is 0 and no check of a token can fail.
func (b *billingTest) useRealTokens() {
	const bubbleTokenLead = 30 * 365 * 24 * time.Hour // by which locktest sets the members' clocks ahead
	member := b.cluster.Node(1)
	member.Clock().ShiftWall(-bubbleTokenLead)
	member.Kill()
	b.beginAt(time.Date(2031, time.January, 1, 0, 0, 0, 0, time.UTC)) // after the first tokens
	member.Restart()
}

func (b *billingTest) exec(statement string, args ...any) {
	b.Helper()
	_, err := b.db.ExecContext(b.Context(), statement, args...)
	require.NoError(b, err)
}

// minute returns the given minute of the job, as the row stores it.
func (b *billingTest) minute(n int) string {
	return b.start.Add(time.Duration(n) * time.Minute).UTC().Format(time.RFC3339)
}

// sleepUntil sleeps until d after the job's start.
func (b *billingTest) sleepUntil(d time.Duration) { time.Sleep(time.Until(b.start.Add(d))) }

func (b *billingTest) newProcess(db *sql.DB) *jobProcess {
	p := &jobProcess{metrics: metrics.New(), result: make(chan error, 1)}
	p.Node = b.cluster.AddClient(func(cfg *coordinator.ClientConfig) {
		cfg.Logger = slog.New(slog.NewTextHandler(&b.logs, nil))
		cfg.Observers = []coordinator.Observer{p.metrics}
	})
	guard, err := sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{})
	require.NoError(b, err)
	p.runner, err = periodic.New(p.Coordinator(), guard, b.config)
	require.NoError(b, err)
	return p
}

func (b *billingTest) startProcess(s steps) *jobProcess { return b.run(b.newProcess(b.db), s) }

// run runs the job in p, until p.cancel is called or the test ends.
func (b *billingTest) run(p *jobProcess, s steps) *jobProcess {
	work := func(ctx context.Context, period periodic.Period) (func(context.Context, *sql.Tx) error, error) {
		save := func(ctx context.Context, tx *sql.Tx) error {
			bill := fmt.Sprintf("%g-%g", period.From.Sub(b.start).Minutes(), period.To.Sub(b.start).Minutes())
			if _, err := tx.ExecContext(ctx, `INSERT INTO bill VALUES (?)`, bill); err != nil {
				return err
			}
			return s.save.run(ctx, p)
		}
		return save, s.work.run(ctx, p)
	}
	ctx, cancel := context.WithCancel(b.Context())
	p.cancel = cancel
	job := b.job
	var running sync.WaitGroup
	running.Go(func() {
		err := p.runner.Run(ctx, job, work)
		select {
		case p.result <- err:
		default:
		}
	})
	b.Cleanup(running.Wait)
	return p
}

func (b *billingTest) stop(p *jobProcess) {
	b.Helper()
	p.cancel()
	require.ErrorIs(b, <-p.result, context.Canceled)
}

// requireBills sleeps until d after the job's start, and checks the bills and their order.
func (b *billingTest) requireBills(d time.Duration, want string) {
	b.Helper()
	b.sleepUntil(d)
	var got string
	require.NoError(b, b.db.QueryRow(`SELECT coalesce(group_concat(period, ' '), '') FROM bill`).Scan(&got))
	require.Equal(b, want, got, b.logs.String())
}

// overdue returns the value of the process's gauge.
func (b *billingTest) overdue(p *jobProcess) time.Duration {
	b.Helper()
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(p.metrics)
	families, err := registry.Gather()
	require.NoError(b, err)
	for _, family := range families {
		if family.GetName() == "palisade_job_overdue_seconds" {
			return time.Duration(family.GetMetric()[0].GetGauge().GetValue() * float64(time.Second))
		}
	}
	b.Fatal("the gauge is missing")
	return 0
}

var statementPattern = regexp.MustCompile(`(?:UPDATE|INSERT INTO) palisade_job [^;]*;`)

// suggested returns the statements of the last error about a missing row.
func (b *billingTest) suggested() (rename, catchUp, beginNow string) {
	b.Helper()
	statements := statementPattern.FindAllString(b.logs.String(), -1)
	require.GreaterOrEqual(b, len(statements), 3, b.logs.String())
	last := statements[len(statements)-3:]
	return last[0], last[1], last[2]
}

const (
	second = time.Second
	minute = time.Minute
)

func TestPeriodic_RunsEachPeriodAtItsEnd(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		var works atomic.Int64
		var processes []*jobProcess
		for range 3 {
			processes = append(processes, b.startProcess(steps{work: func(context.Context, *jobProcess) error {
				works.Add(1)
				return nil
			}}))
		}
		b.requireBills(minute-time.Millisecond, "")
		b.requireBills(minute+time.Millisecond, "0-1")
		b.requireBills(3*minute+5*second, "0-1 1-2 2-3")
		require.EqualValues(b, 3, works.Load())
		require.Equal(b, 1, strings.Count(b.logs.String(), "created the row"))
		require.NotRegexp(b, "ERROR|WARN.*periodic", b.logs.String())

		for _, p := range processes {
			require.Zero(b, b.overdue(p))
			b.stop(p)
		}
		b.sleepUntil(6 * minute)
		b.startProcess(steps{})
		b.requireBills(6*minute+second, "0-1 1-2 2-3 3-4 4-5 5-6")
	})
}

func TestPeriodic_IdleJobCostsClusterNothing(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.job.Schedule = periodic.Every(time.Hour)
		p := b.startProcess(steps{})
		b.sleepUntil(minute)
		before := p.Coordinator().Status().Batches
		b.sleepUntil(15 * minute)
		require.Equal(b, before, p.Coordinator().Status().Batches)
	})
}

func TestPeriodic_ScheduleChanges(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		p := b.startProcess(steps{})
		b.requireBills(2*minute+second, "0-1 1-2")
		b.stop(p)
		b.job.Schedule = periodic.Every(4 * minute) // the job has started at one minute past the hour
		b.startProcess(steps{})
		b.requireBills(7*minute+second, "0-1 1-2 2-3 3-7")
		require.Equal(b, 1, strings.Count(b.logs.String(), "partial period"))
	})
}

func TestPeriodic_FailureIsRetriedWithBackoff(t *testing.T) {
	fail := func(context.Context, *jobProcess) error { return errors.New("a bug") }
	panics := func(context.Context, *jobProcess) error { panic("a bug") }
	for name, test := range map[string]struct {
		fail   step
		inSave bool
		log    string
	}{
		"work fails":  {fail, false, "a bug"},
		"save fails":  {fail, true, "a bug"},
		"work panics": {panics, false, "panic: a bug.*TestPeriodic_FailureIsRetriedWithBackoff"},
		"save panics": {panics, true, "panic: a bug.*TestPeriodic_FailureIsRetriedWithBackoff"},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				var failures atomic.Int64
				var corrected atomic.Bool
				failing := func(ctx context.Context, p *jobProcess) error {
					if corrected.Load() {
						return nil
					}
					failures.Add(1)
					return test.fail(ctx, p)
				}
				s := steps{work: failing}
				if test.inSave {
					s = steps{save: failing}
				}
				p := b.startProcess(s)

				// The delays are at least 2.5, 5, 10, 20 and 40 seconds, and at most twice that.
				b.requireBills(2*minute, "")
				require.GreaterOrEqual(b, failures.Load(), int64(4))
				require.LessOrEqual(b, failures.Load(), int64(5))
				require.Equal(b, minute, b.overdue(p))
				require.Regexp(b, "ERROR.*key=billing.*"+test.log, b.logs.String())

				corrected.Store(true)
				b.requireBills(4*minute+second, "0-1 1-2 2-3 3-4")
				require.Zero(b, b.overdue(p))
			})
		})
	}
}

func TestPeriodic_ProcessWithoutConnection(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.config.TxTimeout = 20 * second
		exhausted := b.open()
		b.run(b.newProcess(exhausted), steps{})
		b.sleepUntil(second)
		taken, err := exhausted.Conn(b.Context())
		require.NoError(b, err)
		defer taken.Close()

		b.sleepUntil(minute + second)
		b.startProcess(steps{})
		b.requireBills(minute+2*second, "0-1")
		b.sleepUntil(minute + 21*second)
		require.Contains(b, b.logs.String(), "Config.TxTimeout")
	})
}

// The save stops at its time limit, and returns no error.
func TestPeriodic_SaveHasTimeLimit(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.config.TxTimeout = 10 * second
		var works atomic.Int64
		b.startProcess(steps{
			work: func(context.Context, *jobProcess) error {
				works.Add(1)
				time.Sleep(11 * second) // the limit does not apply here
				return nil
			},
			save: once(func(ctx context.Context, _ *jobProcess) error {
				<-ctx.Done()
				return nil
			}),
		})
		b.requireBills(minute+50*second, "0-1")
		require.EqualValues(b, 2, works.Load())
		require.Contains(b, b.logs.String(), "Config.TxTimeout")
	})
}

func TestPeriodic_GaugeGrowsWhileHolderHangs(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		hang := steps{work: func(ctx context.Context, _ *jobProcess) error {
			<-ctx.Done()
			return ctx.Err()
		}}
		processes := []*jobProcess{b.startProcess(hang), b.startProcess(hang)}
		b.sleepUntil(4 * minute)
		require.Zero(b, b.db.Stats().InUse, "the work holds a transaction")
		for _, p := range processes {
			require.Equal(b, 3*minute, b.overdue(p))
		}
	})
}

func TestPeriodic_Stopping(t *testing.T) {
	cancel := func(p *jobProcess) { p.cancel() }
	shutdown := func(p *jobProcess) { _ = p.Coordinator().Shutdown(context.Background()) }
	for name, test := range map[string]struct {
		stop         func(*jobProcess)
		finishOnStop bool
		result       error
		bills        string
	}{
		"cancel":                 {cancel, false, context.Canceled, ""},
		"Shutdown":               {shutdown, false, coordinator.ErrClosed, ""},
		"cancel, FinishOnStop":   {cancel, true, context.Canceled, "0-1"},
		"Shutdown, FinishOnStop": {shutdown, true, coordinator.ErrClosed, "0-1"},
		"kill, FinishOnStop":     {func(p *jobProcess) { p.Kill() }, true, coordinator.ErrClosed, ""},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				b.job.FinishOnStop = test.finishOnStop
				var works atomic.Int64
				// Like a loop that stops when it is canceled, the work never returns an error.
				p := b.startProcess(steps{work: func(ctx context.Context, _ *jobProcess) error {
					works.Add(1)
					select {
					case <-time.After(2 * minute):
					case <-ctx.Done():
					}
					return nil
				}})
				b.sleepUntil(minute + second)
				test.stop(p)
				require.ErrorIs(b, <-p.result, test.result)
				b.requireBills(4*minute, test.bills)
				require.EqualValues(b, 1, works.Load())
				require.NotContains(b, b.logs.String(), "ERROR")
			})
		})
	}
}

func TestPeriodic_HolderCrashes(t *testing.T) {
	errCrashed := errors.New("crashed")
	crashWith := func(b *billingTest, result error) step {
		return once(func(ctx context.Context, p *jobProcess) error {
			b.cluster.Isolate(p.ID()) // it never releases the key
			return result
		})
	}
	for name, stepsOf := range map[string]func(*billingTest) steps{
		"during the work":   func(b *billingTest) steps { return steps{work: crashWith(b, errCrashed)} },
		"before the commit": func(b *billingTest) steps { return steps{save: crashWith(b, errCrashed)} },
		"after the commit":  func(b *billingTest) steps { return steps{save: crashWith(b, nil)} },
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				s := stepsOf(b)
				b.startProcess(s)
				b.startProcess(s)
				b.requireBills(2*minute+second, "0-1 1-2")
			})
		})
	}
}

// The paused holder does not notice that its lease has ended. It finishes its work during that of
// its successor. Its results may lack what the successor has read since.
func TestPeriodic_PausedHolderCannotSave(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		paused := b.startProcess(steps{work: once(func(_ context.Context, p *jobProcess) error {
			p.Clock().Freeze()
			b.cluster.Isolate(p.ID())
			time.Sleep(50 * second)
			return nil
		})})
		b.sleepUntil(minute + second)
		b.startProcess(steps{work: once(sleeping(minute))})
		b.requireBills(minute+51*second, "")

		b.cluster.Heal()
		paused.Clock().Thaw()
		b.requireBills(3*minute+second, "0-1 1-2 2-3")
		require.Contains(b, b.logs.String(), token.ErrStale.Error())
	})
}

// An asynchronous failover of the database undoes the first period during the work of the second.
func TestPeriodic_DatabaseLosesCommit(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.startProcess(steps{work: sleeping(10 * second)})
		b.requireBills(2*minute+second, "0-1")
		b.exec(`UPDATE palisade_job SET finished = started; DELETE FROM bill`)
		b.requireBills(2*minute+50*second, "0-1 1-2")
		require.Contains(b, b.logs.String(), "has changed during the work")
	})
}

// A test cannot change the clock that the job reads, so it sets the member's clock back.
func TestPeriodic_ClockIsAheadOfTokens(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.useRealTokens()
		b.startProcess(steps{})
		b.sleepUntil(second)
		b.cluster.Node(1).Clock().ShiftWall(-3 * minute)
		b.requireBills(4*minute-second, "")
		require.Contains(b, b.logs.String(), "ahead of the members' clocks")

		b.cluster.Node(1).Clock().ShiftWall(3 * minute)
		b.requireBills(9*minute+30*second, "0-1 1-2 2-3 3-4 4-5 5-6 6-7 7-8 8-9")
	})
}

func TestPeriodic_ClockIsSlightlyAheadOfTokens(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.useRealTokens()
		b.cluster.Node(1).Clock().ShiftWall(-5 * second)
		b.startProcess(steps{})
		b.requireBills(minute+4*second, "")
		b.requireBills(minute+30*second, "0-1")
		require.NotContains(b, b.logs.String(), "ERROR")
	})
}

// The process takes the key before the period's end, because it must create the row.
// Both processes find the first period due. The distant one gets the key only when the other has
// finished that period, and so reads the second.
func TestPeriodic_TokensAloneEndNoPeriod(t *testing.T) {
	const delay = 100 * time.Millisecond
	runBillingTest(t, func(b *billingTest) {
		b.useRealTokens()
		b.cluster.Node(1).Clock().ShiftWall(time.Hour)
		b.startProcess(steps{work: sleeping(delay / 2)})
		distant := b.startProcess(steps{})
		b.requireBills(minute-second, "")
		b.cluster.Delay(distant.ID(), 1, delay, delay)
		b.requireBills(minute+second, "0-1")
	})
}

func TestPeriodic_FixedStartNeedsItsRow(t *testing.T) {
	for name, test := range map[string]struct {
		choose func(rename, catchUp, beginNow string) string
		bills  string
	}{
		"rename":    {func(rename, _, _ string) string { return strings.Replace(rename, "OLD NAME", "billing", 1) }, "0-1 1-2 2-3 3-4"},
		"catch up":  {func(_, catchUp, _ string) string { return catchUp }, "0-1 0-1 1-2 2-3 3-4"},
		"begin now": {func(_, _, beginNow string) string { return beginNow }, "0-1 3-4"},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				old := b.startProcess(steps{})
				b.requireBills(minute+second, "0-1")
				b.stop(old)

				b.sleepUntil(3 * minute)
				b.job.Name = "it's renamed"
				renamed := b.startProcess(steps{})
				b.requireBills(3*minute+2*second, "0-1")
				require.Equal(b, 2*second, b.overdue(renamed))

				b.exec(test.choose(b.suggested()))
				b.requireBills(4*minute+second, test.bills)
			})
		})
	}
}

func TestPeriodic_StartWhenCreated(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.job = periodic.Job{Name: "billing", Schedule: b.job.Schedule, StartWhenCreated: true}
		b.sleepUntil(2*minute + 30*second)
		p := b.startProcess(steps{})
		b.requireBills(3*minute+second, "2.5-3")
		b.stop(p)

		b.sleepUntil(5 * minute)
		b.startProcess(steps{})
		b.requireBills(5*minute+second, "2.5-3 3-4 4-5")
		require.Equal(b, 1, strings.Count(b.logs.String(), "created the row"))
		require.NotRegexp(b, "ERROR|WARN.*periodic", b.logs.String())
	})
}

func TestPeriodic_ClockAheadCreatesNoRow(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.useRealTokens()
		b.cluster.Node(1).Clock().ShiftWall(-time.Hour)
		b.job = periodic.Job{Name: "billing", Schedule: b.job.Schedule, StartWhenCreated: true}
		p := b.startProcess(steps{})
		b.sleepUntil(minute)
		require.Contains(b, b.logs.String(), "ahead of the members' clocks")
		require.NotContains(b, b.logs.String(), "created the row")
		require.Equal(b, minute, b.overdue(p))

		b.cluster.Node(1).Clock().ShiftWall(time.Hour)
		b.sleepUntil(4 * minute)
		require.Contains(b, b.logs.String(), "created the row")
	})
}

func TestPeriodic_SeenRowIsNeverCreatedAgain(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.job = periodic.Job{Name: "billing", Schedule: b.job.Schedule, StartWhenCreated: true}
		creator := b.startProcess(steps{})
		b.sleepUntil(second)
		b.startProcess(steps{})
		b.sleepUntil(2 * second)
		b.stop(creator)

		b.exec(`UPDATE palisade_job SET name = 'renamed'`)
		b.run(creator, steps{})
		b.requireBills(3*minute, "")
		require.Equal(b, 1, strings.Count(b.logs.String(), "created the row"))
		_, catchUp, _ := b.suggested()
		b.exec(catchUp)
		b.requireBills(9*minute+30*second, "0-1 1-2 2-3 3-4 4-5 5-6 6-7 7-8 8-9")
	})
}

// The other job takes the only turn until after the new job's first period has ended.
func TestPeriodic_BusyRunnerCreatesRow(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		p := b.newProcess(b.db)
		guard, err := sqlfence.New(b.db, sqlfence.SQLite, sqlfence.Config{})
		require.NoError(b, err)
		p.runner, err = periodic.New(p.Coordinator(), guard, periodic.Config{MaxRuns: 1})
		require.NoError(b, err)
		b.job.Name = "slow"
		b.run(p, steps{work: func(ctx context.Context, _ *jobProcess) error {
			<-ctx.Done()
			return ctx.Err()
		}})
		b.sleepUntil(minute + 10*second)

		b.job.Name = "new"
		b.job.Start = b.start.Add(minute)
		b.run(p, steps{})
		b.sleepUntil(3 * minute)
		require.Equal(b, 2, strings.Count(b.logs.String(), "created the row"))
		require.NotContains(b, b.logs.String(), "ERROR")
	})
}

func TestPeriodic_RowIsEdited(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		p := b.startProcess(steps{})
		b.requireBills(3*minute+second, "0-1 1-2 2-3")
		b.exec(`UPDATE palisade_job SET finished = ?`, b.start.Add(2*minute).Unix())
		b.requireBills(4*minute+second, "0-1 1-2 2-3")
		require.Contains(b, b.logs.String(), "RFC 3339")
		require.Empty(b, p.result, "every process would exit in turn")

		b.exec(`UPDATE palisade_job SET finished = ?`, b.minute(2))
		b.requireBills(4*minute+30*second, "0-1 1-2 2-3 2-3 3-4")
		b.exec(`UPDATE palisade_job SET finished = ?`, b.minute(5)) // skips the current period
		b.requireBills(6*minute+second, "0-1 1-2 2-3 2-3 3-4 5-6")
	})
}

// A slowDriver delays each query outside a transaction.
type slowDriver struct {
	sqlfence.Driver[*sql.Tx]
	delay time.Duration
}

func (d slowDriver) Query(ctx context.Context, query string, args, dest []any, row func()) error {
	time.Sleep(d.delay)
	return d.Driver.Query(ctx, query, args, dest, row)
}

// All jobs are due together. Their reads together take far longer than the limit of one.
func TestPeriodic_ManyJobsTakeTurns(t *testing.T) {
	const (
		jobs    = 40
		maxRuns = 3
	)
	runBillingTest(t, func(b *billingTest) {
		p := b.newProcess(b.db)
		plain, err := sqlfence.New(b.db, sqlfence.SQLite, sqlfence.Config{})
		require.NoError(b, err)
		driver, dialect := plain.Driver()
		guard, err := sqlfence.NewWithDriver(slowDriver{driver, 100 * time.Millisecond}, dialect, sqlfence.Config{})
		require.NoError(b, err)
		p.runner, err = periodic.New(p.Coordinator(), guard, periodic.Config{MaxRuns: maxRuns, TxTimeout: second})
		require.NoError(b, err)

		var mu sync.Mutex
		var running, peak int
		add := func(n int) {
			mu.Lock()
			defer mu.Unlock()
			running += n
			peak = max(peak, running)
		}
		for i := range jobs {
			b.job.Name = fmt.Sprint("job ", i)
			b.run(p, steps{work: func(context.Context, *jobProcess) error {
				add(1)
				defer add(-1)
				time.Sleep(second)
				return nil
			}})
		}
		b.requireBills(2*minute-second, strings.TrimSpace(strings.Repeat("0-1 ", jobs)))
		add(0)
		require.Equal(b, maxRuns, peak)
		require.NotContains(b, b.logs.String(), "ERROR")
	})
}

func TestPeriodic_InvalidArguments(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		p := b.startProcess(steps{})
		b.sleepUntil(second)
		require.ErrorContains(b, p.runner.Run(b.Context(), b.job, noSave), "already runs")
		b.stop(p)

		require.ErrorIs(b, p.runner.Run(b.Context(), periodic.Job{}, noSave), coordinator.ErrInvalid)
		require.ErrorIs(b, p.runner.Run(b.Context(), b.job, nil), coordinator.ErrInvalid)
		require.ErrorIs(b, p.runner.Run(b.Context(), b.job, noSave, coordinator.WithShared()), coordinator.ErrInvalid)
		require.Less(b, time.Since(b.start), minute, "an error has waited for the period's end")

		// A client learns the cluster's limits only when it connects.
		b.cluster.Node(1).Kill()
		unconnected := b.newProcess(b.db)
		b.cluster.Node(1).Restart()
		require.ErrorIs(b, unconnected.runner.Run(b.Context(), b.job, noSave, coordinator.WithTTL(20*minute)), coordinator.ErrInvalid)

		_, err := periodic.New[*sql.Tx](p.Coordinator(), nil, periodic.Config{})
		require.ErrorIs(b, err, coordinator.ErrInvalid)
		guard, err := sqlfence.New(b.db, sqlfence.SQLite, sqlfence.Config{})
		require.NoError(b, err)
		_, err = periodic.New(p.Coordinator(), guard, periodic.Config{MaxRuns: -1})
		require.ErrorIs(b, err, coordinator.ErrInvalid)
	})
}
