package relay

import (
	"context"
	"time"

	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/member/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Estimates of processor time, for the fair.Throttle. They include the system calls and the garbage
// collection that the work causes, which cannot be measured by request.
const (
	entryCost     = 100 * time.Microsecond // to propose a log entry
	byteCost      = 100 * time.Nanosecond  // for each byte of that entry
	commandCost   = 15 * time.Microsecond  // to store and apply a command, on each replica
	readCost      = 250 * time.Microsecond // for a query, from its frame to that of its answer
	resultCost    = 50 * time.Microsecond  // to send a result, in addition to the time that its evaluation takes
	probeCost     = 100 * time.Microsecond // for a query that has no result to evaluate
	adminCost     = 500 * time.Microsecond
	frameCost     = 25 * time.Microsecond // to receive a small request and answer it at once
	handshakeCost = 5 * time.Millisecond  // to open a connection, attach, probe and close

	// maxMeasuredCost limits the charge for work that is timed. The member may have been paused
	// meanwhile, or the work may have waited for the apply loop.
	maxMeasuredCost = 20 * time.Millisecond
)

// Applied records that a local replica has applied commands of process. It does not block.
//
// This is how a member learns of the names that use other members, and of the members' own callers.
// Suppose that name A floods the followers with reads, and B proposes at the leader. The followers
// have no connection of B, but it needs one of them for each commit.
func (s *Server) Applied(process statemachine.Process, commands int) {
	s.throttle.Charge(fair.NameOf(process), fair.Proposals, time.Duration(commands)*commandCost)
}

// trySpend is like spend, but returns false instead of waiting.
func (c *serverConn) trySpend(work fair.Work, cost time.Duration) bool {
	if c.name.Member != 0 {
		c.account.Charge(work, cost)
		return true
	}
	return c.account.TryCharge(work, cost)
}

// spend waits until the peer's name may cause more work, and charges it. A member never waits.
func (c *serverConn) spend(ctx context.Context, work fair.Work, cost time.Duration) error {
	if c.trySpend(work, cost) {
		return nil
	}
	return c.account.Wait(ctx, work, cost)
}

// chargeSince charges the peer's name for work that began at start.
func (c *serverConn) chargeSince(work fair.Work, start time.Time) {
	c.account.Charge(work, min(time.Since(start), maxMeasuredCost))
}

// allowanceBurst is the part of the burst of an allowance that does not depend on the groups.
const allowanceBurst = 256

// newAllowance returns the limit on the pings, probes and other small requests of a connection that are
// not charged to its name.
//
// The burst is for connecting and for failovers, when all processes of a name send such requests at
// once and their leases depend on it. The rate is multiplied by the name's connections, which can be
// thousands. So it is only that of a process's renewals, which the member must serve in any case.
func newAllowance(cluster protocol.Cluster) *rate.Limiter {
	const burstPerGroup = 4 // to probe and attach, twice
	interval := cluster.ElectionTimeout / time.Duration(cluster.Groups)
	return rate.NewLimiter(rate.Every(interval), allowanceBurst+burstPerGroup*cluster.Groups)
}

// limitExcess is called by the reader after a request that did not wait for the throttle, because it
// is urgent or was refused. No other limit keeps a peer from sending those as fast as the reader can
// run. Beyond the allowance, the reader waits for the name's share, and the transport makes the peer
// wait too.
func (c *serverConn) limitExcess(cost time.Duration) {
	if !c.allowance.Allow() {
		// An error means that the connection is closed, which readLoop notices.
		_ = c.spend(c.ctx, fair.Excess, cost)
	}
}

// receiveCost returns the cost of a request of the given size that is answered at once.
func receiveCost(bytes int) time.Duration { return frameCost + time.Duration(bytes)*byteCost }

const (
	// shortLived is the age below which the end of a connection suggests a loop.
	shortLived = 10 * time.Second
	// maxHandshakeWait is just below the time for which the transport lets a handshake run.
	maxHandshakeWait = 4 * time.Second
)

// limitReconnects delays the answer to the handshake of a name that connects in a loop. It reports
// whether the handshake may continue.
//
// The name is known only after the work of the handshake, but a process that waits for the answer
// does not start its next one. Most connections must not wait: after a member has failed, thousands
// of processes of one name connect at once, and their leases depend on it. So each connection that
// ends early makes one later connection pay.
func (c *serverConn) limitReconnects() bool {
	if !c.account.TakeReconnect() {
		return true
	}
	ctx, cancel := context.WithTimeout(c.s.ctx, maxHandshakeWait)
	defer cancel()
	return c.spend(ctx, fair.Handshakes, handshakeCost) == nil
}
