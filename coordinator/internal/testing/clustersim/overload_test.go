package clustersim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// overload limits the bandwidth of all logs. For two TTLs, or until the fault heals, a client and
// up to three members then start twice as many calls as one group can commit, without waiting for
// earlier ones. No process may lose a lease, and in the second TTL the group must grant at least
// half of what it can.
func (r *run) overload(*node) effect {
	const (
		// Each call costs real time, so the calls are few and large.
		callsPerElection = 128                                 // that a log can write
		callBytes        = statemachine.MaxMetadataBytes + 100 // about, with the release
		maxMemberCallers = 3
	)
	commitTime := r.ElectionTimeout / callsPerElection
	for _, n := range r.nodes() { // on a client, this only shows that the fault lasts
		n.SetFaults(func(f *testcluster.Faults) { f.LogBytesPerSecond = int(callBytes / commitTime.Seconds()) })
	}
	callers := history.Shuffled(r.rng, r.members)[:min(len(r.members), maxMemberCallers)]
	callers = filter(append(callers, history.Pick(r.rng, r.clients...)), (*node).running)
	tag := history.Pick(r.rng, r.freeTags...)
	r.logf("  from %v", callers)

	end := time.Now().Add(2 * r.TTL)
	metadata := coordinator.WithMetadata(strings.Repeat("m", statemachine.MaxMetadataBytes))
	var granted atomic.Int64 // in the second TTL
	acquire := history.Pick(r.rng, (*coordinator.Coordinator).Acquire, (*coordinator.Coordinator).TryAcquire)
	call := func(p *process, key string) {
		ctx, cancel := context.WithTimeout(r.ctx, r.TTL/3)
		defer cancel()
		lease, err := acquire(p.Coordinator, ctx, key, metadata)
		if err != nil {
			return
		}
		_ = lease.ReleaseAsync()
		if left := time.Until(end); left > 0 && left < r.TTL {
			granted.Add(1)
		}
	}
	interval := commitTime * time.Duration(len(callers)) / 2
	for _, n := range callers {
		p := n.process
		p.Overloading.Store(n.client) // until checkProgress
		go func() {
			for wait.Sleep(r.ctx, interval) && time.Now().Before(end) {
				p.WaitRunning()
				if p.Stopping.Load() || n.Faults().LogBytesPerSecond == 0 {
					return
				}
				go call(p, fmt.Sprint(tag, p.Name, "/overload/", time.Now().UnixNano()))
			}
		}()
	}
	return effect{checkReaction: func() {
		r.sleep(time.Until(end))
		capacity := int64(r.TTL / commitTime)
		require.GreaterOrEqual(r.t, granted.Load(), capacity/2, "calls granted during an overload")
		r.reached.add("overloads checked", 1)
	}}
}

// flood limits the bandwidth of all logs, and sends the members twice as much in batches of Cancel
// commands. It lasts for one TTL. No process may lose a lease, and every try of a free key must
// succeed.
func (r *run) flood(*node) effect {
	const bytesPerElection = 500_000
	bytesPerSecond := int(bytesPerElection / r.ElectionTimeout.Seconds())
	ctx, cancel := context.WithTimeout(r.ctx, r.TTL)
	self := transport.Identity{Cluster: clusterName, Client: "flood"}
	tls := r.authority.tlsFor(self, func() time.Time { return time.Time{} })
	endpoint, err := netstream.New(ctx, netstream.Config{Identity: self, TLS: tls, Network: r.network.Host(self.Client)})
	require.NoError(r.t, err)
	for _, n := range r.members {
		n.SetFaults(func(f *testcluster.Faults) { f.LogBytesPerSecond = bytesPerSecond })
		go harness.FloodCancels(ctx, endpoint, n.address, protocol.MaxBatchCommands, 2*bytesPerSecond/r.size)
	}
	caller := history.Pick(r.rng, r.clients...).process
	tag := history.Pick(r.rng, r.freeTags...)
	tries := harness.Go(func() (failures error) {
		defer endpoint.Close()
		defer cancel()
		for wait.Sleep(ctx, r.ElectionTimeout) && caller != nil { // an earlier fault may have stopped it
			lease, err := caller.Coordinator.TryAcquire(r.ctx, fmt.Sprint(tag, "/flood/", time.Now().UnixNano()))
			if err == nil {
				err = lease.ReleaseAsync()
			}
			failures = errors.Join(failures, err)
		}
		return failures
	})
	return effect{checkReaction: func() {
		require.NoError(r.t, <-tries, "tries during a flood")
		r.reached.add("floods checked", 1)
	}}
}

