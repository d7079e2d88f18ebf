package statemachine

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/token"
)

// model is the lock machine once more, as plainly as the design says it: one
// slice of requests in the order of arrival, and a search through all of it
// for every question. It shares nothing with the machine but the types of
// batches and events.
type model struct {
	meta      Meta
	presences []Session // by node
	requests  []asked   // by Place
	events    []Event
}

type asked struct {
	Acquire
	id    LeaseID
	token token.Token // zero: in line
	last  BatchNumber
	place uint64
	since int64
}

// newModel returns the model of testGenesis.
func newModel() *model {
	m := &model{meta: Meta{Version: 1}}
	for _, node := range testGenesis.Members {
		m.presences = append(m.presences, Session{Node: node})
	}
	return m
}

func (m *model) apply(index Index, b Batch) []Event {
	m.meta.Applied, m.events = index, nil
	p := &Session{}
	if b.Node != 0 {
		if p = m.presence(b.Node); p == nil || !m.admitted(p, b) {
			return m.events
		}
		m.say(Applied{b.Node, b.Incarnation, b.Number})
	}
	version := m.meta.Version
	for i, c := range b.Commands {
		if m.meta.Version != version {
			m.say(CommandRejected{b.Node, b.Incarnation, b.Number, i, 0, RejectedInvalid, nil})
			continue
		}
		refuse := func(seq Seq, why CommandRejectReason, holders []Holder) {
			m.say(CommandRejected{b.Node, b.Incarnation, b.Number, i, seq, why, holders})
		}
		mine := func(seq Seq) LeaseID { return LeaseID{b.Node, b.Incarnation, seq} }
		_, unknown := c.(Unknown)
		switch c := c.(type) {
		case Acquire:
			if b.Node != 0 && !p.Closed {
				m.acquire(p, c, refuse)
				continue
			}
		case Cancel:
			if b.Node != 0 && !p.Closed {
				m.end(0, func(r asked) (EndReason, bool) {
					if r.token == 0 {
						return EndCanceled, r.id == mine(c.Seq)
					}
					return EndReleased, r.id == mine(c.Seq)
				})
				continue
			}
		case Release:
			if b.Node != 0 && !p.Closed {
				m.end(0, func(r asked) (EndReason, bool) { return EndReleased, r.id == mine(c.Seq) && r.token != 0 })
				continue
			}
		case CloseSession:
			if b.Node != 0 && !p.Closed {
				p.Closed = true
				continue
			}
		case Expire:
			if b.Node == 0 {
				p := m.presence(c.Node)
				if p != nil && p.Incarnation == c.Incarnation && p.LastBatch == c.LastBatch && !p.Closed {
					m.end(MaxExpiriesPerEntry, func(r asked) (EndReason, bool) {
						return EndExpired, r.id.Node == c.Node && r.id.Incarnation == c.Incarnation && r.TTL <= c.TTL
					})
				}
				continue
			}
		case ExpireMaxHold:
			if b.Node == 0 {
				m.end(0, func(r asked) (EndReason, bool) {
					return EndMaxHold, r.id == c.Lease && r.token != 0 && r.MaxHold > 0
				})
				continue
			}
		case Sweep:
			if b.Node == 0 {
				m.end(MaxExpiriesPerEntry, func(r asked) (EndReason, bool) {
					return EndSwept, r.id.Node == c.Node && m.gone(r.id)
				})
				continue
			}
		case Upgrade:
			if b.Node == 0 {
				if !slices.ContainsFunc(m.presences, func(p Session) bool {
					return p.Incarnation == 0 || p.MaxVersion < c.Version
				}) {
					m.upgrade(c.Version)
				}
				continue
			}
		}
		a, _ := c.(Acquire)
		if unknown {
			refuse(0, RejectedVersion, nil)
		} else {
			refuse(a.Seq, RejectedInvalid, nil)
		}
	}
	return m.events
}

func (m *model) say(e Event) { m.events = append(m.events, e) }

func (m *model) presence(node NodeID) *Session {
	i := slices.IndexFunc(m.presences, func(p Session) bool { return p.Node == node })
	if i < 0 {
		return nil
	}
	return &m.presences[i]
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
		m.say(BatchRejected{b.Node, b.Directory, b.Incarnation, b.Number, reason, *p})
		return false
	}
	*p = Session{b.Node, b.Directory, b.Incarnation, b.Number, b.MaxVersion, false, b.WallTime}
	return true
}

// gone says whether the incarnation of the request is over or has left.
func (m *model) gone(id LeaseID) bool {
	p := m.presence(id.Node)
	return id.Incarnation < p.Incarnation || p.Closed
}

func (m *model) acquire(p *Session, c Acquire, refuse func(Seq, CommandRejectReason, []Holder)) {
	id := LeaseID{p.Node, p.Incarnation, c.Seq}
	sorted := slices.IsSortedFunc(c.Claims, func(a, b Claim) int { return cmp.Compare(a.Key, b.Key) })
	distinct := len(slices.Compact(slices.Clone(c.Claims))) == len(c.Claims)
	if slices.ContainsFunc(m.requests, func(r asked) bool { return r.id == id }) ||
		len(c.Claims) == 0 || !sorted || !distinct || c.TTL <= 0 || c.MaxHold < 0 || c.Seq == 0 ||
		slices.ContainsFunc(c.Claims, func(c Claim) bool { return c.Key == "" || c.Mode != Exclusive }) {
		refuse(c.Seq, RejectedInvalid, nil)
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
		refuse(c.Seq, RejectedLocked, holders)
	case !free && full:
		refuse(c.Seq, RejectedQueueFull, holders)
	case m.meta.Counter == token.MaxCounter:
		refuse(c.Seq, RejectedExhausted, nil)
	default:
		m.meta.Ticket++
		if m.meta.Version > 1 {
			m.meta.Counter = m.meta.Ticket
		}
		r := asked{Acquire: c, id: id, place: m.meta.Ticket, since: p.WallTime}
		if !free {
			m.say(m.queued(r))
		}
		m.requests = append(m.requests, r)
		m.wake()
	}
}

