package router

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// A member is crowded if it has many client connections, and says so in its responses. Its clients
// must then avoid dialing at the same time, because a TLS handshake costs as much as dozens of renewals:
//
//  1. The leader of 4,000 clients crashes, or just answers late.
//  2. Every client dials both other members.
//  3. The handshakes take all CPU time. They time out and are repeated, and no renewal gets through.
//
// Checks, pings and retries multiply the load in the same way. So a route to a crowded member, or
// crowded route, does only what its callers and leases need:
//
//   - It stays with its member, whichever is the leader.
//   - It has one more connection, the standby, which is dialed in advance; see keepStandbys.
//   - A search tries the existing connections before it dials; see firstToCheck.
//   - While it is idle, it ignores elections, and does not hurry to replace a connection; see useStandby.
//   - A renewal causes no pings, and is retried later; see earlyRetry.

// fullMemory is how long a process that has a member does not dial another that was at its limit of
// connections. The limit depends on the tenant, which the member learns from the client's certificate.
// Each refusal therefore costs it a whole TLS handshake.
const fullMemory = 5 * time.Minute

// crowded reports whether any route is crowded.
func (r *Router) crowded() bool { return slices.ContainsFunc(r.routes, (*Route).crowded) }

// crowded reports whether the route's member was crowded at its last response.
func (rt *Route) crowded() bool {
	conn, ok := rt.current.Load().Member.(*remote.Conn)
	return ok && conn.Crowded()
}

// firstToCheck returns the members with which the search of a crowded route begins. Those are the
// connected ones, or else one other than that whose connection has ended.
func (rt *Route) firstToCheck() []statemachine.NodeID {
	current := rt.current.Load().node
	var ids []statemachine.NodeID
	for _, conn := range rt.r.conns(rt.placement().Stable) {
		if conn.Err() == nil {
			ids = append(ids, conn.Node)
		}
	}
	others := slices.DeleteFunc(rt.dialable(), func(id statemachine.NodeID) bool { return id == current })
	if len(ids) == 0 && len(others) > 0 {
		choice := int(rt.Owner()[0]) // random, but the same for all routes
		ids = append(ids, others[choice%len(others)])
	}
	return ids
}

// idle reports whether nothing waits for the route's member.
func (rt *Route) idle() bool {
	return !rt.proposing.Load() && rt.calls.Load() == 0 && rt.watches.Load() == 0
}

// useStandby switches a crowded route whose connection has ended to another connection, and reports
// whether it did. It saves the check, because a request that times out starts a search anyway.
//
// An idle route first waits for its next request, or for a random time. The switches of the holders
// are thus spread like their renewals, and those of unused routes do not compete with them.
func (rt *Route) useStandby() bool {
	if !rt.crowded() {
		return false
	}
	if rt.idle() {
		select {
		case <-rt.suspected:
		case <-time.After(rand.N(rt.r.timing.standbyInterval)):
		case <-rt.r.ctx.Done():
		}
	}
	for _, conn := range rt.r.conns(rt.placement().Stable) {
		if conn.Err() == nil && conn.Accepting() == nil && rt.ready.Load() {
			rt.use(target{conn, conn.Node})
			return true
		}
	}
	return false
}

// graceDivisor limits the grace in the search of a crowded route, as a divisor of the TTL. The grace
// can begin 0.82*TTL after the last renewal, and a lease is valid for 0.9*TTL; see dialDelay.
const graceDivisor = 15

// dialDelay returns how long the search of a crowded route keeps to firstToCheck. A renewal is due after
// 0.25*TTL, and is retried within 0.32*TTL. After a further 0.25*TTL and the grace, its lease is thus still valid.
func dialDelay(ttl time.Duration) time.Duration { return ttl/8 + rand.N(ttl/8+1) }

// dialable returns the members with a stable replica that are neither connected nor full.
func (rt *Route) dialable() []statemachine.NodeID {
	rt.r.mu.Lock()
	defer rt.r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(rt.placement().Stable), func(id statemachine.NodeID) bool {
		m := rt.r.members[id]
		return m == nil || m.conn != nil || errors.Is(m.err, protocol.ErrOverQuota) && time.Since(m.dialAt) < fullMemory
	})
}

// keepStandbys dials a standby for each crowded route that has been used, until the Router is closed.
// The first round is at a random time, so the rounds of all clients are spread evenly. A route whose
// proposal is late skips its round, so the dials stop if they overload the members.
func (r *Router) keepStandbys() {
	for pause := rand.N(r.timing.standbyInterval); wait.Sleep(r.ctx, pause); pause = r.timing.standbyInterval {
		for _, rt := range r.routes {
			if rt.used.Load() && rt.crowded() && !rt.late.Load() {
				rt.dialStandby()
			}
		}
	}
}

// dialStandby dials the group's members in random order, once each, while exactly one is connected.
//
// One member for each round would not do. While a member restarts, the other two fill up. A client that
// chose a full one in the next round would still lack a standby when its own member restarts.
func (rt *Route) dialStandby() {
	r := rt.r
	ids := rt.dialable()
	for _, i := range rand.Perm(len(ids)) {
		if len(r.conns(rt.placement().Stable)) == 1 {
			r.dialNow(ids[i])
		}
	}
}

// dialNow dials a member once and waits for the result, unless a dial is in progress.
func (r *Router) dialNow(id statemachine.NodeID) {
	r.mu.Lock()
	m := r.members[id]
	if m == nil || m.dialing {
		r.mu.Unlock()
		return
	}
	m.dialing = true
	m.backoff.Reset() // the failures of these rounds must not delay a search
	address := m.address
	r.mu.Unlock()
	r.redial(id, m, address, 0)
}

// earlyRetry reports whether s repeats a renewal that its lease does not need yet. A crowded route
// skips those, and so retries after at most TTL/4 plus 25% of jitter, which is 0.32*TTL.
// Otherwise a member that is a second late would get a copy and a check from each client in every
// second, which is eight times the usual load.
func earlyRetry(s session.Send) bool {
	return s.Renewal && s.Retry && time.Duration(s.Attempt)*s.Timeout <= s.TTL/4
}
