package statemachine

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/token"
)

// model is a naive reference implementation of Machine that keeps all requests in
// one slice and uses linear search. It shares only data types with Machine.
type model struct {
	meta     Meta
	traffic  Traffic
	catalog  SetCatalog
	sessions []*Session     // by ID
	requests []modelRequest // by ticket
	timers   []TimerStarted
	events   []Event
}

type modelRequest struct {
	Acquire
	id               LeaseID
	token            token.Token // zero while queued
	last             BatchNumber
	ticket           uint64
	since            int64
	process          Process
	delay, contended bool
	revoked          *Revocation
	detached         Detachment
}

func newModel() *model { return &model{meta: Meta{Version: CurrentVersion}} }

func (m *model) apply(index Index, b Batch) []Event {
	m.meta.Applied, m.events = index, nil
	if b.RaiseCounter > m.meta.Counter && b.RaiseCounter < 1<<52 {
		m.meta.Counter = b.RaiseCounter
	}
	s := m.session(b.Session)
	if b.Session != 0 {
		if s == nil || s.Owner != b.Owner || s.Closed || b.Number <= s.LastBatch {
			return nil
		}
		nonces := map[BatchNumber]Nonce{s.LastBatch: s.LastNonce}
		for i, nonce := range b.Nonces {
			nonces[b.Number-BatchNumber(i)] = nonce
		}
		if nonces[s.LastBatch] != s.LastNonce {
			return nil
		}
		s.LastNonce = nonces[b.Number]
		s.LastBatch, s.LastUsed, s.WallTime = b.Number, index, b.WallTime
		m.emit(Applied{Session: b.Session, Number: b.Number, Nonce: s.LastNonce})
	}
	version := m.meta.Version
	for i, c := range b.Commands {
		reject := func(reason CommandRejectReason, holders []Holder) {
			a, _ := c.(Acquire)
			e := CommandRejected{b.Session, b.Number, i, a.Seq, reason, holders, nil, nil, Denial{}}
			switch reason {
			case RejectedVersion:
				e.Seq = 0
			case RejectedMismatch:
				e.Mismatch = m.mismatch(a)
			case RejectedQuota:
				e.Quota = m.checkAcquireQuotas(s, a)
			}
			m.emit(e)
		}
		_, unknown := c.(Unknown)
		switch {
		case m.meta.Version != version:
			reject(RejectedInvalid, nil)
		case unknown:
			reject(RejectedVersion, nil)
		case s == nil:
			m.controlCommand(c, len(b.Commands) == 1, reject)
		case s.Closed:
			reject(RejectedInvalid, nil)
		default:
			m.sessionCommand(s, c, reject)
		}
		m.deleteSessions(func(s *Session) bool { return s.Closed && m.empty(s) })
	}
	return m.events
}

type rejectFunc func(CommandRejectReason, []Holder)

func (m *model) sessionCommand(s *Session, c Command, reject rejectFunc) {
	switch c := c.(type) {
	case Acquire:
		m.acquire(s, c, reject)
	case Cancel:
		if r := m.find(func(r modelRequest) bool { return r.id == leaseID(s.ID, c.Seq) && !r.delay }); r != nil {
			m.stop(r, TimerMinHold)
			r.MinHold = 0
		} else {
			m.cancelDelay(leaseID(s.ID, c.Seq))
		}
		m.end(EndReleased, func(r modelRequest) bool { return r.id == leaseID(s.ID, c.Seq) && r.token != 0 })
		m.end(EndCanceled, func(r modelRequest) bool { return r.id == leaseID(s.ID, c.Seq) })
	case Release:
		reason := EndReleased
		if c.Abandoned {
			reason = EndAbandoned
		}
		m.end(reason, func(r modelRequest) bool { return r.id == leaseID(s.ID, c.Seq) && r.token != 0 })
	case ConfirmUse:
		if r := m.find(func(r modelRequest) bool {
			return r.id == leaseID(s.ID, c.Seq) && !r.delay && r.Tentative
		}); r != nil {
			r.Tentative = false
		}
	case CloseSession:
		s.Closed = true
		m.end(EndClosed, func(r modelRequest) bool { return r.id.Session == s.ID })
	default:
		reject(RejectedInvalid, nil)
	}
}

