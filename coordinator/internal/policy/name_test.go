package policy

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A policy for a name that no certificate can have would restrict nobody.
func TestCheckName(t *testing.T) {
	for _, name := range []string{"billing-1", "Billing_2.eu", DefaultName} {
		require.NoError(t, CheckName(name))
	}
	for name, want := range map[string]string{
		"":                "must be 1 to",
		"billing-*":       "patterns are not supported",
		"billing/pod-7":   "without an instance",
		"client billing":  "exact name",
		"billing,reports": "exact name",
	} {
		require.ErrorContains(t, CheckName(name), want)
	}
}
