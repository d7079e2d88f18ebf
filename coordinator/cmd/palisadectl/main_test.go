package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// mainEnv makes the test binary act as palisadectl.
const mainEnv = "PALISADE_TEST_MAIN"

func TestMain(m *testing.M) {
	exitIfReaper()
	if os.Getenv(mainEnv) != "" {
		main()
	}
	for _, s := range setting.All {
		os.Unsetenv(s.Variable)
	}
	testutil.PrepareBubbles()
	m.Run()
}

func invoke(t *testing.T, line string) (code int, output string) {
	var out strings.Builder
	code = execute(t.Context(), strings.Fields(line), &out, &out).code
	t.Logf("palisadectl %q: exit code %d\n%s", line, code, &out)
	return code, out.String()
}

// expect runs a command line, and checks its exit code and that the output matches.
func expect(t *testing.T, line string, want int, patterns ...string) string {
	t.Helper()
	code, output := invoke(t, line)
	require.Equal(t, want, code)
	for _, pattern := range patterns {
		require.Regexp(t, pattern, output)
	}
	return output
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, time.Minute, 20*time.Millisecond)
}

// testCluster starts with member 1. The environment connects to it as the admin alice.
type testCluster struct {
	policyFile string
	addrs      []string
	log        testutil.Buffer
	first      *coordinator.Coordinator
}

func newTestCluster(t *testing.T) *testCluster { return newTestClusterWithPolicies(t, "") }

func newTestClusterWithPolicies(t *testing.T, policyFile string) *testCluster {
	c := &testCluster{addrs: testutil.ReserveAddrs(t, 3), policyFile: policyFile}
	t.Chdir(t.TempDir())
	expect(t, "certs --cluster billing --member --clients worker --admins alice", 0, `billing/admin/alice .* issued`)
	t.Setenv("PALISADE_ENDPOINTS", c.addrs[0])
	t.Setenv("PALISADE_CACERT", "certs/ca.pem")
	t.Setenv("PALISADE_CERT", "certs/admin-alice.pem")
	t.Setenv("PALISADE_KEY", "certs/admin-alice.key")
	t.Setenv("PALISADE_COMMAND_TIMEOUT", "1m")
	c.first = c.open(t, 1)
	require.NoError(t, c.first.WaitAvailable(t.Context()))
	return c
}

// open starts a process with an empty directory and the name "node-" and id. Its node ID is id too.
func (c *testCluster) open(t *testing.T, id coordinator.NodeID) *coordinator.Coordinator {
	ctx := hooks.With(t.Context(), hooks.Env{Node: statemachine.NodeID(id)})
	member, err := member.Open(ctx, member.Config{
		Dir: t.TempDir(), Cluster: "billing", Size: 1, Groups: 2,
		Storage: member.Persistent, Seeds: c.addrs[:1], Listen: c.addrs[id-1], Name: fmt.Sprint("node-", id),
		TLS:             certs.Files("certs", transport.Identity{Member: true}),
		ElectionTimeout: 200 * time.Millisecond, TTL: time.Minute, MaxTTL: time.Hour, PolicyFile: c.policyFile,
		Logger: slog.New(slog.NewTextHandler(&c.log, nil)),
	})
	require.NoError(t, err)
	t.Cleanup(func() { member.Close() })
	return member
}

// awaitOutput repeats a command line until its exit code and output match. On a loaded machine, a
// healthy cluster can report a member as unreachable for a moment.
func awaitOutput(t *testing.T, line string, want int, patterns ...string) {
	t.Helper()
	eventually(t, func() bool {
		code, output := invoke(t, line)
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).MatchString(output) {
				return false
			}
		}
		return code == want
	})
}

func awaitStatus(t *testing.T, want int, text string) {
	t.Helper()
	awaitOutput(t, "status", want, regexp.QuoteMeta(text))
}

func TestCerts_MemberCertificate(t *testing.T) {
	t.Chdir(t.TempDir())
	expect(t, "certs --cluster billing --member", 0, `billing/member +certs/member.pem +certs/member.key .* issued`)
	expect(t, "certs --member", 0, `CA .* kept\n.*billing/member .* kept`)
}

