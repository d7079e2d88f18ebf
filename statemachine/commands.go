package statemachine

import (
	"container/heap"

	"github.com/palisade-go/palisade/token"
)

// acquire grants, queues or rejects a request. The order of the checks determines
// the rejection reason, so changing it requires a new machine version.
func (m *Machine) acquire(s *session, c Acquire, info commandInfo) {
	m.work.commands += len(c.Claims)
	if !c.wellFormed() {
		m.rejectCommand(info, RejectedInvalid)
		return
	}
	if _, used := s.requests.get(c.Seq); used {
		m.rejectCommand(info, RejectedInvalid)
		return
	}
	free, full, mismatch := m.availability(c)
	m.reportAcquire(c, free)
	exceeded := m.checkAcquireQuotas(s, c)
	switch {
	case mismatch != nil:
		info.holders = m.holders(c.Claims)
		info.mismatch = mismatch
		m.rejectCommand(info, RejectedMismatch)
	case !free && !c.Wait:
		info.holders = m.holders(c.Claims)
		m.preferTentative(info.holders)
		m.rejectCommand(info, RejectedLocked)
	case full:
		info.holders = m.holders(c.Claims)
		m.rejectCommand(info, RejectedQueueFull)
	case exceeded != nil:
		info.quota = exceeded
		m.rejectCommand(info, RejectedQuota)
	case s.requests.size() >= MaxSessionRequests:
		m.rejectCommand(info, RejectedSessionFull)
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
		m.traffic.Waits++
		m.emit(m.queuedEvent(r, m.holders(c.Claims)))
		m.notifyKeys(r)
	}
}

// reportAcquire passes the keys of c to the function of OnAcquire, unless c may be repeated.
//
// Suppose that a caller asks for keys a and b in two groups, so its request for b is tentative. If
// b is locked, it asks for b again, and waits. If a is locked, it withdraws b and asks again later.
// Reporting each request would make b look twice as popular as a. So a tentative request counts
// only once its lease is used, or if its rejection is final because the caller does not wait.
//
// A tentative request never queues, so its MaxWaiters limits nothing. A caller that will wait sets
// it to the configured limit, which is always positive, and any other caller to zero.
func (m *Machine) reportAcquire(c Acquire, free bool) {
	callerWaits := c.MaxWaiters > 0
	mayBeRepeated := c.Tentative && (free || callerWaits)
	if m.onAcquire == nil || mayBeRepeated {
		return
	}
	for _, claim := range c.Claims {
		m.onAcquire(claim.Key, !free)
	}
}

// reportTentativeAcquire passes the keys of r to the function of OnAcquire if reportAcquire has
// left them out. It is called when the lease is confirmed or released. Either shows that the caller
// has received the lease, because a withdrawal is a Cancel.
func (m *Machine) reportTentativeAcquire(r *request) {
	if m.onAcquire == nil || !r.ext().Tentative {
		return
	}
	claims := r.claims()
	for i := range claims {
		m.onAcquire(claims[i].name, false)
	}
}

func (m *Machine) confirmUse(s *session, c ConfirmUse) {
	if r, ok := s.requests.get(c.Seq); ok && r.ext().Tentative {
		m.reportTentativeAcquire(r)
		r.mutableExt().Tentative = false
		m.changed(r)
	}
}

// queuedEvent returns the Queued event for r.
func (m *Machine) queuedEvent(r *request, holders []Holder) Queued {
	e := Queued{Lease: r.id(), Token: token.Token(r.ticket), Holders: holders}
	if !r.allowsHandoff() {
		return e
	}
	// r has one key and was not granted, so another request is ahead of it.
	ahead := r.claims()[0].prev.request
	if ahead.bucket.session == r.bucket.session && ahead.allowsHandoff() {
		e.Predecessor = ahead.seq
	}
	return e
}

// allowsHandoff reports whether r may give or receive a key by local handoff, in which the
// session grants the key to its next waiter before the release has committed.
//
// The request must be exclusive. Otherwise a reader could hand the key to a writer while a
// reader in another process still holds it. It must have one key, because the release of one
// key says nothing about the others.
//
// It must also have no minimum hold or lock-delay. If the giver had one, the recipient would
// start while the key should stay locked. If the recipient had one and its process died, the
// machine might still know it as a waiter, and a waiter expires without a delay.
func (r *request) allowsHandoff() bool {
	return len(r.claims()) == 1 && r.claims()[0].mode == Exclusive && !r.hasDelay()
}

