package expiry

import (
	"cmp"
	"container/heap"
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// maxDuration caps durations so that deadline arithmetic cannot overflow. TTLs
// come from the log, where a faulty node may have written any value.
const maxDuration = time.Duration(math.MaxInt64 / 8)

// deadline returns when a session's requests with the given TTL expire. This
// replica applied the session's last batch at renewed and was last promoted at
// promoted.
//
// The holder stops trusting its lease 0.9*TTL after sending that batch, so
// renewed+TTL is safe. A leader change may have prevented renewals, so the
// session also gets a grace period of TTL/2 from the promotion. The cap of
// renewed+2*TTL keeps repeated elections from extending a dead holder's lease
// forever (G6 in docs/guarantees.md).
//
// A promotion at p turns a deadline d into min(max(d, p+TTL/2), renewed+2*TTL).
// The cap is constant and later promotions dominate earlier ones, so only the
// last promotion needs to be stored.
func deadline(renewed, promoted clock.Instant, ttl time.Duration) clock.Instant {
	ttl = min(ttl, maxDuration)
	return min(max(renewed.Add(ttl), promoted.Add(ttl/2)), renewed.Add(2*ttl))
}

// checkpointInterval is how often the leader records the progress of a minimum hold.
// Without checkpoints, daily restarts could keep a long one from ever ending.
const checkpointInterval = time.Minute

// timerQueue is a priority queue of the running timers.
type timerQueue struct {
	entries []*timerEntry // min-heap, ordered by due
	byTimer map[statemachine.Timer]*timerEntry
}

type timerEntry struct {
	statemachine.Timer
	end      clock.Instant
	due      clock.Instant // end, or the time of the next checkpoint or retry
	position int           // in entries
}

// start adds a timer or brings its end forward. It returns when the timer is next due.
func (q *timerQueue) start(now clock.Instant, t statemachine.TimerStarted) clock.Instant {
	d := min(t.Duration, maxDuration)
	if t.Kind == statemachine.TimerMinHold || t.Kind == statemachine.TimerLockDelay {
		// This clock may run 5% fast. For the other kinds, the holder allows for that.
		d += d / 20
	}
	e := q.byTimer[t.Timer]
	if e == nil {
		if q.byTimer == nil {
			q.byTimer = make(map[statemachine.Timer]*timerEntry)
		}
		e = &timerEntry{Timer: t.Timer, end: math.MaxInt64}
		q.byTimer[t.Timer] = e
		heap.Push(q, e)
	}
	e.end = min(e.end, now.Add(d))
	q.schedule(e, e.next(now))
	return e.due
}

// next returns the time of the next checkpoint, or else the end.
func (e *timerEntry) next(now clock.Instant) clock.Instant {
	if e.Kind == statemachine.TimerMinHold {
		return min(e.end, now.Add(checkpointInterval))
	}
	return e.end
}

func (q *timerQueue) schedule(e *timerEntry, due clock.Instant) {
	e.due = due
	heap.Fix(q, e.position)
}

// stop deletes a timer if it is present.
func (q *timerQueue) stop(t statemachine.Timer) {
	if e, ok := q.byTimer[t]; ok {
		heap.Remove(q, e.position)
		delete(q.byTimer, t)
	}
}

// Len, Less, Swap, Push and Pop implement heap.Interface.

func (q *timerQueue) Len() int { return len(q.entries) }

// Less breaks ties to keep plans deterministic.
func (q *timerQueue) Less(i, j int) bool {
	a, b := q.entries[i], q.entries[j]
	return cmp.Or(cmp.Compare(a.due, b.due), cmp.Compare(a.Token, b.Token), cmp.Compare(a.Kind, b.Kind)) < 0
}

func (q *timerQueue) Swap(i, j int) {
	q.entries[i], q.entries[j] = q.entries[j], q.entries[i]
	q.entries[i].position = i
	q.entries[j].position = j
}

func (q *timerQueue) Push(x any) {
	e := x.(*timerEntry)
	e.position = len(q.entries)
	q.entries = append(q.entries, e)
}

func (q *timerQueue) Pop() any {
	last := len(q.entries) - 1
	e := q.entries[last]
	q.entries[last] = nil
	q.entries = q.entries[:last]
	return e
}
