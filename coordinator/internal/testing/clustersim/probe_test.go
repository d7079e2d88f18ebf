package clustersim

import (
	"context"
	"fmt"
	"slices"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/token"
)

// probe is a lease and a waiting call that one process keeps throughout a round. The workers'
// requests are too short to be sure of meeting a fault.
type probe struct {
	node    *node
	process *process
	lease   *coordinator.Lease
	hasIDs  bool // the lease and the call have request IDs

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

func (p *probe) leaseID() string { return p.freeKey + "/lease" }
func (p *probe) callID() string  { return p.freeKey + "/call" }

// running reports whether the probe's process has not stopped.
func (p *probe) running() bool { return p.process == p.node.process }

func (p *probe) returned() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// startProbes starts a probe in every process.
func (r *run) startProbes() (probes []*probe) {
	ctx, cancel := context.WithTimeout(r.ctx, r.progressTimeout())
	defer cancel()
	for _, n := range r.nodes() {
		p := &probe{node: n, process: n.process, done: make(chan struct{}), hasIDs: r.rng.IntN(3) == 0}
		p.freeKey, p.blockedKey = r.pickKeyPair(n.process.Name)
		var leaseOptions []coordinator.AcquireOption
		callOptions := []coordinator.AcquireOption{coordinator.WithMinHold(3 * r.TTL)}
		if p.hasIDs {
			leaseOptions = append(leaseOptions, coordinator.WithRequestID(p.leaseID()))
			callOptions = append(callOptions, coordinator.WithRequestID(p.callID()))
		}
		var err error
		p.lease, err = p.process.Coordinator.Acquire(ctx, p.freeKey+"/held", leaseOptions...)
		require.NoError(r.t, err, "acquire on %v in a healthy cluster", n)
		p.blocker, err = r.admin.process.Coordinator.Acquire(ctx, p.blockedKey)
		require.NoError(r.t, err, "acquire on the admin in a healthy cluster")

		var callCtx context.Context
		callCtx, p.cancel = context.WithCancel(r.ctx)
		go func() {
			defer close(p.done)
			p.set, p.err = p.process.Coordinator.AcquireAll(callCtx, []string{p.freeKey, p.blockedKey}, callOptions...)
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
	for _, p := range probes {
		if p.running() {
			r.checkRevoked(p)
			r.checkLookup(p)
		}
		p.cancel()
		<-p.done
		if slices.Contains(unaffected, p.node) {
			require.NoError(r.t, p.lease.Err(), "the fault did not touch %v", p.node)
		}
	}
	for _, p := range probes {
		if p.running() {
			r.checkWithdrawn(p)
		}
		// Any of these may be lost. The call has a result only if the admin lost its lease.
		_ = p.lease.ReleaseAsync()
		_ = p.blocker.ReleaseAsync()
		_ = p.set.ReleaseAsync()
	}
}

// checkRevoked checks that a revoked call does not join the queue again. The call must fail
// with ErrRevoked once its process has reconnected, or be granted the revoked request itself.
func (r *run) checkRevoked(p *probe) {
	if p.revoked == 0 {
		return
	}
	r.reached.add("revoked waiters checked", 1)
	wait.For(r.ctx, p.done, r.progressTimeout())
	require.True(r.t, p.returned(), "the revoked call of %v is still waiting", p.node)
	if p.err != nil {
		require.ErrorIs(r.t, p.err, coordinator.ErrRevoked, "the revoked call of %v", p.node)
		return
	}
	granted, _ := p.set.Token(p.blockedKey)
	require.Equal(r.t, p.revoked, granted, "the token that the revoked call of %v returned", p.node)
}

// checkLookup checks that LookupRequest finds the requests that have survived the faults.
func (r *run) checkLookup(p *probe) {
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
	if !p.returned() {
		require.NotEqual(r.t, coordinator.RequestAbsent, info.State, "the waiting call of %v", p.node)
	}
}

func (r *run) lookUp(p *probe, key, id string) (info coordinator.RequestInfo) {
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
func (r *run) checkWithdrawn(p *probe) {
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

// remnants describes the leases, delays and waiters of a key, except for the probe's blocker.
func (r *run) remnants(p *probe, key string) (found []string) {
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
