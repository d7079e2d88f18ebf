package guard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

var rejections = []error{
	token.ErrStale,
	token.ErrInvalid,
	token.ErrFenceChanged,
	token.ErrIdempotencyKeyReused,
	NewNotApplied("busy"),
}

func TestUnknownOutcome_NeverMeansNotApplied(t *testing.T) {
	for _, rejection := range rejections {
		failure := fmt.Errorf("commit: %w", fmt.Errorf("%w: %w", io.EOF, rejection))
		err := UnknownOutcome(failure)
		require.ErrorIs(t, err, token.ErrUnknownOutcome)
		require.ErrorIs(t, err, io.EOF)
		require.NotErrorIs(t, err, rejection)
		require.ErrorContains(t, err, failure.Error())
	}
	require.False(t, errors.As(UnknownOutcome(&token.StaleError{}), new(*token.StaleError)))
}

func TestWithContextError_IgnoresResultOfOtherWrite(t *testing.T) {
	for _, rejection := range rejections {
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(fmt.Errorf("other: %w", rejection))
		err := WithContextError(ctx, token.ErrUnknownOutcome)
		require.NotErrorIs(t, err, rejection)
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorContains(t, err, "other")
	}
}
