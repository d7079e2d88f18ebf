package keepalive

import (
	"cmp"
	"container/heap"
	"math"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// MaxSleep is the longest interval between clock checks while any request is
// tracked. It bounds the delay in reporting a lost lease after a system suspend.
const MaxSleep = time.Second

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
	held  bool
	end   clock.Instant
	index int // in Tracker.deadlines
}

// Tracker tracks the validity of one session's leases and waiters. To save
// memory, it stores only the seq of a request that has no max hold.
type Tracker struct {
	// byTTL groups requests by TTL. Requests with the same TTL expire together.
	byTTL     map[time.Duration]map[statemachine.Seq]struct{}
	maxHolds  map[statemachine.Seq]*maxHoldEntry
	ttls      durations // keys of byTTL
	timeouts  durations // all TTLs and max holds
	deadlines deadlineHeap

	renewedAt  clock.Instant // first send of the last batch seen applied
	hasRenewed bool
	sent       clock.Instant // first send of the last batch
	hasSent    bool
	renewNow   bool
	failing    bool
}

// New returns an empty Tracker.
func New() *Tracker {
	return &Tracker{
		byTTL:    map[time.Duration]map[statemachine.Seq]struct{}{},
		maxHolds: map[statemachine.Seq]*maxHoldEntry{},
	}
}

// Renewed records that a batch first sent at send was applied, and reports
// whether renewal had been failing. Call PopExpired first, so that a late renewal
// cannot revive an expired lease.
func (k *Tracker) Renewed(send clock.Instant) (recovered bool) {
	if !k.hasRenewed || send > k.renewedAt {
		k.renewedAt, k.hasRenewed = send, true
	}
	recovered = k.failing
	k.failing = false
	return recovered
}

// LastRenewal returns the time from which validity is measured, or false if
// Renewed has not been called.
func (k *Tracker) LastRenewal() (clock.Instant, bool) { return k.renewedAt, k.hasRenewed }

// Sent records the first send of a new batch.
func (k *Tracker) Sent(now clock.Instant) { k.sent, k.hasSent, k.renewNow = now, true, false }

// Failed records a failed attempt and reports whether it is the first since the
// last renewal.
func (k *Tracker) Failed() (first bool) {
	first = !k.failing
	k.failing = true
	return first
}

// RenewNow makes a renewal due immediately.
func (k *Tracker) RenewNow() { k.renewNow = true }

// Usable reports whether a newly granted lease would be valid at now. grantSend
// is the first send time of the session's last batch applied before the grant. It
// is ignored if maxHold is 0.
func (k *Tracker) Usable(now clock.Instant, ttl, maxHold time.Duration, grantSend clock.Instant) bool {
	if !k.hasRenewed || now >= k.renewedAt.Add(Validity(ttl)) {
		return false
	}
	return maxHold == 0 || now < grantSend.Add(Validity(maxHold))
}

// Hold tracks a lease, replacing any waiter with the same seq and TTL. It returns
// grantSend + Validity(maxHold), or 0 if maxHold is 0.
func (k *Tracker) Hold(seq statemachine.Seq, ttl, maxHold time.Duration, grantSend clock.Instant) clock.Instant {
	k.add(seq, ttl, maxHold)
	if maxHold == 0 {
		return 0
	}
	l := k.maxHolds[seq]
	l.held, l.end = true, grantSend.Add(Validity(maxHold))
	k.deadlines.insert(l)
	return l.end
}

// Wait tracks a queued request. Its max hold affects the renewal interval but
// does not start until Hold.
func (k *Tracker) Wait(seq statemachine.Seq, ttl, maxHold time.Duration) { k.add(seq, ttl, maxHold) }

func (k *Tracker) add(seq statemachine.Seq, ttl, maxHold time.Duration) {
	k.Drop(seq, ttl)
	seqs := k.byTTL[ttl]
	if seqs == nil {
		seqs = map[statemachine.Seq]struct{}{}
		k.byTTL[ttl] = seqs
	}
	seqs[seq] = struct{}{}
	k.ttls.add(ttl, 1)
	k.timeouts.add(ttl, 1)
	if maxHold > 0 {
		k.maxHolds[seq] = &maxHoldEntry{seq: seq, ttl: ttl, maxHold: maxHold}
		k.timeouts.add(maxHold, 1)
	}
}

