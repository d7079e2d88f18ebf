package router

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// input calls fn with the selector, and causes a step if one is needed.
func (rt *Route) input(fn func(*selector, time.Time)) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.selector.setElectionTimeout(rt.ElectionTimeout())
	fn(&rt.selector, time.Now())
	if !rt.selector.atRest() {
		wait.Notify(rt.wake)
	}
}

// ElectionTimeout returns the effective election timeout; see clock.SchedulingMonitor.
func (rt *Route) ElectionTimeout() time.Duration {
	return rt.r.cfg.Scheduling.ElectionTimeout(rt.r.cluster.ElectionTimeout)
}

// run is the route's goroutine. It steps the selector and performs its actions.
func (rt *Route) run() {
	checks := rt.newChecks()
	for rt.r.ctx.Err() == nil {
		changed := rt.r.changed.Next()
		rt.useReplacement()
		v := rt.observe()
		rt.mu.Lock()
		rt.selector.setElectionTimeout(rt.ElectionTimeout())
		a := rt.selector.step(time.Now(), v)
		rt.searchingSince.Store(rt.selector.searchingSince())
		rt.mu.Unlock()

		if t, passed := checks.passed[a.use]; passed {
			rt.use(t)
		} else if standby := rt.r.conns([]statemachine.NodeID{a.use}); len(standby) > 0 {
			rt.use(target{standby[0], a.use})
		}
		if a.unavailable {
			rt.setAvailable(false)
		}
		if a.stopChecks {
			checks.cancel()
			checks = rt.newChecks()
		}
		for _, id := range a.check {
			ctx, results := checks.ctx, checks.results
			rt.r.wg.Go(func() { rt.checkUntilPassed(ctx, id, results) })
		}
		if len(a.standbys) > 0 {
			rt.r.wg.Go(func() { rt.r.connectAny(a.standbys) })
		}
		if a.dialSeeds {
			wait.Notify(rt.r.needSeeds)
		}

		var timer <-chan time.Time
		if !a.next.IsZero() {
			timer = time.After(time.Until(a.next))
		}
		var broken <-chan struct{}
		if v.current.connected {
			broken = rt.current.Load().Done()
		}
		select {
		case t := <-checks.results:
			checks.passed[t.node] = t
			r := rankOf(rt.stable(t.node), t.Accepting() != nil)
			rt.input(func(s *selector, now time.Time) { s.passed(now, t.node, r) })
		case <-rt.wake:
		case <-changed:
		case <-broken:
		case <-timer:
		case <-rt.r.ctx.Done():
		}
	}
}

// observe returns the selector's view.
func (rt *Route) observe() view {
	r := rt.r
	r.mu.Lock()
	defer r.mu.Unlock()
	describe := func(id statemachine.NodeID) candidate {
		c := candidate{id: id, stable: rt.stable(id)}
		switch m := r.members[id]; {
		case m == nil:
			c.local = id == r.cfg.Process.Node && r.runningLocal() != nil
			c.connected = c.local
			c.unreachable = !c.local
		case m.conn != nil:
			c.connected = m.conn.Err() == nil
			c.silent = m.conn.Silent()
		default:
			c.unreachable = time.Now().Before(m.dialAt)
			c.full = errors.Is(m.err, protocol.ErrOverQuota) && time.Since(m.dialAt) < fullMemory
		}
		return c
	}
	current := rt.current.Load()
	v := view{current: describe(current.node), roundTrip: r.roundTrip}
	v.current.connected = !wait.IsClosed(current.Done())
	if conn, ok := current.Member.(*remote.Conn); ok {
		v.receiving = conn.ReceivingState()
	}
	_, v.isMember = r.latest.Load().Members[r.cfg.Process.Node]
	for _, id := range rt.placement().All() {
		v.candidates = append(v.candidates, describe(id))
	}
	slices.SortFunc(v.candidates, func(a, b candidate) int {
		return cmp.Compare(uint64(a.id)*r.shuffle, uint64(b.id)*r.shuffle)
	})
	return v
}

