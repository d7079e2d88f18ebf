package router

import (
	"fmt"
	"maps"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/caller/router/remote"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// SessionEvicted reports that a group has evicted this process's session. It makes Next return,
// and does not block.
func (r *Router) SessionEvicted() { wait.Notify(r.evicted) }

// FollowsEviction reports whether r follows a Router whose process was evicted.
func (r *Router) FollowsEviction() bool { return r.beforeEviction != nil }

// Refusal returns a *protocol.EvictedError if the members refuse this client because its name is
// evicted. Otherwise it returns nil.
func (r *Router) Refusal() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.refusal == nil || r.Connected() {
		return nil
	}
	return r.refusal
}

// onRefusal handles a member that has refused this process because its name is evicted.
//
// The refusal is ignored if the process knows better. Suppose that a member is cut off while the
// name is evicted, and the name is then readmitted. The client takes locks through the other members,
// and happens to dial that one. If it believed the answer, it would give up valid leases.
func (r *Router) onRefusal(e *protocol.EvictedError) {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := r.beforeEviction
	if r.Connected() {
		known = r.latest.Load()
	}
	if r.cfg.Local != nil || known != nil && e.OutdatedBy(*known) {
		return
	}
	if r.refusal == nil {
		r.cfg.Logger.Warn("members refuse this client", "cause", e)
	}
	if r.refusal == nil || !e.OutdatedBy(protocol.Cluster{ID: r.refusal.Cluster, Generation: r.refusal.Generation, Version: r.refusal.Version}) {
		r.refusal = e
	}
	r.refusedRound = r.round
	r.changed.Broadcast()
	if r.Connected() {
		wait.Notify(r.evicted)
	}
}

// continueAfterEviction prepares a new Router to take the place of old, whose process was evicted.
//
// The process becomes a new owner, because its sessions accept no more batches. A client drops its
// connections, and dials the seeds like a new one until a member accepts it. A member is never evicted.
func (r *Router) continueAfterEviction(old *Router) {
	r.beforeEviction = old.latest.Load()
	r.cfg.Secret = wire.NewSecret()
	old.mu.Lock()
	defer old.mu.Unlock()
	r.refusal = old.refusal
}

// checkFirstLocked returns an error if a client that was evicted must not make its first connection to
// the given member, although that has accepted it.
func (r *Router) checkFirstLocked(conn *remote.Conn) error {
	c := conn.Cluster
	before := r.beforeEviction
	switch {
	case before != nil && c.ID != before.ID && c.Generation <= before.Generation:
		return fmt.Errorf("node %d is in cluster %v and not in the one that evicted this client: restart the client to use it", conn.Node, c.ID)
	case r.refusal != nil && !r.refusal.OutdatedBy(c):
		// The groups would ignore this client, and its calls would wait without an error.
		return fmt.Errorf("node %d has not learned of the eviction yet", conn.Node)
	}
	return nil
}

// seedAddresses returns the addresses that dialSeeds tries. An evicted client adds those of the
// members that it knew, which may have replaced all of its seeds since it started.
func (r *Router) seedAddresses() []string {
	if r.beforeEviction == nil || r.Connected() {
		return r.cfg.Seeds
	}
	addresses := slices.AppendSeq(slices.Clone(r.cfg.Seeds), maps.Values(r.beforeEviction.Members))
	slices.Sort(addresses)
	return slices.Compact(addresses)
}
