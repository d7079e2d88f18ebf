package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"

	"github.com/palisade-go/palisade/statemachine"
)

// engine is the Dragonboat NodeHost. It makes single attempts at requests, and keeps them
// from racing with NodeHost.Close.
type engine struct {
	groups groupTable
	timing timing
	host   *dragonboat.NodeHost // used only under guard
	guard  closeGuard

	failure       *failure
	forgetWorkers func() // see failure.adoptWorkers

	ctx     context.Context // ends when the Node fails or begins to close
	cancel  context.CancelFunc
	stopped chan struct{}  // closed when Dragonboat has stopped
	waiters sync.WaitGroup // goroutines that wait for proposal results
}

// startEngine creates the NodeHost. It starts no replica.
func startEngine(cfg config.NodeHostConfig, groups groupTable, timing timing, failure *failure) (*engine, error) {
	dir := cfg.NodeHostDir
	if err := setStepWorkers(dir, cfg.Expert.Engine.ExecShards); err != nil {
		return nil, err
	}
	var host *dragonboat.NodeHost
	var err error
	forgetWorkers := failure.adoptWorkers(func() {
		err = catchPanic(func() (err error) {
			host, err = dragonboat.NewNodeHost(cfg)
			return err
		})
	})
	if err == nil && host == nil {
		// NewNodeHost swallows a panic whose value is not an error.
		err = errors.New("NewNodeHost failed without an error")
	}
	if err != nil {
		forgetWorkers()
		return nil, startError(dir, err)
	}
	e := &engine{groups: groups, timing: timing, host: host, failure: failure, forgetWorkers: forgetWorkers, stopped: make(chan struct{})}
	e.ctx, e.cancel = context.WithCancel(context.Background())
	return e, nil
}

// drain ends e.ctx, rejects new calls and waits for those in progress.
func (e *engine) drain() {
	e.cancel()
	e.guard.close()
}

// stop closes the NodeHost after drain, and waits for the callbacks of all proposals.
func (e *engine) stop(dir string) error {
	err := closeHost(e.host, dir)
	e.forgetWorkers()
	close(e.stopped)
	e.waiters.Wait()
	return err
}

// closeHost must be the last call into Dragonboat.
func closeHost(host *dragonboat.NodeHost, dir string) error {
	err := catchPanic(func() error {
		host.Close()
		return nil
	})
	if err != nil {
		return fmt.Errorf("%w: close log in %s: %w", ErrEngine, dir, err)
	}
	return nil
}

// call runs fn unless the Node is closing. It converts a panic into an error.
func (e *engine) call(fn func(*dragonboat.NodeHost) error) error {
	if !e.guard.enter() {
		return ErrClosed
	}
	defer e.guard.leave()
	return catchPanic(func() error { return fn(e.host) })
}

// callSync runs a blocking Dragonboat request for at most two election timeouts.
func (e *engine) callSync(ctx context.Context, fn func(context.Context, *dragonboat.NodeHost) error) error {
	ctx, cancel := context.WithTimeout(ctx, e.timing.requestTimeout())
	defer cancel()
	stop := context.AfterFunc(e.ctx, cancel) // drain would otherwise wait for the timeout
	defer stop()
	return e.call(func(host *dragonboat.NodeHost) error { return fn(ctx, host) })
}

// pollsPerTick is how often engine.poll checks its condition.
const pollsPerTick = 10

// poll calls done until it returns true, ctx ends or the Node closes.
func (e *engine) poll(ctx context.Context, done func() bool) {
	for ctx.Err() == nil && !done() {
		select {
		case <-time.After(e.timing.tick() / pollsPerTick):
		case <-ctx.Done():
		case <-e.ctx.Done():
			return
		}
	}
}

// sendHeartbeats makes a leader send heartbeats before its next tick, by starting a ReadIndex request.
// If Dragonboat refuses the request, other reads are pending and have the same effect.
func (e *engine) sendHeartbeats(r *replica) {
	if !e.guard.enter() {
		return
	}
	defer e.guard.leave()
	_, _ = e.host.ReadIndex(uint64(r.group), e.timing.requestTimeout())
}