func (m *model) cancelDelay(id LeaseID) {
	for i := range slices.Backward(m.requests) {
		if r := &m.requests[i]; r.id == id {
			if r.detached.Remaining == 0 {
				m.clearDelays(r)
			}
			return
		}
	}
}

// clearDelays sets the length of r's delays to zero. If r has ended, grantReady removes it.
func (m *model) clearDelays(r *modelRequest) {
	m.stop(r, TimerMinHold)
	m.stop(r, TimerLockDelay)
	m.stop(r, TimerDetached)
	r.detached = Detachment{}
	r.MinHold, r.LockDelay = 0, 0
}

func (m *model) controlCommand(c Command, alone bool, reject rejectFunc) {
	switch c := c.(type) {
	case OpenSession:
		if !alone || (c.Process.Node == 0) == (c.Process.Client == "") || c.Process.Admin && c.Process.Node != 0 {
			reject(RejectedInvalid, nil)
			return
		}
		m.open(c)
	case Expire:
		if s := m.session(c.Session); s != nil && s.LastBatch == c.LastBatch {
			reason := EndExpired
			if s.Closed {
				reason = EndClosed
			}
			m.end(reason, func(r modelRequest) bool { return r.id.Session == s.ID && r.TTL <= c.TTL })
		}
	case ExpireMaxHold:
		m.end(EndMaxHold, func(r modelRequest) bool { return r.id == c.Lease && r.token != 0 && r.MaxHold > 0 })
	case SetCatalog:
		if c.Version > m.catalog.Version {
			m.catalog = c
		}
	case AdvanceTimer:
		m.advance(c)
	case Revoke:
		r := m.find(func(r modelRequest) bool {
			return m.token(&r) == c.Token && r.claims(c.Key)
		})
		if r != nil && c.EndDelay {
			if r.delay && r.detached.Remaining > 0 && r.revoked == nil {
				m.traffic.Revocations++
			}
			m.clearDelays(r)
		}
		if r != nil && !r.delay && r.revoked == nil {
			r.revoked = &c.Revocation
			m.traffic.Revocations++
			m.emit(Revoked{r.id, c.Revocation})
			m.start(r, TimerRevoke, r.TTL)
		}
		m.grantReady()
	case Detach:
		m.detach(c)
	case ExtendDetached:
		if r := m.findDetached(c.DetachedLock); r != nil && r.revoked == nil && c.Duration > 0 {
			r.detached.Remaining = max(r.detached.Remaining, c.Duration)
			r.detached.Extensions++
			timer := Timer{r.id, r.token, TimerDetached}
			i := slices.IndexFunc(m.timers, func(t TimerStarted) bool { return t.Timer == timer })
			m.timers[i] = TimerStarted{timer, r.detached.Remaining, r.detached.Extensions}
			m.emit(TimerStarted{timer, c.Duration, r.detached.Extensions})
		}
	case ReleaseDetached:
		if r := m.findDetached(c.DetachedLock); r != nil {
			r.LockDelay = 0
			m.endDetached(r)
		}
	case Upgrade:
		m.meta.Version = max(m.meta.Version, c.Version)
	default:
		reject(RejectedInvalid, nil)
	}
}

func (m *model) detach(c Detach) {
	r := m.find(func(r modelRequest) bool { return r.id == c.Lease && r.token == c.Token && r.token != 0 && !r.delay })
	if r == nil || !r.claims(c.Key) || len(r.Claims) > 1 || r.MaxHold > 0 || r.revoked != nil || c.Duration <= 0 {
		return
	}
	s := m.session(r.id.Session)
	added := modelSize(r.Acquire, true)
	if s.Process.Node == 0 {
		added -= modelSize(r.Acquire, false)
	}
	allowed := added == 0 || s.MaxBytes == 0 || m.checkQuota(s.Process, ResourceBytes, added, s.MaxBytes) == nil
	if r.detached.Remaining > 0 {
		allowed = r.detached.Digest == c.Digest
	}
	if allowed && s.Owner == c.Owner {
		r.detached = Detachment{Digest: c.Digest, Remaining: max(c.Duration, r.detached.Remaining)}
	}
}

