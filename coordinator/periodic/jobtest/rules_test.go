package jobtest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// This file tests the rules of package periodic, on SQLite and in virtual time.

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

func TestPeriodic_DefaultDelay(t *testing.T) {
	const due = minute + 6*second
	runBillingTest(t, func(b *billingTest) {
		b.job.Delay = 0
		p := b.startProcess(steps{work: sleeping(10 * second)})
		b.sleepUntil(due - second)
		require.Zero(b, b.overdue(p))
		b.requireBills(due+9*second, "")
		require.Equal(b, 9*second, b.overdue(p))
		b.requireBills(due+11*second, "0-1")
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

// The schedule is a finite list, and panics for any time that does not begin one of its periods.
func TestPeriodic_SchedulePanicsForOtherPeriods(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		bounds := []time.Time{b.start, b.start.Add(minute), b.start.Add(2 * minute)}
		b.job.Schedule = func(from time.Time) time.Time {
			i := slices.IndexFunc(bounds, from.Equal)
			return bounds[i:][1]
		}
		b.startProcess(steps{})
		b.requireBills(3*minute, "0-1 1-2")
		require.Regexp(b, "ERROR.*panic: .*out of range", b.logs.String())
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

func TestPeriodic_WorkContextEndsAfterSave(t *testing.T) {
	fail := func(context.Context, *jobProcess) error { return errors.New("a bug") }
	panics := func(context.Context, *jobProcess) error { panic("a bug") }
	for name, outcome := range map[string]steps{
		"saved":       {},
		"work fails":  {work: fail},
		"save fails":  {save: fail},
		"work panics": {work: panics},
		"save panics": {save: panics},
	} {
		for _, finishOnStop := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/FinishOnStop=%t", name, finishOnStop), func(t *testing.T) {
				runBillingTest(t, func(b *billingTest) {
					b.job.FinishOnStop = finishOnStop
					var ended atomic.Bool
					work := func(ctx context.Context, p *jobProcess) error {
						context.AfterFunc(ctx, func() { ended.Store(true) })
						return outcome.work.run(ctx, p)
					}
					save := func(ctx context.Context, p *jobProcess) error {
						time.Sleep(second)
						assert.False(b, ended.Load(), "during the save")
						return outcome.save.run(ctx, p)
					}
					b.startProcess(steps{work: once(work), save: once(save)})
					b.sleepUntil(minute + 2*second) // before any retry
					require.True(b, ended.Load())
				})
			})
		}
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
		hang := steps{work: untilCanceled}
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

// A process must stop even if its Runner ignores the signal, as under context.WithoutCancel.
func TestPeriodic_ProcessStopsWithoutCancel(t *testing.T) {
	for name, test := range map[string]struct {
		signalAt time.Duration
		bills    string
	}{
		"idle":    {30 * second, ""},
		"working": {minute + second, "0-1"},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				p := b.newProcess(b.db)
				signaled, signal := context.WithCancelCause(b.Context())
				var jobErr error
				go func() {
					p.result <- p.Coordinator().Run(signaled, func(ctx context.Context, _ *coordinator.Coordinator) error {
						jobErr = p.runner.Run(context.WithoutCancel(ctx), b.job, b.workOf(p, steps{work: sleeping(90 * second)}))
						return jobErr
					})
				}()
				b.sleepUntil(test.signalAt)
				signal(errors.New("terminated"))
				b.requireBills(3*minute, test.bills)
				require.Len(b, p.result, 1, "the process still runs")
				require.NoError(b, <-p.result)
				require.ErrorIs(b, jobErr, coordinator.ErrClosed)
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
		b.startWhenCreated()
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
		b.startWhenCreated()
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
		b.startWhenCreated()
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
		b.run(p, steps{work: untilCanceled})
		b.sleepUntil(minute + 10*second)

		b.job.Name = "new"
		b.job.Start = b.start.Add(minute)
		b.run(p, steps{})
		b.sleepUntil(3 * minute)
		require.Equal(b, 2, strings.Count(b.logs.String(), "created the row"))
		require.NotContains(b, b.logs.String(), "ERROR")
	})
}

// The first program has created a row whose start is too late. The second corrects the start.
func TestPeriodic_UnusedRowStartsTooLate(t *testing.T) {
	for name, test := range map[string]struct {
		late             time.Duration
		startWhenCreated bool
	}{
		"earlier Start":    {minute, false},
		"StartWhenCreated": {1000 * time.Hour, true},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				b.job.Start = b.start.Add(test.late)
				first := b.startProcess(steps{})
				b.sleepUntil(second / 2)
				b.stop(first)

				b.job.Start = b.start
				if test.startWhenCreated {
					b.startWhenCreated()
				}
				corrected := b.startProcess(steps{})
				b.requireBills(2*minute+second, "")
				require.Greater(b, b.overdue(corrected), 2*minute)

				statement := statementPattern.FindString(b.logs.String())
				b.exec(statement)
				b.requireBills(6*minute+second, "0-1 1-2 2-3 3-4 4-5 5-6")
				b.exec(statement) // has no effect the second time
				b.requireBills(7*minute+second, "0-1 1-2 2-3 3-4 4-5 5-6 6-7")
			})
		})
	}
}

