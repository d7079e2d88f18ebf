package coordinator_test

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

func TestConnect_InvalidConfig(t *testing.T) {
	t.Parallel()
	type config = coordinator.ClientConfig
	ca := tlstest.NewCA(t)
	worker := ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "billing", Client: "worker"})
	node := ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "billing", Member: true})
	for name, tt := range map[string]struct {
		change   func(*config)
		wantText []string
	}{
		"zero value":         {func(c *config) { *c = config{} }, []string{"Cluster is missing", "Seeds is empty", "TLS"}},
		"bad seeds":          {func(c *config) { c.Seeds = []string{"a", ":1", "0.0.0.0:1"} }, []string{"Seeds[0]", "Seeds[1]", "Seeds[2]"}},
		"bad Cluster":        {func(c *config) { c.TLS, c.Cluster = transport.Insecure, "a/b" }, []string{"Cluster", "a/b"}},
		"bad Name":           {func(c *config) { c.TLS, c.Name = transport.Insecure, "a/b" }, []string{"Name", "a/b"}},
		"Name not certified": {func(c *config) { c.Name = "admin" }, []string{`"admin"`, `"worker"`}},
		"space in Instance":  {func(c *config) { c.Instance = "a b" }, []string{`Instance is "a b"`}},
		"long Instance":      {func(c *config) { c.Instance = strings.Repeat("i", 129) }, []string{"Instance", "128"}},
		"short TTL":          {func(c *config) { c.TTL = time.Millisecond }, []string{"TTL is 1ms"}},
		"negative limit":     {func(c *config) { c.Limits.MaxKeys = -1 }, []string{"Limits.MaxKeys is -1"}},
		"nil observer":       {func(c *config) { c.Observers = []coordinator.Observer{nil} }, []string{"Observers[0] is nil"}},
		"missing key":        {func(c *config) { c.TLS.KeyFile = "missing.key" }, []string{"missing.key"}},
		"member certificate": {func(c *config) { c.TLS = node }, []string{"palisade://billing/member", "palisade://billing/client/"}},
		"empty Source":       {func(c *config) { c.TLS = transport.TLS{Source: transport.Credentials{}} }, []string{"Source", "Roots is empty"}},
		"other cluster":      {func(c *config) { c.Cluster = "reports" }, []string{"billing", "reports"}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := config{Cluster: "billing", Seeds: []string{"a.example:7400"}, TLS: worker}
			tt.change(&cfg)
			_, err := coordinator.Connect(t.Context(), cfg)
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
			for _, text := range tt.wantText {
				require.ErrorContains(t, err, text)
			}
		})
	}
}

func TestConnect_TLS(t *testing.T) {
	t.Parallel()
	ca, ctx, seeds := tlstest.NewCA(t), harness.Context(t), testutil.ReserveAddrs(t, 1)
	worker := tlstest.CertSpec{Cluster: "billing", Client: "worker"}
	const ttl = member.DefaultMaxTTL // sockets need real time, in which the host can stall
	cfg := member.Config{
		Dir: t.TempDir(), Storage: member.Persistent, Cluster: "billing", Size: 1, Seeds: seeds, Listen: seeds[0],
		TLS: ca.Issue(t, t.TempDir(), worker),
	}
	_, err := member.Open(ctx, cfg)
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	require.ErrorContains(t, err, "palisade://billing/client/worker")

	cfg.TLS = ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "billing", Member: true})
	node, err := member.Open(ctx, cfg)
	require.NoError(t, err)
	defer func() { require.NoError(t, node.Close()) }()
	connect := func(t *testing.T, cluster string, files transport.TLS) *coordinator.Coordinator {
		co, err := coordinator.Connect(ctx, coordinator.ClientConfig{Cluster: cluster, Seeds: seeds, TLS: files, TTL: ttl})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, co.Close()) })
		return co
	}

	t.Run("shared certificate", func(t *testing.T) {
		files := ca.Issue(t, t.TempDir(), worker)
		first, second := connect(t, "billing", files), connect(t, "billing", files)
		lease, err := first.Acquire(ctx, "key")
		require.NoError(t, err)
		_, err = harness.Retry(t, func(ctx context.Context) (any, error) { return nil, second.Revoke(ctx, "key", lease.Token(), "reason") })
		require.ErrorIs(t, err, coordinator.ErrPermissionDenied)
		_, err = harness.Retry(t, func(ctx context.Context) (*coordinator.Lease, error) { return second.TryAcquire(ctx, "key") })
		var locked *coordinator.LockedError
		require.ErrorAs(t, err, &locked)
		host, _ := os.Hostname()
		require.Equal(t, coordinator.Process{Client: "worker", Instance: host}, locked.Holders[0].Process)
	})
	for name, tt := range map[string]struct {
		cluster  string
		files    transport.TLS
		want     string
		wantText string
	}{
		"wrong cluster":    {"reports", ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "reports", Client: "worker"}), "cluster", "billing"},
		"untrusted client": {"billing", tlstest.NewCA(t).Issue(t, t.TempDir(), worker, ca), "certificate", "trusted CA"},
		"untrusted member": {"billing", tlstest.NewCA(t).Issue(t, t.TempDir(), worker), "certificate", "trusted CA"},
		"no TLS":           {"billing", transport.Insecure, "handshake", "TLS"},
	} {
		t.Run(name, func(t *testing.T) {
			co := connect(t, tt.cluster, tt.files)
			_, err := co.Acquire(ctx, "key")
			require.NoError(t, ctx.Err(), "Acquire kept waiting: %v", err)
			for _, err := range []error{err, co.WaitAvailable(ctx), co.Available(), co.Status().Peers[0].Err} {
				var rejected *protocol.PeerRejectedError
				require.ErrorAs(t, err, &rejected)
				require.Equal(t, tt.want, rejected.Reason, "%v", err)
				require.ErrorContains(t, err, tt.wantText)
			}
		})
	}
}

