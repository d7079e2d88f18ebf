package objectfence

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestGuard_ResetFence(t *testing.T) {
	g := newGuard(t, newMemStore())
	_, err := g.Do(t.Context(), token.Write{Resource: "r", Token: 1000, IdempotencyKey: "op"}, put("first"))
	require.NoError(t, err)
	reset := token.Reset{Resource: "r", From: 1000, To: 5}
	require.ErrorIs(t, g.ResetFence(t.Context(), token.Reset{Resource: "r", From: 1000}), token.ErrInvalid)
	require.NoError(t, g.ResetFence(t.Context(), reset))

	require.ErrorIs(t, g.Accept(t.Context(), token.Write{Resource: "r", Token: 4}), token.ErrStale)
	receipt, err := g.Do(t.Context(), token.Write{Resource: "r", Token: 6, IdempotencyKey: "op"}, mustNotRun(t))
	require.NoError(t, err)
	require.Equal(t, token.Receipt{Token: 5, Value: []byte("wrote first"), Replayed: true}, receipt)
	require.Equal(t, "first", contentOf(t, g, "r"))
	require.ErrorIs(t, g.ResetFence(t.Context(), reset), token.ErrFenceChanged)
}

func TestGuard_ResetFenceDoesNotReviveDeletedUpload(t *testing.T) {
	store := newMemStore()
	overwrite(t, store, 5, 1)
	hooked := &hookStore{Store: store, afterUpload: func() error {
		overwrite(t, store, 1000, 1)
		require.Equal(t, 2, collect(t, store), "the first version and the upload")
		return newGuard(t, store).ResetFence(t.Context(), token.Reset{Resource: "r", From: 1000, To: 5})
	}}
	_, err := newGuard(t, hooked).Put(t.Context(), token.Write{Resource: "r", Token: 5}, strings.NewReader("upload"))
	require.ErrorIs(t, err, ErrUploadDeleted)
	require.Equal(t, "other", contentOf(t, newGuard(t, store), "r"))
}
