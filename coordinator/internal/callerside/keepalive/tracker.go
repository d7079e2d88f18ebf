package keepalive

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/google/btree"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// MaxSleep is the longest interval between clock checks while any request is tracked. The driver's
// timer stops during a system suspend, while leases keep aging. MaxSleep bounds the delay in
// reporting a lost lease after the system resumes.
const MaxSleep = time.Second

// Within the shortest TTL or max hold in use, a session sends renewalsPerTimeout renewals, and
// compares its leases with the clock at least checksPerTimeout times.
const (
	renewalsPerTimeout = 4
	checksPerTimeout   = 16
)

// Validity returns 0.9*d, the part of a TTL or max hold d that the holder may
// rely on. The package documentation derives the factor.
func Validity(d time.Duration) time.Duration { return d - d/10 }

// Expired identifies a lease or waiter whose validity has ended.
type Expired struct {
	Seq    statemachine.Seq
	Reason Reason
}

// Reason identifies the deadline that passed.
type Reason uint8

// Reasons for expiry.
const (
	TTLPassed     Reason = iota + 1 // no renewal was confirmed for 0.9*TTL
	MaxHoldPassed                   // the lease reached 0.9*MaxHold
)

// maxHoldEntry is a lease or waiter that has a max hold.
type maxHoldEntry struct {
	seq          statemachine.Seq
	ttl, maxHold time.Duration
	// The remaining fields are set when the request is granted.
	held bool
	end  clock.Instant
}

// Tracker tracks the validity of one session's leases and waiters. To save
// memory, it stores only the seq of a request that has no max hold.
type Tracker struct {
	// byTTL groups requests by TTL. Requests with the same TTL expire together.
	byTTL     map[time.Duration]map[statemachine.Seq]struct{}
	maxHolds  map[statemachine.Seq]*maxHoldEntry
	ttls      durations // keys of byTTL
	timeouts  durations // all TTLs and max holds
	deadlines *btree.BTreeG[*maxHoldEntry]

	renewedAt  clock.Instant // first send of the last batch seen applied
	hasRenewed bool
	sent       clock.Instant // first send of the last batch
	hasSent    bool
	failing    bool // Failed was called after the last Renewed or ClearFailure
}

// New returns an empty Tracker.
func New() *Tracker {
	return &Tracker{
		byTTL:     map[time.Duration]map[statemachine.Seq]struct{}{},
		maxHolds:  map[statemachine.Seq]*maxHoldEntry{},
		deadlines: newDeadlines(),
	}
}

// Renewed records that a batch first sent at send was applied, and reports
// whether renewal had been failing. Call PopExpired first, so that a late renewal
// cannot revive an expired lease.
func (t *Tracker) Renewed(send clock.Instant) (recovered bool) {
	if !t.hasRenewed || send > t.renewedAt {
		t.renewedAt = send
		t.hasRenewed = true
	}
	return t.ClearFailure()
}

// ClearFailure reports whether renewal had been failing, and resets that state.
func (t *Tracker) ClearFailure() (recovered bool) {
	recovered = t.failing
	t.failing = false
	return recovered
}

// LastRenewal returns the time from which validity is measured, or false if
// Renewed has not been called.
func (t *Tracker) LastRenewal() (clock.Instant, bool) { return t.renewedAt, t.hasRenewed }

// Sent records the first send of a new batch.
func (t *Tracker) Sent(now clock.Instant) {
	t.sent = now
	t.hasSent = true
}

// Failed records a failed attempt and reports whether it is the first since the
// last renewal.
func (t *Tracker) Failed() (first bool) {
	first = !t.failing
	t.failing = true
	return first
}

// Usable reports whether a newly granted lease would be valid at now. grantSend
// is the first send time of the session's last batch applied before the grant. It
// is ignored if maxHold is 0.
func (t *Tracker) Usable(now clock.Instant, ttl, maxHold time.Duration, grantSend clock.Instant) bool {
	if !t.hasRenewed || now >= t.renewedAt.Add(Validity(ttl)) {
		return false
	}
	return maxHold == 0 || now < grantSend.Add(Validity(maxHold))
}

// Hold tracks a lease, replacing any waiter with the same seq and TTL. It returns
// grantSend + Validity(maxHold), or 0 if maxHold is 0.
func (t *Tracker) Hold(seq statemachine.Seq, ttl, maxHold time.Duration, grantSend clock.Instant) clock.Instant {
	t.add(seq, ttl, maxHold)
	if maxHold == 0 {
		return 0
	}
	l := t.maxHolds[seq]
	l.held = true
	l.end = grantSend.Add(Validity(maxHold))
	t.deadlines.ReplaceOrInsert(l)
	return l.end
}

// Wait tracks a queued request. Its max hold affects the renewal interval but
// does not start until Hold.
func (t *Tracker) Wait(seq statemachine.Seq, ttl, maxHold time.Duration) { t.add(seq, ttl, maxHold) }

