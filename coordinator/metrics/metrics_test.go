package metrics_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) { harness.Main(m) }

// scrape returns all values keyed by "name label". Histograms yield their count.
func scrape(t testing.TB, m *metrics.Metrics) map[string]float64 {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(m)
	families, err := registry.Gather()
	require.NoError(t, err)
	values := make(map[string]float64)
	for _, f := range families {
		for _, metric := range f.GetMetric() {
			name := strings.TrimPrefix(f.GetName(), "palisade_")
			for _, l := range metric.GetLabel() {
				name += " " + l.GetValue()
			}
			values[name] = valueOf(metric)
		}
	}
	return values
}

func valueOf(m *dto.Metric) float64 {
	switch {
	case m.Counter != nil:
		return m.GetCounter().GetValue()
	case m.Gauge != nil:
		return m.GetGauge().GetValue()
	}
	return float64(m.GetHistogram().GetSampleCount())
}

func TestMetrics_Observe(t *testing.T) {
	request := coordinator.RequestMeta{Keys: []string{"key"}, TTL: time.Minute}
	stateEvent := func(to coordinator.State, change func(*coordinator.StateEvent)) coordinator.Event {
		e := &coordinator.StateEvent{RequestMeta: request, To: to, Duration: time.Second}
		if change != nil {
			change(e)
		}
		return e
	}
	type deltas map[string]float64
	type testCase struct {
		event coordinator.Event
		want  deltas
	}
	cases := []testCase{
		{stateEvent(coordinator.StateQueued, nil), deltas{}},
		{stateEvent(coordinator.StateReleasing, nil), deltas{"hold_duration_seconds released": 1, "remaining_ratio": 1}},
		{stateEvent(coordinator.StateReleased, nil), deltas{"release_duration_seconds": 1}},
		{&coordinator.LateReleaseEvent{RequestMeta: request, After: time.Second, Loss: coordinator.LossMaxHold}, deltas{"late_releases_total": 1, "late_release_seconds max_hold": 1}},
		{&coordinator.LateReleaseEvent{RequestMeta: request, After: time.Second, Loss: coordinator.LossClosed}, deltas{}},
		{&coordinator.CommitEvent{Bytes: 100, Duration: time.Second, Attempts: 1}, deltas{"commit_duration_seconds": 1, "apply_duration_seconds": 1, "batch_bytes": 1}},
		{&coordinator.CommitEvent{Bytes: 100, Duration: time.Second, Attempts: 3}, deltas{"commit_duration_seconds": 1, "apply_duration_seconds": 1, "batch_bytes": 1, "batch_retries_total": 2}},
		{&coordinator.RenewalEvent{Failing: true, Leases: 5}, deltas{"renew_failures_total": 1}},
		{&coordinator.RenewalEvent{Failing: true, Persistent: true, Leases: 5}, deltas{}}, // already counted
		{&coordinator.RenewalEvent{Leases: 5}, deltas{}},
		{&coordinator.RenewalEvent{Failing: true}, deltas{}}, // no leases, as at startup
		{&coordinator.CommitEvent{Bytes: 100, Duration: time.Second, Attempts: 1, Leases: 5}, deltas{"commit_duration_seconds": 1, "apply_duration_seconds": 1, "batch_bytes": 1, "renewals_total": 1}},
		{&coordinator.ExpiryEvent{Leases: 5}, deltas{"leases_expired_total": 5}},
		{&coordinator.LeaderEvent{Group: 1, Leader: 1, Term: 2}, deltas{"leader_changes_total": 1, "elections_total": 1}},
		{&coordinator.LeaderEvent{Group: 1, Leader: 0, Term: 2}, deltas{"leader_changes_total": 1}},
		{&coordinator.LeaderEvent{Group: 2, Leader: 1, Term: 2}, deltas{"leader_changes_total": 1, "elections_total": 1}},
		{&coordinator.DroppedEvent{Events: 7}, deltas{"dropped_events_total": 7}},
	}
	for result := coordinator.ResultOther; result <= coordinator.ResultClosed; result++ {
		to := coordinator.StateFailed
		if result == coordinator.ResultAcquired {
			to = coordinator.StateActive
		}
		cases = append(cases, testCase{
			stateEvent(to, func(e *coordinator.StateEvent) { e.Result = result }),
			deltas{"acquire_duration_seconds " + result.String(): 1},
		})
	}
	for reason := coordinator.LossUnknown; reason <= coordinator.LossClosed; reason++ {
		cases = append(cases, testCase{
			stateEvent(coordinator.StateLost, func(e *coordinator.StateEvent) { e.Loss = reason }),
			deltas{"hold_duration_seconds lost": 1, "leases_lost_total " + reason.String(): 1},
		})
	}
	m := metrics.New()
	before := scrape(t, m)
	for name, value := range before {
		require.Zero(t, value, name)
	}
	for _, c := range cases {
		m.Observe(c.event)
		after := scrape(t, m)
		got := deltas{}
		for name, value := range after {
			if d := value - before[name]; d != 0 {
				got[name] = d
			}
		}
		require.Equal(t, c.want, got, "%+v", c.event)
		require.Len(t, after, len(before), "events must not create series")
		before = after
	}
}

