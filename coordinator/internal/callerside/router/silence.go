package router

import (
	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// monitor makes conn ping its member on behalf of all routes that wait for it, and starts their
// searches if the member is silent. The other routes search when they are next used, so a false
// alarm causes no reads in their groups.
func (r *Router) monitor(conn *remote.Conn) {
	waitingRoutes := func(yield func(*Route) bool) {
		for _, rt := range r.routes {
			if rt.waitsFor(conn) && !yield(rt) {
				return
			}
		}
	}
	waiting := func() bool {
		for range waitingRoutes {
			return true
		}
		return false
	}
	conn.Monitor(waiting, func() {
		for rt := range waitingRoutes {
			rt.reportSilence()
		}
	})
}

// EndWaiting records that neither a proposal nor a queued request waits for its result any longer.
// It must not be called concurrently with Propose.
func (rt *Route) EndWaiting() {
	rt.waiting.Store(false)
	rt.proposing.Store(false)
}

// waitsFor reports whether a proposal, queued request or read waits for conn. A watch does not
// count, because Route.run checks on its behalf.
func (rt *Route) waitsFor(conn *remote.Conn) bool {
	return (rt.waiting.Load() || rt.calls.Load() > 0) && rt.current.Load().Member == conn
}

// expectResponse must be called when a proposal or read begins to wait for t.
func (rt *Route) expectResponse(t target) {
	conn, ok := t.Member.(*remote.Conn)
	if !ok {
		return
	}
	conn.Wake()
	if conn.Silent() {
		rt.reportSilence()
	}
}

// reportSilence starts a search, or tells the running one to stop waiting for the current member.
func (rt *Route) reportSilence() {
	wait.Notify(rt.silenced)
	if !rt.searching.Load() {
		wait.Notify(rt.suspected)
	}
}

// silent reports whether t is a connection to a silent member.
func (t target) silent() bool {
	conn, ok := t.Member.(*remote.Conn)
	return ok && conn.Silent()
}
