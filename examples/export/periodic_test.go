package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata" // the tests need no time zones on the machine

	"github.com/robfig/cron/v3"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file has the recipe "A job that must run" in docs/locks.md. It is in this module because its
// tests need both a cluster and a database.

// runJob commits work once for each period after start, until ctx is done.
func runJob(ctx context.Context, c *coordinator.Coordinator, guard *sqlfence.Guard[*sql.Tx], name string,
	start time.Time, next func(time.Time) time.Time,
	work func(ctx context.Context, from, to time.Time) (save func(context.Context, *sql.Tx) error, err error)) {
	errNotDue := errors.New("the next period is not due")
	runNext := func(ctx context.Context, lease *coordinator.Lease) error {
		var finished int64 // in Unix nanoseconds; once Do has read it, no earlier holder can change it
		err := guard.Do(ctx, lease, func(ctx context.Context, tx *sql.Tx) error {
			return tx.QueryRowContext(ctx, `SELECT finished FROM jobs WHERE name = $1`, name).Scan(&finished)
		})
		if err != nil {
			return fmt.Errorf("read the job's row in the table jobs: %w", err)
		}
		from := slices.MaxFunc([]time.Time{start, time.Unix(0, finished)}, time.Time.Compare).In(start.Location())
		to := next(from)
		if start.Unix() < 0 || !to.After(from) {
			return fmt.Errorf("invalid period from %v to %v: set start, and make next return a later time", from, to)
		}
		if time.Now().Before(to) || lease.Token() < token.At(to) { // tokens follow the members' clocks
			return errNotDue
		}
		save, err := work(ctx, from, to)
		if err != nil {
			return err
		}
		return guard.Do(ctx, lease, func(ctx context.Context, tx *sql.Tx) error {
			result, err := tx.ExecContext(ctx, `UPDATE jobs SET finished = $1 WHERE name = $2 AND finished = $3`, to.UnixNano(), name, finished)
			if err != nil {
				return err
			}
			if rows, _ := result.RowsAffected(); rows != 1 { // as after a failover that has lost commits
				return errors.New("the job's row has changed during the work")
			}
			return save(ctx, tx)
		})
	}

	for ctx.Err() == nil {
		switch err := c.Do(ctx, name, runNext); {
		case err == nil:
			continue // the next period may be due too
		case !errors.Is(err, errNotDue) && ctx.Err() == nil:
			slog.Error("job failed", "job", name, "err", err)
		}
		select {
		case <-time.After(time.Minute):
		case <-ctx.Done():
		}
	}
}

// A billingTest runs a job in Berlin. By default, it bills each month from January 2030 on.
type billingTest struct {
	*testing.T
	cluster *locktest.Cluster
	dir     string
	db      *sql.DB
	guard   *sqlfence.Guard[*sql.Tx]
	logs    testutil.Buffer
	berlin  *time.Location
	start   time.Time
	next    func(time.Time) time.Time
}

const (
	timeLayout = "2006-01-02 15:04"
	year       = 365 * 24 * time.Hour
	january    = "Jan 1 00:00 to Feb 1 00:00"
	// bubbleTokenLead is how far locktest sets tokens ahead of a bubble's clock, which starts in
	// 2000. These tests need the two to agree, as they do in production. The first tokens have that
	// lead, so the tests take place after 2029.
	bubbleTokenLead = 30 * year
)

// runBillingTest calls test at the time now in Berlin, with a new cluster of three members.
func runBillingTest(t *testing.T, now string, test func(*billingTest)) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	start := time.Date(2030, time.January, 1, 0, 0, 0, 0, berlin)
	monthly := func(t time.Time) time.Time {
		t = t.In(berlin) // t is in the zone of start, where the month may not have begun yet
		return time.Date(t.Year(), t.Month()+1, 1, 0, 0, 0, 0, berlin)
	}

	synctest.Test(t, func(t *testing.T) {
		b := &billingTest{T: t, dir: t.TempDir(), berlin: berlin, start: start, next: monthly}
		testutil.SetDefaultLogger(t, slog.New(slog.NewTextHandler(&b.logs, nil)))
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
		b.cluster = locktest.New(t, 3)
		for _, member := range b.cluster.Nodes() {
			member.Clock().ShiftWall(-bubbleTokenLead)
		}
		b.skipTo(b.at(now))
		test(b)
	})
}

