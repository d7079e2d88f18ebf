package token

import (
	"fmt"
	"slices"
)

// A Lease is a lock whose keys name the resources that it protects. Guards take one.
// *coordinator.Lease and *coordinator.LeaseSet implement it, and so does [Write].
type Lease interface {
	// Writes returns a Write for each key that is locked exclusively, sorted by key. Its Resource
	// is the key. If there is none, the error wraps [ErrInvalid].
	Writes() ([]Write, error)
	// Reads is like Writes for every key, in whatever mode it is locked.
	Reads() ([]Write, error)
}

// Writes implements [Lease]. It returns w alone.
func (w Write) Writes() ([]Write, error) { return []Write{w}, nil }

// Reads implements [Lease]. It returns w alone.
func (w Write) Reads() ([]Write, error) { return []Write{w}, nil }

// WithIdempotencyKey returns a Lease whose writes are those of lease, with key as their idempotency
// key. A guard applies at most one write with that key to each resource.
func WithIdempotencyKey(lease Lease, key IdempotencyKey) Lease {
	if lease == nil {
		return nil
	}
	return idempotentLease{Lease: lease, key: key}
}

type idempotentLease struct {
	Lease
	key IdempotencyKey
}

func (l idempotentLease) Writes() ([]Write, error) {
	if l.key == "" {
		return nil, fmt.Errorf("%w: empty idempotency key", ErrInvalid)
	}
	writes, err := l.Lease.Writes()
	writes = slices.Clone(writes)
	for i := range writes {
		writes[i].IdempotencyKey = l.key
	}
	return writes, err
}

// WritesOf returns the writes of lease. It is a building block for guards. The error wraps
// [ErrInvalid] if lease is nil or has no exclusive key, or if a write is invalid.
func WritesOf(lease Lease) ([]Write, error) { return validated(lease, Lease.Writes) }

// ReadsOf is like [WritesOf] for the reads of lease, which may be shared.
func ReadsOf(lease Lease) ([]Write, error) { return validated(lease, Lease.Reads) }

func validated(lease Lease, list func(Lease) ([]Write, error)) ([]Write, error) {
	if lease == nil {
		return nil, fmt.Errorf("%w: lease is nil", ErrInvalid)
	}
	writes, err := list(lease)
	if err != nil {
		return nil, err
	}
	if len(writes) == 0 {
		return nil, fmt.Errorf("%w: lease has no key", ErrInvalid)
	}
	for _, w := range writes {
		if err := w.Validate(); err != nil {
			return nil, err
		}
	}
	return writes, nil
}
