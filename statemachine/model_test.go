package statemachine

import (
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
	sessions []Session      // by node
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
func newModel() *model {
	m := &model{meta: Meta{Version: 1}}
	for _, node := range testBootstrap.Members {
		m.sessions = append(m.sessions, Session{Node: node})
	}
	return m
}

func (m *model) apply(index Index, b Batch) []Event {
	m.meta.Applied, m.events = index, nil
	p := &Session{}
	if b.Node != 0 {
		if p = m.session(b.Node); p == nil || !m.admitted(p, b) {
			return m.events
		}
		m.emit(Applied{b.Node, b.Incarnation, b.Number})
	}
	version := m.meta.Version
	for i, c := range b.Commands {
		if m.meta.Version != version {
			m.emit(CommandRejected{b.Node, b.Incarnation, b.Number, i, 0, RejectedInvalid, nil})
			continue
		}
		reject := func(seq Seq, reason CommandRejectReason, holders []Holder) {
			m.emit(CommandRejected{b.Node, b.Incarnation, b.Number, i, seq, reason, holders})
		}
		ownID := func(seq Seq) LeaseID { return LeaseID{b.Node, b.Incarnation, seq} }
		_, unknown := c.(Unknown)
		switch c := c.(type) {
		case Acquire:
			if b.Node != 0 && !p.Closed {
				m.acquire(p, c, reject)
				continue
			}
		case Cancel:
			if b.Node != 0 && !p.Closed {
				m.end(0, func(r modelRequest) (EndReason, bool) {
					if r.token == 0 {
						return EndCanceled, r.id == ownID(c.Seq)
					}
					return EndReleased, r.id == ownID(c.Seq)
				})
				continue
			}
		case Release:
			if b.Node != 0 && !p.Closed {
				m.end(0, func(r modelRequest) (EndReason, bool) { return EndReleased, r.id == ownID(c.Seq) && r.token != 0 })
				continue
			}
		case CloseSession:
			if b.Node != 0 && !p.Closed {
				p.Closed = true
				continue
			}
		case Expire:
			if b.Node == 0 {
				p := m.session(c.Node)
				if p != nil && p.Incarnation == c.Incarnation && p.LastBatch == c.LastBatch && !p.Closed {
					m.end(MaxExpiriesPerEntry, func(r modelRequest) (EndReason, bool) {
						return EndExpired, r.id.Node == c.Node && r.id.Incarnation == c.Incarnation && r.TTL <= c.TTL
					})
				}
				continue
			}
		case ExpireMaxHold:
			if b.Node == 0 {
				m.end(0, func(r modelRequest) (EndReason, bool) {
					return EndMaxHold, r.id == c.Lease && r.token != 0 && r.MaxHold > 0
				})
				continue
			}
		case Sweep:
			if b.Node == 0 {
				m.end(MaxExpiriesPerEntry, func(r modelRequest) (EndReason, bool) {
					return EndSwept, r.id.Node == c.Node && m.orphaned(r.id)
				})
				continue
			}
		case Upgrade:
			if b.Node == 0 {
				if !slices.ContainsFunc(m.sessions, func(p Session) bool {
					return p.Incarnation == 0 || p.MaxVersion < c.Version
				}) {
					m.upgrade(c.Version)
				}
				continue
			}
		}
		a, _ := c.(Acquire)
		if unknown {
			reject(0, RejectedVersion, nil)
		} else {
			reject(a.Seq, RejectedInvalid, nil)
		}
	}
	return m.events
}

func (m *model) emit(e Event) { m.events = append(m.events, e) }

func (m *model) session(node NodeID) *Session {
	i := slices.IndexFunc(m.sessions, func(p Session) bool { return p.Node == node })
	if i < 0 {
		return nil
	}
	return &m.sessions[i]
}

func (m *model) admitted(p *Session, b Batch) bool {
	reason := BatchRejectReason(0)
	switch {
	case p.Incarnation > 0 && b.Directory != p.Directory:
		reason = RejectedDirectory
	case b.Incarnation < p.Incarnation:
		reason = RejectedSuperseded
	case b.Incarnation == p.Incarnation && p.Closed:
		reason = RejectedClosed
	case b.Incarnation == 0, b.Number == 0, b.Incarnation == p.Incarnation && b.Number <= p.LastBatch:
		return false
	}
	if reason != 0 {
		m.emit(BatchRejected{b.Node, b.Directory, b.Incarnation, b.Number, reason, *p})
		return false
	}
	*p = Session{b.Node, b.Directory, b.Incarnation, b.Number, b.MaxVersion, false, b.WallTime}
	return true
}

// orphaned reports whether the request's session is superseded or closed.
func (m *model) orphaned(id LeaseID) bool {
	p := m.session(id.Node)
	return id.Incarnation < p.Incarnation || p.Closed
}

func (m *model) acquire(p *Session, c Acquire, reject func(Seq, CommandRejectReason, []Holder)) {
	id := LeaseID{p.Node, p.Incarnation, c.Seq}
	sorted := slices.IsSortedFunc(c.Claims, func(a, b Claim) int { return cmp.Compare(a.Key, b.Key) })
	distinct := len(slices.Compact(slices.Clone(c.Claims))) == len(c.Claims)
	if slices.ContainsFunc(m.requests, func(r modelRequest) bool { return r.id == id }) ||
		len(c.Claims) == 0 || !sorted || !distinct || c.TTL <= 0 || c.MaxHold < 0 || c.Seq == 0 ||
		slices.ContainsFunc(c.Claims, func(c Claim) bool { return c.Key == "" || c.Mode != Exclusive }) {
		reject(c.Seq, RejectedInvalid, nil)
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
				holders = append(holders, Holder{r.id, claim.Key, r.token, r.since, r.RequestID, r.Metadata, r.TTL})
			}
		}
		full = full || c.MaxWaiters > 0 && waiters >= int(c.MaxWaiters)
	}
	switch {
	case !free && !c.Wait:
		reject(c.Seq, RejectedLocked, holders)
	case !free && full:
		reject(c.Seq, RejectedQueueFull, holders)
	case m.meta.Counter == token.MaxCounter:
		reject(c.Seq, RejectedExhausted, nil)
	default:
		m.meta.Ticket++
		if m.meta.Version > 1 {
			m.meta.Counter = m.meta.Ticket
		}
		r := modelRequest{Acquire: c, id: id, ticket: m.meta.Ticket, since: p.WallTime}
		if !free {
			m.emit(m.queued(r))
		}
		m.requests = append(m.requests, r)
		m.grantReady()
	}
}

