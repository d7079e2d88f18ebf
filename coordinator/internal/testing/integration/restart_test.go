package integration

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// populatedCluster is a three-node cluster with a mix of leases, lease sets and
// waiters.
type populatedCluster struct {
	t       *testing.T
	cluster *harness.Cluster
	keys    []string               // all held keys
	tokens  map[string]token.Token // highest token seen per key
	jobs    []string               // one key per group
	leases  []*coordinator.Lease   // leases on jobs, held by nodes 1 to 3
	waiting sync.WaitGroup
}

func newPopulatedCluster(t *testing.T, opts ...locktest.Option) *populatedCluster {
	p := &populatedCluster{t: t, cluster: harness.New(t, 3, opts...), tokens: make(map[string]token.Token)}
	t.Cleanup(p.waiting.Wait)
	for group := 1; group <= locktest.Groups; group++ {
		p.jobs = append(p.jobs, p.cluster.KeyIn(group, "job"))
	}
	for i, ttl := range []time.Duration{harness.TTL / 2, harness.TTL * 3 / 4, harness.TTL} {
		p.leases = append(p.leases, p.hold(i+1, p.jobs[i], coordinator.WithTTL(ttl),
			coordinator.WithMetadata(fmt.Sprintf("job of node %d", i+1)), coordinator.WithRequestID(fmt.Sprint("request ", i+1))))
	}
	p.hold(1, p.cluster.KeyIn(1, "limited"), coordinator.WithMaxHold(24*time.Hour))
	p.holdAll(3, "{order 17}invoice", "{order 17}stock")
	p.holdAll(2, p.cluster.KeyIn(1, "part"), p.cluster.KeyIn(2, "part"), p.cluster.KeyIn(3, "part"))

	p.queue(3, "first", p.jobs[0])
	p.queue(2, "second", p.jobs[0])
	p.queue(1, "first", p.jobs[2])
	p.queue(3, "second", p.jobs[2])
	p.queue(2, "third", p.jobs[2])
	p.queue(3, "fourth", p.jobs[2])
	p.queue(1, "first", "{order 17}invoice", "{order 17}parcel")
	p.queue(2, "second", "{order 17}parcel") // free, but reserved by the previous waiter
	require.NoError(t, p.cluster.WaitReady(harness.Context(t)))
	return p
}

func (p *populatedCluster) node(i int) *coordinator.Coordinator {
	return p.cluster.Node(i).Coordinator()
}

func (p *populatedCluster) hold(node int, key string, opts ...coordinator.AcquireOption) *coordinator.Lease {
	lease := p.cluster.Node(node).Acquire(p.t, key, opts...)
	p.keys = append(p.keys, key)
	p.tokens[key] = lease.Token()
	return lease
}

func (p *populatedCluster) holdAll(node int, keys ...string) {
	set, err := p.node(node).AcquireAll(harness.Context(p.t), keys)
	require.NoError(p.t, err)
	for _, key := range keys {
		p.keys = append(p.keys, key)
		p.tokens[key], _ = set.Token(key)
	}
}

// queue starts a request and waits until it is queued. The request ends when its
// node stops.
func (p *populatedCluster) queue(node int, metadata string, keys ...string) {
	before := p.totalWaiters()
	c := p.node(node)
	p.waiting.Add(1)
	go func() {
		defer p.waiting.Done()
		_, _ = c.AcquireAll(context.Background(), keys, coordinator.WithMetadata(metadata))
	}()
	p.cluster.WaitFor(p.t, func() bool { return p.totalWaiters() > before })
}

func (p *populatedCluster) totalWaiters() int {
	n := 0
	for _, g := range p.node(1).Status().Groups {
		n += g.Waiters
	}
	return n
}

// dumps returns the state of each group on a node, without the fields that
// renewals change.
func (p *populatedCluster) dumps(node int) []string {
	var all []string
	for group := 1; group <= locktest.Groups; group++ {
		for _, d := range p.cluster.Dumps(group) {
			if d.Node == node {
				all = append(all, withoutRenewals(d.Text))
			}
		}
	}
	return all
}

// storedDumps is like dumps for a stopped node.
func (p *populatedCluster) storedDumps(node int) []string {
	all := harness.StoredDumps(p.t, p.cluster.Node(node).Dir(), node, locktest.Groups)
	for i, dump := range all {
		all[i] = withoutRenewals(dump)
	}
	return all
}

