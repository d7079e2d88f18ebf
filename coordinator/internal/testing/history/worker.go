package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/token"
)

// A Worker makes random calls on one goroutine. Keys, Client and Register may be
// replaced between calls.
type Worker struct {
	*Process
	Rand     *rand.Rand
	Keys     Keys
	Client   *Client
	Register Register
}

// uniqueName returns a string that no other call returns, in any process.
func (w *Worker) uniqueName() string { return fmt.Sprint(w.Name, ".", w.names.Add(1)) }

func (w *Worker) sleep(ctx context.Context, d time.Duration) {
	wait.Sleep(ctx, d)
	w.WaitRunning()
}

// upTo returns a random duration in [0, d).
func (w *Worker) upTo(d time.Duration) time.Duration { return UpTo(w.Rand, d) }

func (w *Worker) chance(percent int) bool { return w.Rand.IntN(100) < percent }

// request describes an acquire call, and thereby the errors that it may return.
type request struct{ try, hasMaxHold, hasWaitTimeout, revocable, nested bool }

// Step sleeps for up to Pace and then takes one random action. It returns the error of a
// failed acquire, Inspect or Revoke, even if that error is expected. It passes violations to
// Report, so callers may ignore the result.
func (w *Worker) Step(ctx context.Context) error {
	w.sleep(ctx, w.upTo(w.Pace))
	keys := Pick(w.Rand, w.Keys.sets...)
	repeatedKey := keys[0] + "repeated"
	detachedKey := keys[0] + "detached"
	switch {
	case !w.AllFeatures:
		return w.lock(ctx, w.subset(keys))
	case w.chance(3):
		w.lockInvalid(ctx, keys[0]+"invalid")
		return nil
	case w.chance(3):
		return w.lockNested(ctx)
	case w.chance(5):
		return w.do(ctx, keys[0]+"do")
	case w.chance(10):
		return w.lockRepeatedly(ctx, Pick(w.Rand, keys[0], repeatedKey))
	case w.chance(8):
		return w.lockDetached(ctx, Pick(w.Rand, keys[0], detachedKey, detachedKey))
	case w.chance(4):
		return w.findDetached(ctx, detachedKey)
	case w.Admin && w.chance(10):
		return w.revoke(ctx, Pick(w.Rand, slices.Concat(keys, w.Keys.semaphores, []string{repeatedKey})...))
	}
	keys, opts := w.randomFeatures(keys)
	return w.lock(ctx, keys, opts...)
}

// subset returns some of the keys, usually one.
func (w *Worker) subset(keys []string) []string {
	if w.chance(70) {
		return []string{Pick(w.Rand, keys...)}
	}
	return Shuffled(w.Rand, keys)[:1+w.Rand.IntN(len(keys))]
}

// lock makes one random acquire call, then uses and releases the lease.
func (w *Worker) lock(ctx context.Context, keys []string, opts ...coordinator.AcquireOption) (err error) {
	// Short timeouts make cancellation race with the grant.
	timeout := 4 * w.TTL
	if w.chance(30) {
		timeout = Pick(w.Rand, 10*time.Millisecond, 300*time.Millisecond)
	}
	callCtx, cancel := context.WithTimeout(ctx, w.upTo(timeout))
	defer cancel()

	r := request{try: w.chance(30), hasMaxHold: w.chance(5), revocable: w.chance(50)}
	if w.chance(25) {
		longest := cmp.Or(w.MaxTTL, protocol.MaxTTL) - w.maxLockDelay()
		opts = append(opts, coordinator.WithTTL(min(w.MinTTL+w.upTo(w.TTL), longest)))
	}
	if r.hasMaxHold {
		opts = append(opts, coordinator.WithMaxHold(w.MinTTL+w.upTo(w.TTL)))
	}
	if w.AllFeatures && w.chance(10) {
		opts = append(opts, coordinator.WithRequestID(w.uniqueName()))
	}
	if w.AllFeatures && w.chance(10) {
		r.hasWaitTimeout = true
		opts = append(opts, coordinator.WithWaitTimeout(1+w.upTo(w.TTL)))
	}
	if r.revocable {
		opts = append(opts, coordinator.WithMetadata(revocable))
	}

	var lease *Lease
	acquire, acquireAll := w.Client.Acquire, w.Client.AcquireAll
	if r.try {
		acquire, acquireAll = w.Client.TryAcquire, w.Client.TryAcquireAll
	}
	if len(keys) > 1 || w.chance(15) {
		lease, err = acquireAll(callCtx, keys, opts...)
	} else {
		lease, err = acquire(callCtx, keys[0], opts...)
	}
	if err != nil {
		return w.checkError(callCtx, r, err)
	}
	w.use(ctx, lease, keys, r.hasMaxHold)
	w.Release(lease)
	return nil
}

// checkError reports an unexpected error of an acquire call. It returns err.
func (w *Worker) checkError(ctx context.Context, r request, err error) error {
	if !w.expectedError(ctx, r, err) {
		w.report("unexpected error for request %+v: %v", r, err)
	}
	return err
}