func TestNameRules(t *testing.T) {
	ca, addr := tlstest.NewCA(t), testutil.ReserveAddrs(t, 1)[0]
	issue := func(name string) transport.TLS {
		return ca.Issue(t, t.TempDir(), tlstest.CertSpec{DNSNames: []string{name + ".test"}, URIs: []string{"spiffe://test/" + name}})
	}
	node, alice := issue("node-1"), issue("ops-alice")
	node.Mapper = transport.DNSMapper(transport.NameRules{Members: []string{"node-{name}.test"}, Admins: []string{"ops-{name}.test"}})
	member, err := member.Open(t.Context(), member.Config{
		Dir: t.TempDir(), Storage: member.Persistent, Cluster: "billing", Size: 1, Seeds: []string{addr}, Listen: addr, TLS: node,
	})
	require.NoError(t, err)
	defer member.Close()
	require.NoError(t, member.WaitAvailable(t.Context()))
	remove := fmt.Sprintf("member remove 4 --endpoints %s --cacert %s --cert %s --key %s ", addr, alice.CAFile, alice.CertFile, alice.KeyFile)
	expect(t, remove+"--member-names node-{name}.test", exitUsage, "require --cluster")
	remove += "--cluster billing "
	expect(t, remove, exitUsage, "set --member-names")
	expect(t, remove+"--member-names node-{name}.test --admin-names ops-{name}.test", exitRefused, "node 4 is not a member")
	expect(t, remove+"--member-names spiffe://test/node-{name} --admin-names spiffe://test/ops-{name}", exitRefused, "node 4 is not a member")
}

func TestMember_EndToEnd(t *testing.T) {
	c := newTestCluster(t)
	awaitStatus(t, 0, "healthy")
	expect(t, "member resize 3 --cert certs/client-worker.pem --key certs/client-worker.key", exitDenied, "admin certificate")
	expect(t, "status --cert certs/member.pem --key certs/member.key", exitUsage, "--cert: wrong certificate role")
	expect(t, "auto-repair off --cert certs/client-worker.pem --key certs/client-worker.key", exitDenied, "admin certificate")
	expect(t, "member remove 4", exitRefused, "node 4 is not a member")
	expect(t, "member resize 3 --wait-timeout 10ms", exitPending, "the change continues")
	eventually(t, func() bool { return strings.Contains(c.log.String(), `by="admin \"alice\"`) })
	awaitStatus(t, 0, "start more processes")

	t.Run("grow, replace and lose quorum", func(t *testing.T) {
		testutil.Integration(t)
		require.NoError(t, os.Remove("certs/client-worker.key"))
		expect(t, "certs --clients worker", 0, `client-worker.key is missing`)
		second, third := c.open(t, 2), c.open(t, 3)
		expect(t, "member resize 3 --no-wait -o json", 0, `"finished": false`)
		expect(t, "member resize 3", 0, "Finished: resize to 3 members")
		awaitOutput(t, "member list", 0, `\nnode-3 +\S+ +active +2 `)
		awaitOutput(t, "version", 0, `\nnode-3 +\S+ +`+versionPattern)

		require.NoError(t, third.Close())
		third = c.open(t, 3)
		const replaced = `\nnode-3 +\S+ +active +2 ` // the cluster is already healthy while member 3 joins
		awaitOutput(t, "status", 0, `on \(replace: 1\)`, replaced, `\nreplace +20\S+ +another store answers in place of node-3`)
		awaitOutput(t, "status -o json", 0, `"replace": 1`, `"action": "replace"`)

		expect(t, "auto-repair off", 0, "is off")
		require.NoError(t, third.Close())
		third = c.open(t, 3)
		awaitStatus(t, exitDegraded, "palisadectl member remove node-3")
		expect(t, "member remove node-3", 0, "Finished")
		awaitStatus(t, 0, "off (replace: 2)")

		info, err := admin.Describe(t.Context(), c.first)
		require.NoError(t, err)
		require.NoError(t, second.Close())
		require.NoError(t, third.Close())
		expect(t, "status -o json", exitUnavailable, `"stale": true`, `"cluster_id": "`+info.ID.String())
		expect(t, "member list", 0, "may be stale", info.ID.String(), fmt.Sprintf("Generation: +%d\n", info.Generation))
		expect(t, "version", 0, "may be stale", `\nnode-1 +\S+ +`+versionPattern)
		expect(t, "member resize 3 --command-timeout 100ms", exitUnavailable)
		expect(t, "lock list", exitUnavailable, "no quorum in any group")
	})
}

