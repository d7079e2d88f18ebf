package drivertest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

const forgedToken = token.Max

func TestGuard_ResetFence(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		ctx := t.Context()
		f := newFixture(t, tgt, sqlfence.Config{})
		reset := token.Reset{Resource: "r", From: forgedToken, To: 5}
		require.ErrorIs(t, f.guard.ResetFence(ctx, reset), token.ErrFenceChanged)
		require.Zero(t, f.dbState(t), "a reset must not create a fence")

		_, err := f.guard.DoWithReceipt(ctx, token.Write{Resource: "r", Token: forgedToken, IdempotencyKey: "op"}, f.increment(1))
		require.NoError(t, err)
		require.NoError(t, f.guard.Accept(ctx, token.Write{Resource: "other", Token: forgedToken}))
		require.ErrorIs(t, f.guard.ResetFence(ctx, token.Reset{Resource: "r", From: forgedToken}), token.ErrInvalid)
		require.NoError(t, f.guard.ResetFence(ctx, reset))
		require.NoError(t, f.guard.ResetFence(ctx, reset), "a retry")

		require.ErrorIs(t, f.guard.Accept(ctx, token.Write{Resource: "r", Token: 4}), token.ErrStale)
		require.ErrorIs(t, f.guard.Accept(ctx, token.Write{Resource: "other", Token: 6}), token.ErrStale)
		receipt, err := f.guard.DoWithReceipt(ctx, token.Write{Resource: "r", Token: 6, IdempotencyKey: "op"}, f.increment(2))
		require.NoError(t, err)
		require.True(t, receipt.Replayed)
		require.ErrorIs(t, f.guard.ResetFence(ctx, reset), token.ErrFenceChanged)
		require.ErrorIs(t, f.guard.Accept(ctx, token.Write{Resource: "r", Token: 5}), token.ErrStale)
	})
}

// These are the statements in docs/runbooks/application.md, for programs that have no Guard.
func TestResetStatements(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		ctx := t.Context()
		f := newFixture(t, tgt, sqlfence.Config{})
		require.NoError(t, f.guard.Accept(ctx, token.Write{Resource: "r", Token: forgedToken}))
		f.exec(t, `UPDATE palisade_fence SET token = 5 WHERE resource = 'r' AND token = `+forgedToken.String())
		require.ErrorIs(t, f.guard.Accept(ctx, token.Write{Resource: "r", Token: 4}), token.ErrStale)
		require.NoError(t, f.guard.Accept(ctx, token.Write{Resource: "r", Token: 6}))

		require.NoError(t, f.updateColumn(ctx, f.db, "document", forgedToken, 1))
		f.exec(t, `UPDATE document SET last_fence = 5 WHERE id = 'document' AND last_fence = `+forgedToken.String())
		require.Error(t, f.updateColumn(ctx, f.db, "document", 4, 1))
		require.NoError(t, f.updateColumn(ctx, f.db, "document", 6, 1))
	})
}
