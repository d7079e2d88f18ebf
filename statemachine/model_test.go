package statemachine

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/token"
)

// model is a naive reference implementation of Machine that keeps all requests in
// one slice and uses linear search. It shares only data types with Machine.
type model struct {
	meta     Meta
	catalog  SetCatalog
	sessions []*Session     // by ID
	requests []modelRequest // by ticket
	events   []Event
}

type modelRequest struct {
	Acquire
	id     LeaseID
	token  token.Token // zero while queued
	last   BatchNumber
	ticket uint64
	since  int64
}

// newModel returns the equivalent of New(testBootstrap).
func newModel() *model { return &model{meta: Meta{Version: InitialVersion}} }

func (m *model) apply(index Index, b Batch) []Event {
	m.meta.Applied, m.events = index, nil
	s := m.session(b.Session)
	if b.Session != 0 {
		if s == nil || s.Owner != b.Owner || s.Closed || b.Number <= s.LastBatch {
			return nil
		}
		s.LastBatch, s.LastUsed, s.WallTime = b.Number, index, b.WallTime
		m.emit(Applied{b.Session, b.Number})
	}
	for i, c := range b.Commands {
		reject := func(reason CommandRejectReason, holders []Holder) {
			a, _ := c.(Acquire)
			m.emit(CommandRejected{b.Session, b.Number, i, a.Seq, reason, holders})
		}
		switch _, unknown := c.(Unknown); {
		case unknown:
			reject(RejectedVersion, nil)
		case s == nil:
			m.controlCommand(c, len(b.Commands) == 1, reject)
		case s.Closed:
			reject(RejectedInvalid, nil)
		default:
			m.sessionCommand(s, c, reject)
		}
		m.deleteSessions(func(s *Session) bool { return s.Closed && m.bytes(s) == 0 })
	}
	return m.events
}

type rejectFunc func(CommandRejectReason, []Holder)

func (m *model) sessionCommand(s *Session, c Command, reject rejectFunc) {
	switch c := c.(type) {
	case Acquire:
		m.acquire(s, c, reject)
	case Cancel:
		m.end(EndReleased, func(r modelRequest) bool { return r.id == leaseID(s.ID, c.Seq) && r.token != 0 })
		m.end(EndCanceled, func(r modelRequest) bool { return r.id == leaseID(s.ID, c.Seq) })
	case Release:
		m.end(EndReleased, func(r modelRequest) bool { return r.id == leaseID(s.ID, c.Seq) && r.token != 0 })
	case CloseSession:
		s.Closed = true
		m.end(EndClosed, func(r modelRequest) bool { return r.id.Session == s.ID })
	default:
		reject(RejectedInvalid, nil)
	}
}

