package drivertest

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

func TestTheReceiptOfAnOperation(t *testing.T) {
	onEach(t, func(t *testing.T, p place) {
		r := newResource(t, p, sqlfence.Config{})
		ctx := context.Background()
		_, known, err := r.guard.Receipt(ctx, "document", "export")
		require.NoError(t, err)
		require.False(t, known, "not done yet")

		_, err = r.guard.Do(ctx, token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}, r.increment(5))
		require.NoError(t, err)
		receipt, known, err := r.guard.Receipt(ctx, "document", "export")
		require.NoError(t, err)
		require.True(t, known)
		require.Equal(t, token.Receipt{Token: 5, Value: []byte("1"), Replayed: true}, receipt)
		require.Equal(t, left{fence: 5, operations: 1, writes: 1}, r.left(t), "to look changes nothing")

		_, known, err = r.guard.Receipt(ctx, "another", "export")
		require.NoError(t, err)
		require.False(t, known, "an operation is of its resource")
	})
}
