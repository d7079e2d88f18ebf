package coordinator

import (
	"cmp"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// multicall holds the calls that a request has made to several groups at once. deadlock.KeepParts
// gives the rules. It is guarded by the mu of the request.
//
// The acquiring goroutine waits for the calls in order, and leaseState.call is the one that it has
// reached. The grant of a later call stays in call.early until then. It is not a part of the lease,
// so neither the caller nor an observer learns of it if it is withdrawn. The group goroutines
// withdraw calls as the answers arrive, without waking the acquiring goroutine.
type multicall struct {
	// calls starts with the call that the acquiring goroutine has reached, and omits those that
	// were withdrawn. states has one element for each.
	calls  []*call
	states []deadlock.PartState

	timer   *time.Timer // sets overdue; nil until a part is early
	overdue bool
}

// multicallSize returns how many of the remaining parts of a request to ask for at once.
func multicallSize(parts []groupClaims) int {
	for i, part := range parts {
		// The group is unlikely to answer soon, so later parts would only be withdrawn again.
		if part.group.renewalFailing.Load() || part.group.limited.Load() {
			return i + 1
		}
		// Suppose A and B call TryAcquireAll for keys a and b in a loop. A gets a, and B gets b. B
		// fails and withdraws b, but asks for it again in the same batch, so A never finds it free
		// and fails too. To end that, B asks for b only once it has a.
		//
		// The rule covers all keys in the group of a. B may instead try b with each of many locked
		// keys in turn, which would also keep b locked although B never gets to use it. So would
		// callers that repeat AcquireAll with a short timeout.
		if part.group.lastSetFailed.Load() {
			return i + 1
		}
	}
	return len(parts)
}

// startMulticall requests all of parts at once, and returns the first call. req is the request for
// the first part. The others are the same, except that they do not queue.
func (s *leaseState) startMulticall(parts []groupClaims, req session.Request) *call {
	mc := &multicall{calls: make([]*call, len(parts)), states: make([]deadlock.PartState, len(parts))}
	later := req
	later.Wait = false
	later.Holding = nil
	later.Nested = false
	later.Followed = false
	later.FirstGroup = cmp.Or(req.FirstGroup, parts[0].group.id)
	later.Tentative = true // see tentativeWait
	if !req.Wait {
		// A tentative request never queues. Zero tells the group that the caller will not repeat
		// it, so a rejection counts toward the hot keys; see statemachine.Machine.OnAcquire.
		later.MaxWaiters = 0
	}

	// Hold mu until all calls are submitted. Otherwise the answer to the first could withdraw a
	// later one, whose Cancel would precede its Acquire and have no effect.
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, part := range parts {
		if i > 0 {
			req = later
		}
		req.Claims = part.claims
		mc.calls[i] = part.group.newCall(s, req)
		mc.calls[i].multicall = mc
		mc.calls[i].submit(req)
	}
	s.callsStartedLocked(mc.calls...)
	return mc.calls[0]
}

// nextCall moves on to the next call of the multicall, after the current one was granted. It
// returns nil if there is none, so that the request needs another multicall for its remaining
// parts.
func (s *leaseState) nextCall() *call {
	s.mu.Lock()
	defer s.mu.Unlock()
	mc := s.call.multicall
	if mc == nil || len(mc.calls) == 1 {
		s.endMulticallLocked()
		return nil
	}
	cl := mc.calls[1]
	if p := cl.early; p != nil {
		// The request never relied on this part, so its loss need not end the attempt.
		if deadline, _ := p.deadline(); p.lost || s.c.now() >= deadline {
			s.endMulticallLocked()
			return nil
		}
		s.addPartLocked(p)
	}
	mc.calls = mc.calls[1:]
	mc.states = mc.states[1:]
	s.call = cl
	return cl
}

// markConflict records that the call was queued or rejected.
func (cl *call) markConflict() {
	if cl.multicall == nil {
		return
	}
	cl.owner.mu.Lock()
	defer cl.owner.mu.Unlock()
	cl.multicall.answeredLocked(cl, deadlock.PartConflict)
}

// answeredLocked records the answer to cl, unless that was withdrawn. mc may be nil.
func (mc *multicall) answeredLocked(cl *call, state deadlock.PartState) {
	if mc == nil {
		return
	}
	if i := slices.Index(mc.calls, cl); i >= 0 {
		mc.states[i] = state
		mc.decideLocked(cl.owner)
	}
}

// decideLocked withdraws the calls that s must not keep.
func (mc *multicall) decideLocked(s *leaseState) {
	keep, early := deadlock.KeepParts(mc.states, mc.overdue)
	mc.withdrawFrom(keep)
	if !early || mc.timer != nil {
		return
	}
	mc.timer = time.AfterFunc(deadlock.EarlyLimit(s.c.electionTimeout()), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		mc.overdue = true
		mc.decideLocked(s)
	})
}

// endMulticallLocked withdraws the calls that the acquiring goroutine has not reached.
func (s *leaseState) endMulticallLocked() {
	if s.call == nil || s.call.multicall == nil {
		return
	}
	mc := s.call.multicall
	mc.withdrawFrom(1)
	if mc.timer != nil {
		mc.timer.Stop()
	}
}

// withdrawFrom cancels the calls from index i on. Cancel leaves no minimum hold or lock-delay.
func (mc *multicall) withdrawFrom(i int) {
	for _, cl := range mc.calls[i:] {
		cl.cancel()
	}
	mc.calls = mc.calls[:i]
	mc.states = mc.states[:i]
}

// confirmDelayDivisor sets the delay of a lazy confirmation, as a fraction of the election timeout.
const confirmDelayDivisor = 20

// confirm tells the group that the request keeps the tentative part that cl obtained.
//
// That takes a log entry, and the release of a short lease would wait behind it. If lazy is set,
// confirm therefore sends it after a delay, and only if the part is still held. Tries wait
// meanwhile.
func (cl *call) confirm(lazy bool) {
	send := func() {
		cl.group.inputs.Put(func(s *session.Session, _ clock.Instant) { s.ConfirmUse(cl.ref) })
	}
	if !lazy {
		send()
		return
	}
	time.AfterFunc(cl.group.c.electionTimeout()/confirmDelayDivisor, func() {
		if !wait.IsClosed(cl.owner.finishedChan()) {
			send()
		}
	})
}
