package clustersim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/token"
)

// probe is a lease and a waiting call that one process keeps throughout a round. The workers'
// requests are too short to be sure of meeting a fault.
type probe struct {
	node    *node
	process *process
	lease   *coordinator.Lease

	// The call is an AcquireAll of these keys, with a minimum hold. It waits because blocker,
	// a lease of the admin, holds blockedKey. AcquireAll visits groups in ascending order, so
	// if freeKey is in an earlier group, the call holds it while it waits.
	freeKey, blockedKey string
	blocker             *coordinator.Lease
	cancel              context.CancelFunc
	done                chan struct{} // closed once set and err are valid
	set                 *coordinator.LeaseSet
	err                 error

	// revoked is the token of the call's request for blockedKey if that request is known to be
	// revoked, and zero otherwise.
	revoked token.Token
}

// startProbes starts a probe in every process.
func (r *run) startProbes() (probes []*probe) {
	ctx, cancel := context.WithTimeout(r.ctx, r.progressTimeout())
	defer cancel()
	for _, n := range r.nodes() {
		suffix := fmt.Sprint(n.process.Name, "/", r.rng.Uint32())
		first := r.rng.IntN(r.Groups)
		later := workload.Pick(r.rng, r.freeKeys[first:]...)
		p := &probe{
			node: n, process: n.process, done: make(chan struct{}),
			freeKey: r.freeKeys[first] + suffix, blockedKey: later + suffix + "/blocked",
		}
		var err error
		p.lease, err = p.process.Coordinator.Acquire(ctx, p.freeKey+"/held")
		require.NoError(r.t, err, "acquire on %v in a healthy cluster", n)
		p.blocker, err = r.admin.process.Coordinator.Acquire(ctx, p.blockedKey)
		require.NoError(r.t, err, "acquire on the admin in a healthy cluster")

		var callCtx context.Context
		callCtx, p.cancel = context.WithCancel(r.ctx)
		go func() {
			defer close(p.done)
			p.set, p.err = p.process.Coordinator.AcquireAll(callCtx, []string{p.freeKey, p.blockedKey}, coordinator.WithMinHold(3*r.TTL))
		}()
		probes = append(probes, p)
	}
	return probes
}

// revokeProbes revokes about half of the waiting calls, as far as it can before the deadline.
func (r *run) revokeProbes(probes []*probe, deadline time.Time) {
	ctx, cancel := context.WithDeadline(r.ctx, deadline)
	defer cancel()
	admin := r.admin.process.Coordinator
	waiting := func(p *probe) token.Token {
		if info, err := admin.Inspect(ctx, p.blockedKey); err == nil && len(info.Waiters) > 0 {
			return info.Waiters[0].Token
		}
		return 0
	}
	for _, p := range probes {
		if r.rng.IntN(2) == 0 {
			continue
		}
		// A nil error does not prove a revocation. If the request expires just before Revoke
		// commits, Revoke has no effect and the call may join the queue again. A revoked request
		// stays queued until its process withdraws it, so finding the token again is proof.
		// A connected process usually withdraws it first, and its call is then not checked.
		t := waiting(p)
		if t != 0 && admin.Revoke(ctx, p.blockedKey, t, "probe") == nil && waiting(p) == t {
			r.logf("revoked the waiter of %s", p.process.Name)
			p.revoked = t
		}
	}
}

// checkProbes ends the probes after the faults have healed.
func (r *run) checkProbes(probes []*probe, unaffected []*node) {
	if len(probes) > 0 {
		time.Sleep(r.TTL / 3) // checkProgress has not waited for every process to reach every group
	}
	for _, p := range probes {
		p.cancel()
		<-p.done
		if slices.Contains(unaffected, p.node) {
			require.NoError(r.t, p.lease.Err(), "the fault did not touch %v", p.node)
		}
		if p.process == p.node.process {
			r.checkRevoked(p)
			r.checkNoDelay(p)
		}
		// Any of these may be lost. The call has a result only if the admin lost its lease.
		_ = p.lease.ReleaseAsync()
		_ = p.blocker.ReleaseAsync()
		if p.set != nil {
			_ = p.set.ReleaseAsync()
		}
	}
}

// checkRevoked checks that a revoked call did not join the queue again. The call must have
// failed with ErrRevoked, or have been granted the revoked request itself. One that was still
// waiting returns context.Canceled. The check skips a revocation from before a recovery,
// which the cluster has forgotten.
func (r *run) checkRevoked(p *probe) {
	if p.revoked == 0 {
		return
	}
	r.reached.add("revoked waiters checked", 1)
	if p.err != nil {
		require.ErrorIs(r.t, p.err, coordinator.ErrRevoked, "the revoked call of %v", p.node)
		return
	}
	granted, _ := p.set.Token(p.blockedKey)
	require.Equal(r.t, p.revoked, granted, "the token that the revoked call of %v returned", p.node)
}

// checkNoDelay checks that a failed call left no minimum hold:
//
//  1. The call holds freeKey and waits for blockedKey.
//  2. A fault disconnects the process, and freeKey expires. Its group cannot know that the
//     call never returned the key, so it keeps the key locked for the minimum hold.
//  3. The process reconnects. It must end that hold, or the key stays locked for no caller.
func (r *run) checkNoDelay(p *probe) {
	if p.err == nil {
		return
	}
	for _, key := range []string{p.freeKey, p.blockedKey} {
		var info coordinator.KeyInfo
		r.eventually("inspect "+key, func(ctx context.Context) (err error) {
			info, err = r.admin.process.Coordinator.Inspect(ctx, key)
			return err
		})
		require.Empty(r.t, info.Delayed, "delays for a call of %v that returned no lease", p.node)
	}
}
