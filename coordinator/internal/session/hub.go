package session

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/session/batcher"
	"github.com/palisade-go/palisade/coordinator/internal/session/keepalive"
	"github.com/palisade-go/palisade/statemachine"
)

// Errors of Fatal.
var (
	// ErrSuperseded: the group knows a later incarnation of this node.
	ErrSuperseded = errors.New("a later incarnation of this node is known")
	// ErrDirectory: the group knows this node under another data directory.
	ErrDirectory = errors.New("this node is known with another data directory")
)

// Config is what a Hub needs to know of its node. NextSeq and Wall are asked
// while an input is handled; they must not block.
type Config struct {
	Identity batcher.Identity
	NextSeq  func() statemachine.Seq // node-wide, never the same twice
	Wall     func() int64            // wall clock, shown to others only
	// Attempt is how long an attempt may take at most; an eighth of the pace
	// if that is less. The shortest TTL allowed is 4*Attempt.
	Attempt time.Duration
	// Backoff is the pause after an attempt that failed at once.
	Backoff time.Duration
}

// Session settles the requests of one node in one group.
type Session struct {
	cfg     Config
	batcher *batcher.Batcher
	keeper  *keepalive.Tracker
	byRef   map[Ref]*request
	bySeq   map[statemachine.Seq]*request
	heirs   map[statemachine.Seq]*heir      // by the request ahead
	handed  map[statemachine.Seq][]*request // who was handed a key, by who did it
	marks   []mark
	effects []Effect

	last    statemachine.Seq   // given to a request
	leases  int                // held
	seen    statemachine.Index // of the last event or state
	settled clock.Instant      // when a batch was last seen applied; before that, long ago
	quiet   clock.Instant      // no batch is cut before, but for a renewal
	leaving bool               // Leave was asked for
	dead    bool               // Fatal was said: nothing is sent any longer
}

// mark waits for a batch with at least that number to be seen applied.
type mark struct {
	ref    Ref
	number statemachine.BatchNumber
}

// New returns a Hub that has not announced its node yet; the first Flush does.
func New(cfg Config) *Session {
	return &Session{
		cfg:     cfg,
		batcher: batcher.New(cfg.Identity),
		keeper:  keepalive.New(),
		byRef:   map[Ref]*request{},
		bySeq:   map[statemachine.Seq]*request{},
		heirs:   map[statemachine.Seq]*heir{},
		handed:  map[statemachine.Seq][]*request{},
		settled: math.MinInt64,
	}
}

// Effects returns what the inputs since the last call have caused, in order.
func (h *Session) Effects() []Effect {
	effects := h.effects
	h.effects = nil
	return effects
}

// LastRenewal returns the instant that all windows of this group count from;
// false before the first batch was seen applied.
func (h *Session) LastRenewal() (clock.Instant, bool) { return h.keeper.LastRenewal() }

// Leases returns how many leases are held here, without those being given back.
func (h *Session) Leases() int { return h.leases }

// Len returns how many requests the hub keeps, those being given back too.
func (h *Session) Len() int { return len(h.bySeq) }

// Acquire asks for a lease. One of Granted, Queued (and later Granted),
// Refused or Unavailable follows. After Leave it is Unavailable at once.
func (h *Session) Acquire(ref Ref, ask Request, now clock.Instant) {
	h.begin(now)
	if h.leaving {
		h.say(Unavailable{ref})
		h.say(Finished{ref})
		return
	}
	r := &request{ref: ref, after: h.last, phase: asked, ttl: ask.TTL, ask: &ask}
	h.byRef[ref] = r
	h.number(r)
}

// Cancel withdraws a request whose caller has left, or releases what came of
// it meanwhile. Over follows.
func (h *Session) Cancel(ref Ref, now clock.Instant) {
	h.begin(now)
	switch r := h.byRef[ref]; {
	case r == nil:
		h.say(Finished{ref})
	case r.phase == asked && h.batcher.Withdraw(r.seq):
		h.over(r)
	case r.phase == asked, r.phase == queued:
		h.leave(r, cancel)
	case r.phase == held:
		h.leave(r, release)
		h.handOn(r.seq)
	case r.phase == leaving:
		r.late = false
	}
}

// Release gives a lease back. Over follows, once the group has it. Who is next in
// line is Granted the key at once, if it is of this node.
func (h *Session) Release(ref Ref, now clock.Instant) { h.Cancel(ref, now) }

// MarkLost tells the hub that the lease's owner was told that its window is
// over, maybe before the hub looked at the clock itself. Over follows.
func (h *Session) MarkLost(ref Ref, now clock.Instant) {
	h.begin(now)
	if r := h.byRef[ref]; r != nil && r.phase == held {
		h.lose(r, LostRenewalTimeout)
	}
}

