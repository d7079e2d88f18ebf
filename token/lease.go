package token

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"slices"
	"strings"
)

// A Lease is a lock whose keys name the resources that it protects. Guards take one.
// *coordinator.Lease and *coordinator.LeaseSet implement it, and so does [Write].
type Lease interface {
	// Writes returns a Write for each key that fences a write, sorted by key. Its Resource is the
	// key. The error wraps [ErrInvalid] if the lease is shared or of a semaphore. A set counts as
	// shared if any of its keys is, unless the caller passes the result of its IgnoreSharedKeys.
	Writes() ([]Write, error)
	// Reads is like Writes for every key, in whatever mode it is locked.
	Reads() ([]Write, error)
}

// Writes implements [Lease]. It returns w alone.
func (w Write) Writes() ([]Write, error) { return []Write{w}, nil }

// Reads implements [Lease]. It returns w alone.
func (w Write) Reads() ([]Write, error) { return []Write{w}, nil }

// WithIdempotencyKey returns a Lease whose writes are those of lease, with key as their idempotency
// key. A guard applies at most one write with that key to each resource. A call that cannot
// deduplicate, such as a read, returns [ErrInvalid] for such a lease.
func WithIdempotencyKey(lease Lease, key IdempotencyKey) Lease {
	if lease == nil {
		return nil
	}
	key = IdempotencyKey(strings.Clone(string(key)))
	return idempotentLease{Lease: retained(lease), key: key}
}

type idempotentLease struct {
	Lease
	key IdempotencyKey
}

func (l idempotentLease) Writes() ([]Write, error) { return l.withKey(l.Lease.Writes) }
func (l idempotentLease) Reads() ([]Write, error)  { return l.withKey(l.Lease.Reads) }

// LogValue implements [slog.LogValuer]. A JSON handler would not call that of the embedded lease.
func (l idempotentLease) LogValue() slog.Value { return slog.AnyValue(l.Lease) }

func (l idempotentLease) withKey(list func() ([]Write, error)) ([]Write, error) {
	if l.key == "" {
		return nil, fmt.Errorf("%w: empty idempotency key", ErrInvalid)
	}
	writes, err := list()
	writes = slices.Clone(writes)
	for i := range writes {
		writes[i].IdempotencyKey = l.key
	}
	return writes, err
}

// WithFingerprint returns a Lease whose writes are those of lease, with the hash of request as
// their [Fingerprint]. A guard stores it with the receipt, and returns [ErrIdempotencyKeyReused]
// for a later write with the same idempotency key and another fingerprint. If either write has no
// fingerprint, the later one counts as a retry. Receipts belong to lock keys, so two writes that
// share no exclusive lock key are not compared.
//
// The request may have any length. It must hold what decides the effect of the write, such as the
// amount of a transfer, and nothing that differs between attempts, such as the time.
//
// The lease also needs an idempotency key, which [WithIdempotencyKey] may add before or after this
// call. A guard returns [ErrInvalid] if there is none, or if it cannot store fingerprints.
func WithFingerprint(lease Lease, request []byte) Lease {
	if lease == nil {
		return nil
	}
	return fingerprintedLease{Lease: retained(lease), fingerprint: sha256.Sum256(request)}
}

type fingerprintedLease struct {
	Lease
	fingerprint Fingerprint
}

func (l fingerprintedLease) Writes() ([]Write, error) { return l.withFingerprint(l.Lease.Writes) }
func (l fingerprintedLease) Reads() ([]Write, error)  { return l.withFingerprint(l.Lease.Reads) }

// LogValue is like that of idempotentLease.
func (l fingerprintedLease) LogValue() slog.Value { return slog.AnyValue(l.Lease) }

func (l fingerprintedLease) withFingerprint(list func() ([]Write, error)) ([]Write, error) {
	writes, err := list()
	writes = slices.Clone(writes)
	for i := range writes {
		writes[i].Fingerprint = l.fingerprint
	}
	return writes, err
}

// retained returns lease in a form that is safe to keep. Some HTTP frameworks reuse the memory of a
// request's strings, so the resource of a Write is copied.
func retained(lease Lease) Lease {
	if w, ok := lease.(Write); ok {
		w.Resource = strings.Clone(w.Resource)
		return w
	}
	return lease
}

// WritesOf returns the writes of lease. It is a building block for guards. The error wraps
// [ErrInvalid] if lease is nil or cannot fence a write, or if the writes are invalid or not sorted.
func WritesOf(lease Lease) ([]Write, error) { return validated(lease, Lease.Writes) }

// ReadsOf is like [WritesOf] for the reads of lease, which may be shared. It also refuses an
// idempotency key, which a read would ignore.
func ReadsOf(lease Lease) ([]Write, error) {
	reads, err := validated(lease, Lease.Reads)
	if slices.ContainsFunc(reads, func(r Write) bool { return r.IdempotencyKey != "" }) {
		return nil, fmt.Errorf("%w: a read takes no idempotency key", ErrInvalid)
	}
	return reads, err
}

func validated(lease Lease, list func(Lease) ([]Write, error)) ([]Write, error) {
	if lease == nil || lease == (*Write)(nil) {
		return nil, fmt.Errorf("%w: lease is nil", ErrInvalid)
	}
	writes, err := list(lease)
	if err != nil {
		return nil, err
	}
	if len(writes) == 0 {
		return nil, fmt.Errorf("%w: lease has no key", ErrInvalid)
	}
	for i, w := range writes {
		if err := w.Validate(); err != nil {
			return nil, err
		}
		// Guards lock the resources in this order. Two calls with opposite orders would wait for
		// each other, and a call with a repeated resource would wait for itself.
		if i > 0 && w.Resource <= writes[i-1].Resource {
			return nil, fmt.Errorf("%w: the keys of a lease must be sorted and distinct, but %s follows %s",
				ErrInvalid, clip(w.Resource), clip(writes[i-1].Resource))
		}
	}
	return writes, nil
}
