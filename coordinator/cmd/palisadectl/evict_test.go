package main

import (
	"testing"
)

func TestClient_EvictAndReadmit(t *testing.T) {
	newTestCluster(t)
	const asWorker = " --cert certs/client-worker.pem --key certs/client-worker.key"
	expect(t, "client evict other"+asWorker, exitDenied, "admin certificate")
	expect(t, "client evict worker/pod-7", exitUsage, "without an instance")
	expect(t, "client evict wroker", 0, `no client named "wroker"`)
	expect(t, "client evict alice", 0, `only admins have the name "alice"`)

	expect(t, "client evict worker", 0, `Evicted "worker"`)
	expect(t, "lock inspect k"+asWorker, exitDenied, `"worker" was evicted`)
	expect(t, "client list", 0, `\nworker +evicted `)

	expect(t, "client readmit worker", 0, `Readmitted "worker"`)
	expect(t, "lock inspect k"+asWorker, 0)
	expect(t, "client readmit worker", exitRefused, "not evicted")
}
