//go:build unix

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/rpc"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/crashfs"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/locktest/history"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// Each node in turn is killed while it holds a key, and then restarted.
func TestRestart_KilledHolderIsReplaced(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.config.TTL = 2 * time.Second
	c.start(c.ids...)
	c.startWorkers(c.ids...)
	for _, id := range c.ids {
		var held []HeldKey
		c.running[id].call("HoldKeys", 1, &held)
		c.kill(id)
		if id == 1 {
			c.waitForTakeover(held) // the node is still down, so the lease must expire
		}
		c.start(id)
		c.startWorkers(id)
		c.waitForWrites(id)
		c.waitForTakeover(held)
	}
	c.checkLiveness()
	c.finish()
}

// A holder confirms its validity, gets SIGKILL and is restarted at once. A job that it
// started may still be running, so its key must stay locked for the confirmed time.
func TestRestart_KeepsConfirmedValidity(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.config.TTL, c.config.ElectionTimeout = coordinator.DefaultTTL, member.DefaultElectionTimeout
	holders := []nodeID{c.addClient(), 1}
	c.start(c.all()...)
	c.waitReady(c.all()...)
	var standbys sync.WaitGroup
	defer standbys.Wait()
	for i, id := range holders {
		key, standby := fmt.Sprint("job-", id), c.running[c.except(1)[i]]
		var validUntil history.Instant
		c.running[id].call("StartJob", key, &validUntil)
		standbys.Go(func() {
			assert.NoError(t, standby.try("Acquire", key, nil))
			assert.Negative(t, time.Duration(validUntil-history.Now()), "validity of node %d at the next grant", id)
		})
		c.kill(id)
		c.start(id)
		c.running[id].call("RenewSessions", nil, nil)
	}
}

// newCrashCluster starts a cluster under load. When the returned function is
// called, node 1 must still hold a lease that it acquired at the start.
func newCrashCluster(t *testing.T) (c *cluster, finish func()) {
	c = newCluster(t)
	c.config.SnapshotEntries = 64 // exercise log compaction too
	c.start(c.ids...)
	c.startWorkers(c.ids...)
	leases := newCanaries(c, 1)
	return c, func() {
		leases.requireHeld(1, c.ids...)
		c.finish()
	}
}

// crashAndRecover restarts a node so that it crashes during a disk operation. It
// then restarts the node normally and checks that it makes progress.
func (c *cluster) crashAndRecover(id nodeID, crash crashfs.Crash) {
	c.t.Logf("node %d: %+v", id, crash)
	c.kill(id)
	c.nextRound() // avoids waiting for the keys of the killed process
	c.checkRound(c.round - 1)
	cfg := c.nodeConfig(id)
	cfg.Crash = crash
	p := c.spawn(id)
	// The crash may interrupt either call, but Open must not return an error.
	err := p.try("Open", cfg, nil)
	require.NotErrorAs(c.t, err, new(rpc.ServerError))
	if err == nil {
		_ = p.try("StartWorkers", c.workload(), nil)
	}
	require.True(c.t, wasKilled(c.remove(id).wait()), p.output())
	c.start(id)
	c.startWorkers(id)
	c.nextRound()
	c.checkRound(c.round - 1)
	c.waitForWrites(id)
}

// A crash leaves a partial record at the end of the Raft log. The node must drop
// that record on restart and catch up.
func TestCrash_TornLogRecord(t *testing.T) {
	integration(t)
	c, finish := newCrashCluster(t)
	// A WAL record header is 7 bytes, or 11 in a recycled file. A small batch is a
	// few hundred bytes.
	parts := []int{0, 6, 7, 1 + c.rng.IntN(64), 1 + c.rng.IntN(512), 1 + c.rng.IntN(32<<10)}
	for _, tail := range []crashfs.Tail{crashfs.Truncated, crashfs.Zeros, crashfs.Garbage} {
		for _, part := range workload.Shuffled(c.rng, parts)[:testutil.ByTier(0, 2, len(parts))] {
			c.crashAndRecover(3, crashfs.Crash{At: 1 + c.rng.IntN(60), LogOnly: true, Part: part, Tail: tail})
		}
	}
	finish()
}

// A node crashes before, during or after a random disk operation. If it then
// skipped an entry or applied one twice, the replicas would differ.
func TestCrash_EntriesApplyExactlyOnce(t *testing.T) {
	integration(t)
	c, finish := newCrashCluster(t)
	// The early operations belong to Open and the later ones to the workload.
	var crashes []crashfs.Crash
	from := 1
	for _, to := range []int{8, 16, 32, 64, 96, 128, 256, 384, 768} {
		for _, part := range []int{c.rng.IntN(2), 1 + c.rng.IntN(512)} {
			crashes = append(crashes, crashfs.Crash{At: from + c.rng.IntN(to-from), Part: part})
		}
		from = to
	}
	for similar := range slices.Chunk(crashes, testutil.ByTier(3, 3, 1)) {
		c.crashAndRecover(workload.Pick(c.rng, c.except(1)...), workload.Pick(c.rng, similar...))
	}
	finish()
}

// newMovingCluster starts a cluster and then changes its settings, so that each
// node gets a new address and hostname when it restarts.
func newMovingCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.config.TTL, c.config.ElectionTimeout = time.Minute, time.Second
	var newPrefix string
	if err := probeNamespace(t, startInUTSNamespace, "SetHostname", "probe"); err != nil {
		t.Logf("changing only addresses, because a child cannot set its hostname: %v", err)
	} else {
		c.startCmd, c.config.HostnamePrefix, newPrefix = startInUTSNamespace, "old-host-", "new-host-"
	}
	c.start(c.ids...)
	c.waitReady(c.ids...)

	c.config.HostnamePrefix = newPrefix
	for i, addr := range testutil.ReserveAddrs(t, len(c.ids)) {
		c.addrs[c.ids[i]] = strings.Replace(addr, "127.0.0.1", "localhost", 1)
	}
	return c
}

