package integration

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/member/host"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// gatedTTL is the lease TTL of a gatedCluster.
const gatedTTL = coordinator.DefaultTTL

// gatedCluster is a three-node, single-group cluster whose internal loops can be
// stalled, as by a slow disk, while the network keeps working.
type gatedCluster struct {
	t       *testing.T
	network *memnet.Network
	nodes   []*gatedNode
	// failover lets a stalled node use another member.
	failover atomic.Bool
}

type gatedNode struct {
	*coordinator.Coordinator
	controls hooks.Controls
	apply    *harness.Gate // when closed, stalls the node after it applies a log entry
	batches  *harness.Gate // when closed, stalls the node while it builds a batch
	disk     *harness.Gate // when closed, stalls access to the Raft log
}

// checkFailover fails the handshakes of the router's dials unless c.failover is set.
func (c *gatedCluster) checkFailover(conn *serviceConn) error {
	if conn.writes == 1 && !c.failover.Load() {
		return errors.New("failover is disabled")
	}
	return nil
}

// newGatedCluster starts the nodes and waits until they are ready.
func newGatedCluster(t *testing.T, changes ...func(*hooks.Env, *member.Config)) *gatedCluster {
	c := &gatedCluster{t: t, network: memnet.New(0)}
	dir := t.TempDir() // removed after c.stop runs
	t.Cleanup(c.stop)
	peers := make(map[coordinator.NodeID]string)
	for i := 1; i <= 3; i++ {
		peers[coordinator.NodeID(i)] = c.address(i)
	}
	for i := 1; i <= 3; i++ {
		n := &gatedNode{apply: harness.NewGate(), batches: harness.NewGate(), disk: harness.NewGate()}
		env := hooks.Env{
			OnApply: n.apply.Pass, DisableLeaderBalancing: true,
			Network:     &serviceNetwork{Network: c.network.Host(c.address(i)), service: protocol.ServiceRelay, beforeWrite: c.checkFailover},
			FileSystems: host.FileSystems{Log: errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(errorfs.Op) error { n.disk.Pass(); return nil }))},
			Wall:        func() time.Time { n.batches.Pass(); return time.Now() },
			OnOpen:      func(controls hooks.Controls) { n.controls = controls },
		}
		cfg := member.Config{
			Dir: filepath.Join(dir, fmt.Sprint("node-", i)), Cluster: "gated", NodeID: coordinator.NodeID(i), Peers: peers,
			Groups: 1, TLS: transport.Insecure, ElectionTimeout: time.Second,
		}
		for _, change := range changes {
			change(&env, &cfg)
		}
		opened, err := member.Open(hooks.With(harness.Context(t), env), cfg)
		require.NoError(t, err)
		n.Coordinator = opened
		c.nodes = append(c.nodes, n)
	}
	for _, n := range c.nodes {
		require.NoError(t, n.WaitReady(harness.Context(t)))
	}
	// Wait until the startup batches are applied, so that a gate stalls only batches
	// that the test causes.
	poll(t, "session registration", func() bool {
		return !slices.ContainsFunc(c.nodes, func(n *gatedNode) bool { return n.Status().Groups[0].OpenSessions < 3 })
	})
	return c
}

func (c *gatedCluster) address(node int) string { return fmt.Sprintf("gated-%d:7400", node) }

func (c *gatedCluster) node(i int) *gatedNode { return c.nodes[i-1] }

func (c *gatedCluster) stop() {
	c.network.HealAll()
	for _, n := range c.nodes {
		n.apply.Open()
		n.batches.Open()
		n.disk.Open()
	}
	harness.Parallel(len(c.nodes), func(i int) {
		if err := c.nodes[i].controls.Kill(); err != nil {
			c.t.Errorf("node %d: %v", i+1, err)
		}
	})
}

func (n *gatedNode) leader() int {
	leader, _ := n.controls.Leader(1)
	return int(leader)
}

func (n *gatedNode) applied() uint64 { return n.Status().Groups[0].AppliedIndex }

func (c *gatedCluster) moveLeader(node int) {
	c.t.Helper()
	poll(c.t, "leadership transfer", func() bool {
		if leader := c.node(node).leader(); leader != node && leader != 0 {
			// The request is dropped while another transfer is in progress.
			_ = c.node(leader).controls.TransferLeadership(1, uint64(node))
		}
		for _, n := range c.nodes {
			if n.leader() != node {
				return false
			}
		}
		return true
	})
	synctest.Wait() // until the nodes have handled the change
}