// availability reports whether c can be granted now, and whether any of its queues has
// reached c.MaxWaiters or MaxKeyRequests.
//
// A request never passes a waiter, even a compatible one. Suppose that a reader with token 5
// waits for keys a and b, and only b is locked. If a reader with token 6 were granted a,
// that key would later be granted with token 5, and its tokens would decrease.
func (m *Machine) availability(c Acquire) (free, full bool, mismatch *Mismatch) {
	free = true
	for _, claim := range c.Claims {
		front, inUse := m.keys.get(claim.Key)
		if !inUse {
			continue
		}
		access := Access{claim.Mode, c.Permits, c.Capacity}
		if !front.mode.sharesQueueWith(claim.Mode) {
			return false, false, &Mismatch{claim.Key, front.access(), access}
		}
		if front.waiters > 0 || !m.holderSet(front).allows(access) {
			free = false
		}
		if c.MaxWaiters > 0 && uint64(front.waiters) >= c.MaxWaiters {
			full = true
		}
		if m.holderSet(front).count+int(front.waiters) >= MaxKeyRequests {
			full = true
		}
	}
	return free, full, nil
}

// maxHoldersPerEntry limits the holders that the events of one entry list. Once it is
// reached, each further event lists only one. A claim takes a few bytes in a batch, but its
// holder can carry a kilobyte of metadata, so a small batch of conflicting requests could
// otherwise produce huge events.
const maxHoldersPerEntry = 1024

// holders returns the first holder of each key, in claim order.
func (m *Machine) holders(claims []Claim) []Holder {
	var holders []Holder
	for _, claim := range claims {
		if front, inUse := m.keys.get(claim.Key); inUse && front.isHeld() {
			holders = append(holders, front.holder())
			m.listed++
			if m.listed >= maxHoldersPerEntry {
				break
			}
		}
	}
	return holders
}

// preferTentative replaces the first holder of a semaphore with the newest, if that is tentative.
//
// Suppose that A holds one of two permits, and B takes the other with a lease that it is about to
// withdraw. If the rejection of a try listed A, its sender would not know that it should try again.
// The holders in between are not visited, because the work of a command must be bounded.
func (m *Machine) preferTentative(holders []Holder) {
	for i, h := range holders {
		if h.Access.Mode != Semaphore {
			continue
		}
		front, _ := m.keys.get(h.Key)
		if newest := m.holderSet(front).last.holder(); newest.Tentative {
			holders[i] = newest
		}
	}
}

// addRequest creates a request with the next ticket and registers it with its
// session.
func (m *Machine) addRequest(s *session, c Acquire) *request {
	r := newRequest(c.Claims, requestOptions{c.MaxHold, c.RequestID, c.Metadata, c.Trace}, c.Options)
	r.seq = c.Seq
	r.ticket = m.meta.Counter + 1
	m.meta.Counter = r.ticket
	r.since = s.WallTime
	r.bucket = s.bucket(c.TTL)
	m.link(r)
	return r
}

// exhausted reports whether the group has no token left. The counter never
// wraps, so the condition is permanent.
func (m *Machine) exhausted() bool {
	return m.meta.Counter >= uint64(token.Max)
}

// grant turns r into a lease. The caller must update the key queues afterwards.
func (m *Machine) grant(r *request) {
	s := r.bucket.session
	r.phase = held
	s.account.countRequests(waiting, -1)
	s.account.countRequests(held, 1)
	r.token = token.Token(r.ticket)
	r.lastBatch = s.LastBatch
	r.since = s.WallTime
	r.eligibleKeys = 0
	m.leases++
	m.traffic.Grants++
	m.changed(r)
	m.emit(Granted{Lease: r.id(), Token: r.token, LastBatch: r.lastBatch})
	m.startTimers(r, TimerMaxHold, TimerMinHold)
}

// grantReady grants, in ticket order, the requests that became eligible for all their
// keys during the current command. A grant can make the next waiter eligible in turn.
// No other request can have become grantable, because every change of a queue goes through
// updateEligible. Once the entry has reached MaxEntryKeys, the remaining grants are deferred.
func (m *Machine) grantReady() {
	granted := make([]*request, 0, 8)
	for len(m.ready) > 0 {
		r := heap.Pop(&m.ready).(*request)
		// The same command may have ended r after it became ready.
		if r.phase != waiting {
			continue
		}
		if m.mustDefer() {
			m.deferGrant(r)
			continue
		}
		m.work.effects += len(r.claims())
		m.waiters--
		m.grant(r)
		claims := r.claims()
		for i := range claims {
			m.promote(&claims[i])
		}
		granted = append(granted, r)
	}
	// Readers that are granted together do not contend with each other.
	for _, r := range granted {
		m.notifyKeys(r)
	}
}