// slowAllDisks delays each write of every member by up to a quarter of the election timeout. That
// must cost no lease, and must not be taken for an overload: a burst that is many times the
// smallest window of a member has to be granted within a TTL.
func (r *run) slowAllDisks(*node) effect {
	const calls = 500
	delay := r.upTo(r.ElectionTimeout / 4)
	for _, n := range r.members {
		n.SetFaults(func(f *testcluster.Faults) { f.WriteDelay = delay })
	}
	return effect{checkReaction: func() {
		client := history.Pick(r.rng, r.clients...)
		require.NoError(r.t, <-r.startBurst(client, calls, r.TTL), "a burst on slow disks")
		r.reached.add("bursts on slow disks", 1)
	}}
}

// starveMembers starves all members and spares of CPU time, so that no change of leader helps. That
// must cost no canary its lease.
func (r *run) starveMembers(*node) effect {
	delaysPerTTL := history.Pick[time.Duration](r.rng, 10, 15, 40)
	delay := r.TTL / delaysPerTTL
	r.logf("  scheduling delay: %v", delay)
	for _, n := range r.members {
		n.SetFaults(func(f *testcluster.Faults) { f.SchedulingDelay = delay })
	}
	return effect{checkReaction: func() { r.reached.add("starved members checked", 1) }}
}

// loseFlowMessages starts a burst in a client or in n, and loses one of the first two flow-control
// messages of each kind. That must cost no lease, and every call must still be granted.
func (r *run) loseFlowMessages(n *node) effect {
	const (
		calls = 100
		// A session waits four election timeouts for credit, and here it does so twice.
		lostElections = 8
	)
	caller := history.Pick(r.rng, append([]*node{n}, r.clients...)...)
	if !caller.running() {
		return skipped
	}
	untilLoss := map[hooks.FlowMessage]*atomic.Int64{}
	for _, kind := range []hooks.FlowMessage{hooks.CreditRequest, hooks.Credit, hooks.TruncationReport} {
		untilLoss[kind] = new(atomic.Int64)
		untilLoss[kind].Store(1 + r.rng.Int64N(2))
	}
	lose := hooks.LoseFunc(func(kind hooks.FlowMessage) bool {
		lost := untilLoss[kind].Add(-1) == 0
		if lost {
			r.logf("  lost a %s", kind)
			r.reached.add("lost: "+string(kind), 1)
		}
		return lost
	})
	r.lose.Store(&lose)
	r.logf("  burst from %v", caller)
	burst := r.startBurst(caller, calls, r.TTL+lostElections*r.ElectionTimeout)
	return effect{checkReaction: func() {
		require.NoError(r.t, <-burst, "a burst with lost flow-control messages")
		r.reached.add("bursts with lost messages", 1)
	}}
}

// startBurst makes n acquire and release many free keys of one group at once, with large requests.
// The channel receives the first error, or nil, when all calls have returned.
func (r *run) startBurst(n *node, calls int, timeout time.Duration) <-chan error {
	p := n.process
	p.Overloading.Store(n.client) // until checkProgress
	prefix := fmt.Sprint(history.Pick(r.rng, r.freeTags...), "/burst/", time.Now().UnixNano(), "/")
	metadata := coordinator.WithMetadata(strings.Repeat("m", statemachine.MaxMetadataBytes))
	return harness.Go(func() error {
		errs := make([]error, calls)
		harness.Parallel(calls, func(i int) {
			lease, err := p.Coordinator.Acquire(r.ctx, fmt.Sprint(prefix, i), metadata, coordinator.WithWaitTimeout(timeout))
			if err == nil {
				err = lease.Release(r.ctx)
			}
			if !errors.Is(err, coordinator.ErrLimitExceeded) { // the burst may exceed clientBytes
				errs[i] = err
			}
		})
		return cmp.Or(errs...)
	})
}
