package raftnode

import (
	"maps"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// tieBreaker prevents a split vote when several followers campaign at about the same time:
//
//  1. The election timers of B and C expire less than a one-way delay apart. With 280 ms between
//     regions, that happens in about a quarter of all elections.
//  2. Their PreVote requests cross. A PreVote binds nobody, so both are granted.
//  3. Each votes for itself, and the group waits for another election timeout.
//
// So a replica yields if, after sending a request, it receives one for the same term from a better
// candidate: it drops the grants that answer its own request. It still grants the other's. The
// better candidate has the more up-to-date log, or else the lower node ID. A stream delivers in
// order, so a request that has crossed this replica's arrives before its sender's grant, at any
// distance.
//
// A replica also yields to a better candidate whose request it granted just before it sent its own.
// Suppose that B and C are in one region and both need the grant of a distant voter. C campaigns a
// few milliseconds after B, so their requests do not cross, but both grants can arrive at the same
// moment. This margin covers jitter and a sync of the log, and does not depend on distance.
//
// Raft tolerates the loss of any message. If the better candidate does not win, this replica's next
// request counts again. With three candidates, it can happen that none wins:
//
//  1. B, C and D remain of five voters, so a candidate needs both other grants. B is the best
//     candidate, and D the worst.
//  2. B campaigns. D ignores the request, because by its own ticks it heard from the leader less
//     than an election timeout ago.
//  3. C grants B's request and campaigns, so it yields to B.
//  4. D campaigns. Its request crosses C's, so it yields to C.
//
// Like a split vote, that costs another election timeout, but it is far less frequent.
//
// The zero value is ready for use. It is safe for concurrent use.
type tieBreaker struct {
	mu sync.Mutex
	// sent holds the last request to each voter. Each peer has its own sender, which may be
	// blocked, so the requests of one campaign can leave at very different times.
	sent map[catalog.NodeID]recordedPreVote
	// received holds the last request from each candidate.
	received map[catalog.NodeID]recordedPreVote
}

// preVote is a PreVote request.
type preVote struct {
	candidate catalog.NodeID
	term      uint64
	log       leadership.Position
}

// beats reports whether p is for the same term as q, and from a better candidate.
func (p preVote) beats(q preVote) bool {
	order := p.log.Compare(q.log)
	return p.term == q.term && (order > 0 || order == 0 && p.candidate < q.candidate)
}

type recordedPreVote struct {
	preVote
	at      time.Time
	granted bool // by this replica
}

// isOldPreVote reports whether a request can no longer affect an election. Its node may be gone for
// good.
func isOldPreVote(_ catalog.NodeID, request recordedPreVote) bool {
	return time.Since(request.at) > 2*protocol.MaxElectionTimeout
}

// send records a request that this replica sends to a voter.
func (b *tieBreaker) send(voter catalog.NodeID, request preVote) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sent == nil {
		b.sent = map[catalog.NodeID]recordedPreVote{}
	}
	maps.DeleteFunc(b.sent, isOldPreVote)
	b.sent[voter] = recordedPreVote{preVote: request, at: time.Now()}
}

// receive records a request from another candidate.
func (b *tieBreaker) receive(request preVote) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.received == nil {
		b.received = map[catalog.NodeID]recordedPreVote{}
	}
	maps.DeleteFunc(b.received, isOldPreVote)
	b.received[request.candidate] = recordedPreVote{preVote: request, at: time.Now()}
}

// grant records that this replica has granted a candidate's last request.
func (b *tieBreaker) grant(candidate catalog.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if request, ok := b.received[candidate]; ok {
		request.granted = true
		b.received[candidate] = request
	}
}

// yielded reports whether to drop a grant from a voter. margin is how long before this replica's
// request a granted one counts.
func (b *tieBreaker) yielded(voter catalog.NodeID, margin time.Duration) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	own := b.sent[voter]
	for _, other := range b.received {
		lead := own.at.Sub(other.at)
		if other.beats(own.preVote) && (lead <= 0 || other.granted && lead < margin) {
			return true
		}
	}
	return false
}
