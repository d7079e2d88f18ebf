package session

import (
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	// freeBytes is the size of the acquires that a session may have in flight without credit.
	freeBytes = 16 << 10
	// linkDivisor sets how long a request for credit should spend on the link, as a divisor of
	// Config.Attempt.
	linkDivisor = 3

	// waitAttempts is how long a session waits for credit, as a multiple of Config.Attempt. It then
	// sends one acquire anyway. A member whose replica has stalled gives no credit, and a session
	// without leases would otherwise have no proposal whose timeout makes the router leave that
	// member.
	waitAttempts = 4
	// busyAttempts is how long a member counts as busy after a sign of that, in the same unit.
	busyAttempts = 4
	// shedCommits is the time that a request must have left to be worth sending to a busy member,
	// in commits. The next one may be slower than the last.
	shedCommits = 1.5
	// followedCommits replaces it if other groups follow, which may be slower and have a backlog
	// too. It then applies to all requests. Otherwise those that may wait longer would always be
	// ahead.
	followedCommits = 10

	never clock.Instant = math.MaxInt64
)

// flow is the session's part of flow control; see "Overload" in the package documentation.
type flow struct {
	limited   bool          // acquires need credit
	dropped   bool          // an acquire has been dropped since the last credit
	followed  bool          // Request.Followed was set for one of the pending acquires
	credit    int           // unused bytes, if limited
	maxCredit int           // see Session.Credit
	askedAt   clock.Instant // never unless a request for credit is unanswered
	busyUntil clock.Instant // until when the limit stays even if no acquire waits
	latency   time.Duration // of the last protocol.Credit
}

// room returns the number of bytes of acquires that the next batch may have.
func (s *Session) room() int {
	if s.flow.limited {
		return s.flow.credit
	}
	room := freeBytes
	for _, f := range s.batcher.Inflight() {
		room -= f.AcquireBytes
	}
	return max(0, room)
}

// creditDeadline returns when the session stops waiting for credit, or never.
func (s *Session) creditDeadline() clock.Instant {
	if s.flow.askedAt == never || s.batcher.PendingAcquires() == 0 || s.room() > 0 {
		return never
	}
	return s.flow.askedAt.Add(waitAttempts * s.cfg.Attempt)
}

// Limited reports whether new requests have to wait for credit.
func (s *Session) Limited() bool { return s.flow.limited }

// BacklogSource returns the group that has granted the first part of the oldest call for several
// groups that is still unsent here. It returns 0 if there is none, or if this group does not
// respond, because its outage must not hold up another.
func (s *Session) BacklogSource(now clock.Instant) statemachine.GroupID {
	r := s.bySeq[s.batcher.OldestPriority()]
	if r == nil || r.phase != requested || now > s.settledAt.Add(protocol.ResponseTimeout(s.cfg.Attempt)) {
		return 0
	}
	return r.args.FirstGroup
}

// Credit handles the answer to a RequestCredit.
//
// The member cannot see a queue on the way to it. Suppose that it is idle and allows a megabyte,
// which takes the client's link ten seconds. The renewals would wait behind that. So does the next
// request for credit, however. The session therefore uses at most twice as much as the last time,
// and less if the request has spent long on the link.
func (s *Session) Credit(c protocol.Credit, now clock.Instant) {
	if s.flow.askedAt == never {
		return // a second answer, from a member that the process has left
	}
	const maxGrowth = 2
	onLink := max(0, now.Sub(s.flow.askedAt)-c.Waited)
	growth := min((s.cfg.Attempt/linkDivisor).Seconds()/onLink.Seconds(), maxGrowth)
	s.flow.maxCredit = min(max(int(growth*float64(s.flow.maxCredit)), freeBytes), c.Bytes)
	s.flow.credit = s.flow.maxCredit
	s.flow.latency = c.Latency
	s.flow.dropped = false
	s.flow.askedAt = never
	s.flow.busyUntil = now
	if c.Waited > 0 {
		s.flow.busyUntil = now.Add(busyAttempts * s.cfg.Attempt)
	}
}

// onAcquireDropped limits the session.
func (s *Session) onAcquireDropped(now clock.Instant) {
	s.flow.limited = true
	s.flow.dropped = true
	s.flow.busyUntil = now.Add(busyAttempts * s.cfg.Attempt)
}

// updateFlow requests credit if acquires wait for it. If none do, it discards the rest of the
// credit, which was meant for the present load. Unless the member is busy, it then also lifts the
// limit.
func (s *Session) updateFlow(now clock.Instant) {
	f := &s.flow
	switch {
	case s.batcher.PendingAcquires() == 0:
		f.credit = 0
		f.maxCredit = 0
		f.followed = false
		f.limited = f.limited && now < f.busyUntil
	case s.room() > 0:
		// The acquires wait only for a batch.
	case f.askedAt == never || !f.limited:
		f.limited = true
		f.askedAt = now
		s.emit(RequestCredit{})
	case now >= s.creditDeadline():
		f.askedAt = never
		f.credit = 1 // enough for exactly one acquire
	}
}

// shed forgets an unsent request if the session is limited and its caller would give up before the
// grant, and reports whether it did. That caller then reaches its deadline and calls Cancel as
// usual. A request is kept for at least half of its time, so that one with a short timeout has a
// chance too.
//
// Suppose that requests arrive faster than they are sent, and that each caller waits for 5 seconds.
// Soon the oldest request is always almost 5 seconds old. If that one were sent, its caller would
// give up during the commit. The group would be fully loaded, and no call would succeed.
func (s *Session) shed(seq statemachine.Seq, now clock.Instant) bool {
	if !s.flow.limited {
		return false
	}
	r := s.bySeq[seq]
	if r == nil || r.phase != requested || r.args.Deadline == 0 {
		return false
	}
	needed := time.Duration(shedCommits * float64(s.flow.latency))
	if s.flow.followed {
		needed = followedCommits * s.flow.latency
	}
	waited := now.Sub(r.args.Began)
	if r.args.Deadline.Sub(now) > min(needed, waited) {
		return false
	}
	s.remove(r)
	return true
}