// probeNamespace returns why start cannot start a process, or else the result of a method in it.
func probeNamespace(t *testing.T, start func(*exec.Cmd) error, method string, args any) error {
	cmd := exec.Command("true")
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if err := start(cmd); err != nil {
		return err
	}
	require.NoError(t, cmd.Wait())
	return startStandalone(t, start).try(method, args, nil)
}

// Config.Peers is outdated on the nodes that have yet to restart, and premature on the
// others. They stay connected through the addresses that their peers advertise.
func TestRollingRestart_NewAddresses(t *testing.T) {
	integration(t)
	c := newMovingCluster(t)
	leases := newCanaries(c, c.ids...)
	for _, id := range c.ids {
		c.running[id].call("Drain", nil, nil)
		c.stop("Close", id)
		c.start(id)
		c.waitReady(c.ids...)
		leases.requireRenewable(c.except(id)...)
		leases.acquire(id)
	}
	c.stop("Close", c.ids...)
}

// During a graceful restart the other nodes lose no lease, and no group changes
// term more than twice. The nodes run in this process, because the test advances
// their clocks to force renewals.
func TestRollingRestart_UnderLoad(t *testing.T) {
	testutil.Integration(t)                 // counts elections, so not parallel
	const electionTimeout = 2 * time.Second // avoids spurious elections on a busy machine
	c := locktest.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.ElectionTimeout, cfg.TTL, cfg.MaxTTL = electionTimeout, longTTL, longTTL
	}))
	held, tokens := map[int][]*coordinator.Lease{}, map[string]token.Token{}
	var load [4]sync.WaitGroup // by node ID
	loadCtx, cancel := context.WithCancel(t.Context())
	stopLoad := func() {
		cancel()
		for i := range load {
			load[i].Wait()
		}
	}
	defer stopLoad()
	startLoad := func(id int) {
		coord := c.Node(id).Coordinator()
		for group := 1; group <= locktest.Groups; group++ {
			lease, err := coord.Acquire(testContext(t), c.KeyIn(group, fmt.Sprint("held-", id)))
			require.NoError(t, err)
			require.Greater(t, lease.Token(), tokens[lease.Key()])
			tokens[lease.Key()] = lease.Token()
			held[id] = append(held[id], lease)
			key := c.KeyIn(group, fmt.Sprint("load-", id))
			load[id].Go(func() { assert.NoError(t, cycleKey(loadCtx, coord, key, 20*electionTimeout)) })
		}
	}
	release := func(leases []*coordinator.Lease) {
		for _, lease := range leases {
			require.NoError(t, lease.Release(testContext(t)))
		}
	}
	shutdown := func(id int) {
		node := c.Node(id).Coordinator()
		done := make(chan error, 1)
		go func() { done <- node.Shutdown(testContext(t)) }()
		load[id].Wait()
		release(held[id])
		require.NoError(t, <-done)
		delete(held, id)
	}

	for id := 1; id <= 3; id++ {
		startLoad(id)
	}
	rounds := testutil.ByTier(0, 2, 10)
	var termChanges uint64
	for round := range rounds {
		for id := 1; id <= 3; id++ {
			peer := c.Node(id%3 + 1).Coordinator()
			before := peer.Status().Groups
			shutdown(id)
			c.Node(id).Restart()
			require.NoError(t, c.WaitReady(testContext(t)))
			for i, g := range peer.Status().Groups {
				require.LessOrEqual(t, g.Term, before[i].Term+2, "round %d, node %d, group %d", round, id, g.Group)
				termChanges += g.Term - before[i].Term
			}
			for _, n := range c.Nodes() {
				n.Clock().Advance(longTTL / 5)
			}
			for _, lease := range slices.Concat(held[1], held[2], held[3]) {
				require.NoError(t, lease.EnsureRemaining(testContext(t), longTTL*8/10))
				require.Equal(t, tokens[lease.Key()], lease.Token())
			}
			startLoad(id)
		}
	}
	require.NotZero(t, termChanges, "no restarted node was a leader")
	stopLoad()
	for _, n := range c.Nodes() {
		s := n.Coordinator().Status()
		require.EqualValues(t, rounds+1, s.Member.Incarnation)
		counters := bridge.CountersOf(n.Coordinator())
		require.Zero(t, counters.LostRenewalTimeout+counters.LostExpired+counters.Expiries)
		release(held[n.ID()])
	}
	require.Zero(t, c.Stats().ExpiriesProposed)
	for group := 1; group <= locktest.Groups; group++ {
		waitFor(t, "an empty group", func() bool { return !hasRequests(c.Dumps(group)[0].Text) })
	}
	require.NoError(t, c.WaitEqualDumps(testContext(t)))
}

// cycleKey acquires and releases key until ctx is done or coord closes. Each
// cycle must succeed within timeout.
func cycleKey(ctx context.Context, coord *coordinator.Coordinator, key string, timeout time.Duration) error {
	for ; ctx.Err() == nil; wait.Sleep(ctx, 10*time.Millisecond) {
		cycleCtx, cancel := context.WithTimeout(context.Background(), timeout)
		lease, err := coord.Acquire(cycleCtx, key)
		if err == nil {
			err = lease.Release(cycleCtx)
		}
		cancel()
		if errors.Is(err, coordinator.ErrClosed) {
			break
		}
		if err != nil {
			return err
		}
	}
	return nil
}
