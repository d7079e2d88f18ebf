package pebblefence

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestGuard_ResetFence(t *testing.T) {
	g := memGuard(t)
	_, err := g.Do(t.Context(), token.Write{Resource: "r", Token: 1000, IdempotencyKey: "op"}, put("data", "first"))
	require.NoError(t, err)
	reset := token.Reset{Resource: "r", From: 1000, To: 5}
	require.ErrorIs(t, g.ResetFence(t.Context(), token.Reset{Resource: "r", From: 1000}), token.ErrInvalid)
	require.NoError(t, g.ResetFence(t.Context(), reset))

	require.ErrorIs(t, g.Accept(t.Context(), token.Write{Resource: "r", Token: 4}), token.ErrStale)
	receipt, err := g.Do(t.Context(), token.Write{Resource: "r", Token: 6, IdempotencyKey: "op"}, put("data", "second"))
	require.NoError(t, err)
	require.True(t, receipt.Replayed)
	require.ErrorIs(t, g.ResetFence(t.Context(), reset), token.ErrFenceChanged)
}
