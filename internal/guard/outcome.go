package guard

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/token"
)

// An error must not say that a write was not applied if it may have been. Without this rule:
//
//  1. Two writes run in an errgroup. The second has reached its server, which applies it.
//  2. The first is rejected as stale, and the errgroup cancels the context with that error.
//  3. The second returns the cause of its context, as an http.Client does.
//  4. Its caller finds token.ErrStale, and concludes that the second write was not applied.
//
// The functions in this file enforce the rule for all guards.

// notAppliedErrors are the errors of package token which mean that a write was not applied.
var notAppliedErrors = []error{token.ErrStale, token.ErrInvalid, token.ErrFenceChanged, token.ErrIdempotencyKeyReused}

// notAppliedError is an error of a guard's own package with that meaning.
type notAppliedError struct{ text string }

func (e *notAppliedError) Error() string { return e.text }

// NewNotApplied is like errors.New for a sentinel error which means that a write was not applied.
// The results of UnknownOutcome, HideNotApplied and Cause never match it.
func NewNotApplied(text string) error { return &notAppliedError{text} }

func meansNotApplied(err error) bool {
	matches := func(target error) bool { return errors.Is(err, target) }
	return slices.ContainsFunc(notAppliedErrors, matches) || errors.As(err, new(*notAppliedError))
}

// UnknownOutcome returns the error of a write that failed with err, but may have been applied. It
// wraps token.ErrUnknownOutcome and HideNotApplied(err).
func UnknownOutcome(err error) error {
	return &callError{fmt.Errorf("%w: %w", token.ErrUnknownOutcome, HideNotApplied(err))}
}

// A callError reports the failure of one call of a guard, although it wraps several errors.
type callError struct{ error }

func (e *callError) Unwrap() error { return e.error }

// Interrupted reports whether err says only that the end of ctx has interrupted a call of a guard.
// It is false for a list of errors, because the others may be failures of their own.
func Interrupted(ctx context.Context, err error) bool {
	for ; err != nil; err = errors.Unwrap(err) {
		if _, ok := err.(*callError); ok {
			return errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx))
		}
	}
	return false
}

// HideNotApplied returns an error with the text of err. It matches each error in err that does not
// mean "not applied".
func HideNotApplied(err error) error {
	if !meansNotApplied(err) {
		return err
	}
	return &filteredError{err.Error(), withoutNotApplied(err)}
}

// filteredError has the text of an error, and wraps only some of its parts.
type filteredError struct {
	text  string
	parts []error
}

func (e *filteredError) Error() string   { return e.text }
func (e *filteredError) Unwrap() []error { return e.parts }

// withoutNotApplied returns the largest subtrees of err that do not mean "not applied".
func withoutNotApplied(err error) (parts []error) {
	if err == nil {
		return nil
	}
	if !meansNotApplied(err) {
		return []error{err}
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, part := range joined.Unwrap() {
			parts = append(parts, withoutNotApplied(part)...)
		}
		return parts
	}
	return withoutNotApplied(errors.Unwrap(err))
}

// Cause is like context.Cause. But a cause that means "not applied" is the result of another call,
// so Cause keeps only its text.
func Cause(ctx context.Context) error {
	cause := context.Cause(ctx)
	if meansNotApplied(cause) {
		return errors.New(cause.Error())
	}
	return cause
}

// WithContextError adds ctx.Err() and its Cause to err if ctx is done, because
// drivers report cancellation inconsistently.
func WithContextError(ctx context.Context, err error) error {
	ctxErr := ctx.Err()
	if err == nil || ctxErr == nil || errors.Is(err, token.ErrStale) {
		return err
	}
	if cause := Cause(ctx); !errors.Is(err, cause) {
		err = &callError{fmt.Errorf("%w: %w", cause, err)}
	}
	if !errors.Is(err, ctxErr) {
		err = &callError{fmt.Errorf("%w: %w", ctxErr, err)}
	}
	return err
}
