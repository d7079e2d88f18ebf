package session

import (
	"container/heap"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// initialTokens is the size of a cached lease's first token block. The size doubles only when
// a block is used up, because large unused blocks would exhaust the group's tokens.
const initialTokens = 16

// cacheEntry is the state of a lease that may be cached when it is released.
type cacheEntry struct {
	request   *request
	args      *Request    // of the request that the group granted; later grants update Cache
	next, end token.Token // the unused tokens

	// The remaining fields are valid while the request is idle.
	until    clock.Instant
	position int // in idleLeases.heap
}

func (e *cacheEntry) key() string { return e.args.Claims[0].Key }

// idleLeases holds the cached leases that are not in use.
type idleLeases struct {
	byKey map[string]*cacheEntry
	heap  []*cacheEntry // ordered by until
}

// DisableCache releases the idle leases and stops caching. The driver calls it when a shutdown
// begins.
func (s *Session) DisableCache(now clock.Instant) {
	s.cfg.MaxCached = 0 // makes expire release every idle lease
	s.expire(now)
}

// grantCached grants a request from the cache, if possible. Otherwise it releases any idle
// leases on the request's keys and sets args.Tokens.
//
// An idle lease needs no further check. A recall or revocation releases it at once, and so does
// the end of its validity in Session.expire, which Acquire has just called.
func (s *Session) grantCached(ref Ref, args *Request) bool {
	if args.Cache > 0 {
		args.Tokens = initialTokens
	}
	for _, claim := range args.Claims {
		e := s.idle.byKey[claim.Key]
		if e == nil {
			continue
		}
		r := e.request
		switch {
		case args.Cache == 0 || args.TTL != r.ttl || args.Metadata != e.args.Metadata:
			// The idle lease has other options than the request, so it is released below.
		case e.next == e.end:
			// The block is used up. It cannot be extended in place: waiters got their tokens
			// when they were queued, so new tokens would exceed theirs, and the key's tokens
			// would fall when they are granted. A new request queues behind them instead.
			args.Tokens = min(2*e.args.Tokens, statemachine.MaxTokens)
		default:
			heap.Remove(&s.idle, e.position)
			e.args.Cache = args.Cache
			r.ref = ref
			r.phase = held
			s.byRef[ref] = r
			s.leases++
			s.emit(Granted{Ref: ref, Lease: statemachine.LeaseID{Session: s.ID(), Seq: r.seq}, Token: e.next})
			e.next++
			return true
		}
		s.startRelease(r, release)
	}
	return false
}

// keepCached finishes the current use of r, but keeps its lease.
func (s *Session) keepCached(r *request, now clock.Instant) {
	s.emit(Finished{Ref: r.ref})
	delete(s.byRef, r.ref)
	s.leases--
	r.ref = 0
	r.phase = idle
	r.cache.until = now.Add(r.cache.args.Cache)
	heap.Push(&s.idle, r.cache)
	s.trimCache(now)
}

// trimCache releases the idle leases that have timed out or exceed the limit.
func (s *Session) trimCache(now clock.Instant) {
	for s.idle.Len() > s.cfg.MaxCached || s.idle.Len() > 0 && now >= s.idle.heap[0].until {
		s.startRelease(s.idle.heap[0].request, release)
	}
}

// freeQuota releases the idle leases, which count against a client's quota and against
// statemachine.MaxSessionRequests. It reports whether r, which the group rejected for exceeding
// either, is worth resubmitting.
//
// That is so if any were released since r was submitted, not just by this call. When two
// requests of one batch are rejected, the call for the first releases all idle leases. The call
// for the second finds none, but there may now be room for that request too.
func (s *Session) freeQuota(r *request) bool {
	for s.idle.Len() > 0 {
		s.startRelease(s.idle.heap[0].request, release)
		s.releasedSeq = s.lastSeq
	}
	return r.seq <= s.releasedSeq
}

// recall releases r if it is idle, and otherwise prevents it from being cached. It reports
// whether r is in use. r may be nil.
func (s *Session) recall(r *request) bool {
	switch {
	case r == nil:
	case r.phase == idle:
		s.startRelease(r, release)
		s.handOff(r.seq)
	case r.phase == held, r.phase == revoked:
		r.cache = nil
		return true
	}
	return false
}

// onRecalled answers a recall: with Release if the lease is idle, and with ConfirmUse if it is in
// use. The process whose request caused the recall waits for one of the two before it tries again.
func (s *Session) onRecalled(seq statemachine.Seq) {
	if s.recall(s.bySeq[seq]) {
		s.batcher.Add(statemachine.ConfirmUse{Seq: seq})
	}
}

// Len, Less, Swap, Push and Pop implement heap.Interface.
func (l *idleLeases) Len() int           { return len(l.heap) }
func (l *idleLeases) Less(i, j int) bool { return l.heap[i].until < l.heap[j].until }

func (l *idleLeases) Swap(i, j int) {
	l.heap[i], l.heap[j] = l.heap[j], l.heap[i]
	l.heap[i].position, l.heap[j].position = i, j
}

func (l *idleLeases) Push(x any) {
	if l.byKey == nil {
		l.byKey = map[string]*cacheEntry{}
	}
	e := x.(*cacheEntry)
	e.position = len(l.heap)
	l.heap = append(l.heap, e)
	l.byKey[e.key()] = e
}

func (l *idleLeases) Pop() any {
	last := len(l.heap) - 1
	e := l.heap[last]
	l.heap = slices.Delete(l.heap, last, last+1)
	delete(l.byKey, e.key())
	return e
}