// Barrier asks for Reached once a batch that is sent from now on has been seen
// applied. It sends an empty one if nothing else waits. After Leave nothing
// follows.
func (h *Session) Barrier(ref Ref, now clock.Instant) {
	h.begin(now)
	if h.leaving {
		return
	}
	h.marks = append(h.marks, mark{ref, h.batcher.Next()})
}

// CancelBarrier forgets a Mark whose caller has left.
func (h *Session) CancelBarrier(ref Ref) {
	for i, m := range h.marks {
		if m.ref == ref {
			h.marks = append(h.marks[:i], h.marks[i+1:]...)
			return
		}
	}
}

// Close tells the group that this node goes; Left follows. All requests are
// forgotten: their callers must have been told before, because the group may
// give their keys on at once. The first of them are given back in the same
// batch, so that others need not wait for the leader's sweep.
func (h *Session) Close(now clock.Instant) {
	h.begin(now)
	if !h.leaving {
		h.leaving, h.quiet = true, 0
		h.batcher.DropPending()
		for _, r := range h.sorted() {
			if h.batcher.Pending() == batcher.MaxCommands-1 {
				break
			}
			h.batcher.Add(statemachine.Cancel{Seq: r.seq})
		}
		h.batcher.Add(statemachine.CloseSession{})
		clear(h.byRef)
		clear(h.bySeq)
		clear(h.heirs)
		clear(h.handed)
		h.leases = 0
		h.marks = nil
		h.keeper = keepalive.New()
	}
}

// PauseUntil keeps what waits from being sent until then, but for what goes with a
// renewal that is due. Time that has passed ends it.
func (h *Session) PauseUntil(until clock.Instant) { h.quiet = until }

// Settled reports whether nothing is in flight.
func (h *Session) Settled() bool { return len(h.batcher.Inflight()) == 0 }

// Inflight returns the batch with a number, if it is in flight.
func (h *Session) Inflight(number statemachine.BatchNumber) (f *batcher.Inflight, ok bool) {
	for _, f := range h.batcher.Inflight() {
		if f.Number == number {
			return f, true
		}
	}
	return nil, false
}

// LeaderChanged makes everything unsettled go out again at once, and renews.
func (h *Session) LeaderChanged(now clock.Instant) {
	h.begin(now)
	for _, f := range h.batcher.Inflight() {
		h.attempt(f, now)
	}
	h.keeper.RenewNow()
}

// AttemptFailed is the hint that an attempt came to nothing, as far as the
// engine can say.
func (h *Session) AttemptFailed(number statemachine.BatchNumber, attempt int, now clock.Instant) {
	h.begin(now)
	if f, ok := h.Inflight(number); ok && f.Attempt == attempt {
		h.failed()
		f.RetryAt = min(f.RetryAt, now.Add(h.cfg.Backoff+h.jitter(f, h.cfg.Backoff)))
	}
}

// Flush looks at the clock, and sends: what is due again, what waits, and a renewal
// when one is due. Whoever has given the hub an input calls it before it waits for
// the next one, once for all inputs that were there, so that what was asked at the
// same moment goes out in one batch. The first Flush announces the node to the
// group.
func (h *Session) Flush(now clock.Instant) {
	h.begin(now)
	if h.dead {
		return
	}
	for _, f := range h.batcher.Inflight() {
		if now >= f.RetryAt {
			h.failed()
			h.attempt(f, now)
		}
	}
	for h.batcher.Room() && h.wantsBatch(now) {
		f, err := h.batcher.Cut(now, h.cfg.Wall(), h.blind(now))
		if err != nil {
			h.fatal(fmt.Errorf("encoding a batch: %w", err))
			return
		}
		h.keeper.Sent(now)
		h.attempt(f, now)
	}
}

// Next returns when Flush is wanted next; false: only after another input.
func (h *Session) Next(now clock.Instant) (clock.Instant, bool) {
	if h.dead {
		return 0, false
	}
	next, ok := h.keeper.Next(now)
	// While no batch can be cut, a renewal that is due is no reason to look
	// again: an answer is.
	if due, kept := h.keeper.RenewAt(); kept && h.batcher.Room() && !h.blind(now) {
		next = min(next, max(now, due))
	}
	for _, f := range h.batcher.Inflight() {
		if !ok || f.RetryAt < next {
			next, ok = f.RetryAt, true
		}
	}
	if now < h.quiet && (!ok || h.quiet < next) {
		next, ok = h.quiet, true
	}
	return next, ok
}

// begin ends what is over by now, before the input counts.
func (h *Session) begin(now clock.Instant) {
	for _, o := range h.keeper.PopExpired(now) {
		r := h.bySeq[o.Seq]
		switch {
		case r.phase == queued:
			h.say(Unavailable{r.ref})
			h.leave(r, cancel)
		case o.Reason == keepalive.MaxHoldPassed:
			h.lose(r, LostMaxHold)
		default:
			h.lose(r, LostRenewalTimeout)
		}
	}
}

