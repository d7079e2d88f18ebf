package periodic

import (
	"fmt"
	"strings"
	"time"
)

// This file has the errors that give an operator statements to run. Each statement has no effect if
// the row has changed since the error was logged.

// missingRowError tells an operator how to give the job a row. Its periods begin at start.
func (t table) missingRowError(start, now time.Time) error {
	name := t.nameLiteral()
	insert := func(finished time.Time) string {
		return fmt.Sprintf("INSERT INTO palisade_job (name, started, finished) VALUES (%s, '%s', '%s');", name, formatTime(start), formatTime(finished))
	}
	rename := fmt.Sprintf("UPDATE palisade_job SET name = %s WHERE name = 'OLD NAME';", name)
	if now.Before(start) {
		now = start
	}
	return fmt.Errorf("the job has no row, and may have run before. If it was renamed, run: %s "+
		"To run every period since its start: %s To begin now: %s", rename, insert(start), insert(now.Truncate(time.Second)))
}

// lateStartError reports that the unused row r would omit the periods from start on.
func (t table) lateStartError(r row, start time.Time) error {
	setStarted := fmt.Sprintf("started = '%s'", formatTime(start))
	setFinished := fmt.Sprintf("finished = '%s'", formatTime(start))
	return fmt.Errorf("the job's row in palisade_job has never advanced, and was created for the later start %s. "+
		"To run every period since %s: %s If the row is right, set Job.Start to its start, and check this process's clock",
		r.started, formatTime(start), t.edit(r, setStarted+", "+setFinished))
}

// partlySavedError reports that the save of the period that ends at to has left its mark in r.
func (t table) partlySavedError(r row, to time.Time) error {
	keep := t.edit(r, fmt.Sprintf("finished = '%s'", formatTime(to)))
	repeat := t.edit(r, "finished = 'BEGINNING OF THE PERIOD'")
	return fmt.Errorf("the job's row in palisade_job has the mark of a save that has ended its transaction, "+
		"so the period until %s may be partly saved. Correct the save. Then complete the period's results, and run: %s "+
		"Or remove them, and repeat the period: %s", formatTime(to), keep, repeat)
}

// edit returns a statement that applies the assignments to the job's row, if that is still r. The
// column finished must be a valid time, which needs no escapes.
func (t table) edit(r row, assignments string) string {
	return fmt.Sprintf("UPDATE palisade_job SET %s WHERE name = %s AND finished = '%s';", assignments, t.nameLiteral(), r.finished)
}

// nameLiteral returns the job's name as a literal of SQL.
func (t table) nameLiteral() string {
	if isMySQL(t.dialect) && strings.Contains(t.name, `\`) { // its meaning depends on the SQL mode
		return fmt.Sprintf("X'%x'", t.name)
	}
	return "'" + strings.ReplaceAll(t.name, "'", "''") + "'"
}
