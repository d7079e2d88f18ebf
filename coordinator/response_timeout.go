package coordinator

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

const (
	// checksPerTimeout is how often a responseTimer looks at the process during one timeout.
	checksPerTimeout = 10
	// maxRestarts bounds the call of a process whose connections keep breaking. A call normally
	// needs at most two: one for a connection, and one for a session.
	maxRestarts = 3
	// maxConnecting bounds the time that a call waits for a first attempt. It exceeds the
	// transport's limits for a lookup and a handshake, so it matters only if a peer accepts but
	// never answers.
	maxConnecting = 90 * time.Second
)

// A responseTimer ends a call that never queues, if a group does not respond within
// protocol.ResponseTimeout.
//
// That timeout describes a process that is connected. Suppose that it also covered the setup, and
// that a new client needs 5 seconds to resolve its seeds. The client's first call would fail after
// 3 seconds, although the cluster is healthy and the caller may have allowed a minute. So:
//
//   - The timer does not run while the process has no member to ask, and its first attempt to reach
//     one is in progress. Package netstream limits that attempt. Later attempts do count, so a call
//     without a deadline still fails if the cluster is down.
//   - The timer restarts when the process gains a connection or opens its session in the group, and
//     when the call moves on to another group.
//
// The timer polls for these conditions. A call that ends in time thus costs only one time.Timer.
type responseTimer struct {
	c      *Coordinator
	cancel context.CancelCauseFunc

	mu       sync.Mutex
	timer    *time.Timer   // calls check; nil after stop
	group    *group        // nil while the call waits to reach the cluster
	setup    setupState    // of group, as last seen
	checks   int           // that count against the timeout
	restarts int           // in group
	paused   time.Duration // in total, while connecting
}

// setupState changes whenever a process completes a step towards using a group.
type setupState struct{ connections, session uint64 }

func (g *group) setupState() setupState {
	if g == nil {
		return setupState{}
	}
	return setupState{g.view.router.Connections(), g.sessionID.Load()}
}

// startResponseTimer returns a context that is canceled with errNoResponse when the timer expires.
// g is as for waitFor. The caller must call stop.
func (c *Coordinator) startResponseTimer(ctx context.Context, g *group) (context.Context, *responseTimer) {
	t := &responseTimer{c: c, group: g, setup: g.setupState()}
	ctx, t.cancel = context.WithCancelCause(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer = time.AfterFunc(t.interval(), t.check)
	return ctx, t
}

func (t *responseTimer) interval() time.Duration { return t.c.responseTimeout() / checksPerTimeout }

// waitFor restarts the timer for a request to g. A nil g stands for the wait to reach the cluster.
func (t *responseTimer) waitFor(g *group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer == nil || t.group == g {
		return
	}
	t.group = g
	t.setup = g.setupState()
	t.checks = 0
	t.restarts = 0
	t.timer.Reset(t.interval())
}

// stop stops the timer and cancels its context.
func (t *responseTimer) stop() {
	t.cancel(nil)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer.Stop()
	t.timer = nil
}

func (t *responseTimer) check() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer == nil {
		return
	}
	if setup := t.group.setupState(); setup != t.setup && t.restarts < maxRestarts {
		t.setup = setup
		t.checks = 0
		t.restarts++
	}
	if t.paused < maxConnecting && t.connecting() {
		t.paused += t.interval()
	} else {
		t.checks++
	}
	if t.checks == checksPerTimeout {
		t.cancel(errNoResponse)
		return
	}
	t.timer.Reset(t.interval())
}

// connecting reports whether the call waits for a first attempt to reach a member.
func (t *responseTimer) connecting() bool {
	g := t.group
	// A member opens its sessions when it starts. Until then, its own replicas may be waiting for
	// their first connections to the others.
	if host := t.c.host; host != nil && (g == nil || g.sessionID.Load() == 0) {
		untried := func(p protocol.Peer) bool { return !p.Reachable && p.Err == nil }
		if slices.ContainsFunc(host.Health().Peers, untried) {
			return true
		}
	}
	if g == nil {
		return t.c.view().router.Connecting()
	}
	return g.route.Connecting()
}
