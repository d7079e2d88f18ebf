package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// call is a request to one group that has not been granted yet.
type call struct {
	ref       session.Ref
	group     *group
	owner     *leaseState
	claims    []statemachine.Claim
	began     time.Time
	multicall *multicall // nil if the call was made alone
	// queued is nil unless the request is queued.
	queued    atomic.Pointer[session.Queued]
	result    chan callResult       // buffered, so the group goroutine never blocks
	conflicts []statemachine.Holder // set before a rejection is sent to result
	early     *groupLease           // the grant, if it came before its turn; guarded by owner.mu
	longWait  *time.Timer           // runs logLongWait; nil until queued; only for the group goroutine
	completed bool                  // only for the group goroutine
	queues    bool                  // the request waits if its keys are locked
	tentative bool                  // a grant must be confirmed or withdrawn
}

// callResult is the result of a call. The zero value means granted.
type callResult struct {
	outcome Outcome
	err     error
}

func (g *group) startCall(owner *leaseState, req session.Request) *call {
	cl := g.newCall(owner, req)
	owner.callStarted(cl)
	cl.submit(req)
	return cl
}

func (g *group) newCall(owner *leaseState, req session.Request) *call {
	return &call{
		ref:       g.c.newRef(),
		group:     g,
		owner:     owner,
		claims:    req.Claims,
		began:     time.Now(),
		result:    make(chan callResult, 1),
		queues:    req.Wait,
		tentative: req.Tentative,
	}
}

// submit passes the request to the session.
func (cl *call) submit(req session.Request) {
	cl.group.inputs.Put(func(s *session.Session, now clock.Instant) {
		cl.group.calls[cl.ref] = cl
		s.Acquire(cl.ref, req, now)
	})
}

// cancel withdraws the request, whether or not it has been granted.
func (cl *call) cancel() {
	cl.group.inputs.Put(func(s *session.Session, now clock.Instant) {
		cl.markCompleted()
		s.Cancel(cl.ref, now)
	})
}

// complete delivers the first result and ignores later ones. Only the group goroutine calls it.
func (cl *call) complete(result callResult) {
	if !cl.completed {
		cl.markCompleted()
		cl.group.woken++
		cl.result <- result
	}
}

// markCompleted records that the caller waits no longer. Only the group goroutine calls it.
func (cl *call) markCompleted() {
	cl.completed = true
	if cl.longWait != nil {
		cl.longWait.Stop()
	}
}

const (
	// longWait is the time in a queue after which a call logs who holds its key.
	longWait = 5 * time.Second
	// longWaitLogsPerMinute keeps thousands of waiters from filling the log.
	longWaitLogsPerMinute = 10
)

// logLongWait logs who holds the call's keys. Acquire waits without a time limit, so a program
// whose key is never released would otherwise hang without a message.
//
// It runs only in development mode. In production, long waits are normal for the standbys of an
// election and the callers of a busy semaphore.
func (cl *call) logLongWait() {
	g := cl.group
	if g.view.err() != nil || !g.c.longWaitLogs.Allow() {
		return
	}
	key := cl.owner.keys[0]
	holders, cause := cl.blockers()
	if len(holders) > 0 {
		key = holders[0].Key
		cause = holders[0].describe() // a key in the cause would bypass NormalizeKey
	}
	waited := time.Since(cl.began).Round(time.Second)
	g.c.logger.Warn("still waiting for a key", "key", key, "waited", waited, "cause", cause)
}

// wait returns the call's result. It cancels the call if ctx is done, abort delivers an error,
// the view stops accepting requests, or the request loses its lease in another group.
func (cl *call) wait(ctx context.Context, abort <-chan error) callResult {
	var cause func() error
	select {
	case result := <-cl.result:
		return result
	case <-ctx.Done():
		cause = func() error { return cl.canceledError(ctx) }
	case <-cl.group.view.accepting.Done():
		cause = cl.group.view.err
	case err := <-abort:
		cause = func() error { return err }
	case <-cl.owner.lossChan():
		cause = cl.owner.err
	}
	// If several cases were ready, select chose one at random. Prefer the result.
	select {
	case result := <-cl.result:
		return result
	default:
	}
	// The group may grant the request between the check above and the cancellation. Nobody
	// receives that grant, but it does not leak: Session.Cancel also releases a granted request.
	cl.cancel()
	return callResult{OutcomeUnknown, cause()}
}

// canceledError describes what the call was waiting for when ctx was done.
func (cl *call) canceledError(ctx context.Context) error {
	err := contextError(ctx)
	g := cl.group
	queued := cl.queued.Load() != nil
	timedOut := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, errNoResponse)
	// If the request was queued and the group then became unreachable, the key may have been
	// released since. The outage is then the reason for the wait, not the last known holder.
	failing := g.failing()
	if !queued || failing {
		cause := fmt.Errorf("no response from group %d: %w", g.id, err)
		overloaded := g.limited.Load() && !failing
		if timedOut && overloaded {
			cause = fmt.Errorf("group %d is overloaded, so make fewer calls or allow them more time: %w", g.id, err)
		}
		return g.view.interrupted(cause, time.Since(cl.began))
	}
	holders, description := cl.blockers()
	return lockedAtDeadline(ctx, holders, fmt.Errorf("%s: %w", description, err))
}

// blockers returns the holders that a queued call waits for, and a description of them.
func (cl *call) blockers() (holders []Holder, description string) {
	holders = slices.DeleteFunc(cl.holders(), cl.sharesWith)
	if len(holders) == 0 {
		return nil, "queued behind another request"
	}
	description = holders[0].String() + formatMore(len(holders)-1)
	if len(cl.owner.keys) == 1 {
		description = holders[0].describe() // the caller already names the key
	}
	if !cl.group.route.Local() {
		description += " (as of the start of the wait)"
	}
	return holders, description
}

// sharesWith reports whether both the call and h want h's key as a shared lock, so that h is
// not the reason for a wait.
func (cl *call) sharesWith(h Holder) bool {
	return h.Access.Mode == ModeShared && slices.ContainsFunc(cl.claims, func(c statemachine.Claim) bool {
		return c.Key == h.Key && c.Mode == statemachine.Shared
	})
}

// holders returns the holders of the call's keys without blocking. Unless the local
// replica is in use, they are the holders at the time of queuing.
func (cl *call) holders() []Holder {
	if g := cl.group; g.route.Local() {
		return holdersOf(g.c.host.Holders(g.id, cl.claims))
	}
	if queued := cl.queued.Load(); queued != nil {
		return holdersOf(queued.Holders)
	}
	return nil
}
