package integration

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/topology"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

// waitRejection waits until c has rejected a peer or been rejected by one.
func waitRejection(t *testing.T, c *coordinator.Coordinator) {
	t.Helper()
	require.Eventually(t, func() bool {
		return slices.ContainsFunc(c.Status().Peers, func(p topology.PeerStatus) bool {
			return errors.Is(p.Err, coordinator.ErrPeerRejected)
		})
	}, harness.Timeout, 20*time.Millisecond, "node %d reports no rejection", c.Status().NodeID)
}

// shortContext returns a context that expires after a few election timeouts.
func shortContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 6*locktest.ElectionTimeout)
	t.Cleanup(cancel)
	return ctx
}

func copyTree(t *testing.T, from, to string) {
	t.Helper()
	require.NoError(t, os.CopyFS(to, os.DirFS(from)))
}

// Nodes 1 and 3 commit a grant. Then node 1 crashes and node 3 loses its data.
// Nodes 2 and 3 must not elect a leader, because neither has the grant.
func TestAdmission_WipedNodeCannotVote(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		node1, node2, node3 := c.Node(1), c.Node(2), c.Node(3)
		key := c.KeyIn(1, "job")
		require.NoError(t, c.MoveLeader(harness.Context(t), key, 1))
		before := c.Dumps(1)
		c.Isolate(2)
		lease, err := node1.Coordinator().Acquire(harness.Context(t), key)
		require.NoError(t, err)
		require.Equal(t, before[1].Text, c.Dumps(1)[1].Text) // node 2 missed the grant

		node3.Kill()
		node1.Kill()
		require.NoError(t, os.RemoveAll(node3.Dir()))
		c.Heal()
		node3.Restart()
		c.WaitFor(t, func() bool {
			return strings.Contains(fmt.Sprint(node3.Status().Member.Err), "automatic replacement is waiting")
		})
		var rejected *protocol.PeerRejectedError
		c.WaitFor(t, func() bool {
			return errors.As(node2.Status().Peers[1].Err, &rejected) && rejected.Reason == "directory"
		})
		_, err = node3.Coordinator().Acquire(shortContext(t), key)
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.ErrorContains(t, err, "group 1 has no quorum without node 3")

		// Node 2 keeps running, but has no quorum.
		_, err = node2.Coordinator().Acquire(shortContext(t), key)
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.NoError(t, node2.Status().Err)
		select {
		case <-node2.Coordinator().Done():
			require.Fail(t, "node 2 stopped")
		default:
		}
		require.Zero(t, node2.Status().Groups[0].Leader)

		// The grant survives on node 1.
		node1.Restart()
		require.NoError(t, node2.WaitReady(harness.Context(t)))
		require.Equal(t, lease.Token(), node2.Inspect(t, key).Holder.Token)
		next, err := node2.Coordinator().Acquire(harness.Context(t), key)
		require.NoError(t, err)
		require.Greater(t, next.Token(), lease.Token())
		require.NoError(t, next.Release(harness.Context(t)))
	})
}

func TestAdmission_RoutineChangesLogNoWarnings(t *testing.T) {
	testutil.Integration(t) // not parallel, because Dragonboat's logger is global; a bubble would not receive its output
	var logs testutil.Buffer
	c := newTCPCluster(t, locktest.WithLogger(slog.New(slog.NewTextHandler(&logs, nil))))
	ctx, admin := harness.Context(t), c.Node(2).Coordinator()
	waitLogged := func(text string) { c.WaitFor(t, func() bool { return strings.Contains(logs.String(), text) }) }
	n := c.AddNode()
	waitLogged("palisadectl member add 4")
	require.NoError(t, admin.AddMember(ctx, 4, n.Address()))
	require.NoError(t, admin.WaitReconciled(ctx))
	require.NoError(t, admin.RemoveMember(ctx, 1))
	require.NoError(t, admin.WaitReconciled(ctx))
	waitLogged("archived the previous data")
	c.Node(1).Close()
	for line := range strings.Lines(logs.String()) {
		assert.Regexp(t, "level=INFO|insecure mode", line)
	}
}

