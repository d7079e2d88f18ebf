package statemachine

import (
	"cmp"
	"slices"

	"github.com/palisade-go/palisade/token"
)

// member is a node that the group knows, with all that it has.
type member struct {
	presence Session
	present  *owner   // of the presence's incarnation; may have nothing
	older    []*owner // lower incarnations that still have something, by rise
	changed  bool     // noted in changes.presences
}

// member returns the node's entry, nil if it is no member.
func (m *Machine) member(node NodeID) *member {
	if i, found := m.searchMember(node); found {
		return m.members[i]
	}
	return nil
}

func (m *Machine) searchMember(node NodeID) (int, bool) {
	return slices.BinarySearchFunc(m.members, node, func(p *member, node NodeID) int {
		return cmp.Compare(p.presence.Node, node)
	})
}

// enroll makes node a member that has not announced itself, unless it is a
// member already.
func (m *Machine) enroll(node NodeID) (p *member, added bool) {
	i, found := m.searchMember(node)
	if found {
		return m.members[i], false
	}
	p = &member{presence: Session{Node: node}}
	p.present = &owner{member: p}
	m.members = slices.Insert(m.members, i, p)
	return p, true
}

// admit decides whether a batch of p's node takes effect, and if so renews the
// presence. Batches are compared as (incarnation, number); what is not above
// the last applied is a repetition, or was overtaken and is dead for good.
// Incarnations and numbers count from 1: zero is above nothing.
func (m *Machine) admit(p *member, b *Batch) bool {
	known := p.presence
	announced := known.Incarnation != 0
	switch {
	case announced && b.Directory != known.Directory:
		m.reject(b, known, RejectedDirectory)
		return false
	case b.Incarnation < known.Incarnation:
		m.reject(b, known, RejectedSuperseded)
		return false
	case b.Incarnation == known.Incarnation && known.Closed:
		m.reject(b, known, RejectedClosed)
		return false
	case b.Incarnation == known.Incarnation && b.Number <= known.LastBatch,
		b.Incarnation == 0, b.Number == 0:
		return false
	}
	if b.Incarnation > known.Incarnation {
		m.supersede(p, b.Incarnation)
	}
	p.presence.Directory = b.Directory
	p.presence.LastBatch = b.Number
	p.presence.MaxVersion = b.MaxVersion
	p.presence.WallTime = b.WallTime
	m.changes.presence(p)
	return true
}

// supersede begins a higher incarnation. What the one before has is left to
// the sweep.
func (m *Machine) supersede(p *member, incarnation Incarnation) {
	if p.present.requests.size() > 0 {
		p.older = append(p.older, p.present)
	}
	p.present = &owner{member: p, incarnation: incarnation}
	p.presence.Incarnation = incarnation
	p.presence.Closed = false
}

func (m *Machine) reject(b *Batch, known Session, reason BatchRejectReason) {
	m.emit(BatchRejected{
		Node: b.Node, Directory: b.Directory, Incarnation: b.Incarnation, Number: b.Number,
		Reason: reason, Known: known,
	})
}

func (m *Machine) leave(p *member) {
	p.presence.Closed = true
	m.changes.presence(p)
}

// owner returns what the incarnation has, nil if it has nothing and is not the
// present one.
func (p *member) owner(incarnation Incarnation) *owner {
	if p.present.incarnation == incarnation {
		return p.present
	}
	for _, o := range p.older {
		if o.incarnation == incarnation {
			return o
		}
	}
	return nil
}

// forget drops the owner if it is a lower incarnation that has nothing left.
func (p *member) forget(o *owner) {
	if o == p.present || o.requests.size() > 0 {
		return
	}
	p.older = slices.DeleteFunc(p.older, func(other *owner) bool { return other == o })
}

// leftovers returns the owners whose incarnation is gone or has left, the
// lowest first.
func (p *member) leftovers() []*owner {
	if !p.presence.Closed {
		return p.older
	}
	return append(slices.Clone(p.older), p.present)
}

// UpgradeTo says whether an Upgrade to v would change something: v is above
// the group's version, every member has announced that it speaks v, and there
// are tokens enough for all who wait.
func (m *Machine) UpgradeTo(v Version) bool {
	if v <= m.meta.Version || m.meta.Version < placeIsToken && m.placesEnd() > token.MaxCounter {
		return false
	}
	for _, p := range m.members {
		if p.presence.Incarnation == 0 || p.presence.MaxVersion < v {
			return false
		}
	}
	return true
}

func (m *Machine) upgrade(c Upgrade) {
	if !m.UpgradeTo(c.Version) {
		return
	}
	if m.meta.Version < placeIsToken && c.Version >= placeIsToken {
		m.renumber()
	}
	m.meta.Version = c.Version
}

// placesEnd returns the last place after renumber.
func (m *Machine) placesEnd() uint64 { return max(m.meta.Ticket, m.meta.Counter) + uint64(m.waits) }

// renumber gives all who wait new places, above all tokens ever issued, in the
// order that they have: from here on a place is a token. Those who wait keep
// their order among each other, and a lease is ahead of them anyway.
func (m *Machine) renumber() {
	end := m.placesEnd()
	m.meta.Ticket = end - uint64(m.waits)
	waits := make([]*request, 0, m.waits)
	for _, o := range m.owners() {
		for r := range o.all() {
			if r.phase == waiting {
				waits = append(waits, r)
			}
		}
	}
	slices.SortFunc(waits, byPlace)
	for _, r := range waits {
		m.meta.Ticket++
		r.place = m.meta.Ticket
		// To the young end of its bucket, which may go and come for it.
		o, ttl := r.bucket.owner, r.ttl()
		o.remove(r)
		o.add(r, ttl)
		m.changes.request(r)
	}
	m.meta.Counter = end
}

// SessionState is a group's view of one node's session at a log index.
type SessionState struct {
	Index   Index
	Session Session
	// Leases and Waiters belong to the node's current incarnation. The leader
	// sweeps those of earlier incarnations.
	Leases  []Lease
	Waiters []Waiter
}
