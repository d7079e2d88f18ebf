package raftnode

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lni/dragonboat/v4"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Propose submits a copy of data as one log entry of the group. It does not
// block. A timeout shorter than two ticks is raised to two ticks.
//
// The done callback runs exactly once, on any goroutine, before Close returns. It
// must not block or call Close. It receives nil if the entry was applied locally,
// or an error that wraps one of:
//
//   - ErrNotApplied, if the entry will never be applied. The error also wraps the
//     cause, such as ErrClosed, ErrUnknownGroup or ErrNotReady.
//   - ErrUnknownOutcome, if the timeout passed, the leader changed or the Node was
//     closed meanwhile.
//
// The result is only a hint. The events delivered to the Sink are authoritative.
func (n *Node) Propose(group statemachine.GroupID, data []byte, timeout time.Duration, done func(error)) {
	r := n.replica(group)
	if r == nil {
		done(fmt.Errorf("%w: %w: %d", ErrNotApplied, ErrUnknownGroup, group))
		return
	}
	if r.proposalsPaused.Load() {
		done(fmt.Errorf("%w: %w: transferring leadership", ErrNotApplied, ErrNotReady))
		return
	}
	if !n.guard.enter() {
		done(fmt.Errorf("%w: %w", ErrNotApplied, ErrClosed))
		return
	}
	r.proposed.Store(true)
	timeout = max(timeout, 2*n.cfg.tick())
	elected := r.nextLeader()
	request, err := n.host.Propose(r.session, data, timeout)
	if err == nil {
		n.waiters.Add(1) // under the guard, so it precedes the Wait in Close
	}
	n.guard.leave()
	if err != nil {
		done(submitError(err))
		return
	}
	go func() {
		defer n.waiters.Done()
		done(n.outcome(request, timeout, elected))
	}()
}

// outcomeGrace is how long to wait for Dragonboat to report a timeout. The report
// can be three ticks late, or never come if a hung disk stops the ticks.
func (c Config) outcomeGrace() time.Duration { return max(time.Second, 4*c.tick()) }

// outcome waits for the result of a proposal.
func (n *Node) outcome(request *dragonboat.RequestState, timeout time.Duration, elected <-chan struct{}) error {
	timer := time.NewTimer(timeout + n.cfg.outcomeGrace())
	defer timer.Stop()
	select {
	case result := <-request.ResultC():
		request.Release()
		return proposalError(result)
	case <-timer.C:
		return fmt.Errorf("%w: no result after %v", ErrUnknownOutcome, timeout+n.cfg.outcomeGrace())
	case <-elected: // a lost proposal must not occupy a flow control window until it times out
		return fmt.Errorf("%w: leader changed", ErrUnknownOutcome)
	case <-n.stopped:
	}
	// Dragonboat completes pending requests on shutdown. Prefer that result.
	select {
	case result := <-request.ResultC():
		request.Release()
		return proposalError(result)
	default:
		return fmt.Errorf("%w: node closed", ErrUnknownOutcome)
	}
}

// submitError translates an error from NodeHost.Propose.
func submitError(err error) error {
	switch {
	case errors.Is(err, dragonboat.ErrShardClosed):
		// Dragonboat also uses this error for requests that were pending at shutdown.
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	case errors.Is(err, dragonboat.ErrShardNotReady), errors.Is(err, dragonboat.ErrSystemBusy):
		return fmt.Errorf("%w: %w: %w", ErrNotApplied, ErrNotReady, err)
	case errors.Is(err, dragonboat.ErrClosed):
		return fmt.Errorf("%w: %w: %w", ErrNotApplied, ErrClosed, err)
	case errors.Is(err, dragonboat.ErrShardNotFound),
		errors.Is(err, dragonboat.ErrTimeoutTooSmall),
		errors.Is(err, dragonboat.ErrPayloadTooBig),
		errors.Is(err, dragonboat.ErrInvalidSession),
		errors.Is(err, dragonboat.ErrInvalidOperation),
		errors.Is(err, dragonboat.ErrInvalidDeadline),
		errors.Is(err, dragonboat.ErrDeadlineNotSet):
		return fmt.Errorf("%w: %w", ErrNotApplied, err)
	}
	return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
}

// A group without a leader drops every retry, so these errors are formatted only once.
var (
	errProposalDropped = fmt.Errorf("%w: %w: %w", ErrNotApplied, ErrNotReady, dragonboat.ErrShardNotReady)
	errBarrierDropped  = fmt.Errorf("%w: %w", ErrNotReady, dragonboat.ErrShardNotReady)
)

// proposalError translates the result of a submitted proposal. Only a dropped
// proposal is certain not to be applied.
func proposalError(result dragonboat.RequestResult) error {
	switch {
	case result.Completed():
		return nil
	case result.Dropped():
		return errProposalDropped
	case result.Timeout():
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, dragonboat.ErrTimeout)
	case result.Terminated():
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, dragonboat.ErrShardClosed)
	case result.Rejected():
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, dragonboat.ErrRejected)
	case result.Aborted():
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, dragonboat.ErrAborted)
	}
	return fmt.Errorf("%w: unrecognized result", ErrUnknownOutcome)
}

