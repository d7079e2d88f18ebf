package statemachine

import (
	"slices"

	"github.com/palisade-go/palisade/token"
)

// acquire grants, queues or rejects a request. The order of the checks determines
// the rejection reason, so changing it requires a new machine version.
func (m *Machine) acquire(s *session, c Acquire, info commandInfo) {
	if !c.wellFormed() {
		m.rejectCommand(info, RejectedInvalid)
		return
	}
	if _, used := s.requests.get(c.Seq); used {
		m.rejectCommand(info, RejectedInvalid)
		return
	}
	free, full := m.availability(c)
	switch {
	case !free && !c.Wait:
		info.holders = m.holders(c.Claims)
		m.rejectCommand(info, RejectedLocked)
	case full:
		info.holders = m.holders(c.Claims)
		m.rejectCommand(info, RejectedQueueFull)
	case m.exceedsQuota(s, c):
		m.rejectCommand(info, RejectedQuota)
	case s.exceedsTTLs(c.TTL):
		m.rejectCommand(info, RejectedQuota)
	case m.exhausted():
		// Reject even a request that could wait, because it could never be granted.
		m.rejectCommand(info, RejectedExhausted)
	default:
		r := m.addRequest(s, c)
		if free {
			m.grant(r)
		}
		claims := r.claims()
		for i := range claims {
			m.enqueue(&claims[i])
		}
		if free {
			return
		}
		m.waiters++
		m.changes.request(r)
		m.emit(m.queuedEvent(r, m.holders(c.Claims)))
	}
}

// queuedEvent returns the Queued event for r.
func (m *Machine) queuedEvent(r *request, holders []Holder) Queued {
	e := Queued{Lease: r.id(), Token: m.token(r.ticket), Holders: holders}
	if len(r.claims()) > 1 {
		return e
	}
	// r has one key and was not granted, so another request is ahead of it.
	ahead := r.claims()[0].prev.request
	if ahead.bucket.session == r.bucket.session && len(ahead.claims()) == 1 {
		e.Predecessor = ahead.seq
	}
	return e
}

// availability reports whether all keys of c are free of holders and waiters, and
// whether any of their queues has reached c.MaxWaiters.
func (m *Machine) availability(c Acquire) (free, full bool) {
	free = true
	for _, claim := range c.Claims {
		front, inUse := m.keys.get(claim.Key)
		if !inUse {
			continue
		}
		free = false
		if c.MaxWaiters > 0 && uint64(front.waiters) >= c.MaxWaiters {
			full = true
		}
	}
	return free, full
}

// maxHoldersPerEntry is the number of holders after which each further event of an
// entry lists only one. A small batch could otherwise produce huge events.
const maxHoldersPerEntry = 1024

// holders returns the current holders of the keys, in claim order.
func (m *Machine) holders(claims []Claim) []Holder {
	var holders []Holder
	for _, claim := range claims {
		if front, inUse := m.keys.get(claim.Key); inUse && front.isHeld() {
			holders = append(holders, front.holder())
			if m.listed++; m.listed >= maxHoldersPerEntry {
				break
			}
		}
	}
	return holders
}

// addRequest creates a request with the next ticket and registers it with its
// session.
func (m *Machine) addRequest(s *session, c Acquire) *request {
	m.meta.Counter++
	r := newRequest(len(c.Claims), requestOptions{c.MaxHold, c.RequestID, c.Metadata})
	r.seq = c.Seq
	r.ticket = m.meta.Counter
	r.since = s.WallTime
	for i, claim := range c.Claims {
		r.claims()[i] = queueEntry{request: r, name: claim.Key, mode: claim.Mode}
	}
	r.bucket = s.bucket(c.TTL)
	m.link(r)
	return r
}

// exceedsQuota reports whether c would leave a client with more than half of the
// bytes that other clients are not using. m.clientBytes includes s.bytes.
func (m *Machine) exceedsQuota(s *session, c Acquire) bool {
	return s.Process.IsClient() && s.MaxBytes > 0 && m.clientBytes+s.bytes+2*c.size() > s.MaxBytes
}

// exhausted reports whether the group has run out of tokens. The counter never
// wraps, so the condition is permanent within an epoch.
func (m *Machine) exhausted() bool {
	return m.meta.Counter >= token.MaxCounter || m.meta.Epoch > token.MaxEpoch
}

