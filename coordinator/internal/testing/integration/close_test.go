package integration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
)

// A node can be opened and stopped before its peers have ever run, and can still
// bootstrap with them later.
func TestClose_BeforeBootstrap(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	runInBubble(t, "memory", func(t *testing.T) { testCloseBeforeBootstrap(t, harness.New(t, 3, harness.Stopped)) })
	t.Run("TCP", func(t *testing.T) { testCloseBeforeBootstrap(t, newTCPCluster(t, harness.Stopped)) })
}

func testCloseBeforeBootstrap(t *testing.T, m *harness.Cluster) {
	const starts = 2
	for round := range starts {
		c := m.Node(1).Start()
		require.Equal(t, uint64(round+1), c.Status().Member.Incarnation)
		requireNotReady(t, c)
		blocked := make(chan error, 2)
		started := make(chan struct{}, 2)
		go func() { started <- struct{}{}; blocked <- c.WaitAvailable(context.Background()) }()
		go func() {
			started <- struct{}{}
			_, err := c.Acquire(context.Background(), "key")
			blocked <- err
		}()
		<-started
		<-started
		stop := (*coordinator.Coordinator).Close
		if round%2 == 1 {
			stop = func(c *coordinator.Coordinator) error { return c.Shutdown(harness.Context(t)) }
		}
		require.NoError(t, harness.Call(t, func() error { return stop(c) }))
		for range cap(blocked) {
			require.ErrorIs(t, <-blocked, coordinator.ErrClosed)
		}
		require.ErrorIs(t, c.WaitAvailable(harness.Context(t)), coordinator.ErrClosed)
	}

	var nodes []*coordinator.Coordinator
	for _, n := range m.Nodes() {
		nodes = append(nodes, n.Start())
	}
	for _, c := range nodes {
		require.NoError(t, c.WaitAvailable(harness.Context(t)))
		lease, err := c.Acquire(harness.Context(t), "key")
		require.NoError(t, err)
		harness.Release(t, lease)
		if c.Status().NodeID == 1 {
			require.Equal(t, uint64(starts+1), c.Status().Member.Incarnation)
		}
	}
}

func requireNotReady(t *testing.T, c *coordinator.Coordinator) {
	t.Helper()
	short, cancel := context.WithTimeout(context.Background(), harness.ElectionTimeout)
	defer cancel()
	err := harness.Call(t, func() error { return c.WaitAvailable(short) })
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	require.ErrorContains(t, err, "needs an answer from every address")
	require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))

	ctx, cancelCause := context.WithCancelCause(context.Background())
	cause := errors.New("custom cause")
	defer time.AfterFunc(harness.ElectionTimeout, func() { cancelCause(cause) }).Stop()
	err = harness.Call(t, func() error { return c.WaitAvailable(ctx) })
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, err, cause)
}

func TestClose_WithoutQuorum(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	runInBubble(t, "Shutdown honors its context", func(t *testing.T) {
		c := harness.New(t, 3)
		lease := c.Node(1).Acquire(t, "key")
		c.Isolate(1)
		ctx, cancel := context.WithTimeout(context.Background(), harness.ElectionTimeout*3/4)
		defer cancel()
		node := c.Node(1).Coordinator()
		err := harness.Call(t, func() error { return node.Shutdown(ctx) })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		require.NoError(t, harness.Call(t, node.Close))
		require.NoError(t, harness.Call(t, func() error { return node.Shutdown(ctx) }))
		c.WaitDropped(t, 1)
	})
	runInBubble(t, "leases end before Close blocks", func(t *testing.T) {
		// Block a Raft callback so that Close cannot finish.
		var stuck atomic.Bool
		blocked, unblock := make(chan struct{}), make(chan struct{})
		c := harness.New(t, 3, harness.Prepare(func(node int, p *testcluster.Process) {
			p.Env.OnApply = func(_, _, _ uint64) {
				if node == 1 && stuck.CompareAndSwap(true, false) {
					close(blocked)
					<-unblock
				}
			}
		}))
		node := c.Node(1).Coordinator()
		lease, err := node.Acquire(harness.Context(t), "key")
		require.NoError(t, err)
		stuck.Store(true)
		<-blocked // after the next renewal
		c.Isolate(1)
		closed := make(chan error, 1)
		go func() { closed <- node.Close() }()
		harness.Receive(t, lease.Done())
		require.ErrorIs(t, lease.Err(), coordinator.ErrClosed)
		harness.RequireClosed(t, node)
		select {
		case err := <-closed:
			require.FailNow(t, "Close did not wait for Raft to stop", "%v", err)
		default:
		}
		close(unblock)
		require.NoError(t, <-closed)
	})
}