// Read performs a linearizable read: it calls fn with a state machine that
// reflects every entry committed before the call. It needs a round trip to a
// quorum but no log entry, and retries until ctx ends.
//
// The function runs under the replica's read lock and blocks the apply loop. It
// must be short, and must not call the Node or retain the state machine. It is
// not called if Read fails.
//
// If ctx ends, the error wraps both its cause and the error of the last attempt.
// Other errors are ErrClosed and ErrUnknownGroup.
func (n *Node) Read(ctx context.Context, group statemachine.GroupID, fn func(*statemachine.Machine)) error {
	r := n.replica(group)
	if r == nil {
		return fmt.Errorf("%w: %d", ErrUnknownGroup, group)
	}
	pause := time.NewTimer(0)
	defer pause.Stop()
	last := ErrNotReady
	var elected, committed <-chan struct{}
	for {
		select {
		case <-r.ctx.Done():
			return ErrClosed
		case <-ctx.Done():
		case <-pause.C:
		case <-elected:
		case <-committed:
		}
		// The select may choose the timer even though ctx has ended.
		if ctx.Err() != nil {
			return fmt.Errorf("raftnode: read group %d: %w (last attempt: %w)", group, context.Cause(ctx), last)
		}
		elected, committed = r.nextLeader(), r.firstCommit.changed.Next()
		// A new leader silently drops reads until it has committed an entry. Give it time
		// for that, and retry sooner while it is new.
		age := r.leaderAge()
		if settle := n.cfg.ElectionTimeout / 20; age < settle && !r.firstCommit.seen(n.Leader(group).Term) {
			pause.Reset(settle - age)
			continue
		}
		err := n.barrier(ctx, r, min(age, 2*n.cfg.ElectionTimeout))
		if err == nil {
			r.view(fn)
			return nil
		}
		if errors.Is(err, ErrClosed) {
			return err
		}
		if ctx.Err() == nil {
			last = err // an interrupted attempt must not hide the real cause
		}
		delay := n.cfg.ElectionTimeout / 10
		if n.Leader(group).Leader == 0 {
			delay = n.cfg.ElectionTimeout // thousands of clients may be waiting for the election
		}
		pause.Reset(delay)
	}
}

// View calls fn with the local state machine, which may be stale. It does not
// contact other nodes. The restrictions of Read apply to fn. The only error is
// ErrUnknownGroup.
func (n *Node) View(group statemachine.GroupID, fn func(*statemachine.Machine)) error {
	r := n.replica(group)
	if r == nil {
		return fmt.Errorf("%w: %d", ErrUnknownGroup, group)
	}
	r.view(fn)
	return nil
}

// WaitKey blocks until the holders of key may differ from those with the given
// protocol.Key.Digest. The error is ErrClosed, ErrUnknownGroup or the cause of ctx.
func (n *Node) WaitKey(ctx context.Context, group statemachine.GroupID, key string, digest uint64) error {
	r := n.replica(group)
	if r == nil {
		return fmt.Errorf("%w: %d", ErrUnknownGroup, group)
	}
	signal, cancel := r.watchers.Subscribe(key)
	defer cancel()
	changed, same := signal.Next(), true
	r.digestMu.Lock()
	if ctx.Err() == nil {
		r.view(func(m *statemachine.Machine) { same = protocol.Query{Key: key}.Eval(m).Key.Digest() == digest })
	}
	r.digestMu.Unlock()
	if !same {
		return nil
	}
	select {
	case <-changed:
		return nil
	case <-r.ctx.Done():
		return ErrClosed
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// barrier waits until this replica has applied every entry committed before the
// call. It makes one attempt and fails with ErrClosed, ErrNotReady or the cause
// of ctx.
func (n *Node) barrier(ctx context.Context, r *replica, timeout time.Duration) error {
	timeout = max(timeout, 2*n.cfg.tick())
	if !n.guard.enter() {
		return ErrClosed
	}
	elected := r.nextLeader()
	request, err := n.host.ReadIndex(uint64(r.group), timeout)
	n.guard.leave()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotReady, err)
	}
	timer := time.NewTimer(timeout + n.cfg.outcomeGrace())
	defer timer.Stop()
	select {
	case result := <-request.ResultC():
		request.Release()
		if r.ctx.Err() != nil {
			return ErrClosed // a newer replica of the group may have served the request
		}
		return barrierError(result)
	case <-elected: // the request may have gone to the previous leader
		return fmt.Errorf("%w: leader changed", ErrNotReady)
	case <-timer.C:
		return fmt.Errorf("%w: no result after %v", ErrNotReady, timeout+n.cfg.outcomeGrace())
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-n.closing:
		return ErrClosed
	}
}

// barrierError translates the result of a ReadIndex request.
func barrierError(result dragonboat.RequestResult) error {
	switch {
	case result.Completed():
		return nil
	case result.Terminated():
		return ErrClosed
	case result.Timeout():
		return fmt.Errorf("%w: %w", ErrNotReady, dragonboat.ErrTimeout)
	}
	return errBarrierDropped
}
