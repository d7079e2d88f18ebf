package clustersim

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
)

// The guarantees allow each clock to run between 0.95 and 1.05 times as fast as real time. The
// bubble's clock stands for the fastest one, and these rates are relative to it.
//
// No clock may be faster than the bubble's, because the history takes Lease.Remaining as a duration
// on that clock. A correct lease could otherwise end before the time that the history has recorded.
const (
	fastestClockRate = 1.0
	slowestClockRate = 0.95 / 1.05
)

// inBubbleTime returns how far the bubble's clock advances during d of real time. A delay that
// lacks its margin for a fast clock (G12) is shorter than that.
func inBubbleTime(d time.Duration) time.Duration { return d + d/clock.DriftDivisor }

// pickClockRate returns the rate of a healthy clock. It favors the limits.
func (r *run) pickClockRate() float64 {
	between := slowestClockRate + r.clockRand.Float64()*(fastestClockRate-slowestClockRate)
	return history.Pick(r.clockRand, slowestClockRate, fastestClockRate, between)
}

func (n *node) setClockRate(rate float64) {
	n.SetFaults(func(f *testcluster.Faults) { f.ClockRate = rate })
}

// isolateSlowHolder produces the worst case of G3, which random rates and faults rarely do:
//
//  1. The clock of n is as slow as it may be, and those of all other members are as fast.
//  2. n acquires a key and is isolated. The admin waits for the key.
//  3. The leader expires the lease after one TTL on its clock, when only 0.905 TTL have passed on
//     that of n. A holder with a smaller margin than 0.095 TTL still relies on the lease.
func (r *run) isolateSlowHolder(n *node) effect {
	if len(r.members) == 0 {
		return skipped // all have been deleted
	}
	for _, m := range r.members {
		m.setClockRate(fastestClockRate)
	}
	n.setClockRate(slowestClockRate)

	s := r.newScenario(slowHolderScenario)
	s.subject = n.process
	ctx, cancel := context.WithTimeout(r.ctx, r.ElectionTimeout)
	defer cancel()
	lease, err := s.subject.Coordinator.Acquire(ctx, s.key)
	if err != nil {
		return skipped // an earlier fault has stopped the group
	}
	r.network.Isolate(n.address)
	r.startScenario(s, func() {
		reliedUntil := make(chan time.Time, 1)
		go func() {
			holding, cancel := context.WithTimeout(r.ctx, 2*r.TTL)
			defer cancel()
			reliedUntil <- s.subject.relyOn(holding, lease)
			_ = lease.ReleaseAsync() // it may be lost
		}()
		next, err := s.admin.Coordinator.Acquire(r.ctx, s.key)
		nextAt := time.Now()
		early := (<-reliedUntil).Sub(nextAt)
		if err != nil {
			return
		}
		_ = next.ReleaseAsync()
		s.checked()
		if early > 0 {
			s.reportf("the next holder started %v early", early)
		}
	})
	return affects(n)
}

const slowHolderScenario = "slow holder"