func TestMetrics_RecordStale(t *testing.T) {
	m := metrics.New()
	var guard token.Guard
	require.NoError(t, m.RecordStale(guard.Accept(token.Write{Resource: "resource", Token: 2})))
	require.ErrorIs(t, m.RecordStale(guard.Accept(token.Write{Resource: "resource", Token: 1})), token.ErrStale)
	require.ErrorIs(t, m.RecordStale(context.Canceled), context.Canceled)
	require.Equal(t, 1.0, scrape(t, m)["stale_writes_total"])
}

func TestMetrics_SharedByNodes(t *testing.T) {
	m := metrics.New()
	var nodes sync.WaitGroup
	for range 4 {
		nodes.Go(func() {
			for group := range 500 {
				m.Observe(&coordinator.LeaderEvent{Group: group, Leader: 1, Term: 1})
			}
		})
	}
	nodes.Wait()
	require.Equal(t, 2000.0, scrape(t, m)["leader_changes_total"])
	require.Equal(t, 500.0, scrape(t, m)["elections_total"])
}

func TestMetrics_CountsElectionsAfterRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := metrics.New()
		c := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.Groups = 1
			cfg.Observers = []coordinator.Observer{m}
		}))
		node := c.Node(1).Coordinator()
		synctest.Wait()
		before := scrape(t, m)["elections_total"]
		require.Positive(t, before)

		plan, err := admin.PlanRecovery(t.Context(), node, admin.RecoveryOptions{Replace: true})
		require.NoError(t, err)
		require.NoError(t, plan.Execute(t.Context(), nil))
		require.NoError(t, node.WaitAvailable(t.Context()))
		synctest.Wait()
		require.Greater(t, scrape(t, m)["elections_total"], before)
	})
}

func TestMetrics_Status(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := metrics.New()
		c := locktest.New(t, 3, locktest.WithConfig(func(node int, cfg *member.Config) {
			if node == 1 {
				cfg.Observers = []coordinator.Observer{m}
			}
		}))
		node := c.Node(1).Coordinator()
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
		defer cancel()
		lease, err := node.Acquire(ctx, "key", coordinator.WithMinHold(time.Hour))
		require.NoError(t, err)
		require.NoError(t, c.Await(ctx, "the peers and the lease", func() bool {
			values := scrape(t, m)
			return values["peer_reachable node-2"] == 1 && values["peer_reachable node-3"] == 1 && values[fmt.Sprint("group_leases ", c.Group("key"))] == 1
		}))
		values := scrape(t, m)
		require.Equal(t, 1.0, values["up"])
		require.Equal(t, 0.0, values["stopped"])
		require.Equal(t, 1.0, values["requests_in_flight"])
		require.Positive(t, values["disk_free_bytes"])
		require.Contains(t, values, "member_slow")
		require.Contains(t, values, "storage_failed")
		require.Contains(t, values, "log_records_dropped_total")
		for _, opts := range [][]coordinator.AcquireOption{nil, {coordinator.WithRequestID("id")}} {
			_, err = node.Acquire(lease.Context(), "key", opts...)
			require.ErrorIs(t, err, coordinator.ErrWouldDeadlock)
		}
		require.NoError(t, lease.Release(ctx))
		require.NoError(t, c.Await(ctx, "the counts", func() bool {
			values := scrape(t, m)
			return values["acquire_duration_seconds acquired"] == 1 && values["release_duration_seconds"] == 1 && values["commit_duration_seconds"] > 0 &&
				values["acquire_duration_seconds deadlock"] == 2 && values[fmt.Sprint("group_delays ", c.Group("key"))] == 1
		}))
		c.Node(1).SetDiskFree(1)
		require.NoError(t, c.Await(ctx, "a switch to another member", func() bool {
			values := scrape(t, m)
			return values["group_relayed 1"] == 1 && values["member_switches_total"] > 0 && values["available"] == 1
		}))
		c.Node(1).Close()
		values = scrape(t, m)
		require.Equal(t, 1.0, values["hold_duration_seconds released"])
		require.Equal(t, 0.0, values["up"])
		require.Equal(t, 0.0, values["stopped"])
	})
}