// The node has released more leases than one batch can hold, and keeps one. The others must not
// wait for their TTL.
func TestClose_ManyLeases(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		const count = 3000
		leases := acquireMany(t, c.Node(1), "key", count, func(int) time.Duration { return harness.TTL })
		first, last := leases[0].Key(), leases[count-1].Key()
		next := []*harness.Pending{c.Node(2).StartAcquire(t, first), c.Node(3).StartAcquire(t, last)}
		c.Node(2).WaitQueueLen(t, first, 1)
		c.Node(2).WaitQueueLen(t, last, 1)
		c.Node(1).Acquire(t, "key")
		for _, lease := range leases {
			require.NoError(t, lease.ReleaseAsync())
		}
		closed := time.Now()
		c.Node(1).Close()
		require.Greater(t, next[0].Lease().Token(), leases[0].Token())
		require.Greater(t, next[1].Lease().Token(), leases[count-1].Token())
		c.WaitFor(t, func() bool { return c.Node(2).GroupStatus("key").Leases == 3 })
		require.Less(t, time.Since(closed), harness.TTL/2)
		lease, err := c.Node(2).TryAcquire(t, leases[count/2].Key())
		require.NoError(t, err)
		require.Greater(t, lease.Token(), leases[count/2].Token())
		require.Zero(t, c.Stats().ExpiriesProposed)
	})
}

// stallSnapshots returns a network that blocks outgoing snapshot chunks while gate is closed, like
// a peer that has stopped reading.
func stallSnapshots(inner netstream.Network, gate *harness.Gate) netstream.Network {
	return &serviceNetwork{Network: inner, service: protocol.ServiceSnapshot, beforeWrite: func(c *serviceConn) error {
		if c.writes == 1 {
			return nil
		}
		passed := make(chan struct{})
		go func() {
			defer close(passed)
			gate.Pass()
		}()
		select {
		case <-passed:
			return nil
		case <-c.ctx.Done():
			return net.ErrClosed
		}
	}}
}

// Close aborts a stalled snapshot transfer, and the next leader sends a new
// snapshot.
func TestClose_WhileSendingSnapshot(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		stall := harness.NewGate()
		defer stall.Open()
		c := harness.New(t, 3, locktest.WithSnapshotEntries(harness.SnapshotEntries), harness.Prepare(func(node int, p *testcluster.Process) {
			if node == 1 {
				p.Env.Network = stallSnapshots(p.Env.Network, stall)
			}
		}))
		sender, lagging := c.Node(1), c.Node(3)
		c.MoveAllLeaders(t, sender.ID())
		lagging.Close()
		sender.CompactLogs(t)
		stall.Close()
		lagging.Restart()
		stall.WaitBlocked(t)

		sender.Close()
		require.NoError(t, lagging.WaitAvailable(harness.Context(t)))
		require.NotZero(t, lagging.Stats().SnapshotsInstalled)
		stall.Open()
		require.NoError(t, sender.Start().WaitAvailable(harness.Context(t)))
	})
}

// Node 2 closes while keys are being granted to its waiters. Every key must reach
// node 3 without an expiry.
func TestClose_RacesWithGrants(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		const rounds, keys = 3, 40
		const latency, releaseInterval = time.Millisecond, time.Millisecond / 2
		delayLinks(c, latency)
		for round := range rounds {
			c.MoveAllLeaders(t, round+1)
			var leases []*coordinator.Lease
			var next, third []*harness.Pending
			for i := range keys {
				key := fmt.Sprintf("key %d", i)
				leases = append(leases, c.Node(1).Acquire(t, key))
				next = append(next, c.Node(2).StartAcquire(t, key))
			}
			waitTotalWaiters(t, c, keys)
			for i := range keys {
				third = append(third, c.Node(3).StartAcquire(t, fmt.Sprintf("key %d", i)))
			}
			waitTotalWaiters(t, c, 2*keys)

			// Close halfway through the releases, when some grants are in flight.
			results := make([]error, keys)
			harness.Parallel(keys+1, func(i int) {
				if i == keys {
					time.Sleep(keys / 2 * releaseInterval)
					c.Node(2).Close()
					return
				}
				time.Sleep(time.Duration(i) * releaseInterval)
				if err := leases[i].Release(harness.Context(t)); err != nil {
					t.Errorf("release: %v", err)
				}
				lease, err := next[i].Result()
				results[i] = err
				if err == nil {
					results[i] = lease.ReleaseAsync()
				}
			})
			granted := 0
			for _, err := range results {
				if err != nil {
					require.ErrorIs(t, err, coordinator.ErrClosed)
					continue
				}
				granted++
			}
			require.NotZero(t, granted)
			require.Less(t, granted, keys)
			for _, l := range third {
				harness.Release(t, l.Lease())
			}
			require.Zero(t, c.Stats().ExpiriesProposed, "round %d", round)
			c.Node(2).Restart()
			require.NoError(t, c.WaitAvailable(harness.Context(t)))
			c.WaitIdle(t)
		}
	})
}

func waitTotalWaiters(t *testing.T, c *harness.Cluster, n int) {
	t.Helper()
	c.WaitFor(t, func() bool {
		total := 0
		for _, g := range c.Node(1).Status().Groups {
			total += g.Waiters
		}
		return total == n
	})
}