// A member whose replica is stalled keeps its lease and acquires through another
// member. It returns to its own replica afterwards.
func TestStall_ServesThroughAnotherMember(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for _, stalled := range []string{"apply loop", "disk"} {
		for role, leader := range map[string]int{"leader": 1, "follower": 2} {
			runInBubble(t, stalled+" of a "+role, func(t *testing.T) {
				c, ctx := newGatedCluster(t), harness.Context(t)
				c.moveLeader(leader)
				n := c.node(1)
				held, err := n.Acquire(ctx, "held")
				require.NoError(t, err)
				gate := n.apply
				if stalled == "disk" {
					gate = n.disk
				}
				serve := func() {
					time.Sleep(gatedTTL / 4)
					harness.RequireRenewal(t, held, gatedTTL)
					lease, err := n.Acquire(ctx, "key")
					require.NoError(t, err)
					info, err := n.Inspect(harness.Context(t), "key")
					require.NoError(t, err)
					require.Equal(t, lease.Token(), info.Holder.Token)
					harness.Release(t, lease)
				}
				local := func() bool { return n.Status().Groups[0].Via == 1 }

				c.failover.Store(true)
				gate.Close()
				for range 5 { // longer than the TTL
					serve()
				}
				require.False(t, local())
				require.NoError(t, n.Ready())

				gate.Open()
				poll(t, "return to the local replica", local)
				serve()
				harness.Release(t, held)
			})
		}
	}
}

// A leader with a stalled apply loop commits its renewals but never sees them
// applied. If it cannot use another member, its lease must end at the
// deadline that it had before the stall.
func TestStall_UnappliedRenewalDoesNotExtendLease(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newGatedCluster(t)
		ctx := harness.Context(t)
		a, b := c.node(1), c.node(2)
		c.moveLeader(1)
		lease, err := a.Acquire(ctx, "key")
		require.NoError(t, err)
		a.apply.Close()
		next := make(chan *coordinator.Lease, 1)
		go func() {
			second, err := b.Acquire(ctx, "key")
			if err != nil {
				t.Errorf("acquire: %v", err)
			}
			next <- second
		}()
		a.apply.WaitBlocked(t)
		stalled, deadline := a.applied(), time.Now().Add(lease.Remaining())

		time.Sleep(gatedTTL / 8) // forces EnsureRemaining to renew
		renewed := make(chan error, 1)
		go func() { renewed <- lease.EnsureRemaining(ctx, gatedTTL*85/100) }()
		poll(t, "renewal applied on node 2", func() bool { return b.applied() > stalled+1 })
		require.Empty(t, renewed)
		require.Empty(t, next)

		time.Sleep(time.Until(deadline))
		require.False(t, lease.Held())
		require.ErrorIs(t, <-renewed, coordinator.ErrLeaseLost)
		require.Equal(t, stalled, a.applied())
		require.Empty(t, next)

		a.apply.Open()
		second := <-next
		require.Greater(t, second.Token(), lease.Token())
		require.NoError(t, a.WaitReady(ctx))
		require.ErrorIs(t, lease.Err(), coordinator.ErrLeaseLost)
		require.ErrorIs(t, lease.EnsureRemaining(ctx, 1), coordinator.ErrLeaseLost)
		require.NoError(t, second.Release(ctx))
	})
}

// A node pauses between building a request and sending it. The resulting grant is
// already past its validity period, so the node must release it and request the
// key again.
func TestStall_DelayedRequestGetsFreshLease(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newGatedCluster(t)
		ctx := harness.Context(t)
		a, b := c.node(1), c.node(2)
		c.moveLeader(3)
		a.batches.Close()
		first := make(chan *coordinator.Lease, 1)
		go func() {
			lease, err := a.Acquire(ctx, "key")
			if err != nil {
				t.Errorf("acquire: %v", err)
			}
			first <- lease
		}()
		a.batches.WaitBlocked(t)

		// Meanwhile, node 2 uses the key and a TTL passes.
		earlier, err := b.Acquire(ctx, "key")
		require.NoError(t, err)
		harness.Release(t, earlier)
		time.Sleep(gatedTTL)
		require.Empty(t, first)

		a.batches.Open()
		lease := <-first
		require.True(t, lease.Held())
		require.Greater(t, lease.Remaining(), gatedTTL/2)
		require.Greater(t, lease.Token(), earlier.Token()+1) // the late grant consumed a token
		third := make(chan *coordinator.Lease, 1)
		go func() {
			lease, err := c.node(3).Acquire(ctx, "key")
			if err != nil {
				t.Errorf("acquire: %v", err)
			}
			third <- lease
		}()
		poll(t, "node 3 queued", func() bool {
			info, err := b.Inspect(ctx, "key")
			return err == nil && len(info.Waiters) == 1 && info.Holder.Token == lease.Token()
		})
		require.NoError(t, lease.Release(ctx))
		require.Greater(t, (<-third).Token(), lease.Token())
	})
}

