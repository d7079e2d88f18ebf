package periodic

import (
	"fmt"
	"time"
)

// This file decides what a job's row means. It does no I/O, and reads no clock.

// startAt returns the start of a job whose row is created at now.
func (j Job) startAt(now time.Time) time.Time {
	if j.StartWhenCreated {
		return now.Truncate(time.Second)
	}
	return j.Start
}

// startOf returns the start of a job that has the row r.
func (j Job) startOf(r row) (time.Time, error) {
	if j.StartWhenCreated {
		return parseColumn("started", r.started)
	}
	return j.Start, nil
}

// firstRow returns the row with which a job that has none may begin at now. It reports false if it
// is too late for that.
func (j Job) firstRow(now time.Time) (row, bool) {
	start := formatTime(j.startAt(now))
	isInTime := j.StartWhenCreated || now.Before(j.Schedule(j.Start))
	return row{started: start, finished: start}, isInTime
}

// startsBefore reports whether the job has a fixed start that precedes the column started of r.
func (j Job) startsBefore(r row) bool {
	started, err := parseColumn("started", r.started)
	return err == nil && !j.StartWhenCreated && j.Start.Before(started)
}

// nextPeriod returns the oldest unfinished period of a job that has the row r in t.
//
// It refuses a row that would repeat or omit periods without anyone having asked for that.
func (j Job) nextPeriod(t table, r row, now time.Time) (Period, error) {
	finished, err := parseColumn("finished", r.finished)
	if err != nil {
		return Period{}, err
	}
	start, err := j.startOf(r)
	if err != nil {
		return Period{}, err
	}

	if finished.Before(start) {
		return Period{}, fmt.Errorf("the job's row in palisade_job has finished = '%s', before the job's start, %s: "+
			"keep the start fixed, and correct the row", r.finished, formatTime(start))
	}
	if r.isUnused() && j.startsBefore(r) {
		return Period{}, t.lateStartError(r, j.Start)
	}
	if finished.Equal(j.Start) || !finished.After(now) { // a fixed start may lie far ahead
		return j.periodFrom(finished)
	}

	current, err := j.periodFrom(now)
	if err != nil || !finished.After(current.To) {
		return j.periodFrom(finished)
	}
	if r.isUnused() {
		return Period{}, t.lateStartError(r, j.startAt(now))
	}
	return Period{}, fmt.Errorf("the job's row in palisade_job has finished = '%s', after the current period, which ends at %s: "+
		"correct the row, or this process's clock", r.finished, formatTime(current.To))
}

// savedRow returns what r becomes when p is saved.
//
// It lowers the column started to an earlier Start. Suppose that an operator makes Start earlier,
// and sets back only the column finished. The job catches up, and finished reaches started. The row
// would then look as if it had never advanced, and nextPeriod would refuse it.
func (j Job) savedRow(r row, p Period) row {
	if j.startsBefore(r) {
		r.started = formatTime(j.Start)
	}
	r.finished = formatTime(p.To)
	return r
}

func parseColumn(column, text string) (time.Time, error) {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, fmt.Errorf("the job's row in palisade_job has %s = %.64q: "+
			"set a time in RFC 3339, such as '2030-03-01T00:00:00+01:00'", column, text)
	}
	return t, nil
}

// isPartial reports whether p does not begin where the schedule ends a period.
func (j Job) isPartial(p Period) bool {
	earlier, err := j.periodFrom(p.From.Add(-time.Nanosecond))
	return err == nil && earlier.To.Equal(p.To)
}
