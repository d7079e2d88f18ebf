package harness

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

// Cluster is a locktest.Cluster with test helpers.
type Cluster struct {
	*locktest.Cluster
	// Network has the faults that locktest does not offer.
	Network *testcluster.Network

	processes sync.Map // the latest *testcluster.Process of each node ID
}

// New starts a cluster with this package's TTL, ElectionTimeout and Groups. It allows any TTL, and
// does not balance its leaders.
//
// In a bubble, a single node uses ElectionTimeout as well. Its shorter default
// saves no real time there, and makes Raft tick four times as often.
func New(t testing.TB, nodes int, opts ...locktest.Option) *Cluster {
	t.Helper()
	defaults := locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.TTL = TTL
		cfg.MaxTTL = protocol.MaxTTL
		cfg.Groups = Groups
		cfg.ElectionTimeout = ElectionTimeout
		if nodes == 1 && !clock.InBubble() {
			cfg.ElectionTimeout = member.DefaultSingleNodeElectionTimeout
		}
	})
	fixLeaders := Prepare(func(_ int, p *testcluster.Process) { p.Env.DisableLeaderBalancing = true })
	c := &Cluster{}
	keepNetwork := Option(func(o *testcluster.Options) {
		o.OnNetwork = func(n *testcluster.Network) { c.Network = n }
	})
	keepProcess := Prepare(func(node int, p *testcluster.Process) { c.processes.Store(node, p) })
	c.Cluster = locktest.New(t, nodes, append([]locktest.Option{defaults, fixLeaders, keepNetwork, keepProcess}, opts...)...)
	return c
}

// Option returns an option that can change what locktest does not offer.
func Option(change func(*testcluster.Options)) locktest.Option {
	return testcluster.NewOption(change).(locktest.Option)
}

// DefaultTimeouts is an option that gives the members the production TTL and election timeout.
var DefaultTimeouts = locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.TTL, cfg.ElectionTimeout = 0, 0 })

// Prepare calls change before every start of a member or client. It may change the process's Env.
func Prepare(change func(node int, p *testcluster.Process)) locktest.Option {
	return Option(func(o *testcluster.Options) { o.Prepare = append(o.Prepare, change) })
}

// LeaderBalancing is an option that makes the members balance their leaders, even after MoveLeader.
var LeaderBalancing = Prepare(func(_ int, p *testcluster.Process) {
	p.Env.DisableLeaderBalancing = false
	p.Env.LeadersPinned = nil
})

// Stopped is an option that leaves the members stopped. Start them with Node.Start.
var Stopped = Option(func(o *testcluster.Options) { o.Stopped = true })

// ConsecutiveTokens is an option that stops the token clock. The tokens of a group then count its
// requests, from 1.
var ConsecutiveTokens = Prepare(func(_ int, p *testcluster.Process) { p.Env.TokenClock = func() time.Time { return time.Time{} } })

// Unchecked is an option that disables the Raft monitor. It is only for tests that measure memory,
// because the monitor remembers every entry.
var Unchecked = Option(func(o *testcluster.Options) { o.Report = nil })

// Layout sets Config.Groups and Config.Replicas.
func Layout(groups, replicas int) locktest.Option {
	return locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups, cfg.Replicas = groups, replicas })
}

// Node returns the node with the given ID, starting at 1.
func (c *Cluster) Node(id int) *Node { return &Node{c.Cluster.Node(id), c} }

// AddClient starts an administrator's client whose default lease TTL is TTL.
func (c *Cluster) AddClient(changes ...func(*coordinator.ClientConfig)) *Node {
	withTTL := func(cfg *coordinator.ClientConfig) { cfg.TTL = TTL }
	return &Node{c.AddAdmin(slices.Insert(changes, 0, withTTL)...), c}
}

// AddClientAs is like AddClient for a client that has the given name, and is no administrator.
func (c *Cluster) AddClientAs(name string, changes ...func(*coordinator.ClientConfig)) *Node {
	withTTL := func(cfg *coordinator.ClientConfig) { cfg.TTL = TTL }
	withName := func(cfg *coordinator.ClientConfig) { cfg.Name = name }
	return &Node{c.Cluster.AddClient(slices.Insert(changes, 0, withTTL, withName)...), c}
}