// expectedError reports whether an acquire call is allowed to return err.
func (w *Worker) expectedError(ctx context.Context, r request, err error) bool {
	var e *coordinator.Error
	switch {
	case !errors.As(err, &e):
		return false
	case errors.Is(err, coordinator.ErrClosed):
		return w.Stopping.Load()
	case errors.Is(err, coordinator.ErrLocked) && !errors.Is(err, context.DeadlineExceeded):
		return r.try && e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, coordinator.ErrRevoked):
		return r.revocable
	case errors.Is(err, coordinator.ErrWouldDeadlock):
		return r.nested
	case errors.Is(err, coordinator.ErrDiskSpace):
		return e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, coordinator.ErrLimitExceeded) && w.Overloading.Load():
		return e.Outcome != coordinator.OutcomeApplied && strings.Contains(err.Error(), "ClientLimits.MaxBytes")
	case w.isExpectedRejection(err):
		return e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, coordinator.ErrUnavailable): // a blocking call waits through outages
		return (r.try || r.hasWaitTimeout || errors.Is(ctx.Err(), context.DeadlineExceeded)) && e.Outcome != coordinator.OutcomeApplied
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return r.hasWaitTimeout || ctx.Err() != nil
	}
	return (r.try || r.hasMaxHold) && errors.Is(err, coordinator.ErrLeaseLost)
}

// use is the critical section. Some of its writes deliberately skip the lease
// check, so that only the fencing token protects the register.
func (w *Worker) use(ctx context.Context, lease *Lease, keys []string, hasMaxHold bool) {
	w.WaitRunning()
	for range 1 + w.Rand.IntN(3) {
		if lease.Held() {
			w.Access(lease, keys...)
		}
		w.sleep(ctx, w.upTo(w.Pace/2))
	}
	long := w.LongHolds
	switch n := w.Rand.IntN(100); {
	case long && n < 8:
		w.sleep(ctx, w.upTo(w.TTL/20))
		w.Access(lease, keys...)
	case long && n < 9:
		w.sleep(ctx, w.upTo(2*w.TTL))
		w.Access(lease, keys...)
	case long && (n < 10 || hasMaxHold && n < 20):
		// Each call of Remaining extends the recorded period of ownership.
		ctx, cancel := context.WithTimeout(ctx, 2*w.TTL)
		defer cancel()
		for ctx.Err() == nil && lease.Remaining() > 0 && !w.Stopping.Load() {
			w.sleep(ctx, w.TTL/40)
		}
		w.Access(lease, keys...)
	case n < 30:
		for _, key := range keys {
			w.checkFenced(lease, key, w.read(key, lease.Token(key)))
		}
	}
}

// Access writes to each exclusive key and reads each shared key. A semaphore's tokens are
// not fences, so it only records the validity of such a lease.
func (w *Worker) Access(lease *Lease, keys ...string) {
	w.WaitRunning()
	lease.Remaining() // records how long the keys must stay locked after a crash
	for _, key := range keys {
		switch lease.Access(key).Mode {
		case coordinator.ModeExclusive:
			w.checkFenced(lease, key, w.write(key, lease.Token(key)))
		case coordinator.ModeShared:
			w.checkFenced(lease, key, w.read(key, lease.Token(key)))
		}
	}
}

// checkFenced checks the error of a read or write. If the register rejects the token of
// a lease that is still held, mutual exclusion was violated.
func (w *Worker) checkFenced(lease *Lease, key string, err error) {
	switch stale := errors.Is(err, token.ErrStale); {
	case stale && lease.Held():
		w.report("token %v of %q is stale but its lease is still held", lease.Token(key), key)
	case err != nil && !stale:
		w.report("register: %v", err)
	}
}

func (w *Worker) read(key string, t token.Token) error {
	_, err := w.Client.FencedRead(key, t, func() (string, error) { return w.Register.Read(key, t) })
	return err
}

// write writes a unique value.
func (w *Worker) write(key string, t token.Token) error {
	value := w.uniqueName()
	return w.Client.Write(key, t, value, func() error { return w.Register.Write(key, t, value) })
}

// Release releases the lease, sometimes with a timeout too short for a commit.
func (w *Worker) Release(lease *Lease) {
	w.WaitRunning()
	if w.Crashed.Load() {
		return // the history must keep the validity that the lease had at the crash
	}
	timeout := 2 * w.TTL
	if w.chance(10) {
		timeout = 1 + w.upTo(5*time.Millisecond)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	start := time.Now()
	err := lease.Release(ctx)
	var e *coordinator.Error
	unknown := errors.As(err, &e) && e.Outcome == coordinator.OutcomeUnknown
	deadline := w.ShutdownDeadline.Load()
	shutdownExpired := deadline != nil && !time.Now().Before(*deadline)
	twoElections := w.MinTTL / 2
	shutdownWaited := deadline != nil && time.Since(start) >= twoElections
	switch {
	case err == nil, errors.Is(err, coordinator.ErrLeaseLost):
	case errors.Is(err, coordinator.ErrClosed) && w.Crashed.Load():
	case unknown && errors.Is(err, coordinator.ErrClosed) && (shutdownWaited || shutdownExpired):
		// The group has no quorum, so the release cannot commit. Shutdown gives it two election
		// timeouts, unless its own deadline comes first, and then stops the coordinator.
	case unknown && errors.Is(err, context.DeadlineExceeded) && ctx.Err() != nil:
	case unknown && errors.Is(err, coordinator.ErrUnavailable) && time.Since(start) >= w.MinTTL:
	default:
		w.report("unexpected Release error: %v", err)
	}
	if lease.Held() {
		w.report("lease still held after Release returned %v", err)
	}
}