func (m *model) findDetached(lock DetachedLock) *modelRequest {
	return m.find(func(r modelRequest) bool {
		return r.delay && r.detached.Remaining > 0 && lock == DetachedLock{r.Claims[0].Key, r.token, r.detached.Digest}
	})
}

func (m *model) endDetached(r *modelRequest) {
	m.stop(r, TimerDetached)
	r.detached = Detachment{}
	m.start(r, TimerLockDelay, r.LockDelay)
	m.grantReady()
}

func (m *model) advance(c AdvanceTimer) {
	i := slices.IndexFunc(m.timers, func(t TimerStarted) bool { return t.Timer == c.Timer })
	match := func(r modelRequest) bool { return m.token(&r) == c.Token }
	switch r := m.find(match); {
	case i < 0, m.timers[i].Extensions != c.Extensions:
	case c.Kind == TimerDetached && c.Remaining == 0:
		m.traffic.Expiries++
		m.endDetached(r)
	case c.Kind == TimerDetached && c.Remaining > 0 && c.Remaining < r.detached.Remaining:
		r.detached.Remaining = c.Remaining
		m.timers[i].Duration = c.Remaining
		m.emit(m.timers[i])
	case c.Remaining != 0:
		if c.Kind == TimerMinHold && c.Remaining > 0 && c.Remaining < r.MinHold {
			r.MinHold, m.timers[i].Duration = c.Remaining, c.Remaining
			m.emit(m.timers[i])
		}
	case c.Kind == TimerMaxHold:
		m.end(EndMaxHold, match)
	case c.Kind == TimerRevoke:
		m.end(EndRevoked, match)
	default:
		m.stop(r, c.Kind)
		if c.Kind == TimerMinHold {
			r.MinHold = 0
		} else {
			r.LockDelay = 0
		}
		m.grantReady()
	}
}

func (m *model) start(r *modelRequest, kind TimerKind, d time.Duration) {
	if d > 0 {
		e := TimerStarted{Timer{r.id, m.token(r), kind}, d, 0}
		m.timers = append(m.timers, e)
		slices.SortFunc(m.timers, func(a, b TimerStarted) int { return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.Kind, b.Kind)) })
		m.emit(e)
	}
}

func (m *model) stop(r *modelRequest, kind TimerKind) {
	timer := Timer{r.id, m.token(r), kind}
	if i := slices.IndexFunc(m.timers, func(t TimerStarted) bool { return t.Timer == timer }); i >= 0 {
		m.timers = slices.Delete(m.timers, i, i+1)
		m.emit(TimerStopped{timer})
	}
}

func (m *model) token(r *modelRequest) token.Token {
	return token.Token(r.ticket)
}

func (m *model) find(match func(modelRequest) bool) *modelRequest {
	if i := slices.IndexFunc(m.requests, match); i >= 0 {
		return &m.requests[i]
	}
	return nil
}

func (m *model) emit(e Event) { m.events = append(m.events, e) }

func (m *model) session(id SessionID) *Session {
	i := slices.IndexFunc(m.sessions, func(s *Session) bool { return s.ID == id })
	if i < 0 {
		return nil
	}
	return m.sessions[i]
}

