package session

import (
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/batcher"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	// probeAttempts is how long a session waits for credit, as a multiple of Config.Attempt. It then
	// sends one acquire anyway. A member whose replica has stalled gives no credit, and a session without
	// leases would otherwise have no proposal whose timeout makes the router leave that member.
	probeAttempts = 4
	// busyAttempts is how long a member counts as busy after a sign of that, in the same unit.
	busyAttempts = 4
	// shedCommits is the time that a request must have left to be worth sending to a busy member, in
	// commits. The next one may be slower than the last.
	shedCommits = 2
	// followedCommits replaces it if other groups follow, which may be slower and have a backlog too.
	followedCommits = 10

	never clock.Instant = math.MaxInt64
)

// flow is the session's part of flow control; see "Overload" in the package documentation.
type flow struct {
	limited   bool          // acquires need credit
	dropped   bool          // an acquire has been dropped since the last credit
	credit    int           // unused bytes, if limited
	probeAt   clock.Instant // when to stop waiting for credit; never unless a request for it is unanswered
	busyUntil clock.Instant // until when the limit stays even if no acquire waits
	latency   time.Duration // of the last protocol.Credit
}

// room returns the number of bytes of acquires that the next batch may have.
func (f *flow) room() int {
	if f.limited {
		return f.credit
	}
	return math.MaxInt
}

// Limited reports whether new requests have to wait for credit.
func (s *Session) Limited() bool { return s.flow.limited }

// BacklogSource returns the Request.FirstGroup of the oldest later part that has not been sent. It returns
// 0 if there is none, or if this group does not respond, because its outage must not hold up another.
func (s *Session) BacklogSource(now clock.Instant) statemachine.GroupID {
	r := s.bySeq[s.batcher.OldestUrgent()]
	if r == nil || r.phase != requested || now > s.settledAt.Add(protocol.ResponseTimeout(s.cfg.Attempt)) {
		return 0
	}
	return r.args.FirstGroup
}

// Credit handles the answer to a RequestCredit.
func (s *Session) Credit(c protocol.Credit, now clock.Instant) {
	s.flow.credit = c.Bytes
	s.flow.latency = c.Latency
	s.flow.dropped = false
	s.flow.probeAt = never
	s.flow.busyUntil = now
	if c.Busy {
		s.flow.busyUntil = now.Add(busyAttempts * s.cfg.Attempt)
	}
}

// onAcquireDropped limits the session.
func (s *Session) onAcquireDropped(now clock.Instant) {
	s.flow.limited = true
	s.flow.dropped = true
	s.flow.busyUntil = now.Add(busyAttempts * s.cfg.Attempt)
}

// updateFlow requests credit if acquires wait for it. If none do, it discards the rest of the credit,
// which was meant for the present load. Unless the member is busy, it then also lifts the limit.
func (s *Session) updateFlow(now clock.Instant) {
	f := &s.flow
	// A backlog can also come from the limit on batches in flight, and shed must then apply too.
	if s.batcher.PendingAcquires() > batcher.BaseInflight*batcher.MaxCommands {
		f.limited = true
	}
	switch {
	case s.batcher.PendingAcquires() == 0:
		f.credit = 0
		f.limited = f.limited && now < f.busyUntil
	case f.room() > 0:
		// The acquires wait only for a batch.
	case f.probeAt == never:
		f.probeAt = now.Add(probeAttempts * s.cfg.Attempt)
		s.emit(RequestCredit{})
	case now >= f.probeAt:
		f.probeAt = never
		f.credit = 1
	}
}

// shed forgets an unsent request if the session is limited and its caller would give up before the grant,
// and reports whether it did. That caller then reaches its deadline and calls Cancel as usual. A request
// is kept for at least half of its time, so that one with a short timeout has a chance too.
//
// Suppose that requests arrive faster than they are sent, and that each caller waits for 5 seconds.
// Soon the oldest request is always almost 5 seconds old. If that one were sent, its caller would give
// up during the commit. The group would be fully loaded, and no call would succeed.
func (s *Session) shed(seq statemachine.Seq, now clock.Instant) bool {
	if !s.flow.limited {
		return false
	}
	r := s.bySeq[seq]
	if r == nil || r.phase != requested || r.args.Deadline == 0 {
		return false
	}
	needed := shedCommits * s.flow.latency
	if r.args.Followed {
		needed = followedCommits * s.flow.latency
	}
	waited := now.Sub(r.args.Began)
	if r.args.Deadline.Sub(now) > min(needed, waited) {
		return false
	}
	s.remove(r)
	return true
}
