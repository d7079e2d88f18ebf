package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// Route is a process's path to one group. It implements failover on its own
// goroutine and is safe for concurrent use. Only Query and QueryStale block.
type Route struct {
	Group statemachine.GroupID

	r                 *Router
	sink              Sink
	suspected         chan struct{} // the current member must be checked
	silenced          chan struct{} // the current member has become silent
	preferenceChanged chan struct{} // the result of preferred may have changed
	moved             chan struct{} // the placement has changed
	activated         chan struct{} // closed by activate
	activate          func()        // makes Active true
	watched           chan struct{} // a watch has started

	current    atomic.Pointer[selection]
	used       atomic.Bool // the process has proposed a batch
	ready      atomic.Bool // see Status.Ready
	late       atomic.Bool // the last proposal was a retry
	searching  atomic.Bool // search is running
	allLowDisk atomic.Bool // no member with free disk space passed the last search
	switches   atomic.Uint64
	ttl        atomic.Int64 // the session.Send.TTL of the last proposal
	watches    atomic.Int64 // queries that wait for a change
	calls      atomic.Int64 // other queries and admin requests in progress
	waiting    atomic.Bool  // for the result of a proposal; see EndWaiting
	proposing  atomic.Bool  // like waiting, but also for a renewal that the member may hold back

	mu       sync.Mutex
	index    statemachine.Index  // highest index delivered to the sink
	leader   protocol.LeaderInfo // as last delivered to the sink
	reported bool                // the member in use has reported the leader
}

// target is a member and the means of reaching it.
type target struct {
	protocol.Member
	node statemachine.NodeID
}

// selection is the target in use. ctx is canceled when it is replaced.
type selection struct {
	target
	ctx    context.Context
	cancel context.CancelFunc
}

func newRoute(r *Router, group statemachine.GroupID, first target) *Route {
	rt := &Route{
		Group:             group,
		r:                 r,
		suspected:         make(chan struct{}, 1),
		silenced:          make(chan struct{}, 1),
		preferenceChanged: make(chan struct{}, 1),
		moved:             make(chan struct{}, 1),
		activated:         make(chan struct{}),
		watched:           make(chan struct{}, 1),
	}
	rt.activate = sync.OnceFunc(func() { close(rt.activated) })
	rt.selectTarget(first)
	if rt.keptByMember() || group == catalog.StorageGroup || rt.stable(first.node) {
		rt.activate()
	}
	return rt
}

// keptByMember reports whether this process is a member that keeps the route active while unused.
//
// It does so unless its replica of the group is being replaced. An active route checks its group,
// which wakes it. A member that starts with an empty disk would otherwise wake all its groups at
// once, although the cluster repairs only a few at a time in order to leave CPU time for renewals.
func (rt *Route) keptByMember() bool {
	return rt.r.cfg.Local != nil && !slices.Contains(rt.placement().Changing, rt.r.cfg.Process.Node)
}

// Active reports whether the route maintains a path to its group. For a member, see keptByMember. On a
// client, a route is active from the start if the first member that the client reached has a
// stable replica of the group. Any other route would need a further connection, and becomes active
// on first use. The route of the catalog's group is always active, so that an idle client keeps
// learning about the cluster.
func (rt *Route) Active() bool { return wait.IsClosed(rt.activated) }

// Connecting reports whether the route has no member to send requests to, and waits for the first
// attempt to dial one.
func (rt *Route) Connecting() bool {
	current := rt.current.Load()
	hosts := rt.placement().All()
	if slices.Contains(hosts, current.node) && !wait.IsClosed(current.Done()) {
		return false
	}
	rt.r.mu.Lock()
	defer rt.r.mu.Unlock()
	return slices.ContainsFunc(hosts, func(id statemachine.NodeID) bool {
		m := rt.r.members[id]
		return m != nil && m.dialing && m.err == nil
	})
}

// Status describes a route.
type Status struct {
	protocol.LeaderInfo
	Via      statemachine.NodeID // the member in use
	Index    statemachine.Index  // highest index seen
	Switches uint64              // changes of member or connection
	// Ready is false until a member has passed a check, and while none has passed for
	// protocol.ResponseTimeout.
	Ready bool
}