func (m *model) open(c OpenSession) {
	var sameKind []*Session
	for _, s := range m.sessions {
		if s.Owner == c.Owner {
			return
		}
		if (s.Process.Node == 0) == (c.Process.Node == 0) && s.Process.Admin == c.Process.Admin {
			sameKind = append(sameKind, s)
		}
	}
	if len(sameKind) >= int(c.MaxSessions) {
		if e := m.checkQuota(c.Process, ResourceSessions, 1, c.MaxSessions); e != nil {
			m.emit(SessionRejected{c.Owner, e})
			return
		}
		idle := slices.DeleteFunc(sameKind, func(s *Session) bool { return !m.empty(s) })
		counts := map[Process]int{}
		for _, s := range idle {
			counts[s.Process.Tenant()]++
		}
		reclaimed := slices.MinFunc(idle, func(a, b *Session) int {
			return cmp.Or(counts[b.Process.Tenant()]-counts[a.Process.Tenant()], cmp.Compare(a.LastUsed, b.LastUsed))
		})
		m.deleteSessions(func(s *Session) bool { return s == reclaimed })
	}
	id := SessionID(m.meta.Applied)
	m.sessions = append(m.sessions, &Session{ID: id, Owner: c.Owner, Process: c.Process, MaxSessions: c.MaxSessions, MaxBytes: c.MaxBytes, LastUsed: m.meta.Applied})
	m.emit(SessionOpened{id, c.Owner})
}

func (m *model) deleteSessions(match func(*Session) bool) {
	for _, s := range m.sessions {
		if match(s) {
			m.emit(SessionDeleted{s.ID})
		}
	}
	m.sessions = slices.DeleteFunc(m.sessions, match)
}

func (m *model) empty(s *Session) bool {
	return m.find(func(r modelRequest) bool { return r.id.Session == s.ID && !r.delay }) == nil
}

func modelSize(c Acquire, outlastsLease bool) int {
	n := 192 + len(c.RequestID+c.Metadata+c.Trace) + 24*len(c.Holding)
	for _, claim := range c.Claims {
		n += 192 + len(claim.Key)
	}
	if outlastsLease || c.MaxHold+c.MinHold+c.LockDelay != 0 {
		n += 768
	}
	return n
}

// used returns each tenant's use of r.
func (m *model) used(r Resource) map[Process]int {
	used := map[Process]int{}
	for _, s := range m.sessions {
		if r == ResourceSessions && !m.empty(s) {
			used[s.Process.Tenant()]++
		}
		for _, revoked := range s.Revoked {
			if r == ResourceBytes && s.Process.Node == 0 {
				used[s.Process.Tenant()] += 48 + len(revoked.By+revoked.Reason)
			}
		}
	}
	for _, request := range m.requests {
		if r == ResourceBytes && (request.process.Node == 0 || request.delay) {
			used[request.process.Tenant()] += modelSize(request.Acquire, request.delay || request.detached.Remaining > 0)
		}
	}
	return used
}

func (m *model) checkAcquireQuotas(s *Session, c Acquire) *QuotaExceeded {
	if e := m.checkQuota(s.Process, ResourceSessions, 1, s.MaxSessions); e != nil && m.empty(s) {
		return e
	}
	if s.MaxBytes == 0 || s.Process.Node != 0 && c.MinHold+c.LockDelay == 0 {
		return nil
	}
	return m.checkQuota(s.Process, ResourceBytes, modelSize(c, false), s.MaxBytes)
}

func (m *model) checkQuota(p Process, r Resource, n int, limit uint64) *QuotaExceeded {
	p = p.Tenant()
	used := m.used(r)
	e := &QuotaExceeded{Resource: r, Tenant: p, Used: uint64(used[p]), Limit: limit}
	// Among equals, the largest is a client rather than an admin, and then the first by name.
	tenants := slices.SortedFunc(maps.Keys(used), func(a, b Process) int {
		return cmp.Or(cmp.Compare(a.role(), b.role()), CompareTenants(a, b))
	})
	left, admins := int(limit), 0
	for _, other := range tenants {
		if other == p || other.IsClient() != p.IsClient() {
			continue
		}
		if other.Admin {
			admins += used[other]
		} else {
			left -= used[other]
		}
		if used[other] > used[p]+n && used[other] > int(e.LargestUsed) {
			e.Largest, e.LargestUsed = other, uint64(used[other])
		}
	}
	if p.Admin {
		left = max(left, (int(limit)+15)/16)
	}
	e.Quota = uint64(max(0, left-admins)+1) / 2
	if used[p]+n <= int(e.Quota) {
		return nil
	}
	return e
}

