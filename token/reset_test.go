package token_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestReset_Invalid(t *testing.T) {
	for _, r := range []token.Reset{
		{From: 9, To: 5},
		{Resource: "r", From: 9},
		{Resource: "r", From: 9, To: 9},
		{Resource: "r", From: 5, To: 9},
	} {
		require.ErrorIs(t, r.Validate(), token.ErrInvalid, "%+v", r)
		require.ErrorIs(t, new(token.Guard).ResetFence(r), token.ErrInvalid, "%+v", r)
	}
}

func TestGuard_ResetFence(t *testing.T) {
	var g token.Guard
	reset := token.Reset{Resource: "r", From: 1000, To: 5}
	require.ErrorIs(t, g.ResetFence(reset), token.ErrFenceChanged)
	require.NoError(t, g.Accept(held("r", 1000)))
	require.NoError(t, g.ResetFence(reset))
	require.NoError(t, g.ResetFence(reset), "a retry")
	require.ErrorIs(t, g.Accept(held("r", 4)), token.ErrStale)
	require.NoError(t, g.Accept(held("r", 6)))
	require.ErrorIs(t, g.ResetFence(reset), token.ErrFenceChanged)
	require.Equal(t, token.Token(6), g.Highest("r"))
}
