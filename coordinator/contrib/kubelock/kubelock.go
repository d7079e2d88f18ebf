// Package kubelock runs the leader election of client-go and controller-runtime on a Palisade key
// instead of a Kubernetes Lease.
//
// # Timing
//
// An elector does not stop when an update of its lock fails. After its last successful update, it
// sleeps for RetryPeriod and then retries for RenewDeadline. Each update therefore reserves the key
// for longer than that: 2 × (LeaseDuration + 1s), with LeaseDuration rounded down to seconds. This
// covers all timings that client-go accepts. The lease's TTL is 1.25 times the reservation, and the
// cluster and the client's policy must allow it. The default MaxTTL allows a LeaseDuration of up to
// 23s.
//
// With the usual 15s, 10s and 2s, the reservation is 32s and the TTL is 40s. A partitioned leader
// stops 12s after its last update, which leaves 20s for its work to end.
//
// # Pauses
//
// If a process pauses for longer than those 20s, another may be elected. When the first resumes,
// its elector still leads for up to RetryPeriod + RenewDeadline, and a lock cannot shorten that.
// Use [Lock.Lease] to stop the work sooner and to fence its writes. The Kubernetes API does not
// check fencing tokens.
package kubelock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"github.com/palisade-go/palisade/coordinator"
)

// A Lock is a [resourcelock.Interface] for one elector. The elector's options Coordinated and
// Recovery are not supported, and [Lock.Run] refuses them. Lease may be called from any goroutine.
//
// ReleaseOnCancel does not free the key, because the elector acts on it before its work has
// stopped. Use [Lock.Run], or call [Lock.Release]. Otherwise the key is released when its
// reservation ends.
type Lock struct {
	c             *coordinator.Coordinator
	key           string
	identity      string
	leaseDuration time.Duration

	// stopRun ends a call of Run, with the error that it returns. It needs no mutex, because the
	// elector calls Get and Update on the goroutine of Run.
	stopRun context.CancelCauseFunc

	term    atomic.Pointer[term] // the latest, which may have ended; nil before the first
	leading atomic.Bool          // from a successful update until the elector stops
	reads   atomic.Uint64        // calls of Get
}

var _ resourcelock.Interface = (*Lock)(nil)

// A term is one grant of the key.
type term struct {
	lease *coordinator.Lease
	// expiry releases the lease when its reservation ends. Without it, the Coordinator would renew
	// the lease of a stopped or stuck elector forever.
	expiry *time.Timer
}

func (t *term) held() bool { return t != nil && t.lease.Held() }

// New returns a Lock for key. Keep c open until the elector and its work have stopped.
//
// identity is 1 to 1,024 bytes, such as the name of the pod. It becomes the lease's metadata.
// Candidates with equal identities still exclude each other. leaseDuration is the LeaseDuration of
// the elector.
//
// An elector retries every error indefinitely. So New tries the key once, and returns
// [coordinator.ErrInvalid] or [coordinator.ErrPermissionDenied] if no election could succeed. It
// blocks like [coordinator.Coordinator.TryAcquire]. An outage is no error, because the cluster may
// need this process. A client then leaves the check to [Lock.Run]. If ctx ends first, New can
// return its error.
func New(ctx context.Context, c *coordinator.Coordinator, key, identity string, leaseDuration time.Duration) (*Lock, error) {
	if c == nil || identity == "" || leaseDuration <= 0 {
		return nil, fmt.Errorf("kubelock: %w: a coordinator, an identity and a positive LeaseDuration are required", coordinator.ErrInvalid)
	}
	l := &Lock{c: c, key: strings.Clone(key), identity: strings.Clone(identity), leaseDuration: leaseDuration, stopRun: func(error) {}}
	lease, err := l.acquire(ctx, leaseDuration)
	switch {
	case err == nil:
		_ = lease.Release(ctx) // an unconfirmed release continues in the background
	case errors.Is(err, coordinator.ErrLocked), errors.Is(err, coordinator.ErrUnavailable), errors.Is(err, coordinator.ErrLimitExceeded):
	default:
		return nil, err
	}
	return l, nil
}

// reservationFor returns how long an update reserves the key. An elector's record has only
// LeaseDuration, rounded down. NewLeaderElector checks that RetryPeriod and RenewDeadline are each
// shorter than LeaseDuration.
func reservationFor(leaseDuration time.Duration) time.Duration {
	return 2 * (leaseDuration.Truncate(time.Second) + time.Second)
}

// stopIfPermanent ends any call of Run if a retry cannot overcome err. The elector would log it and
// retry indefinitely.
func (l *Lock) stopIfPermanent(err error) {
	if errors.Is(err, coordinator.ErrInvalid) || errors.Is(err, coordinator.ErrPermissionDenied) || errors.Is(err, coordinator.ErrClosed) {
		l.stopRun(err)
	}
}

