package router

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// reportsSeed reports whether the result of dialing a seed is worth logging and listing in Peers.
// Before the first connection, every failure is. Afterwards, only a seed of another cluster is, or
// one that explains an outage.
func (r *Router) reportsSeed(err error) bool {
	return err != nil && !r.Connected() || errors.Is(err, protocol.ErrClusterChanged) || errors.As(err, new(protocol.OutageError))
}

// discover runs on a client. It dials the seeds until one responds, and again whenever a route
// needs more connections. The addresses in the cluster's description may not be enough for that:
// the members may have moved, or this client may be unable to use the addresses that they use
// among themselves.
func (r *Router) discover() {
	// dialSeeds stops at the first seed that responds. Look up the others now; see resolveLocked.
	for _, seed := range r.cfg.Seeds {
		host, _, _ := net.SplitHostPort(seed) // validated by Connect
		r.wg.Go(func() { _, _ = r.cfg.Endpoint.LookupHost(r.ctx, host) })
	}
	delay := wait.Backoff{Base: minDiscoveryDelay, Limit: maxDiscoveryDelay}
	overloaded := wait.Backoff{Base: minOverloadDelay, Limit: maxOverloadDelay}
	for r.ctx.Err() == nil && !r.Connected() {
		r.dialSeeds(r.Connected)
		r.triedSeeds.Store(true)
		wait.Sleep(r.ctx, r.seedDelay(delay.Next(), &overloaded))
	}
	for {
		select {
		case <-r.needSeeds:
		case <-r.ctx.Done():
			return
		}
		if !r.hasEnough() {
			r.dialSeeds(r.hasEnough)
			wait.Sleep(r.ctx, r.cluster.ElectionTimeout)
		}
	}
}

// seedDelay returns usual, or the next delay of overloaded if the last round of dials has failed
// because of a seed that is overloaded.
func (r *Router) seedDelay(usual time.Duration, overloaded *wait.Backoff) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range r.seeds {
		if !r.Connected() && isOverload(f.err) {
			return overloaded.Next()
		}
	}
	return usual
}

// isOverload reports whether a dial has failed in a way that more dials would make worse.
func isOverload(err error) bool {
	return errors.Is(err, protocol.ErrOverQuota) || errors.Is(err, netstream.ErrHandshakeTimeout)
}

// hasEnough reports whether enough members are connected, so that the seeds need not be dialed.
//
// When a leader crashes, every client searches at once and finds that member missing. If that
// sent them all to the seeds, the surviving members would face a burst of handshakes during the
// election. Connections to a majority of a group are enough for a search, because a majority
// includes a member of any quorum. Only a route that is no longer available needs every member.
func (r *Router) hasEnough() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	found := func(id statemachine.NodeID) bool {
		return r.hasConnLocked(id) || r.members[id] != nil && errors.Is(r.members[id].err, protocol.ErrOverQuota)
	}
	for _, rt := range r.routes {
		hosts := rt.placement().All()
		missing := len(slices.DeleteFunc(slices.Clone(hosts), found))
		if !rt.Active() || missing == 0 {
			continue
		}
		hasMajority := len(hosts)-missing >= catalog.Quorum(len(hosts))
		if !rt.available.Load() || (rt.state() == stateSearching && !hasMajority) {
			return false
		}
	}
	return true
}

// dialSeeds dials each address of each seed once, in random order, until done
// reports true.
func (r *Router) dialSeeds(done func() bool) {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	var denial *catalog.Error
	failed := map[string]failure{}
	record := func(address string, err error) {
		if done() {
			cancel()
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		errors.As(err, &denial)
		if r.reportsSeed(err) {
			r.logFailure(address, r.seeds[address].err, err, false) // the Coordinator warns of a long wait
			failed[address] = failure{err, time.Now()}
			r.seeds[address] = failed[address]
		}
	}
	staggered(ctx, r.cfg.Seeds, func(seed string) {
		host, port, _ := net.SplitHostPort(seed) // validated by Connect
		hosts, err := r.cfg.Endpoint.LookupHost(ctx, host)
		record(seed, err)
		staggered(ctx, hosts, func(host string) {
			address := net.JoinHostPort(host, port)
			if !r.needsNoDial(address) {
				_, err := r.dial(ctx, address)
				record(address, err)
			}
		})
	})

	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.ContainsFunc(slices.Collect(maps.Keys(r.members)), r.hasConnLocked) {
		r.denial.Store(denial)
	}
	r.seeds = failed
	r.rejected = nil
	rejections := 0
	unavailable := 0
	mayBeAtFault := false
	for _, f := range failed {
		err := f.err
		if errors.Is(err, netstream.ErrRejected) {
			rejections++
		}
		if protocol.ShowsUnavailable(err) {
			unavailable++
		} else if errors.Is(err, netstream.ErrRejected) {
			mayBeAtFault = true
		}
	}
	r.foundDown = !r.Connected() && !mayBeAtFault && unavailable >= catalog.Quorum(len(failed))
	if !r.Connected() && rejections > 0 && 2*rejections >= len(failed) {
		r.rejected = ErrRejected
	}
	r.changed.Broadcast()
}

// needsNoDial reports whether address is that of a member that is connected, or is being dialed and
// may just be slow. A seed's address is not enough, because a load balancer may lead to another
// member next time.
func (r *Router) needsNoDial(address string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(slices.Collect(maps.Values(r.members)), func(m *member) bool {
		slow := m.dialing && (m.failingSince.IsZero() || isOverload(m.err))
		return m.address == address && (m.conn != nil || slow)
	})
}

// staggered calls fn for each item in random order, until ctx is done. A call starts
// when the previous one returns or has run for seedStagger. It waits for all calls.
//
// netstream.Endpoint.Dial staggers the addresses of one host in the same way, but ends with the
// first handshake. dialSeeds may need several members, and the outcome for each address.
func staggered[T any](ctx context.Context, items []T, fn func(T)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, i := range rand.Perm(len(items)) {
		if ctx.Err() != nil {
			return
		}
		running, cancel := context.WithCancel(ctx)
		wg.Go(func() {
			defer cancel()
			fn(items[i])
		})
		wait.Sleep(running, seedStagger)
	}
}
