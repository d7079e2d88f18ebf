package clustersim

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// overload limits the bandwidth of all logs. For two TTLs, or until the fault heals, a client and up to
// three members then start twice as many calls as one group can commit, without waiting for earlier ones.
// No process may lose a lease, and in the second TTL the group must grant at least half of what it can.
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
