package integration

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

func TestMain(m *testing.M) { harness.Main(m) }

// Settings for the tests that run in real time. Load on the machine can then neither
// expire a lease nor cause an election.
const (
	realTimeTTL             = member.DefaultMaxTTL
	realTimeElectionTimeout = 2 * time.Second
)

// newTCPCluster starts three members that use sockets, and therefore real time.
func newTCPCluster(t *testing.T, opts ...locktest.Option) *harness.Cluster {
	t.Helper()
	realTime := locktest.WithConfig(func(_ int, cfg *member.Config) { useRealTime(cfg) })
	return harness.New(t, 3, append(opts, locktest.WithTCP(), realTime)...)
}

func useRealTime(cfg *member.Config) {
	cfg.TTL, cfg.ElectionTimeout = realTimeTTL, realTimeElectionTimeout
}

// runInBubble runs f as a parallel subtest in its own bubble.
func runInBubble(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, f)
	})
}

// poll sleeps until cond returns true. Unlike Cluster.WaitFor, it allows cond to take locks.
// WaitFor checks again after every log entry, so such a cond would keep virtual time
// from passing.
func poll(t *testing.T, description string, cond func() bool) {
	t.Helper()
	const interval = 20 * time.Millisecond
	for deadline := time.Now().Add(harness.Timeout); !cond(); time.Sleep(interval) {
		require.True(t, time.Now().Before(deadline), "timed out waiting for %s", description)
	}
}

// requireGrantedByExpiry asserts that the requests are granted between one and two TTLs
// after start.
func requireGrantedByExpiry(t *testing.T, start time.Time, requests ...*harness.Pending) {
	t.Helper()
	time.Sleep(time.Until(start.Add(harness.TTL - time.Nanosecond)))
	for _, request := range requests {
		request.RequireBlocked()
	}
	for _, request := range requests {
		request.Lease()
	}
	require.LessOrEqual(t, time.Since(start), 2*harness.TTL)
}

// delayLinks adds latency between all running nodes. Without it, a request takes no
// virtual time, so no timer can fire while it is in flight.
func delayLinks(c *harness.Cluster, latency time.Duration) {
	nodes := append(c.Cluster.Nodes(), c.Clients()...)
	for _, from := range nodes {
		for _, to := range nodes {
			if from != to {
				c.Delay(from.ID(), to.ID(), latency, latency)
			}
		}
	}
}

// manualCluster is a three-node cluster whose nodes the test opens one at a time,
// with hooks that locktest does not expose.
type manualCluster struct {
	t       *testing.T
	dir     string
	network *memnet.Network // nil for TCP
	peers   map[coordinator.NodeID]string
}

func newManualCluster(t *testing.T, tcp bool) *manualCluster {
	m := &manualCluster{t: t, dir: t.TempDir(), peers: make(map[coordinator.NodeID]string)}
	addresses := []string{"node-1:7400", "node-2:7400", "node-3:7400"}
	if tcp {
		addresses = testutil.ReserveAddrs(t, len(addresses))
	} else {
		m.network = memnet.New(1)
	}
	for i, address := range addresses {
		m.peers[coordinator.NodeID(i+1)] = address
	}
	return m
}

func (m *manualCluster) nodeDir(id coordinator.NodeID) string {
	return filepath.Join(m.dir, fmt.Sprintf("node-%d", id))
}

// open starts a node and closes it during test cleanup.
func (m *manualCluster) open(id coordinator.NodeID, env hooks.Env, changes ...func(*member.Config)) *coordinator.Coordinator {
	m.t.Helper()
	cfg := member.Config{
		Dir: m.nodeDir(id), Cluster: "manual", NodeID: id, Peers: maps.Clone(m.peers), TLS: transport.Insecure,
		Groups: locktest.Groups, ElectionTimeout: locktest.ElectionTimeout, TTL: harness.TTL,
	}
	if m.network == nil {
		useRealTime(&cfg)
	}
	for _, change := range changes {
		change(&cfg)
	}
	if m.network != nil && env.Network == nil {
		env.Network = m.network.Host(cfg.Peers[id])
	}
	c, err := member.Open(hooks.With(context.Background(), env), cfg)
	require.NoError(m.t, err)
	m.t.Cleanup(func() { require.NoError(m.t, c.Close()) })
	return c
}

// serviceNetwork calls beforeWrite before each write on the connections that a process dials to one
// service. An error fails the write. It finds the service's name in the hello, so TLS must be off.
type serviceNetwork struct {
	transport.Network
	service     string
	beforeWrite func(c *serviceConn) error
}

func (n *serviceNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	c := &serviceConn{Conn: conn, network: n}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c, nil
}

type serviceConn struct {
	net.Conn
	network  *serviceNetwork
	ctx      context.Context // canceled by Close
	cancel   context.CancelFunc
	writes   int // that have begun; the first is the hello
	selected bool
}

func (c *serviceConn) Write(p []byte) (int, error) {
	c.writes++
	if c.writes == 1 {
		c.selected = bytes.Contains(p, []byte(c.network.service))
	}
	if c.selected {
		if err := c.network.beforeWrite(c); err != nil {
			_ = c.Close()
			return 0, err
		}
	}
	return c.Conn.Write(p)
}

func (c *serviceConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

// stopAll stops the nodes concurrently, so that their waits for a quorum overlap.
func stopAll(t *testing.T, nodes []*coordinator.Coordinator, stop func(*coordinator.Coordinator) error) {
	harness.Parallel(len(nodes), func(i int) {
		if err := stop(nodes[i]); err != nil {
			t.Errorf("stop node %d: %v", nodes[i].Status().NodeID, err)
		}
	})
}

// waitElection waits until node sees a term greater than term in the key's group,
// and returns the difference.
func waitElection(t *testing.T, c *harness.Cluster, node int, key string, term uint64) uint64 {
	t.Helper()
	c.WaitFor(t, func() bool { return c.Node(node).GroupStatus(key).Term > term })
	return c.Node(node).GroupStatus(key).Term - term
}

// framesSent returns the number of frames that three members have sent each other.
func framesSent(c *harness.Cluster) (sent uint64) {
	for _, link := range [][2]int{{1, 2}, {1, 3}, {2, 1}, {2, 3}, {3, 1}, {3, 2}} {
		sent += c.Traffic(link[0], link[1]).Sent
	}
	return sent
}

// servedBy returns the number of groups that n reaches through member.
func servedBy(n, member *harness.Node) (groups int) {
	for _, g := range n.Status().Groups {
		if int(g.Via) == member.ID() {
			groups++
		}
	}
	return groups
}

// acquireMany acquires count keys in the group of the hash tag.
func acquireMany(t *testing.T, n *harness.Node, tag string, count int, ttl func(i int) time.Duration) []*coordinator.Lease {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*harness.Timeout)
	defer cancel()
	const workers = 256
	leases, errs := make([]*coordinator.Lease, count), make([]error, workers)
	var next atomic.Int64
	harness.Parallel(workers, func(worker int) {
		for i := int(next.Add(1)) - 1; i < count && errs[worker] == nil; i = int(next.Add(1)) - 1 {
			leases[i], errs[worker] = n.Coordinator().Acquire(ctx, fmt.Sprintf("{%s}%d-%d", tag, n.ID(), i), coordinator.WithTTL(ttl(i)))
		}
	})
	for _, err := range errs {
		require.NoError(t, err)
	}
	return leases
}