// AddMembers starts count spares, and raises the size by as many. It does not wait for their
// replicas.
func (c *Cluster) AddMembers(t testing.TB, operator *coordinator.Coordinator, count int) {
	t.Helper()
	var added []*coordinator.Coordinator
	for range count {
		added = append(added, c.AddNode().Coordinator())
	}
	cluster, err := admin.Describe(Context(t), operator)
	require.NoError(t, err)
	require.NoError(t, admin.Resize(Context(t), operator, cluster.Size+count))
	for _, n := range added {
		c.WaitFor(t, func() bool { return n.Status().Member.Admitted })
	}
}

// Nodes returns all members in order of ID.
func (c *Cluster) Nodes() (nodes []*Node) {
	for _, n := range c.Cluster.Nodes() {
		nodes = append(nodes, &Node{n, c})
	}
	return nodes
}

// WaitFor waits until cond returns true. It checks again after every log entry, so a cond that
// takes locks would keep virtual time from passing. Use testutil.Poll for that.
func (c *Cluster) WaitFor(t testing.TB, cond func() bool) {
	t.Helper()
	require.NoError(t, c.Await(Context(t), "condition", cond))
}

// WaitIdle waits until no running member or client has an open request. It then
// asserts that the replicas agree and contain no lease, waiter or key.
func (c *Cluster) WaitIdle(t testing.TB) {
	t.Helper()
	running := slices.DeleteFunc(append(c.Cluster.Nodes(), c.Clients()...), func(n *locktest.Node) bool { return !n.Running() })
	c.WaitFor(t, func() bool {
		return !slices.ContainsFunc(running, func(n *locktest.Node) bool { return n.Coordinator().Status().Requests > 0 })
	})
	require.NoError(t, c.WaitEqualDumps(Context(t)))
	for _, n := range running {
		for _, g := range n.Coordinator().Status().Groups {
			require.Zero(t, g.Leases, "leases of group %d on node %d", g.Group, n.ID())
			require.Zero(t, g.Waiters, "waiters of group %d on node %d", g.Group, n.ID())
			require.Zero(t, g.Keys, "keys of group %d on node %d", g.Group, n.ID())
		}
	}
}

// MoveAllLeaders makes node the leader of every group and waits until its status
// shows that.
func (c *Cluster) MoveAllLeaders(t testing.TB, node int) {
	t.Helper()
	c.WaitFor(t, func() bool { return len(c.Node(node).Status().Groups) > 0 })
	for group := 1; group <= len(c.Node(node).Status().Groups); group++ {
		require.NoError(t, c.MoveLeader(Context(t), c.KeyIn(group, "key"), node))
	}
	c.WaitFor(t, func() bool {
		for _, g := range c.Node(node).Coordinator().Status().Groups {
			if int(g.Leader) != node {
				return false
			}
		}
		return true
	})
}

// WaitOtherLeader waits until a node other than old leads the key's group.
func (c *Cluster) WaitOtherLeader(t testing.TB, key string, old int) {
	t.Helper()
	c.WaitFor(t, func() bool {
		leader := c.Leader(key)
		return leader != 0 && leader != old
	})
}

// Dropped returns the number of dropped frames sent to or from node.
func (c *Cluster) Dropped(node int) uint64 {
	dropped := uint64(0)
	for _, n := range c.Nodes() {
		if n.ID() != node {
			dropped += c.Traffic(node, n.ID()).Dropped + c.Traffic(n.ID(), node).Dropped
		}
	}
	return dropped
}

// WaitDropped waits until a frame to or from node has been dropped, which shows
// that a network fault took effect.
func (c *Cluster) WaitDropped(t testing.TB, node int) {
	t.Helper()
	c.WaitFor(t, func() bool { return c.Dropped(node) > 0 })
}

// Counters returns the counters of the node's current process.
func (n *Node) Counters() bridge.Counters { return bridge.AdminOf(n.Coordinator()).Counters() }