// startCalls starts every call that needs a connection.
func startCalls(ctx context.Context, co *coordinator.Coordinator) map[string]<-chan error {
	results := map[string]<-chan error{}
	for name, call := range map[string]func() error{
		"Acquire":       func() error { _, err := co.Acquire(ctx, "a"); return err },
		"AcquireWithID": func() error { _, err := co.Acquire(ctx, "b", coordinator.WithRequestID("id")); return err },
		"AcquireAll":    func() error { _, err := co.AcquireAll(ctx, []string{"c", "d"}); return err },
		"TryAcquire":    func() error { _, err := co.TryAcquire(ctx, "e"); return err },
		"TryAcquireAll": func() error { _, err := co.TryAcquireAll(ctx, []string{"f", "g"}); return err },
		"Do":            func() error { return co.Do(ctx, "h", func(context.Context, *coordinator.Lease) error { return nil }) },
		"Inspect":       func() error { _, err := co.Inspect(ctx, "a"); return err },
		"StaleInspect":  func() error { _, err := co.Inspect(ctx, "a", coordinator.WithStaleRead()); return err },
		"LookupRequest": func() error { _, err := co.LookupRequest(ctx, "b", "id"); return err },
		"StaleList":     func() error { return listErr(ctx, co, "", coordinator.WithStaleRead()) },
		"Watch":         func() error { return watchErr(ctx, co, "a") },
		"List":          func() error { return listErr(ctx, co, "") },
		"Revoke":        func() error { return co.Revoke(ctx, "a", 1, "reason") },
		"WaitAvailable": func() error { return co.WaitAvailable(ctx) },
	} {
		results[name] = harness.Go(call)
	}
	return results
}

func TestClient_NeverConnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(0)
		network.SetLookup(func(context.Context, string, string) ([]string, error) { return nil, errors.New("no such host") })
		env := hooks.Env{Network: network.Host("client")}
		co, err := coordinator.Connect(hooks.With(t.Context(), env), coordinator.ClientConfig{
			Cluster: "billing", Seeds: []string{"members:7400"}, TLS: transport.Insecure, Observers: []coordinator.Observer{propagator{}},
		})
		require.NoError(t, err)
		defer co.Close()

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for name, result := range startCalls(ctx, co) {
			err := <-result
			require.ErrorIs(t, err, coordinator.ErrUnavailable, name)
			require.ErrorContains(t, err, "cannot reach members:7400: no such host; check that the members are running", name)
			require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err), name)
			blocks := strings.HasPrefix(name, "Acquire") || name == "Do" || name == "WaitAvailable" || name == "Watch"
			require.Equal(t, blocks, errors.Is(err, context.DeadlineExceeded), name)
		}
		require.ErrorIs(t, co.Available(), coordinator.ErrUnavailable)
		require.NoError(t, co.Live())
		status := co.Status()
		require.Zero(t, status.ClusterID)
		require.Empty(t, status.Groups)

		results, start := startCalls(t.Context(), co), time.Now()
		synctest.Wait()
		require.NoError(t, co.Shutdown(t.Context()))
		for name, result := range results {
			require.ErrorIs(t, <-result, coordinator.ErrClosed, name)
		}
		require.Zero(t, time.Since(start))
		harness.RequireClosed(t, co)
	})
}

func TestClient_StartsBeforeMembers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := harness.New(t, 1)
		c.Node(1).Close()
		n := c.AddClient()
		valid, tooShort := n.StartAcquire(t, "a"), n.StartAcquire(t, "b", coordinator.WithTTL(time.Second))
		c.WaitFor(t, func() bool { return len(n.Status().Peers) > 0 })
		tooShort.RequireBlocked() // the minimum TTL is not known yet

		c.Node(1).Restart(func(cfg *member.Config) { cfg.ElectionTimeout = 300 * time.Millisecond })
		harness.RequireHeld(t, valid.Lease())
		require.ErrorIs(t, tooShort.Err(), coordinator.ErrInvalid)
		require.ErrorContains(t, tooShort.Err(), "must be 1.2s")
	})
}