// at parses a time in Berlin.
func (b *billingTest) at(text string) time.Time {
	parsed, err := time.ParseInLocation(timeLayout, text, b.berlin)
	require.NoError(b, err)
	return parsed
}

// useCron makes the processes that start later follow a cron schedule.
func (b *billingTest) useCron(spec string) {
	schedule, err := cron.ParseStandard(spec)
	require.NoError(b, err)
	b.next = schedule.Next
}

// A step is called by the job of a process. It may be nil.
type step func(*locktest.Node) error

func (s step) run(node *locktest.Node) error {
	if s == nil {
		return nil
	}
	return s(node)
}

// steps are the parts of a job that a test chooses.
type steps struct {
	upload step // runs before the transaction
	saved  step // runs at the end of the transaction
}

// startProcess runs the job in a new process. The result stops the job and the process.
func (b *billingTest) startProcess(s steps) (stop func()) {
	node := b.cluster.AddClient()
	ctx, cancel := context.WithCancel(b.Context())
	bill := func(_ context.Context, from, to time.Time) (func(context.Context, *sql.Tx) error, error) {
		save := func(ctx context.Context, tx *sql.Tx) error {
			if _, err := tx.ExecContext(ctx, `INSERT INTO bills VALUES (?)`, b.describePeriod(from, to)); err != nil {
				return err
			}
			return s.saved.run(node)
		}
		return save, s.upload.run(node)
	}
	go runJob(ctx, node.Coordinator(), b.guard, "billing", b.start, b.next, bill)
	return func() {
		cancel()
		node.Close()
	}
}

// describePeriod formats a period in Berlin's time.
func (b *billingTest) describePeriod(from, to time.Time) string {
	const layout = "Jan 2 15:04"
	return from.In(b.berlin).Format(layout) + " to " + to.In(b.berlin).Format(layout)
}

// skipTo stops the members until the given time, because weeks of heartbeats would take too long.
func (b *billingTest) skipTo(when time.Time) {
	for _, member := range b.cluster.Nodes() {
		member.Kill()
	}
	time.Sleep(time.Until(when))
	for _, member := range b.cluster.Nodes() {
		member.Restart()
	}
}

// requireBills sleeps for d, and checks the bills and their order.
func (b *billingTest) requireBills(d time.Duration, want ...string) {
	b.Helper()
	time.Sleep(d)
	var got string
	row := b.db.QueryRowContext(b.Context(), `SELECT coalesce(group_concat(period), '') FROM bills`)
	require.NoError(b, row.Scan(&got))
	require.Equal(b, strings.Join(want, ","), got)
}

func TestRunJob_TwelveMonths(t *testing.T) {
	runBillingTest(t, "2030-01-15 12:00", func(b *billingTest) {
		var bills []string
		for month := range 12 {
			from, to := b.start.AddDate(0, month, 0), b.start.AddDate(0, month+1, 0)
			b.skipTo(to.Add(-10 * time.Second))
			stop := b.startProcess(steps{})
			b.requireBills(time.Until(to.Add(-time.Second)), bills...)
			bills = append(bills, b.describePeriod(from, to))
			b.requireBills(time.Minute, bills...)
			stop()
		}
		require.Equal(b, "Feb 1 00:00 to Mar 1 00:00", bills[1])
	})
}

// The second of these days has 23 hours in March, and 25 in October.
func TestRunJob_DaylightSavingTime(t *testing.T) {
	for _, test := range []struct {
		start, now string
		want       []string
	}{
		{"2030-03-30 00:00", "2030-03-31 23:59", []string{"Mar 30 00:00 to Mar 31 00:00", "Mar 31 00:00 to Apr 1 00:00"}},
		{"2030-10-26 00:00", "2030-10-27 23:59", []string{"Oct 26 00:00 to Oct 27 00:00", "Oct 27 00:00 to Oct 28 00:00"}},
	} {
		runBillingTest(t, test.now, func(b *billingTest) {
			b.start = b.at(test.start)
			b.useCron("0 0 * * *")
			b.startProcess(steps{})
			b.requireBills(30*time.Second, test.want[0])
			b.requireBills(time.Minute, test.want...)
		})
	}
}

