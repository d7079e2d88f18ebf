package token_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestStaleError_Advice(t *testing.T) {
	for _, given := range []token.Token{9, 4999} {
		err := &token.StaleError{Resource: "r", Given: given, Highest: 5000}
		require.Regexp(t, "acquire it again.*only one lock key", err.Error())
		require.NotContains(t, err.Error(), "tokens raise")
	}
}

func TestStaleError_Pruned(t *testing.T) {
	for _, given := range []token.Token{9, 4999} {
		err := &token.StaleError{Resource: "r", Given: given, Highest: 5000, Pruned: true}
		require.ErrorIs(t, err, token.ErrStale)
		require.ErrorContains(t, err, "fences up to 5000 have been pruned")
	}
}
