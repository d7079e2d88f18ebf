package periodic

import (
	"context"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// A Period includes From, and excludes To. Both are in the zone of the schedule's result.
type Period struct{ From, To time.Time }

// Work does the slow part of a period, outside any transaction. It can run again for that period,
// also while a paused process still runs it. So its effects must be safe to repeat.
//
// save writes the results, in the transaction that finishes the period. It can run more than once
// too, and must have no effect outside that transaction. It may be nil. It must return the error of
// any statement, and must not commit or change the job's row. On MySQL it must not run DDL such as
// TRUNCATE, which commits. If a save ends its transaction and leaves a period partly saved, the job
// stops until you correct its row.
//
// ctx ends once the period is saved, or the work or the save has failed or panicked. So
// [context.AfterFunc] can release what the save needs, such as other keys. ctx ends earlier only if
// the job's lease is lost or the job is stopped; see [Job.FinishOnStop]. Nothing is saved then,
// even if Work returns no error, because the results may be incomplete.
type Work[Tx any] func(ctx context.Context, p Period) (save func(context.Context, Tx) error, err error)

// A Job describes a series of periods. It must set either Start or StartWhenCreated.
type Job struct {
	// Name is the job's lock key, and the name of its row. It must be 1 to
	// [token.MaxResourceBytes] bytes of UTF-8 without zero bytes. If services share a database,
	// begin it with the service's name, because each period runs only one job of a name.
	Name string

	// Schedule ends the periods. If you change it, the next period still begins where the last one
	// ended.
	Schedule Schedule

	// Start is the beginning of the first period. It must be a fixed time in whole seconds, and
	// never derived from time.Now. Schedule gets its arguments in the zone of Start. Once the row
	// exists, an earlier Start adds no periods, and the next save logs a warning. If the row has
	// never advanced, the job stops instead, and logs the statement that corrects the row.
	//
	// Run creates the job's row only until the first period has ended. After that, a missing row
	// stops the job, because it may have been renamed and would repeat all its periods. The logged
	// error has the statements that rename or insert the row.
	Start time.Time

	// StartWhenCreated makes the first period begin when Run creates the job's row, which it does
	// if there is none and the Runner has never seen one. That suits a program that is installed on
	// many fresh databases. Schedule gets its arguments in UTC.
	//
	// A new name then starts a new job, unless you stop the job everywhere and rename its row. To
	// run a job again after you have deleted its row, insert the row before you call Run.
	StartWhenCreated bool

	// Delay is the time from a period's end until it is due. It lets data arrive that the work
	// selects by time, as from logs or another service. The default is a tenth of the period, and
	// at most one minute. A negative value means no delay.
	Delay time.Duration

	// FinishOnStop lets a period that has begun finish and be saved when Run is stopped. By
	// default, stopping cancels the work, and another process repeats the period. The loss of the
	// lease cancels it in either case.
	FinishOnStop bool
}

func (j Job) validate() error {
	hasStart := !j.Start.IsZero()
	hasMonotonicReading := j.Start != j.Start.Round(0)
	switch {
	case j.Name == "" || len(j.Name) > token.MaxResourceBytes || !utf8.ValidString(j.Name) || strings.ContainsRune(j.Name, 0):
		return invalidf("the job's name must be 1 to %d bytes of UTF-8 without zero bytes", token.MaxResourceBytes)
	case j.Schedule == nil:
		return invalidf("Schedule is nil")
	case hasStart == j.StartWhenCreated:
		return invalidf("set either Start or StartWhenCreated")
	case hasMonotonicReading || j.Start.Nanosecond() != 0:
		return invalidf("Start must be a fixed time in whole seconds: with time.Now, each restart would omit periods; " +
			"to begin with the first run, set StartWhenCreated")
	case hasStart && (j.Start.Unix() <= 0 || j.Start.UTC().Year() > maxYear):
		return invalidf("Start is %v: must be after 1970 and not after the year %d", j.Start, maxYear)
	}
	from := j.Start
	if !hasStart {
		from = time.Now()
	}
	if _, err := j.periodFrom(from); err != nil {
		return invalidf("%v", err)
	}
	return nil
}

// maxYear is the last year that RFC 3339 can express.
const maxYear = 9999

// periodFrom returns the period that begins at from. It turns a panic of the schedule into an
// error, so that a caller that asks about another period than the due one can do without it.
func (j Job) periodFrom(from time.Time) (_ Period, err error) {
	defer recoverAsError(&err)
	to := j.Schedule(from.In(j.Start.Location()))
	if !to.After(from) || to.UTC().Year() > maxYear {
		return Period{}, fmt.Errorf("the schedule returns no valid time after %s: check its arguments", formatTime(from))
	}
	return Period{From: from.In(to.Location()), To: to}, nil
}

// The default of Job.Delay is a fraction of the period, up to a limit.
const (
	defaultDelayDivisor = 10
	maxDefaultDelay     = time.Minute
)

// dueAt returns the time from which p may run.
func (j Job) dueAt(p Period) time.Time {
	delay := max(j.Delay, 0)
	if j.Delay == 0 {
		delay = min(p.To.Sub(p.From)/defaultDelayDivisor, maxDefaultDelay)
	}
	return p.To.Add(delay)
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("periodic: %w: %s", coordinator.ErrInvalid, fmt.Sprintf(format, args...))
}
