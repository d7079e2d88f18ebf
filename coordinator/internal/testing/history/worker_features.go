package history

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// This file has the part of the workload that Process.AllFeatures enables.

// revocable is the metadata of the requests that workers may revoke.
const revocable = "revocable"

// randomFeatures picks the keys, lock modes and delays of a request.
func (w *Worker) randomFeatures(set []string) (keys []string, opts []coordinator.AcquireOption) {
	keys = w.subset(set)
	switch n := w.Rand.IntN(100); {
	case n < 20:
		keys = w.subset(w.Keys.semaphores)
		capacity := Pick(w.Rand, 3, 4, 4, 8) // as during a rollout that changes it
		opts = append(opts, coordinator.WithPermits(Pick(w.Rand, 1, 1, 2, 3, capacity), capacity))
	case n < 45:
		opts = append(opts, coordinator.WithShared())
	case n < 55:
		keys = set
		opts = append(opts, coordinator.WithSharedKeys(Pick(w.Rand, set...)))
	}
	if w.chance(5) {
		opts = append(opts, coordinator.WithMinHold(1+w.upTo(w.MinTTL/10)))
	}
	if w.chance(25) {
		opts = append(opts, coordinator.WithLockDelay(max(1, w.upTo(w.maxLockDelay()))))
	}
	return keys, opts
}

// lockRepeatedly locks a key several times without a pause, so that requests follow their own
// releases.
func (w *Worker) lockRepeatedly(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(ctx, w.TTL)
	defer cancel()
	for range Pick(w.Rand, 2, 4) {
		r, acquire := request{try: w.chance(20), revocable: true}, w.Client.Acquire
		if r.try {
			acquire = w.Client.TryAcquire
			// In virtual time the try would start at the instant of the last release. The history
			// would show them as concurrent, which explains any ErrLocked.
			time.Sleep(time.Nanosecond)
		}
		lease, err := acquire(ctx, key, coordinator.WithMetadata(revocable))
		if err != nil {
			return w.checkError(ctx, r, err)
		}
		w.Access(lease, key)
		w.Release(lease)
	}
	return nil
}

// lockNested locks two keys, one after the other and in random order, so that workers
// deadlock. The outer call does not queue, or most workers would end up behind a deadlock.
func (w *Worker) lockNested(ctx context.Context) error {
	keys := Shuffled(w.Rand, w.Keys.nested)
	outer, err := w.Client.TryAcquire(ctx, keys[0])
	if err != nil {
		return w.checkError(ctx, request{try: true}, err)
	}
	defer w.Release(outer)
	w.sleep(ctx, w.upTo(w.TTL/8))

	nested, cancel := context.WithCancel(outer.Context())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	inner, err := w.Client.Acquire(nested, keys[1])
	w.Access(outer, keys[0]) // a deadlock victim keeps its outer lease
	if err != nil {
		return w.checkError(nested, request{nested: true}, err)
	}
	w.Counters.Nested.Add(1)
	w.Access(inner, keys[1])
	w.Release(inner)
	return nil
}

var errCallback = errors.New("callback failed")

// do calls Do with a function that succeeds, fails or panics. The history cannot record
// Do, so key must have no other use.
func (w *Worker) do(ctx context.Context, key string) error {
	var lease *coordinator.Lease
	var lost bool
	defer func() {
		if p := recover(); p != nil && p != errCallback {
			panic(p)
		}
		if lease != nil && lease.Held() {
			w.report("lease on %q still held after Do", key)
		}
	}()
	err := w.Coordinator.Do(ctx, key, func(_ context.Context, l *coordinator.Lease) error {
		lease = l
		w.sleep(ctx, w.upTo(Pick(w.Rand, w.Pace, w.Pace, w.TTL)))
		if err := l.Err(); err != nil && !errors.Is(err, coordinator.ErrLeaseLost) {
			w.report("lease on %q ended inside Do: %v", key, err)
		}
		w.ensureRemaining(ctx, l)
		lost = !l.Held()
		if w.chance(20) {
			panic(errCallback)
		}
		return Pick(w.Rand, nil, errCallback)
	})
	if lease == nil {
		return w.checkError(ctx, request{}, err)
	}
	if lost && !errors.Is(err, coordinator.ErrLeaseLost) {
		w.report("Do on %q lost its lease but returned %v", key, err)
	}
	return nil
}

// ensureRemaining asks for more validity than a lease may have between two renewals.
func (w *Worker) ensureRemaining(ctx context.Context, lease *coordinator.Lease) {
	wanted := w.TTL * 8 / 10
	start := time.Now()
	if lease.EnsureRemaining(ctx, wanted) != nil {
		return
	}
	w.WaitRunning()
	if remaining := lease.Remaining(); remaining > 0 && remaining+time.Since(start) < wanted {
		w.report("%v remain after EnsureRemaining(%v)", remaining, wanted)
	}
}