// acquire tries the key, with a TTL that covers the reservation.
func (l *Lock) acquire(ctx context.Context, leaseDuration time.Duration) (*coordinator.Lease, error) {
	reservation := reservationFor(leaseDuration)
	ttl := reservation + reservation/4 // a renewal provides 0.9 × TTL, minus the time that it takes
	lease, err := l.c.TryAcquire(ctx, l.key, coordinator.WithTTL(ttl), coordinator.WithMetadata(l.identity))
	if errors.Is(err, coordinator.ErrInvalid) || errors.Is(err, coordinator.ErrPermissionDenied) {
		err = fmt.Errorf("kubelock: %w; a LeaseDuration of %v needs a TTL of %v, so if that is too long, "+
			"lower LeaseDuration (to 23s for a limit of 1m) or raise the limit", err, leaseDuration, ttl)
	}
	l.stopIfPermanent(err)
	return lease, err
}

// Format implements [fmt.Formatter]. It prints only the key, whatever the verb, so that
// l can be printed while it is in use.
func (l *Lock) Format(f fmt.State, _ rune) { _, _ = fmt.Fprintf(f, "kubelock.Lock for %q", l.key) }

// Run is like [leaderelection.RunOrDie], but frees the key as soon as the work has stopped. It sets
// config.Lock, and config.LeaseDuration if that is zero. The context of OnStartedLeading is also
// canceled if the lease is lost. OnStartedLeading must block until its work has stopped: when it
// returns, the leadership ends. Until then Run keeps the key, however long that takes, unless the
// lease is lost or the process pauses; see Pauses in the package comment. Before it frees the key,
// it also waits for OnStoppedLeading to return.
//
// Run returns nil after ctx is done, or OnStartedLeading has returned by itself. It returns
// [coordinator.ErrLeaseLost] if the leadership was lost, and fails like [New] if config is invalid
// or no election can succeed, as after [coordinator.Coordinator.Close].
func (l *Lock) Run(ctx context.Context, config leaderelection.LeaderElectionConfig) error {
	config.Lock = l
	config.LeaseDuration = cmp.Or(config.LeaseDuration, l.leaseDuration)
	work := config.Callbacks.OnStartedLeading
	onStopped := config.Callbacks.OnStoppedLeading
	if work == nil || onStopped == nil || config.LeaseDuration != l.leaseDuration {
		return fmt.Errorf("kubelock: %w: OnStartedLeading and OnStoppedLeading are required, and LeaseDuration must be %v, as for New",
			coordinator.ErrInvalid, l.leaseDuration)
	}
	if err := checkOptions(config); err != nil {
		return err
	}
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	l.stopRun = stop
	// The elector calls OnStartedLeading on a new goroutine, which may start only after the elector
	// has stopped. So the work holds a semaphore, which Run takes and keeps before it frees the
	// key.
	working := make(chan struct{}, 1)
	config.Callbacks.OnStartedLeading = func(ctx context.Context) {
		select {
		case working <- struct{}{}:
			defer func() { <-working }()
		default:
			return
		}
		ctx, cancel := l.Lease().Bind(ctx)
		defer cancel()
		work(ctx)
		if ctx.Err() != nil {
			stop(errLeadershipLost)
		} else {
			stop(errWorkDone)
		}
	}
	config.Callbacks.OnStoppedLeading = func() {
		// The elector makes no more updates. If the work outlasted the last reservation, the timer
		// would release the key, and a second leader would start beside it. onStopped may wait for
		// that work, so stop the timer first.
		if t := l.term.Load(); t != nil {
			t.expiry.Stop()
		}
		onStopped()
	}
	elector, err := leaderelection.NewLeaderElector(config)
	if err != nil {
		return fmt.Errorf("kubelock: %w: %w", coordinator.ErrInvalid, err)
	}
	if config.WatchDog != nil {
		config.WatchDog.SetLeaderElection(elector)
	}
	elector.Run(running)
	stop(errLeadershipLost) // unless there is an earlier cause
	working <- struct{}{}

	releasing, cancel := context.WithTimeout(context.WithoutCancel(ctx), config.RetryPeriod)
	defer cancel()
	_ = l.Release(releasing) // a lost lease needs no release, and an unconfirmed one continues in the background
	cause := context.Cause(running)
	if ctx.Err() != nil || errors.Is(cause, errWorkDone) {
		return nil
	}
	if lease := l.Lease(); lease != nil && cause == errLeadershipLost && errors.Is(lease.Err(), coordinator.ErrLeaseLost) {
		return fmt.Errorf("kubelock: %w", lease.Err()) // which names the reason, such as a revocation
	}
	return cause
}

