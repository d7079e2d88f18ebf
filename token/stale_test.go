package token_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestStaleError_ExplainsEpochs(t *testing.T) {
	highest, err := token.New(2, 5)
	require.NoError(t, err)
	sameEpoch := &token.StaleError{Resource: "r", Given: highest - 1, Highest: highest}
	require.NotContains(t, sameEpoch.Error(), "epoch")
	olderEpoch := &token.StaleError{Resource: "r", Given: 9, Highest: highest}
	require.ErrorContains(t, olderEpoch, "epoch 0 is older than 2: the lease predates a recovery; if new leases are rejected too")
	require.ErrorContains(t, olderEpoch, "palisadectl recover --epoch 3")
}
