package coordinator

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// internals has the methods of a Coordinator that only the packages of this repository may call. They
// get it with bridge.Of. The methods for package admin are in admin.go.
type internals struct{ c *Coordinator }

type coordinatorSeam = bridge.Seam[internals]

// configInternals is like internals for the functions that are needed before there is a Coordinator.
// bridge.Of returns it for any ClientConfig. Its methods are in connect.go and env.go.
type configInternals struct{}

type configSeam = bridge.Seam[configInternals]

var _ bridge.Embedder[configInternals] = ClientConfig{}.configSeam

// SingleHolder returns an option for packages that forward acquire options from their own callers,
// but rely on being the only holder. It makes the request invalid if another option allows
// several holders or hides a change of holder from other processes.
func (internals) SingleHolder() AcquireOption {
	return func(o *acquireOptions) { o.exclusive = true }
}

// MarkInterrupted makes the lock-delay of l apply even after Release, as it does after a panic in Do.
func (internals) MarkInterrupted(l *Lease) { l.s.markInterrupted() }

// ResolveOptions reads acquire options, which are opaque. try is set if they keep a request from queuing.
func (in internals) ResolveOptions(keys []string, opts []AcquireOption) (access []Access, ttl, minHold, lockDelay time.Duration, cached, try bool) {
	r, _ := in.c.newRequest("", keys, false, opts) // the acquire call returns the same error
	for _, key := range keys {
		access = append(access, r.access(key))
	}
	return access, r.ttl, r.minHold, r.lockDelay, r.hasCache, r.try
}

// EndsDelay reports whether opts include WithEndDelay.
func (internals) EndsDelay(opts []RevokeOption) bool {
	o, _ := newRevokeOptions(opts)
	return o.endDelay
}

// PolicyMaxTTL returns the MaxTTL of the process's last known policy, or 0 if there is none.
func (in internals) PolicyMaxTTL() time.Duration {
	if cluster, _ := in.c.view().router.Cluster(); cluster.Policy != nil {
		return cluster.Policy.MaxTTL
	}
	return 0
}

// UnavailableGroups returns all groups that the process cannot reach. Ready names only the first, and
// none if it has another reason to fail.
func (in internals) UnavailableGroups() (groups []int) {
	for _, g := range in.c.view().knownGroups() {
		if g.route.Active() && !g.route.Status().Ready {
			groups = append(groups, int(g.id))
		}
	}
	return groups
}

// HotKeys returns protocol.Host.HotKeys for all hosted groups. They are not part of Status, which
// programs log and export, because keys may be sensitive.
func (in internals) HotKeys() (keys []protocol.HotKey) {
	for _, g := range in.c.view().knownGroups() {
		if g.hosted() {
			keys = append(keys, in.c.host.HotKeys(g.id)...)
		}
	}
	return keys
}

// Counters returns the totals that tests check.
func (in internals) Counters() bridge.Counters {
	n := &in.c.counters
	return bridge.Counters{
		LostRenewalTimeout: n.losses[LossRenewalTimeout].Load(),
		LostMaxHold:        n.losses[LossMaxHold].Load(),
		LostExpired:        n.losses[LossExpired].Load() + n.losses[LossUnknown].Load(),
		Deadlocks:          n.deadlocks.Load(),
		Retries:            n.retries.Load(),
		RenewFailures:      n.renewFailures.Load(),
		Expiries:           n.expiries.Load(),
		LeaderChanges:      n.leaderChanges.Load(),
	}
}
