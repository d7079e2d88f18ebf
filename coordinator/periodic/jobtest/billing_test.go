package jobtest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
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

// newLedger creates the tables that the manual gives for the fixture's database.
func newLedger(t *testing.T, f fixture) ledger {
	require.NoError(t, periodic.Migrate(t.Context(), f.db, f.dialect))
	l := ledger{fixture: f, usage: "`usage`"}
	page := reference
	if f.dialect == sqlfence.PostgreSQL {
		l.usage = "usage"
		page = guide
	}
	f.execAll(t, findIn(t, page, "```sql\n(CREATE TABLE (?s:.*?));\n```"))
	return l
}

// execAll runs statements that are separated by semicolons.
func (f fixture) execAll(t *testing.T, statements string) {
	t.Helper()
	for statement := range strings.SplitSeq(statements, ";") {
		f.exec(t, statement)
	}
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

// A berlinLedger has the guide's job in a year that has ended. Its first months have one row each.
type berlinLedger struct {
	ledger
	berlin *time.Location
}

func newBerlinLedger(t *testing.T, tgt target, lastRow time.Month) berlinLedger {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	l := berlinLedger{ledger: newLedger(t, newFixture(t, tgt)), berlin: berlin}
	l.exec(t, `INSERT INTO palisade_job VALUES ('billing', '2019-12-31T23:00:00Z', '2019-12-31T23:00:00Z')`)
	for m := time.January; m <= lastRow; m++ {
		require.NoError(t, l.addUsage(l.month(m), 0))
	}
	return l
}

// month returns the beginning of m.
func (l berlinLedger) month(m time.Month) time.Time {
	return time.Date(2020, m, 1, 0, 0, 0, 0, l.berlin)
}

// runUntil runs the job until it has saved the months before end, and returns how many it has run.
func (l berlinLedger) runUntil(t *testing.T, end time.Month, bill periodic.Work[*sql.Tx]) (saves int64) {
	var works atomic.Int64
	work := func(ctx context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
		if p.To.After(l.month(end)) {
			return nil, errors.New("not yet")
		}
		works.Add(1)
		return bill(ctx, p)
	}
	job := periodic.Job{Name: "billing", Schedule: periodic.Monthly(l.berlin, 0, 0), Start: l.month(time.January)}
	run := startWork(t, l.guard, job, 1, work)
	defer run.stop()
	testutil.Poll(t, "the last month", func() bool { return strings.Contains(run.logs.String(), "not yet") })
	return works.Load()
}

// withBounds replaces each of the runbook's times with the beginning of that month in Berlin.
func (l berlinLedger) withBounds(statement, layout string, zone *time.Location) string {
	for _, m := range []time.Month{time.February, time.March} {
		statement = strings.ReplaceAll(statement, fmt.Sprintf("2030-%02d-01T00:00:00Z", m), l.month(m).In(zone).Format(layout))
	}
	return statement
}

// followRunbook runs the statement that follows a comment in the runbook. On MySQL and SQLite, it
// adapts that as the runbook says, for a driver that stores times in the zone loc.
func (l berlinLedger) followRunbook(t *testing.T, comment string, loc *time.Location) {
	statement := statementIn(t, runbook, comment)
	if l.dialect == sqlfence.PostgreSQL {
		l.exec(t, l.withBounds(statement, time.RFC3339, time.UTC))
		return
	}
	parts := regexp.MustCompile(`(?s)((?:UPDATE|DELETE) .*?) (?:RETURNING|AND EXISTS)`).FindAllStringSubmatch(statement, -1)
	result, err := l.db.Exec(l.withBounds(parts[0][1], time.RFC3339, time.UTC))
	require.NoError(t, err)
	changed, err := result.RowsAffected()
	require.NoError(t, err)
	if changed != 1 {
		return
	}
	for _, part := range parts[1:] {
		quoted := strings.ReplaceAll(part[1], "usage", l.usage)
		l.exec(t, l.withBounds(quoted, time.DateTime, loc))
	}
}

// requireInvoices checks the cents of all invoices, in the order of their months.
func (l ledger) requireInvoices(t *testing.T, want ...int64) {
	t.Helper()
	require.EqualValues(t, len(want), l.queryInt(t, `SELECT count(*) FROM invoice`))
	for i, cents := range want {
		require.Equal(t, cents, l.queryInt(t, fmt.Sprint(`SELECT cents FROM invoice ORDER BY month LIMIT 1 OFFSET `, i)), "invoice %d", i)
	}
}

// Just before each edit, a row of January commits late.
func TestBilling_RunbookEdits(t *testing.T) {
	loc, err := time.LoadLocation(findIn(t, runbook, "if `loc` is `(.*?)`"))
	require.NoError(t, err)
	withLoc := targets["MySQL/Default"]
	withLoc.options = "?loc=" + url.QueryEscape(loc.String())

	for name, test := range map[string]struct {
		comment  string
		finished time.Month // when the statement runs
		saves    int64      // after it
		invoices []int64
	}{
		"skip":                {"Skip February", time.February, 1, []int64{1, 2}},
		"skip after recovery": {"Skip February", time.April, 0, []int64{1, 1, 1}},
		"repeat":              {"Repeat February", time.March, 2, []int64{1, 2, 1}},
		"repeat after March":  {"Repeat February", time.April, 0, []int64{1, 1, 1}},
	} {
		for database, setup := range map[string]struct {
			target target
			loc    *time.Location
		}{
			"PostgreSQL": {postgres, time.UTC},
			"SQLite":     {sqlite, time.UTC},
			"MySQL":      {withLoc, loc},
		} {
			t.Run(name+"/"+database, func(t *testing.T) {
				t.Parallel()
				l := newBerlinLedger(t, setup.target, time.March)
				bill := l.guideWork(t)
				l.runUntil(t, test.finished, bill)
				require.NoError(t, l.addUsage(l.month(time.February).Add(-time.Second), 0))
				l.followRunbook(t, test.comment, setup.loc)
				require.Equal(t, test.saves, l.runUntil(t, time.April, bill))
				l.requireInvoices(t, test.invoices...)
			})
		}
	}
}

// The test inserts a row while the transaction of a save is open.
func TestBilling_ReadCommittedAdmitsInserts(t *testing.T) {
	require.Equal(t, "LevelReadCommitted", findIn(t, reference, "`Config.Isolation` to `sql.(\\w+)`"))
	for level, isBlocked := range map[sql.IsolationLevel]bool{sql.LevelRepeatableRead: true, sql.LevelReadCommitted: false} {
		t.Run(level.String(), func(t *testing.T) {
			t.Parallel()
			mysql := targets["MySQL/Default"]
			mysql.options = "?innodb_lock_wait_timeout=1"
			l := newBerlinLedger(t, mysql, time.January)
			save, err := l.guideWork(t)(t.Context(), periodic.Period{From: l.month(time.January), To: l.month(time.February)})
			require.NoError(t, err)
			tx, err := l.db.BeginTx(t.Context(), &sql.TxOptions{Isolation: level})
			require.NoError(t, err)
			defer tx.Rollback()
			require.NoError(t, save(t.Context(), tx))

			err = l.addUsage(l.month(time.February), 0)
			if isBlocked {
				require.ErrorContains(t, err, "Lock wait timeout")
			} else {
				require.NoError(t, err)
			}
		})
	}
}

// The test follows the upgrade steps from the billing job that selected its rows by time. It then
// rolls back, upgrades again, and repeats the months of both statements.
func TestBilling_UpgradeFromUnmarkedRows(t *testing.T) {
	t.Parallel()
	byTime := func(monthOf func(periodic.Period) any) periodic.Work[*sql.Tx] {
		return func(_ context.Context, p periodic.Period) (func(context.Context, *sql.Tx) error, error) {
			return func(ctx context.Context, tx *sql.Tx) error {
				const insert = `INSERT INTO invoice VALUES ($1, (SELECT sum(cents) FROM usage WHERE at >= $2 AND at < $3))`
				_, err := tx.ExecContext(ctx, insert, monthOf(p), p.From, p.To)
				return err
			}, nil
		}
	}
	l := newBerlinLedger(t, postgres, time.May)
	l.execAll(t, `ALTER TABLE usage DROP month; ALTER TABLE invoice ALTER month TYPE text`)
	l.runUntil(t, time.March, byTime(func(p periodic.Period) any { return p.From.Format("2006-01") }))

	for _, step := range []string{"Add the column", "Add its index", "Convert the months", "Mark the invoiced rows"} {
		l.exec(t, statementIn(t, upgrading, step))
	}
	l.runUntil(t, time.April, l.guideWork(t))
	l.runUntil(t, time.May, byTime(func(p periodic.Period) any { return p.From }))
	l.exec(t, statementIn(t, upgrading, "Mark the invoiced rows"))
	l.runUntil(t, time.June, l.guideWork(t))
	l.requireInvoices(t, 1, 1, 1, 1, 1)

	l.exec(t, `UPDATE palisade_job SET finished = $1`, l.month(time.March).UTC().Format(time.RFC3339))
	l.followRunbook(t, "Repeat February", time.UTC)
	require.EqualValues(t, 4, l.runUntil(t, time.June, l.guideWork(t)))
	l.requireInvoices(t, 1, 1, 1, 1, 1)
}