func TestLock_ListAndInspect(t *testing.T) {
	member := newTestCluster(t).first
	const key = "a\x1b[2J\xff"
	lease, err := member.Acquire(t.Context(), key, coordinator.WithMetadata("\u009b\t\U000e0001"))
	require.NoError(t, err)
	defer lease.ReleaseAsync()
	go member.Acquire(t.Context(), key, coordinator.WithRequestID("second"))
	eventually(t, func() bool { info, _ := member.Inspect(t.Context(), key); return len(info.Waiters) == 1 })

	const printable = `^[ -~\n]*$`
	expect(t, "lock list", 0, printable, `"a\\x1b\[2J\\xff" +\d +held +node-1 +`+lease.Token().String()+` .* 60s +1\n`)
	expect(t, "lock list --prefix b -o json", 0, `^\[\]\n$`)
	expect(t, "lock inspect free", 0, `Holders: +0`)
	expect(t, "lock inspect "+key, 0, printable, `\nwaiting +node-1 +\d+ +exclusive .* second`)
	var v lockView
	require.NoError(t, json.Unmarshal([]byte(expect(t, "lock inspect -o json "+key, 0, printable)), &v))
	require.Equal(t, key, string(v.KeyBase64))
	require.Equal(t, lease.Token(), v.Holder.Token)
	require.Equal(t, "\u009b\t\U000e0001", v.Holder.Metadata)

	last, err := member.Acquire(t.Context(), "z")
	require.NoError(t, err)
	defer last.ReleaseAsync()
	var out strings.Builder
	require.NoError(t, (&cli{stdout: &out, timeout: time.Minute}).listLocks(t.Context(), member, keyRange{}))
	require.Regexp(t, `^KEY.*\n"a.*\nz .*\n$`, out.String(), "sorted by key")
	expect(t, "lock list --limit 1", 0, `^KEY.*\n"a.*\n$`)
	expect(t, "lock list --after b", 0, `^KEY.*\nz .*\n$`)
}

func TestLock_RevokeEndsDelay(t *testing.T) {
	member := newTestCluster(t).first
	lease, err := member.Acquire(t.Context(), "k", coordinator.WithMinHold(24*time.Hour))
	require.NoError(t, err)
	require.NoError(t, lease.Release(t.Context()))
	expect(t, "lock inspect k", 0, "min-hold .* "+lease.Token().String())

	revoke := "lock revoke --reason mistake k " + lease.Token().String()
	expect(t, revoke, exitRefused, "--end-delay")
	expect(t, revoke+" --end-delay", 0, "Its delay has ended")
	_, err = member.TryAcquire(t.Context(), "k")
	require.NoError(t, err)
}

func TestLock_Detached(t *testing.T) {
	newTestCluster(t)
	expect(t, "lock acquire k", exitRunFailure, "--for is required")
	handle := expect(t, "lock acquire k --for 10m", 0, `^\S+\n$`)
	fence := strings.TrimSpace(expect(t, "lock token "+handle, 0, `^\d+\n$`))
	expect(t, "lock acquire k --for 10m --try", exitNotAcquired, fence)
	expect(t, "lock list", 0, `detached .* `+fence+` .* \d{3}s `)
	expect(t, "lock extend --for 1h "+handle, 0)
	expect(t, "lock inspect k", 0, `Remaining: +\d{4}s \(oldest detached lock\)`)
	expect(t, "lock release k", exitUsage, "malformed")

	root := new(cli).rootCommand()
	root.SetArgs([]string{"lock", "release", "-"})
	root.SetIn(strings.NewReader(handle))
	require.NoError(t, root.ExecuteContext(t.Context()))
	expect(t, "lock extend --for 1h "+handle, exitRefused)
}

