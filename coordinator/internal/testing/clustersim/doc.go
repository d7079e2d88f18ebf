// Package clustersim runs whole clusters in virtual time under random faults. It contains
// only tests.
//
// Members and clients are the production code, with real Raft, inside a testing/synctest
// bubble. Only the network, the clocks and the storage under Pebble are replaced.
//
// # A run
//
// A seed chooses a plan: the layout, the timeouts, the pace of the workload, whether to use TLS,
// the storage, which is mostly persistent, and the faults of each round. Each process also gets one
// of two adjacent protocol versions. Its clock has a rate of its own, within the 5% that the
// guarantees allow, which changes with each round; see clocks_test.go.
//
// The members and spares find each other through one DNS name, and bootstrap with partial answers
// and a crash. An orchestrator then starts and stops them as Kubernetes does, while the other
// faults last; see deployment_test.go. A process that starts with an empty directory has a new node
// ID, often at an old address.
//
// A deleted pod keeps its volume, but loses an ephemeral disk even if a quorum needs it. Releases
// can panic after each start, with the kubelet's backoff, or have a misspelled seed or another CA,
// until they are undone. Programs can exit while they wait for a lock. Work can outlast the grace
// period, pods are deleted with force or all at once, and DNS can be a minute late.
//
// The run is a series of rounds. In a round, every process runs the workers of
// package history and a canary, which is one lease and one waiting call. A round also starts:
//
//   - a Watch in every process, and in a client that does nothing else;
//   - a few scenarios, which are short sequences of calls whose results are known exactly;
//   - a faulty client, which sends invalid requests in the relay protocol, and fills its quotas.
//
// Each round injects one or more faults. They overlap each other, and the repairs and membership
// changes that earlier ones have started. The round then heals them, and checks that:
//
//   - on ephemeral storage, locks return without a command, within plan.healingTimeout of the last
//     rollout's end;
//   - no process retired by itself on persistent storage, or while a majority of a cluster was
//     running;
//   - if the only fault was a misconfigured release, none of its processes started;
//   - every rollout finishes, the cluster then has its size, and all other processes are its
//     spares;
//   - if there was only one fault, Shutdown did not return while a quorum needed the member's
//     store;
//   - every membership change finishes, every member catches up and becomes ready, and every
//     process gets a free key, each within eight TTLs;
//   - if there was only one fault, every process that it did not affect kept its canary's
//     lease, and one of them, chosen at random, got a free key before the fault healed;
//   - if there was only one fault, an isolated member stopped reporting that it is available, and a
//     member that found itself slow led no group, a member with stalled connections caught up, and
//     a process with an expired certificate got no key;
//   - if there was only one fault, a member whose storage failed kept its canary's lease and got a
//     free key, and was exchanged if there was a spare; otherwise the cluster's status named the
//     cause;
//   - if the only fault was a slow disk or the loss of Raft's messages, no follower found its
//     leader silent;
//   - if the only fault was an overload, every canary kept its lease, and the group granted at
//     least half of the calls that its log could write;
//   - if the only fault was that all members were starved, every canary kept its lease;
//   - if the only fault was a flood, every try succeeded, and if it was slow disks, a burst was
//     granted in time;
//   - if the only fault was the loss of requests for credit, credits and reports of truncations,
//     every call of a burst was granted;
//   - a member refused to start with an old binary or with the wrong settings, one without its log
//     replaced its store or, if it was alone, refused to start, one with a low disk caught up,
//     and one that was restored from a backup either caught up or was replaced;
//   - a recovery of a healthy cluster was refused, an interrupted one could be finished, and a
//     recovered cluster granted no key until the old cluster's leases had ended;
//   - no client or member used another cluster that took over a member's address, and that cluster
//     yielded once its seeds led to the real one;
//   - the cluster resumed after a start at which all stores were unreadable;
//   - after brief storage failures on a majority, restarting the members whose Live failed restored
//     the quorums;
//   - a token that was granted after admin.RaiseTokens exceeded its argument;
//   - a rollout that wiped each member once the one before was ready cost no client its lease;
//   - a copy of a running member stopped and kept its data, and neither copies nor forged catalogs
//     made a member stop or replace its store;
//   - members with empty volumes were replaced without a command, unless a quorum needed the
//     volumes;
//   - a member that stayed down was exchanged after Config.ReplaceAfter, if there was a spare;
//   - the loss of a zone stopped a group only if the status had warned of it;
//   - every Watch catches up, and does so before the fault heals if that did not affect it;
//   - a canary's lease was not held past its deadline or past a recovery, and if it was lost,
//     its key is locked for its lock-delay;
//   - a canary's call that was revoked during the faults did not join the queue again, unless its
//     cluster was replaced;
//   - a canary's call returns once its keys are free;
//   - a canary's call that failed left nothing behind, unless its process restarted;
//   - LookupRequest finds a canary's requests;
//   - no member accepted an invalid request, or any proposal during the wait after a recovery;
//   - no member kept more watches of the faulty client than its share, or answered one of its many
//     concurrent linearizable reads with an old state;
//   - the faulty client never had more sessions or bytes than its quota;
//   - every member enforces the policy that was set before the faults;
//   - Close on a member returned within Config.MaxCloseDuration.
//
// The checks for one fault are skipped if it affects the only member.
//
// After some rounds the workers stop. Every scenario must then end, every key must become free, and
// the replicas of each group must be spread over the zones and reach the same state. Groups with
// the same voters must have the same leader.
//
// The cluster may then lose acknowledged state: all disks are wiped, or a restored copy and a stale
// member form a quorum. Tokens must still rise, but leases from before such a loss may overlap
// later ones, unless ephemeral disks were wiped. Clients must follow a rebuilt cluster without a
// restart. If logs conflict, the cluster must recover, by itself or on a command. See loss_test.go,
// where run.missedConflict has the one exception.
//
// Throughout, testcluster.Monitor checks the messages between replicas against the safety
// properties of Raft, and that no vote, acknowledgment, commit or apply precedes its sync. At the
// end, the history must pass history.Check. Labels such as G12 refer to the guarantees in
// docs/reference/guarantees.md.
//
// Start reading at simulate and run.round in run_test.go.
//
// # Limits
//
//   - Some histories are avoided; avoided_test.go lists them.
//   - In an exact replay, a goroutine runs until it blocks. The race detector covers other
//     interleavings.
//   - A power loss discards unsynced data only in the Raft log. The
//     identity and Dragonboat's snapshots are real files, and survive intact.
//   - Storage errors reach only the Raft log. An error in a snapshot file
//     blocks a goroutine forever, which a bubble does not allow.
//   - A pause isolates the node, stops its lease clock, and blocks its log writes and its
//     workers. Its other goroutines and its Raft timers keep running.
//   - Only the clock that measures leases has a rate of its own. Raft's ticks and all timers use
//     the bubble's.
//   - The faulty client does not exhaust connections or buffers. That would legally
//     reclaim the sessions of other clients or refuse them.
//   - An old binary only claims an old machine version. No cluster runs with mixed machine
//     versions.
//   - Work takes no virtual time, so an attacker cannot exhaust a member's CPU. A starved member
//     reads and writes its log late, but its timers, senders and applies add no delay.
//   - The logs omit Dragonboat's messages, as in any bubble.
//
// # Commands
//
//	go test ./coordinator/internal/testing/clustersim        # one seed, in any order of goroutines
//	go run ./internal/replay -time 10m                       # fresh seeds, each of which replays exactly
//	go run ./internal/replay -seed 7 -log 1000000            # one seed; a failure prints more of its logs
//	go run ./internal/replay -seed 7 -shrink                 # find the faults that its failure needs
//	go run ./internal/replay -seed 7 -schedule 1             # the same faults, in another order of goroutines
//	go run ./internal/replay -time 1m -fault slow-disk,kill  # only these kinds of fault
//	go run ./internal/replay -time 1m -allow lost-quorum     # a history that is usually avoided
//
// A failure prints the end of the logs, the settings, the numbered faults, and the command that
// replays it. The flag -help lists the other flags.
//
// With -test.v, the test prints how often it reached each rare path. With -reach, it ends with
// seeds that have only the faults that lead to a path it has missed, and fails if they miss it too.
//
// # Adding a fault
//
// Add it to faultKinds, with its target and a function that returns its effect.
// Keep its state in testcluster.Faults or in network, which run.heal resets. A new kind
// changes the plan of every seed.
//
// A fault must not block a goroutine that holds a sync.Mutex: a bubble's clock advances only
// when no goroutine waits for one. That is why disk delays are injected through
// hooks.Env.OnLogWrite and not in the file system.
//
// # Adding a check
//
//   - To check that members refuse a request, add it to misuses.
//   - To check a sequence of API calls, add it to scenarioKinds, and call scenario.checked.
//   - If the caller itself must suffer the fault, extend the canary.
//   - To check how the cluster reacts to one fault, set checkReaction in its effect.
//   - To check the whole cluster, extend checkProgress or checkSettled.
//
// Use package require only on the bubble's main goroutine, and run.report elsewhere. If a check has
// a precondition, count how often it holds, and list the counter in conditionalPaths or
// rarestPaths.
package clustersim
