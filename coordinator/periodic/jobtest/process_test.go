package jobtest

import (
	"context"
	"database/sql"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token/sqlfence"
)

const (
	jobPeriod   = 2 * time.Second
	jobStepTime = 500 * time.Millisecond // of the work, and of the save
	writerLag   = 5 * jobPeriod          // exceeds the time by which most faults delay the job
	jobTTL      = 3 * time.Second
)

// childRunsJob runs a job until SIGTERM. Its work records the process's ID in the table worker, and
// its save runs the given statement of the billing job.
func childRunsJob(dsn, billing string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	db, err := sql.Open("pgx", dsn)
	if err != nil {
		return err
	}
	guard, err := sqlfence.New(db, sqlfence.PostgreSQL, sqlfence.Config{IdleTimeout: jobTTL})
	if err != nil {
		return err
	}
	work := func(ctx context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
		if _, err := db.ExecContext(ctx, `INSERT INTO worker (pid) VALUES ($1)`, os.Getpid()); err != nil {
			return nil, err
		}
		time.Sleep(jobStepTime)
		return func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, `INSERT INTO bill (begins, ends) VALUES ($1, $2)`, p.From, p.To)
			if err == nil {
				_, err = tx.ExecContext(ctx, billing, p.From, p.To)
			}
			time.Sleep(jobStepTime)
			return err
		}, nil
	}

	cfg, err := member.ConfigFromEnv()
	if err != nil {
		return err
	}
	return member.Run(ctx, cfg, func(ctx context.Context, c *coordinator.Coordinator) error {
		runner, err := periodic.New(c, guard, periodic.Config{})
		if err != nil {
			return err
		}
		return runner.Run(ctx, periodic.Job{Name: "billing", Schedule: periodic.Every(jobPeriod), StartWhenCreated: true}, work)
	})
}

// The processes run the README's job, while rows commit late. Each signal hits the process that has
// the job's key: during the work in the first round, and during the save in the second. The test
// ends all sessions of the server, so no other test may be using that.
func TestPeriodic_RealProcesses(t *testing.T) {
	testutil.Nightly(t)
	f := newFixture(t, postgres)
	l := newLedger(t, f)
	stopWriters := l.startWriters(t, writerLag)
	f.exec(t, `CREATE TABLE worker (seq serial, pid bigint); CREATE TABLE bill (seq serial, begins timestamptz, ends timestamptz)`)

	binary, err := os.Executable()
	require.NoError(t, err)
	var logs testutil.Buffer
	seeds := testutil.ReserveAddrs(t, 3)
	dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
	processes := make([]*exec.Cmd, len(seeds))
	start := func(i int) {
		processes[i] = exec.Command(binary, billingIn(t, readme))
		processes[i].Stderr = &logs
		processes[i].Env = []string{
			childEnv + "=" + f.dsn, "PALISADE_CLUSTER=billing", "PALISADE_INSECURE=true",
			"PALISADE_DIR=" + dirs[i], "PALISADE_STORAGE=persistent", "PALISADE_SEEDS=" + strings.Join(seeds, ","), "PALISADE_LISTEN=" + seeds[i],
			"PALISADE_ELECTION_TIMEOUT=500ms", "PALISADE_MAX_TTL=" + jobTTL.String(), "PALISADE_TTL=" + jobTTL.String(),
		}
		require.NoError(t, processes[i].Start())
	}
	for i := range processes {
		start(i)
	}
	t.Cleanup(func() {
		for _, p := range processes {
			_ = p.Process.Kill()
			_ = p.Wait()
		}
		if t.Failed() {
			t.Log(logs.String())
		}
	})

	awaitRow := func(table string) {
		before := f.queryInt(t, `SELECT count(*) FROM `+table)
		testutil.Poll(t, "a row in "+table, func() bool { return f.queryInt(t, `SELECT count(*) FROM `+table) > before })
	}
	signalWorker := func(s syscall.Signal, duringSave bool) int {
		awaitRow("worker")
		if duringSave {
			const countSaves = `SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction' AND query LIKE 'WITH billed%'`
			testutil.Poll(t, "a save", func() bool { return f.queryInt(t, countSaves) > 0 })
		}
		pid := f.queryInt(t, `SELECT pid FROM worker ORDER BY seq DESC LIMIT 1`)
		i := slices.IndexFunc(processes, func(p *exec.Cmd) bool { return int64(p.Process.Pid) == pid })
		require.NoError(t, processes[i].Process.Signal(s))
		return i
	}
	for _, duringSave := range []bool{false, true} {
		killed := signalWorker(syscall.SIGKILL, duringSave)
		require.Error(t, processes[killed].Wait())
		start(killed)

		paused := signalWorker(syscall.SIGSTOP, duringSave)
		awaitRow("bill")
		require.NoError(t, processes[paused].Process.Signal(syscall.SIGCONT))

		for i, p := range processes {
			require.NoError(t, p.Process.Signal(syscall.SIGTERM))
			require.NoError(t, p.Wait())
			start(i)
			awaitRow("bill")
		}

		awaitRow("worker")
		// The session kills its own process. PostgreSQL then ends all others, and recovers from its
		// log.
		other, err := f.connect(t).Conn(t.Context())
		require.NoError(t, err)
		_, err = f.db.Exec(`COPY (SELECT pg_backend_pid()) TO PROGRAM 'read pid; kill -KILL $pid'`)
		require.Error(t, err)
		testutil.Poll(t, "the crash", func() bool { return other.PingContext(t.Context()) != nil })
		f.db = f.connect(t)
		testutil.Poll(t, "the recovery", func() bool { return f.db.Ping() == nil })
	}

	end := time.Now()
	testutil.Poll(t, "the job to catch up", func() bool { return f.queryInt(t, `SELECT count(*) FROM bill WHERE ends > $1`, end) > 0 })
	l.db = f.db
	testutil.Poll(t, "a late row", func() bool { return l.countLate(t) > 0 })
	stopWriters()
	l.requireAllBilled(t)
	const countBreaks = `
SELECT count(*) FROM (SELECT begins, lag(ends) OVER (ORDER BY seq) AS previous FROM bill) b
WHERE begins <> coalesce(previous, (SELECT started::timestamptz FROM palisade_job))`
	require.Zero(t, f.queryInt(t, countBreaks), "a period was repeated, omitted or out of order")
	bills := f.queryInt(t, `SELECT count(*) FROM bill`)
	works := f.queryInt(t, `SELECT count(*) FROM worker`)
	require.Greater(t, works, bills, "no fault has interrupted a period")
	t.Logf("%d periods, %d calls of the work", bills, works)
}
