package coordinator

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/router"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// A Coordinator takes locks on behalf of this process. It is either a member of the
// cluster, started by member.Open, or a client, started by [Connect]. It is safe for
// concurrent use.
type Coordinator struct {
	adminHolder

	cfg      ClientConfig // a member sets only the fields that member.Config also has
	env      hooks.Env
	process  statemachine.Process
	logger   *slog.Logger        // identifies the process; never blocks
	host     protocol.Host       // nil on a client
	endpoint *netstream.Endpoint // nil on a member without a network
	seeds    []string            // nil on a member
	current  atomic.Pointer[clusterView]
	opened   clock.Instant
	ready    atomic.Bool // see Ready
	stopping atomic.Bool // set by beginHandover
	counters counters
	events   *dispatcher
	dedup    dedupTable

	elections    bridge.Elections
	partitions   bridge.Partitions
	longWaitLogs *rate.Limiter // see call.logLongWait

	configuredElection time.Duration // bridge.Member.ElectionTimeout, or 0 on a client
	configuredMaxTTL   time.Duration // member.Config.MaxTTL, or 0 on a client
	usesDefaultTTL     bool          // ClientConfig.TTL was zero
	development        bool          // member.Config.Development
	// defaultSecret is the default of WithSecret. It is fixed, so that a repeated Detach has the
	// same handle.
	defaultSecret string

	// accepting is canceled when the coordinator stops accepting requests. Held
	// leases outlive it during Shutdown.
	accepting       context.Context
	cancelAccepting context.CancelCauseFunc
	// running is canceled when no further commit can be confirmed.
	running       context.Context
	cancelRunning context.CancelFunc
	background    sync.WaitGroup

	nextRef, nextRequest atomic.Uint64
	watches              atomic.Int64

	mu       sync.Mutex
	requests map[*leaseState]struct{} // requests that may exist in a group
	fatalErr error

	killed    atomic.Bool // a test has simulated a crash
	closeOnce wait.Once
	closeErr  error
}

func newCoordinator(cfg ClientConfig, process statemachine.Process, env hooks.Env) *Coordinator {
	c := &Coordinator{
		cfg:      cfg,
		env:      env,
		opened:   env.Clock.Now(),
		process:  process,
		events:   newDispatcher(cfg.Observers, cfg.Logger),
		requests: map[*leaseState]struct{}{},
	}
	c.defaultSecret = rand.Text()
	c.longWaitLogs = rate.NewLimiter(rate.Every(time.Minute/longWaitLogsPerMinute), longWaitLogsPerMinute)
	c.adminHolder = bridge.HoldAdmin(adminCalls{c})
	c.logger = c.events.logger.With("node", process.String())
	if process.IsClient() {
		c.logger = c.events.logger.With("client", process.Client, "instance", process.Instance)
	}
	c.dedup = dedupTable{c: c, entries: map[string]*dedupEntry{}, reserved: map[string]*request{}}
	c.accepting, c.cancelAccepting = context.WithCancelCause(context.Background())
	c.running, c.cancelRunning = context.WithCancel(context.Background())
	return c
}

// openEndpoint loads the credentials of self and sets c.endpoint, unless tls is not set.
func (c *Coordinator) openEndpoint(ctx context.Context, tls transport.TLS, self transport.Identity) (err error) {
	if tls == (transport.TLS{}) {
		return nil
	}
	c.endpoint, err = netstream.New(ctx, netstream.Config{
		Identity: self,
		TLS:      tls,
		Version:  c.env.ProtocolVersion,
		Logger:   c.logger,
		Network:  c.env.Network,

		SchedulingDelay: c.env.Scheduling.QuorumDelay,
	})
	return err
}

func (c *Coordinator) closeEndpoint() {
	if c.endpoint != nil {
		c.endpoint.Close()
	}
}

// start starts the host, if any, and the router, which creates the groups once it knows the
// cluster. If start fails, it closes host, with the same time limit as Close.
func (c *Coordinator) start(host protocol.Host, seeds []string) error {
	c.host = host
	c.seeds = seeds
	v := c.newView()
	v.router = router.New(router.Config{
		Process:    c.process,
		Secret:     wire.NewSecret(),
		Endpoint:   c.endpoint,
		Logger:     c.logger,
		Scheduling: c.env.Scheduling,
		Local:      host,
		Seeds:      seeds,
		TTL:        c.cfg.TTL,
		HoldsLease: c.holdsLease,
		NewSink:    v.addGroup,
		OnChange:   c.env.OnChange,
		OnFatal:    c.fail,
	})
	c.current.Store(v)
	if host != nil {
		if err := host.Start(c.fail); err != nil {
			return errors.Join(err, c.stopWithTimeout(skipGroups))
		}
	}
	v.router.Start()
	close(v.started)
	c.background.Go(c.followRecoveries)
	c.background.Go(c.watchStartup)
	return nil
}