func TestLock_AcquireReleasesAfterBrokenPipe(t *testing.T) {
	newTestCluster(t)
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer w.Close()
	require.NoError(t, r.Close())
	p := newProcess(t, nil, strings.Fields("lock acquire k --for 1h"))
	p.Stdout = w
	require.Error(t, p.Run())
	expect(t, "lock acquire k --for 1h --try", 0)
	require.Contains(t, p.out.String(), "broken pipe")
}

// No argument of a command can contain a zero byte.
func TestLock_QuotedKey(t *testing.T) {
	member := newTestCluster(t).first
	lease, err := member.Acquire(t.Context(), "k\x00\xff")
	require.NoError(t, err)
	const quoted = `"k\x00\xff"`
	expect(t, "lock list", 0, regexp.QuoteMeta(quoted))
	expect(t, "lock inspect --quoted "+quoted, 0, "held .* "+lease.Token().String())
	expect(t, "lock inspect --quoted k", exitUsage, "in double quotes")
	revoke := "lock revoke --reason hung " + quoted + " " + lease.Token().String()
	expect(t, revoke, exitRefused, "no lease or waiter")
	expect(t, revoke+" --quoted", 0, "Revoked token")
}

func TestLock_ListsAfterQuotedKey(t *testing.T) {
	member := newTestCluster(t).first
	for _, key := range []string{"k\x00a", "k\x00b", "z"} {
		lease, err := member.Acquire(t.Context(), key)
		require.NoError(t, err)
		defer lease.ReleaseAsync()
	}
	expect(t, `lock list --limit 1 --quoted --after "k\x00a"`, 0, `^KEY.*\n"k\\x00b" .*\n$`)
	expect(t, `lock list --quoted --prefix "k\x00" --after "k\u0000a"`, 0, `^KEY.*\n"k\\x00b" .*\n$`)
	expect(t, `lock list --quoted --after l`, 0, `^KEY.*\nz .*\n$`)
	expect(t, `lock list --quoted --after "k`, exitUsage, "must be a valid string")
	expect(t, `lock list --after "k\x00a"`, exitUsage, "add --quoted")
}