// killAll kills all nodes. It isolates them first, so that nothing commits while
// they stop.
func (p *populatedCluster) killAll() {
	for node := 1; node <= 3; node++ {
		p.cluster.Isolate(node)
	}
	harness.Parallel(3, func(i int) { p.cluster.Node(i + 1).Kill() })
	p.cluster.Heal()
}

// crashAndRecover kills and restarts all nodes, and checks that their state is
// preserved on disk and in memory.
func (p *populatedCluster) crashAndRecover() {
	p.t.Helper()
	before := p.dumps(1)
	for node := 2; node <= 3; node++ {
		require.Equal(p.t, before, p.dumps(node), "node %d", node)
	}
	p.killAll()
	for i, lease := range p.leases {
		require.ErrorIs(p.t, lease.Err(), coordinator.ErrLeaseLost, "lease of node %d", i+1)
	}
	for node := 1; node <= 3; node++ {
		require.Equal(p.t, before, p.storedDumps(node), "node %d", node)
	}
	// Without a quorum, the restarted node cannot open a new session yet.
	p.cluster.Node(1).Restart()
	require.Equal(p.t, before, p.dumps(1))
	p.cluster.Node(2).Restart()
	p.cluster.Node(3).Restart()
	p.requireRecovered()
}

// requireRecovered waits for the old requests to expire. It then checks that every node can
// acquire every key with a greater token, and that no request remains.
func (p *populatedCluster) requireRecovered() {
	p.t.Helper()
	require.NoError(p.t, p.cluster.WaitReady(harness.Context(p.t)))
	p.cluster.WaitFor(p.t, func() bool {
		return !slices.ContainsFunc(p.node(1).Status().Groups, func(g coordinator.GroupStatus) bool { return g.Keys > 0 })
	})
	for _, key := range p.keys {
		for _, n := range p.cluster.Nodes() {
			lease := n.Acquire(p.t, key)
			require.Greater(p.t, lease.Token(), p.tokens[key], "token of %q", key)
			p.tokens[key] = lease.Token()
			harness.Release(p.t, lease)
		}
	}
	require.NoError(p.t, p.cluster.WaitReady(harness.Context(p.t)))
	p.cluster.WaitIdle(p.t)
}

// renewalFields matches the parts of a dump that a renewal changes.
var renewalFields = regexp.MustCompile(`(?m)^(meta .*) applied=\d+|^(session .*) last=\d+ used=\d+(.*?)(?: wall=\d+)?$`)

func withoutRenewals(dump string) string { return renewalFields.ReplaceAllString(dump, "$1$2$3") }

func TestRestart_AllNodes(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	runInBubble(t, "killed together", func(t *testing.T) {
		p := newPopulatedCluster(t)
		p.crashAndRecover()
		for node := 1; node <= 3; node++ {
			require.Equal(t, uint64(2), p.node(node).Status().Member.Incarnation)
		}
	})

	runInBubble(t, "closed one by one", func(t *testing.T) {
		p := newPopulatedCluster(t)
		for _, n := range p.cluster.Nodes() {
			n.Close()
		}
		last := p.storedDumps(3)
		for i, job := range p.jobs { // no holder has released its lease
			lease := fmt.Sprintf(`(?m)^lease \d+\.\d+ token=%d .* %q `, uint64(p.leases[i].Token()), job)
			require.Regexp(t, lease, last[i])
		}
		p.cluster.Node(3).Restart()
		require.Equal(t, last, p.dumps(3))
		p.cluster.Node(1).Restart()
		p.cluster.Node(2).Restart()
		p.requireRecovered()
	})

	runInBubble(t, "holder stays down", func(t *testing.T) {
		p := newPopulatedCluster(t)
		p.killAll()
		first, second := p.cluster.Node(1), p.cluster.Node(2)
		first.Restart()
		second.Restart()
		require.NoError(t, p.cluster.WaitReady(harness.Context(t)))
		key, held := p.jobs[2], p.leases[2].Token()
		info := first.Inspect(t, key)
		require.Equal(t, held, info.Holder.Token)
		require.Equal(t, coordinator.NodeID(3), info.Holder.Node)
		require.Equal(t, "job of node 3", info.Holder.Metadata)
		require.Len(t, info.Waiters, 4)
		for i, metadata := range []string{"first", "second", "third", "fourth"} {
			require.Equal(t, metadata, info.Waiters[i].Metadata)
		}
		_, err := second.TryAcquire(t, key)
		var locked *coordinator.LockedError
		require.ErrorAs(t, err, &locked)
		require.Equal(t, held, locked.Holders[0].Token)
		p.cluster.Node(3).Restart()
		p.requireRecovered()
	})
}