// electionTimeout returns the members' election timeout, or the default on a client
// that has not connected yet.
func (c *Coordinator) electionTimeout() time.Duration {
	cluster, _ := c.view().router.Cluster()
	return cmp.Or(cluster.ElectionTimeout, c.configuredElection, protocol.DefaultElectionTimeout)
}

// effectiveElectionTimeout is like electionTimeout, but longer while the process is starved; see
// clock.SchedulingMonitor.
func (c *Coordinator) effectiveElectionTimeout() time.Duration {
	return c.env.Scheduling.ElectionTimeout(c.electionTimeout())
}

// responseTimeout bounds calls that never queue; see responseTimer.
func (c *Coordinator) responseTimeout() time.Duration {
	return protocol.ResponseTimeout(c.effectiveElectionTimeout())
}

func (c *Coordinator) newRef() session.Ref { return session.Ref(c.nextRef.Add(1)) }

func (c *Coordinator) now() clock.Instant { return c.env.Clock.Now() }

// Done returns a channel that is closed when the coordinator stops accepting
// requests, either because Shutdown or Close was called or because of a fatal
// error. After a fatal error, which Status.Err reports, the program should call
// Close and exit. [Coordinator.Run] watches this channel for its caller.
func (c *Coordinator) Done() <-chan struct{} { return c.accepting.Done() }

// Logger returns a logger for code that builds on the Coordinator, such as an adapter. Its records
// identify the process, and go to the configuration's Logger. Logging never blocks: if the handler
// is too slow, records are dropped, as are those after Close. The handler runs later, with copies
// of a record's values of type string. Do not modify another value, such as a slice, afterwards.
//
// Pass a key as the attribute "key" of the logging call. If an observer has a
// logs.Options.NormalizeKey, that then hides the key, also in the record's errors.
func (c *Coordinator) Logger() *slog.Logger { return c.logger }

// closedErr returns nil until Done is closed, and then an ErrClosed.
func (c *Coordinator) closedErr() error {
	if c.accepting.Err() == nil {
		return nil
	}
	return context.Cause(c.accepting)
}

// register tracks a request. It must be called before anything is proposed.
func (c *Coordinator) register(s *leaseState) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.closedErr(); err != nil {
		return err
	}
	if len(c.requests) >= c.cfg.Limits.MaxRequests {
		return fmt.Errorf("%w: Limits.MaxRequests is %d", errNodeFull, len(c.requests))
	}
	c.requests[s] = struct{}{}
	return nil
}

func (c *Coordinator) unregister(s *leaseState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.requests, s)
}

// holdsLease reports whether the application may rely on any lease. Waiting requests do not count.
func (c *Coordinator) holdsLease() bool {
	c.mu.Lock()
	requests := slices.Collect(maps.Keys(c.requests))
	c.mu.Unlock()
	return slices.ContainsFunc(requests, (*leaseState).inUse)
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

// fail handles a fatal error: the process may no longer take locks. It ends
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
	c.logger.Error("coordinator stopped after a fatal error", "cause", cause)
	requests := c.stopAccepting(fmt.Errorf("%w: %w", ErrClosed, cause))
	c.disconnect()
	for _, s := range requests {
		s.terminate(cause, LossStopped)
	}
	c.cancelRunning()
}

// fatalError returns the cause of the first call of fail, or nil.
func (c *Coordinator) fatalError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.fatalErr
}

// disconnect permanently stops all traffic with the cluster. It does not block.
func (c *Coordinator) disconnect() {
	c.view().router.Disconnect()
	if c.host != nil {
		c.host.Disconnect()
	}
}