// queue returns the key's holders and waiters, each in ticket order.
func (m *model) queue(key string) (holders, waiters []*modelRequest) {
	for i := range m.requests {
		switch r := &m.requests[i]; {
		case !r.claims(key):
		case r.token != 0:
			holders = append(holders, r)
		default:
			waiters = append(waiters, r)
		}
	}
	return holders, waiters
}

// holders returns the equivalent of KeySummary.Holders.
func (m *model) holders(key string) (list []Holder) {
	holders, _ := m.queue(key)
	for _, r := range holders {
		h := Holder{r.id, r.process, key, r.token, r.since, r.RequestID, r.Metadata, r.Trace, r.TTL, r.access(key), r.revoked != nil, 0, r.Tentative && !r.delay}
		if r.delay && r.LockDelay > 0 {
			h.Delay = TimerLockDelay
		} else if r.delay {
			h.Delay = TimerMinHold
		}
		if r.delay && r.detached.Remaining > 0 {
			h.Delay = TimerDetached
		}
		list = append(list, h)
	}
	return list
}

func (m *model) mismatch(c Acquire) *Mismatch {
	for _, claim := range c.Claims {
		if r := m.find(func(r modelRequest) bool { return (r.Capacity > 0) != (c.Capacity > 0) && r.claims(claim.Key) }); r != nil {
			return &Mismatch{claim.Key, r.access(claim.Key), Access{claim.Mode, c.Permits, c.Capacity}}
		}
	}
	return nil
}

// grantable reports whether r conflicts with no holder and has no waiter ahead of it.
func (m *model) grantable(r *modelRequest) bool {
	for _, c := range r.Claims {
		holders, waiters := m.queue(c.Key)
		if len(waiters) > 0 && waiters[0] != r {
			return false
		}
		permits := r.Permits
		for _, h := range holders {
			if permits += h.Permits; permits > r.Capacity || c.Mode == Exclusive || h.access(c.Key).Mode == Exclusive {
				return false
			}
		}
	}
	return true
}

func (m *model) acquire(s *Session, c Acquire, reject rejectFunc) {
	id := LeaseID{s.ID, c.Seq}
	sorted := slices.IsSortedFunc(c.Claims, func(a, b Claim) int { return cmp.Compare(a.Key, b.Key) })
	distinct := len(slices.Compact(slices.Clone(c.Claims))) == len(c.Claims)
	if slices.ContainsFunc(m.requests, func(r modelRequest) bool { return r.id == id && !r.delay }) ||
		len(c.Claims) == 0 || !sorted || !distinct || c.TTL <= 0 || c.MaxHold < 0 || c.Seq == 0 ||
		c.Permits > c.Capacity || c.Permits == 0 && c.Capacity > 0 ||
		slices.ContainsFunc(c.Claims, func(k Claim) bool { return k.Key == "" || k.Mode == 0 || (k.Mode == Semaphore) != (c.Permits > 0) }) {
		reject(RejectedInvalid, nil)
		return
	}
	var holders []Holder
	r := modelRequest{Acquire: c, id: id, ticket: m.meta.Counter + 1, since: s.WallTime, process: s.Process}
	free, full := m.grantable(&r), false
	for _, claim := range c.Claims {
		_, waiters := m.queue(claim.Key)
		if all := m.holders(claim.Key); len(all) > 0 {
			holders = append(holders, all[0])
		}
		full = full || c.MaxWaiters > 0 && len(waiters) >= int(c.MaxWaiters)
	}
	switch {
	case m.mismatch(c) != nil:
		reject(RejectedMismatch, holders)
	case !free && !c.Wait:
		for i, h := range holders {
			if all := m.holders(h.Key); c.Capacity > 0 && all[len(all)-1].Tentative {
				holders[i] = all[len(all)-1]
			}
		}
		reject(RejectedLocked, holders)
	case !free && full:
		reject(RejectedQueueFull, holders)
	case m.checkAcquireQuotas(s, c) != nil:
		reject(RejectedQuota, nil)
	case m.meta.Counter >= uint64(token.Max):
		reject(RejectedExhausted, nil)
	default:
		m.meta.Counter++
		if !free {
			m.emit(m.queued(r, holders))
		}
		m.requests = append(m.requests, r)
		if free {
			m.grant(&m.requests[len(m.requests)-1])
		}
		m.notify(&r)
	}
}