// Only node 2 can detect that node 3 was restored from a backup. If the restored
// node then voted for node 1, the grant committed by nodes 2 and 3 would be lost.
func TestAdmission_RejectedNodeCannotVote(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		node1, node2, node3 := c.Node(1), c.Node(2), c.Node(3)
		key := c.KeyIn(1, "job")
		node3.Kill()
		backup := t.TempDir()
		copyTree(t, node3.Dir(), backup)
		node1.Kill()
		node3.Restart() // only node 2 sees this incarnation
		lease, err := node2.Coordinator().Acquire(harness.Context(t), key)
		require.NoError(t, err)

		node3.Kill()
		require.NoError(t, os.RemoveAll(node3.Dir()))
		copyTree(t, backup, node3.Dir())
		c.Partition(1, 2)
		c.Partition(2, 1)
		node3.Restart()
		c.WaitFor(t, func() bool { return errors.Is(node3.Status().Member.Err, member.ErrRolledBack) })
		require.NoError(t, node3.Coordinator().Live())
		node1.Restart()
		_, err = node1.Coordinator().Acquire(shortContext(t), key)
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.True(t, lease.Held())
		for _, g := range node1.Status().Groups {
			require.Zero(t, g.Leader)
		}
	})
}

// Addresses can be swapped by a mistake in Peers or by stale DNS records.
func TestAdmission_AddressChanges(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := harness.New(t, 3)
		c.Node(3).Kill() // the quorum needs node 1
		c.Node(1).Restart(func(cfg *member.Config) {
			cfg.Peers[1], cfg.Peers[2], cfg.Peers[3] = "moved:7400", cfg.Peers[3], cfg.Peers[2]
		})
		harness.Release(t, c.Node(1).Acquire(t, "job"))
		c.WaitFor(t, func() bool { return c.Node(2).Status().Member.Cluster.Members[0].Address == "moved:7400" })
		var rejected *protocol.PeerRejectedError
		c.WaitFor(t, func() bool { return errors.As(c.Node(1).Status().Peers[1].Err, &rejected) })
		require.Equal(t, "address", rejected.Reason)
		require.EqualValues(t, 2, rejected.Peer) // the node that responded
		c.Node(3).Restart()
		require.NoError(t, c.WaitReady(harness.Context(t)))
	})
}

func TestTLS_DNSNames(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	ca, ctx, expires := tlstest.NewCA(t), harness.Context(t), time.Now().Add(time.Hour).Truncate(time.Second)
	// An impostor adds a rule of its own, to pass the check of its local certificate.
	issue := func(name string, extra transport.NameRules) transport.TLS {
		files := ca.Issue(t, t.TempDir(), tlstest.CertSpec{DNSNames: []string{"locks.test", name}, NotAfter: expires})
		files.Mapper = transport.DNSMapper(transport.NameRules{
			Members: append(extra.Members, "node-{id}.locks.test"),
			Clients: []string{"{name}.apps.test"},
			Admins:  append(extra.Admins, "{name}.ops.test"),
		})
		return files
	}
	c := newTCPCluster(t, locktest.WithConfig(func(node int, cfg *member.Config) {
		cfg.TLS = issue(fmt.Sprintf("node-%d.locks.test", node), transport.NameRules{})
	}))
	connect := func(name string, extra transport.NameRules) *coordinator.Coordinator {
		return c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name, cfg.TLS, cfg.TTL = "", issue(name, extra), realTimeTTL }).Coordinator()
	}
	worker, admin := connect("worker.apps.test", transport.NameRules{}), connect("alice.ops.test", transport.NameRules{})
	for _, co := range []*coordinator.Coordinator{c.Node(1).Coordinator(), c.Node(2).Coordinator(), c.Node(3).Coordinator(), worker} {
		lease, err := co.Acquire(ctx, "key")
		require.NoError(t, err)
		require.NoError(t, lease.Release(ctx))
		require.WithinDuration(t, expires, co.Status().TLSExpiry.Certificate, 0)
	}
	lease, err := worker.Acquire(ctx, "key")
	require.NoError(t, err)
	for co, want := range map[*coordinator.Coordinator]error{worker: coordinator.ErrPermissionDenied, admin: nil} {
		require.ErrorIs(t, co.Revoke(ctx, "key", lease.Token(), "test"), want)
	}

	var rejected *protocol.PeerRejectedError
	impostor := connect("worker.apps.test", transport.NameRules{Admins: []string{"worker=worker.apps.test"}})
	require.ErrorAs(t, impostor.WaitReady(ctx), &rejected)
	require.Equal(t, "identity", rejected.Reason)
	require.Contains(t, rejected.Detail, `certificate is for client "worker", want admin "worker"`)

	for name, owner := range map[string]string{"node-2.locks.test": "node 2", "worker.apps.test": `client "worker"`} {
		c.Node(3).Kill()
		c.Node(3).Restart(func(cfg *member.Config) {
			cfg.TLS = issue(name, transport.NameRules{Members: []string{"3=" + name}})
		})
		c.WaitFor(t, func() bool { return errors.As(c.Node(3).Status().Peers[0].Err, &rejected) })
		require.Equal(t, "identity", rejected.Reason)
		require.True(t, rejected.ByPeer)
		require.Contains(t, rejected.Detail, "certificate is for "+owner+", want node 3")
	}
}

