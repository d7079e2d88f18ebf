package dashboard

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

const (
	maxLosses    = 200
	maxEvents    = 100
	maxDeadlocks = 20
	maxCycle     = 8 // steps kept per deadlock
)

// recent is a bounded summary of the local node's events.
type recent struct {
	hotKeys   *protocol.HotKeyTracker // weighted by wait time; shown if the process has no replica
	trends    trends
	deadlocks ring[deadlock]
	losses    ring[lossRow]
	events    ring[eventRow]
	results   map[string]uint64
	dropped   uint64
}

func newRecent() recent {
	r := recent{
		hotKeys: protocol.NewHotKeyTracker(), trends: newTrends(), results: map[string]uint64{},
		deadlocks: newRing[deadlock](maxDeadlocks), losses: newRing[lossRow](maxLosses), events: newRing[eventRow](maxEvents),
	}
	for result := coordinator.ResultOther; result <= coordinator.ResultClosed; result++ {
		r.results[result.String()] = 0
	}
	return r
}

func (r *recent) record(e coordinator.Event) {
	switch e := e.(type) {
	case *coordinator.StateEvent:
		r.stateChanged(e)
	case *coordinator.LateReleaseEvent:
		r.losses.each(func(l *lossRow) bool {
			if l.Request != e.Request {
				return true
			}
			after := seconds(e.After)
			l.ReleasedAfter = &after
			return false
		})
	case *coordinator.RenewalEvent:
		status := "renewal recovered"
		if e.Failing {
			status = "renewal failing"
		}
		if e.Persistent && e.Leases > 0 { // otherwise no lease is at risk
			r.addEvent(e.At, e.Failing, "group %d: %s; leases: %d", e.Group, status, e.Leases)
		}
	case *coordinator.ExpiryEvent:
		r.addEvent(e.At, true, "group %d: local leases expired: %d", e.Group, e.Leases)
	case *coordinator.LeaderEvent:
		r.trends.update(e.At, func(s *interval) { s.leaderChanges++ })
		if e.Leader == 0 {
			r.addEvent(e.At, true, "group %d: no leader in term %d", e.Group, e.Term)
		} else {
			r.addEvent(e.At, false, "group %d: %s is leader in term %d", e.Group, e.LeaderName, e.Term)
		}
	case *coordinator.DroppedEvent:
		r.dropped += e.Events
	}
}

func (r *recent) addEvent(at time.Time, bad bool, format string, args ...any) {
	r.events.add(eventRow{At: at.UTC(), Bad: bad, Message: fmt.Sprintf(format, args...)})
}

func (r *recent) stateChanged(e *coordinator.StateEvent) {
	switch e.To {
	case coordinator.StateActive, coordinator.StateFailed:
		r.results[e.Result.String()]++
		r.trends.update(e.At, func(s *interval) { s.addAcquire(e.Duration, e.To == coordinator.StateActive) })
		busy := e.From == coordinator.StateQueued || e.Result == coordinator.ResultLocked
		for _, key := range e.Keys {
			r.hotKeys.Add(e.At, key, int64(e.Duration), busy)
		}
		if refusal, ok := errors.AsType[*coordinator.DeadlockError](e.Err); ok {
			r.deadlocks.add(newDeadlock(e.At, refusal.Cycle))
		}
	case coordinator.StateLost:
		r.trends.update(e.At, func(s *interval) { s.losses++ })
		r.losses.add(lossRow{
			At: e.At.UTC(), Request: e.Request, Key: e.Keys[0], Keys: len(e.Keys), Token: e.Token.String(), Group: e.Group,
			Reason: e.Loss.String(), Detail: describeLoss(e), Held: seconds(e.Duration), TTL: seconds(e.TTL),
		})
	}
}

// A deadlock is what is kept of a DeadlockError.
type deadlock struct {
	at     time.Time
	length int
	waits  []coordinator.DeadlockWait // one more than is shown, which blocks the last of those
}

func newDeadlock(at time.Time, cycle []coordinator.DeadlockWait) deadlock {
	return deadlock{at: at.UTC(), length: len(cycle), waits: slices.Clone(cycle[:min(maxCycle+1, len(cycle))])}
}

func (d deadlock) row(names labels) deadlockRow {
	row := deadlockRow{At: d.at, Length: d.length}
	for i, w := range d.waits[:min(maxCycle, d.length)] {
		blocker := d.waits[(i+1)%d.length]
		row.Cycle = append(row.Cycle, deadlockStep{names.process(w.Process), w.Key, w.Held, names.process(blocker.Process)})
	}
	return row
}

func describeLoss(e *coordinator.StateEvent) string {
	switch e.Loss {
	case coordinator.LossRevoked:
		return fmt.Sprint(e.Err) // names the revoking process and its reason
	case coordinator.LossRenewalTimeout:
		return "no renewal was confirmed in time"
	case coordinator.LossMaxHold:
		return "the maximum hold time was reached"
	case coordinator.LossExpired:
		return "the leader saw no renewal within the TTL"
	case coordinator.LossClusterChanged:
		return "the cluster was recovered or rebuilt"
	case coordinator.LossStopped:
		return "the node stopped after a fatal error"
	case coordinator.LossClosed:
		return "the node was closed"
	}
	return "the lease was missing from the group's state"
}

// ring is a ring buffer of the most recent values.
type ring[T any] struct {
	values []T
	size   int
	next   int // index to overwrite once the buffer is full
	added  int // including the values that were overwritten
}

func newRing[T any](size int) ring[T] { return ring[T]{size: size} }

func (r *ring[T]) add(v T) {
	r.added++
	if len(r.values) < r.size {
		r.values = append(r.values, v)
		return
	}
	r.values[r.next] = v
	r.next = (r.next + 1) % r.size
}

// each calls fn on each value, newest first, until fn returns false.
func (r *ring[T]) each(fn func(*T) bool) {
	for i := range r.values {
		if !fn(&r.values[(r.next+2*len(r.values)-1-i)%len(r.values)]) {
			return
		}
	}
}

// newest returns a copy of the values, newest first.
func (r *ring[T]) newest() []T {
	all := make([]T, 0, len(r.values))
	r.each(func(v *T) bool {
		all = append(all, *v)
		return true
	})
	return all
}