// queued counts a wait, and returns the event for appending r to its queues.
func (m *model) queued(r modelRequest, holders []Holder) Queued {
	m.traffic.Waits++
	q := Queued{Lease: r.id, Token: m.token(&r), Holders: holders}
	plain := func(r *modelRequest) bool {
		return len(r.Claims) == 1 && r.Claims[0].Mode == Exclusive && r.MinHold+r.LockDelay+r.detached.Remaining == 0
	}
	for _, ahead := range m.requests {
		if plain(&r) && ahead.claims(r.Claims[0].Key) {
			q.Predecessor = 0
			if plain(&ahead) && ahead.id.Session == r.id.Session {
				q.Predecessor = ahead.id.Seq
			}
		}
	}
	return q
}

func (r *modelRequest) claims(key string) bool { return r.access(key).Mode != 0 }

func (r *modelRequest) access(key string) Access {
	for _, c := range r.Claims {
		if c.Key == key {
			return Access{c.Mode, r.Permits, r.Capacity}
		}
	}
	return Access{}
}

// end turns the oldest matching requests into delays, which may have zero length, and
// then grants the freed keys.
func (m *model) end(reason EndReason, match func(modelRequest) bool) {
	ended := 0
	for i := range m.requests {
		r := &m.requests[i]
		if r.delay || !match(*r) || ended == MaxExpiriesPerEntry {
			continue
		}
		ended++
		r.delay = true
		staysDetached := r.detached.Remaining > 0
		if r.token != 0 && !staysDetached && (reason == EndExpired || reason == EndMaxHold) {
			m.traffic.Expiries++
		}
		m.emit(Ended{r.id, reason, r.token == 0})
		m.stop(r, TimerMaxHold)
		m.stop(r, TimerRevoke)
		if s := m.session(r.id.Session); r.revoked != nil {
			s.Revoked = append(s.Revoked, RevokedRequest{r.id.Seq, *r.revoked})
			s.Revoked = s.Revoked[max(0, len(s.Revoked)-MaxRevoked):]
		}
		if r.token == 0 {
			r.MinHold, r.LockDelay = 0, 0
		} else if reason == EndReleased {
			r.detached = Detachment{}
			r.LockDelay = 0
		}
		if r.detached.Remaining > 0 {
			m.start(r, TimerDetached, r.detached.Remaining)
		} else {
			m.start(r, TimerLockDelay, r.LockDelay)
		}
	}
	m.grantReady()
}

// grantReady removes the elapsed delays and grants every grantable waiter.
func (m *model) grantReady() {
	m.requests = slices.DeleteFunc(m.requests, func(r modelRequest) bool { return r.delay && r.MinHold+r.LockDelay+r.detached.Remaining == 0 })
	var granted []*modelRequest
	for i := range m.requests {
		if r := &m.requests[i]; r.token == 0 && m.grantable(r) {
			m.grant(r)
			granted = append(granted, r)
		}
	}
	for _, r := range granted {
		m.notify(r)
	}
}

func (m *model) grant(r *modelRequest) {
	s := m.session(r.id.Session)
	r.token, r.last, r.since = m.token(r), s.LastBatch, s.WallTime
	m.traffic.Grants++
	m.emit(Granted{r.id, r.token, r.last})
	m.start(r, TimerMaxHold, r.MaxHold)
	m.start(r, TimerMinHold, r.MinHold)
}

// notify marks the leases on r's keys as contended if the key has a waiter.
func (m *model) notify(r *modelRequest) {
	for _, c := range r.Claims {
		holders, waiters := m.queue(c.Key)
		for _, h := range slices.Backward(holders) {
			if len(waiters) > 0 && !h.delay && !h.contended {
				h.contended = true
				m.emit(Contended{h.id})
			}
		}
	}
}