// A node with an untrusted certificate, or without TLS, cannot join and reports
// the reason.
func TestTLS_RejectsUntrustedNode(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	ca, otherCA := tlstest.NewCA(t), tlstest.NewCA(t)
	issue := func(issuer *tlstest.CA, node uint64, trusted ...*tlstest.CA) transport.TLS {
		spec := tlstest.CertSpec{Cluster: "locktest", Node: node}
		return issuer.Issue(t, t.TempDir(), spec, trusted...)
	}
	certs := map[int]transport.TLS{}
	for node := 1; node <= 3; node++ {
		certs[node] = issue(ca, uint64(node))
	}
	c := newTCPCluster(t, locktest.WithConfig(func(node int, cfg *member.Config) {
		cfg.TLS = certs[node]
	}))
	key := c.KeyIn(1, "job")
	for _, n := range c.Nodes() {
		lease, err := n.Coordinator().Acquire(harness.Context(t), key)
		require.NoError(t, err)
		require.NoError(t, lease.Release(harness.Context(t)))
	}

	node3 := c.Node(3)
	for _, tc := range []struct {
		name   string
		tls    transport.TLS
		reason string
	}{
		{"other CA", issue(otherCA, 3), "certificate"},
		{"other CA, trusts the cluster CA", issue(otherCA, 3, ca), "certificate"},
		{"no TLS", transport.Insecure, "handshake"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			node3.Kill()
			node3.Restart(func(cfg *member.Config) { cfg.TLS = tc.tls })
			lease, err := c.Node(1).Coordinator().Acquire(harness.Context(t), key)
			require.NoError(t, err)
			defer func() { require.NoError(t, lease.Release(harness.Context(t))) }()

			waitRejection(t, node3.Coordinator())
			ctx, cancel := context.WithTimeout(context.Background(), 6*locktest.ElectionTimeout)
			defer cancel()
			err = node3.Coordinator().WaitReady(ctx)
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			require.ErrorIs(t, err, coordinator.ErrPeerRejected)
			var rejected *protocol.PeerRejectedError
			require.ErrorAs(t, err, &rejected)
			require.Equal(t, tc.reason, rejected.Reason, "%v", rejected)
			_, err = node3.Coordinator().Acquire(shortContext(t), c.KeyIn(2, "other"))
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			require.Equal(t, 3, c.Node(1).GroupStatus(key).OpenSessions, "node 3 opened another session")
		})
	}

	node3.Kill()
	node3.Restart(func(cfg *member.Config) { cfg.TLS = certs[3] })
	lease, err := node3.Coordinator().Acquire(harness.Context(t), key)
	require.NoError(t, err)
	require.NoError(t, lease.Release(harness.Context(t)))
	require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
}

// attacker opens malformed and unauthenticated connections. It is not safe for
// concurrent use.
type attacker struct {
	*tlstest.HostileClients
	rng     *rand.Rand
	foreign *tls.Config
}

func (a *attacker) attack(address string) {
	conn := a.Dial(address)
	if conn == nil {
		return
	}
	switch a.rng.IntN(6) {
	case 0: // random bytes
		noise := make([]byte, 1+a.rng.IntN(2000))
		for at := range noise {
			noise[at] = byte(a.rng.Uint32())
		}
		a.Send(conn, noise)
	case 1: // oversized plaintext frame
		a.Send(conn, append([]byte("palisade/1"), bytes.Repeat([]byte{0xff}, 9)...))
	case 2: // oversized TLS record
		a.Send(conn, []byte{0x16, 3, 1, 0xff, 0xff})
	case 3: // stalled handshake
		_, _ = conn.Write([]byte{0x16, 3, 1, 1, 0, 1, 0, 0, 252, 3, 3})
		a.Stay(conn)
	case 4: // idle connection
		a.Stay(conn)
	default: // certificate from another CA
		a.Send(tls.Client(conn, a.foreign), []byte("payload"))
	}
}