// newCluster starts a cluster in which each member has its own Metrics.
func newCluster(t *testing.T, size int, opts ...locktest.Option) (*locktest.Cluster, map[int]*metrics.Metrics) {
	members := make(map[int]*metrics.Metrics)
	for node := 1; node <= size; node++ {
		members[node] = metrics.New()
	}
	opts = append(opts, locktest.WithConfig(func(node int, cfg *member.Config) {
		cfg.Observers = []coordinator.Observer{members[node]}
	}))
	return locktest.New(t, size, opts...), members
}

func TestMetrics_Client(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		m := metrics.New()
		c, members := newCluster(t, 1)
		c.Node(1).Close()
		client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Observers = []coordinator.Observer{m} }).Coordinator()
		before := scrape(t, m)
		require.Subset(t, before, map[string]float64{"is_client": 1, "up": 1, "available": 0, "requeues_total": 0})

		c.Node(1).Restart()
		_, err := client.Acquire(ctx, "key")
		require.NoError(t, err)
		require.NoError(t, c.Await(ctx, "the counts", func() bool {
			values := scrape(t, m)
			return values["available"] == 1 && values["acquire_duration_seconds acquired"] == 1 && values["commit_duration_seconds"] > 0
		}))
		require.Len(t, scrape(t, m), len(before))
		for name := range before {
			require.NotRegexp(t, "^(group|peer|disk|connected|certificate|roots)_", name)
		}
		values, group := scrape(t, members[1]), fmt.Sprint(c.Group("key"))
		require.Subset(t, values, map[string]float64{
			"is_client": 0, "connected_clients": 1, "group_active_sessions " + group: 1, "group_relayed " + group: 0,
		})
		require.Positive(t, values["group_open_sessions "+group])
	})
}

// The test "traffic" in palisade.rules_test.yml covers the query, and the time before a replica
// catches up.
func TestMetrics_EveryMemberCountsEachGrantOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const grantsPerStep = 50
		ctx := t.Context()
		c, members := newCluster(t, 3, locktest.WithSnapshotEntries(16))
		client := c.AddClient().Coordinator()
		series := fmt.Sprintf("group_traffic_total %v grant %d", c.Node(1).Coordinator().Status().ClusterID, c.Group("key"))
		grants := 0
		grantAndCheck := func(nodes ...int) {
			t.Helper()
			for range grantsPerStep {
				lease, err := client.Acquire(ctx, "key")
				require.NoError(t, err)
				require.NoError(t, lease.Release(ctx))
				grants++
				synctest.Wait() // for the snapshots that truncate the log, which the writes could outrun
			}
			time.Sleep(time.Minute)
			for _, node := range nodes {
				require.EqualValues(t, grants, scrape(t, members[node])[series], "node %d", node)
			}
		}
		require.NoError(t, c.MoveLeader(ctx, "key", 3))
		grantAndCheck(1, 2, 3)
		c.Node(3).Kill()
		grantAndCheck(1, 2)
		c.Node(3).Restart()
		grantAndCheck(1, 2, 3)
		require.Positive(t, c.Node(3).Stats().SnapshotsInstalled)
		c.Node(1).Kill()
		c.Node(1).Restart()
		grantAndCheck(1, 2, 3)
		c.Node(2).Kill()
		c.Node(2).Wipe()
		c.Node(2).Restart()
		grantAndCheck(1, 2, 3)
	})
}

func TestMetrics_CertificateExpiry(t *testing.T) {
	m, expires := metrics.New(), time.Now().Add(1000*time.Hour*24)
	files := tlstest.NewCA(t).Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "billing", Client: "worker", NotAfter: expires})
	client, err := coordinator.Connect(t.Context(), coordinator.ClientConfig{
		Cluster: "billing", Seeds: testutil.ReserveAddrs(t, 1), TLS: files, Observers: []coordinator.Observer{m},
	})
	require.NoError(t, err)
	defer client.Close()
	values := scrape(t, m)
	require.EqualValues(t, expires.Unix(), values["certificate_expiry_timestamp_seconds"])
	require.EqualValues(t, expires.Unix()-30*24*3600, values["certificate_rotate_by_timestamp_seconds"])
	require.Greater(t, values["roots_expiry_timestamp_seconds"], values["certificate_expiry_timestamp_seconds"])
}