// A new leader that has not applied all committed entries must return
// ErrUnavailable instead of a stale result.
func TestStall_NewLeaderServesNoStaleState(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	requireUnavailable := func(t *testing.T, n *gatedNode) {
		t.Helper()
		_, err := n.TryAcquire(harness.Context(t), "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		_, err = n.Inspect(harness.Context(t), "key")
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
	}
	holder := func(t *testing.T, n *gatedNode) token.Token {
		t.Helper()
		require.NoError(t, n.WaitReady(harness.Context(t)))
		info, err := n.Inspect(harness.Context(t), "key")
		require.NoError(t, err)
		require.NotNil(t, info.Holder)
		var locked *coordinator.LockedError
		_, err = n.TryAcquire(harness.Context(t), "key")
		require.ErrorAs(t, err, &locked)
		require.Equal(t, info.Holder.Token, locked.Holders[0].Token)
		return info.Holder.Token
	}
	// Node 3 lacks the grant in both cases, so only node 2 can be elected.
	runInBubble(t, "committed by the old leader", func(t *testing.T) {
		c := newGatedCluster(t)
		node1, node2, node3 := c.node(1), c.node(2), c.node(3)
		c.moveLeader(1)
		node2.apply.Close()
		_, err := node1.Acquire(harness.Context(t), "filler")
		require.NoError(t, err)
		node2.apply.WaitBlocked(t)
		c.network.Isolate(c.address(3))
		lease, err := node1.Acquire(harness.Context(t), "key")
		require.NoError(t, err)
		fence, committed := lease.Token(), node1.applied()
		require.NoError(t, node1.controls.Kill())
		c.network.Rejoin(c.address(3))

		requireUnavailable(t, node2)
		requireUnavailable(t, node3)
		require.Less(t, node2.applied(), committed)
		node2.apply.Open()
		require.Equal(t, fence, holder(t, node2))
		require.Equal(t, fence, holder(t, node3))
		require.Equal(t, 2, node3.leader())
	})
	runInBubble(t, "committed by the new leader", func(t *testing.T) {
		c, fence := electStalledNode(t)
		node2, node3 := c.node(2), c.node(3)
		require.Less(t, node2.applied(), node3.applied())
		requireUnavailable(t, node2)
		node2.apply.Open()
		require.Equal(t, fence, holder(t, node2))
		require.Equal(t, fence, holder(t, node3))
	})
}

// electStalledNode replicates a grant to node 2 only, kills the leader and lets
// node 2 win the election with its apply loop stalled. It returns the grant's
// token.
func electStalledNode(t *testing.T) (*gatedCluster, token.Token) {
	t.Helper()
	c := newGatedCluster(t)
	node1, node2, node3 := c.node(1), c.node(2), c.node(3)
	c.moveLeader(1)
	node2.apply.Close()
	// Node 2 receives the entries, but its acknowledgments are dropped.
	c.network.Isolate(c.address(3))
	c.network.BlackHole(c.address(2), c.address(1))
	var wg sync.WaitGroup
	for _, key := range []string{"filler", "key"} {
		sent := node1.Status().Batches
		wg.Go(func() {
			_, _ = node1.Acquire(context.Background(), key) // fails when the node is killed
		})
		poll(t, "batch sent", func() bool { return node1.Status().Batches > sent })
	}
	traffic := func() uint64 { return c.network.Stats(c.address(1), c.address(2)).Sent }
	sent := traffic()
	poll(t, "entry delivered", func() bool { return traffic() > sent+2 })
	poll(t, "acknowledgment dropped", func() bool {
		return c.network.Stats(c.address(2), c.address(1)).Dropped > 0
	})
	require.NoError(t, node1.controls.Kill())
	wg.Wait()
	c.network.Rejoin(c.address(3))

	poll(t, "election", func() bool { return node3.leader() > 1 })
	require.Equal(t, 2, node3.leader())
	node2.apply.WaitBlocked(t)
	require.NoError(t, node3.WaitReady(harness.Context(t)))
	info, err := node3.Inspect(harness.Context(t), "key")
	require.NoError(t, err)
	require.NotNil(t, info.Holder)
	return c, info.Holder.Token
}