// A flood of hostile connections must not cost a lease, block progress or leak
// memory. The test measures the heap, so it does not run in parallel.
func TestTLS_HostileConnections(t *testing.T) {
	testutil.Integration(t)
	connections := testutil.ByTier[int64](0, 1000, 10_000)
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	ca := tlstest.NewCA(t)
	certs := map[int]transport.TLS{}
	for node := 1; node <= 3; node++ {
		certs[node] = ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "locktest", Node: uint64(node)})
	}
	var addresses []string
	c := newTCPCluster(t, locktest.WithConfig(func(node int, cfg *member.Config) {
		cfg.TLS = certs[node]
		addresses = []string{cfg.Peers[1], cfg.Peers[2], cfg.Peers[3]}
	}))
	var held []*coordinator.Lease
	for _, n := range c.Nodes() {
		lease, err := n.Coordinator().Acquire(harness.Context(t), fmt.Sprint("held by ", n.ID()))
		require.NoError(t, err)
		held = append(held, lease)
	}
	foreign := tlstest.NewCA(t).Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "locktest", Node: 3})
	pair, err := tls.LoadX509KeyPair(foreign.CertFile, foreign.KeyFile)
	require.NoError(t, err)
	foreignTLS := &tls.Config{Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true, NextProtos: []string{"palisade/1"}}

	heap, goroutines := testutil.HeapBytes(), runtime.NumGoroutine()
	clients := tlstest.NewHostileClients(t, 300)
	defer clients.Close()
	var dialed, peak atomic.Int64
	var attacking sync.WaitGroup
	for worker := range uint64(24) {
		a := &attacker{HostileClients: clients, rng: rand.New(rand.NewPCG(seed, worker)), foreign: foreignTLS}
		attacking.Go(func() {
			for n := dialed.Add(1); n <= connections; n = dialed.Add(1) {
				a.attack(addresses[n%3])
				if n%1000 == 0 {
					peak.Store(max(peak.Load(), testutil.HeapBytes()))
				}
			}
		})
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		attacking.Wait()
	}()
	rounds := 0
	for working := true; working; rounds++ {
		co := c.Node(1 + rounds%3).Coordinator()
		require.NoError(t, co.Do(harness.Context(t), fmt.Sprint("work ", rounds%10), func(context.Context, *coordinator.Lease) error { return nil }))
		select {
		case <-done:
			working = false
		default:
		}
	}
	for _, lease := range held {
		require.NoError(t, lease.Err())
		require.NoError(t, lease.Release(harness.Context(t)))
	}
	for _, n := range c.Nodes() {
		s := n.Counters()
		require.Zero(t, s.LostRenewalTimeout+s.LostExpired+s.Expiries, "node %d", n.ID())
	}
	t.Logf("%d connections, %d rounds, heap %d KiB before, %d KiB at peak", connections, rounds, heap>>10, peak.Load()>>10)
	require.Less(t, peak.Load(), heap+64<<20)
	clients.Close()
	c.WaitFor(t, func() bool {
		runtime.Gosched()
		return runtime.NumGoroutine() <= goroutines+8 // Raft and the transport start a few on demand
	})
	require.Less(t, testutil.HeapBytes(), heap+16<<20)
}

// replayClientHello sends hello on count connections at once, and waits until the member at address
// has answered or closed each.
func replayClientHello(clients *tlstest.HostileClients, address string, hello []byte, count int) {
	var conns []net.Conn
	for range count {
		if conn := clients.Dial(address); conn != nil {
			conns = append(conns, conn)
		}
	}
	for _, conn := range conns {
		_, _ = conn.Write(hello)
	}
	for _, conn := range conns {
		_, _ = conn.Read(make([]byte, 1))
		conn.Close()
	}
}