// Downtime of the whole cluster does not count toward a TTL. A lease gets a full
// TTL after the restart, whether its node restarts or stays down.
func TestRestart_AfterOutageLongerThanTTL(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		restarted, down, third := c.Node(1), c.Node(2), c.Node(3)
		a := restarted.Acquire(t, c.KeyIn(2, "a"))
		b := down.Acquire(t, c.KeyIn(2, "b"))
		harness.Parallel(3, func(i int) { c.Node(i + 1).Kill() })
		require.ErrorIs(t, a.Err(), coordinator.ErrLeaseLost)
		time.Sleep(3 * harness.TTL)
		start := time.Now()
		restarted.Restart()
		third.Restart()
		require.NoError(t, c.MoveLeader(harness.Context(t), b.Key(), third.ID()))
		nextA, nextB := restarted.StartAcquire(t, a.Key()), third.StartAcquire(t, b.Key())
		requireGrantedByExpiry(t, start, nextA, nextB)
		require.Greater(t, nextA.Lease().Token(), a.Token())
		require.Greater(t, nextB.Lease().Token(), b.Token())
		require.NotZero(t, c.Stats().ExpiriesProposed)
	})
}

// A node restored from a snapshot can lead: it has the holders, queues, TTLs,
// request IDs and token counters.
func TestSnapshot_ContainsFullState(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3, locktest.WithSnapshotEntries(harness.SnapshotEntries))
		node1, node2, lagging := c.Node(1), c.Node(2), c.Node(3)
		lagging.Kill()
		key := func(name string) string { return c.KeyIn(2, name) }
		longTTL, id := coordinator.WithTTL(3*harness.TTL), coordinator.WithRequestID("request")
		held := node1.Acquire(t, key("mine"), id)
		node1.Acquire(t, key("limited"), longTTL, coordinator.WithMaxHold(3*harness.TTL))
		expiring := node2.Acquire(t, key("dying"))
		lasting := node2.Acquire(t, key("lasting"), longTTL)
		next := node1.StartAcquire(t, key("mine"))
		node1.WaitQueueLen(t, key("mine"), 1)
		last := node1.StartAcquire(t, key("mine"), longTTL)
		node1.WaitQueueLen(t, key("mine"), 2)
		successor := node1.StartAcquire(t, key("dying"), longTTL)
		node1.WaitQueueLen(t, key("dying"), 1)
		node1.CompactLogs(t)
		require.GreaterOrEqual(t, node1.Stats().SnapshotsCreated, uint64(locktest.Groups))

		lagging.Restart()
		require.NoError(t, c.WaitReady(harness.Context(t)))
		require.GreaterOrEqual(t, lagging.Stats().SnapshotsInstalled, uint64(locktest.Groups))
		require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
		require.NoError(t, c.MoveLeader(harness.Context(t), key("mine"), lagging.ID()))

		// Renewal, request lookup and queue order.
		time.Sleep(harness.TTL / 4)
		harness.RequireRenewal(t, held, harness.TTL)
		info := node1.LookupRequest(t, key("mine"), "request")
		require.Equal(t, coordinator.RequestInfo{State: coordinator.RequestHeld, Token: held.Token()}, info)
		harness.Release(t, held)
		second := next.Lease()
		require.Greater(t, second.Token(), lasting.Token())
		last.RequireBlocked()
		harness.Release(t, second)
		harness.Release(t, last.Lease())

		// Each lease of a crashed node expires by its own TTL.
		before := lagging.Stats().ExpiriesProposed
		node2.Kill()
		granted := successor.Lease()
		require.Greater(t, granted.Token(), expiring.Token())
		require.Greater(t, lagging.Stats().ExpiriesProposed, before)
		holder := lagging.Inspect(t, key("lasting")).Holder
		require.NotNil(t, holder)
		require.Equal(t, lasting.Token(), holder.Token)

		node2.Restart()
		require.NoError(t, c.WaitReady(harness.Context(t)))
		require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
	})
}

