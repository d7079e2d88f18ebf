package jobtest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file runs the statements of the billing job that the README and the manual show.

const (
	readme    = "README.md"
	guide     = "docs/guides/jobs.md"
	reference = "docs/reference/jobs.md"
	runbook   = "docs/runbooks/application.md"
	upgrading = "docs/reference/upgrading.md"
	example   = "coordinator/periodic/example_test.go"
)

// findIn returns the first group of the pattern's first match in a file of the repository.
func findIn(t *testing.T, file, pattern string) string {
	text, err := os.ReadFile(filepath.Join("../../..", file))
	require.NoError(t, err)
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	require.NotNil(t, match, "%s lacks %s", file, pattern)
	return string(match[1])
}

// statementIn returns the statement that follows a comment in a file of the repository.
func statementIn(t *testing.T, file, comment string) string {
	return findIn(t, file, `-- `+comment+`.*\n([^;]*);`)
}

// billingIn returns the billing job's statement for PostgreSQL.
func billingIn(t *testing.T, file string) string {
	return findIn(t, file, "`([^`]*INSERT INTO invoice[^`]*)`, p.From, p.To")
}

func TestBilling_ExamplesAgree(t *testing.T) {
	require.Equal(t, billingIn(t, guide), billingIn(t, readme))
	require.Equal(t, billingIn(t, guide), billingIn(t, example))
}

// A ledger is a database with the tables of the billing job.
type ledger struct {
	fixture
	usage string // the table's name, with any quotes
}

func newLedger(t *testing.T, f fixture) ledger {
	require.NoError(t, periodic.Migrate(t.Context(), f.db, f.dialect))
	l := ledger{fixture: f, usage: "`usage`"}
	timestamp := "DATETIME(6)"
	if f.dialect == sqlfence.PostgreSQL {
		l.usage = "usage"
		timestamp = "timestamptz"
	}
	f.exec(t, fmt.Sprintf(`CREATE TABLE %[1]s (at %[2]s NOT NULL, cents BIGINT NOT NULL, month %[2]s)`, l.usage, timestamp))
	f.exec(t, fmt.Sprintf(`CREATE TABLE invoice (month %s NOT NULL, cents BIGINT NOT NULL)`, timestamp))
	f.exec(t, `CREATE INDEX usage_month ON `+l.usage+` (month, at)`)
	return l
}

// guideWork returns the guide's work for the ledger's database.
func (l ledger) guideWork(t *testing.T) periodic.Work[*sql.Tx] {
	statements := []string{billingIn(t, guide)}
	if l.dialect != sqlfence.PostgreSQL {
		statements = []string{statementIn(t, reference, "Mark, with p.From and p.To"), statementIn(t, reference, "Sum, with p.From twice")}
	}
	return func(_ context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
		args := [][]any{{p.From.UTC(), p.To.UTC()}, {p.From.UTC(), p.From.UTC()}}
		return func(ctx context.Context, tx *sql.Tx) error {
			for i, statement := range statements {
				if _, err := tx.ExecContext(ctx, statement, args[i]...); err != nil {
					return err
				}
			}
			return nil
		}, nil
	}
}

// addUsage adds a row of one cent, in a transaction that stays open for the given time.
func (l ledger) addUsage(at time.Time, open time.Duration) error {
	insert := `INSERT INTO ` + l.usage + ` (at, cents) VALUES (?, 1)`
	if l.dialect == sqlfence.PostgreSQL {
		insert = strings.Replace(insert, "?", "$1", 1)
	}
	tx, err := l.db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.Exec(insert, at.UTC()); err != nil {
		return err
	}
	time.Sleep(open)
	return tx.Commit()
}