// checks holds the checks that actions.stopChecks ends together.
type checks struct {
	ctx     context.Context
	cancel  context.CancelFunc
	results chan target
	passed  map[statemachine.NodeID]target
}

func (rt *Route) newChecks() checks {
	ctx, cancel := context.WithCancel(rt.r.ctx)
	return checks{ctx, cancel, make(chan target), map[statemachine.NodeID]target{}}
}

// checkUntilPassed sends a member to results once it has completed a linearizable read.
func (rt *Route) checkUntilPassed(ctx context.Context, id statemachine.NodeID, results chan<- target) {
	election := rt.r.cluster.ElectionTimeout
	pause := wait.Backoff{Base: election / retriesPerElection, Limit: election}
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, protocol.ResponseTimeout(rt.ElectionTimeout()))
		m, err := rt.r.reach(attempt, id)
		if err == nil {
			_, err = rt.query(attempt, target{m, id}, protocol.Query{Linearizable: true})
		}
		cancel()
		if err == nil {
			select {
			case results <- target{m, id}:
			case <-ctx.Done():
			}
			return
		}
		wait.Sleep(ctx, pause.Next())
	}
}

// useReplacement switches an available route from an expiring connection to the one that replaced
// it. Otherwise the selector would take the member for failed, and at each rotation of certificates
// every client's events and renewals would wait for a search.
func (rt *Route) useReplacement() {
	old, ok := rt.current.Load().Member.(*remote.Conn)
	if !ok || !old.Expiring() || !rt.available.Load() {
		return
	}
	if conns := rt.r.conns([]statemachine.NodeID{old.Node}); len(conns) > 0 && conns[0] != old {
		rt.use(target{conns[0], old.Node})
	}
}

// use switches to a member that has passed a check, or to a standby; see selector.stepFaults.
func (rt *Route) use(t target) {
	if old := rt.current.Load(); old.Member != t.Member {
		wasLocal := rt.Local()
		rt.switches.Add(1)
		rt.selectTarget(t)
		t.Attach(rt.Group)
		rt.sink.Resend() // proposals in flight through the old member may be lost
		rt.expectResponse()
		old.cancel()
		old.Detach(rt.Group)
		if wasLocal && rt.canUseLocal() {
			rt.r.cfg.Logger.Warn("local replica cannot serve requests; using another member", "group", rt.Group, "member", rt.Label(t.node))
		} else if rt.available.Load() {
			rt.r.cfg.Logger.Info("switched member", "group", rt.Group, "member", rt.Label(t.node))
		}
		defer rt.r.cfg.OnChange()
	}
	rt.setAvailable(true)
}

// Label names a member for people. It takes no lock, so a Sink may call it.
func (rt *Route) Label(node statemachine.NodeID) string { return rt.r.latest.Load().Label(node) }

// selectTarget makes t the current target.
func (rt *Route) selectTarget(t target) {
	ctx, cancel := context.WithCancel(rt.r.ctx)
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.current.Store(&selection{target: t, ctx: ctx, cancel: cancel})
}

// monitor makes conn ping its member while a call waits for it. If the member is silent, the routes
// without a call search only when they get one, so a false alarm causes no reads in their groups.
func (r *Router) monitor(conn *remote.Conn) {
	waits := func(rt *Route) bool {
		rt.mu.Lock()
		defer rt.mu.Unlock()
		return rt.selector.callWaits() && rt.current.Load().Member == conn
	}
	conn.Monitor(func() bool { return slices.ContainsFunc(r.routes, waits) }, r.changed.Broadcast)
}

// expectResponse must be called when a call begins to wait for the current member.
func (rt *Route) expectResponse() {
	if conn, ok := rt.current.Load().Member.(*remote.Conn); ok {
		conn.Wake()
		if conn.Silent() {
			wait.Notify(rt.wake)
		}
	}
}
