package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// SetPeerDown records that the connection to a member closed at the given time and that the
// member refuses new ones. A zero time records that the member is no longer down. If a
// majority of a group's voters find its leader down, they elect another at once; see
// leadership.Failover. SetPeerDown does not block.
func (n *Node) SetPeerDown(member statemachine.NodeID, closed time.Time) {
	if n != nil {
		n.failover.closed.Store(member, closed)
		wait.Notify(n.failover.wakeup)
	}
}

// failoverLoop drives the leadership.Failover of every replica. It uses no timer and sends
// nothing unless a replica suspects its leader.
type failoverLoop struct {
	groups  groupTable
	health  *health
	timing  timing
	senders *senders
	pinger  *pinger
	local   *localDelivery
	wakeup  chan struct{}
	closed  sync.Map // statemachine.NodeID to the time.Time given to SetPeerDown
}

func (l *failoverLoop) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wakeup:
			l.runWhileSuspecting(ctx)
		}
	}
}

// runWhileSuspecting steps the detectors and sends their suspicions to the other voters,
// until no replica suspects its leader or ctx ends.
func (l *failoverLoop) runWhileSuspecting(ctx context.Context) {
	for {
		out := outbox[SuspicionMessage]{}
		suspecting := false
		for r := range l.groups.replicas {
			if l.step(r, out) {
				suspecting = true
			}
		}
		out.send(l.senders)
		if !suspecting || !wait.For(ctx, l.wakeup, leadership.FailoverStepInterval(l.timing.effective().election)) {
			return
		}
	}
}

// step advances r's detector and reports whether r suspects its leader.
func (l *failoverLoop) step(r *replica, out outbox[SuspicionMessage]) bool {
	s, suspects := l.state(r)
	if !suspects {
		return false
	}
	last, ok := r.entryAt(r.tail.last.Load()) // the voters compare unsynced entries too
	if !ok {
		return true // the log has just changed
	}
	s.Log = leadership.Position{Term: last.term, Index: last.index}
	a := r.detector.step(s)
	for _, to := range a.SendTo {
		out.add(to.Node(), SuspicionMessage{
			Route:    r.routeTo(to),
			Leader:   a.Suspicion.Leader,
			Term:     a.Suspicion.Term,
			LogTerm:  a.Suspicion.Log.Term,
			LogIndex: a.Suspicion.Log.Index,
			Slow:     a.Suspicion.Slow,
		})
	}
	// Dragonboat ignores a TimeoutNow while committed entries are left to apply, but it
	// still restarts the election timer. A replica rejects PreVote requests until that timer
	// has run for an election timeout. One with a stalled apply loop that kept trying to
	// campaign would therefore keep the others from winning.
	_, applying := r.applying.Since()
	if a.Campaign && !applying {
		l.campaign(r, a.Suspicion)
	}
	return true
}

// state reports whether r suspects its leader. If so, it also returns r's view of its group,
// in which the caller must still set Log. A replica that has resigned suspects nobody; see
// Node.RefuseLeadership.
func (l *failoverLoop) state(r *replica) (s leadership.FailoverState, suspects bool) {
	s, resigned := r.leader.failoverState()
	s.ElectionTimeout = l.timing.effective().election
	s.SchedulingDelay = l.timing.scheduling.QuorumDelay()
	s.Down = l.closedAt(s.Leader.ID.Node())
	if silent := l.pinger.silentSince(s.Leader.ID.Node()); silent.After(s.Down) {
		s.Down = silent
	}
	if resigned || !r.detector.suspects(s) {
		return s, false
	}
	s.Slow = l.health.isSlow()
	for _, peer := range r.layout().Replicas {
		if peer.Voter {
			s.Voters = append(s.Voters, peer.ID)
		}
		// A voter that is cut off together with the leader becomes silent before Config.Unreachable
		// reports it. Waiting for its suspicion would only delay the campaign.
		if peer.ID != r.id && (l.health.unreachable(peer.ID) || !l.pinger.silentSince(peer.ID.Node()).IsZero()) {
			s.Unreachable = append(s.Unreachable, peer.ID)
		}
	}
	return s, true
}

// closedAt returns the time that was last given to SetPeerDown for a member, or the zero time.
func (l *failoverLoop) closedAt(member statemachine.NodeID) time.Time {
	value, _ := l.closed.Load(member)
	closed, _ := value.(time.Time)
	return closed
}

// campaign delivers a TimeoutNow to r on behalf of the dead leader.
func (l *failoverLoop) campaign(r *replica, suspicion leadership.Suspicion) {
	if r.leader.acceptTimeoutNow(suspicion.Term) {
		r.counters.earlyCampaigns.Add(1)
		l.local.deliver(newTimeoutNowMessage(uint64(r.group), uint64(suspicion.Leader), uint64(r.id), suspicion.Term))
	}
}

// lockedDetector is a leadership.Failover that the failover loop and the transport share.
type lockedDetector struct {
	mu       sync.Mutex
	detector *leadership.Failover
}

func (d *lockedDetector) receive(from catalog.ReplicaID, suspicion leadership.Suspicion) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.detector.Receive(time.Now(), from, suspicion)
}

func (d *lockedDetector) suspects(s leadership.FailoverState) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.detector.Suspects(time.Now(), s)
}

func (d *lockedDetector) step(s leadership.FailoverState) leadership.FailoverAction {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.detector.Step(time.Now(), s)
}