func TestClientLimits(t *testing.T) {
	t.Parallel()
	start := func(t *testing.T, limits member.ClientLimits) (*harness.Cluster, *harness.Node) {
		return clientRole.setup(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups, cfg.ClientLimits = 1, limits }))
	}
	requireFull := func(t *testing.T, n *harness.Node, limit string) {
		err := n.StartAcquire(t, "b").Err()
		require.ErrorIs(t, err, coordinator.ErrLimitExceeded)
		require.ErrorContains(t, err, limit)
		require.Equal(t, coordinator.OutcomeNotApplied, harness.Outcome(t, err))
	}
	t.Run("MaxSessions", func(t *testing.T) {
		inBubble(t, func(t *testing.T) {
			c, first := start(t, member.ClientLimits{MaxSessions: 1})
			lease, second := first.Acquire(t, "a"), c.AddClient()
			requireFull(t, second, "ClientLimits.MaxSessions")
			c.Node(1).Acquire(t, "member")
			harness.Release(t, lease)
			// Each client reclaims the other's idle session.
			harness.Release(t, second.Acquire(t, "b"))
			first.Acquire(t, "b")
		})
	})
	t.Run("MaxBytes", func(t *testing.T) {
		inBubble(t, func(t *testing.T) {
			c, n := start(t, member.ClientLimits{MaxBytes: 2 * (192 + 192 + len("a"))})
			lease := n.Acquire(t, "a")
			requireFull(t, n, "ClientLimits.MaxBytes")
			c.Node(1).Acquire(t, "member")
			harness.Release(t, lease)
			n.Acquire(t, "b")
		})
	})
	t.Run("MaxConnections", func(t *testing.T) {
		inBubble(t, func(t *testing.T) {
			c, first := start(t, member.ClientLimits{MaxConnections: 1})
			second := c.AddClient()
			waiting := second.StartAcquire(t, "a")
			c.WaitFor(t, func() bool { return len(second.Status().Peers) > 0 })
			require.ErrorContains(t, second.Coordinator().Available(), "MaxConnections")
			first.Close()
			harness.RequireHeld(t, waiting.Lease())
		})
	})
}

func TestClient_ClusterChanged(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, n := clientRole.setup(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.MaxTTL = 2 * harness.TTL }))
		co, ctx := n.Coordinator(), harness.Context(t)
		set, err := co.AcquireAll(ctx, []string{"a", "b", "c"}, coordinator.WithRequestID("set"))
		require.NoError(t, err)
		released := n.Acquire(t, "d")
		waiting := []*harness.Pending{n.StartAcquire(t, "a"), n.StartAcquire(t, "b", coordinator.WithRequestID("id"))}
		tooLong := n.StartAcquire(t, "c", coordinator.WithTTL(harness.TTL+1))
		for _, key := range []string{"a", "b", "c"} {
			n.WaitQueueLen(t, key, 1)
		}

		c.Node(1).Restart(func(cfg *member.Config) { cfg.Groups, cfg.MaxTTL = 3, harness.TTL })
		c.Isolate(n.ID())
		waiting[0].RequireBlocked()
		release := harness.Go(func() error { return released.Release(ctx) })
		ready := harness.Go(func() error { return co.WaitAvailable(ctx) })
		harness.Receive(t, released.Done())

		plan, err := admin.PlanRecovery(ctx, c.Node(1).Coordinator(), admin.RecoveryOptions{Replace: true})
		require.NoError(t, err)
		heal := func(string) { c.Heal() } // while the leases are still valid
		require.NoError(t, plan.Execute(ctx, heal))
		for _, w := range waiting {
			require.Greater(t, w.Lease().Token(), released.Token())
			require.ErrorIs(t, set.Err(), coordinator.ErrClusterChanged)
			harness.Release(t, w.Lease())
		}
		require.ErrorIs(t, set.Err(), coordinator.ErrLeaseLost)
		require.ErrorIs(t, tooLong.Err(), coordinator.ErrInvalid)
		require.NoError(t, harness.Receive(t, release))
		require.NoError(t, harness.Receive(t, ready))
		require.Zero(t, n.Status().Requests)
		require.Len(t, n.Status().Groups, 3)

		lease := n.Acquire(t, "a", coordinator.WithRequestID("set"))
		require.ErrorIs(t, set.Release(ctx), coordinator.ErrClusterChanged)
		require.Equal(t, lease.Token(), n.Inspect(t, "a").Holder.Token)
	})
}