// startWriters adds rows until stop is called. Each row commits about lag after its timestamp. Half
// of the writers spend that time before their transaction, and half within it, except on SQLite,
// which has one writer at a time. They ignore errors, such as those of a database that has crashed.
func (l ledger) startWriters(t *testing.T, lag time.Duration) (stop func()) {
	const (
		writers  = 4
		interval = 20 * time.Millisecond
	)
	ctx, cancel := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	for i := range writers {
		before, within := lag, time.Duration(0)
		if i%2 == 0 && l.dialect != sqlfence.SQLite {
			before, within = 0, lag
		}
		writing.Go(func() {
			for ctx.Err() == nil {
				_ = l.addUsage(time.Now().Add(-before), within)
				time.Sleep(interval)
			}
		})
	}
	stop = func() {
		cancel()
		writing.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// countLate returns the number of rows that were billed after the period of their timestamp.
func (l ledger) countLate(t *testing.T) int64 {
	return l.queryInt(t, `SELECT count(*) FROM `+l.usage+` WHERE at < month AND at >= (SELECT min(month) FROM invoice)`)
}

// requireAllBilled waits until all rows have a mark, and checks that each is on one invoice.
func (l ledger) requireAllBilled(t *testing.T) {
	testutil.Poll(t, "the marks", func() bool { return l.queryInt(t, `SELECT count(*) FROM `+l.usage+` WHERE month IS NULL`) == 0 })
	rows := l.queryInt(t, `SELECT count(*) FROM `+l.usage)
	require.Equal(t, rows, l.queryInt(t, `SELECT sum(cents) FROM invoice`))
	wrong := `SELECT count(*) FROM invoice i WHERE cents <> (SELECT count(*) FROM ` + l.usage + ` u WHERE u.month = i.month)`
	require.Zero(t, l.queryInt(t, wrong), "an invoice differs from its rows")
	t.Logf("%d rows, of which %d were late", rows, l.countLate(t))
}

// On MySQL the save waits for open transactions, so the job can fall behind, and then none of the
// writers' rows is late. The test therefore adds one that is.
func TestBilling_ConcurrentWriters(t *testing.T) {
	const (
		period   = 200 * time.Millisecond
		invoices = 4
	)
	onEach(t, func(t *testing.T, f fixture) {
		l := newLedger(t, f)
		job := periodic.Job{Name: "billing", Schedule: periodic.Every(period), StartWhenCreated: true}
		startWork(t, f.guard, job, 2, l.guideWork(t))
		stop := l.startWriters(t, period)
		testutil.Poll(t, "the invoices", func() bool { return l.queryInt(t, `SELECT count(*) FROM invoice WHERE cents > 0`) >= invoices })
		stop()
		require.NoError(t, l.addUsage(time.Now().Add(-time.Hour), 0))
		l.requireAllBilled(t)
	})
}

// The runbook's statements are for the first months of 2030. The test moves them to a year that has
// ended. Each month has one row.
func TestBilling_RunbookEdits(t *testing.T) {
	const year = 2020
	month := func(m time.Month) time.Time { return time.Date(year, m, 1, 0, 0, 0, 0, time.UTC) }
	for name, test := range map[string]struct {
		comment  string
		finished time.Month // when the statement runs
		saves    int64      // after it
		cents    int64
	}{
		"skip":                {"Skip February", time.February, 1, 2},
		"skip after recovery": {"Skip February", time.April, 0, 3},
		"repeat":              {"Repeat February", time.March, 2, 3},
		"repeat after March":  {"Repeat February", time.April, 0, 3},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLedger(t, newFixture(t, postgres))
			l.exec(t, `INSERT INTO palisade_job VALUES ('billing', $1, $1)`, month(time.January).Format(time.RFC3339))
			for m := time.January; m <= time.March; m++ {
				require.NoError(t, l.addUsage(month(m), 0))
			}
			bill := l.guideWork(t)
			runUntil := func(end time.Month) (saves int64) {
				var works atomic.Int64
				work := func(ctx context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
					if p.To.After(month(end)) {
						return nil, errors.New("not yet")
					}
					works.Add(1)
					return bill(ctx, p)
				}
				job := periodic.Job{Name: "billing", Schedule: periodic.Monthly(time.UTC, 0, 0), Start: month(time.January)}
				run := startWork(t, l.guard, job, 1, work)
				defer run.stop()
				testutil.Poll(t, "the last month", func() bool { return strings.Contains(run.logs.String(), "not yet") })
				return works.Load()
			}

			runUntil(test.finished)
			l.exec(t, strings.ReplaceAll(statementIn(t, runbook, test.comment), "2030", fmt.Sprint(year)))
			require.Equal(t, test.saves, runUntil(time.April))
			require.Equal(t, test.cents, l.queryInt(t, `SELECT sum(cents) FROM invoice`))
		})
	}
}
