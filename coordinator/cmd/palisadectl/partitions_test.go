package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

func TestPartitions_EndToEnd(t *testing.T) {
	policyFile := filepath.Join(t.TempDir(), "policies.json")
	const policies = `{"tenants": {"worker": {"read": ["orders/roster", "orders/partition/", "part/roster", "part/partition/1"]}, "*": {"deny": true}}}`
	require.NoError(t, os.WriteFile(policyFile, []byte(policies), 0o600))
	c := newTestClusterWithPolicies(t, policyFile)
	t.Setenv("PALISADE_CERT", "certs/client-worker.pem")
	t.Setenv("PALISADE_KEY", "certs/client-worker.key")
	expect(t, "partitions other", exitDenied)
	expect(t, "partitions part", exitDenied, `"part/partition/"`)
	expect(t, "partitions orders", exitRefused, `no process runs a set named "orders"`)

	// A lease below the roster's key is not part of the roster.
	_, err := c.first.Acquire(t.Context(), "orders/roster/x", coordinator.WithMetadata("count=9 x"))
	require.NoError(t, err)
	blocker, err := c.first.Acquire(t.Context(), "orders/partition/2", coordinator.WithShared())
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		_ = partition.New(c.first, "orders", 4).Run(ctx, "a\x1b[2J\n\xff", func(ctx context.Context, _ int, _ *coordinator.Lease) error {
			<-ctx.Done()
			return nil
		})
	})
	awaitOutput(t, "partitions orders", exitDegraded,
		`Partitions: +4\nWithout an owner: +1\n`,
		`\nnode-1 +"a\\x1b\[2J\\n\\xff" +3 +4 +below its share\n`,
		`\nshared +node-1 +2\n`,
	)
	expect(t, "partitions orders -o json", exitDegraded, `"value_base64": "YRtbMkoK/w=="`, `"partition": 2,\s+"state": "shared"`)

	require.NoError(t, blocker.Release(t.Context()))
	awaitOutput(t, "partitions orders -o json", 0, `"owned": 4`, `"unowned": \[\]`)

	_, err = c.first.Acquire(t.Context(), "orders/roster", coordinator.WithShared(), coordinator.WithMetadata("count=8 b"))
	require.NoError(t, err)
	expect(t, "partitions orders", exitDegraded, `Without an owner: +0\n`, `\nnode-1 +b +0 +0 +has another count, 8\n`)
}

func TestPartitions_Table(t *testing.T) {
	first, second := coordinator.Process{Node: 1, Instance: "vm"}, coordinator.Process{Node: 2, Instance: "vm"}
	client := coordinator.Process{Client: "job", Instance: "vm"}
	status := partition.Status{
		Count: partition.MaxCount,
		Processes: []partition.ProcessStatus{
			{Process: first, Value: "a", Count: partition.MaxCount, Starts: 2, Share: partition.MaxCount, Owned: []int{0, 5}},
			{Process: second, Value: "b", Count: partition.MaxCount},
			{Process: client, Count: 8},
		},
		Locked: map[int]coordinator.Holder{
			1: {Request: coordinator.Request{Process: second}, Revoked: true},
			2: {Request: coordinator.Request{Process: client}},
			3: {Request: coordinator.Request{Process: first}, Delay: coordinator.DelayLockDelay},
		},
		Unowned: []int{1, 2, 3, 4},
	}
	for p := 6; p < partition.MaxCount; p++ {
		status.Unowned = append(status.Unowned, p)
	}
	var out strings.Builder
	v := newPartitionsView("orders", status)
	require.NoError(t, (&cli{stdout: &out}).print(v, v.render))
	require.Equal(t, `Name:              orders
Partitions:        65535
Without an owner:  65533

PROCESS        VALUE  OWNED  SHARE  NOTE
vm#1           a      2      65535  2 starts have this name and value
vm#2           b      0      0      has left the roster
client job/vm  -      0      0      has another count, 8

OWNED counts leases. It does not show whether their work succeeds.

STATE        LOCKED BY      PARTITIONS WITHOUT AN OWNER
revoked      vm#2           1
other-count  client job/vm  2
lock-delay   vm#1           3
free         -              4 6-65534
`, out.String())
}