// checkOptions refuses the options with which Run would neither lead nor return.
//
// With Coordinated, the elector waits for the API server to assign the lock. With Recovery, the
// elector continues after an outage has stopped the work. It then renews the key, but does not
// start the work again.
func checkOptions(config leaderelection.LeaderElectionConfig) error {
	unsupported := func(name string) error {
		return fmt.Errorf("kubelock: %w: the option %s is not supported: leave it unset", coordinator.ErrInvalid, name)
	}
	switch {
	case config.Coordinated:
		return unsupported("Coordinated")
	case config.Recovery != nil:
		return unsupported("Recovery")
	}
	return nil
}

var (
	errWorkDone       = errors.New("kubelock: OnStartedLeading has returned")
	errLeadershipLost = fmt.Errorf("kubelock: %w: the elector could not renew its leadership", coordinator.ErrLeaseLost)
)

// Lease returns the latest lease, which may have ended, or nil if there has been none. It does not
// change while the elector leads. Use it to fence writes. Without [Lock.Run], call its Bind method
// to stop the work as soon as it is lost or revoked.
func (l *Lock) Lease() *coordinator.Lease {
	if t := l.term.Load(); t != nil {
		return t.lease
	}
	return nil
}

// Release frees the key for the next leader. Call it after the elector and its work have stopped.
// It blocks and fails like [coordinator.Lease.Release], and does nothing if there has been no
// lease. It returns [coordinator.ErrInvalid] if l is nil.
func (l *Lock) Release(ctx context.Context) error {
	if l == nil {
		return fmt.Errorf("kubelock: %w: lock is nil: first check the error of New", coordinator.ErrInvalid)
	}
	if lease := l.Lease(); lease != nil {
		return lease.Release(ctx)
	}
	return nil
}

// Get returns a record that names the key's holder, or nobody if it is free. Unless the elector
// leads, it blocks and fails like [coordinator.Coordinator.Inspect].
func (l *Lock) Get(ctx context.Context) (*resourcelock.LeaderElectionRecord, []byte, error) {
	holder, err := l.holder(ctx)
	if err != nil {
		return nil, nil, err
	}
	// An elector considers a record expired if its bytes stay the same for LeaseDurationSeconds.
	// Here the cluster decides on expiry, so the bytes differ each time.
	version := strconv.AppendUint(nil, l.reads.Add(1), 10)
	return &resourcelock.LeaderElectionRecord{HolderIdentity: holder, LeaseDurationSeconds: 1}, version, nil
}

// holder returns the identity for Get.
//
// It must not block while the elector leads. With ReleaseOnCancel, an elector that has failed to
// renew calls Get before it cancels its work. In a partition, a query would delay that beyond the
// reservation.
func (l *Lock) holder(ctx context.Context) (string, error) {
	switch {
	case l.term.Load().held():
		return l.identity, nil
	case l.leading.Load():
		return "", nil
	}
	info, err := l.c.Inspect(ctx, l.key)
	l.stopIfPermanent(err)
	if err != nil || info.Holder == nil {
		return "", err
	}
	name := info.Holder.Metadata
	if name == "" || name == l.identity { // the elector would consider the key free, or its own
		name += "#" + info.Holder.Token.String()
	}
	return name, nil
}

// Create is the same as Update.
func (l *Lock) Create(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	return l.Update(ctx, record)
}

// Update acquires the key if necessary, and extends its reservation. It blocks and fails like
// [coordinator.Coordinator.TryAcquire] and [coordinator.Lease.EnsureRemaining]. It ignores a record
// without a holder, which is the result of ReleaseOnCancel.
func (l *Lock) Update(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	if record.HolderIdentity == "" {
		return nil
	}
	leaseDuration := time.Duration(record.LeaseDurationSeconds) * time.Second
	reservation := reservationFor(leaseDuration)

	// A leader never replaces its lease. Suppose that A pauses, and B leads and resigns. If A then
	// acquired the key again, its work would continue with an old token, unaware of B's changes.
	t := l.term.Load()
	if !t.held() && !l.leading.Load() {
		lease, err := l.acquire(ctx, leaseDuration)
		if err != nil {
			return err
		}
		t = &term{lease: lease, expiry: time.AfterFunc(reservation, func() { _ = lease.ReleaseAsync() })}
		l.term.Store(t)
	}
	// A revoked lease must not be released here: the elector leads until its RenewDeadline.
	if err := t.lease.EnsureRemaining(ctx, reservation); err != nil {
		return err
	}
	if !t.expiry.Stop() {
		return fmt.Errorf("kubelock: %w: no update for %v", coordinator.ErrReleased, reservation)
	}
	t.expiry.Reset(reservation)
	l.leading.Store(true)
	return nil
}

// RecordEvent notes when the elector stops leading, so that it can run again. It creates no
// Kubernetes event.
func (l *Lock) RecordEvent(event string) {
	if event == "stopped leading" {
		l.leading.Store(false)
	}
}

// Identity returns the identity that was passed to New.
func (l *Lock) Identity() string { return l.identity }

// Describe returns the key.
func (l *Lock) Describe() string { return l.key }
