package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRecover(t *testing.T) {
	c := newTestCluster(t)
	expect(t, "recover --yes", exitRefused, "every group has a quorum")
	expect(t, "recover --yes --lost 1", exitRefused, "node-1 is named as lost, but it is running")
	expect(t, "recover --yes --groups 0", exitUsage, "--groups must be positive")
	expect(t, "recover --yes --replicas 4", exitUsage, "Replicas is 4")
	expect(t, "recover --yes --groups 3 --cert certs/client-worker.pem --key certs/client-worker.key", exitDenied, "admin certificate")
	expect(t, "recover --groups 3", exitFailure, "no lock will be granted for 1h4m3s", "member certificate", "not confirmed")
	require.Zero(t, c.first.Status().Generation)

	expect(t, "recover --yes --size 3 --groups 3 --replicas 3 --max-ttl 2m --holders-stopped", 0,
		"generation 1, size: 3, groups: 3, replicas: 3, MaxTTL: 2m0s", "node-1 at .* takes part", "Finished")
	eventually(t, func() bool { return len(c.first.Status().Groups) == 3 })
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
