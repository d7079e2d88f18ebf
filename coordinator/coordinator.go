package coordinator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/routing"
	"github.com/palisade-go/palisade/coordinator/internal/session"
	"github.com/palisade-go/palisade/statemachine"
)

// A Coordinator is one node of a cluster, running in this process. It is safe
// for concurrent use.
type Coordinator struct {
	cfg      Config
	env      hooks.Env
	backend  backend.Backend
	replica  backend.Replica
	self     backend.Identity
	groups   []*group // indexed by group ID - 1
	counters counters
	events   *dispatcher
	dedup    dedupTable

	// accepting is canceled when the coordinator stops accepting requests. Held
	// leases outlive it during Shutdown.
	accepting       context.Context
	cancelAccepting context.CancelCauseFunc
	// running is canceled when no further commit can be confirmed.
	running       context.Context
	cancelRunning context.CancelFunc
	background    sync.WaitGroup

	nextSeq, nextRef, nextRequest atomic.Uint64

	mu       sync.Mutex
	requests map[*leaseState]struct{} // requests that may exist in a group
	fatalErr error

	closeOnce sync.Once
	closeErr  error
}

func newCoordinator(cfg Config, env hooks.Env) *Coordinator {
	c := &Coordinator{
		cfg:      cfg,
		env:      env,
		events:   newDispatcher(cfg.Observers, cfg.Logger),
		requests: map[*leaseState]struct{}{},
	}
	c.dedup = dedupTable{c: c, entries: map[string]*dedupEntry{}}
	c.accepting, c.cancelAccepting = context.WithCancelCause(context.Background())
	c.running, c.cancelRunning = context.WithCancel(context.Background())
	return c
}

// start starts the backend and one goroutine for each group.
func (c *Coordinator) start(b backend.Backend, r backend.Replica) error {
	c.backend, c.replica, c.self = b, r, b.Identity()
	for i := range c.cfg.Groups {
		c.groups = append(c.groups, newGroup(c, statemachine.GroupID(i+1)))
	}
	sink := func(id statemachine.GroupID) backend.Sink { return c.groups[id-1] }
	if err := b.Start(sink, c.fail); err != nil {
		return err
	}
	for _, g := range c.groups {
		go g.run()
	}
	return nil
}

func (c *Coordinator) groupOf(key string) *group {
	return c.groups[routing.Group(key, len(c.groups))-1]
}

func (c *Coordinator) newRef() session.Ref { return session.Ref(c.nextRef.Add(1)) }

func (c *Coordinator) now() clock.Instant { return c.env.Clock.Now() }

// Done returns a channel that is closed when the coordinator stops accepting
// requests, either because Shutdown or Close was called or because of a fatal
// error. After a fatal error, which Status.Err reports, the program should call
// Close and exit.
func (c *Coordinator) Done() <-chan struct{} { return c.accepting.Done() }

// closedErr returns nil until Done is closed, and then an ErrClosed.
func (c *Coordinator) closedErr() error {
	if c.accepting.Err() == nil {
		return nil
	}
	return context.Cause(c.accepting)
}

// checkAccepting returns an error if a new request must be rejected.
func (c *Coordinator) checkAccepting() error {
	if err := c.closedErr(); err != nil {
		return err
	}
	if err := c.backend.Accepting(); err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, publicError(err))
	}
	return nil
}

// register tracks a request. It must be called before anything is proposed.
func (c *Coordinator) register(s *leaseState) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.closedErr(); err != nil {
		return err
	}
	if len(c.requests) >= c.cfg.Limits.MaxRequests {
		return fmt.Errorf("%w (%d)", errNodeFull, len(c.requests))
	}
	c.requests[s] = struct{}{}
	return nil
}

func (c *Coordinator) unregister(s *leaseState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.requests, s)
}

// goBackground runs fn in a goroutine that Close waits for, so fn must not call
// application code. It fails if the coordinator is closing.
func (c *Coordinator) goBackground(fn func()) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.closedErr(); err != nil {
		return err
	}
	c.background.Go(fn)
	return nil
}

// stopAccepting fails new and waiting calls with cause, and returns the
// registered requests.
func (c *Coordinator) stopAccepting(cause error) []*leaseState {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancelAccepting(cause)
	return slices.Collect(maps.Keys(c.requests))
}

// fail handles a fatal error: the node may no longer act under its ID. It ends
// all leases, but the application must still call Close.
func (c *Coordinator) fail(cause error) {
	c.mu.Lock()
	first := c.fatalErr == nil
	if first {
		c.fatalErr = cause
	}
	c.mu.Unlock()
	if !first {
		return
	}
	c.events.logger.Error("node stopped after a fatal error", "node", c.cfg.NodeID, "cause", cause)
	c.backend.Disconnect()
	for _, s := range c.stopAccepting(fmt.Errorf("%w: %w", ErrClosed, cause)) {
		s.terminate(cause, LossStopped)
	}
	c.cancelRunning()
}

// Shutdown stops the node gracefully. It fails new and waiting calls with
// [ErrClosed], waits until every held lease is released or lost, and then calls
// Close.
//
// If ctx is done first, Shutdown returns the context's error and the node keeps
// renewing the remaining leases. Call Shutdown again, or call Close.
func (c *Coordinator) Shutdown(ctx context.Context) error {
	if ctx == nil {
		return &Error{"Shutdown", "", OutcomeNotApplied, errNilContext}
	}
	for _, s := range c.stopAccepting(ErrClosed) {
		if err := s.drain(ctx); err != nil {
			return s.error("Shutdown", OutcomeUnknown, err)
		}
	}
	return c.Close()
}

// Close stops the node without waiting for lease holders. Held leases are lost
// immediately, with [ErrClosed] as the cause, and other nodes may acquire their
// keys. Use Shutdown to let holders finish.
//
// Close waits up to 2 election timeouts for the groups to release the node's
// keys; any that remain expire by TTL. It then spends up to 1 election timeout
// transferring its leaderships. Both steps are skipped after a fatal error. If
// the replicas do not stop within another 30 seconds, Close returns an error and
// the data directory stays locked until the process exits.
//
// Repeated calls return the result of the first.
func (c *Coordinator) Close() error { return c.close(true) }

// close stops the node. Tests pass graceful=false to simulate a crash.
func (c *Coordinator) close(graceful bool) error {
	c.closeOnce.Do(func() {
		for _, s := range c.stopAccepting(ErrClosed) {
			s.terminate(ErrClosed, LossClosed)
		}
		// A node that has failed or was never admitted cannot reach the groups.
		if graceful && c.running.Err() == nil && c.backend.Health().Admitted {
			c.closeSessions()
			ctx, cancel := context.WithTimeout(c.running, c.cfg.resignTimeout())
			c.replica.Resign(ctx)
			cancel()
		}
		c.cancelRunning()
		c.background.Wait()
		if err := c.backend.Close(); err != nil {
			c.closeErr = &Error{"Close", "", OutcomeApplied, err}
		}
		for _, g := range c.groups {
			close(g.stop)
			<-g.stopped
		}
		c.events.close()
	})
	return c.closeErr
}

// closeSessions closes the node's session in every group, so that waiters on
// other nodes need not wait for its leases to expire.
func (c *Coordinator) closeSessions() {
	ctx, cancel := context.WithTimeout(c.running, c.cfg.closeSessionTimeout())
	defer cancel()
	for _, g := range c.groups {
		g.inputs.put((*session.Session).Close)
	}
	for _, g := range c.groups {
		select {
		case <-g.sessionClosed:
		case <-ctx.Done():
		}
	}
}
