package coordinator

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// A Handle is the right to extend or release a detached lock; see [Lease.Detach]. It encodes the
// token, the key and a secret, in about 40 characters plus 4 for every 3 bytes of the key. It needs
// no escaping in URLs or shells. Convert it to and from a string to store or send it, and protect
// it like a password.
type Handle string

var handleEncoding = base64.RawURLEncoding.Strict()

// NewHandle returns the handle of the lock that was detached with [WithSecret].
// [Coordinator.Inspect] shows the token. The handle does not contain secret, and is of no use for
// another lock with the same one.
func NewHandle(key string, t token.Token, secret string) Handle {
	public := t.String() + "." + handleEncoding.EncodeToString([]byte(key)) + "."
	mac := hmac.New(sha256.New, []byte(public))
	mac.Write([]byte(secret))
	derived := protocol.HandleSecret(mac.Sum(nil))
	return Handle(public + handleEncoding.EncodeToString(derived[:]))
}

// decode returns a change that has the key, token and secret of h. It is zero if h is malformed.
func (h Handle) decode() protocol.DetachedChange {
	tokenText, rest, _ := strings.Cut(string(h), ".")
	keyText, secretText, _ := strings.Cut(rest, ".")
	t, tokenErr := token.Parse(tokenText)
	key, keyErr := handleEncoding.DecodeString(keyText)
	secret, secretErr := handleEncoding.DecodeString(secretText)
	validLengths := len(key) > 0 && len(key) <= statemachine.MaxKeyBytes && len(secret) == len(protocol.HandleSecret{})
	if cmp.Or(tokenErr, keyErr, secretErr) != nil || !validLengths {
		return protocol.DetachedChange{}
	}
	return protocol.DetachedChange{Key: string(key), Token: t, Secret: protocol.HandleSecret(secret)}
}

// Key returns the locked key, or "" if h is malformed.
func (h Handle) Key() string { return h.decode().Key }

// Token returns the fencing token, or zero if h is malformed. Anyone can write a handle with any
// key and token. If h comes from outside, check its Key and call [Coordinator.ExtendDetached]
// before you pass the token to a guard.
func (h Handle) Token() token.Token { return h.decode().Token }

// LogValue implements [slog.LogValuer]. It omits the secret.
func (h Handle) LogValue() slog.Value {
	return slog.GroupValue(slog.String("key", h.Key()), slog.Any("token", h.Token()))
}

// A DetachOption configures [Lease.Detach].
type DetachOption func(*detachOptions)

type detachOptions struct{ secret string }

// WithSecret derives the handle from secret, which must not be empty, instead of from a random
// value. Any process that knows the secret can then compute the handle with [NewHandle]. Use it if
// a protocol has its own ID for the owner of a lock, and no room for a handle. If others can guess
// the ID, or read it in the metadata, they can release the lock too.
func WithSecret(secret string) DetachOption {
	secret = strings.Clone(secret)
	return func(o *detachOptions) { o.secret = secret }
}

// Detach turns the lease into a lock that needs no process, and returns its handle. The key stays
// locked, with the same token and mode, for at least d from the call. Any process that has the
// handle and may lock the key can call [Coordinator.ExtendDetached] and
// [Coordinator.ReleaseDetached].
//
// The lease itself ends with [ErrReleased], so a later Release, as at the end of Do, has no effect.
// Its contexts are canceled, including the one that Do passes to its function: use another to store
// the handle. Nothing renews a detached lock, and nothing reports its end.
//
// d must be positive and at most 24 hours. Clock drift, restarts, recoveries, policies and quotas
// affect it as they do [WithMinHold]. A lock-delay starts when the detached lock expires. A lease
// that uses WithMaxHold cannot be detached, and neither can a nil one.
//
// Detach blocks for two commits. In an outage it waits until ctx is done or the lease ends. The
// error wraps the context's error, [ErrInvalid], [ErrPermissionDenied], [ErrLimitExceeded],
// [ErrUnavailable], [ErrClosed], [ErrLeaseLost] or [ErrReleased]. After an error, a lease that has
// not ended is still held: call Detach again, or Release. If the outcome is [OutcomeUnknown], the
// lease may become a detached lock nevertheless: if it is lost before that release commits, or is
// released after a panic in Do or [Lease.MarkInterrupted]. With that outcome, Detach returns the
// handle with the error. To release that lock, call ReleaseDetached once the lease is released, and
// again after [ErrUnavailable].
func (l *Lease) Detach(ctx context.Context, d time.Duration, opts ...DetachOption) (Handle, error) {
	const op = "Detach"
	if l == nil {
		return "", nilReceiverError(op, "lease")
	}
	s := l.s
	part := s.parts[0] // parts no longer changes once a caller has the lease
	o := detachOptions{secret: s.c.defaultSecret}
	var p problems
	applyOptions(&o, &p, opts)
	p.checkDetachDuration(d)
	if o.secret == "" {
		p.addf("secret is empty")
	}
	if part.maxHoldEnd != 0 {
		p.addf("a lease that uses WithMaxHold cannot be detached: acquire the key without that option")
	}
	if err := p.err(op, l.Key()); err != nil {
		return "", err
	}
	// Queue PrepareDetach before checking the lease. Otherwise another goroutine could release the
	// lease between the two, and the session could hand off the key while this call has the group
	// mark the lease.
	part.group.inputs.Put(func(sess *session.Session, _ clock.Instant) { sess.PrepareDetach(part.ref) })
	if err := s.checkCall(ctx, op); err != nil {
		return "", err
	}

	handle := NewHandle(l.Key(), part.token, o.secret)
	change := handle.decode()
	change.Op = protocol.DetachedCreate
	change.Duration = d
	change.Lease = part.id
	change.Owner = part.group.route.Owner()
	bound, cancel := s.bind(ctx)
	defer cancel()
	ctx, stop := s.withoutLease(ctx)
	defer stop()
	err := s.view.admin(bound, op, truncate(l.Key()), protocol.AdminRequest{Detached: &change})
	var failure *Error
	switch {
	case err == nil:
		err = s.endMarked()
	case errors.Is(err, ErrNotFound): // the lease has ended or was revoked, perhaps after it was marked
		err = cmp.Or(s.err(), ErrLeaseLost)
	case errors.As(err, &failure) && failure.Outcome == OutcomeNotApplied:
		return "", err
	case s.err() != nil: // the end of the lease canceled bound, and a retry cannot succeed
		err = s.err()
	default:
		return handle, err
	}
	if errors.Is(err, ErrReleased) {
		// A concurrent Detach may have succeeded. With the handle, this caller would release that
		// lock.
		handle = ""
	}
	if err != nil {
		return handle, s.error(op, OutcomeUnknown, err)
	}
	runtime.KeepAlive(l) // until the release has stopped the leak check
	// The handle works only once the group has ended the lease, so wait for that. A failed wait is
	// no error: if the release never commits, the marked lease expires, which also leaves a
	// detached lock.
	_ = s.waitFinished(ctx, s.ttl)
	return handle, nil
}