// end removes r from its session, and from its queues unless it becomes a delay. The
// caller must call grantReady after the command has ended all of its requests.
func (m *Machine) end(r *request, reason EndReason) {
	m.work.commands += len(r.claims())
	m.unindexUncontended(r)
	m.emit(Ended{Lease: r.id(), Reason: reason, Waiting: r.phase == waiting})
	m.stopTimers(r, TimerMaxHold, TimerRevoke)
	m.unlink(r)
	if v := r.ext().revoked; v != nil {
		m.recordRevoked(r.bucket.session, RevokedRequest{r.seq, *v})
	}
	if r.phase == waiting {
		m.waiters--
		m.remove(r)
		return
	}
	m.leases--
	if reason == EndReleased && r.hasDelay() {
		r.mutableExt().LockDelay = 0
		r.mutableExt().detachment = Detachment{}
	}
	// A lease with a detachment continues as a detached lock, so advanceTimer counts its expiry.
	if (reason == EndExpired || reason == EndMaxHold) && !r.hasDetachment() {
		m.traffic.Expiries++
	}
	if !r.hasDelay() {
		m.remove(r)
		return
	}
	r.phase = delayed
	r.bucket = delayBucket(r.bucket.session.Session, r.ttl())
	m.linkDelay(r)
	m.changed(r)
	m.startTimers(r, TimerLockDelay, TimerDetached)
}

// remove removes r from its queues.
func (m *Machine) remove(r *request) {
	claims := r.claims()
	for i := range claims {
		m.dequeue(&claims[i])
	}
	r.phase = ended
	m.changed(r)
}

// cancel ends a request whose caller has given up and never received the lease.
//
// The machine may have granted the request while the Cancel was in flight, so cancel also
// ends a lease. No work was done under that lease, so it leaves no delay. The lease may even
// have expired and become a delay by now. cancel then removes the delay, which would
// otherwise keep the key locked for nothing.
func (m *Machine) cancel(s *session, c Cancel) {
	r, ok := s.requests.get(c.Seq)
	if !ok {
		m.cancelDelay(LeaseID{s.ID, c.Seq})
		return
	}
	reason := EndCanceled
	if r.phase == held {
		reason = EndReleased
		m.clearDelays(r)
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
	m.reportTentativeAcquire(r)
	reason := EndReleased
	if c.Abandoned {
		reason = EndAbandoned
	}
	m.end(r, reason)
	m.grantReady()
}

// expire ends the oldest requests of a session that has not been renewed.
//
// If the session has more requests than one entry can end, one of its remaining
// waiters may be granted a freed key. Other sessions then wait until a later
// Expire ends that lease. Ending all waiters before any lease would avoid the
// grant, but would take just as many commits to free the key.
func (m *Machine) expire(c Expire) {
	if s := m.sessions[c.Session]; s != nil && s.LastBatch == c.LastBatch {
		m.endOldest(s, s.upTo(c.TTL))
	}
}

func (m *Machine) expireMaxHold(c ExpireMaxHold) {
	if r := m.find(c.Lease); r != nil {
		m.advanceTimer(AdvanceTimer{Timer: m.timerOf(r, TimerMaxHold)})
	}
}

func (m *Machine) revoke(c Revoke) {
	r := m.findToken(c.Key, c.Token)
	if r == nil || max(len(c.By), len(c.Reason)) > MaxReasonBytes {
		return
	}
	if r.phase == delayed {
		if c.EndDelay {
			m.removeDelay(r)
			m.grantReady()
			if r.hasDetachment() && r.ext().revoked == nil {
				m.traffic.Revocations++
			}
		}
		return
	}
	if c.EndDelay {
		m.clearDelays(r)
	}
	if r.ext().revoked != nil {
		return
	}
	m.traffic.Revocations++
	r.mutableExt().revoked = &c.Revocation
	m.changed(r)
	m.emit(Revoked{r.id(), c.Revocation})
	m.startTimers(r, TimerRevoke)
}

// findToken returns the key's lease, waiter or delay that has the given token, or nil.
func (m *Machine) findToken(key string, t token.Token) *request {
	for e, _ := m.keys.get(key); e != nil; e = e.next {
		if r := e.request; token.Token(r.ticket) == t {
			return r
		}
	}
	return nil
}

// endOldest ends the oldest requests in buckets. It grants the freed keys only
// afterwards, so that none goes to a waiter that is about to end.
func (m *Machine) endOldest(s *session, buckets []*bucket) {
	reason := EndExpired
	if s.Closed {
		reason = EndClosed
	}
	for _, r := range m.oldestRequests(buckets) {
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
