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

// nextPeriod returns the oldest unfinished period of a job that has the row r.
//
// It refuses a row that would repeat or omit many periods without anyone having asked for that.
func (j Job) nextPeriod(r row, now time.Time) (Period, error) {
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
	if finished.After(start) && finished.After(now) {
		current, err := j.periodFrom(now)
		if err == nil && finished.After(current.To) {
			return Period{}, fmt.Errorf("the job's row in palisade_job has finished = '%s', after the current period, which ends at %s: "+
				"correct the row, or this process's clock", r.finished, formatTime(current.To))
		}
	}
	return j.periodFrom(finished)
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
	return j.Schedule(p.From.Add(-time.Nanosecond).In(j.Start.Location())).Equal(p.To)
}
