package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRecover(t *testing.T) {
	c := newTestCluster(t)
	expect(t, "recover --yes", exitRefused, "every group has a majority")
	expect(t, "recover --yes --stopped node-1", exitUsage, "stopped addresses")
	expect(t, "recover --yes --replace --cert certs/client-worker.pem --key certs/client-worker.key", exitDenied, "admin certificate")
	expect(t, "recover --replace", exitFailure, "no lock will be granted for 1h3m0s", "member certificate", "not confirmed")
	require.Zero(t, c.first.Status().Generation)
}

func TestTokensRaise(t *testing.T) {
	newTestCluster(t)
	expect(t, "tokens raise 1e15", exitUsage, "non-digit")
	expect(t, "tokens raise 4000000000000000", exitUsage, "reset the fence", "--force")
	expect(t, "tokens raise 5 --cert certs/client-worker.pem --key certs/client-worker.key", exitDenied, "admin certificate")
	expect(t, "tokens raise 4000000000000000 --force", 0, "exceed 4000000000000000")
}

func TestRecover_Confirm(t *testing.T) {
	for answer, confirmed := range map[string]bool{"yes\n": true, "yes": true, "y\n": false, "no\nyes\n": false, "": false} {
		c := &cli{stderr: t.Output()}
		require.Equal(t, confirmed, c.confirm(t.Context(), strings.NewReader(answer)) == nil, "%q", answer)
	}
}
