package objectfence

import (
	"context"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

// maxAttempts limits the attempts at a conditional write that fail without the progress of another
// writer. The pauses between them add up to about 2 seconds, and to 4.3 seconds at most.
const maxAttempts = 24

// retry calls attempt until that reports done, and returns its error. It gives up after maxAttempts
// calls, or when ctx is done.
func retry(ctx context.Context, attempt func() (done bool, err error)) error {
	for n := 1; ; n++ {
		done, err := attempt()
		switch {
		case done:
			return err
		case n == maxAttempts:
			return exhausted(err)
		}
		if guard.Backoff(ctx, n) != nil {
			return fmt.Errorf("%w (then: %w)", err, contextError(ctx))
		}
	}
}

// putOnce repeats a PutIf until it succeeds, or the object's ETag is no longer match. It is for an
// object whose writers are interchangeable, so that it does not matter whose request took effect.
func putOnce(ctx context.Context, store Store, name Name, body []byte, match ETag) error {
	return retry(ctx, func() (done bool, err error) {
		_, err = store.PutIf(ctx, name, body, match)
		if err == nil || isRejection(ctx, err) {
			return true, err
		}
		// Even a failed precondition does not prove that the object was written. S3 also reports a
		// conflict with a write that is still in progress, and may fail.
		object, readErr := store.Get(ctx, name)
		if readErr == nil && object.ETag != match {
			return true, nil
		}
		return false, err
	})
}

// exhausted returns the error for a write that has failed maxAttempts times. last is the error of
// the last attempt.
func exhausted(last error) error {
	if !errors.Is(last, ErrPreconditionFailed) {
		return fmt.Errorf("tried %d times: %w", maxAttempts, last)
	}
	return fmt.Errorf("%w: the server keeps failing a precondition that holds, as Ceph 16 does for every If-Match "+
		"with a quoted ETag; a server that always does so cannot be used: %w", ErrNoConditionalWrites, last)
}

// isRejection reports whether an error of the store means that the call had no effect, and that a
// retry would fail too.
//
// Once ctx is done, no error proves that. A store may return the cause of ctx, which can be the
// rejection of another write.
func isRejection(ctx context.Context, err error) bool {
	rejected := errors.Is(err, ErrRejected) || errors.Is(err, ErrTooLarge) || errors.Is(err, token.ErrInvalid)
	return rejected && ctx.Err() == nil
}

// contextError wraps both ctx.Err() and its cause.
func contextError(ctx context.Context) error {
	return fmt.Errorf("objectfence: %w", guard.WithContextError(ctx, ctx.Err()))
}