// requestTransfer implements Node.Transfer.
func (e *engine) requestTransfer(group statemachine.GroupID, to statemachine.NodeID) error {
	r := e.groups.get(uint64(group))
	if r == nil {
		return unknownGroupError(group)
	}
	id, ok := r.voterOn(to)
	if !ok {
		return fmt.Errorf("%w: node %d is not a voter of group %d", ErrNotReady, to, group)
	}
	if !e.guard.enter() {
		return ErrClosed
	}
	defer e.guard.leave()
	if err := e.host.RequestLeaderTransfer(uint64(group), uint64(id)); err != nil {
		return fmt.Errorf("%w: transfer group %d to node %d: %w", ErrNotReady, group, to, err)
	}
	return nil
}

// propose implements Node.Propose.
func (e *engine) propose(group statemachine.GroupID, data []byte, timeout time.Duration, done func(error)) {
	r := e.groups.get(uint64(group))
	if r == nil {
		done(fmt.Errorf("%w: %w", ErrNotApplied, unknownGroupError(group)))
		return
	}
	if r.transfer.proposalsPaused.Load() {
		done(fmt.Errorf("%w: %w: transferring leadership", ErrNotApplied, ErrNotReady))
		return
	}
	if !e.guard.enter() {
		done(fmt.Errorf("%w: %w", ErrNotApplied, ErrClosed))
		return
	}
	timeout = max(timeout, e.timing.minTimeout())
	elected := r.leader.next()
	request, err := e.host.Propose(r.session, data, timeout)
	if err == nil {
		e.waiters.Add(1) // under the guard, so it precedes the Wait in stop
	}
	e.guard.leave()
	if err != nil {
		done(submitError(err))
		return
	}
	go func() {
		defer e.waiters.Done()
		err := e.outcome(request, timeout, elected)
		if e.failure.err() != nil { // Dragonboat completes proposals that the state machine has ignored
			err = fmt.Errorf("%w: %w", ErrUnknownOutcome, e.failure.err())
		}
		done(err)
	}()
}

// outcome waits for the result of a proposal. The elected channel is closed when the replica
// learns of a new leader.
//
// A proposal that was forwarded to the previous leader may be lost, and Dragonboat would
// report that only at the timeout. Package relay limits the proposals in flight, so lost
// ones would hold back new ones until then. outcome therefore gives up when the leader
// changes.
func (e *engine) outcome(request *dragonboat.RequestState, timeout time.Duration, elected <-chan struct{}) error {
	timer := time.NewTimer(timeout + e.timing.outcomeGrace())
	defer timer.Stop()
	select {
	case result := <-request.ResultC():
		request.Release()
		return proposalError(result)
	case <-timer.C:
		return fmt.Errorf("%w: no result after %v", ErrUnknownOutcome, timeout+e.timing.outcomeGrace())
	case <-elected:
		return fmt.Errorf("%w: leader changed", ErrUnknownOutcome)
	case <-e.failure.cause.Done():
		return ErrUnknownOutcome
	case <-e.stopped: // handled below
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

// barrier waits until this replica has applied every entry committed before the
// call. It makes one attempt and fails with ErrClosed, ErrNotReady or the cause
// of ctx.
func (e *engine) barrier(ctx context.Context, r *replica, timeout time.Duration) error {
	timeout = max(timeout, e.timing.minTimeout())
	if !e.guard.enter() {
		return ErrClosed
	}
	elected := r.leader.next()
	request, err := e.host.ReadIndex(uint64(r.group), timeout)
	e.guard.leave()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotReady, err)
	}
	timer := time.NewTimer(timeout + e.timing.outcomeGrace())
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
		return fmt.Errorf("%w: no result after %v", ErrNotReady, timeout+e.timing.outcomeGrace())
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-e.ctx.Done():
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

// catchPanic runs call and converts a panic into an error.
func catchPanic(call func() error) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = panicError(value)
		}
	}()
	return call()
}

// closeGuard keeps calls into Dragonboat from racing with NodeHost.Close, which frees
// resources without locking. A caller that holds the guard while it waits for a result must
// stop waiting when engine.ctx ends.
//
// replica.receiving uses the same type to keep snapshot chunks from racing with the deletion
// of a replica.
type closeGuard struct {
	mu     sync.RWMutex
	closed bool
}

// enter reports whether Dragonboat may be called. If so, the caller must call
// leave.
func (g *closeGuard) enter() bool {
	g.mu.RLock()
	if g.closed {
		g.mu.RUnlock()
		return false
	}
	return true
}

func (g *closeGuard) leave() { g.mu.RUnlock() }

// close rejects new calls and waits for those in progress.
func (g *closeGuard) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
}