// Recovery picks the latest snapshot by log index, regardless of terms and file
// times.
func TestSnapshot_RecoveryUsesLatest(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPopulatedCluster(t, locktest.WithSnapshotEntries(harness.SnapshotEntries))
		const terms = 3
		created := func(n *harness.Node) uint64 { return n.Stats().SnapshotsCreated }
		for term := range terms {
			for group := 1; group <= locktest.Groups; group++ {
				leader := (term+group)%3 + 1
				require.NoError(t, p.cluster.MoveLeader(harness.Context(t), p.cluster.KeyIn(group, "any"), leader))
			}
			before := created(p.cluster.Node(1))
			p.cluster.Node(term%3 + 1).CompactLogs(t)
			require.GreaterOrEqual(t, created(p.cluster.Node(1)), before+locktest.Groups)
		}
		p.reverseFileTimes()
		p.crashAndRecover()
	})
}

// reverseFileTimes makes older files look newer, as if the wall clock had run
// backward.
func (p *populatedCluster) reverseFileTimes() {
	p.t.Helper()
	now := time.Now()
	for _, n := range p.cluster.Nodes() {
		require.NoError(p.t, filepath.WalkDir(n.Dir(), func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.Type()&fs.ModeSymlink != 0 {
				return err
			}
			info, err := entry.Info()
			if errors.Is(err, fs.ErrNotExist) {
				return nil // deleted by the running node
			}
			if err != nil {
				return err
			}
			reversed := now.Add(now.Sub(info.ModTime()))
			if err := os.Chtimes(path, reversed, reversed); !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			return nil
		}))
	}
}

// Taking and sending large snapshots must not cause an election or a lost lease.
func TestSnapshot_LargeStateKeepsLeadership(t *testing.T) {
	testutil.Integration(t) // CPU-bound, so not parallel
	synctest.Test(t, func(t *testing.T) {
		const (
			keysPerSet = 64
			sets       = 800
			workers    = 8
		)
		c := harness.New(t, 3, locktest.WithSnapshotEntries(harness.SnapshotEntries))
		node1, node2, lagging := c.Node(1), c.Node(2), c.Node(3)
		for group := 1; group <= locktest.Groups; group++ {
			require.NoError(t, c.MoveLeader(harness.Context(t), c.KeyIn(group, "any"), 1+group%2))
		}
		// Compare terms too, because the same node can win a new election.
		type leadership struct {
			leader coordinator.NodeID
			term   uint64
		}
		leaders := func(n *harness.Node) (all []leadership) {
			for _, g := range n.Status().Groups {
				all = append(all, leadership{g.Leader, g.Term})
			}
			return all
		}
		c.WaitFor(t, func() bool {
			return slices.Equal(leaders(node1), leaders(node2)) && slices.Equal(leaders(node2), leaders(lagging))
		})
		before := leaders(node1)

		held := make([]*coordinator.LeaseSet, sets)
		harness.Parallel(workers, func(worker int) {
			for i := worker; i < sets; i += workers {
				keys := make([]string, keysPerSet)
				for k := range keys {
					keys[k] = fmt.Sprintf("key %d of set %d", k, i)
				}
				set, err := c.Node(1+i%2).Coordinator().AcquireAll(harness.Context(t), keys)
				if err != nil {
					t.Errorf("set %d: %v", i, err)
					return
				}
				held[i] = set
				// Virtual time advances only when running snapshots have ended. Without the pause,
				// their number would depend on how the scheduler ranks them against the requests.
				time.Sleep(time.Millisecond)
			}
		})
		require.False(t, t.Failed())
		for _, n := range []*harness.Node{node1, node2} {
			t.Logf("node %d took %d snapshots", n.ID(), n.Stats().SnapshotsCreated)
			require.Greater(t, n.Stats().SnapshotsCreated, uint64(3*locktest.Groups), "snapshots on node %d", n.ID())
		}
		require.Equal(t, before, leaders(node1))

		lagging.Kill()
		time.Sleep(harness.LogRetention)
		node1.CompactLogs(t)
		installed := lagging.Stats().SnapshotsInstalled
		lagging.Restart()
		time.Sleep(harness.TTL / 4) // all renewals are due
		require.NoError(t, c.WaitReady(harness.Context(t)))
		require.GreaterOrEqual(t, lagging.Stats().SnapshotsInstalled, installed+locktest.Groups)
		require.Equal(t, before, leaders(node1))

		keys := 0
		for _, g := range lagging.Status().Groups {
			keys += g.Keys
		}
		require.Equal(t, sets*keysPerSet, keys)
		for _, set := range held {
			harness.RequireRenewal(t, set, harness.TTL)
		}
	})
}
