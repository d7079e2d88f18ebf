package main

import (
	"cmp"
	"fmt"
	"time"
)

const (
	// progressInterval is the shortest time between two lines of progress.
	progressInterval = 10 * time.Second
	// typicalLongTurn is the time that a turn of a Long workload is assumed to take.
	typicalLongTurn = 5 * time.Second
	// typicalBusyTurn is the same for a busy workload.
	typicalBusyTurn = 10 * time.Second
)

// logProgress prints the progress before a turn, unless it has done so recently.
func (r *run) logProgress(next *measurement) {
	if time.Since(r.progressLogged) < progressInterval {
		return
	}
	r.progressLogged = time.Now()
	r.logf("[%s] %s on %s", r.progress(), next.workload.Name, next.system.Name())
}

// progress describes the turns that are done, and estimates the time for the others.
func (r *run) progress() string {
	var done, left int
	var remaining time.Duration
	for _, m := range r.planned {
		done += m.turns
		if m.stopped {
			continue
		}
		first, last := r.roundRange(m.workload)
		turns := last - first + 1 - m.turns
		left += turns
		remaining += time.Duration(turns) * r.estimateTurn(m)
	}
	return fmt.Sprintf("%d of %d turns done, about %v left", done, done+left, remaining.Round(time.Second))
}

// estimateTurn returns the mean time of a measurement's turns, or a guess if it has had none.
func (r *run) estimateTurn(m *measurement) time.Duration {
	switch {
	case m.turns > 0:
		return m.elapsed / time.Duration(m.turns)
	case m.workload.Family() == "busy":
		return cmp.Or(r.trial.BusyDuration, typicalBusyTurn)
	case m.workload.Exclusive:
		return r.trial.Settle + r.trial.Idle
	case m.workload.Long:
		return typicalLongTurn
	default:
		return r.trial.Warmup + r.trial.Duration
	}
}