// Drop stops tracking the request with the given seq and TTL, if there is one.
func (k *Tracker) Drop(seq statemachine.Seq, ttl time.Duration) {
	seqs := k.byTTL[ttl]
	if _, tracked := seqs[seq]; !tracked {
		return
	}
	delete(seqs, seq)
	if len(seqs) == 0 {
		delete(k.byTTL, ttl)
	}
	k.ttls.add(ttl, -1)
	k.timeouts.add(ttl, -1)
	if l, ok := k.maxHolds[seq]; ok {
		k.dropMaxHold(l)
	}
}

func (k *Tracker) dropMaxHold(l *maxHoldEntry) {
	k.timeouts.add(l.maxHold, -1)
	if l.held {
		k.deadlines.remove(l)
	}
	delete(k.maxHolds, l.seq)
	if len(k.maxHolds) == 0 {
		k.maxHolds, k.deadlines = map[statemachine.Seq]*maxHoldEntry{}, nil
	}
}

// ShortestTimeout returns the shortest tracked TTL or max hold, or 0 if the
// Tracker is empty.
func (k *Tracker) ShortestTimeout() time.Duration { return k.timeouts.shortest() }

// PopExpired removes and returns the requests whose validity has ended, sorted by
// seq. If both deadlines have passed, the reason is TTLPassed.
func (k *Tracker) PopExpired(now clock.Instant) []Expired {
	var expired []Expired
	for len(k.ttls) > 0 && k.hasRenewed && now >= k.renewedAt.Add(Validity(k.ttls.shortest())) {
		ttl := k.ttls.shortest()
		for seq := range k.byTTL[ttl] {
			expired = append(expired, Expired{seq, TTLPassed})
			k.Drop(seq, ttl)
		}
	}
	for len(k.deadlines) > 0 && now >= k.deadlines[0].end {
		l := k.deadlines[0]
		k.Drop(l.seq, l.ttl)
		expired = append(expired, Expired{l.seq, MaxHoldPassed})
	}
	slices.SortFunc(expired, func(a, b Expired) int { return cmp.Compare(a.Seq, b.Seq) })
	return expired
}

// immediately is earlier than any clock reading.
const immediately clock.Instant = math.MinInt64

// RenewAt returns when the next renewal is due, which may be in the past. It
// returns false if the Tracker is empty.
func (k *Tracker) RenewAt() (clock.Instant, bool) {
	p := k.ShortestTimeout()
	switch {
	case p == 0:
		return 0, false
	case k.renewNow || !k.hasSent:
		return immediately, true
	}
	return k.sent.Add(p / 4), true
}

// Next returns when PopExpired should next be called, or false if the Tracker is
// empty.
func (k *Tracker) Next(now clock.Instant) (clock.Instant, bool) {
	p := k.ShortestTimeout()
	if p == 0 {
		return 0, false
	}
	next := now.Add(min(p/16, MaxSleep))
	if k.hasRenewed {
		next = min(next, k.renewedAt.Add(Validity(k.ttls.shortest())))
	}
	if len(k.deadlines) > 0 {
		next = min(next, k.deadlines[0].end)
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

// deadlineHeap is a min-heap of leases ordered by max hold deadline.
type deadlineHeap []*maxHoldEntry

func (l deadlineHeap) Len() int           { return len(l) }
func (l deadlineHeap) Less(i, j int) bool { return l[i].end < l[j].end }
func (l deadlineHeap) Swap(i, j int) {
	l[i], l[j] = l[j], l[i]
	l[i].index, l[j].index = i, j
}

// Push implements heap.Interface.
func (l *deadlineHeap) Push(x any) {
	held := x.(*maxHoldEntry)
	held.index = len(*l)
	*l = append(*l, held)
}

// Pop implements heap.Interface.
func (l *deadlineHeap) Pop() any {
	last := len(*l) - 1
	held := (*l)[last]
	(*l)[last] = nil
	*l = (*l)[:last]
	return held
}

func (l *deadlineHeap) insert(held *maxHoldEntry) { heap.Push(l, held) }
func (l *deadlineHeap) remove(held *maxHoldEntry) { heap.Remove(l, held.index) }
