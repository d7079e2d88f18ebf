package raftnode

import (
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// leaderView is what one replica knows about the leadership of its group, including its own
// attempts to take over. It is safe for concurrent use.
type leaderView struct {
	self catalog.ReplicaID

	mu      sync.Mutex
	current protocol.LeaderInfo
	leads   bool
	last    leadership.Leader // the latest known leader, even if current has none
	elected chan struct{}     // closed and replaced when a leader becomes known

	respondedAt time.Time // see recordResponse

	resigned       bool   // set by Node.RefuseLeadership
	timeoutNowTerm uint64 // term of the last accepted TimeoutNow
	timeoutNowAt   time.Time
}

func newLeaderView(self catalog.ReplicaID) *leaderView {
	return &leaderView{self: self, elected: make(chan struct{})}
}

// set records the leader of term. A leader of 0 means that none is known.
func (v *leaderView) set(leader catalog.ReplicaID, term uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.current = protocol.LeaderInfo{Leader: leader.Node(), Term: term}
	v.leads = leader == v.self
	if leader != 0 {
		close(v.elected)
		v.elected = make(chan struct{})
		v.last = leadership.Leader{ID: leader, Term: term, Since: time.Now()}
	}
}

// get returns the known leader and reports whether it is this replica.
func (v *leaderView) get() (leader protocol.LeaderInfo, leads bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.current, v.leads
}

// next returns a channel that is closed when a new leader becomes known.
func (v *leaderView) next() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.elected
}

// age returns the time since a leader last became known.
func (v *leaderView) age() time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	return time.Since(v.last.Since)
}

// failoverState returns the latest known leader and the current term, and reports whether
// the replica has resigned.
func (v *leaderView) failoverState() (s leadership.FailoverState, resigned bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return leadership.FailoverState{Leader: v.last, Term: v.current.Term}, v.resigned
}

// resign makes the replica ignore future TimeoutNow messages.
func (v *leaderView) resign() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.resigned = true
}

// acceptTimeoutNow reports whether a TimeoutNow from the leader of term may be
// delivered, and records it if so.
func (v *leaderView) acceptTimeoutNow(term uint64) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.resigned {
		return false
	}
	v.timeoutNowTerm = term
	v.timeoutNowAt = time.Now()
	return true
}

// recordResponse records that another replica has answered a heartbeat of term.
func (v *leaderView) recordResponse(term uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if term == v.current.Term {
		v.respondedAt = time.Now()
	}
}

// steppedDownEarly reports whether the replica has given up the leadership of its current term for
// lack of a quorum, although a follower has responded within maxAge. It should then campaign at
// once. Otherwise:
//
//  1. Leader A is idle, and a load begins on B and C. For over a second, they send neither a
//     response nor the ping that would extend A's election timeout. A steps down.
//  2. The responses and the pings arrive. All three now have an election timeout of five seconds.
//  3. Nobody campaigns for five to ten seconds, and the leases end.
//
// The campaign skips PreVote, but deposes no leader. It is for the next term, and any other leader
// has at least that term.
func (v *leaderView) steppedDownEarly(maxAge time.Duration) (term uint64, ok bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	steppedDown := !v.leads && v.last.ID == v.self && v.last.Term == v.current.Term
	return v.current.Term, steppedDown && time.Since(v.respondedAt) < maxAge
}

// campaigning reports whether a TimeoutNow that was accepted less than maxAge ago
// may still make this replica the leader.
func (v *leaderView) campaigning(maxAge time.Duration) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	decided := v.current.Leader != 0 && v.current.Term > v.timeoutNowTerm
	return !decided && time.Since(v.timeoutNowAt) < maxAge
}