// At the offset of Berlin's winter, April begins on March 31. In UTC, every month begins a day
// early.
func TestRunJob_StartInAnotherZone(t *testing.T) {
	for name, zone := range map[string]*time.Location{"fixed offset": time.FixedZone("", 60*60), "UTC": time.UTC} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, "2030-06-01 00:00", func(b *billingTest) {
				b.start = b.start.In(zone)
				b.startProcess(steps{})
				b.requireBills(10*time.Second, january, "Feb 1 00:00 to Mar 1 00:00", "Mar 1 00:00 to Apr 1 00:00",
					"Apr 1 00:00 to May 1 00:00", "May 1 00:00 to Jun 1 00:00")
			})
		})
	}
}

func TestRunJob_CatchesUpInOrder(t *testing.T) {
	runBillingTest(t, "2030-02-01 00:00", func(b *billingTest) {
		stop := b.startProcess(steps{})
		b.requireBills(5*time.Second, january)
		stop()
		b.skipTo(b.at("2030-05-20 12:00"))
		b.startProcess(steps{})
		b.startProcess(steps{})
		b.requireBills(10*time.Second, january, "Feb 1 00:00 to Mar 1 00:00", "Mar 1 00:00 to Apr 1 00:00", "Apr 1 00:00 to May 1 00:00")
	})
}

func TestRunJob_EditedTimeOfDay(t *testing.T) {
	runBillingTest(t, "2030-01-02 03:00", func(b *billingTest) {
		const first = "Jan 1 00:00 to Jan 2 00:00"
		b.useCron("0 0 * * *")
		stop := b.startProcess(steps{})
		b.requireBills(5*time.Second, first)
		stop()
		b.skipTo(b.at("2030-01-03 07:00"))
		b.useCron("30 6 * * *")
		b.startProcess(steps{})
		b.requireBills(10*time.Second, first, "Jan 2 00:00 to Jan 2 06:30", "Jan 2 06:30 to Jan 3 06:30")
	})
}

// The recipe of version 0.2.0 took an interval, and stored the time at which its last run was due.
// After 30 days, that is January 31.
func TestRunJob_ContinuesRowOfFixedInterval(t *testing.T) {
	runBillingTest(t, "2030-03-02 00:00", func(b *billingTest) {
		due := b.start.Add(30 * 24 * time.Hour)
		_, err := b.db.ExecContext(b.Context(), `UPDATE jobs SET finished = $1`, due.UnixNano())
		require.NoError(b, err)
		b.startProcess(steps{})
		b.requireBills(5*time.Second, "Jan 31 00:00 to Feb 1 00:00", "Feb 1 00:00 to Mar 1 00:00")
	})
}

func TestRunJob_InvalidPeriod(t *testing.T) {
	for name, misconfigure := range map[string]func(*billingTest){
		"no start":      func(b *billingTest) { b.start = time.Time{} },
		"no later time": func(b *billingTest) { b.useCron("0 0 30 2 *") },
		"the same time": func(b *billingTest) { b.next = func(t time.Time) time.Time { return t } },
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, "2030-02-01 00:00", func(b *billingTest) {
				misconfigure(b)
				b.startProcess(steps{})
				b.requireBills(5 * time.Second)
				require.Contains(b, b.logs.String(), "invalid period")
			})
		})
	}
}

// A test cannot change the clock that the job reads. So that clock shows January 2031, and a member
// is a year behind it unless the member shares the wrong clock.
func TestRunJob_OneWrongClock(t *testing.T) {
	for name, correctMembers := range map[string]int{"of a client": 3, "of a member": 2} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, "2030-01-15 12:00", func(b *billingTest) {
				for _, member := range b.cluster.Nodes()[:correctMembers] {
					member.Clock().ShiftWall(-year)
				}
				b.skipTo(time.Now().Add(year))
				b.startProcess(steps{})
				b.requireBills(2 * time.Minute)

				for _, member := range b.cluster.Nodes()[:correctMembers] {
					member.Clock().ShiftWall(20 * 24 * time.Hour)
				}
				b.requireBills(2*time.Minute, january)
			})
		})
	}
}