// Shutdown stops the coordinator gracefully. It fails new and waiting calls with
// [ErrClosed] and waits until every held lease is released or lost.
// It waits up to one TTL for a revoked lease to be released, and then up to 2 election timeouts for
// the groups to confirm the releases. It then stops the coordinator as Close does, which takes at
// most member.Config.MaxCloseDuration.
//
// A member with member.Config.Seeds also hands over: it keeps voting until a spare has replaced it.
// If there is no spare, it waits for one only on ephemeral storage, while another voter of its
// groups is down or stopping, unless all are stopping. The wait ends with ctx. If ctx has no
// deadline, it ends at the latest a minute after the last lease was released. Shutdown then logs a
// warning. To take locks during the handover, use [Coordinator.Run].
//
// The first pods of a StatefulSet return with their volumes, so they hand over only if another
// voter is down or stopping; see "Preferred members" in docs/operations.md.
//
// If ctx is done while a lease is held, Shutdown stops the coordinator anyway, and the error wraps
// the context's error. Leases that are still held are lost, with [ErrClosed] as the cause. Their
// holders may still be working, so their keys stay locked until their TTL passes, as after a crash.
//
// There is no need to call Close after Shutdown has returned, and doing so has no effect. A Close
// during Shutdown applies its own, shorter limit, and Shutdown does not report the leases that it
// ends.
func (c *Coordinator) Shutdown(ctx context.Context) error {
	if c == nil {
		return nilReceiverError("Shutdown", "coordinator")
	}
	if _, err := c.drain(ctx); err != nil {
		return errors.Join(err, c.close(leaveGroups))
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultHandoverWait)
		defer cancel()
	}
	c.waitHandover(ctx)
	return c.close(leaveGroups)
}

// defaultHandoverWait limits the wait for a member's replacement if the caller has set no limit.
const defaultHandoverWait = time.Minute

// beginHandover tells the cluster and the readiness probe that this process is stopping. It does
// not block.
func (c *Coordinator) beginHandover() {
	c.stopping.Store(true)
	if c.host != nil {
		c.host.BeginHandover()
	}
}

// waitHandover waits until the cluster can do without this process, or ctx is done.
func (c *Coordinator) waitHandover(ctx context.Context) {
	if c.host == nil {
		return
	}
	if err := c.host.WaitHandover(ctx); err != nil {
		c.logger.Warn("stopping before this member was replaced", "cause", err)
	}
}

// drain stops accepting requests, and waits for the holders.
// If ctx is done first, the error names a lease that was not released.
//
// If it fails, it also returns the first key of a lease that was not released.
func (c *Coordinator) drain(ctx context.Context) (key string, err error) {
	requests := c.stopAccepting(ErrClosed)
	c.beginHandover()
	for _, s := range requests {
		if err := s.drain(ctx); err != nil {
			return s.keys[0], s.error("Shutdown", OutcomeApplied, err)
		}
	}
	c.waitReleases(ctx, requests)
	return "", nil
}

// releaseElections limits waitReleases, in election timeouts. It allows for the loss of a leader.
const releaseElections = 2

// waitReleases gives the groups a short time to confirm the releases among requests, so that calls
// of Release succeed instead of returning ErrClosed.
//
// It does not wait for a whole TTL, as Release does. When the members of a cluster stop one by one,
// the last has no quorum, and would always wait that long. Giving up is safe, because the holders
// have finished: closeSessions completes the releases if it can, and otherwise the leases expire.
func (c *Coordinator) waitReleases(ctx context.Context, requests []*leaseState) {
	deadline := time.Now().Add(releaseElections * c.effectiveElectionTimeout())
	for _, s := range requests {
		if s.wasReleased() && s.waitFinished(ctx, time.Until(deadline)) != nil {
			return
		}
	}
}

// Close is [Coordinator.Shutdown] with a limit of one second. Leases that are still held after
// that are lost, with [ErrClosed] as the cause. Their holders may still be working, so their keys
// stay locked until their TTL passes. Close logs a warning about them, but returns no error.
// The handover of a member has a limit of 10 election timeouts.
//
// Close then waits up to 2 election timeouts for the groups to free this process's other
// keys; any that remain expire by TTL. A member then spends up to 1 election
// timeout transferring its leaderships, or up to 18 seconds more if the members are starved of CPU
// time. Both steps are skipped after a fatal error.
//
// Close returns within member.Config.MaxCloseDuration. If a member has not stopped by then,
// for example because its disk is full, Close cuts it off from the cluster and returns
// an error. The stop continues in the background, and the data directory stays locked
// until it completes. If the disk fails during the stop, the error wraps member.ErrStorageFailed.
//
// Repeated calls return the result of the first. Close and Shutdown return [ErrInvalid] if c is
// nil, as it is after a failed Connect.
func (c *Coordinator) Close() error {
	if c == nil {
		return nilReceiverError("Close", "coordinator")
	}
	return c.closeAfterHandover(bridge.HandoverElections * c.electionTimeout())
}

