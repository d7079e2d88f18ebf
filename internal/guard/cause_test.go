package guard

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestWithContextError_IgnoresResultOfOtherWrite(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(&token.StaleError{Resource: "other"})
	err := WithContextError(ctx, token.ErrUnknownOutcome)
	require.NotErrorIs(t, err, token.ErrStale)
	require.ErrorContains(t, err, "other")
}
