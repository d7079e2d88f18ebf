package coordinator

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// State is the state of a lease, or of a request that has no lease yet.
type State uint8

// The states. See [StateEvent] for the transitions between them.
const (
	StateLost      State = iota // ended without being released
	StateActive                 // held
	StateAtRisk                 // held, but the last renewal attempt failed
	StateReleasing              // released, but not yet confirmed by the group
	StateReleased               // released and confirmed

	// The remaining states appear only in events.

	StateRequested // submitted; the group has not responded
	StateQueued    // waiting for a key
	StateFailed    // ended without a lease
)

func (s State) String() string {
	return enumName(s, "lost", "active", "at_risk", "releasing", "released", "requested", "queued", "failed")
}

// A Lease is a lock on one key. The Coordinator renews it in the
// background until it is released or lost.
//
// A process can pause between checking a lease and acting on it, so a lease alone
// cannot protect a resource. The resource must also check [Lease.Token].
//
// Always release a lease. Garbage collection never does so: an unreachable Lease
// stays locked until its max hold elapses or the Coordinator closes. Such a leak
// is logged as a warning unless the request has an ID.
//
// A Lease is safe for concurrent use. Only Release, Detach and EnsureRemaining block.
type Lease struct {
	s *leaseState
}

func newLease(s *leaseState, err error) (*Lease, error) {
	if err != nil {
		return nil, err
	}
	l := new(Lease)
	l.init(s)
	return l, nil
}

func (l *Lease) init(s *leaseState) {
	l.s = s
	// With a request ID, another Lease may share s, so an unreachable Lease does not
	// imply a leak.
	if s.c.events.logs != nil && !s.hasID {
		s.startLeakCheck(l)
	}
}

// Key returns the locked key.
func (l *Lease) Key() string { return l.s.keys[0] }

// Token returns the fencing token, which is greater than the token of every
// earlier lease on the key. It does not change when the lease is renewed or ends.
// Only the token of an exclusive lease can fence writes.
func (l *Lease) Token() token.Token {
	tok, _ := l.s.token(l.Key())
	return tok
}

// Writes returns the key and the token, as one [token.Write], or [token.ErrInvalid] if the lease is
// shared or of a semaphore. It implements [token.Lease], so that a guard can take the lease itself.
func (l *Lease) Writes() ([]token.Write, error) {
	if l == nil {
		return nil, errNilLease
	}
	var writes []token.Write
	for _, key := range l.s.keys {
		if l.s.modes.access(key).Mode == ModeExclusive {
			tok, _ := l.s.token(key)
			writes = append(writes, token.Write{Resource: key, Token: tok})
		}
	}
	if len(writes) == 0 {
		return nil, fmt.Errorf("%w: the lease on %q has the mode %v, so it cannot fence a write: lock the key exclusively, or use the guard's Read",
			token.ErrInvalid, formatKeys(l.s.keys), l.s.modes.access(l.Key()).Mode)
	}
	return writes, nil
}

// Reads is like [Lease.Writes], but succeeds in every mode. Guards use it to check a read.
func (l *Lease) Reads() ([]token.Write, error) {
	if l == nil {
		return nil, errNilLease
	}
	var reads []token.Write
	for _, key := range l.s.keys {
		tok, _ := l.s.token(key)
		reads = append(reads, token.Write{Resource: key, Token: tok})
	}
	return reads, nil
}

var errNilLease = fmt.Errorf("%w: lease is nil", token.ErrInvalid)

// Context returns a context that is canceled when the lease ends, with
// [Lease.Err] as its cause. It has the values of the context passed to Acquire,
// but not its deadline or cancellation. The context of a nil lease is already canceled, with
// [ErrInvalid] as its cause.
func (l *Lease) Context() context.Context {
	if l == nil { // as in a deferred lease.Release(lease.Context()) after a failed Acquire
		ctx, cancel := context.WithCancelCause(context.Background())
		cancel(nilReceiverError("Context", "lease"))
		return ctx
	}
	return l.s.context()
}

// Bind returns a copy of parent that is also canceled when the lease ends. Call
// the returned function to free the context's resources; it does not release the
// lease.
func (l *Lease) Bind(parent context.Context) (context.Context, context.CancelFunc) {
	return l.s.bind(parent)
}

// Done returns a channel that is closed when the lease is released or lost. After
// a process pause the channel may close slightly late; Held and Err have no such
// delay.
func (l *Lease) Done() <-chan struct{} { return l.s.doneChan() }

// AtRisk returns a channel that is closed when a renewal first fails or the lease
// ends. It stays closed if renewal recovers; State reports the current condition.
func (l *Lease) AtRisk() <-chan struct{} { return l.s.atRiskChan() }