// The column finished passes the column started while the job catches up.
func TestPeriodic_EarlierStartWithRowSetBack(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.exec(`INSERT INTO palisade_job VALUES ('billing', ?, ?)`, b.minute(2), b.minute(0))
		b.startProcess(steps{})
		b.requireBills(3*minute+second, "0-1 1-2 2-3")
		require.NotRegexp(b, "ERROR|WARN.*periodic", b.logs.String())
	})
}

// The job used to start at minute 2.
func TestPeriodic_EarlierStartAfterFirstSave(t *testing.T) {
	for name, test := range map[string]struct {
		finished int
		bills    string
	}{
		"row is unchanged":       {3, "3-4 4-5"},
		"row is partly set back": {1, "1-2 2-3 3-4 4-5"},
	} {
		t.Run(name, func(t *testing.T) {
			runBillingTest(t, func(b *billingTest) {
				b.sleepUntil(3 * minute)
				b.exec(`INSERT INTO palisade_job VALUES ('billing', ?, ?)`, b.minute(2), b.minute(test.finished))
				b.startProcess(steps{})
				b.startProcess(steps{})
				b.requireBills(5*minute+second, test.bills)
				require.Equal(b, 1, strings.Count(b.logs.String(), "earlier Start"))
				require.Regexp(b, "WARN.*earlier Start.*previous_start="+b.minute(2), b.logs.String())
			})
		})
	}
}

// The test follows the manual's steps for a job that is removed, and added again.
func TestPeriodic_RemovedJobReturns(t *testing.T) {
	runBillingTest(t, func(b *billingTest) {
		b.startWhenCreated()
		p := b.startProcess(steps{})
		b.requireBills(minute+second, "0-1")
		b.stop(p)
		b.exec(`DELETE FROM palisade_job WHERE name = 'billing'`)

		b.sleepUntil(4 * minute)
		b.exec(statementIn(b.T, reference, "Add the job again"), "billing", time.Now().UTC().Format(time.RFC3339))
		b.run(p, steps{})
		b.requireBills(5*minute+second, "0-1 4-5")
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

// A replicaDriver sends each query outside a transaction to a table that never changes. It counts
// the transactions.
type replicaDriver struct {
	sqlfence.Driver[*sql.Tx]
	transactions *atomic.Int64
}

func (d replicaDriver) Query(ctx context.Context, query string, args, dest []any, row func()) error {
	time.Sleep(10 * time.Millisecond) // so that a loop without a backoff cannot stop the virtual time
	return d.Driver.Query(ctx, strings.Replace(query, "palisade_job", "replica", 1), args, dest, row)
}

func (d replicaDriver) Begin(ctx context.Context, options sql.TxOptions) (*sql.Tx, error) {
	d.transactions.Add(1)
	return d.Driver.Begin(ctx, options)
}

func TestPeriodic_ReplicaLags(t *testing.T) {
	const transactionsPerPeriod = 3 // a read, the save, and a read that finds nothing to do
	runBillingTest(t, func(b *billingTest) {
		b.exec(`INSERT INTO palisade_job VALUES ('billing', $1, $1)`, b.minute(0))
		b.exec(`CREATE TABLE replica AS SELECT * FROM palisade_job`)
		var transactions atomic.Int64
		p := b.newProcessWith(func(d sqlfence.Driver[*sql.Tx]) sqlfence.Driver[*sql.Tx] { return replicaDriver{d, &transactions} })
		b.run(p, steps{})
		b.requireBills(minute+5*second, "0-1")
		require.LessOrEqual(b, transactions.Load(), int64(transactionsPerPeriod))
		require.Zero(b, b.overdue(p))
		b.requireBills(2*minute+second, "0-1 1-2")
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
