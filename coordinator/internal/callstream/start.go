package callstream

import (
	"errors"
	"runtime"
	"time"
)

const (
	// slotsPerProcessor is the number of start slots; see awaitProcessor.
	slotsPerProcessor = 16
	// slotTime is for how long a slot starts calls in one round of Go's scheduler. With much less,
	// a process that has other work would start too few calls that compute. With twice as
	// much, a round takes so long that the owner reads a flood's calls too late to refuse them.
	slotTime = 8 * time.Millisecond
)

// A slot allows one call after another to start, until its time has passed.
type slot struct{ until time.Time }

// newSlots returns a channel that holds all slots of the process.
func newSlots() chan slot {
	slots := make(chan slot, slotsPerProcessor*runtime.GOMAXPROCS(0))
	for range cap(slots) {
		slots <- slot{}
	}
	return slots
}

var errBusy = errors.New("the owner has had no processor free for the call in half of its time: try again later")

// An Accepted is a request that has reached its owner.
type Accepted struct {
	*Request
	Arrived time.Time // TimeLeft counts from then
}

// Deadline returns when the caller gives up at the latest, or the zero time if it has no deadline.
func (r Accepted) Deadline() time.Time {
	if r.TimeLeft <= 0 {
		return time.Time{}
	}
	return r.Arrived.Add(r.TimeLeft)
}

// start runs a request on a new goroutine, which passes the reply to respond. It returns ErrFull if
// the request does not fit into the budget.
func (h *Hub) start(s *service, request *Request, respond func(*reply)) error {
	r := Accepted{Request: request, Arrived: time.Now()}
	cost := acceptedCost(request)
	if !h.accepted.take(cost, limitFor(request)) {
		s.Overloaded(r, ErrFull)
		return ErrFull
	}
	go func() {
		a := &reply{hub: h, reserved: cost}
		a.Answer = Answer{Status: StatusUnknown, Text: "the handler has called runtime.Goexit"}
		defer func() {
			a.ID = r.ID
			a.expiry = newExpiry(r.Deadline())
			respond(a)
		}()
		if !h.awaitProcessor(r) {
			s.Overloaded(r, errBusy)
			a.Answer = refusal(errBusy)
			return
		}
		growStack(0)
		a.Answer = s.Run(r)
	}()
	return nil
}

// awaitProcessor blocks until r may start. It reports false if half of r's time passes first.
//
// The goroutines that renew the process's leases wait behind every other runnable goroutine. If
// thousands of handlers that compute started at once, the leases would expire. So:
//
//  1. A call takes one of the few slots. While it waits for one, it is not runnable.
//  2. If the slot's time has passed, the call yields, so that the runnable goroutines go first.
//     Then it gives the slot a new slotTime.
//  3. It returns the slot, and runs.
//
// So in each round of the scheduler, a slot starts as many handlers as compute for slotTime, or
// many that return or block at once. A limit on the running handlers would refuse those that only
// wait. And if every call yielded, a process that is busy with other work could start only a few
// calls a second.
func (h *Hub) awaitProcessor(r Accepted) bool {
	if h.acceptedCalls() <= int64(cap(h.slots)) {
		return true
	}
	s, ok := h.takeSlot(r)
	if !ok {
		return false
	}
	if time.Until(s.until) <= 0 {
		runtime.Gosched()
		s.until = time.Now().Add(slotTime)
	}
	h.slots <- s
	return true
}

// takeSlot implements step 1 of awaitProcessor. It needs no timer if a slot is free.
func (h *Hub) takeSlot(r Accepted) (_ slot, ok bool) {
	select {
	case s := <-h.slots:
		return s, true
	default:
	}
	var tooLate <-chan time.Time
	if r.TimeLeft > 0 {
		tooLate = time.After(r.TimeLeft/2 - time.Since(r.Arrived))
	}
	select {
	case s := <-h.slots:
		return s, true
	case <-tooLate:
		return slot{}, false
	}
}

// growStack makes a new goroutine's stack large enough for a typical call, while that is cheap.
// Otherwise the runtime copies it twice from within the decoder, which takes a tenth of a short
// call's time. The index keeps the compiler from removing the array.
//
//go:noinline
func growStack(index int) byte {
	var frame [4 << 10]byte
	return frame[index]
}
