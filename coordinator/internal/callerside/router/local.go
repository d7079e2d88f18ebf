package router

import (
	"errors"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// localMember implements protocol.Member with the replicas of this process.
type localMember struct {
	protocol.Reader
	replicas protocol.LocalReplicas
	done     <-chan struct{}
	owner    statemachine.Owner
	open     []byte // the log entry that opens the session
	sink     func(statemachine.GroupID) protocol.Sink
}

// followHost passes each change of the local host to setLocal.
func (r *Router) followHost() {
	for r.ctx.Err() == nil {
		local, changed := r.cfg.Local.Local()
		var recovered chan<- func(*Router) // nil, so never ready, unless there was a recovery
		if !r.setLocal(local) {
			recovered = r.recovered
		}
		connect := func(next *Router) {
			next.cfg.Secret = wire.NewSecret() // the process may return to a cluster that has its old sessions
			next.setLocal(local)
		}
		select {
		case recovered <- connect:
			return
		case <-changed:
		case <-r.ctx.Done():
		}
	}
}

// setLocal makes the routes use the host's current replicas. It returns false if those belong to
// a cluster that has replaced this one, which needs the Router that Next returns.
func (r *Router) setLocal(local protocol.Local) (ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case local.Replicas == nil:
		return true
	case r.Connected() && local.Cluster.ID != r.cluster.ID:
		// Replicas that have stopped cannot learn of a recovery that this process has followed.
		return wait.IsClosed(local.Done)
	}
	m := r.local.Load()
	if m == nil || m.replicas != local.Replicas {
		m = r.newLocalMember(local)
		r.local.Store(m)
		r.changed.Broadcast() // the routes may prefer it
	}
	if !r.Connected() {
		r.initLocked(local.Cluster, target{m, r.cfg.Process.Node})
	} else if local.Cluster.Version >= r.latest.Load().Version {
		r.updateLocked(local.Cluster)
	}
	return true
}

// restartSessions connects a new Router to the cluster of old, which has seen entries that a group
// has lost.
//
// The process becomes a new owner, because the group may still have its old sessions. The routes
// attach to no member until one has passed a check. The local replica may be the one that has the
// lost entries, and a route that received its index would again refuse all other members.
func (r *Router) restartSessions(old *Router) {
	r.cfg.Secret = wire.NewSecret()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.initLocked(*old.latest.Load(), target{noMember{r.cfg.Local}, r.cfg.Process.Node})
}

// noMember is the target of a route that has not chosen a member. It delivers no events.
type noMember struct{ protocol.Reader }

func (noMember) Attach(statemachine.GroupID)                               {}
func (noMember) Detach(statemachine.GroupID)                               {}
func (noMember) RequestCredit(statemachine.GroupID, func(protocol.Credit)) {}

// Propose implements protocol.Member. The session proposes again when the route has found a member.
func (noMember) Propose(statemachine.GroupID, []byte, time.Duration, func()) {}

// Done implements protocol.Member. The route searches once when it starts, which suffices.
func (noMember) Done() <-chan struct{} { return nil }

// runningLocal returns this process's own replicas, or nil if it has none or they have stopped.
func (r *Router) runningLocal() *localMember {
	if m := r.local.Load(); m != nil && !wait.IsClosed(m.done) {
		return m
	}
	return nil
}

func (r *Router) newLocalMember(local protocol.Local) *localMember {
	owner := r.cfg.Secret.Owner()
	open := protocol.MemberSession(owner, r.cfg.Process.Node)
	open.Process.Instance = r.cfg.Process.Instance
	open.MaxBytes = local.MaxBytes
	m := &localMember{
		Reader:   local.Replicas,
		replicas: local.Replicas,
		done:     local.Done,
		owner:    owner,
		open:     protocol.OpenBatch(open),
	}
	m.sink = func(g statemachine.GroupID) protocol.Sink { return source{r.routes[g-1], m} }
	return m
}

// Attach implements protocol.Member.
//
// Subscribe reads the replica's state, so it waits for the apply loop. If the disk stalled just
// after a check, the route would wait here instead of switching to another member, and the process
// would lose its leases. Attach therefore subscribes on another goroutine, which ends when the
// replica responds or the host is closed. It discards the cancel function; see Detach.
func (m *localMember) Attach(group statemachine.GroupID) {
	go m.replicas.Subscribe(group, m.owner, m.sink(group))
}

// Detach implements protocol.Member. It keeps the subscription, which costs no traffic and which
// the next Attach replaces. A route may be leaving this replica because it has stalled, and
// canceling the subscription could then block.
func (m *localMember) Detach(statemachine.GroupID) {}

// Propose implements protocol.Member.
func (m *localMember) Propose(group statemachine.GroupID, batch []byte, timeout time.Duration, failed func()) {
	if batch == nil {
		batch = m.open
	}
	m.replicas.Propose(group, batch, timeout, func(err error) {
		// The session has its own timer. Raft's timeouts can come early, and would then mark
		// healthy leases as at risk; see dragonboatTick in package raftnode.
		if err != nil && !errors.Is(err, protocol.ErrRequestTimeout) {
			failed()
		}
	})
}

// RequestCredit implements protocol.Member.
func (m *localMember) RequestCredit(group statemachine.GroupID, onCredit func(protocol.Credit)) {
	m.replicas.RequestCredit(group, onCredit)
}

// Done implements protocol.Member.
func (m *localMember) Done() <-chan struct{} { return m.done }