// revoke revokes a random holder, delay or waiter of key.
func (w *Worker) revoke(ctx context.Context, key string) error {
	info, err := w.Coordinator.Inspect(ctx, key)
	var tokens []token.Token
	for _, h := range slices.Concat(info.Holders, info.Delayed) {
		if h.Metadata == revocable {
			tokens = append(tokens, h.Token)
		}
	}
	for _, waiter := range info.Waiters {
		if waiter.Metadata == revocable {
			tokens = append(tokens, waiter.Token)
		}
	}
	if len(tokens) > 0 {
		opts := Pick(w.Rand, nil, []coordinator.RevokeOption{coordinator.WithEndDelay()})
		// Favor the head of the queue, where a revocation races with releases and grants.
		err = w.Client.Revoke(ctx, key, Pick(w.Rand, tokens[0], Pick(w.Rand, tokens...)), "workload", opts...)
		if opts == nil && errors.Is(err, coordinator.ErrInvalid) && strings.Contains(err.Error(), "detached lock") {
			return nil
		}
	}
	if err == nil || errors.Is(err, coordinator.ErrNotFound) {
		return nil
	}
	return w.checkError(ctx, request{try: true}, err) // both calls time out like TryAcquire
}

// Watch checks that a Watch of key never goes backwards, and that it yields no error until
// ctx is done or the process stops. It then returns. It does not detect a Watch that has
// stopped yielding states.
func (p *Process) Watch(ctx context.Context, key string) {
	var order watchOrder
	for set, err := range p.Coordinator.Watch(ctx, key) {
		switch before := order; {
		case err == nil && order.advance(set):
			p.Counters.Watched.Add(1)
		case err == nil:
			p.report("Watch of %q went from %+v to %+v", key, before, set)
		case ctx.Err() == nil && !p.Stopping.Load() && !p.isExpectedRejection(err):
			p.report("unexpected Watch error: %v", err)
		}
	}
}

// watchOrder summarizes the states that a Watch has yielded.
type watchOrder struct {
	stages  map[token.Token]int // of the leases in the last state: held, revoked, then delayed
	highest token.Token
}

// advance reports whether set can follow the earlier states. A lease must either be new,
// with a token higher than all earlier ones, or be in the last state at no later stage.
func (o *watchOrder) advance(set coordinator.KeyInfo) bool {
	ok, next := true, watchOrder{map[token.Token]int{}, o.highest}
	for _, h := range slices.Concat(set.Holders, set.Delayed) {
		stage := 0
		if h.Delay != 0 {
			stage = 2
		} else if h.Revoked {
			stage = 1
		}
		before, present := o.stages[h.Token]
		ok = ok && (h.Token > o.highest || present && before <= stage)
		next.stages[h.Token], next.highest = stage, max(next.highest, h.Token)
	}
	*o = next
	return ok
}

// CountFeatures adds to counts the number of records that use each lock feature.
func CountFeatures(counts map[string]uint64, records []Record) {
	add := func(name string, matches bool) {
		count := counts[name] // a count of zero is listed too
		if matches {
			count++
		}
		counts[name] = count
	}
	type grant struct {
		key   string
		token token.Token
	}
	hasLockDelay := map[grant]bool{} // a journal lists each grant before its Ends
	for _, r := range records {
		granted := (r.Kind == Acquire || r.Kind == Try) && r.Outcome == OK
		has := func(mode coordinator.Mode) bool {
			return granted && slices.ContainsFunc(r.Access, func(a coordinator.Access) bool { return a.Mode == mode })
		}
		if granted && r.LockDelay > 0 {
			hasLockDelay[grant{r.Keys[0], r.Tokens[0]}] = true
		}
		add("grants: exclusive", granted && r.Access == nil)
		add("grants: shared", has(coordinator.ModeShared) && !has(coordinator.ModeExclusive))
		add("grants: mixed", has(coordinator.ModeShared) && has(coordinator.ModeExclusive))
		add("grants: semaphore", has(coordinator.ModeSemaphore))
		add("grants with a minimum hold", granted && r.MinHold > 0)
		add("grants with a lock-delay", granted && r.LockDelay > 0)
		add("unclean ends with a lock-delay", r.Unclean && hasLockDelay[grant{r.Keys[0], r.Tokens[0]}])
		add("detached locks and extensions", r.Kind == Detach && r.Outcome == OK)
		add("releases of detached locks", r.Kind == Release && r.Outcome == OK)
		add("revocations", r.Kind == Revoke && r.Outcome == OK)
		add("keys lost to revocation", r.Revoked)
		add("fenced reads", r.Kind == Read)
	}
}

// maxLockDelay returns the longest lock-delay of the workload. MaxTTL must allow it with the
// default TTL.
func (w *Worker) maxLockDelay() time.Duration { return w.TTL / 4 }
