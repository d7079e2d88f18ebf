package policy

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A policy for a pattern would restrict nobody.
func TestCheckName_RejectsPatterns(t *testing.T) {
	require.ErrorContains(t, CheckName("billing-*"), "patterns are not supported")
	require.NoError(t, CheckName("billing-1"))
	require.NoError(t, CheckName("*"))
}
