package statemachine

import (
	"cmp"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// phase is the lifecycle state of a request.
type phase uint8

// The values are stored in snapshots.
const (
	waiting phase = iota // queued
	held                 // granted
	delayed              // ended, but its claims remain for a minimum hold, lock-delay or detached lock
	ended                // in no queue
)

// request is a lease, waiter or delay. There can be millions, so the layout is
// compact: the session and TTL are stored in the bucket, and uncommon fields are
// behind a pointer. A plain single-key request is one 128-byte allocation.
type request struct {
	bucket     *bucket
	prev, next *request      // bucket links, in ticket order; for a delay, see linkDelay
	extra      *requestExtra // nil for a single-key request without options
	seq        Seq
	token      token.Token // zero while waiting
	lastBatch  BatchNumber // zero while waiting
	ticket     uint64
	since      int64

	phase phase
	// eligibleKeys counts this waiter's eligible entries. Once that is all of them, the
	// current command grants the request or defers the grant.
	eligibleKeys uint8
	contended    bool // a Contended event was emitted

	inline [1]queueEntry // storage for a single claim
}

// requestExtra holds the fields that most requests do not need.
type requestExtra struct {
	requestOptions
	claims    []queueEntry // set for a multi-key request
	extension *extension
}

// extension holds the fields that even fewer requests need.
type extension struct {
	Options
	revoked    *Revocation
	detachment Detachment
}

var noExtension extension

func (e *extension) isZero() bool {
	return e.Options.isZero() && e.revoked == nil && e.detachment == Detachment{}
}

// ext returns r's extension for reading.
func (r *request) ext() *extension {
	if r.extra == nil || r.extra.extension == nil {
		return &noExtension
	}
	return r.extra.extension
}

// mutableExt returns r's extension for writing.
func (r *request) mutableExt() *extension {
	if r.extra == nil {
		r.extra = new(requestExtra)
	}
	if r.extra.extension == nil {
		r.extra.extension = new(extension)
	}
	return r.extra.extension
}

// hasDelay reports whether the claims of r can outlast its lease.
func (r *request) hasDelay() bool { return r.ext().HasDelay() || r.hasDetachment() }

// requestOptions holds the optional fields of an Acquire.
type requestOptions struct {
	maxHold   time.Duration
	requestID string
	metadata  string
	trace     string
}

// newRequest allocates a request. It retains none of its arguments' slices.
func newRequest(claims []Claim, t requestOptions, o Options) *request {
	r := new(request)
	if len(claims) > 1 || t != (requestOptions{}) {
		r.extra = &requestExtra{requestOptions: t}
	}
	if len(claims) > 1 {
		r.extra.claims = make([]queueEntry, len(claims))
	}
	if !o.isZero() {
		o.Holding = append([]LeaseRef(nil), o.Holding...) // nil if empty, so that it has one encoding
		r.mutableExt().Options = o
	}
	for i, c := range claims {
		r.claims()[i] = queueEntry{request: r, name: c.Key, mode: c.Mode}
	}
	return r
}

// claims returns r's queue entries, sorted by key. Their addresses are stable for
// the lifetime of r.
func (r *request) claims() []queueEntry {
	if r.extra != nil && r.extra.claims != nil {
		return r.extra.claims
	}
	return r.inline[:]
}

func (r *request) options() requestOptions {
	if r.extra == nil {
		return requestOptions{}
	}
	return r.extra.requestOptions
}

func (r *request) id() LeaseID { return LeaseID{Session: r.bucket.session.ID, Seq: r.seq} }

// Sizes charged against OpenSession.MaxBytes, in addition to the length of each
// string. They affect outcomes, so changing one requires a new machine version.
const (
	requestBytes = 192
	claimBytes   = 192
	holdingBytes = 24
	revokedBytes = 48 // an element of Session.Revoked
	// timerBytes is for a request with a max hold, minimum hold, lock-delay or detachment. It
	// covers the timers that every replica runs for it, and the bucket and the indexes of its
	// delay. A lease pays for those in advance, because its end cannot be refused.
	timerBytes = 768
)

// size estimates the memory that r occupies.
func (r *request) size() uint64 {
	t := r.options()
	n := requestBytes + len(t.requestID) + len(t.metadata) + len(t.trace) + holdingBytes*len(r.ext().Holding)
	for _, c := range r.claims() {
		n += claimBytes + len(c.name)
	}
	if t.maxHold != 0 || r.hasDelay() || r.phase == delayed {
		n += timerBytes
	}
	return uint64(n)
}

// size returns the size of the request that c would create.
func (c Acquire) size() uint64 {
	n := requestBytes + len(c.RequestID) + len(c.Metadata) + len(c.Trace) + holdingBytes*len(c.Holding)
	for _, claim := range c.Claims {
		n += claimBytes + len(claim.Key)
	}
	if c.MaxHold != 0 || c.HasDelay() {
		n += timerBytes
	}
	return uint64(n)
}

// recharge updates the account of r after a change to its timers. oldSize is r.size() before the
// change.
func (r *request) recharge(oldSize uint64) {
	s := r.bucket.session
	s.account.refund(ResourceBytes, s.chargedBytes(oldSize))
	s.account.charge(ResourceBytes, s.chargedBytes(r.size()))
}

func (r *request) ttl() time.Duration { return r.bucket.ttl }

// appendClaims appends a copy of the claims.
func (r *request) appendClaims(to []Claim) []Claim {
	entries := r.claims()
	to = slices.Grow(to, len(entries))
	for i := range entries {
		to = append(to, Claim{Key: entries[i].name, Mode: entries[i].mode})
	}
	return to
}

// lease returns a copy of r as a Lease.
func (r *request) lease() Lease {
	t := r.options()
	return Lease{
		ID: r.id(), Claims: r.appendClaims(nil), Token: r.token, TTL: r.ttl(), MaxHold: t.maxHold, LastBatch: r.lastBatch,
		Ticket: r.ticket, Since: r.since, RequestID: t.requestID, Metadata: t.metadata, Trace: t.trace,
		Options: r.ext().Options, Contended: r.contended, Revoked: r.ext().revoked,
		Detachment: r.ext().detachment,
	}
}

// state returns r as part of a SessionState.
func (r *request) state() RequestState {
	return RequestState{r.seq, r.token, r.lastBatch, r.contended, r.ext().revoked}
}

// waiter returns a copy of r as a Waiter, without its claims.
func (m *Machine) waiter(r *request) Waiter {
	t := r.options()
	return Waiter{
		ID: r.id(), Process: r.bucket.session.Process, TTL: r.ttl(), MaxHold: t.maxHold,
		Ticket: r.ticket, Since: r.since, RequestID: t.requestID, Metadata: t.metadata, Token: token.Token(r.ticket),
	}
}

// holder describes the lease or delay that e belongs to.
func (e *queueEntry) holder() Holder {
	r := e.request
	t := r.options()
	h := Holder{
		Lease: r.id(), Process: r.bucket.session.Process, Key: e.name, Token: r.token, Since: r.since,
		RequestID: t.requestID, Metadata: t.metadata, Trace: t.trace, TTL: r.ttl(), Access: e.access(),
		Revoked: r.ext().revoked != nil, Tentative: r.ext().Tentative && r.phase == held,
	}
	switch {
	case r.timer(TimerDetached) > 0:
		h.Delay = TimerDetached
	case r.timer(TimerLockDelay) > 0:
		h.Delay = TimerLockDelay
	case r.phase == delayed:
		h.Delay = TimerMinHold
	}
	return h
}

func byTicket(a, b *request) int { return cmp.Compare(a.ticket, b.ticket) }
