package token_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestStaleError_Advice(t *testing.T) {
	near := &token.StaleError{Resource: "r", Given: 4999, Highest: 5000}
	require.NotContains(t, near.Error(), "palisadectl")
	far := &token.StaleError{Resource: "r", Given: 9, Highest: 5000}
	require.Regexp(t, "reset the fence.*`palisadectl tokens raise 5000`", far.Error())
}