// Contended returns a channel that is closed once another request is waiting for the key,
// including one that was already waiting at the grant. The holder can use it to release the
// lease early. The channel stays closed if that request is canceled. TryAcquire does not
// close it, and neither does the end of the lease.
func (l *Lease) Contended() <-chan struct{} { return l.s.contendedChan() }

// Err returns nil while the lease is held. Afterwards it returns [ErrReleased] or
// an error that wraps [ErrLeaseLost].
func (l *Lease) Err() error { return l.s.err() }

// Held reports whether the lease is still valid. It reads the clock on every call
// and does not depend on timers or the network. Once false, it stays false.
func (l *Lease) Held() bool { return l.Err() == nil }

// State returns the lease's current state.
func (l *Lease) State() State { return l.s.currentState() }

// Remaining returns how long the lease stays valid without another renewal, from
// 0 to 0.9 × TTL.
func (l *Lease) Remaining() time.Duration { return l.s.remaining() }

// EnsureRemaining returns nil if the lease is valid for at least d. If necessary, it
// first renews the lease once and blocks until that renewal commits. Call it before a
// step that cannot be interrupted.
//
// A renewal provides 0.9 × TTL minus the time that it took, so d must leave room for one
// commit. If the renewal is not enough, EnsureRemaining returns [ErrUnavailable] and the
// lease stays held. Calling it again can help if the delay was temporary, as in an election.
//
// It returns [ErrInvalid] if d is at least 0.9 × TTL or extends past the max hold.
// It returns [ErrLeaseLost] or [ErrReleased] if the lease has ended, and
// the context's error if ctx is done before a renewal commits.
func (l *Lease) EnsureRemaining(ctx context.Context, d time.Duration) error {
	return l.s.ensureRemaining(ctx, d)
}

// Release ends the lease immediately and then waits for the group to commit the
// release. It may be called more than once and never affects a later lease on the
// key. If the lease was already lost, Release returns [ErrLeaseLost] without waiting. Call
// it anyway, because it frees the key of a revoked lease.
//
// Release returns the context's error if ctx is done before the commit, and
// [ErrUnavailable] if one TTL passes first. In both cases the release continues
// in the background. It returns [ErrClosed] if the coordinator stops before the commit,
// and [ErrInvalid] if l is nil, as it is after a failed Acquire.
//
// ctx may derive from [Lease.Context] or [Lease.Bind], although Release itself
// cancels those contexts. The wait is then limited by ctx's deadline and by the
// parent passed to Bind.
func (l *Lease) Release(ctx context.Context) error {
	if l == nil {
		return nilReceiverError("Release", "lease")
	}
	defer runtime.KeepAlive(l) // until the release has stopped the leak check
	return l.s.release(ctx)
}

// MarkInterrupted makes a later Release apply the lease's lock-delay, as a panic in Do does. Call
// it if the work was aborted, so that its requests may still be on their way; see [WithLockDelay].
// After Release it has no effect.
func (l *Lease) MarkInterrupted() { l.s.markInterrupted() }

// ReleaseAsync is like Release but does not wait for the commit.
//
// Later requests from this process are ordered after the release. Other processes
// may briefly still see the key as locked, so use Release before signaling another
// process that the key is free.
func (l *Lease) ReleaseAsync() error {
	if l == nil {
		return nilReceiverError("ReleaseAsync", "lease")
	}
	defer runtime.KeepAlive(l) // until the release has stopped the leak check
	return l.s.releaseAsync("ReleaseAsync")
}

// A LeaseSet is a lock on several keys. Its methods behave like those
// of [Lease].
//
// If any key is lost, the whole set is lost. Keys in other groups stay locked so
// that the holder can stop safely, so always call Release, even after a loss.
type LeaseSet struct{ l Lease }

func newLeaseSet(s *leaseState, err error) (*LeaseSet, error) {
	if err != nil {
		return nil, err
	}
	set := new(LeaseSet)
	set.l.init(s)
	return set, nil
}

// lease returns the Lease that implements s, or nil if s is nil.
func (s *LeaseSet) lease() *Lease {
	if s == nil {
		return nil
	}
	return &s.l
}

// Keys returns the locked keys, sorted and without duplicates.
func (s *LeaseSet) Keys() []string { return slices.Clone(s.l.s.keys) }

// Token returns the fencing token for key and reports whether key is in the set.
// Each group has its own token counter, so give each resource the token of the key
// that protects it. A guard that gets only a token cannot refuse a set with a shared key, so choose
// as [LeaseSet.IgnoreSharedKeys] describes.
func (s *LeaseSet) Token(key string) (token.Token, bool) { return s.l.s.token(key) }

