// Package locktest runs a coordinator cluster inside a test. The nodes use real
// Raft and real files, an in-memory network with fault injection, and clocks that
// the test controls.
//
//	func TestJob_StopsWhenLeaseIsLost(t *testing.T) {
//		cluster := locktest.New(t, 3)
//		job := Start(cluster.Node(1).Coordinator())
//		cluster.Isolate(1)
//		<-job.Stopped()
//	}
//
// There is no fake Coordinator. For unit tests, use a cluster of one node.
//
// # Clients
//
// [New] starts the members. [Cluster.AddClient] adds a client, as created by
// [coordinator.Connect]. A client is also a [Node]: it has an ID and a clock, and
// can be stopped, restarted and partitioned. [Cluster.Nodes] and
// [Cluster.WaitReady] cover only the members. See the example for
// [Cluster.AddClient].
//
// # Membership
//
// [Cluster.AddNode] starts a node that can join, and [Node.Wipe] simulates a lost
// disk. Change the membership through any coordinator, as in production:
//
//	admin, n := cluster.Node(1).Coordinator(), cluster.AddNode()
//	err := admin.AddMember(ctx, coordinator.NodeID(n.ID()), n.Address())
//	...
//	err = admin.WaitReconciled(ctx)
//
// A removed member keeps running until the test stops it, and can restart only
// after Wipe. To test a recovery, set Config.Recover through [Node.Restart].
//
// # Faults
//
// [Node.Close] stops a node gracefully, [Node.Kill] simulates a process crash,
// and [Node.Restart] reopens a node on the same data directory. The locks of a
// killed node remain until their TTLs expire, even if it restarts.
//
// Each node measures lease validity and expiry with its own [Clock]. Raft
// elections use real time. To simulate a paused lease holder, freeze its clock and
// isolate it, as in the example for [Clock.Freeze].
//
// Network faults such as [Cluster.Partition] apply to one direction between two
// nodes and last until [Cluster.Heal]. Faults of different kinds combine, and a
// fault replaces an earlier one of the same kind. They persist across restarts
// unless the node's address changes. A node that cannot reach a leader switches to
// another member, so use [Cluster.Isolate] to make it lose a lease.
//
// # Avoiding flaky tests
//
// Wait for events instead of sleeping: use a lease's Done channel, a blocking
// call or [Cluster.Await], with a generous timeout. Use [Cluster.Stats] and
// [Cluster.Traffic] to check that a fault had an effect.
//
// A busy machine can stall long enough for a lease or a queued request to expire.
// To prevent that, use a TTL of an hour. When the test needs an expiry, advance
// the other nodes' clocks by twice the TTL.
//
// TryAcquire, Inspect and LookupRequest return ErrUnavailable after three election
// timeouts or one second, whichever is longer. Tests should retry them.
//
// # Test failures
//
// Functions that fail the test on misuse call t.Fatal, so call them from the test
// goroutine. When a test fails, the cluster prints its network seed and the end of
// the node logs.
package locktest
