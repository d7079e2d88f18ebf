package integration

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

// requireRejected asserts that WaitReady fails with a peer rejection for the
// given reason.
func requireRejected(t *testing.T, n *harness.Node, reason coordinator.RejectReason) *coordinator.PeerRejectedError {
	t.Helper()
	err := n.Coordinator().WaitReady(harness.Context(t))
	require.ErrorIs(t, err, coordinator.ErrPeerRejected)
	var rejected *coordinator.PeerRejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, reason, rejected.Reason, "%v", rejected)
	require.NotEmpty(t, rejected.Detail)
	require.NotEmpty(t, rejected.Advice)
	return rejected
}

// waitRejection waits until c has rejected a peer or been rejected by one.
func waitRejection(t *testing.T, c *coordinator.Coordinator) {
	t.Helper()
	require.Eventually(t, func() bool {
		return slices.ContainsFunc(c.Status().Peers, func(p coordinator.PeerStatus) bool {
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
	rejected := requireRejected(t, node3, coordinator.RejectDirectory)
	require.True(t, rejected.ByPeer)
	require.Equal(t, coordinator.NodeID(2), rejected.Peer)
	require.ErrorIs(t, node3.Status().Err, coordinator.ErrPeerRejected)
	<-node3.Coordinator().Done()
	require.ErrorIs(t, node3.Coordinator().Ready(), coordinator.ErrPeerRejected)
	require.NoError(t, node3.Coordinator().Live())
	_, err = node3.Coordinator().Acquire(harness.Context(t), key)
	require.ErrorIs(t, err, coordinator.ErrClosed)
	require.ErrorIs(t, err, coordinator.ErrPeerRejected)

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
	require.Equal(t, lease.Token(), node2.Inspect(t, key).Holder.Token)
	c.SyncAndAdvance(t, 2*harness.TTL, 1, 2)
	next, err := node2.Coordinator().Acquire(harness.Context(t), key)
	require.NoError(t, err)
	require.Greater(t, next.Token(), lease.Token())
	require.NoError(t, next.Release(harness.Context(t)))
}

func TestAdmission_BootstrapRequiresAllMembers(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	for _, n := range c.Nodes() {
		n.Kill()
		require.NoError(t, os.RemoveAll(n.Dir()))
	}
	node1, node2, node3 := c.Node(1), c.Node(2), c.Node(3)
	node1.Restart()
	node2.Restart()
	c.WaitFor(t, func() bool {
		peers := node1.Status().Peers
		return len(peers) == 2 && peers[0].Reachable && peers[1].Err != nil
	})
	err := node1.Coordinator().WaitReady(shortContext(t))
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	require.ErrorContains(t, err, "node 3 has not admitted this node")
	status := node1.Status()
	require.False(t, status.Admitted)
	require.Len(t, status.Peers, 2)
	require.True(t, status.Peers[0].Reachable)
	require.NoError(t, status.Peers[0].Err)
	require.False(t, status.Peers[1].Reachable)
	require.Error(t, status.Peers[1].Err)
	for _, n := range []*harness.Node{node1, node2} {
		for _, g := range n.Status().Groups {
			require.Zero(t, g.Leader)
		}
	}
	node3.Restart()
	require.NoError(t, c.WaitReady(harness.Context(t)))
	require.True(t, node1.Status().Admitted)

	// After bootstrap, a majority is enough to start.
	for _, n := range c.Nodes() {
		n.Kill()
	}
	node1.Restart()
	node2.Restart()
	require.NoError(t, c.WaitReady(harness.Context(t)))
}

func TestAdmission_WipedMajorityCannotBootstrap(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	for _, n := range c.Nodes() {
		n.Kill()
	}
	for _, n := range c.Nodes()[1:] {
		require.NoError(t, os.RemoveAll(n.Dir()))
	}
	for _, n := range c.Nodes() {
		n.Restart()
	}
	for _, n := range c.Nodes()[1:] {
		rejected := requireRejected(t, n, coordinator.RejectDirectory)
		require.Equal(t, coordinator.NodeID(1), rejected.Peer)
	}
	_, err := c.Node(1).Coordinator().Acquire(shortContext(t), "job")
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	require.ErrorIs(t, err, coordinator.ErrPeerRejected)
}

func TestAdmission_RestoredBackupIsRejected(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	node3 := c.Node(3)
	node3.Kill()
	backup := t.TempDir()
	copyTree(t, node3.Dir(), backup)
	node3.Restart()
	require.NoError(t, c.WaitReady(harness.Context(t)))
	node3.Kill()
	node3.Restart()
	require.NoError(t, c.WaitReady(harness.Context(t)))
	node3.Kill()

	require.NoError(t, os.RemoveAll(node3.Dir()))
	copyTree(t, backup, node3.Dir())
	node3.Restart()
	rejected := requireRejected(t, node3, coordinator.RejectStaleDataDir)
	require.Contains(t, rejected.Detail, "incarnation")
	lease, err := c.Node(1).Coordinator().Acquire(harness.Context(t), "job")
	require.NoError(t, err)
	require.NoError(t, lease.Release(harness.Context(t)))
}

// Only node 2 can detect that node 3 was restored from a backup. If the restored
// node then voted for node 1, the grant committed by nodes 2 and 3 would be lost.
func TestAdmission_RejectedNodeCannotVote(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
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
	requireRejected(t, node3, coordinator.RejectDuplicateNode)
	node1.Restart()
	_, err = node1.Coordinator().Acquire(shortContext(t), key)
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	require.True(t, lease.Held())
	for _, g := range node1.Status().Groups {
		require.Zero(t, g.Leader)
	}
}

// Addresses can be swapped by a mistake in Peers or by stale DNS records.
func TestAdmission_SwappedAddresses(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	node1 := c.Node(1)
	node1.Kill()
	var correct map[coordinator.NodeID]string
	node1.Restart(func(cfg *coordinator.Config) {
		correct = map[coordinator.NodeID]string{1: cfg.Peers[1], 2: cfg.Peers[2], 3: cfg.Peers[3]}
		cfg.Peers[2], cfg.Peers[3] = cfg.Peers[3], cfg.Peers[2]
	})
	waitRejection(t, node1.Coordinator())
	// Its replicas cannot send messages, but any member can relay its requests.
	harness.Release(t, node1.Acquire(t, "job"))
	require.NotEqualValues(t, 1, node1.GroupStatus("job").Via)
	for i, peer := range node1.Status().Peers {
		var rejected *coordinator.PeerRejectedError
		if peer.Err == nil {
			continue // not dialed yet
		}
		require.ErrorAs(t, peer.Err, &rejected)
		require.Equal(t, coordinator.RejectAddress, rejected.Reason)
		require.Equal(t, coordinator.NodeID(3-i), rejected.Peer) // the node that actually responded
		require.ErrorContains(t, rejected, fmt.Sprintf("node %d", 2+i))
	}
	lease, err := c.Node(2).Coordinator().Acquire(harness.Context(t), "job")
	require.NoError(t, err)
	require.NoError(t, lease.Release(harness.Context(t)))

	node1.Restart(func(cfg *coordinator.Config) { cfg.Peers = correct })
	require.NoError(t, node1.WaitReady(harness.Context(t)))
}

func TestAdmission_CorruptNodeCannotBootstrap(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := harness.New(t, 3)
	node3 := c.Node(3)
	cfg := coordinator.Config{}
	node3.Restart(func(c *coordinator.Config) { cfg = *c })
	for _, n := range c.Nodes() {
		n.Kill()
	}
	for _, file := range []string{"identity.json", "incarnation", "peers.json"} {
		original, err := os.ReadFile(filepath.Join(node3.Dir(), file))
		require.NoError(t, err)
		for name, corrupt := range map[string]func(path string) error{
			"missing":   os.Remove,
			"empty":     func(path string) error { return os.Truncate(path, 0) },
			"truncated": func(path string) error { return os.Truncate(path, int64(len(original)/2)) },
			"zeros":     func(path string) error { return os.WriteFile(path, make([]byte, len(original)), 0o600) },
		} {
			if file == "incarnation" && name == "truncated" {
				continue // still a valid number; peers reject it as stale
			}
			require.NoError(t, corrupt(filepath.Join(node3.Dir(), file)))
			_, err := coordinator.Open(context.Background(), cfg)
			require.ErrorIs(t, err, coordinator.ErrDirectoryCorrupt, "%s %s", file, name)
			require.ErrorContains(t, err, node3.Dir())
			require.NoError(t, os.WriteFile(filepath.Join(node3.Dir(), file), original, 0o600))
		}
	}

	// A node that kept its identity but lost its log could vote twice in a term.
	for _, lost := range [][]string{{"raft"}, {"raft", "machines"}, {"raft", "machines", "peers.json"}} {
		original := t.TempDir()
		copyTree(t, node3.Dir(), original)
		for _, name := range lost {
			require.NoError(t, os.RemoveAll(filepath.Join(node3.Dir(), name)))
		}
		_, err := coordinator.Open(context.Background(), cfg)
		require.ErrorIs(t, err, coordinator.ErrDirectoryCorrupt, "without %v", lost)
		require.NoError(t, os.RemoveAll(node3.Dir()))
		copyTree(t, original, node3.Dir())
	}

	// An empty node waits for its peers.
	require.NoError(t, os.RemoveAll(node3.Dir()))
	node3.Restart()
	_, err := node3.Coordinator().Acquire(shortContext(t), "job")
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	require.ErrorContains(t, err, "has not admitted this node")
	require.NoError(t, node3.Status().Err)
}

// A node with an untrusted certificate, or without TLS, cannot join and reports
// the reason.
func TestTLS_RejectsUntrustedNode(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	ca, otherCA := transporttest.NewCA(t), transporttest.NewCA(t)
	issue := func(issuer *transporttest.CA, node uint64, trusted ...*transporttest.CA) transport.TLS {
		spec := transporttest.CertSpec{Cluster: "locktest", Node: node}
		return issuer.Issue(t, t.TempDir(), spec, trusted...)
	}
	certs := map[int]transport.TLS{}
	for node := 1; node <= 3; node++ {
		certs[node] = issue(ca, uint64(node))
	}
	c := harness.New(t, 3, locktest.WithTCP(), locktest.WithConfig(func(node int, cfg *coordinator.Config) {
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
		reason coordinator.RejectReason
	}{
		{"other CA", issue(otherCA, 3), coordinator.RejectCertificate},
		{"other CA, trusts the cluster CA", issue(otherCA, 3, ca), coordinator.RejectCertificate},
		{"no TLS", transport.Insecure, coordinator.RejectHandshake},
	} {
		t.Run(tc.name, func(t *testing.T) {
			node3.Kill()
			node3.Restart(func(cfg *coordinator.Config) { cfg.TLS = tc.tls })
			lease, err := c.Node(1).Coordinator().Acquire(harness.Context(t), key)
			require.NoError(t, err)
			defer func() { require.NoError(t, lease.Release(harness.Context(t))) }()

			waitRejection(t, node3.Coordinator())
			ctx, cancel := context.WithTimeout(context.Background(), 6*locktest.ElectionTimeout)
			defer cancel()
			err = node3.Coordinator().WaitReady(ctx)
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			require.ErrorIs(t, err, coordinator.ErrPeerRejected)
			var rejected *coordinator.PeerRejectedError
			require.ErrorAs(t, err, &rejected)
			require.Equal(t, tc.reason, rejected.Reason, "%v", rejected)
			_, err = node3.Coordinator().TryAcquire(harness.Context(t), c.KeyIn(2, "other"))
			require.ErrorIs(t, err, coordinator.ErrUnavailable)
			require.Equal(t, 3, c.Node(1).GroupStatus(key).OpenSessions, "node 3 opened another session")
		})
	}

	node3.Kill()
	node3.Restart(func(cfg *coordinator.Config) { cfg.TLS = certs[3] })
	lease, err := node3.Coordinator().Acquire(harness.Context(t), key)
	require.NoError(t, err)
	require.NoError(t, lease.Release(harness.Context(t)))
	require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
}

// attacker opens malformed and unauthenticated connections. It is not safe for
// concurrent use.
type attacker struct {
	*transporttest.HostileClients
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
		a.Send(conn, append([]byte("palisade\x01"), bytes.Repeat([]byte{0xff}, 8)...))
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
	ca := transporttest.NewCA(t)
	certs := map[int]transport.TLS{}
	for node := 1; node <= 3; node++ {
		certs[node] = ca.Issue(t, t.TempDir(), transporttest.CertSpec{Cluster: "locktest", Node: uint64(node)})
	}
	var addresses []string
	c := harness.New(t, 3, locktest.WithTCP(), locktest.WithConfig(func(node int, cfg *coordinator.Config) {
		cfg.TLS = certs[node]
		addresses = []string{cfg.Peers[1], cfg.Peers[2], cfg.Peers[3]}
	}))
	var held []*coordinator.Lease
	for _, n := range c.Nodes() {
		lease, err := n.Coordinator().Acquire(harness.Context(t), fmt.Sprint("held by ", n.ID()))
		require.NoError(t, err)
		held = append(held, lease)
	}
	foreign := transporttest.NewCA(t).Issue(t, t.TempDir(), transporttest.CertSpec{Cluster: "locktest", Node: 3})
	pair, err := tls.LoadX509KeyPair(foreign.CertFile, foreign.KeyFile)
	require.NoError(t, err)
	foreignTLS := &tls.Config{Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true, NextProtos: []string{"palisade-messages/1"}}

	heap, goroutines := testutil.HeapBytes(), runtime.NumGoroutine()
	clients := transporttest.NewHostileClients(t, 300)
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
		s := n.Status()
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

// Nodes that disagree on the bootstrap config must not form two clusters. They
// must fail every request and report the differing setting.
func TestAdmission_ConfigMismatchCannotSplitCluster(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	type ids = []coordinator.NodeID
	for _, tc := range []struct {
		field, value, otherValue string
		change                   func(cfg *coordinator.Config, addrs []string)
		changed                  ids // nodes with the other config
		working                  ids // nodes that can bootstrap regardless
		startOrders              []ids
	}{
		{"groups", "3", "6", func(cfg *coordinator.Config, _ []string) { cfg.Groups = 6 },
			ids{3}, nil, []ids{{3, 1, 2}, {1, 2, 3}}},
		{"epoch", "0", "7", func(cfg *coordinator.Config, _ []string) { cfg.Epoch = 7 },
			ids{3}, nil, []ids{{1, 3, 2}}},
		{"cluster", "billing", "reports", func(cfg *coordinator.Config, _ []string) { cfg.Cluster = "reports" },
			ids{3}, nil, []ids{{3, 1, 2}}},
		{"members", "[1 2 3]", "[1 2 3 4 5]", func(cfg *coordinator.Config, addrs []string) { cfg.Peers[4], cfg.Peers[5] = addrs[3], addrs[4] },
			ids{4, 5}, ids{1, 2, 3}, []ids{{4, 5, 1, 2, 3}, {1, 4, 2, 5, 3}, {1, 2, 3, 4, 5}}},
	} {
		for _, order := range tc.startOrders {
			t.Run(fmt.Sprint(tc.field, order), func(t *testing.T) {
				t.Parallel()
				addrs := testutil.ReserveAddrs(t, 5)
				nodes := make(map[coordinator.NodeID]*coordinator.Coordinator)
				defer func() { stopAll(t, slices.Collect(maps.Values(nodes)), (*coordinator.Coordinator).Close) }()
				for _, id := range order {
					cfg := coordinator.Config{
						Dir: t.TempDir(), Cluster: "billing", NodeID: id, Groups: 3,
						Peers: map[coordinator.NodeID]string{1: addrs[0], 2: addrs[1], 3: addrs[2]},
						TLS:   transport.Insecure, ElectionTimeout: locktest.ElectionTimeout, TTL: harness.TTL,
					}
					if slices.Contains(tc.changed, id) {
						tc.change(&cfg, addrs)
					}
					c, err := coordinator.Open(harness.Context(t), cfg)
					require.NoError(t, err)
					nodes[id] = c
				}
				keys := []string{"a", "b", "c"}
				var leases []*coordinator.Lease
				for i, id := range tc.working {
					lease, err := nodes[id].Acquire(harness.Context(t), keys[i])
					require.NoError(t, err)
					leases = append(leases, lease)
				}

				check := func(_ *coordinator.Lease, err error) {
					assert.ErrorIs(t, err, coordinator.ErrUnavailable)
					var rejected *coordinator.PeerRejectedError
					if assert.ErrorAs(t, err, &rejected) {
						assert.Equal(t, coordinator.RejectCluster, rejected.Reason)
						for _, text := range []string{tc.field, tc.value, tc.otherValue} {
							assert.Contains(t, rejected.Detail, text)
						}
					}
				}
				var wg sync.WaitGroup
				for id, c := range nodes {
					if slices.Contains(tc.working, id) {
						continue
					}
					waitRejection(t, c)
					ctx := shortContext(t)
					for _, key := range keys {
						wg.Go(func() { check(c.Acquire(ctx, key)) })
						wg.Go(func() { check(c.TryAcquire(ctx, key)) })
					}
					wg.Go(func() { check(nil, c.WaitReady(ctx)) })
				}
				wg.Wait()
				for _, lease := range leases {
					harness.Release(t, lease)
				}
			})
		}
	}
}
