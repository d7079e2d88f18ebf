package token

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"unicode/utf8"
)

const (
	// MaxResourceBytes is the maximum length of a resource name.
	MaxResourceBytes = 512
	// MaxIdempotencyKeyBytes is the maximum length of an idempotency key.
	MaxIdempotencyKeyBytes = 255
)

// IdempotencyKey identifies one operation on a resource across retries and lock
// holders. Derive it from the work, as in "invoices-2026-11", so that the next
// holder uses the same key. If two different operations share a key, the guard
// does not apply the second. Package sqlfence returns [ErrIdempotencyKeyReused] if their exclusive
// lock keys or their fingerprints differ. In all other cases, the second is taken for a retry.
type IdempotencyKey string

// Fingerprint is the SHA-256 hash of the request that a write carries out. It lets a guard tell a
// retry from another request with the same idempotency key. The zero value means "no fingerprint".
// See [WithFingerprint].
type Fingerprint [sha256.Size]byte

// IsZero reports whether f is the zero fingerprint.
func (f Fingerprint) IsZero() bool { return f == Fingerprint{} }

// Write is a bare token and the resource that it protects. It implements [Lease] for a caller that
// has no lease, such as a server that has received a token, or the owner of a detached lock.
//
// If you have the lease, pass that to the guard instead. A guard cannot tell whether a Write names
// the right resource, or whether its token is that of an exclusive lock.
type Write struct {
	// Resource names the protected data: 1 to MaxResourceBytes bytes of UTF-8
	// without zero bytes. Use the lease's key. A name that several keys share, such as
	// that of a table, makes their holders reject each other.
	Resource string
	// Token is the fencing token of the writer's lease.
	Token Token
	// IdempotencyKey, if set, deduplicates retries. It is at most
	// MaxIdempotencyKeyBytes bytes of UTF-8 without zero bytes.
	IdempotencyKey IdempotencyKey
	// Fingerprint, if set, identifies the request. It requires an IdempotencyKey.
	Fingerprint Fingerprint
}

// Validate returns an error wrapping [ErrInvalid] if a field of w is invalid.
func (w Write) Validate() error {
	if w.Resource == "" {
		return fmt.Errorf("%w: empty resource name", ErrInvalid)
	}
	if err := checkName("resource name", w.Resource, MaxResourceBytes); err != nil {
		return err
	}
	if err := w.Token.check(); err != nil {
		return fmt.Errorf("%w (for resource %s)", err, clip(w.Resource))
	}
	if w.IdempotencyKey == "" && !w.Fingerprint.IsZero() {
		return fmt.Errorf("%w: a fingerprint needs an idempotency key: add one with token.WithIdempotencyKey", ErrInvalid)
	}
	return checkName("idempotency key", string(w.IdempotencyKey), MaxIdempotencyKeyBytes)
}

// CheckFence returns a [*StaleError] if w.Token is below highest, the resource's
// fence. It is a building block for guards: the caller must read the fence, raise
// it and write in one atomic step.
func (w Write) CheckFence(highest Token) error {
	if w.Token < highest {
		return &StaleError{Resource: strings.Clone(w.Resource), Given: w.Token, Highest: highest}
	}
	return nil
}

// checkName rejects names that not every store can represent. PostgreSQL text,
// for example, cannot hold zero bytes or invalid UTF-8.
func checkName(field, name string, maxBytes int) error {
	switch {
	case len(name) > maxBytes:
		return fmt.Errorf("%w: %s %s is longer than %d bytes", ErrInvalid, field, clip(name), maxBytes)
	case !utf8.ValidString(name):
		return fmt.Errorf("%w: %s %s is not UTF-8", ErrInvalid, field, clip(name))
	case strings.IndexByte(name, 0) >= 0:
		return fmt.Errorf("%w: %s %s has a zero byte", ErrInvalid, field, clip(name))
	}
	return nil
}

// Receipt is the result of an applied write. A retry with the same idempotency
// key returns the original Token and Value.
type Receipt struct {
	// Token is the token with which the write was applied.
	Token Token
	// Value is the result of the write function.
	Value []byte
	// Replayed reports that an earlier attempt applied the write and this attempt
	// did not.
	Replayed bool
}
