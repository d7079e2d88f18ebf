package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPolicy(t *testing.T) {
	const asWorker = " --cert certs/client-worker.pem --key certs/client-worker.key"
	c := newTestCluster(t)
	for _, key := range []string{"jobs/1", "secret/1"} {
		_, err := c.first.Acquire(t.Context(), key)
		require.NoError(t, err)
	}
	expect(t, "policy list -o json", 0, `(?m)^\[\]`)
	expect(t, "policy list", 0, "There is no default policy")
	expect(t, "policy set worker --max-ttl 30s", exitUsage, "must name its keys", "--no-keys")
	expect(t, "policy set worker/pod-7 --no-keys", exitUsage, "without an instance")
	expect(t, "policy set worker --lock a --no-keys", exitUsage)
	expect(t, "policy set worker --lock a --max-ttl 1ms", exitUsage, "4 election timeouts")
	expect(t, "policy set worker --lock jobs/*", 0, "is no wildcard", "There is no default policy")
	expect(t, "policy set worker --lock jobs/ --lock a,b --max-ttl 30s --max-waiters 5 --max-rate 70", 0,
		"is no separator", `worker +\["jobs/" "a,b"\] +none +30s +unlimited +5 +70\n`)
	require.NotContains(t, expect(t, "policy set * --no-keys", 0, `\* +none +none +as cluster +unlimited`), "no default policy")
	expect(t, "policy set viewer --read=", 0, `viewer +none +all `)
	expect(t, "policy list", 0, `(?s)\* .*viewer .*worker `)
	expect(t, "policy list -o json", 0, `"max_ttl_seconds": 30`)
	require.Contains(t, c.log.String(), `access change committed`)

	require.NotContains(t, expect(t, "policy list"+asWorker, 0, "jobs/"), "viewer")
	require.NotContains(t, expect(t, "lock list"+asWorker, 0, "jobs/1"), "secret")
	expect(t, "lock inspect secret/1"+asWorker, exitDenied, `the policy for "worker" does not allow reading "secret/1"`)
	expect(t, "policy delete worker"+asWorker, exitDenied, "use an admin certificate")

	expect(t, "policy delete worker", 0, "Deleted")
	expect(t, "policy delete worker", exitRefused, "there is no policy")
	expect(t, "lock inspect jobs/1"+asWorker, exitDenied)
}
