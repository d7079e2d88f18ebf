package integration

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/netstream"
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

// serviceNetwork calls beforeWrite before each write on the connections that a process dials to one
// service. An error fails the write. It finds the service's name in the hello, so TLS must be off.
type serviceNetwork struct {
	netstream.Network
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