// The replays come from the members' own address, and each makes a member sign. The test loads the
// processors, so it does not run in parallel.
func TestTLS_ReplayedClientHellos(t *testing.T) {
	testutil.Integration(t)
	const replays, warning = 1000, "TLS handshakes are being throttled"
	ca := tlstest.NewCA(t)
	var logs testutil.Buffer
	c := newTCPCluster(t,
		locktest.WithLogger(slog.New(slog.NewTextHandler(&logs, nil))),
		locktest.WithConfig(func(node int, cfg *member.Config) {
			cfg.TLS = ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "locktest", Node: uint64(node)})
		}))
	connect := func() *coordinator.Coordinator {
		return c.AddClient(func(cfg *coordinator.ClientConfig) {
			cfg.Name = ""
			cfg.TLS = ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "locktest", Client: "worker"})
			cfg.TTL = realTimeTTL
		}).Coordinator()
	}
	var held []*coordinator.Lease
	acquire := func(co *coordinator.Coordinator) {
		lease, err := co.Acquire(harness.Context(t), fmt.Sprint("held ", len(held)))
		require.NoError(t, err)
		held = append(held, lease)
	}
	for _, n := range c.Nodes() {
		acquire(n.Coordinator())
	}
	acquire(connect())

	hello := tlstest.ClientHello(t, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"palisade/1"}})
	clients := tlstest.NewHostileClients(t, 0)
	start := time.Now()
	var stopped atomic.Bool
	var flood sync.WaitGroup
	stop := func() {
		stopped.Store(true)
		flood.Wait()
	}
	defer stop()
	for _, n := range c.Nodes() {
		flood.Go(func() {
			for !stopped.Load() {
				replayClientHello(clients, n.Address(), hello, replays)
			}
		})
	}
	poll(t, "a warning", func() bool { return strings.Contains(logs.String(), warning) })
	acquire(connect())
	stop()

	for _, lease := range held {
		require.NoError(t, lease.Err())
		require.NoError(t, lease.Release(harness.Context(t)))
	}
	for _, n := range c.Nodes() {
		s := n.Counters()
		require.Zero(t, s.LostRenewalTimeout+s.LostExpired+s.Expiries, "node %d", n.ID())
	}
	intervals := 1 + int(time.Since(start)/(10*time.Second))
	require.LessOrEqual(t, strings.Count(logs.String(), warning), len(c.Nodes())*intervals)
}

// Nodes that disagree on the bootstrap config must not form two clusters. They
// must fail every request and report the differing setting.
func TestAdmission_ConfigMismatchCannotSplitCluster(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	type ids = []coordinator.NodeID
	for _, tc := range []struct {
		field, value, otherValue string
		change                   func(cfg *member.Config, addrs []string)
		changed                  ids // nodes with the other config
		startOrders              []ids
	}{
		{"Groups", "3", "6", func(cfg *member.Config, _ []string) { cfg.Groups = 6 },
			ids{3}, []ids{{3, 1, 2}, {1, 2, 3}}},
		{"cluster", "billing", "reports", func(cfg *member.Config, _ []string) { cfg.Cluster = "reports" },
			ids{3}, []ids{{3, 1, 2}}},
		{"Peers", "[1 2 3]", "[1 2 3 4 5]", func(cfg *member.Config, addrs []string) { cfg.Peers[4], cfg.Peers[5] = addrs[3], addrs[4] },
			ids{3, 4, 5}, []ids{{4, 5, 1, 2, 3}}},
	} {
		for _, order := range tc.startOrders {
			runInBubble(t, fmt.Sprint(tc.field, order), func(t *testing.T) {
				m := newManualCluster(t, false)
				addrs := []string{m.peers[1], m.peers[2], m.peers[3], "node-4:7400", "node-5:7400"}
				nodes := make(map[coordinator.NodeID]*coordinator.Coordinator)
				defer func() { stopAll(t, slices.Collect(maps.Values(nodes)), (*coordinator.Coordinator).Close) }()
				for _, id := range order {
					nodes[id] = m.open(id, hooks.Env{}, func(cfg *member.Config) {
						cfg.Cluster = "billing"
						if slices.Contains(tc.changed, id) {
							tc.change(cfg, addrs)
						}
					})
				}
				keys := []string{"a", "b", "c"}
				check := func(_ *coordinator.Lease, err error) {
					assert.ErrorIs(t, err, coordinator.ErrUnavailable)
					var rejected *protocol.PeerRejectedError
					if assert.ErrorAs(t, err, &rejected) {
						assert.Equal(t, "cluster", rejected.Reason)
						for _, text := range []string{tc.field, tc.value, tc.otherValue} {
							assert.Contains(t, rejected.Detail, text)
						}
					}
				}
				var wg sync.WaitGroup
				for _, c := range nodes {
					waitRejection(t, c)
					ctx := shortContext(t)
					for _, key := range keys {
						wg.Go(func() { check(c.Acquire(ctx, key)) })
						wg.Go(func() { check(c.TryAcquire(ctx, key)) })
					}
					wg.Go(func() { check(nil, c.WaitReady(ctx)) })
				}
				wg.Wait()
			})
		}
	}
}
