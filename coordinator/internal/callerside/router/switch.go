package router

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// This file decides when a route switches to another member, and to which.

// check verifies that a member can serve the group.
func (rt *Route) check(ctx context.Context, id statemachine.NodeID, timeout time.Duration) (target, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m, err := rt.r.reach(ctx, id)
	if err != nil {
		return target{}, err
	}
	t := target{m, id}
	_, err = rt.query(ctx, t, protocol.Query{Linearizable: true})
	return t, err
}

// checkPreferred checks the member id while the route still uses current. It gives up if id takes
// returnTimeout longer than current does. A fixed limit would not do: on a wide network, every
// check takes longer than returnTimeout, and the route would never return.
//
// It also gives up if current breaks or becomes suspect. The route's goroutine must then search for
// another member, and would otherwise first wait for this check to time out.
func (rt *Route) checkPreferred(current target, id statemachine.NodeID) (target, error) {
	timeout := protocol.ResponseTimeout(rt.r.cluster.ElectionTimeout)
	ctx, cancel := context.WithCancel(rt.r.ctx)
	defer cancel()
	rt.r.wg.Go(func() {
		defer cancel()
		select {
		case <-rt.suspected:
			wait.Notify(rt.suspected) // for run
		case <-current.Done():
		case <-ctx.Done():
		}
	})
	rt.r.wg.Go(func() {
		defer cancel()
		if wait.Sleep(ctx, rt.r.timing.returnTimeout) {
			_, _ = rt.check(ctx, current.node, timeout) // only its duration matters
		}
	})
	return rt.check(ctx, id, timeout)
}

// run is the route's goroutine. Once the route is active, it makes a first search, and another
// whenever the current member becomes suspect, disconnects or loses its stable replica. While the
// route uses a member other than the preferred one, run also tries to switch to that one, with
// increasing delays.
func (rt *Route) run() {
	ctx := rt.r.ctx
	timing := rt.r.timing
	select {
	case <-rt.activated:
	case <-ctx.Done():
		return
	}
	if rt.canUseLocal() {
		rt.search(timing.startupGrace)
	} else {
		rt.search(timing.grace)
	}
	delay := wait.Backoff{Base: timing.minReturnDelay, Limit: timing.maxReturnDelay}
	var retry <-chan time.Time // when to try to return to a better member
	var check <-chan time.Time // when to check on behalf of the watches
	for ctx.Err() == nil {
		current := rt.current.Load()
		if rt.preferred() == current.node && !rt.lastResort() {
			retry = nil
		} else if retry == nil {
			retry = time.After(delay.Next())
		}
		// A watch gets no response until its key changes. If its member is cut off from the
		// leader, the replica sees no more changes, and the watch would wait forever without any
		// timeout to make the member suspect. So the member is checked while there are watches.
		if check == nil && rt.watches.Load() > 0 {
			check = time.After(timing.watchCheckInterval)
		}
		select {
		case <-ctx.Done():
		case <-rt.watched:
			// The next iteration sets check.
		case <-check:
			check = nil
			rt.search(timing.watchGrace)
		case <-rt.suspected:
			rt.search(timing.grace)
		case <-current.Done():
			if !rt.useStandby() {
				rt.search(0)
			}
		case <-rt.moved:
			delay.Reset()
			retry = nil
			if !rt.stable(current.node) {
				rt.search(timing.grace)
			}
		case <-rt.preferenceChanged:
			delay.Reset()
			retry = nil
		case <-retry:
			retry = nil
			if rt.lastResort() {
				rt.search(timing.grace)
			} else if current.receivingState() {
				delay.Reset() // a second state would only delay the first
			} else if rt.returnToPreferred(current.target) {
				delay.Reset()
			}
		}
	}
}

// returnToPreferred switches from current to the preferred member if that passes a check and has
// free disk space. It reports whether it did.
func (rt *Route) returnToPreferred(current target) bool {
	preferred := rt.preferred()
	connected := rt.canUseLocal() || len(rt.r.conns([]statemachine.NodeID{preferred})) > 0
	if preferred == current.node || !connected && !slices.Contains(rt.dialable(), preferred) {
		return false
	}
	t, err := rt.checkPreferred(current, preferred)
	if err != nil || t.Accepting() != nil {
		return false
	}
	rt.use(t)
	return true
}

