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

const (
	graceDivisor = 2 // a promotion gives each request TTL/graceDivisor to be renewed
	maxTTLs      = 2 // no request lasts longer than this many TTLs after its renewal
)

// deadline returns when a session's requests with the given TTL expire. This replica applied
// the session's last batch at renewed and was last promoted at promoted.
//
// The holder stops trusting its lease 0.9*TTL after sending that batch, and the replica
// applied it after it was sent. Any time from renewed+TTL on is therefore safe.
//
// No session can renew while the group has no leader. A new leader that used only
// renewed+TTL would expire the requests of live processes before their retries arrive. So
// each session also gets a grace period of TTL/2 from the promotion.
//
// If elections followed each other within that period, each would extend a dead holder's
// lease again. The cap of renewed+2*TTL prevents that (G6 in docs/reference/guarantees.md).
//
// Only the last promotion needs to be stored, because its grace period ends after those of
// all earlier ones, and the cap does not depend on it.
func deadline(renewed, promoted clock.Instant, ttl time.Duration) clock.Instant {
	ttl = min(ttl, maxDuration)
	graceEnd := promoted.Add(ttl / graceDivisor)
	latest := renewed.Add(maxTTLs * ttl)
	return min(max(renewed.Add(ttl), graceEnd), latest)
}

// checkpointInterval is how often the leader commits the remainder of a minimum hold or detached
// lock. A replica that restarts does not know how long a timer has run, and starts it again from
// the duration in the lock table. Without checkpoints, daily restarts could keep a hold of 24 hours
// from ever ending.
const checkpointInterval = time.Minute

// timerSet holds the running timers, in one queue for each tenant.
//
// Suppose that a million timers of one tenant elapse together. The group needs at least ten seconds
// to end them. In a single queue, the timers of every other tenant would wait for that long.
type timerSet struct {
	byTimer map[statemachine.Timer]*timerEntry
	queues  map[statemachine.Process]*timerQueue // none is empty
}

func newTimerSet() timerSet {
	return timerSet{map[statemachine.Timer]*timerEntry{}, map[statemachine.Process]*timerQueue{}}
}

// timerQueue is a priority queue of the timers of one tenant.
type timerQueue struct {
	tenant  statemachine.Process
	entries []*timerEntry // min-heap, ordered by due
	pending pendingTimers
}

// pendingTimers describes the commands for a queue that were proposed and may not have been
// applied.
type pendingTimers struct {
	commands int
	keys     int
	last     statemachine.Timer // that of the latest command
	until    clock.Instant      // when they cease to count
}

// full reports whether the commands amount to a full entry.
func (p pendingTimers) full() bool {
	return p.commands >= statemachine.MaxExpiriesPerEntry || p.keys >= statemachine.MaxEntryKeys
}

type timerEntry struct {
	statemachine.Timer
	end        clock.Instant
	due        clock.Instant // end, or the time of the next checkpoint or retry
	queue      *timerQueue
	position   int    // in queue.entries
	extensions uint64 // see statemachine.TimerStarted
}

// start adds a timer, brings its end forward or extends it. It returns when the timer is next due.
func (s timerSet) start(now clock.Instant, tenant statemachine.Process, t statemachine.TimerStarted) clock.Instant {
	d := min(t.Duration, maxDuration)
	if t.Kind == statemachine.TimerMinHold || t.Kind == statemachine.TimerLockDelay || t.Kind == statemachine.TimerDetached {
		// These timers promise that the key stays locked for at least d. This clock may run
		// 5% fast, so wait that much longer. The other kinds end a lease, and need no margin
		// here because the holder gives the lease up early by its own clock.
		d += d / clock.DriftDivisor
	}
	e := s.byTimer[t.Timer]
	if e == nil {
		q := s.queues[tenant]
		if q == nil {
			q = &timerQueue{tenant: tenant}
			s.queues[tenant] = q
		}
		e = &timerEntry{Timer: t.Timer, end: math.MaxInt64, queue: q, extensions: t.Extensions}
		s.byTimer[t.Timer] = e
		heap.Push(q, e)
	}
	if t.Extensions > e.extensions {
		// The timer stays due when it was, or frequent extensions would postpone its checkpoints
		// forever.
		e.extensions = t.Extensions
		e.end = max(e.end, now.Add(d))
		return e.due
	}
	e.end = min(e.end, now.Add(d))
	e.schedule(e.next(now))
	return e.due
}

// next returns the time of the next checkpoint, or else the end.
func (e *timerEntry) next(now clock.Instant) clock.Instant {
	if e.Kind.HasCheckpoints() {
		return min(e.end, now.Add(checkpointInterval))
	}
	return e.end
}

// remaining returns what is left of the duration of a timer that has checkpoints.
//
// The end includes the 5% that timerSet.start added for clock drift, and every replica adds 5% to a
// committed remainder again. remaining divides by 1.05, so that the margin is not counted twice.
func (e *timerEntry) remaining(now clock.Instant) time.Duration {
	left := e.end.Sub(now)
	return left - left/(clock.DriftDivisor+1)
}

func (e *timerEntry) schedule(due clock.Instant) {
	e.due = due
	heap.Fix(e.queue, e.position)
}

// stop deletes a timer if it is present.
func (s timerSet) stop(t statemachine.Timer) {
	e := s.byTimer[t]
	if e == nil {
		return
	}
	delete(s.byTimer, t)
	heap.Remove(e.queue, e.position)
	if e.queue.Len() == 0 {
		delete(s.queues, e.queue.tenant)
	}
}

// applied records that an entry has stopped or shortened t. If that was the last pending command of
// its queue, the queue may propose more. applied reports whether the queue was waiting for this.
func (s timerSet) applied(now clock.Instant, t statemachine.Timer) bool {
	e := s.byTimer[t]
	if e == nil || e.queue.pending.last != t {
		return false
	}
	pending := &e.queue.pending
	if !pending.full() {
		*pending = pendingTimers{}
		return false
	}
	pending.until = now.Add(batchInterval)
	return true
}

// due returns when the queue can next propose a command.
func (q *timerQueue) due() clock.Instant {
	if q.pending.full() {
		return max(q.entries[0].due, q.pending.until)
	}
	return q.entries[0].due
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
