package jobtest

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"path/filepath"
	"regexp"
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
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file has the fixture of the tests that run on SQLite and in virtual time.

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

// untilCanceled is a step that hangs.
func untilCanceled(ctx context.Context, _ *jobProcess) error {
	<-ctx.Done()
	return ctx.Err()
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
	b.job = periodic.Job{Name: "billing", Schedule: periodic.Every(time.Minute), Start: start, Delay: noDelay}
	time.Sleep(time.Until(start))
}

func (b *billingTest) startWhenCreated() {
	b.job.Start = time.Time{}
	b.job.StartWhenCreated = true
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

// newProcessWith returns a process whose driver is wrapped.
func (b *billingTest) newProcessWith(wrap func(sqlfence.Driver[*sql.Tx]) sqlfence.Driver[*sql.Tx]) *jobProcess {
	p := b.newProcess(b.db)
	plain, err := sqlfence.New(b.db, sqlfence.SQLite, sqlfence.Config{})
	require.NoError(b, err)
	driver, dialect := plain.Driver()
	guard, err := sqlfence.NewWithDriver(wrap(driver), dialect, sqlfence.Config{})
	require.NoError(b, err)
	p.runner, err = periodic.New(p.Coordinator(), guard, b.config)
	require.NoError(b, err)
	return p
}

func (b *billingTest) startProcess(s steps) *jobProcess { return b.run(b.newProcess(b.db), s) }

// workOf returns work that runs the steps in p, and adds a bill.
func (b *billingTest) workOf(p *jobProcess, s steps) periodic.Work[*sql.Tx] {
	return func(ctx context.Context, period periodic.Period) (func(context.Context, *sql.Tx) error, error) {
		save := func(ctx context.Context, tx *sql.Tx) error {
			bill := fmt.Sprintf("%g-%g", period.From.Sub(b.start).Minutes(), period.To.Sub(b.start).Minutes())
			if _, err := tx.ExecContext(ctx, `INSERT INTO bill VALUES (?)`, bill); err != nil {
				return err
			}
			return s.save.run(ctx, p)
		}
		return save, s.work.run(ctx, p)
	}
}

// run runs the job in p, until p.cancel is called or the test ends.
func (b *billingTest) run(p *jobProcess, s steps) *jobProcess {
	work := b.workOf(p, s)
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
	// noDelay makes a period due at its end.
	noDelay = -1
)
