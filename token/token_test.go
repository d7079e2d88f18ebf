package token_test

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

// invalidTokens are neither valid nor zero.
var invalidTokens = map[string]token.Token{
	"bit 63 alone":         1 << 63,
	"bit 63 and a counter": 1<<63 | 1,
	"all bits":             math.MaxUint64,
	"above Max":            token.Max + 1,
	"highest BIGINT":       math.MaxInt64,
}

func TestToken_Limits(t *testing.T) {
	require.EqualValues(t, 9007199254740991, token.Max, "53 bits")
	require.True(t, token.Max.Valid())
	require.EqualValues(t, 8, token.BinaryBytes)
}

func TestToken_Zero(t *testing.T) {
	var none token.Token
	require.True(t, none.IsZero())
	require.False(t, none.Valid())
}

func TestToken_Invalid(t *testing.T) {
	for name, bad := range invalidTokens {
		require.False(t, bad.Valid(), name)
		require.False(t, bad.IsZero(), name)
	}
}

func TestAt_CountsMicrosecondsSince2026(t *testing.T) {
	origin := time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)
	require.Equal(t, token.Token(1_000_000), token.At(origin.Add(time.Second)))
	require.Zero(t, token.At(origin.Add(-time.Second)))
	require.Zero(t, token.At(time.Time{}))
}
