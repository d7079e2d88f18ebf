package callstream

import (
	"bytes"
	"container/list"
	"math"
	"slices"
	"time"
)

const (
	// batchBytes is the length at which a frame takes no further message.
	batchBytes = 32 << 10
	// envelopeBytes stands for the keys and numbers of a message. It also keeps a frame below
	// maxFrameMessages.
	envelopeBytes = 48
	// maxLateTime is about how long a message can take through the buffers of a full link. With
	// much more, take would reorder messages that are all in time, and so let some of them expire.
	maxLateTime = 250 * time.Millisecond
)

// classBytes has the size of the longest message of each class. The classes share a stream equally,
// so that no message waits behind many that are far larger. A message of the last class exceeds
// batchBytes, so it has a frame to itself, and no frame exceeds maxFrameBytes.
var classBytes = [...]int{smallBytes, 32 << 10, 256 << 10, math.MaxInt}

// An outgoing is a message that waits to be written. Unless it is withdrawn, exactly one of encode
// and discard is called.
type outgoing interface {
	size() int
	isLate(now time.Time) bool
	isExpired(now time.Time) bool
	encode(frame *bytes.Buffer)
	discard()
}

// An expiry says until when a queued message is of use. In the zero value, it always is.
type expiry struct {
	deadline time.Time // of the caller
	lateAt   time.Time // from then on, the message may arrive after the deadline
}

// newExpiry returns the expiry of a message that is queued now. The zero time means that its caller
// has no deadline.
func newExpiry(deadline time.Time) expiry {
	if deadline.IsZero() {
		return expiry{}
	}
	lateTime := min(time.Until(deadline)/4, maxLateTime)
	return expiry{deadline: deadline, lateAt: deadline.Add(-lateTime)}
}

func (e *expiry) isLate(now time.Time) bool { return !e.deadline.IsZero() && now.After(e.lateAt) }

func (e *expiry) isExpired(now time.Time) bool { return !e.deadline.IsZero() && now.After(e.deadline) }

// A queue holds the messages that wait for one stream. The zero value is ready to use. It is not
// safe for concurrent use.
//
// The classes share the link by bytes, through start-time fair queuing. Each class counts the bytes
// that it has sent, and the waiting class with the lowest count sends the next frame. If each sent
// one frame in turn, a few large messages would take 97% of the link.
type queue struct {
	classes [len(classBytes)]list.List // of outgoing, oldest first
	sent    [len(classBytes)]int64     // the count of each class
	// floor is the count at which the last frame began. A class that was idle resumes there.
	// Otherwise it would shut out the others until it had caught up with them.
	floor int64
}

// add queues m, and returns its place for remove.
func (q *queue) add(m outgoing) *list.Element {
	class, _ := slices.BinarySearch(classBytes[:], m.size())
	q.sent[class] = max(q.sent[class], q.floor)
	return q.classes[class].PushBack(m)
}

// remove removes a message, and reports whether it was still queued.
func (q *queue) remove(place *list.Element) bool {
	before := q.len()
	for class := range q.classes {
		q.classes[class].Remove(place) // has no effect on an element of another list, or of none
	}
	return q.len() < before
}

func (q *queue) len() (messages int) {
	for class := range q.classes {
		messages += q.classes[class].Len()
	}
	return messages
}

// largeLen returns the number of messages that are longer than smallBytes.
func (q *queue) largeLen() int { return q.len() - q.classes[0].Len() }

// nextClass returns the class that sends the next frame. It reports false if the queue is empty.
func (q *queue) nextClass() (next int, ok bool) {
	for class := range q.classes {
		isWaiting := q.classes[class].Len() > 0
		if isWaiting && (!ok || q.sent[class] < q.sent[next]) {
			next = class
			ok = true
		}
	}
	return next, ok
}

// take appends the messages of the next frame to batch. It discards those that have expired.
//
// Suppose that more messages are queued than the link can carry, and that they are sent in order.
// The wait grows until each leaves just before its caller gives up, so the link is full, and no
// call succeeds. So while the oldest message is late, the newest goes first, and the oldest
// expires.
func (q *queue) take(batch []outgoing) []outgoing {
	class, ok := q.nextClass()
	if !ok {
		return batch
	}
	messages := &q.classes[class]
	now := time.Now()
	size := 0
	for size < batchBytes && messages.Len() > 0 {
		place := messages.Front()
		oldest := place.Value.(outgoing)
		if oldest.isLate(now) && !oldest.isExpired(now) {
			place = messages.Back()
		}
		m := messages.Remove(place).(outgoing)
		if m.isExpired(now) {
			m.discard()
			continue
		}
		batch = append(batch, m)
		size += m.size() + envelopeBytes
	}
	q.floor = q.sent[class]
	q.sent[class] += int64(size)
	return batch
}

// discardAll empties the queue.
func (q *queue) discardAll() {
	for class := range q.classes {
		messages := &q.classes[class]
		for messages.Len() > 0 {
			messages.Remove(messages.Front()).(outgoing).discard()
		}
	}
}