// lastResort reports whether the current member is in use only for lack of a better one: it is low
// on disk space, or has no stable replica.
func (rt *Route) lastResort() bool { return rt.allLowDisk.Load() || !rt.stable(rt.current.Load().node) }

// preferred returns the member that the route should use if it is healthy. That is this process if
// it has a stable replica, or else the leader once the process has proposed a batch, unless the route is
// crowded. Otherwise it is the current member, or any member with a stable replica if the current one has none.
func (rt *Route) preferred() statemachine.NodeID {
	s := rt.Status()
	stable := rt.placement().Stable
	switch {
	case rt.canUseLocal():
		return rt.r.cfg.Process.Node
	case rt.used.Load() && rt.stable(s.Leader) && !rt.crowded():
		return s.Leader
	case !rt.stable(s.Via) && len(stable) > 0:
		return rt.r.pick(stable)
	}
	return s.Via
}

// rank orders the members that have passed a check. Higher is better.
type rank int

const (
	rankNone     rank = iota // no member has passed
	rankLowDisk              // refuses new requests, but can still renew and release leases
	rankChanging             // its replica is joining or leaving
	rankStable
)

// search checks members until it finds one that can serve the group, and switches to it. It starts
// with the current member, and adds the group's other members after at most timing.grace
// and the round trips to the current one. It checks each of them repeatedly until one passes.
//
// The current member is kept unless it passes more than grace later than another. After an
// election all members pass at about the same time, which is no reason to switch. A member below
// rankStable is used only if no better one passes within a further wait.
//
// While the current member is silent, the search waits for it neither before it checks the others
// nor after one of them has passed.
//
// A member that is sending a session's state is kept in any case. Suppose that a process with 60,000
// leases attaches to member A over a slow link. The state takes seconds, and the answer to the check waits behind it, so
// B passes first. If the route switched, B would send the state too, and would lose to C for the same
// reason. Every member would keep copying the session, and no renewal would be confirmed in time.
func (rt *Route) search(grace time.Duration) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(rt.r.ctx)
	defer cancel()

	timing := rt.r.timing
	if rt.useReplacement() {
		grace = timing.grace
	}
	timeout := protocol.ResponseTimeout(rt.r.cluster.ElectionTimeout)
	current := rt.current.Load().node
	rt.searching.Store(true)
	defer rt.searching.Store(false)
	headStart := min(grace, timing.grace)
	// A lease with a TTL of an hour could wait for minutes, but a caller cannot.
	ttl := min(cmp.Or(time.Duration(rt.ttl.Load()), rt.r.cfg.TTL), timing.standbyInterval)
	if rt.crowded() && grace > 0 {
		// Under load, any member can be later than another. Each switch would add copies of the batches.
		grace = min(ttl/graceDivisor, timing.watchGrace)
		headStart = grace
	}
	if !rt.stable(current) {
		// The current member is not worth keeping. Check the preferred one in its place, so that
		// a client does not dial all members of the group if that one works.
		current = rt.preferred()
		grace = 0
	}
	if rt.current.Load().silent() {
		headStart = 0
	}
	if headStart > 0 {
		// A distant member cannot pass within timing.grace. Without this, each distant client would
		// dial all members of a healthy group.
		headStart += rt.r.checkTime(current)
	}
	others := time.After(headStart) // when to check the other members
	passed := make(chan target)
	checking := map[statemachine.NodeID]bool{}
	var only []statemachine.NodeID // if not empty, no other member may be checked yet
	var patience <-chan time.Time  // when to clear only
	if rt.crowded() && !rt.allLowDisk.Load() {
		only = rt.firstToCheck()
		patience = time.After(dialDelay(ttl))
	}
	start := func(id statemachine.NodeID) {
		if checking[id] || len(only) > 0 && !slices.Contains(only, id) {
			return
		}
		checking[id] = true
		wg.Go(func() {
			for ctx.Err() == nil {
				if t, err := rt.check(ctx, id, timeout); err == nil {
					select {
					case passed <- t:
					case <-ctx.Done():
					}
					return
				}
				wait.Sleep(ctx, timing.retryPause)
			}
		})
	}
	start(current)

	var (
		unready  = time.Tick(timeout) // when to clear ready; repeats because Query can set it meanwhile
		seeds    = time.Tick(timing.seedInterval)
		broken   = rt.current.Load().Done()
		best     target
		bestRank = rankNone
		decide   <-chan time.Time // when to settle for best
	)
	for {
		select {
		case <-ctx.Done():
			return
		case <-others:
			for _, id := range rt.placement().All() {
				start(id)
			}
		case <-patience:
			only = nil
			others = time.After(0)
		case <-rt.moved:
			others = time.After(0)
		case <-broken:
			// The connection to the current member is gone, so stop waiting for that member.
			broken = nil
			if len(only) > 0 {
				only = rt.firstToCheck()
			}
			grace = 0
			others = time.After(0)
			if bestRank == rankStable {
				decide = time.After(0)
			}
		case <-rt.silenced:
			if rt.current.Load().silent() {
				others = time.After(0)
				if bestRank == rankStable {
					decide = time.After(0)
				}
			}
		case <-seeds:
			if len(only) == 0 {
				wait.Notify(rt.r.needSeeds)
			}
		case <-unready:
			rt.setReady(false)
		case t := <-passed:
			var candidate rank
			var waitForBetter time.Duration
			switch {
			case t.Accepting() != nil:
				candidate = rankLowDisk
				waitForBetter = timing.lowDiskWait
			case !rt.stable(t.node):
				candidate = rankChanging
				waitForBetter = timing.changingWait
			case t.node != current:
				candidate = rankStable
				if !rt.current.Load().silent() {
					waitForBetter = grace
				}
			default:
				rt.use(t)
				return
			}
			if candidate > bestRank {
				best = t
				bestRank = candidate
				decide = time.After(waitForBetter)
			}
		case <-decide:
			if rt.current.Load().receivingState() {
				decide = time.After(timing.retryPause)
				continue
			}
			rt.use(best)
			return
		}
	}
}

