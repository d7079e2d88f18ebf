package statemachine

import (
	"slices"

	"github.com/palisade-go/palisade/token"
)

// acquire grants the request, puts it in line or refuses it. The order of the
// tests is part of the rules: what is wrong with the command itself comes
// first, then whether it is free, then the reasons not to wait.
func (m *Machine) acquire(p *member, c Acquire, at refusal) {
	if !c.wellFormed() {
		m.refuse(at, RejectedInvalid)
		return
	}
	if _, used := p.present.requests.get(c.Seq); used {
		m.refuse(at, RejectedInvalid)
		return
	}
	free, full := m.look(c)
	switch {
	case !free && !c.Wait:
		at.holders = m.holders(c.Claims)
		m.refuse(at, RejectedLocked)
	case full:
		at.holders = m.holders(c.Claims)
		m.refuse(at, RejectedQueueFull)
	case m.exhausted():
		// Also for one that would wait: its turn could never come.
		m.refuse(at, RejectedExhausted)
	default:
		r := m.arrive(p, c)
		if free {
			m.grant(r)
		}
		claims := r.claims()
		for i := range claims {
			m.join(&claims[i])
		}
		if free {
			return
		}
		m.waits++
		m.changes.request(r)
		m.emit(m.queued(r))
	}
}

// queued returns the event that puts r in line.
func (m *Machine) queued(r *request) Queued {
	e := Queued{Lease: r.id()}
	if m.meta.Version < placeIsToken {
		return e
	}
	e.Token = m.token(r.place)
	if len(r.claims()) > 1 {
		return e
	}
	// Somebody is ahead, or r would have been granted.
	ahead := r.claims()[0].prev.request
	if ahead.bucket.owner == r.bucket.owner && len(ahead.claims()) == 1 {
		e.Predecessor = ahead.seq
	}
	return e
}

// look says whether all keys are free of holders and waiters, and whether a
// queue is as long as the request allows.
func (m *Machine) look(c Acquire) (free, full bool) {
	free = true
	for _, claim := range c.Claims {
		front, taken := m.keys.get(claim.Key)
		if !taken {
			continue
		}
		free = false
		if c.MaxWaiters > 0 && uint64(front.waiters) >= c.MaxWaiters {
			full = true
		}
	}
	return free, full
}

// holders returns the leases on the keys, in the order of the claims.
func (m *Machine) holders(claims []Claim) []Holder {
	var holders []Holder
	for _, claim := range claims {
		if front, taken := m.keys.get(claim.Key); taken && front.isHeld() {
			holders = append(holders, front.holder())
		}
	}
	return holders
}

// arrive makes the request, with the next place, known to its owner.
func (m *Machine) arrive(p *member, c Acquire) *request {
	m.meta.Ticket++
	if m.meta.Version >= placeIsToken {
		m.meta.Counter = m.meta.Ticket
	}
	r := newRequest(len(c.Claims), texts{c.MaxHold, c.RequestID, c.Metadata})
	r.seq = c.Seq
	r.place = m.meta.Ticket
	r.since = p.presence.WallTime
	for i, claim := range c.Claims {
		r.claims()[i] = stand{request: r, name: claim.Key, mode: claim.Mode}
	}
	p.present.add(r, c.TTL)
	return r
}

// exhausted says that the group can't issue another token. It stays so: a
// counter never wraps, and only a higher epoch begins a new one.
func (m *Machine) exhausted() bool {
	return m.meta.Counter >= token.MaxCounter || m.meta.Epoch > token.MaxEpoch
}

// stuck says that nobody in line can be granted any more, because there is no
// token for them.
func (m *Machine) stuck() bool { return m.meta.Version < placeIsToken && m.exhausted() }

// token returns the one of the group's epoch with that counter, which must have
// been issued.
func (m *Machine) token(counter uint64) token.Token {
	t, err := token.New(m.meta.Epoch, counter)
	if err != nil {
		broken("token with counter %d: %w", counter, err)
	}
	return t
}

// grant makes r a lease with its token; the caller gives it its keys, which
// must not be held. The group must not be stuck. The lease remembers the last
// batch and the wall clock of the owner's presence; an incarnation that is
// gone has no presence any more, and its lease, which the next sweep ends,
// remembers no batch.
func (m *Machine) grant(r *request) {
	if m.meta.Version < placeIsToken {
		m.meta.Counter++
		r.token = m.token(m.meta.Counter)
	} else {
		r.token = m.token(r.place)
	}
	r.phase = held
	if o := r.bucket.owner; o == o.member.present {
		r.last = o.member.presence.LastBatch
		r.since = o.member.presence.WallTime
	}
	m.leases++
	m.changes.request(r)
	m.emit(Granted{Lease: r.id(), Token: r.token, LastBatch: r.last})
}

// wake grants, in the order of their places, the requests whose turn has come
// on all their keys since the command began. Nobody else can be granted: a
// request waits until it is at the head of every queue, and each change of a
// head notes the new one. Those of a group that is stuck stay in line, at their
// places, until they are cancelled or end.
func (m *Machine) wake() {
	if len(m.ready) == 0 {
		return
	}
	slices.SortFunc(m.ready, byPlace)
	for _, r := range m.ready {
		// It may have been ready for a moment only, and have ended since.
		if r.phase != waiting || m.stuck() {
			continue
		}
		m.waits--
		m.grant(r)
		claims := r.claims()
		for i := range claims {
			m.hand(&claims[i])
		}
	}
	clear(m.ready)
	m.ready = m.ready[:0]
}