// Writes is like [Lease.Writes] for each key. It returns [token.ErrInvalid] if any key is shared,
// so guards refuse to write or Accept under such a set. See [LeaseSet.IgnoreSharedKeys].
func (s *LeaseSet) Writes() ([]token.Write, error) {
	writes, err := s.lease().Writes()
	if err != nil {
		return nil, err
	}
	for _, key := range s.l.s.keys {
		if s.l.s.modes.access(key).Mode == ModeShared {
			return nil, fmt.Errorf("%w: the set's key %q is shared, so its data can change before this write commits: "+
				"if the write is still correct after the data of any shared key has changed, pass set.IgnoreSharedKeys(); "+
				"otherwise lock the keys exclusively, and fence them all with one guard before you read; "+
				"for objects and HTTP, that needs one resource under one key",
				token.ErrInvalid, truncate(key))
		}
	}
	return writes, nil
}

// IgnoreSharedKeys returns a lease under which a guard writes, and fences only the exclusive keys
// of s. The set must have one. No lock changes, and a guard's Read does not ignore the shared keys.
//
// Use it only if the write is still correct after the data of the shared keys has changed, as for a
// copy that is allowed to be outdated. Read raises no fence, so call the guard's Accept before you
// read the data of an exclusive key. Other writes can go wrong:
//
//  1. A backup holds a repository shared and a snapshot exclusively. It pauses, and loses both.
//  2. A cleaner locks the repository, and deletes a block. That raises only the repository's fence.
//  3. The backup resumes, and commits a snapshot that refers to the block.
//
// For such a write, lock both keys exclusively, and call the guard's Accept before you read. That
// helps only if one guard fences both at once, as those of sqlfence and package token do. For
// objects and HTTP, keep both in one resource, under one key.
func (s *LeaseSet) IgnoreSharedKeys() token.Lease { return sharedKeysIgnored{s} }

// sharedKeysIgnored differs from its set only in Writes, so it reads and prints as the set does.
type sharedKeysIgnored struct{ *LeaseSet }

func (s sharedKeysIgnored) Writes() ([]token.Write, error) { return s.lease().Writes() }

// Reads is like [Lease.Reads] for each key.
func (s *LeaseSet) Reads() ([]token.Write, error) { return s.lease().Reads() }

// Context returns a context that is canceled when the set is released or lost.
// See [Lease.Context].
func (s *LeaseSet) Context() context.Context { return s.lease().Context() }

// Bind returns a copy of parent that is also canceled when the set is released or
// lost. See [Lease.Bind].
func (s *LeaseSet) Bind(parent context.Context) (context.Context, context.CancelFunc) {
	return s.l.Bind(parent)
}

// Done returns a channel that is closed when the set is released or lost.
func (s *LeaseSet) Done() <-chan struct{} { return s.l.Done() }

// AtRisk returns a channel that is closed when a renewal first fails in any group,
// or when Done is closed.
func (s *LeaseSet) AtRisk() <-chan struct{} { return s.l.AtRisk() }

// Contended returns a channel that is closed once another request is waiting for any of the
// keys. See [Lease.Contended].
func (s *LeaseSet) Contended() <-chan struct{} { return s.l.Contended() }

// Err returns nil while all keys are held. See [Lease.Err].
func (s *LeaseSet) Err() error { return s.l.Err() }

// Held reports whether all keys are held. See [Lease.Held].
func (s *LeaseSet) Held() bool { return s.l.Held() }

// State returns the set's current state.
func (s *LeaseSet) State() State { return s.l.State() }

// Remaining returns the shortest remaining validity of any key.
func (s *LeaseSet) Remaining() time.Duration { return s.l.Remaining() }

// EnsureRemaining returns nil if every key is valid for at least d. See
// [Lease.EnsureRemaining].
func (s *LeaseSet) EnsureRemaining(ctx context.Context, d time.Duration) error {
	return s.l.EnsureRemaining(ctx, d)
}

// Release releases all keys; see [Lease.Release]. After a loss it releases the
// remaining keys in the background and returns [ErrLeaseLost].
func (s *LeaseSet) Release(ctx context.Context) error { return s.lease().Release(ctx) }

// MarkInterrupted is like [Lease.MarkInterrupted].
func (s *LeaseSet) MarkInterrupted() { s.l.MarkInterrupted() }

// ReleaseAsync is like Release but does not wait. See [Lease.ReleaseAsync].
func (s *LeaseSet) ReleaseAsync() error { return s.lease().ReleaseAsync() }