// useReplacement switches a ready route from an expiring connection to the one that has replaced it,
// and reports whether it did. Otherwise a search would take the member for failed. At each rotation,
// every client would dial all members, and its renewals would wait for a check.
func (rt *Route) useReplacement() bool {
	old, ok := rt.current.Load().Member.(*remote.Conn)
	if !ok || !old.Expiring() || !rt.ready.Load() {
		return false
	}
	conns := rt.r.conns([]statemachine.NodeID{old.Node})
	if len(conns) == 0 || conns[0] == old {
		return false
	}
	rt.use(target{conns[0], old.Node})
	return true
}

// receivingState reports whether t is a connection on which a session's state is arriving.
func (t target) receivingState() bool {
	conn, ok := t.Member.(*remote.Conn)
	return ok && conn.ReceivingState()
}

// use switches to a member that has passed a check.
func (rt *Route) use(t target) {
	if old := rt.current.Load(); old.Member != t.Member {
		wasLocal := rt.Local()
		rt.switches.Add(1)
		rt.selectTarget(t)
		t.Attach(rt.Group)
		rt.sink.Resend() // proposals in flight through the old member may be lost
		old.cancel()
		old.Detach(rt.Group)
		if wasLocal && rt.canUseLocal() {
			rt.r.cfg.Logger.Warn("local replica cannot serve requests; using another member", "group", rt.Group, "member", t.node)
		} else if rt.ready.Load() || rt.used.Load() {
			rt.r.cfg.Logger.Info("switched member", "group", rt.Group, "member", t.node)
		}
		defer rt.r.cfg.OnChange()
	}
	rt.allLowDisk.Store(t.Accepting() != nil)
	rt.setReady(true)
}

// selectTarget makes t the current target.
func (rt *Route) selectTarget(t target) {
	ctx, cancel := context.WithCancel(rt.r.ctx)
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.current.Store(&selection{t, ctx, cancel})
	rt.reported = false
}
