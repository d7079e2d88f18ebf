package coordinator

import (
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
)

// leasePhase is the state of a leaseState. The public [State] is derived from it, from
// the clock, and from the health of the groups.
//
// A phase answers two questions. Its row says how far the request got, and its column says
// how far its end has progressed:
//
//	                          live        ended                 releasing
//	some group has not
//	granted the request       acquiring   attemptLost, failed   aborted
//	all groups have granted
//	it, but no caller has it  granted     grantLost             discarded
//	a caller has the lease    held        lost                  releasing
//
// A request moves down only while it is live, and otherwise moves right. The one exception
// is that attemptLost returns to acquiring: no caller has seen that attempt, so its end can
// be undone. The usual path is acquiring, granted, held, releasing.
//
// In the middle column the lease is no longer valid, but the groups may still have its keys
// locked. In the last column nobody needs to release it any more, and it remains only until
// the groups confirm its removal; see leaseState.finished. In both, leaseState.endErr says
// why it ended.
type leasePhase uint8

const (
	// phaseAcquiring: the request is visiting its groups, and may have some of its parts.
	phaseAcquiring leasePhase = iota
	// phaseAttemptLost: a part was lost, for a reason that permits another attempt. The
	// acquiring goroutine calls restart or abort next.
	phaseAttemptLost
	// phaseFailed: a part was revoked or reached its max hold, or the coordinator is
	// stopping. The acquiring goroutine calls abort next.
	phaseFailed
	// phaseAborted: the acquire has returned an error.
	phaseAborted

	// phaseGranted: the lease is waiting for a caller. Only a request with an ID stays in
	// this phase, because a background goroutine acquires it; see dedupEntry.
	phaseGranted
	// phaseGrantLost: the lease ended before a caller received it.
	phaseGrantLost
	// phaseDiscarded: the lease was given up without having reached a caller.
	phaseDiscarded

	// phaseHeld: a caller has the lease and is responsible for releasing it.
	phaseHeld
	// phaseLost: the lease has ended, but keys may stay locked until the holder releases it.
	phaseLost
	// phaseReleasing: the holder has released the lease, or it was lost and needs no release.
	phaseReleasing

	numPhases
)

// leaseTrigger is a cause of a change of phase.
type leaseTrigger string

const (
	onActivate    leaseTrigger = "activate"     // the last group has granted the request
	onDeliver     leaseTrigger = "deliver"      // a caller receives the lease
	onLoseAttempt leaseTrigger = "lose attempt" // a part is lost, and the request may start again
	onRestart     leaseTrigger = "restart"      // the request starts again
	onLose        leaseTrigger = "lose"         // the lease is lost for good
	onRelease     leaseTrigger = "release"      // the parts are released, or no longer need to be
)

type leaseTransition struct {
	trigger leaseTrigger
	to      leasePhase
}

// leaseTransitions lists the valid transitions from each phase. Any other is a bug.
var leaseTransitions = [numPhases][]leaseTransition{
	phaseAcquiring: {
		{onActivate, phaseGranted},
		{onLoseAttempt, phaseAttemptLost},
		{onLose, phaseFailed},
		{onRelease, phaseAborted},
	},
	phaseAttemptLost: {
		{onRestart, phaseAcquiring},
		{onRelease, phaseAborted},
	},
	phaseFailed: {
		{onRelease, phaseAborted},
	},
	phaseGranted: {
		{onDeliver, phaseHeld},
		{onLose, phaseGrantLost},
		{onRelease, phaseDiscarded},
	},
	phaseGrantLost: {
		{onRelease, phaseDiscarded},
	},
	phaseHeld: {
		{onDeliver, phaseHeld}, // to another caller with the same request ID
		{onLose, phaseLost},
		{onRelease, phaseReleasing},
	},
	phaseLost: {
		{onRelease, phaseReleasing},
	},
}

var phaseNames = [numPhases]string{
	phaseAcquiring:   "acquiring",
	phaseAttemptLost: "attemptLost",
	phaseFailed:      "failed",
	phaseAborted:     "aborted",
	phaseGranted:     "granted",
	phaseGrantLost:   "grantLost",
	phaseDiscarded:   "discarded",
	phaseHeld:        "held",
	phaseLost:        "lost",
	phaseReleasing:   "releasing",
}

func (p leasePhase) String() string { return phaseNames[p] }

// activated reports whether all groups have granted the request. It may have ended since.
func (p leasePhase) activated() bool {
	return p == phaseGranted || p == phaseGrantLost || p == phaseDiscarded || p.delivered()
}

// delivered reports whether a caller has received the lease. It may have ended since.
func (p leasePhase) delivered() bool {
	return p == phaseHeld || p == phaseLost || p == phaseReleasing
}

// releasing reports whether the request has ended and nobody needs to release it any more.
func (p leasePhase) releasing() bool {
	return p == phaseAborted || p == phaseDiscarded || p == phaseReleasing
}

var errInvalidTransition = errors.New("internal error: invalid lease transition")

// transitionLocked applies trigger to the phase. No other code changes the phase.
//
// If leaseTransitions has no such transition, transitionLocked logs that, keeps the phase and
// returns an error. Its callers then take the safe side: they do not hand out a lease or
// release a key, but they do still report a loss to the holder.
func (s *leaseState) transitionLocked(trigger leaseTrigger) error {
	for _, t := range leaseTransitions[s.phase] {
		if t.trigger == trigger {
			s.phase = t.to
			return nil
		}
	}
	err := fmt.Errorf("%w: %s in phase %v", errInvalidTransition, trigger, s.phase)
	if hooks.PanicOnBug.Load() {
		panic(err)
	}
	// err names no key. As a string, it is logged in full even with NormalizeKey.
	s.c.logger.Error("lease is in an unexpected state; please report this bug", "key", s.keys[0], "cause", err.Error())
	return err
}
