package token

import (
	"errors"
	"fmt"
)

// Token is a fencing token. Zero means "no token". Tokens of the same lock key
// are ordered by <; tokens of different keys are not comparable.
type Token uint64

// The bit layout is part of every stored format and must not change.
const (
	counterBits = 53
	epochBits   = 10
)

const (
	// MaxEpoch is the highest epoch, 1023.
	MaxEpoch uint64 = 1<<epochBits - 1
	// MaxCounter is the highest counter, 2^53-1. A counter that grows by a million per
	// second reaches it after 285 years.
	MaxCounter uint64 = 1<<counterBits - 1
)

// maxValue is the highest valid token.
const maxValue = MaxEpoch<<counterBits | MaxCounter

// New returns the token with the given epoch and counter. It returns [ErrInvalid]
// if counter is zero. If epoch exceeds [MaxEpoch] or counter exceeds
// [MaxCounter], the error matches both ErrInvalid and [ErrExhausted].
func New(epoch, counter uint64) (Token, error) {
	switch {
	case epoch > MaxEpoch:
		return 0, fmt.Errorf("%w: epoch %d is above %d: %w", ErrInvalid, epoch, MaxEpoch, ErrExhausted)
	case counter > MaxCounter:
		return 0, fmt.Errorf("%w: counter %d is above %d: %w", ErrInvalid, counter, MaxCounter, ErrExhausted)
	case counter == 0:
		return 0, fmt.Errorf("%w: counter is zero", ErrInvalid)
	}
	return Token(epoch<<counterBits | counter), nil
}

// Epoch returns the epoch of t, from 0 to [MaxEpoch].
func (t Token) Epoch() uint64 { return uint64(t) >> counterBits & MaxEpoch }

// Counter returns the counter of t, from 0 to [MaxCounter].
func (t Token) Counter() uint64 { return uint64(t) & MaxCounter }

// IsZero reports whether t is the zero token.
func (t Token) IsZero() bool { return t == 0 }

// Valid reports whether t could have been issued: bit 63 is clear and the counter
// is nonzero.
func (t Token) Valid() bool { return t.check() == nil }

// Next returns the next token in the same epoch, or [ErrInvalid] if t is invalid.
// At [MaxCounter] it returns [ErrExhausted] instead of carrying into the epoch,
// which only a recovery raises.
func (t Token) Next() (Token, error) {
	if err := t.check(); err != nil {
		return 0, err
	}
	if t.Counter() == MaxCounter {
		return 0, fmt.Errorf("%w: token %s has the last counter of epoch %d", ErrExhausted, t, t.Epoch())
	}
	return t + 1, nil
}

func (t Token) check() error {
	if t == 0 {
		return fmt.Errorf("%w: zero token", ErrInvalid)
	}
	return t.checkOrZero()
}

// checkOrZero is like check but allows zero, which is a legal stored value.
func (t Token) checkOrZero() error {
	switch {
	case uint64(t) > maxValue:
		return fmt.Errorf("%w: %s needs more than 63 bits", ErrInvalid, t)
	case t != 0 && t.Counter() == 0:
		return fmt.Errorf("%w: %s has counter 0", ErrInvalid, t)
	}
	return nil
}

var (
	// ErrInvalid reports a malformed token or another invalid argument.
	ErrInvalid = errors.New("token: invalid")
	// ErrStale reports that a guard rejected an outdated token. Every [StaleError]
	// wraps it.
	ErrStale = errors.New("token: stale")
	// ErrUnknownOutcome reports that a write may or may not have been applied.
	// Retrying with the same idempotency key is safe. Without a key, inspect the
	// resource before retrying.
	ErrUnknownOutcome = errors.New("token: outcome unknown")
	// ErrExhausted reports that a counter or epoch would overflow.
	ErrExhausted = errors.New("token: exhausted")
)

// StaleError reports that a guard rejected a token. The write was not applied.
type StaleError struct {
	Resource string
	Given    Token // the rejected token
	// Highest is the resource's fence. It equals Given only if a strict check, such
	// as [Write.CheckFenceStrict], rejected the second use of a token.
	Highest Token
}

// Error implements the error interface.
func (e *StaleError) Error() string {
	if e.Given == e.Highest {
		return fmt.Sprintf("%v: resource %s rejected token %s: already used", ErrStale, clip(e.Resource), e.Given)
	}
	text := fmt.Sprintf("%v: resource %s rejected token %s: highest accepted is %s",
		ErrStale, clip(e.Resource), e.Given, e.Highest)
	if e.Given.Epoch() == e.Highest.Epoch() {
		return text
	}
	// A guard cannot tell a lease from before a recovery from one of a cluster that was rebuilt
	// from empty directories, and so has returned to epoch 0.
	return fmt.Sprintf("%s (epoch %d is older than %d: the lease predates a recovery; "+
		"if new leases are rejected too, the cluster was rebuilt and needs `palisadectl recover --epoch %d`, "+
		"or no cluster had that epoch and the fence must be reset)",
		text, e.Given.Epoch(), e.Highest.Epoch(), e.Highest.Epoch()+1)
}

// Unwrap returns [ErrStale].
func (e *StaleError) Unwrap() error { return ErrStale }

// clip quotes and truncates untrusted input for an error message.
func clip(s string) string {
	const maxBytes = 64
	if len(s) > maxBytes {
		return fmt.Sprintf("%q... (%d bytes)", s[:maxBytes], len(s))
	}
	return fmt.Sprintf("%q", s)
}