// token returns the token for an already allocated counter in the group's epoch.
func (m *Machine) token(counter uint64) token.Token {
	t, err := token.New(m.meta.Epoch, counter)
	if err != nil {
		panicf("token with counter %d: %w", counter, err)
	}
	return t
}

// grant turns r into a lease. The caller must update the key queues afterwards.
func (m *Machine) grant(r *request) {
	s := r.bucket.session
	r.phase, r.token, r.lastBatch, r.since = held, m.token(r.ticket), s.LastBatch, s.WallTime
	m.leases++
	m.changes.request(r)
	m.emit(Granted{Lease: r.id(), Token: r.token, LastBatch: r.lastBatch})
}

// grantReady grants, in ticket order, the requests that reached the front of all
// their queues during the current command. No other request can be grantable,
// because every change of a queue's front goes through updateEligible.
func (m *Machine) grantReady() {
	if len(m.ready) == 0 {
		return
	}
	slices.SortFunc(m.ready, byTicket)
	for _, r := range m.ready {
		// The same command may have ended r after it became ready.
		if r.phase != waiting {
			continue
		}
		m.waiters--
		m.grant(r)
		claims := r.claims()
		for i := range claims {
			m.promote(&claims[i])
		}
	}
	clear(m.ready)
	m.ready = m.ready[:0]
}

// end removes r from its queues and its session. The caller must call grantReady
// after the command has ended all of its requests.
func (m *Machine) end(r *request, reason EndReason) {
	wasQueued := r.phase == waiting
	claims := r.claims()
	for i := range claims {
		m.dequeue(&claims[i])
	}
	if wasQueued {
		m.waiters--
	} else {
		m.leases--
	}
	m.unlink(r)
	r.phase = ended
	// Deleting the stored record needs only the ID, so free the rest.
	r.extra, r.inline[0] = nil, queueEntry{}
	m.changes.request(r)
	m.emit(Ended{Lease: r.id(), Reason: reason, Waiting: wasQueued})
}

// cancel ends the request whether it is queued or held, because the Cancel may
// have raced with the grant.
func (m *Machine) cancel(s *session, c Cancel) {
	r, ok := s.requests.get(c.Seq)
	if !ok {
		return
	}
	reason := EndCanceled
	if r.phase == held {
		reason = EndReleased
	}
	m.end(r, reason)
	m.grantReady()
}

// release ends a lease. It ignores a queued request.
func (m *Machine) release(s *session, c Release) {
	r, ok := s.requests.get(c.Seq)
	if !ok || r.phase != held {
		return
	}
	m.end(r, EndReleased)
	m.grantReady()
}

// expire ends the oldest requests of a session that has not been renewed.
//
// If the session has more than MaxExpiriesPerEntry requests, one of its remaining
// waiters may be granted a freed key. Other sessions then wait until a later
// Expire ends that lease. Ending all waiters before any lease would avoid the
// grant, but would take just as many commits to free the key.
func (m *Machine) expire(c Expire) {
	if s := m.sessions[c.Session]; s != nil && s.LastBatch == c.LastBatch {
		m.endOldest(s, s.upTo(c.TTL))
	}
}

func (m *Machine) expireMaxHold(c ExpireMaxHold) {
	r := m.find(c.Lease)
	if r == nil || r.phase != held || r.options().maxHold == 0 {
		return
	}
	m.end(r, EndMaxHold)
	m.grantReady()
	m.deleteIfDone(r.bucket.session)
}

// endOldest ends the oldest requests in buckets. It grants the freed keys only
// afterwards, so that none goes to a waiter that is about to end.
func (m *Machine) endOldest(s *session, buckets []*bucket) {
	reason := EndExpired
	if s.Closed {
		reason = EndClosed
	}
	for _, r := range oldestRequests(buckets) {
		m.end(r, reason)
	}
	m.grantReady()
	m.deleteIfDone(s)
}

// find returns the request with the given ID, or nil.
func (m *Machine) find(id LeaseID) *request {
	s := m.sessions[id.Session]
	if s == nil {
		return nil
	}
	r, _ := s.requests.get(id.Seq)
	return r
}