// Status returns the state of the route. It is zero until the route is active.
func (rt *Route) Status() Status {
	if !rt.Active() {
		return Status{}
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return Status{
		LeaderInfo: rt.leader,
		Via:        rt.current.Load().node,
		Index:      rt.index,
		Switches:   rt.switches.Load(),
		Ready:      rt.ready.Load(),
	}
}

func (rt *Route) placement() protocol.Placement { return rt.r.latest.Load().Placement[rt.Group-1] }

// stable reports whether a member has a replica that is neither joining nor leaving.
func (rt *Route) stable(id statemachine.NodeID) bool {
	return slices.Contains(rt.placement().Stable, id)
}

// Hosted reports whether the cluster assigns this process a replica that is neither joining nor leaving.
func (rt *Route) Hosted() bool { return rt.stable(rt.r.cfg.Process.Node) }

// canUseLocal is like Hosted, but is false once the local replicas have stopped.
func (rt *Route) canUseLocal() bool { return rt.Hosted() && rt.r.runningLocal() != nil }

// Owner returns the owner of the process's session.
func (rt *Route) Owner() statemachine.Owner { return rt.r.cfg.Secret.Owner() }

// Local reports whether the route uses this process's own replica.
func (rt *Route) Local() bool { return rt.current.Load().node == rt.r.cfg.Process.Node }

// Accepting returns an error if new requests must be rejected, because every member
// that could serve them is low on disk space. It is cheap enough to call for every
// request.
func (rt *Route) Accepting() error {
	err := rt.current.Load().Accepting()
	if err == nil || rt.allLowDisk.Load() {
		return err
	}
	// Start a search, which sets allLowDisk if it finds no member with free space. The route then
	// checks until one has some. Even a sole member needs that: a client learns that space was freed
	// only from a response, and it sends no request while it rejects them all.
	wait.Notify(rt.suspected)
	if len(rt.placement().All()) > 1 {
		return nil // another member may have space
	}
	return err
}

// Propose makes one attempt to commit a batch or to open the session.
func (rt *Route) Propose(s session.Send) {
	rt.activate()
	if rt.r.latest.Load().Recovering {
		// Members drop all proposals during the recovery wait. When it ends, the Router calls
		// Sink.Resend, and the session proposes the batch again.
		return
	}
	rt.proposing.Store(true)
	rt.late.Store(s.Retry)
	rt.ttl.Store(int64(s.TTL)) // before a retry starts the search that reads it
	if rt.crowded() && earlyRetry(s) {
		return
	}
	if s.Retry { // the previous attempt failed or timed out
		wait.Notify(rt.suspected)
	}
	// A route without a local replica prefers the leader only once it proposes; see preferred.
	if !rt.used.Swap(true) {
		wait.Notify(rt.preferenceChanged)
	}
	current := rt.current.Load()
	if conn, ok := current.Member.(*remote.Conn); ok && s.Delay > 0 && conn.Err() == nil {
		// No caller waits for this renewal, so its timeout finds a frozen member soon enough. Pings
		// during the delay would cost the member more than the renewal does.
		conn.ProposeWithin(rt.Group, s.Data, s.Delay)
		return
	}
	rt.waiting.Store(true)
	current.Propose(rt.Group, s.Data, s.Timeout, func() { rt.sink.Failed(s.Number, s.Attempt) })
	if wait.IsClosed(current.Done()) && rt.crowded() {
		wait.Notify(rt.suspected) // see useStandby
	} else if !s.Renewal || !rt.crowded() {
		rt.expectResponse(current.target)
	}
}

// RequestCredit asks the current member for credit. A switch of members loses the request.
func (rt *Route) RequestCredit(onCredit func(protocol.Credit)) {
	rt.proposing.Store(true)
	rt.waiting.Store(true)
	current := rt.current.Load()
	current.RequestCredit(rt.Group, onCredit)
	rt.expectResponse(current.target)
}

// Query reads the group's state. The result reflects at least the entries already
// delivered to the Sink. Query retries until ctx is done or the Router is closed,
// and then returns the error of the last attempt. It returns protocol.ErrOverQuota and
// catalog.ErrPermissionDenied at once.
func (rt *Route) Query(ctx context.Context, q protocol.Query) (result protocol.Result, err error) {
	if q.IsWatch() {
		rt.watches.Add(1)
		defer rt.watches.Add(-1)
		wait.Notify(rt.watched)
	}
	err = rt.retry(ctx, q.IsWatch(), func(ctx context.Context, t target) (err error) {
		result, err = rt.query(ctx, t, q)
		return err
	})
	err = cmp.Or(err, deniedError(result))
	if err == nil && q.Linearizable {
		rt.setReady(true)
	}
	return result, err
}

// QueryStale is like Query for a read that may return any state, however old.
//
// Without a quorum no member passes a check, so the route keeps its member even if that has
// exited. While the route is searching, QueryStale therefore asks any connected replica.
func (rt *Route) QueryStale(ctx context.Context, q protocol.Query) (result protocol.Result, err error) {
	err = rt.retry(ctx, false, func(ctx context.Context, t target) (err error) {
		if !rt.searching.Load() {
			result, err = rt.query(ctx, t, q)
			return err
		}
		result, err = askAny(ctx, rt.r.conns(rt.placement().All()), func(ctx context.Context, conn *remote.Conn) (protocol.Result, error) {
			return conn.Query(ctx, rt.Group, q)
		})
		return err
	})
	return result, cmp.Or(err, deniedError(result))
}

// deniedError returns an error if the member has denied the query.
func deniedError(result protocol.Result) error {
	if result.Denied == "" {
		return nil
	}
	return &catalog.Error{Reason: catalog.ErrPermissionDenied, Detail: result.Denied}
}

// retry calls fn with the current member until it succeeds, ctx is done or the Router is closed. A
// call that fails makes the member suspect. So does a slow one, unless mayBlock is set, as it is
// for a watch. If the route switches members, the call in progress is canceled and repeated with
// the new member at once.
//
// If it gives up, retry returns the error of the last call that was not canceled, if there is one.
func (rt *Route) retry(ctx context.Context, mayBlock bool, fn func(context.Context, target) error) error {
	rt.activate()
	if !mayBlock {
		rt.calls.Add(1)
		defer rt.calls.Add(-1)
	}
	var failure error
	for {
		current := rt.current.Load()
		attempt, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(current.ctx, cancel)
		slow := time.AfterFunc(rt.r.timing.slowCall, func() { wait.Notify(rt.suspected) })
		if mayBlock {
			slow.Stop()
		} else {
			rt.expectResponse(current.target)
		}
		err := fn(attempt, current.target)
		slow.Stop()
		answered := err == nil || errors.Is(err, protocol.ErrOverQuota)
		if !answered {
			if attempt.Err() == nil {
				failure = err
			}
			wait.Notify(rt.suspected)
			wait.Sleep(attempt, rt.r.timing.retryPause)
		}
		stop()
		cancel()
		if answered {
			return err
		}
		if ctx.Err() != nil || rt.r.ctx.Err() != nil {
			return cmp.Or(failure, err)
		}
	}
}

// query makes one attempt to read a state that is at least as recent as the delivered events.
func (rt *Route) query(ctx context.Context, t target, q protocol.Query) (protocol.Result, error) {
	q.MinIndex = max(q.MinIndex, rt.Status().Index)
	result, err := t.Query(ctx, rt.Group, q)
	if err == nil && result.Index < q.MinIndex && result.Denied == "" {
		// A replica that is behind MinIndex makes a linearizable read, so it has applied every
		// entry that the group considers committed. This process has seen a later entry, which
		// the group has therefore lost. The sessions of this process cannot continue: they would
		// ignore the group's events up to that index.
		err = fmt.Errorf("%w: log index of group %d decreased from %d to %d", protocol.ErrClusterChanged, rt.Group, q.MinIndex, result.Index)
		if rt.r.cfg.Local != nil {
			wait.Notify(rt.r.rolledBack)
		} else {
			rt.r.cfg.OnFatal(fmt.Errorf("%w: restart this process", err))
		}
	}
	return result, err
}

func (rt *Route) setReady(ready bool) {
	if ready {
		rt.r.other.Store(nil)
	}
	if rt.ready.Swap(ready) != ready {
		rt.r.cfg.OnChange()
	}
}

// source passes one member's changes to a route's sink.
type source struct {
	rt     *Route
	member protocol.Member
}

func (s source) Applied(index statemachine.Index, events []statemachine.Event) {
	s.advance(index)
	s.rt.sink.Applied(index, events)
}

func (s source) Installed(state statemachine.SessionState) {
	s.advance(state.Index)
	s.rt.sink.Installed(state)
}

func (s source) advance(index statemachine.Index) {
	s.rt.mu.Lock()
	defer s.rt.mu.Unlock()
	s.rt.index = max(s.rt.index, index)
}

// Leader passes on the reports of the member in use, and of the process's own replica.
//
// Another member may have been cut off, and believe in a leader that no longer exists. The local
// replica counts even if it is not in use. Suppose it is low on disk space, so the route uses
// node 2, and then the process is isolated. Node 2 can report nothing more, and only the local
// replica says that the leader is gone.
func (s source) Leader(info protocol.LeaderInfo) {
	rt := s.rt
	rt.mu.Lock()
	inUse := rt.current.Load().Member == s.member
	if inUse || s.member == rt.r.local.Load() && rt.canUseLocal() {
		rt.setLeaderLocked(info)
	}
	if !inUse {
		rt.mu.Unlock()
		return
	}
	// A report of a leader normally follows an election, which can lose proposals. The exception is
	// the member's answer to Attach: resending then would only duplicate the proposals that were
	// made just after it.
	initial := !rt.reported
	rt.reported = true
	rt.mu.Unlock()

	// An idle route has no proposal that the election could have lost. Without this, each of a crowded
	// member's clients would send it a check and a renewal at the same moment.
	if rt.crowded() && rt.idle() {
		return
	}
	if info.Leader == 0 {
		wait.Notify(rt.suspected)
	} else if !initial {
		rt.sink.Resend()
	}
}

func (rt *Route) setLeaderLocked(info protocol.LeaderInfo) {
	if info != rt.leader {
		rt.leader = info
		rt.sink.Leader(info)
		wait.Notify(rt.preferenceChanged)
	}
}
