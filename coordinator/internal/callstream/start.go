package callstream

import (
	"errors"
	"runtime"
	"time"
)

// startsPerRound is the number of calls, for each processor, that start in one round of Go's
// scheduler.
const startsPerRound = 16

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
		a := &reply{budget: &h.accepted, reserved: cost}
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
//  1. A call takes one of the few slots of h.starts. While it waits for one, it is not runnable.
//  2. It yields, so that the goroutines that are runnable go first.
//  3. It frees the slot, and runs.
//
// So only a few calls start in each round of the scheduler. A handler that blocks adds no time to a
// round, so any number of those can run at once, which a limit on running handlers would not allow.
func (h *Hub) awaitProcessor(r Accepted) bool {
	if h.acceptedCalls() <= int64(cap(h.starts)) {
		return true
	}
	if !h.takeStartSlot(r) {
		return false
	}
	runtime.Gosched()
	<-h.starts
	return true
}

// takeStartSlot implements step 1 of awaitProcessor. It needs no timer if a slot is free.
func (h *Hub) takeStartSlot(r Accepted) bool {
	select {
	case h.starts <- struct{}{}:
		return true
	default:
	}
	var tooLate <-chan time.Time
	if r.TimeLeft > 0 {
		tooLate = time.After(r.TimeLeft/2 - time.Since(r.Arrived))
	}
	select {
	case h.starts <- struct{}{}:
		return true
	case <-tooLate:
		return false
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
