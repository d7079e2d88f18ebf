package token_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func mustNew(t testing.TB, epoch, counter uint64) token.Token {
	t.Helper()
	tok, err := token.New(epoch, counter)
	require.NoError(t, err)
	return tok
}

// invalidTokens are neither valid nor zero.
var invalidTokens = map[string]token.Token{
	"bit 63 alone":             1 << 63,
	"bit 63 and a counter":     1<<63 | 1,
	"all bits":                 math.MaxUint64,
	"epoch 1 without counter":  1 << 53,
	"last epoch, no counter":   token.Token(token.MaxEpoch << 53),
	"bit 63, epoch, a counter": 1<<63 | 1<<53 | 5,
}

func TestToken_Limits(t *testing.T) {
	require.EqualValues(t, 1023, token.MaxEpoch, "10 bits")
	require.EqualValues(t, 9007199254740991, token.MaxCounter, "53 bits")
	require.EqualValues(t, math.MaxInt64, mustNew(t, token.MaxEpoch, token.MaxCounter))
	require.EqualValues(t, 8, token.BinaryBytes)
}

func TestNew(t *testing.T) {
	t.Run("boundaries", func(t *testing.T) {
		for _, epoch := range []uint64{0, 1, token.MaxEpoch - 1, token.MaxEpoch} {
			for _, counter := range []uint64{1, 2, token.MaxCounter - 1, token.MaxCounter} {
				tok := mustNew(t, epoch, counter)
				require.Equal(t, epoch, tok.Epoch())
				require.Equal(t, counter, tok.Counter())
				require.True(t, tok.Valid())
				require.False(t, tok.IsZero())
			}
		}
	})
	t.Run("zero counter", func(t *testing.T) {
		for _, epoch := range []uint64{0, 5, token.MaxEpoch} {
			tok, err := token.New(epoch, 0)
			require.ErrorIs(t, err, token.ErrInvalid)
			require.NotErrorIs(t, err, token.ErrExhausted)
			require.Zero(t, tok)
		}
	})
	t.Run("overflow", func(t *testing.T) {
		for _, above := range []uint64{1, 2, 1 << 10} {
			for _, arguments := range [][2]uint64{
				{token.MaxEpoch + above, 1},
				{0, token.MaxCounter + above},
				{math.MaxUint64, 1},
				{0, math.MaxUint64},
			} {
				tok, err := token.New(arguments[0], arguments[1])
				require.ErrorIs(t, err, token.ErrInvalid)
				require.ErrorIs(t, err, token.ErrExhausted)
				require.Zero(t, tok)
			}
		}
		_, err := token.New(1024, 1)
		require.ErrorContains(t, err, "epoch 1024 is above 1023")
		_, err = token.New(0, 1<<53)
		require.ErrorContains(t, err, "counter 9007199254740992 is above 9007199254740991")
	})
}

func TestNext(t *testing.T) {
	t.Run("increments", func(t *testing.T) {
		next, err := mustNew(t, 3, 41).Next()
		require.NoError(t, err)
		require.Equal(t, mustNew(t, 3, 42), next)
	})
	t.Run("reaches MaxCounter", func(t *testing.T) {
		next, err := mustNew(t, 3, token.MaxCounter-1).Next()
		require.NoError(t, err)
		require.Equal(t, mustNew(t, 3, token.MaxCounter), next)
	})
	t.Run("exhausted", func(t *testing.T) {
		for _, epoch := range []uint64{0, 1, token.MaxEpoch} {
			next, err := mustNew(t, epoch, token.MaxCounter).Next()
			require.ErrorIs(t, err, token.ErrExhausted)
			require.Zero(t, next)
		}
	})
	t.Run("invalid token", func(t *testing.T) {
		_, err := token.Token(0).Next()
		require.ErrorIs(t, err, token.ErrInvalid)
		for name, bad := range invalidTokens {
			_, err := bad.Next()
			require.ErrorIs(t, err, token.ErrInvalid, name)
		}
	})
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
		require.LessOrEqual(t, bad.Epoch(), token.MaxEpoch, name)
		require.LessOrEqual(t, bad.Counter(), token.MaxCounter, name)
	}
}

func TestToken_OrderedByEpochFirst(t *testing.T) {
	for epoch := range token.MaxEpoch {
		require.Less(t, mustNew(t, epoch, token.MaxCounter), mustNew(t, epoch+1, 1))
	}
}