func (t *Tracker) add(seq statemachine.Seq, ttl, maxHold time.Duration) {
	t.Drop(seq, ttl)
	seqs := t.byTTL[ttl]
	if seqs == nil {
		seqs = map[statemachine.Seq]struct{}{}
		t.byTTL[ttl] = seqs
	}
	seqs[seq] = struct{}{}
	t.ttls.add(ttl, 1)
	t.timeouts.add(ttl, 1)
	if maxHold > 0 {
		t.maxHolds[seq] = &maxHoldEntry{seq: seq, ttl: ttl, maxHold: maxHold}
		t.timeouts.add(maxHold, 1)
	}
}

// Drop stops tracking the request with the given seq and TTL, if there is one.
func (t *Tracker) Drop(seq statemachine.Seq, ttl time.Duration) {
	seqs := t.byTTL[ttl]
	if _, tracked := seqs[seq]; !tracked {
		return
	}
	delete(seqs, seq)
	if len(seqs) == 0 {
		delete(t.byTTL, ttl)
	}
	t.ttls.add(ttl, -1)
	t.timeouts.add(ttl, -1)
	if l, ok := t.maxHolds[seq]; ok {
		t.dropMaxHold(l)
	}
}

func (t *Tracker) dropMaxHold(l *maxHoldEntry) {
	t.timeouts.add(l.maxHold, -1)
	if l.held {
		t.deadlines.Delete(l)
	}
	delete(t.maxHolds, l.seq)
	if len(t.maxHolds) == 0 {
		// A Go map does not shrink, so replace it.
		t.maxHolds = map[statemachine.Seq]*maxHoldEntry{}
	}
}

// ShortestTimeout returns the shortest tracked TTL or max hold, or 0 if the
// Tracker is empty.
func (t *Tracker) ShortestTimeout() time.Duration { return t.timeouts.shortest() }

// PopExpired removes and returns the requests whose validity has ended, sorted by
// seq. If both deadlines have passed, the reason is TTLPassed.
func (t *Tracker) PopExpired(now clock.Instant) []Expired {
	var expired []Expired
	for len(t.ttls) > 0 && t.hasRenewed && now >= t.renewedAt.Add(Validity(t.ttls.shortest())) {
		ttl := t.ttls.shortest()
		for seq := range t.byTTL[ttl] {
			expired = append(expired, Expired{seq, TTLPassed})
			t.Drop(seq, ttl)
		}
	}
	for l, ok := t.deadlines.Min(); ok && now >= l.end; l, ok = t.deadlines.Min() {
		t.Drop(l.seq, l.ttl)
		expired = append(expired, Expired{l.seq, MaxHoldPassed})
	}
	slices.SortFunc(expired, func(a, b Expired) int { return cmp.Compare(a.Seq, b.Seq) })
	return expired
}

// immediately is earlier than any clock reading.
const immediately clock.Instant = math.MinInt64

// RenewAt returns when the next renewal is due, which may be in the past. It
// returns false if the Tracker is empty.
func (t *Tracker) RenewAt() (clock.Instant, bool) {
	p := t.ShortestTimeout()
	switch {
	case p == 0:
		return 0, false
	case !t.hasSent:
		return immediately, true
	}
	return t.sent.Add(p / renewalsPerTimeout), true
}

// RenewalDelay returns how long a renewal that is sent at now may be held back. That is 1% of the
// shortest timeout, or 0 if the renewal is already that late.
func (t *Tracker) RenewalDelay(now clock.Instant) time.Duration {
	delay := t.ShortestTimeout() / 100
	if due, _ := t.RenewAt(); now >= due.Add(delay) {
		return 0
	}
	return delay
}

// Next returns when PopExpired should next be called, or false if the Tracker is
// empty.
func (t *Tracker) Next(now clock.Instant) (clock.Instant, bool) {
	p := t.ShortestTimeout()
	if p == 0 {
		return 0, false
	}
	next := now.Add(min(p/checksPerTimeout, MaxSleep))
	if t.hasRenewed {
		next = min(next, t.renewedAt.Add(Validity(t.ttls.shortest())))
	}
	if l, ok := t.deadlines.Min(); ok {
		next = min(next, l.end)
	}
	return next, true
}

// durations is a sorted multiset, intended for few distinct values.
type durations []durationCount

type durationCount struct {
	d time.Duration
	n int
}

// add adjusts the count of d by n, and removes d when its count reaches zero.
func (ds *durations) add(d time.Duration, n int) {
	i, found := slices.BinarySearchFunc(*ds, d, func(c durationCount, d time.Duration) int { return cmp.Compare(c.d, d) })
	if !found {
		*ds = slices.Insert(*ds, i, durationCount{d: d})
	}
	(*ds)[i].n += n
	if (*ds)[i].n == 0 {
		*ds = slices.Delete(*ds, i, i+1)
	}
}

// shortest returns the smallest duration, or 0 if the set is empty.
func (ds durations) shortest() time.Duration {
	if len(ds) == 0 {
		return 0
	}
	return ds[0].d
}

// newDeadlines returns an empty set of leases that is ordered by the end of their max holds.
func newDeadlines() *btree.BTreeG[*maxHoldEntry] {
	const degree = 32
	return btree.NewG(degree, func(a, b *maxHoldEntry) bool {
		return cmp.Or(cmp.Compare(a.end, b.end), cmp.Compare(a.seq, b.seq)) < 0
	})
}