// dump writes the state as Machine.Dump does.
func (m *model) dump() string {
	var out strings.Builder
	fmt.Fprintf(&out, "meta group=1 applied=%d counter=%d version=%d\n", m.meta.Applied, m.meta.Counter, m.meta.Version)
	out.WriteString(textIf(fmt.Sprintf("catalog version=%d %q\n", m.catalog.Version, m.catalog.Data), m.catalog.Version > 0))
	for _, s := range m.sessions {
		fmt.Fprintf(&out, "session %d owner=%x last=%d used=%d", s.ID, bytes.TrimRight(s.Owner[:], "\x00"), s.LastBatch, s.LastUsed)
		fmt.Fprint(&out, field(" node=%d", s.Process.Node)+field(" client=%q", s.Process.Client)+field(" instance=%q", s.Process.Instance)+
			field(" admin=%t", s.Process.Admin)+field(" max-bytes=%d", s.MaxBytes)+textIf(" closed", s.Closed)+
			field(" nonce=%d", s.LastNonce)+field(" wall=%d", s.WallTime))
		for _, r := range s.Revoked {
			fmt.Fprintf(&out, " revoked=%d:%q", r.Seq, r.Revocation)
		}
		out.WriteString("\n")
	}
	type line struct{ holder, waiters string }
	keys := make(map[string]line)
	order := func(r modelRequest) []uint64 {
		if r.delay {
			return []uint64{1, uint64(r.id.Session), r.ticket}
		}
		return []uint64{0, uint64(r.id.Session), uint64(r.id.Seq)}
	}
	for _, r := range slices.SortedFunc(slices.Values(m.requests), func(a, b modelRequest) int { return slices.Compare(order(a), order(b)) }) {
		switch {
		case r.delay:
			fmt.Fprintf(&out, "delay %v token=%d", r.id, r.token)
		case r.token == 0:
			fmt.Fprintf(&out, "waiter %v", r.id)
		default:
			fmt.Fprintf(&out, "lease %v token=%d last=%d", r.id, r.token, r.last)
		}
		fmt.Fprintf(&out, " ticket=%d ttl=%v", r.ticket, r.TTL)
		for _, c := range r.Claims {
			fmt.Fprintf(&out, " %q%s", c.Key, textIf("(shared)", c.Mode == Shared))
		}
		out.WriteString(field(" max-hold=%v", r.MaxHold) + field(" since=%d", r.since) + field(" request=%q", r.RequestID) + field(" metadata=%q", r.Metadata) + field(" trace=%q", r.Trace) +
			field(" permits=%d", r.Permits) + field("/%d", r.Capacity) + field(" min-hold=%v", r.MinHold) + field(" lock-delay=%v", r.LockDelay) +
			textIf(fmt.Sprint(" holding=", r.Holding), r.Holding != nil) +
			textIf(" tentative", r.Tentative) + textIf(" nested", r.Nested) + textIf(" contended", r.contended))
		out.WriteString(field(" detached=%v", r.detached.Remaining) + field(" extensions=%d", r.detached.Extensions))
		if r.revoked != nil {
			fmt.Fprintf(&out, " revoked=%q", *r.revoked)
		}
		out.WriteString("\n")
	}
	var names []string
	for _, r := range m.requests {
		for _, c := range r.Claims {
			k, known := keys[c.Key]
			if !known {
				names = append(names, c.Key)
			}
			if r.token != 0 {
				k.holder += fmt.Sprintf(" holder=%v", r.id)
			} else {
				k.waiters += fmt.Sprintf(" %v", r.id)
			}
			keys[c.Key] = k
		}
	}
	slices.Sort(names)
	for _, name := range names {
		k := keys[name]
		fmt.Fprintln(&out, fmt.Sprintf("key %q", name)+cmp.Or(k.holder, " not held")+textIf(" waiters"+k.waiters, k.waiters != ""))
	}
	return out.String()
}

// field formats v, or returns "" if it is zero.
func field[T comparable](format string, v T) string {
	var zero T
	if v == zero {
		return ""
	}
	return fmt.Sprintf(format, v)
}

func textIf(text string, present bool) string {
	if present {
		return text
	}
	return ""
}