// closeAfterHandover is Close with the given limit for the handover.
func (c *Coordinator) closeAfterHandover(limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), bridge.DrainTimeout)
	defer cancel()
	if key, err := c.drain(ctx); err != nil {
		c.logger.Warn("closing with leases that were not released; their keys stay locked until their TTL passes", "key", key, "cause", err)
	}
	handover, cancelHandover := context.WithTimeout(context.Background(), limit)
	defer cancelHandover()
	c.waitHandover(handover)
	return c.close(leaveGroups)
}

// stopMode says what a coordinator proposes to the groups when it stops.
type stopMode uint8

const (
	leaveGroups stopMode = iota // free all keys, except those that a holder has not released
	skipGroups                  // a failed start, or a simulated crash: nothing is proposed
)

// close stops the coordinator. Only the first call has an effect.
func (c *Coordinator) close(mode stopMode) error {
	c.closeOnce.Do(func() {
		c.killed.Store(mode == skipGroups)
		for _, s := range c.stopAccepting(ErrClosed) {
			s.terminate(ErrClosed, LossClosed)
		}
		if err := c.stopWithTimeout(mode); err != nil {
			c.closeErr = &Error{"Close", "", OutcomeApplied, err}
		}
		c.events.close()
	})
	return c.closeErr
}

// stopWithTimeout runs stop, and leaves it running if it exceeds bridge.StopTimeout.
//
// Any step of stop may wait for storage, and storage waits for as long as the disk is
// full. A write cannot be canceled.
func (c *Coordinator) stopWithTimeout(mode stopMode) error {
	timeout := bridge.StopTimeout(c.electionTimeout())
	stopped := make(chan error, 1)
	go func() { stopped <- c.stop(mode) }()
	select {
	case err := <-stopped:
		return err
	case <-time.After(timeout):
		c.cancelRunning()
		c.disconnect()
		return fmt.Errorf("still stopping after %v; the disk may be full or stalled", timeout)
	}
}

// stop leaves the groups and releases all resources. It has no time limit.
func (c *Coordinator) stop(mode stopMode) error {
	// A process that has failed or has never connected cannot reach the groups.
	if mode != skipGroups && c.running.Err() == nil && c.view().router.Connected() {
		c.closeSessions()
		if c.host != nil {
			ctx, cancel := context.WithTimeout(c.running, bridge.ResignTimeout(c.electionTimeout(), c.effectiveElectionTimeout()))
			c.host.Resign(ctx)
			cancel()
		}
	}
	c.cancelRunning()
	c.background.Wait()
	defer c.closeEndpoint()
	c.view().close()
	if c.host != nil {
		return c.host.Close()
	}
	return nil
}

// closeSessions closes this process's sessions, so that waiters on other processes need not
// wait for its leases to expire.
//
// Closing a session frees all of its keys. Suppose that a holder calls EnsureRemaining and starts
// a step that it cannot interrupt, and that the context of Shutdown then expires. If the session
// were closed, another process could get the key during that step. So such a
// session stays open, and closeSessions only commits its pending releases and cancellations.
func (c *Coordinator) closeSessions() {
	ctx, cancel := context.WithTimeout(c.running, bridge.CloseSessionElections*c.electionTimeout())
	defer cancel()
	inUse := c.groupsInUse()
	var open, closing []*group
	for _, g := range c.view().knownGroups() {
		if inUse[g] {
			open = append(open, g)
			continue
		}
		closing = append(closing, g)
		g.inputs.Put((*session.Session).Close)
	}
	// One round trip is not enough if the commands need several batches, or a batch is overtaken.
	for len(open) > 0 && roundTrip(ctx, nil, open...) {
		open = slices.DeleteFunc(open, func(g *group) bool { return g.allConfirmed(ctx) })
	}
	for _, g := range closing {
		select {
		case <-g.sessionClosed:
		case <-g.stopped:
		case <-ctx.Done():
		}
	}
}

// groupsInUse returns the groups that have a key which its holder has not released.
func (c *Coordinator) groupsInUse() map[*group]bool {
	c.mu.Lock()
	requests := slices.Collect(maps.Keys(c.requests))
	c.mu.Unlock()
	inUse := map[*group]bool{}
	for _, s := range requests {
		if !s.needsRelease() {
			continue
		}
		for _, key := range s.keys {
			inUse[s.view.groupOf(key)] = true
		}
	}
	return inUse
}