// endMarked ends a lease that the group has marked with statemachine.Detach. It returns nil if the
// lease is certain to leave a detached lock.
func (s *leaseState) endMarked() error {
	part := s.parts[0]
	wasHeld := make(chan bool, 1)
	s.mu.Lock()
	now := s.c.now()
	err := s.errLocked(now)
	if err == nil {
		s.markReleasingLocked()
		s.endLocked(ErrReleased, LossUnknown, now)
		part.group.inputs.Put(func(sess *session.Session, now clock.Instant) { wasHeld <- sess.Detach(part.ref, now) })
		s.maybeFinishLocked()
	}
	s.mu.Unlock()
	if err != nil {
		return err
	}
	// The process may pause here, and the session then loses the lease before it handles the input.
	// The group goroutine never blocks, so this wait is short.
	select {
	case held := <-wasHeld:
		if held {
			return nil
		}
	case <-part.group.stopped:
	}
	return ErrLeaseLost
}

func (p *problems) checkDetachDuration(d time.Duration) {
	if !statemachine.ValidDetachDuration(d) {
		p.addf("duration is %v: must be positive and at most %v", d, statemachine.MaxMinHold)
	}
}

// ExtendDetached makes the lock of h last for at least d from the call. It never shortens the lock,
// so it is safe to repeat, and success shows that the lock is still held. d has the limits of
// [Lease.Detach].
//
// It blocks for one commit and two reads, and times out like Inspect. A client has at most 64
// changes of detached locks in progress on each member, and further ones wait within that timeout.
// The error wraps the context's error or one of the following:
//   - [ErrNotFound]: the lock has expired, or was released or revoked. Stop the work that it
//     protected.
//   - [ErrPermissionDenied]: the secret is wrong, or the client's policy does not allow the key or
//     d.
//   - [ErrUnavailable]: try again, and meanwhile rely only on the earlier deadline.
//   - [ErrInvalid]: h is malformed, or d is out of range.
//   - [ErrClosed].
func (c *Coordinator) ExtendDetached(ctx context.Context, h Handle, d time.Duration) error {
	var p problems
	p.checkDetachDuration(d)
	change := h.decode()
	change.Op = protocol.DetachedExtend
	change.Duration = d
	return c.changeDetached(ctx, "ExtendDetached", change, p)
}

// ReleaseDetached releases the lock of h. It never affects a later holder of the key. Any minimum
// hold still applies.
//
// It blocks and fails like [Coordinator.ExtendDetached], so a second release returns [ErrNotFound].
// It returns nil if the lock ends for another reason during the call. A failed release is not
// retried. But if its outcome is [OutcomeUnknown], it may still take effect, even after a later
// extension has succeeded: do not rely on the lock again.
func (c *Coordinator) ReleaseDetached(ctx context.Context, h Handle) error {
	change := h.decode()
	change.Op = protocol.DetachedRelease
	return c.changeDetached(ctx, "ReleaseDetached", change, nil)
}

// changeDetached extends or releases a lock. p holds any problems with arguments other than the
// handle.
func (c *Coordinator) changeDetached(ctx context.Context, op string, change protocol.DetachedChange, p problems) error {
	if change.Token == 0 {
		p.addf("handle is malformed: pass the whole string that Detach returned")
		return p.err(op)
	}
	if err := checkQuery(ctx, op, change.Key, p); err != nil {
		return err
	}
	// See protocol.DetachedChange.Outcome for why the lock is read first.
	g, result, err := c.readKey(ctx, protocol.Query{Linearizable: true, Token: &protocol.TokenQuery{Key: change.Key, Token: change.Token}})
	switch {
	case err != nil:
	case result.Found && !result.Delayed:
		err = fmt.Errorf("%w: the lease with token %v is not detached yet: try again once Detach has committed", ErrUnavailable, change.Token)
	case !result.Detached:
		err = change.Refused(statemachine.RefusedAbsent)
	}
	if err != nil {
		return &Error{op, truncate(change.Key), OutcomeNotApplied, err}
	}
	ctx, timer := c.startResponseTimer(ctx, g)
	defer timer.stop()
	return g.view.admin(ctx, op, truncate(change.Key), protocol.AdminRequest{Detached: &change})
}
