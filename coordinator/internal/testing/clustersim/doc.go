// Package clustersim runs whole clusters in virtual time under random faults. It contains
// only tests.
//
// Members and clients are the production code, with real Raft, inside a testing/synctest
// bubble. Only the network, the clocks and the storage under Pebble are replaced. Package
// sim, in contrast, runs the pure packages over an ideal log, and replays exactly.
//
// # A run
//
// A seed chooses a plan: the layout, the timeouts, the pace of the workload and the kinds
// of fault. The run is a series of rounds. Each round injects one or more faults while the
// workers of package workload run in every process, heals them, and checks that:
//
//   - every membership change finishes, and every process gets a free key, in bounded time;
//   - if there was only one fault, the processes that it did not touch kept a lease,
//     and could get a free key before the fault healed;
//   - a waiter that was revoked during the faults has failed;
//   - no key has a delay for a lease that a running process never returned;
//   - Close returned within Config.MaxCloseDuration.
//
// After some rounds the workers stop. Every key must then become free, and the replicas of
// each group must reach the same state. The cluster may then stay idle until it quiesces.
//
// At the end, the history must pass history.Check.
//
// # Commands
//
//	go test ./coordinator/internal/testing/clustersim                        # seed 1
//	go test ./coordinator/internal/testing/clustersim -v -time 10m -timeout 0  # fresh seeds
//	go test ./coordinator/internal/testing/clustersim -seed 7 -count 10      # one plan, ten times
//
// A failure prints the seed, the plan, the faults and the end of the logs. The seed does not
// fix the scheduling of goroutines, so a failure may need several runs to recur.
//
// With -v, the test prints how often it reached each rare path. A test that simulates more
// than ten hours fails if it missed one.
//
// # Adding a fault
//
// Add it to faultKinds. It must not block a goroutine that holds a sync.Mutex: a bubble's
// clock advances only when no goroutine waits for one. That is why disk faults are injected
// through hooks.Env.OnLogWrite and not in the file system.
package clustersim
