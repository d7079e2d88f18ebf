package partition

import (
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/token"
)

var errLeaseEnded = errors.New("partition: the call ran, but its lease has ended")

// Unchanged marks err as the error of a routed call that has changed nothing, in memory or
// elsewhere, such as a refusal for insufficient funds. If a handler of a [Service] or a local
// function of a [Router] returns it, the caller gets err, and the partition does not load again. It
// may be wrapped, but has no effect in a list of errors. Unchanged(nil) is nil.
//
// Use it for a failed write only if that was certainly rolled back, as after the violation of a
// constraint. After a timeout or a broken connection, the write may have been applied.
//
// The partition still loads again if err matches [token.ErrUnknownOutcome], because the write may
// have been applied. The same holds for [token.ErrStale], because a later owner may have written,
// unless a [token.StaleError] shows that the rejected token was another lock's.
func Unchanged(err error) error {
	if err == nil {
		return nil
	}
	return &unchangedError{err}
}

type unchangedError struct{ error }

func (e *unchangedError) Unwrap() error { return e.error }

// keepsState reports whether a partition's state may still be used after a call has returned err.
// own is the token of the partition's lease.
func keepsState(err error, own token.Token) bool {
	if !isUnchanged(err) || errors.Is(err, token.ErrUnknownOutcome) {
		return false
	}
	var stale *token.StaleError
	isOtherLock := errors.As(err, &stale) && stale.Given != 0 && stale.Given != own
	return isOtherLock || !errors.Is(err, token.ErrStale)
}

// isUnchanged reports whether err comes from Unchanged. Unlike errors.As, it does not search a list
// of errors, whose other parts may report a change.
func isUnchanged(err error) bool {
	for ; err != nil; err = errors.Unwrap(err) {
		if _, ok := err.(*unchangedError); ok {
			return true
		}
	}
	return false
}

// resultOf returns the error of a routed call, given those of local and of the lease.
func resultOf(err, leaseErr error) error {
	if unchanged, ok := err.(*unchangedError); ok {
		err = unchanged.error
	}
	if errors.Is(err, ErrNotOwner) || errors.Is(err, ErrNoOwner) {
		err = &ranError{err}
	}
	switch {
	case leaseErr == nil:
		return err
	case err == nil:
		return fmt.Errorf("%w: %w", errLeaseEnded, leaseErr)
	}
	return fmt.Errorf("%w: %w: %w", errLeaseEnded, leaseErr, err)
}

// A ranError is the error of a call that has run. It matches everything that its error matches,
// except the two errors that would invite a second run.
type ranError struct{ error }

func (e *ranError) Is(target error) bool {
	return target != ErrNotOwner && target != ErrNoOwner && errors.Is(e.error, target)
}

func (e *ranError) As(target any) bool { return errors.As(e.error, target) }
