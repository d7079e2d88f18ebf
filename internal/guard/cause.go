package guard

import (
	"context"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// Cause is like context.Cause, but its result never matches token.ErrStale.
//
// Suppose that two writes run in an errgroup. The first is stale, which cancels the second during
// its commit. If the second's error matched ErrStale, its caller would conclude that it was not
// applied.
func Cause(ctx context.Context) error {
	cause := context.Cause(ctx)
	if errors.Is(cause, token.ErrStale) {
		return errors.New(cause.Error())
	}
	return cause
}

// WithContextError adds ctx.Err() and its cause to err if ctx is done, because
// drivers report cancellation inconsistently.
func WithContextError(ctx context.Context, err error) error {
	ctxErr := ctx.Err()
	if err == nil || ctxErr == nil || errors.Is(err, token.ErrStale) {
		return err
	}
	if cause := Cause(ctx); !errors.Is(err, cause) {
		err = fmt.Errorf("%w: %w", cause, err)
	}
	if !errors.Is(err, ctxErr) {
		err = fmt.Errorf("%w: %w", ctxErr, err)
	}
	return err
}