// wantsBatch reports whether a batch has to be cut now.
func (h *Session) wantsBatch(now clock.Instant) bool {
	if h.blind(now) {
		return h.batcher.HasEnding()
	}
	if due, kept := h.keeper.RenewAt(); kept && now >= due {
		return true
	}
	return now >= h.quiet && (h.batcher.Pending() > 0 ||
		h.batcher.Next() == 1 || // the announcement
		len(h.marks) > 0 && h.marks[len(h.marks)-1].number == h.batcher.Next())
}

// blind reports whether this node has not seen its batches applied for the
// pace, although some are in flight (rule 6).
func (h *Session) blind(now clock.Instant) bool {
	flights := h.batcher.Inflight()
	if len(flights) == 0 {
		return false
	}
	pace := h.keeper.Pace()
	if pace == 0 {
		pace = 4 * h.cfg.Attempt
	}
	return now.Sub(max(h.settled, flights[0].FirstSend)) >= pace
}

// attempt sends a flight, once more or for the first time.
func (h *Session) attempt(f *batcher.Inflight, now clock.Instant) {
	if h.dead {
		return
	}
	timeout := h.cfg.Attempt
	if pace := h.keeper.Pace(); pace > 0 {
		timeout = min(timeout, pace/8)
	}
	f.Attempt++
	f.RetryAt = now.Add(timeout + h.jitter(f, timeout/4))
	h.say(Send{f.Number, f.Attempt, f.Data, timeout})
}

// failed notes a failed attempt.
func (h *Session) failed() {
	if h.keeper.Failed() {
		h.say(Failing{})
	}
}

// jitter is below d, and the same for the same attempt in every run.
func (h *Session) jitter(f *batcher.Inflight, d time.Duration) time.Duration {
	if d <= 0 {
		return 0
	}
	// The finaliser of splitmix64 over what names the attempt.
	x := uint64(h.cfg.Identity.Node)<<48 ^ uint64(f.Number)<<8 ^ uint64(f.Attempt)
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	x ^= x >> 31
	return time.Duration(x % uint64(d))
}

// number gives a request a new seq and puts its Acquire in line.
func (h *Session) number(r *request) {
	if r.seq != 0 {
		delete(h.bySeq, r.seq)
		delete(h.heirs, r.seq)
	}
	r.seq = h.cfg.NextSeq()
	h.last = r.seq
	r.phase = asked
	h.bySeq[r.seq] = r
	h.batcher.Add(r.ask.command(r.seq))
}

// lose tells the owner of a lease that it is no longer the owner, and gives
// back what the group may still have of it.
func (h *Session) lose(r *request, reason LossReason) {
	h.say(Lost{r.ref, reason})
	h.leave(r, release)
}

// leave puts the command that ends a request in line.
func (h *Session) leave(r *request, by ending) {
	if r.early {
		by = cancel // which ends it in line, too
	}
	h.drop(r)
	r.phase, r.by, r.after = leaving, by, h.last
	h.batcher.Add(r.last())
}

// late gives back what came too late to be used; the request is asked again
// after that, so that it can't meet what it has itself.
func (h *Session) late(r *request, by ending) {
	h.leave(r, by)
	r.late = true
}

// over forgets a request of which the group has nothing left, or asks again. If the
// group may still have the one who handed it the key, that comes first.
func (h *Session) over(r *request) {
	if r.phase == leaving && r.behind {
		r.gone = true
		return
	}
	handed := h.handed[r.seq]
	delete(h.handed, r.seq)
	if r.late {
		r.late = false
		h.number(r)
	} else {
		h.forget(r)
		if r.ref != 0 {
			h.say(Finished{r.ref})
		}
	}
	h.passed(handed)
}

// drop ends what there is to watch of a lease or place.
func (h *Session) drop(r *request) {
	h.keeper.Drop(r.seq, r.ttl)
	if r.phase == held {
		h.leases--
	}
}

func (h *Session) forget(r *request) {
	h.drop(r)
	delete(h.bySeq, r.seq)
	delete(h.heirs, r.seq)
	if r.ref != 0 {
		delete(h.byRef, r.ref)
	}
	if len(h.bySeq) == 0 {
		// A map keeps the room of its largest size.
		h.byRef, h.bySeq = map[Ref]*request{}, map[statemachine.Seq]*request{}
		h.heirs, h.handed = map[statemachine.Seq]*heir{}, map[statemachine.Seq][]*request{}
	}
}

// disown gives back a lease or wait that no request here stands for.
func (h *Session) disown(seq statemachine.Seq, by ending) {
	r := &request{seq: seq}
	h.bySeq[seq] = r
	h.leave(r, by)
}

func (h *Session) fatal(err error) {
	if !h.dead {
		h.dead = true
		h.say(Fatal{err})
	}
}

func (h *Session) say(e Effect) { h.effects = append(h.effects, e) }
