package clustersim

import (
	"context"
	"fmt"
	"slices"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// canary is a lease and a waiting call that one process keeps throughout a round. The workers'
// requests are too short to be sure of meeting a fault.
type canary struct {
	node    *node
	process *process
	hasIDs  bool // the lease and the call have request IDs

	// The lease has a lock-delay. A goroutine relies on it until the call is canceled, and then
	// sends the result of process.relyOn.
	lease       *coordinator.Lease
	reliedUntil chan time.Time

	// The call is an AcquireAll of these keys, with a minimum hold. It waits because blocker,
	// a lease of the admin, holds blockedKey. AcquireAll waits for groups in ascending order, so
	// if freeKey is in an earlier group, the call holds it while it waits.
	freeKey, blockedKey string
	blocker             *coordinator.Lease
	cancel              context.CancelFunc
	done                chan struct{} // closed once set and err are valid
	set                 *coordinator.LeaseSet
	err                 error

	// revoked is the token of the call's request for revokedKey if that request is known to be
	// revoked, and zero otherwise.
	revoked    token.Token
	revokedKey string
	revokedIn  coordinator.ClusterID
}

func (p *canary) leaseID() string { return p.freeKey + "/lease" }
func (p *canary) callID() string  { return p.freeKey + "/call" }

// running reports whether the canary's process has not stopped.
func (p *canary) running() bool { return p.process == p.node.process }

// startCanaries starts a canary in every process.
func (r *run) startCanaries() (canaries []*canary) {
	for _, n := range r.nodes() {
		p := &canary{node: n, process: n.process, done: make(chan struct{}), hasIDs: r.rng.IntN(3) == 0}
		p.freeKey, p.blockedKey = r.pickKeyPair(n.process.Name)
		leaseOptions := []coordinator.AcquireOption{coordinator.WithLockDelay(r.canaryLockDelay())}
		callOptions := []coordinator.AcquireOption{coordinator.WithMinHold(3 * r.TTL)}
		if p.hasIDs {
			leaseOptions = append(leaseOptions, coordinator.WithRequestID(p.leaseID()))
			callOptions = append(callOptions, coordinator.WithRequestID(p.callID()))
		}
		p.lease = r.acquire(p.process, p.freeKey+"/held", leaseOptions...)
		p.blocker = r.acquire(r.admin.process, p.blockedKey)

		var callCtx context.Context
		callCtx, p.cancel = context.WithCancel(r.ctx)
		go func() {
			defer close(p.done)
			p.set, p.err = p.process.Coordinator.AcquireAll(callCtx, []string{p.freeKey, p.blockedKey}, callOptions...)
		}()
		p.reliedUntil = make(chan time.Time, 1)
		go func() {
			until := p.process.relyOn(callCtx, p.lease)
			if p.process.ShutdownDeadline.Load() != nil {
				// Shutdown would wait for the lease, which would hide a handover that ends too
				// early.
				_ = p.lease.ReleaseAsync()
				until = time.Time{} // a release has no lock-delay
			}
			p.reliedUntil <- until
		}()
		canaries = append(canaries, p)
	}
	return canaries
}

// canaryLockDelay often outlasts the outage in which a canary loses its lease.
func (r *run) canaryLockDelay() time.Duration { return min(r.TTL, statemachine.MaxLockDelay) }

// relyOn uses a lease until ctx is done or p begins to exit. Like an application that cannot
// interrupt a step, it continues after a loss until the last result of Remaining has run out.
// It returns the time until which the key had to stay locked.
//
// Meanwhile it checks that the lease is not held past its deadline (G3), or past a recovery.
func (p *process) relyOn(ctx context.Context, lease *coordinator.Lease) time.Time {
	var validUntil time.Time
	cluster := p.Coordinator.Status().ClusterID
	recovered := false
	for ; ctx.Err() == nil; wait.For(ctx, p.exiting, p.TTL/10) {
		// After a pause, this goroutine continues before any timer of the process has fired.
		p.WaitRunning()
		if p.Stopping.Load() {
			break // Close and Shutdown wait for the release
		}
		remaining := lease.Remaining()
		if remaining == 0 {
			if lease.Held() {
				p.Report(fmt.Sprintf("%s holds %q after its deadline", p.Name, lease.Key()))
			}
			wait.For(ctx, p.exiting, time.Until(validUntil))
			break
		}
		validUntil = time.Now().Add(remaining)
		// A client changes its cluster and then ends its leases, so use the previous iteration.
		if recovered {
			p.Report(fmt.Sprintf("%s holds %q of the old cluster after a recovery", p.Name, lease.Key()))
		}
		recovered = p.Coordinator.Status().ClusterID != cluster
	}
	if now := time.Now(); now.Before(validUntil) {
		return now
	}
	return validUntil
}

// revokeCanaries revokes a request of about half of the waiting calls, as far as it can before
// the deadline.
func (r *run) revokeCanaries(canaries []*canary, deadline time.Time) {
	ctx, cancel := context.WithDeadline(r.ctx, deadline)
	defer cancel()
	admin := r.admin.process.Coordinator
	requestFor := func(p *canary, key string) token.Token {
		info, _ := admin.Inspect(ctx, key)
		if len(info.Waiters) > 0 {
			return info.Waiters[0].Token
		}
		if key == p.freeKey {
			return holderToken(info)
		}
		return 0
	}
	for _, p := range canaries {
		if r.rng.IntN(2) == 0 {
			continue
		}
		key := history.Pick(r.rng, p.freeKey, p.blockedKey)
		t := requestFor(p, key)
		cluster := admin.Status().ClusterID
		if t == 0 || admin.Revoke(ctx, key, t, "canary") != nil {
			continue
		}
		// A nil error does not prove a revocation. If the request expires just before Revoke
		// commits, Revoke has no effect and the call may join the queue again. There are two
		// proofs. A request for freeKey has the same session and TTL as the canary's lease, so it
		// has not expired if that lease is held. And a revoked request remains until its process
		// withdraws it, so the token can often be found again if the process is disconnected.
		renewed := key == p.freeKey && p.lease.Held() && p.blocker.Held() && !p.node.Faults().Paused
		if renewed || requestFor(p, key) == t {
			r.logf("revoked the request of %s for %q", p.process.Name, key)
			p.revoked, p.revokedKey = t, key
			p.revokedIn = cluster
		}
	}
}

// checkCanaries ends the canaries after the faults have healed.
func (r *run) checkCanaries(canaries []*canary, unaffected []*node) {
	for _, p := range canaries {
		if p.running() {
			r.checkRevoked(p)
			r.checkLookup(p)
			if r.rng.IntN(4) == 0 {
				r.checkGranted(p)
			}
		}
		p.cancel()
		<-p.done
		if slices.Contains(unaffected, p.node) {
			require.NoError(r.t, p.lease.Err(), "the fault did not touch %v", p.node)
		}
	}
	for _, p := range canaries {
		if p.running() {
			r.checkWithdrawn(p)
		}
		r.checkLockDelay(p)
		// Any of these may be lost, and the call may have failed.
		_ = p.lease.ReleaseAsync()
		_ = p.blocker.ReleaseAsync()
		if p.set != nil {
			_ = p.set.ReleaseAsync()
		}
	}
}

// checkRevoked checks that a revoked call does not join the queue again. The call must fail
// with ErrRevoked once its process has reconnected, or be granted the revoked request itself.
//
// A revocation ends with its cluster. Suppose that the process is paused during the revocation, and
// that all disks are lost before it resumes. Nothing can tell it, so its call continues in the new
// cluster.
func (r *run) checkRevoked(p *canary) {
	if p.revoked == 0 || p.revokedIn != r.cluster {
		return
	}
	r.reached.add("revoked waiters checked", 1)
	wait.For(r.ctx, p.done, r.progressTimeout())
	require.True(r.t, wait.IsClosed(p.done), "the revoked call of %v is still waiting", p.node)
	if p.err != nil {
		require.ErrorIs(r.t, p.err, coordinator.ErrRevoked, "the revoked call of %v", p.node)
		return
	}
	granted, _ := p.set.Token(p.revokedKey)
	require.Equal(r.t, p.revoked, granted, "the token that the revoked call of %v returned", p.node)
}

// checkGranted releases the blocker, and checks that the call stops waiting. During the faults,
// the call may have lost its first key or its place in the queue, and started again.
func (r *run) checkGranted(p *canary) {
	if wait.IsClosed(p.done) {
		return
	}
	r.reached.add("waiting calls granted", 1)
	_ = p.blocker.ReleaseAsync() // it may be lost
	wait.For(r.ctx, p.done, r.progressTimeout())
	require.True(r.t, wait.IsClosed(p.done), "the call of %v is waiting for free keys", p.node)
}

// checkLockDelay checks that the key of a lost lease is still locked, unless its lock-delay may
// have elapsed (G12). The process may have crashed, closed or reconnected.
func (r *run) checkLockDelay(p *canary) {
	lockedUntil := (<-p.reliedUntil).Add(inBubbleTime(r.canaryLockDelay()))
	if p.lease.Held() {
		return
	}
	found := r.remnants(p, p.lease.Key())
	if left := time.Until(lockedUntil); left > 0 {
		r.reached.add("lock-delays checked", 1)
		require.NotEmpty(r.t, found, "%v lost its lease, and %v of the lock-delay are left", p.node, left)
	}
}

// checkLookup checks that LookupRequest finds the requests that have survived the faults.
func (r *run) checkLookup(p *canary) {
	if !p.hasIDs {
		return
	}
	r.reached.add("requests looked up", 1)
	if info := r.lookUp(p, p.lease.Key(), p.leaseID()); p.lease.Held() {
		want := coordinator.RequestInfo{State: coordinator.RequestHeld, Token: p.lease.Token()}
		require.Equal(r.t, want, info, "the lease of %v", p.node)
	}
	info := r.lookUp(p, p.blockedKey, p.callID())
	synctest.Wait() // a call that has just failed returns
	if !wait.IsClosed(p.done) {
		require.NotEqual(r.t, coordinator.RequestAbsent, info.State, "the waiting call of %v", p.node)
	}
}

func (r *run) lookUp(p *canary, key, id string) (info coordinator.RequestInfo) {
	r.eventually("look up "+id, func(ctx context.Context) (err error) {
		info, err = p.process.Coordinator.LookupRequest(ctx, key, id)
		return err
	})
	return info
}

// checkWithdrawn checks that a failed call leaves no lease, waiter or minimum hold (G10):
//
//  1. The call holds freeKey and waits for blockedKey.
//  2. A fault disconnects the process, and freeKey expires. Its group cannot know that the
//     call never returned the key, so it keeps the key locked for the minimum hold.
//  3. The process reconnects. It must end that hold, or the key stays locked for no caller.
//
// The check cannot wait until the key is free, because the hold also ends by itself. Instead it
// makes the process commit two batches, by looking up an absent request twice. After the first,
// the process has withdrawn the call and knows how its requests ended. After the second, the
// group has applied whatever the process sent in response.
func (r *run) checkWithdrawn(p *canary) {
	if p.err == nil {
		return
	}
	synctest.Wait() // a call with a request ID is withdrawn by another goroutine
	for _, key := range []string{p.freeKey, p.blockedKey} {
		if r.remnants(p, key) == nil {
			continue
		}
		r.lookUp(p, key, "absent")
		r.lookUp(p, key, "absent")
		require.Empty(r.t, r.remnants(p, key), "%q after a call of %v that returned no lease", key, p.node)
	}
}

// remnants describes the leases, delays and waiters of a key, except for the canary's blocker.
func (r *run) remnants(p *canary, key string) (found []string) {
	var info coordinator.KeyInfo
	r.eventually("inspect "+key, func(ctx context.Context) (err error) {
		info, err = r.admin.process.Coordinator.Inspect(ctx, key)
		return err
	})
	for _, h := range slices.Concat(info.Holders, info.Delayed) {
		if key != p.blockedKey || h.Token != p.blocker.Token() {
			found = append(found, h.String())
		}
	}
	for _, w := range info.Waiters {
		found = append(found, fmt.Sprintf("%v waits with token %v", w.Process, w.Token))
	}
	return found
}
