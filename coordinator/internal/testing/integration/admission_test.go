package integration

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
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
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

// shortContext returns a context that expires after a few election timeouts.
func shortContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 6*harness.ElectionTimeout)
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
		require.ErrorContains(t, err, "group 1 has no quorum without node-3")

		// Node 2 keeps running, but has no quorum.
		_, err = node2.Coordinator().Acquire(shortContext(t), key)
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.NoError(t, node2.Status().Err)
		require.False(t, wait.IsClosed(node2.Coordinator().Done()), "node 2 stopped")
		require.Zero(t, node2.Status().Groups[0].Leader)

		// The grant survives on node 1.
		node1.Restart()
		require.NoError(t, node2.WaitAvailable(harness.Context(t)))
		require.Equal(t, lease.Token(), node2.Inspect(t, key).Holder.Token)
		next, err := node2.Coordinator().Acquire(harness.Context(t), key)
		require.NoError(t, err)
		require.Greater(t, next.Token(), lease.Token())
		require.NoError(t, next.Release(harness.Context(t)))
	})
}

// The cluster runs in virtual time, because a member that a busy machine delays has reason to warn.
//
// Dragonboat has one logger per process, and its records go only to the members outside a bubble.
// So an idle member outside the bubble collects them. The test is not parallel, or that member
// would also collect the records of other tests.
func TestAdmission_RoutineChangesLogNoWarnings(t *testing.T) {
	testutil.Integration(t)
	var collectorLogs testutil.Buffer
	collector := harness.New(t, 1, locktest.WithLogger(slog.New(slog.NewTextHandler(&collectorLogs, nil))))

	synctest.Test(t, func(t *testing.T) {
		var logs testutil.Buffer
		c := harness.New(t, 3, locktest.WithLogger(slog.New(slog.NewTextHandler(&logs, nil))))
		ctx := harness.Context(t)
		spare := c.AddNode()
		c.WaitFor(t, func() bool { return testcluster.CheckCaughtUp(spare.Coordinator()) == nil })
		require.NoError(t, admin.RemoveMember(ctx, c.Node(2).Coordinator(), 1))
		require.NoError(t, spare.WaitVoter(ctx))
		c.WaitFor(t, func() bool { return strings.Contains(logs.String(), "continuing with an empty store") })
		c.Node(1).Close()
		synctest.Wait()
		for line := range strings.Lines(logs.String()) {
			require.Regexp(t, "level=INFO|insecure mode", line, "%s", logs.String())
		}
	})

	collector.Node(1).Close() // flushes its log
	for line := range strings.Lines(collectorLogs.String()) {
		fromDragonboat := strings.Contains(line, " engine=")
		if fromDragonboat {
			require.Contains(t, line, "level=INFO", "%s", collectorLogs.String())
		}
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

func TestTLS_DNSNames(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	ca, ctx, expires := tlstest.NewCA(t), harness.Context(t), time.Now().Add(time.Hour).Truncate(time.Second)
	// An impostor adds a rule of its own, to pass the check of its local certificate.
	issue := func(name string, extra transport.NameRules) transport.TLS {
		files := ca.Issue(t, t.TempDir(), tlstest.CertSpec{DNSNames: []string{"locks.test", name}, NotAfter: expires})
		files.Mapper = transport.DNSMapper(transport.NameRules{
			Members: append(extra.Members, "node-{name}.locks.test"),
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
	worker, operator := connect("worker.apps.test", transport.NameRules{}), connect("alice.ops.test", transport.NameRules{})
	for _, co := range []*coordinator.Coordinator{c.Node(1).Coordinator(), c.Node(2).Coordinator(), c.Node(3).Coordinator(), worker} {
		lease, err := co.Acquire(ctx, "key")
		require.NoError(t, err)
		require.NoError(t, lease.Release(ctx))
		require.WithinDuration(t, expires, co.Status().TLSExpiry.Certificate, 0)
	}
	lease, err := worker.Acquire(ctx, "key")
	require.NoError(t, err)
	for co, want := range map[*coordinator.Coordinator]error{worker: coordinator.ErrPermissionDenied, operator: nil} {
		require.ErrorIs(t, co.Revoke(ctx, "key", lease.Token(), "test"), want)
	}

	var rejected *protocol.PeerRejectedError
	impostor := connect("worker.apps.test", transport.NameRules{Admins: []string{"worker=worker.apps.test"}})
	require.ErrorAs(t, impostor.WaitAvailable(ctx), &rejected)
	require.Equal(t, "identity", rejected.Reason)
	require.Contains(t, rejected.Detail, `certificate is for client "worker", want admin "worker"`)

	c.Node(3).Kill()
	c.Node(3).Restart(func(cfg *member.Config) {
		cfg.TLS = issue("worker.apps.test", transport.NameRules{Members: []string{"worker.apps.test"}})
	})
	c.WaitFor(t, func() bool { return errors.As(c.Node(3).Status().Peers[0].Err, &rejected) })
	require.Equal(t, "identity", rejected.Reason)
	require.True(t, rejected.ByPeer)
	require.Contains(t, rejected.Detail, `certificate is for client "worker", want member`)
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
		locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.TLS = ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "locktest", Member: true})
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
	var rounds atomic.Int64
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
				rounds.Add(1)
			}
		})
	}
	testutil.Poll(t, "several rounds of replays", func() bool { return int(rounds.Load()) >= 2*len(c.Nodes()) })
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
	type ids = []int
	for _, tc := range []struct {
		field, value, otherValue string
		change                   func(cfg *member.Config)
		changed                  ids // nodes with the other config
		startOrders              []ids
	}{
		{"Groups", "3", "6", func(cfg *member.Config) { cfg.Groups = 6 },
			ids{3}, []ids{{3, 1, 2}, {1, 2, 3}}},
		{"cluster", "billing", "reports", func(cfg *member.Config) { cfg.Cluster = "reports" },
			ids{3}, []ids{{3, 1, 2}}},
		{"Size", "5", "3", func(cfg *member.Config) { cfg.Size = 3 },
			ids{3, 4, 5}, []ids{{4, 5, 1, 2, 3}}},
	} {
		for _, order := range tc.startOrders {
			runInBubble(t, fmt.Sprint(tc.field, order), func(t *testing.T) {
				m := harness.New(t, len(order), harness.Stopped)
				nodes := map[int]*coordinator.Coordinator{}
				for _, id := range order {
					nodes[id] = m.Node(id).Start(func(cfg *member.Config) {
						cfg.Cluster = "billing"
						if slices.Contains(tc.changed, id) {
							tc.change(cfg)
						}
					})
				}
				keys := []string{"a", "b", "c"}
				check := func(_ *coordinator.Lease, err error) {
					assert.ErrorIs(t, err, coordinator.ErrUnavailable)
					for _, text := range []string{tc.field, tc.value, tc.otherValue} {
						assert.ErrorContains(t, err, text)
					}
				}
				var wg sync.WaitGroup
				for _, c := range nodes {
					ctx := shortContext(t)
					for _, key := range keys {
						wg.Go(func() { check(c.Acquire(ctx, key)) })
						wg.Go(func() { check(c.TryAcquire(ctx, key)) })
					}
					wg.Go(func() { check(nil, c.WaitAvailable(ctx)) })
				}
				wg.Wait()
			})
		}
	}
}