func TestMetrics_Membership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		c, members := newCluster(t, 3)
		await := func(node int, want map[string]float64) (values map[string]float64) {
			t.Helper()
			m := members[node]
			err := c.Await(ctx, "the metrics", func() bool {
				values = scrape(t, m)
				return assert.Subset(new(assert.CollectT), values, want)
			})
			require.NoError(t, err, "got %v, want %v", values, want)
			return values
		}
		operator := c.Node(1).Coordinator()
		require.NoError(t, admin.SetAutoRepair(ctx, operator, false))
		c.Node(3).Close()
		c.Node(3).Wipe()
		c.Node(3).Restart()
		_, err := c.Node(3).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		for name := range await(3, map[string]float64{"admitted": 0, "needs_replacement": 1, "available": 1, "catching_up": 1}) {
			require.NotRegexp(t, "^group_", name, "the node hosts no group")
		}
		await(1, map[string]float64{"group_voters 1": 3, "group_spare_voters 1": 0, "membership_pending_steps": 0, "auto_repair_enabled": 0, "auto_repairs_total replace": 0})
		time.Sleep(4 * max(harness.ElectionTimeout, time.Second))
		group := c.Group("key")
		values := await(1, map[string]float64{fmt.Sprintf("replica_stalled %d node-3", group): 1})
		require.Positive(t, values[fmt.Sprintf("replica_lag_entries %d node-3", group)])

		require.NoError(t, admin.SetAutoRepair(ctx, operator, true))
		require.NoError(t, c.Node(3).WaitVoter(ctx))
		require.NoError(t, admin.RemoveMember(ctx, operator, 2)) // there is no spare
		await(3, map[string]float64{
			"auto_repair_enabled": 1, "auto_repairs_total replace": 1, "cluster_warnings second_cluster": 0,
			"admitted": 1, "needs_replacement": 0, "group_spare_voters 1": 1, "group_has_leader 1": 1,
			"members active": 2, "members joining": 0, "members leaving": 1, "membership_pending_steps": 1, "membership_blocked_steps": 1,
			fmt.Sprintf("cluster_info %v 0", operator.Status().ClusterID): 1,
		})
	})
}

func TestMetrics_StorageFailureHidesOutdatedView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c, members := newCluster(t, 3)
		m := members[3]
		require.Contains(t, scrape(t, m), "group_spare_voters 1")
		require.Contains(t, scrape(t, m), "peer_reachable node-1")

		synctest.Wait() // RemoveAll fails if the member creates a file meanwhile
		require.NoError(t, os.RemoveAll(c.Node(3).Dir()))
		require.NoError(t, c.Await(ctx, "the failure", func() bool { return scrape(t, m)["storage_failed"] == 1 }))
		require.NotContains(t, scrape(t, m), "group_spare_voters 1")
		require.NotContains(t, scrape(t, m), "peer_reachable node-1")
	})
}

func TestMetrics_SpareAndHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		m := metrics.New()
		c.AddNode(func(cfg *member.Config) { cfg.Observers = append(cfg.Observers, m) })
		time.Sleep(time.Minute)
		values := scrape(t, m)
		require.Subset(t, values, map[string]float64{"is_spare": 1, "available": 1, "catching_up": 0, "needs_replacement": 0, "storage_failed": 0})
		for name := range values {
			require.NotRegexp(t, "^(group|peer)_", name)
		}

		c.Node(3).Close()
		c.AddNode()
		time.Sleep(time.Minute)
		values = scrape(t, m)
		require.Subset(t, values, map[string]float64{
			"is_spare": 0, "available": 1, "members active": 3, "members spare": 1, "auto_repairs_total handover": 1,
			"group_spare_voters 1": 1, "group_relayed 1": 0, "membership_blocked_steps": 0, "cluster_warnings second_cluster": 0,
		})
		maps.DeleteFunc(values, func(name string, _ float64) bool { return !strings.HasPrefix(name, "peer_") })
		require.Equal(t, map[string]float64{"peer_reachable node-1": 1, "peer_reachable node-2": 1}, values)
	})
}

const rulesFile = "../../docs/prometheus/palisade.rules.yml"

// promtool uses its own input series, so it cannot detect a renamed metric.
func TestAlertRules_UseExportedMetrics(t *testing.T) {
	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		metrics.New().Describe(descs)
	}()
	var exported string
	for d := range descs {
		exported += d.String()
	}
	rules, err := os.ReadFile(rulesFile)
	require.NoError(t, err)
	panels, err := os.ReadFile("../../docs/grafana/palisade.json")
	require.NoError(t, err)
	used := regexp.MustCompile(`[ ("](palisade_\w+?)(?:_bucket|_count|_sum)?\b`).FindAllSubmatch(append(rules, panels...), -1)
	require.NotEmpty(t, used)
	for _, match := range used {
		require.Contains(t, exported, fmt.Sprintf("%q", match[1]))
	}
}

func TestAlertRules_Promtool(t *testing.T) {
	testutil.Integration(t)
	promtool(t, "check", "rules", rulesFile)
	promtool(t, "test", "rules", strings.TrimSuffix(rulesFile, ".yml")+"_test.yml")
}

func promtool(t *testing.T, args ...string) {
	t.Helper()
	if _, err := exec.LookPath("promtool"); err != nil && os.Getenv("CI") == "" {
		t.Skip("promtool is not installed")
	}
	out, err := exec.CommandContext(t.Context(), "promtool", args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}