func TestLock_WatchAndRevoke(t *testing.T) {
	member := newTestCluster(t).first
	var lease *coordinator.Lease
	for range 2 {
		var err error
		lease, err = member.Acquire(t.Context(), "k", coordinator.WithShared())
		require.NoError(t, err)
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	var text, lines testutil.Buffer
	codes := make(chan int, 2)
	go func() { codes <- execute(ctx, strings.Fields("lock watch k"), &text, &text).code }()
	go func() { codes <- execute(ctx, strings.Fields("lock watch k -o json"), &lines, &lines).code }()
	await := func(state string) {
		eventually(t, func() bool { return strings.Contains(text.String(), state) && strings.Contains(lines.String(), state) })
	}
	await("held")

	revoke := "lock revoke --reason hung k " + lease.Token().String()
	expect(t, revoke+" --cert certs/client-worker.pem --key certs/client-worker.key", exitDenied, "admin certificate")
	expect(t, revoke+"0", exitRefused, "no lease or waiter")
	expect(t, revoke, 0, "Revoked token")
	expect(t, "lock list", 0, `held .* shared .*\n.* revoked .* shared `)
	await("revoked")
	cancel(exitf(130, "interrupted"))
	require.Equal(t, []int{130, 130}, []int{<-codes, <-codes})
	require.Regexp(t, `^(\{.*\}\n){2}$`, lines.String())
}

func TestExecute_Errors(t *testing.T) {
	for line, want := range map[string]string{
		"lock revoke k 1":                   "--reason is required",
		"lock revoke k x --reason r":        "must be a token",
		"stats":                             "unknown command",
		"member delete 1":                   "unknown command",
		"member remove":                     "remove NAME",
		"auto-repair maybe":                 "must be on or off",
		"member resize x":                   "must be a number",
		"status":                            "PALISADE_ENDPOINTS",
		"status -o yaml":                    "table or json",
		"status --endpoints a:1":            "--cacert",
		"status --endpoints a:1 --insecure": "requires --cluster",
		"status --endpoints a:1 --insecure --cert c": "cannot be combined",
		"certs --member": "cluster name is required",
	} {
		expect(t, line, exitUsage, want)
	}
	expect(t, "run k true", exitRunFailure, "KEY -- COMMAND")
	expect(t, "run --grace-period 6s k -- true", exitRunFailure, "from 0 to 5s")
	expect(t, "run --permits 2 k -- true", exitRunFailure, "--capacity must be")
	expect(t, "run --shared --capacity 2 k -- true", exitRunFailure, "either --shared")
	expect(t, "run -- -k -- no-such-command", exitNotFound, "no-such-command")
	expect(t, "run k -- ./main.go", exitCannotExec)

	down := "--insecure --cluster c --command-timeout 10ms --endpoints " + testutil.ReserveAddrs(t, 1)[0]
	// On real time, the timeout could pass before the first request, which would then have no cause
	// to report.
	synctest.Test(t, func(t *testing.T) {
		expect(t, down+" status", exitUnavailable, "--endpoints")
		expect(t, down+" lock watch k", exitUnavailable)
		expect(t, down+" lock acquire k --for 1m", exitRunFailure, "unavailable")
	})
	expect(t, down+" run k -- true", exitRunFailure) // acquires in the same way, but a bubble cannot subscribe to signals
	t.Setenv("PALISADE_INSECURE", "maybe")
	expect(t, "status", exitUsage, "PALISADE_INSECURE")
}

func TestFollow_WaitsOnlyForOwnChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pending := func(steps ...admin.PendingStep) admin.Cluster {
			unrelated := admin.PendingStep{Node: 9, Action: admin.ActionRemoveMember, Blocked: "node 9 is down"}
			return admin.Cluster{Pending: append(steps, unrelated)}
		}
		blocked := admin.PendingStep{Node: 4, Blocked: "node 4 is down"}
		infos := []admin.Cluster{
			{Stale: true}, pending(blocked, blocked), pending(blocked),
			pending(admin.PendingStep{Node: 1, Label: "a", Group: 2, Action: "remove replica"}), pending(), {Size: 3},
		}
		next := func(context.Context) (info admin.Cluster, _ error) {
			info, infos = infos[0], infos[1:]
			return info, nil
		}
		var out strings.Builder
		c, ch := &cli{stderr: &out}, change{Op: "remove", Member: 4}
		require.NoError(t, c.follow(t.Context(), next, ch))
		require.Equal(t, "Blocked: group 1 is not responding\nBlocked: node 4 is down\nIn progress: remove replica of group 2 on a\n", out.String())
		require.ErrorContains(t, c.follow(t.Context(), next, change{Op: "resize", Size: 5}), "the size was set to 3")
	})
}

func TestHealth_GroupsAndRecovery(t *testing.T) {
	for running, want := range []int{exitUnavailable, exitUnavailable, exitUnavailable, exitDegraded, 0} {
		code := exitCodes[diagnose(admin.Cluster{Groups: []admin.Group{{Leader: 1, Voters: []coordinator.NodeID{1, 2, 3, 4}, Running: running}}}).Health]
		require.Equal(t, want, code, "%d running", running)
	}
	code := exitCodes[diagnose(admin.Cluster{Pending: []admin.PendingStep{{Action: "finish recovery"}}}).Health]
	require.Equal(t, exitUnavailable, code)
}

func TestStatus_ExplainsLostQuorum(t *testing.T) {
	info := admin.Cluster{
		Members: []admin.Member{{ID: 1}, {ID: 2, Problem: "down"}, {ID: 3, Problem: "down"}, {ID: 4, Problem: "down"}, {ID: 5}},
		Groups: []admin.Group{
			{Group: 1, Voters: []coordinator.NodeID{1, 4, 5}, Running: 2},
			{Group: 2, Voters: []coordinator.NodeID{1, 2, 3}, Running: 1},
		},
	}
	var out strings.Builder
	writer := tabwriter.NewWriter(&out, 0, 0, 1, ' ', 0)
	healthRows(table{writer}, info)
	statusTable(table{writer}, info)
	require.NoError(t, writer.Flush())
	require.Regexp(t, `no quorum in group 2 \(members with a problem: 2,3\)\nEffect: .*\nNext step: +if the missing members (?s:.*)\nLast resort: (?s:.*)ends all leases`, out.String())
}

