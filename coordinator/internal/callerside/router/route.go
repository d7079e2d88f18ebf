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

	r    *Router
	sink Sink
	wake chan struct{} // causes a step of the selector

	current   atomic.Pointer[selection]
	available atomic.Bool // see Status.Available
	timedOut  atomic.Bool // see Status.TimedOut
	switches  atomic.Uint64
	// searchingSince is the start of the selector's search, or nil if there is none. Router.Peers
	// reads it without mu, which is held during calls to the Sink.
	searchingSince atomic.Pointer[time.Time]

	mu       sync.Mutex
	selector selector
	index    statemachine.Index  // highest index delivered to the sink
	leader   protocol.LeaderInfo // as last delivered to the sink
}

// target is a member and the means of reaching it.
type target struct {
	protocol.Member
	node statemachine.NodeID
}

// selection is the target in use. ctx is canceled when it is replaced.
type selection struct {
	target
	ctx      context.Context
	cancel   context.CancelFunc
	reported bool // the member has reported the leader; guarded by Route.mu
}

func newRoute(r *Router, group statemachine.GroupID, first target) *Route {
	rt := &Route{Group: group, r: r, wake: make(chan struct{}, 1)}
	rt.selector = selector{election: r.cluster.ElectionTimeout, jitter: r.jitter}
	rt.selectTarget(first)
	if r.cfg.Local != nil || group == catalog.StorageGroup || rt.stable(first.node) {
		rt.input((*selector).activate)
	}
	return rt
}

func (rt *Route) state() state {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.selector.state
}

// Active reports whether the route maintains a path to its group. A member's routes always do. On a
// client, a route is active from the start if the first member that the client reached has a
// stable replica of the group. Any other route would need a further connection, and becomes active
// on first use. The route of the catalog's group is always active, so that an idle client keeps
// learning about the cluster.
func (rt *Route) Active() bool { return rt.state() != stateInactive }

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
	// Available is false until a member has passed a check, and while none has passed for
	// protocol.ResponseTimeout.
	Available bool
	// TimedOut reports that no member has passed a check for protocol.ResponseTimeout. A route that
	// has only just become active is neither available nor timed out.
	TimedOut bool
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
		Available:  rt.available.Load(),
		TimedOut:   rt.timedOut.Load(),
	}
}

func (rt *Route) placement() protocol.Placement { return rt.r.latest.Load().Placement[rt.Group-1] }

// stable reports whether a member has a replica that is neither joining nor leaving.
func (rt *Route) stable(id statemachine.NodeID) bool {
	return slices.Contains(rt.placement().Stable, id)
}

// Hosted reports whether the cluster assigns this process a replica that is neither joining nor
// leaving.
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
	if err == nil {
		return nil
	}
	// Start a search. If that finds no member with free space, the route checks until one has some.
	// Even a sole member needs that: a client learns that space was freed only from a response, and
	// it sends no request while it rejects them all.
	var searched bool
	rt.input(func(s *selector, now time.Time) {
		searched = s.rank == rankLowDisk
		if !searched {
			s.suspect(now)
		}
	})
	if !searched && len(rt.placement().All()) > 1 {
		return nil // another member may have space
	}
	return err
}

// Propose makes one attempt to commit a batch or to open the session.
func (rt *Route) Propose(s session.Send) {
	rt.input((*selector).activate)
	if rt.r.latest.Load().Recovering {
		// Members drop all proposals during the recovery wait. When it ends, the Router calls
		// Sink.Resend, and the session proposes the batch again.
		return
	}
	var send bool
	rt.input(func(sel *selector, now time.Time) { send = sel.propose(now, s) })
	if !send {
		return
	}
	current := rt.current.Load()
	if conn, ok := current.Member.(*remote.Conn); ok {
		conn.ProposeWithin(rt.Group, s.Data, s.Delay)
		rt.expectResponse()
		return
	}
	current.Propose(rt.Group, s.Data, s.Timeout, func() { rt.sink.Failed(s.Number, s.Attempt) })
}

// SetWaiting reports whether any request waits for a grant, and whether any proposal is in flight.
// It must not be called concurrently with Propose.
func (rt *Route) SetWaiting(requests, proposals bool) {
	if requests {
		rt.input(func(s *selector, _ time.Time) { s.demand = demandCall })
		rt.expectResponse()
	} else if !proposals {
		rt.input((*selector).confirmed)
	}
}

// RequestCredit asks the current member for credit. A switch of members loses the request.
func (rt *Route) RequestCredit(onCredit func(protocol.Credit)) {
	rt.SetWaiting(true, false)
	rt.current.Load().RequestCredit(rt.Group, onCredit)
}

// Query reads the group's state. The result reflects at least the entries already
// delivered to the Sink. Query retries until ctx is done or the Router is closed,
// and then returns the error of the last attempt. It returns protocol.ErrOverQuota and
// catalog.ErrPermissionDenied at once.
func (rt *Route) Query(ctx context.Context, q protocol.Query) (result protocol.Result, err error) {
	err = rt.retry(ctx, q.IsWatch(), func(ctx context.Context, t target) (err error) {
		result, err = rt.query(ctx, t, q)
		return err
	})
	err = cmp.Or(err, deniedError(result))
	if err == nil && q.Linearizable {
		rt.setAvailable(true)
	}
	return result, err
}

// QueryStale is like Query for a read that may return any state, however old.
//
// Without a quorum no member passes a check, so the route keeps its member even if that has
// exited. While the route is searching, QueryStale therefore asks any connected replica.
func (rt *Route) QueryStale(ctx context.Context, q protocol.Query) (result protocol.Result, err error) {
	err = rt.retry(ctx, false, func(ctx context.Context, t target) (err error) {
		if rt.state() != stateSearching {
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
	count := &rt.selector.reads
	if mayBlock {
		count = &rt.selector.watches
	}
	rt.input(func(s *selector, now time.Time) {
		s.activate(now)
		*count++
	})
	defer rt.input(func(*selector, time.Time) { *count-- })
	var failure error
	for {
		current := rt.current.Load()
		attempt, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(current.ctx, cancel)
		slow := time.AfterFunc(rt.ElectionTimeout(), func() { rt.input((*selector).suspect) })
		if mayBlock {
			slow.Stop()
			wait.Notify(rt.wake) // to schedule the checks
		} else {
			rt.expectResponse()
		}
		err := fn(attempt, current.target)
		slow.Stop()
		answered := err == nil || errors.Is(err, protocol.ErrOverQuota)
		if !answered {
			if attempt.Err() == nil {
				failure = err
			}
			rt.input((*selector).suspect)
			wait.Sleep(attempt, rt.r.cluster.ElectionTimeout/retriesPerElection)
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

func (rt *Route) setAvailable(available bool) {
	if available {
		rt.r.other.Store(nil)
	}
	rt.timedOut.Store(!available)
	if rt.available.Swap(available) != available {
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
	defer rt.mu.Unlock()
	current := rt.current.Load()
	inUse := current.Member == s.member
	if info != rt.leader && (inUse || s.member == rt.r.local.Load() && rt.canUseLocal()) {
		rt.leader = info
		rt.sink.Leader(info)
		rt.selector.reconsider(time.Now())
	}
	defer wait.Notify(rt.wake)
	if !inUse {
		return
	}
	rt.selector.setLeader(info.Leader)
	// A report of a leader normally follows an election, which can lose proposals. The exception is
	// the member's answer to Attach: resending then would only duplicate the proposals that were
	// made just after it.
	if current.reported && info.Leader != 0 {
		rt.sink.Resend()
	}
	current.reported = true
}