// queued returns the event for appending r to its queues.
func (m *model) queued(r modelRequest) Queued {
	q := Queued{Lease: r.id}
	if m.meta.Version == 1 {
		return q
	}
	q.Token, _ = token.New(m.meta.Epoch, r.ticket)
	for _, ahead := range m.requests {
		if len(r.Claims) == 1 && ahead.claims(r.Claims[0].Key) {
			q.Predecessor = 0
			if len(ahead.Claims) == 1 && ahead.id.Node == r.id.Node && ahead.id.Incarnation == r.id.Incarnation {
				q.Predecessor = ahead.id.Seq
			}
		}
	}
	return q
}

// upgrade raises the version. Leaving version 1 renumbers the waiters.
func (m *model) upgrade(to Version) {
	waiters := 0
	for _, r := range m.requests {
		if r.token == 0 {
			waiters++
		}
	}
	end := max(m.meta.Ticket, m.meta.Counter) + uint64(waiters)
	if to <= m.meta.Version || m.meta.Version == 1 && end > token.MaxCounter {
		return
	}
	if m.meta.Version == 1 {
		ticket := end - uint64(waiters)
		for i := range m.requests {
			if r := &m.requests[i]; r.token == 0 {
				ticket++
				r.ticket = ticket
			}
		}
		slices.SortFunc(m.requests, func(a, b modelRequest) int { return cmp.Compare(a.ticket, b.ticket) })
		m.meta.Ticket, m.meta.Counter = end, end
	}
	m.meta.Version = to
}

