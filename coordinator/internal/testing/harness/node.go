package harness

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// Node is a locktest.Node with test helpers.
type Node struct {
	*locktest.Node
	cluster *Cluster
}

// Start is like Restart, and returns the new coordinator.
func (n *Node) Start(changes ...func(*member.Config)) *coordinator.Coordinator {
	n.Restart(changes...)
	return n.Coordinator()
}

// Process returns the latest process of a node that has been started.
func (n *Node) Process() *testcluster.Process {
	p, _ := n.cluster.processes.Load(n.ID())
	return p.(*testcluster.Process)
}

// SetFaults changes the faults of a node that has been started.
func (n *Node) SetFaults(change func(*testcluster.Faults)) { n.Process().Node.SetFaults(change) }

// Status returns the status of the node's coordinator.
func (n *Node) Status() coordinator.Status { return n.Coordinator().Status() }

// GroupStatus returns the node's view of the key's group.
func (n *Node) GroupStatus(key string) coordinator.GroupStatus {
	return n.Status().Groups[n.cluster.Group(key)-1]
}

// Acquire acquires key or fails the test.
func (n *Node) Acquire(t testing.TB, key string, opts ...coordinator.AcquireOption) *coordinator.Lease {
	t.Helper()
	lease, err := n.Coordinator().Acquire(Context(t), key, opts...)
	require.NoError(t, err)
	return lease
}

// TryAcquire calls Coordinator.TryAcquire.
func (n *Node) TryAcquire(t testing.TB, key string, opts ...coordinator.AcquireOption) (*coordinator.Lease, error) {
	return n.Coordinator().TryAcquire(Context(t), key, opts...)
}

// AcquireUntilTimeout waits one election timeout for a held key and returns the error.
func (n *Node) AcquireUntilTimeout(t testing.TB, key string, opts ...coordinator.AcquireOption) error {
	t.Helper()
	_, err := n.Coordinator().Acquire(Context(t), key, append(opts, coordinator.WithWaitTimeout(ElectionTimeout))...)
	require.Error(t, err)
	return err
}

// Inspect calls Coordinator.Inspect or fails the test.
func (n *Node) Inspect(t testing.TB, key string) coordinator.KeyInfo {
	t.Helper()
	info, err := n.Coordinator().Inspect(Context(t), key)
	require.NoError(t, err)
	return info
}

// LookupRequest calls Coordinator.LookupRequest or fails the test.
func (n *Node) LookupRequest(t testing.TB, key, id string) coordinator.RequestInfo {
	t.Helper()
	info, err := n.Coordinator().LookupRequest(Context(t), key, id)
	require.NoError(t, err)
	return info
}

// WaitQueueLen waits until the node sees exactly want waiters for key.
func (n *Node) WaitQueueLen(t testing.TB, key string, want int) {
	t.Helper()
	got := -1
	err := n.cluster.Await(Context(t), "queue length", func() bool {
		info, err := n.Coordinator().Inspect(Context(t), key)
		got = len(info.Waiters)
		return err == nil && got == want
	})
	require.NoError(t, err, "got %d waiters for %q, want %d", got, key, want)
}

// CompactLogs writes enough entries to compact every group's Raft log. The
// cluster must run in a bubble, and use locktest.WithSnapshotEntries(SnapshotEntries).
func (n *Node) CompactLogs(t testing.TB) {
	t.Helper()
	c := n.cluster
	for group := 1; group <= Groups; group++ {
		key := c.KeyIn(group, "churn")
		for range 2 * SnapshotEntries {
			Release(t, n.Acquire(t, key))
			synctest.Wait() // for the snapshots that truncate the log, which the writes could outrun
		}
	}
	require.NoError(t, c.WaitAvailable(Context(t)))
}

// Pending is an Acquire call running in the background.
type Pending struct {
	// Cancel cancels the call's context.
	Cancel context.CancelFunc

	t     testing.TB
	done  chan struct{}
	lease *coordinator.Lease
	err   error
}

// StartAcquire calls Coordinator.Acquire in a new goroutine.
func (n *Node) StartAcquire(t testing.TB, key string, opts ...coordinator.AcquireOption) *Pending {
	ctx, cancel := context.WithCancel(Context(t))
	p := &Pending{t: t, Cancel: cancel, done: make(chan struct{})}
	c := n.Coordinator()
	go func() {
		defer close(p.done)
		p.lease, p.err = c.Acquire(ctx, key, opts...)
	}()
	return p
}

// Done returns a channel that is closed when the call returns.
func (p *Pending) Done() <-chan struct{} { return p.done }

// Result waits for the call and returns its results.
func (p *Pending) Result() (*coordinator.Lease, error) {
	<-p.done
	return p.lease, p.err
}

// Lease waits for the call, asserts that it succeeded and returns the lease.
func (p *Pending) Lease() *coordinator.Lease {
	p.t.Helper()
	<-p.done
	require.NoError(p.t, p.err)
	return p.lease
}

// Err waits for the call, asserts that it failed and returns the error.
func (p *Pending) Err() error {
	p.t.Helper()
	<-p.done
	require.Error(p.t, p.err)
	return p.err
}

// Returned reports whether the call has returned.
func (p *Pending) Returned() bool { return wait.IsClosed(p.done) }

// RequireBlocked asserts that the call has not returned.
func (p *Pending) RequireBlocked() {
	p.t.Helper()
	if p.Returned() {
		require.FailNow(p.t, "Acquire returned early", "lease %v, error %v", p.lease, p.err)
	}
}

// UseLeader makes calls in the group of key until the client n has moved to its leader.
func (n *Node) UseLeader(t testing.TB, key string) {
	t.Helper()
	testutil.Poll(t, "the client to use the leader", func() bool {
		Release(t, n.Acquire(t, n.cluster.KeyIn(n.cluster.Group(key), "use-leader")))
		return int(n.GroupStatus(key).Via) == n.cluster.Leader(key)
	})
}