func (m *model) controlCommand(c Command, alone bool, reject rejectFunc) {
	switch c := c.(type) {
	case OpenSession:
		if !alone || (c.Process.Node == 0) == (c.Process.Client == "") {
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
	case Upgrade: // a no-op while there is only one version
	default:
		reject(RejectedInvalid, nil)
	}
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
		if (s.Process.Node == 0) == (c.Process.Node == 0) {
			sameKind = append(sameKind, s)
		}
	}
	if len(sameKind) >= int(c.MaxSessions) {
		slices.SortFunc(sameKind, func(a, b *Session) int { return cmp.Compare(a.LastUsed, b.LastUsed) })
		i := slices.IndexFunc(sameKind, func(s *Session) bool { return m.bytes(s) == 0 })
		if i < 0 {
			m.emit(SessionRejected{c.Owner})
			return
		}
		m.deleteSessions(func(s *Session) bool { return s == sameKind[i] })
	}
	id := SessionID(m.meta.Applied)
	m.sessions = append(m.sessions, &Session{ID: id, Owner: c.Owner, Process: c.Process, MaxBytes: c.MaxBytes, LastUsed: m.meta.Applied})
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

// bytes returns the total size of the session's requests.
func (m *model) bytes(s *Session) (n int) {
	for _, r := range m.requests {
		if r.id.Session == s.ID {
			n += modelSize(r.Acquire)
		}
	}
	return n
}

func modelSize(c Acquire) int {
	n := 256 + len(c.RequestID+c.Metadata)
	for _, claim := range c.Claims {
		n += 128 + len(claim.Key)
	}
	return n
}

// quota returns half of the bytes that the other clients have left for s.
func (m *model) quota(s *Session) int {
	left := int(s.MaxBytes)
	for _, other := range m.sessions {
		if other != s && other.Process.Node == 0 {
			left -= m.bytes(other)
		}
	}
	return left / 2
}

func (m *model) acquire(s *Session, c Acquire, reject rejectFunc) {
	id := LeaseID{s.ID, c.Seq}
	sorted := slices.IsSortedFunc(c.Claims, func(a, b Claim) int { return cmp.Compare(a.Key, b.Key) })
	distinct := len(slices.Compact(slices.Clone(c.Claims))) == len(c.Claims)
	if slices.ContainsFunc(m.requests, func(r modelRequest) bool { return r.id == id }) ||
		len(c.Claims) == 0 || !sorted || !distinct || c.TTL <= 0 || c.MaxHold < 0 || c.Seq == 0 ||
		slices.ContainsFunc(c.Claims, func(c Claim) bool { return c.Key == "" || c.Mode != Exclusive }) {
		reject(RejectedInvalid, nil)
		return
	}
	var holders []Holder
	free, full := true, false
	for _, claim := range c.Claims {
		waiters := 0
		for _, r := range m.requests {
			if !r.claims(claim.Key) {
				continue
			}
			free = false
			if r.token == 0 {
				waiters++
			} else {
				holders = append(holders, Holder{r.id, m.session(r.id.Session).Process, claim.Key, r.token, r.since, r.RequestID, r.Metadata, r.TTL})
			}
		}
		full = full || c.MaxWaiters > 0 && waiters >= int(c.MaxWaiters)
	}
	switch {
	case !free && !c.Wait:
		reject(RejectedLocked, holders)
	case !free && full:
		reject(RejectedQueueFull, holders)
	case s.Process.Node == 0 && s.MaxBytes > 0 && m.bytes(s)+modelSize(c) > m.quota(s):
		reject(RejectedQuota, nil)
	case m.meta.Counter == token.MaxCounter:
		reject(RejectedExhausted, nil)
	default:
		m.meta.Counter++
		r := modelRequest{Acquire: c, id: id, ticket: m.meta.Counter, since: s.WallTime}
		if !free {
			m.emit(m.queued(r, holders))
		}
		m.requests = append(m.requests, r)
		m.grantReady()
	}
}

// queued returns the event for appending r to its queues.
func (m *model) queued(r modelRequest, holders []Holder) Queued {
	q := Queued{Lease: r.id, Holders: holders}
	q.Token, _ = token.New(m.meta.Epoch, r.ticket)
	for _, ahead := range m.requests {
		if len(r.Claims) == 1 && ahead.claims(r.Claims[0].Key) {
			q.Predecessor = 0
			if len(ahead.Claims) == 1 && ahead.id.Session == r.id.Session {
				q.Predecessor = ahead.id.Seq
			}
		}
	}
	return q
}

func (r modelRequest) claims(key string) bool {
	return slices.ContainsFunc(r.Claims, func(c Claim) bool { return c.Key == key })
}

// end ends the oldest matching requests and then grants the freed keys.
func (m *model) end(reason EndReason, match func(modelRequest) bool) {
	ended := 0
	m.requests = slices.DeleteFunc(m.requests, func(r modelRequest) bool {
		if !match(r) || ended == MaxExpiriesPerEntry {
			return false
		}
		ended++
		m.emit(Ended{r.id, reason, r.token == 0})
		return true
	})
	m.grantReady()
}

// grantReady grants every waiter that conflicts with no holder or earlier waiter.
func (m *model) grantReady() {
	for i := range m.requests {
		r := &m.requests[i]
		if r.token != 0 {
			continue
		}
		if slices.ContainsFunc(m.requests, func(o modelRequest) bool {
			return (o.token != 0 || o.ticket < r.ticket) &&
				slices.ContainsFunc(r.Claims, func(c Claim) bool { return o.claims(c.Key) })
		}) {
			continue
		}
		s := m.session(r.id.Session)
		r.token, _ = token.New(m.meta.Epoch, r.ticket)
		r.last, r.since = s.LastBatch, s.WallTime
		m.emit(Granted{r.id, r.token, r.last})
	}
}

// dump writes the state as Machine.Dump does.
func (m *model) dump() string {
	var out strings.Builder
	fmt.Fprintf(&out, "meta group=1 applied=%d epoch=%d counter=%d version=%d\n", m.meta.Applied, m.meta.Epoch, m.meta.Counter, m.meta.Version)
	out.WriteString(textIf(fmt.Sprintf("catalog version=%d %q\n", m.catalog.Version, m.catalog.Data), m.catalog.Version > 0))
	for _, s := range m.sessions {
		fmt.Fprintf(&out, "session %d owner=%x last=%d used=%d", s.ID, bytes.TrimRight(s.Owner[:], "\x00"), s.LastBatch, s.LastUsed)
		fmt.Fprintln(&out, field(" node=%d", s.Process.Node)+field(" client=%q", s.Process.Client)+field(" instance=%q", s.Process.Instance)+
			field(" max-bytes=%d", s.MaxBytes)+textIf(" closed", s.Closed)+field(" wall=%d", s.WallTime))
	}
	type line struct{ holder, waiters string }
	keys := make(map[string]line)
	byID := slices.SortedFunc(slices.Values(m.requests), func(a, b modelRequest) int {
		return cmp.Or(cmp.Compare(a.id.Session, b.id.Session), cmp.Compare(a.id.Seq, b.id.Seq))
	})
	for _, r := range byID {
		if r.token == 0 {
			fmt.Fprintf(&out, "waiter %v", r.id)
		} else {
			fmt.Fprintf(&out, "lease %v token=%d last=%d", r.id, r.token, r.last)
		}
		fmt.Fprintf(&out, " ticket=%d ttl=%v", r.ticket, r.TTL)
		for _, c := range r.Claims {
			fmt.Fprintf(&out, " %q", c.Key)
		}
		fmt.Fprintln(&out, field(" max-hold=%v", r.MaxHold)+field(" since=%d", r.since)+field(" request=%q", r.RequestID)+field(" metadata=%q", r.Metadata))
	}
	var names []string
	for _, r := range m.requests {
		for _, c := range r.Claims {
			k, known := keys[c.Key]
			if !known {
				names = append(names, c.Key)
			}
			if r.token != 0 {
				k.holder = fmt.Sprintf(" holder=%v", r.id)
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
	return textIf(fmt.Sprintf(format, v), v != zero)
}

func textIf(text string, present bool) string {
	if present {
		return text
	}
	return ""
}