// queued says what a request learns when it gets in line behind all others.
func (m *model) queued(r asked) Queued {
	q := Queued{Lease: r.id}
	if m.meta.Version == 1 {
		return q
	}
	q.Token, _ = token.New(m.meta.Epoch, r.place)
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

// upgrade gives all who wait places above every token, when places become
// tokens.
func (m *model) upgrade(to Version) {
	waits := 0
	for _, r := range m.requests {
		if r.token == 0 {
			waits++
		}
	}
	end := max(m.meta.Ticket, m.meta.Counter) + uint64(waits)
	if to <= m.meta.Version || m.meta.Version == 1 && end > token.MaxCounter {
		return
	}
	if m.meta.Version == 1 {
		place := end - uint64(waits)
		for i := range m.requests {
			if r := &m.requests[i]; r.token == 0 {
				place++
				r.place = place
			}
		}
		slices.SortFunc(m.requests, func(a, b asked) int { return cmp.Compare(a.place, b.place) })
		m.meta.Ticket, m.meta.Counter = end, end
	}
	m.meta.Version = to
}

func (r asked) claims(key string) bool {
	return slices.ContainsFunc(r.Claims, func(c Claim) bool { return c.Key == key })
}

// end ends the requests that which picks, the oldest first and at most limit
// (0: all), and only then wakes.
func (m *model) end(limit int, which func(asked) (EndReason, bool)) {
	ended := 0
	m.requests = slices.DeleteFunc(m.requests, func(r asked) bool {
		reason, ends := which(r)
		if !ends || limit > 0 && ended == limit {
			return false
		}
		ended++
		m.say(Ended{r.id, reason, r.token == 0})
		return true
	})
	m.wake()
}

// wake grants, the earliest first, every request in line that nothing ahead of
// it and no holder stands in the way of.
func (m *model) wake() {
	for i := range m.requests {
		r := &m.requests[i]
		if r.token != 0 || m.meta.Version == 1 && m.meta.Counter == token.MaxCounter {
			continue
		}
		if slices.ContainsFunc(m.requests, func(o asked) bool {
			return (o.token != 0 || o.place < r.place) &&
				slices.ContainsFunc(r.Claims, func(c Claim) bool { return o.claims(c.Key) })
		}) {
			continue
		}
		if m.meta.Version == 1 {
			m.meta.Counter++
			r.token, _ = token.New(m.meta.Epoch, m.meta.Counter)
		} else {
			r.token, _ = token.New(m.meta.Epoch, r.place)
		}
		if p := m.presence(r.id.Node); p.Incarnation == r.id.Incarnation {
			r.last, r.since = p.LastBatch, p.WallTime
		}
		m.say(Granted{r.id, r.token, r.last})
	}
}

// dump writes the state as Machine.Dump does.
func (m *model) dump() string {
	var out strings.Builder
	fmt.Fprintf(&out, "meta group=1 applied=%d epoch=%d counter=%d version=%d place=%d\n",
		m.meta.Applied, m.meta.Epoch, m.meta.Counter, m.meta.Version, m.meta.Ticket)
	for _, p := range m.presences {
		if p.Incarnation == 0 {
			fmt.Fprintf(&out, "presence %d not announced\n", p.Node)
			continue
		}
		fmt.Fprintf(&out, "presence %d incarnation=%d last=%d speaks=%d directory=%v", p.Node, p.Incarnation, p.LastBatch, p.MaxVersion, p.Directory)
		fmt.Fprintln(&out, tail(" left", p.Closed)+tail(fmt.Sprintf(" wall=%d", p.WallTime), p.WallTime != 0))
	}
	type line struct{ holder, waiters string }
	keys := make(map[string]line)
	byID := slices.SortedFunc(slices.Values(m.requests), func(a, b asked) int {
		return cmp.Or(cmp.Compare(a.id.Node, b.id.Node), cmp.Compare(a.id.Incarnation, b.id.Incarnation), cmp.Compare(a.id.Seq, b.id.Seq))
	})
	for _, r := range byID {
		if r.token == 0 {
			fmt.Fprintf(&out, "wait %v", r.id)
		} else {
			fmt.Fprintf(&out, "lease %v token=%d last=%d", r.id, r.token, r.last)
		}
		fmt.Fprintf(&out, " place=%d ttl=%v", r.place, r.TTL)
		for _, c := range r.Claims {
			fmt.Fprintf(&out, " %q", c.Key)
		}
		fmt.Fprintln(&out, tail(fmt.Sprintf(" limit=%v", r.MaxHold), r.MaxHold != 0)+tail(fmt.Sprintf(" since=%d", r.since), r.since != 0)+
			tail(fmt.Sprintf(" request=%q", r.RequestID), r.RequestID != "")+tail(fmt.Sprintf(" metadata=%q", r.Metadata), r.Metadata != ""))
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
		fmt.Fprintln(&out, fmt.Sprintf("key %q", name)+cmp.Or(k.holder, " not held")+tail(" waiters"+k.waiters, k.waiters != ""))
	}
	return out.String()
}

func tail(text string, present bool) string {
	if present {
		return text
	}
	return ""
}