func TestStatus_ShowsLag(t *testing.T) {
	info := admin.Cluster{Groups: []admin.Group{{
		Group: 1, Leader: 1, Voters: []coordinator.NodeID{1, 2, 3, 4, 5}, Running: 5,
		Lags: []admin.Lag{{Node: 2, Entries: 70}},
	}}}
	code := exitCodes[diagnose(info).Health]
	require.Zero(t, code, "catching up is not a problem")

	info.Groups[0].Lags = append(info.Groups[0].Lags, admin.Lag{Node: 3, Entries: 9, Stalled: true})
	info.Members = []admin.Member{{ID: 3, Problem: strings.Repeat("a long cause ", 20) + "and its fix"}}
	var out strings.Builder
	writer := tabwriter.NewWriter(&out, 0, 0, 1, ' ', 0)
	healthRows(table{writer}, info)
	statusTable(table{writer}, info)
	require.NoError(t, writer.Flush())
	require.Regexp(t, `catching up +2 +1 +70\n$`, out.String())
	require.Regexp(t, `Problem: (?s:.*) its fix\n(?s:.*)see above\n`, out.String())
	require.NotRegexp(t, `.{101}`, out.String())
	require.Equal(t, []lagView{{2, 70, false}, {3, 9, true}}, newClusterView(info).Groups[0].Lags)
}

func TestStatus_ShowsWarnings(t *testing.T) {
	info := admin.Cluster{Members: []admin.Member{{ID: 1}}, Warnings: []admin.Warning{
		{Kind: "low_disk", Problem: "first", Effect: "cost", NextStep: "remedy"},
		{Kind: "starved", Problem: "second"},
	}}
	var out strings.Builder
	writer := tabwriter.NewWriter(&out, 0, 0, 1, ' ', 0)
	healthRows(table{writer}, info)
	statusTable(table{writer}, info)
	require.NoError(t, writer.Flush())
	require.Regexp(t, `Health: +at risk\nWarning: +\[low_disk\] first\nEffect: +cost\nNext step: +remedy\nWarning: +\[starved\] second\n`, out.String())
	require.Equal(t, []warningView{{"low_disk", "first", "cost", "remedy"}, {"starved", "second", "", ""}}, newClusterView(info).Warnings)
}

func TestStatus_FailsBesideSecondCluster(t *testing.T) {
	for name, info := range map[string]admin.Cluster{
		"working":  {Members: []admin.Member{{ID: 1}}},
		"stale":    {Members: []admin.Member{{ID: 1}}, Stale: true},
		"degraded": {Members: []admin.Member{{ID: 1, Problem: "unreachable"}}},
		"starting": {Pending: []admin.PendingStep{{Action: "finish starting"}}},
	} {
		info.Warnings = []admin.Warning{{Kind: "low_disk"}, {Kind: "second_cluster"}}
		require.Equal(t, "unsafe", newClusterView(info).Health, name)
		require.Equal(t, exitUnsafe, exitCodes[diagnose(info).Health], name)
	}
}

func TestLock_RevokeTenant(t *testing.T) {
	newTestCluster(t)
	const asWorker = " --cert certs/client-worker.pem --key certs/client-worker.key"
	expect(t, "lock acquire a --for 1h"+asWorker, 0)
	expect(t, "lock acquire b --shared --for 1h"+asWorker, 0)
	expect(t, "lock acquire b --shared --for 1h", 0)

	const revoke = "lock revoke --tenant worker --reason stolen"
	expect(t, revoke+" a", exitUsage)
	expect(t, revoke+" --end-delay"+asWorker, exitDenied, "admin certificate")
	expect(t, revoke, 0, `"worker": 0`)
	expect(t, revoke+" --end-delay", 0, `"worker": 2`)
	expect(t, "lock list", 0, `^KEY.*\nb .*alice.*\n$`)
}