func TestRunJob_TokensAloneStartNoPeriod(t *testing.T) {
	runBillingTest(t, "2030-01-15 12:00", func(b *billingTest) {
		for _, member := range b.cluster.Nodes() {
			member.Clock().ShiftWall(year)
		}
		b.startProcess(steps{})
		b.requireBills(90 * time.Second)
	})
}

func TestRunJob_UploadHoldsNoTransaction(t *testing.T) {
	runBillingTest(t, "2030-02-01 00:00", func(b *billingTest) {
		var uploads atomic.Int32
		for range 2 {
			b.startProcess(steps{upload: func(*locktest.Node) error {
				uploads.Add(1)
				time.Sleep(time.Minute)
				return nil
			}})
		}
		b.requireBills(45 * time.Second)
		require.Zero(b, b.db.Stats().InUse)
		b.requireBills(30*time.Second, january)
		require.EqualValues(b, 1, uploads.Load())
	})
}

func TestRunJob_Crash(t *testing.T) {
	errCrashed := errors.New("crashed")
	for name, test := range map[string]struct {
		duringUpload bool
		result       error // of the step in which the process crashes
		calls        int32
	}{
		"during the upload": {true, errCrashed, 2},
		"before the commit": {false, errCrashed, 2},
		"after the commit":  {false, nil, 1},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, "2030-02-01 00:00", func(b *billingTest) {
				var calls atomic.Int32
				crashOnce := func(node *locktest.Node) error {
					if calls.Add(1) > 1 {
						return nil
					}
					b.cluster.Isolate(node.ID()) // it never releases the key
					return test.result
				}
				s := steps{saved: crashOnce}
				if test.duringUpload {
					s = steps{upload: crashOnce}
				}
				b.startProcess(s)
				b.startProcess(s)
				b.requireBills(90*time.Second, january)
				require.Equal(b, test.calls, calls.Load())
			})
		})
	}
}

// The paused holder does not notice that its lease has ended. It finishes its upload either during
// that of its successor, or after its successor has committed.
func TestRunJob_HolderPausesDuringUpload(t *testing.T) {
	for _, pause := range []time.Duration{45 * time.Second, 100 * time.Second} {
		runBillingTest(t, "2030-02-01 00:00", func(b *billingTest) {
			b.startProcess(steps{upload: func(node *locktest.Node) error {
				node.Clock().Freeze()
				b.cluster.Isolate(node.ID())
				time.Sleep(pause)
				return nil
			}})
			time.Sleep(5 * time.Second)
			b.startProcess(steps{upload: func(*locktest.Node) error {
				time.Sleep(time.Minute)
				return nil
			}})
			b.requireBills(2*time.Minute, january)
			require.Contains(b, b.logs.String(), token.ErrStale.Error())
		})
	}
}

// An asynchronous failover of the database undoes January while February's upload runs.
func TestRunJob_DatabaseLosesCommit(t *testing.T) {
	runBillingTest(t, "2030-03-02 00:00", func(b *billingTest) {
		uploads := 0
		b.startProcess(steps{upload: func(*locktest.Node) error {
			uploads++
			if uploads != 2 {
				return nil
			}
			_, err := b.db.ExecContext(b.Context(), `UPDATE jobs SET finished = 0; DELETE FROM bills`)
			return err
		}})
		b.requireBills(90*time.Second, january, "Feb 1 00:00 to Mar 1 00:00")
	})
}

// Its time in nanoseconds overflows.
func TestRunJob_DistantStart(t *testing.T) {
	runBillingTest(t, "2030-02-01 00:00", func(b *billingTest) {
		b.start = b.at("2300-01-01 00:00")
		b.startProcess(steps{})
		b.requireBills(5 * time.Second)
	})
}
