package raftnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/pebbleutil"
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
	waiters sync.WaitGroup // goroutines that wait for proposal results
}

// startEngine creates the NodeHost. It starts no replica.
func startEngine(cfg config.NodeHostConfig, groups groupTable, timing timing, failure *failure) (*engine, error) {
	dir := cfg.NodeHostDir
	var host *dragonboat.NodeHost
	var err error
	forgetWorkers := failure.adoptWorkers(func() {
		err = pebbleutil.CatchPanic(func() (err error) {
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
		return nil, startError(dir, cmp.Or(failure.err(), err)) // err may be only a consequence
	}
	e := &engine{groups: groups, timing: timing, host: host, failure: failure, forgetWorkers: forgetWorkers}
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
	e.waiters.Wait()
	return err
}

// closeHost must be the last call into Dragonboat.
func closeHost(host *dragonboat.NodeHost, dir string) error {
	err := pebbleutil.CatchPanic(func() error {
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
	return pebbleutil.CatchPanic(func() error { return fn(e.host) })
}

// callSync runs a blocking Dragonboat request for at most two election timeouts.
func (e *engine) callSync(ctx context.Context, fn func(context.Context, *dragonboat.NodeHost) error) error {
	timeout := e.timing.requestTimeout()
	ctx, cancel := context.WithTimeout(ctx, e.timing.extend(timeout))
	defer cancel()
	// Dragonboat takes the request's timeout from the deadline, so it must not see that of ctx. The
	// request also ends with e.ctx, or drain would wait for it.
	request, cancelRequest := context.WithTimeout(e.ctx, e.timing.forDragonboat(timeout))
	defer cancelRequest()
	context.AfterFunc(ctx, cancelRequest)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return e.call(func(host *dragonboat.NodeHost) error { return fn(request, host) })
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

// sendHeartbeats makes a leader send heartbeats before its next tick, by starting a ReadIndex
// request. If Dragonboat refuses the request, other reads are pending and have the same effect.
func (e *engine) sendHeartbeats(r *replica) {
	if !e.guard.enter() {
		return
	}
	defer e.guard.leave()
	_, _ = e.host.ReadIndex(uint64(r.group), e.timing.forDragonboat(e.timing.requestTimeout()))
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
		done(unknownGroupError(group))
		return
	}
	if r.transfer.proposalsPaused.Load() {
		done(fmt.Errorf("%w: transferring leadership", ErrNotReady))
		return
	}
	if !e.guard.enter() {
		done(ErrClosed)
		return
	}
	timeout = max(timeout, e.timing.minTimeout())
	elected := r.leader.next()
	request, err := e.host.Propose(r.session, data, e.timing.forDragonboat(timeout))
	if err == nil {
		e.waiters.Add(1) // under the guard, so it precedes the Wait in stop
	}
	e.guard.leave()
	if err != nil {
		done(fmt.Errorf("%w: %w", ErrNotReady, err))
		return
	}
	go func() {
		defer e.waiters.Done()
		err := e.await(context.Background(), request, timeout, elected)
		if e.failure.err() != nil { // Dragonboat completes proposals that the state machine has ignored
			err = fmt.Errorf("%w: %w", ErrClosed, e.failure.err())
		}
		done(err)
	}()
}

// await waits for the result of a proposal or barrier. The elected channel is closed when the
// replica learns of a new leader. The error is ErrClosed, ErrNotReady or the cause of ctx.
//
// A request that was forwarded to the previous leader may be lost, and Dragonboat would
// report that only at the timeout. Package relay limits the proposals in flight, so lost
// ones would hold back new ones until then. await therefore gives up when the leader
// changes.
func (e *engine) await(ctx context.Context, request *dragonboat.RequestState, timeout time.Duration, elected <-chan struct{}) error {
	limit := e.timing.extend(timeout + e.timing.outcomeGrace())
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case result := <-request.ResultC():
		request.Release()
		return resultError(result)
	case <-elected:
		return fmt.Errorf("%w: leader changed", ErrNotReady)
	case <-timer.C:
		return fmt.Errorf("%w: no result after %v", ErrNotReady, limit)
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-e.ctx.Done():
		return ErrClosed
	}
}

// errDropped is formatted only once, because a group without a leader drops every retry.
var errDropped = fmt.Errorf("%w: %w", ErrNotReady, dragonboat.ErrShardNotReady)

// barrier waits until this replica has applied every entry committed before the
// call. It makes one attempt and fails with ErrClosed, ErrNotReady or the cause
// of ctx.
func (e *engine) barrier(ctx context.Context, r *replica, timeout time.Duration) error {
	timeout = max(timeout, e.timing.minTimeout())
	if !e.guard.enter() {
		return ErrClosed
	}
	elected := r.leader.next()
	request, err := e.host.ReadIndex(uint64(r.group), e.timing.forDragonboat(timeout))
	e.guard.leave()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotReady, err)
	}
	err = e.await(ctx, request, timeout, elected)
	if r.ctx.Err() != nil {
		return ErrClosed // a newer replica of the group may have served the request
	}
	return err
}

// resultError translates the result of a request.
func resultError(result dragonboat.RequestResult) error {
	switch {
	case result.Completed():
		return nil
	case result.Terminated():
		return ErrClosed
	case result.Timeout():
		return fmt.Errorf("%w: %w", ErrNotReady, protocol.ErrRequestTimeout)
	}
	return errDropped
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
