package token

import (
	"errors"
	"fmt"
	"time"
)

// Token is a fencing token. Zero means "no token". Tokens of the same lock key
// are ordered by <; tokens of different keys are not comparable.
type Token uint64

// Max is the highest token, 2^53-1. A float64 holds every token exactly, so JavaScript and Lua
// compare them correctly. A counter that grows by a million per second reaches Max after 285 years.
const Max Token = 1<<53 - 1

// origin is the time at which a counter that follows the clock is zero. It must never change.
var origin = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// At returns approximately the token that a cluster issues at time t: the number of microseconds
// since 2026 UTC, or zero for an earlier time. Guards use it to choose the fences that they prune.
// It depends on the members' clocks, so never use it as a token, or to decide that one is stale.
func At(t time.Time) Token {
	return Token(max(0, t.Sub(origin).Microseconds()))
}

// IsZero reports whether t is the zero token.
func (t Token) IsZero() bool { return t == 0 }

// Valid reports whether t could have been issued: it is from 1 to [Max].
func (t Token) Valid() bool { return t.check() == nil }

func (t Token) check() error {
	if t == 0 {
		return fmt.Errorf("%w: zero token", ErrInvalid)
	}
	return t.checkOrZero()
}

// checkOrZero is like check but allows zero, which is a legal stored value.
func (t Token) checkOrZero() error {
	if t > Max {
		return fmt.Errorf("%w: %s needs more than 53 bits", ErrInvalid, t)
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
	// ErrIdempotencyKeyReused reports that an idempotency key already belongs to another operation:
	// one with other exclusive lock keys, or with another [Fingerprint]. The write was not applied,
	// and a retry fails in the same way. Package objectfence cannot detect either case.
	ErrIdempotencyKeyReused = errors.New("token: idempotency key reused")
	// ErrExhausted reports that a counter would overflow.
	ErrExhausted = errors.New("token: exhausted")
)

// StaleError reports that a guard rejected a token. The write was not applied.
type StaleError struct {
	Resource string
	Given    Token // the rejected token
	Highest  Token // the resource's fence
	// Pruned reports that the resource has no fence of its own, and that Highest is the guard's
	// floor: the highest of the pruned fences that may have been the resource's.
	Pruned bool
}

// Error implements the error interface.
func (e *StaleError) Error() string {
	if e.Pruned {
		return fmt.Sprintf("%v: resource %s rejected token %s: fences up to %s have been pruned "+
			"(if the lease is still held, acquire it again; see docs/guides/fencing.md#pruning-fences)",
			ErrStale, clip(e.Resource), e.Given, e.Highest)
	}
	// A guard cannot tell an old lease from a mistake, so the advice is conditional. A new
	// token overcomes a single write from another cluster, because tokens follow the clock.
	//
	// The usual mistake is to lock a key for each customer, and to use one resource name for all.
	// Raising the tokens hides that only until the next write, and cannot be undone, so the text
	// does not suggest it.
	return fmt.Sprintf("%v: resource %s rejected token %s: highest accepted is %s "+
		"(if the lease is still held, acquire it again; if this repeats, "+
		"check that only one lock key protects the resource, exclusively; see docs/guides/fencing.md)",
		ErrStale, clip(e.Resource), e.Given, e.Highest)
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