func (r modelRequest) claims(key string) bool {
	return slices.ContainsFunc(r.Claims, func(c Claim) bool { return c.Key == key })
}

// end ends the oldest matching requests and then grants the freed keys. A limit
// of 0 ends all of them.
func (m *model) end(limit int, which func(modelRequest) (EndReason, bool)) {
	ended := 0
	m.requests = slices.DeleteFunc(m.requests, func(r modelRequest) bool {
		reason, ends := which(r)
		if !ends || limit > 0 && ended == limit {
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
		if r.token != 0 || m.meta.Version == 1 && m.meta.Counter == token.MaxCounter {
			continue
		}
		if slices.ContainsFunc(m.requests, func(o modelRequest) bool {
			return (o.token != 0 || o.ticket < r.ticket) &&
				slices.ContainsFunc(r.Claims, func(c Claim) bool { return o.claims(c.Key) })
		}) {
			continue
		}
		if m.meta.Version == 1 {
			m.meta.Counter++
			r.token, _ = token.New(m.meta.Epoch, m.meta.Counter)
		} else {
			r.token, _ = token.New(m.meta.Epoch, r.ticket)
		}
		if p := m.session(r.id.Node); p.Incarnation == r.id.Incarnation {
			r.last, r.since = p.LastBatch, p.WallTime
		}
		m.emit(Granted{r.id, r.token, r.last})
	}
}

// dump writes the state as Machine.Dump does.
func (m *model) dump() string {
	var out strings.Builder
	fmt.Fprintf(&out, "meta group=1 applied=%d epoch=%d counter=%d version=%d place=%d\n",
		m.meta.Applied, m.meta.Epoch, m.meta.Counter, m.meta.Version, m.meta.Ticket)
	for _, p := range m.sessions {
		fmt.Fprintf(&out, "presence %d", p.Node)
		if p.Incarnation == 0 {
			fmt.Fprintln(&out, " not announced")
			continue
		}
		fmt.Fprintf(&out, " incarnation=%d last=%d speaks=%d directory=%v", p.Incarnation, p.LastBatch, p.MaxVersion, p.Directory)
		fmt.Fprintln(&out, textIf(" left", p.Closed)+textIf(fmt.Sprintf(" wall=%d", p.WallTime), p.WallTime != 0))
	}
	type line struct{ holder, waiters string }
	keys := make(map[string]line)
	byID := slices.SortedFunc(slices.Values(m.requests), func(a, b modelRequest) int {
		return cmp.Or(cmp.Compare(a.id.Node, b.id.Node), cmp.Compare(a.id.Incarnation, b.id.Incarnation), cmp.Compare(a.id.Seq, b.id.Seq))
	})
	for _, r := range byID {
		if r.token == 0 {
			fmt.Fprintf(&out, "wait %v", r.id)
		} else {
			fmt.Fprintf(&out, "lease %v token=%d last=%d", r.id, r.token, r.last)
		}
		fmt.Fprintf(&out, " place=%d ttl=%v", r.ticket, r.TTL)
		for _, c := range r.Claims {
			fmt.Fprintf(&out, " %q", c.Key)
		}
		fmt.Fprintln(&out, textIf(fmt.Sprintf(" limit=%v", r.MaxHold), r.MaxHold != 0)+textIf(fmt.Sprintf(" since=%d", r.since), r.since != 0)+
			textIf(fmt.Sprintf(" request=%q", r.RequestID), r.RequestID != "")+textIf(fmt.Sprintf(" metadata=%q", r.Metadata), r.Metadata != ""))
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

func textIf(text string, present bool) string {
	if present {
		return text
	}
	return ""
}
