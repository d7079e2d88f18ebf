// Package e2e tests clusters whose nodes are separate processes. It contains
// only tests, and they run only in the integration and nightly tiers. A test belongs here
// only if it needs the kernel; most faults are faster to test in package integration.
//
// # Harness
//
// Each node is a child process that runs the test binary, as a member, a spare or a
// client. The test controls it over net/rpc. Nodes connect over TCP with mutual
// TLS, optionally through proxies that inject network faults.
//
// Workers inside each node acquire keys and write to a fenced register. The
// register runs in the test process, so it outlives every writer. Workers
// record their calls in journals. A run is divided into rounds, each with new
// keys and journals, to keep every history small enough to check.
//
// Every test that runs workers checks that:
//
//   - the history of each round passes history.Check;
//   - the register's log matches the journals, and accepted tokens never
//     decrease;
//   - no lease reports that it is held after the register saw a higher token;
//   - no key is granted before its killed holder's validity has passed;
//   - calls return only their documented errors;
//   - no process exits unexpectedly, leaks goroutines or reports a data race;
//   - at the end, all replicas are equal and have no leases or waiters.
//
// When a cluster test fails, it keeps the node logs, goroutine dumps, journals
// and data directories, and prints their location.
//
// # Torture test
//
// TestTorture runs three or four members, up to two spares, and two clients. It injects process,
// network and disk faults while the cluster is resized, and while members are removed, hand over,
// or return with an empty or corrupt data directory. Most disks are sometimes lost together, and no
// store is restored. The storage is persistent, so the test then orders a recovery. With
// -ephemeral, all disks may be lost, and the cluster must recover by itself.
//
// After healing the faults, the test requires the change to finish, every worker to acquire a key
// in every group, and every member to return to its own replicas. By default it injects each kind
// of fault once and checks that the fault had an effect:
//
//	PALISADE_TEST=integration go test ./coordinator/internal/testing/e2e -run TestTorture
//
// With -time it injects random, overlapping faults for that long. SIGINT ends
// the run early and still prints the report:
//
//	go test ./coordinator/internal/testing/e2e -v -run TestTorture -time 2h -timeout 0
//
// Its workers also use shared locks, semaphores, mixed multi-key requests, minimum holds,
// lock-delays, Revoke, and nested acquires that can deadlock. Each node watches two keys
// and checks that their states never go backwards. The report counts each feature, and
// a run of more than five minutes fails if a count is zero.
//
// The full-disk fault needs permission to mount a tmpfs and is skipped
// otherwise. Clock faults are covered by package clustersim.
//
// # Soak test
//
// TestSoak runs three members and two clients with default storage settings, and injects one fault
// about every 15 seconds. It fails if the heap, goroutines or descriptors of a process that is
// never restarted, or the members' peak disk use, grow from the second third of the run to the
// last:
//
//	go test ./coordinator/internal/testing/e2e -v -run TestSoak -soak 1h -timeout 0
//
// # Replay
//
// Random tests log their seed. The -seed flag repeats their random choices, but
// not the scheduling of the processes.
package e2e
