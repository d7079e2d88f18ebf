package dashboard

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

func titles(problems []problem) (titles []string) {
	for _, p := range problems {
		titles = append(titles, p.Title)
	}
	return titles
}

// dashboardOf returns a new dashboard that shows c, without its events.
func dashboardOf(c *coordinator.Coordinator) *Dashboard {
	d := New(Options{})
	d.attached.Store(&attachment{c, time.Now()})
	return d
}

// awaitProblems waits until the dashboard of a node lists exactly the given problems. It returns the
// top of the page.
func (s *site) awaitProblems(node int, want ...string) string {
	s.Helper()
	d := dashboardOf(s.coordinator(node))
	var v overview
	for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(200 * time.Millisecond) {
		// The view reads the peers and the membership separately. If the node were still noticing a
		// killed member, one of them could show the failure and the other not.
		synctest.Wait()
		v = d.view(s.Context(), time.Now(), listOptions{})
		if slices.Equal(want, titles(v.Node.Problems)) {
			break
		}
	}
	require.Equal(s, want, titles(v.Node.Problems), "node %d: %+v", node, v.Node.Problems)
	top, _, _ := strings.Cut(section(renderPage(s, "main", v), "state"), `<dl class="facts">`)
	return top
}

func TestProblems_NoQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		client := s.AddClient().ID()
		s.awaitProblems(client)
		require.NoError(t, s.Node(client).WaitReady(testContext(t)))

		s.Node(3).Kill()
		require.Contains(t, s.awaitProblems(1, "A member needs attention"), "node-3 is unreachable")

		s.Node(2).Kill()
		time.Sleep(5 * time.Second)
		for _, node := range []int{1, client} {
			top := s.awaitProblems(node, "No quorum")
			require.Regexp(t, `(?s)needs 2 of its 3 voters; known to be running: 1.*node-2 is unreachable.*node-2:7400.*node-3 is unreachable`, top)
			require.Regexp(t, `(?s)no answer from node-2:7400, node-3:7400.*locks return only when.*recover.*partitioned.*operations.md#lost-quorum`, top)
			require.Equal(t, node == 1, strings.Contains(top, "or it is cut off"))
		}
		require.NoError(t, s.Await(testContext(t), "Ready to fail", func() bool { return s.coordinator(1).Ready() != nil }))
		require.ErrorContains(t, s.coordinator(1).Ready(), "no quorum with 1 of 3 voters: see `palisadectl status`; cannot reach node-2, node-3")

		s.Node(1).Kill()
		s.awaitProblems(client, "Not connected to any member")

		for node := 1; node <= 3; node++ {
			s.Node(node).Restart()
		}
		s.awaitProblems(1)
		s.awaitProblems(client)
	})
}

func TestProblems_SpareHasNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		spare := s.AddNode().ID()
		require.Contains(t, s.awaitProblems(spare), "This spare can take locks")
		s.hold(spare, nil, "key")
		time.Sleep(time.Minute)
		for _, node := range []int{1, spare} {
			_, _, page := get(dashboardOf(s.coordinator(node)), "")
			require.NotRegexp(t, `class="(alert|bad|problem|warning)\b`, page)
			require.Regexp(t, `>node-4 .*<td>spare</td>`, section(page, "members"))
			require.Regexp(t, `(?s)</th><td>node-\d</td>.*node-1, node-2, node-3`, section(page, "groups"))
		}

		s.Node(3).Close()
		require.Contains(t, s.awaitProblems(spare), "This member can take locks")
		_, _, page := get(s.dashboard, "")
		require.Contains(t, page, "node-4 replaces node-3, because its process is stopping")
	})
}

func TestMembers_ShowsExchange(t *testing.T) {
	v := New(Options{}).view(t.Context(), noon, listOptions{})
	v.setMembership(health{cluster: admin.Cluster{Members: []admin.Member{{Exchange: "b replaces a"}}}})
	require.Contains(t, renderPage(t, "main", v), "Exchange:</strong> b replaces a")
}

// These states need a cluster, to show that the dashboard recognizes what the members report.
func TestProblems_Cluster(t *testing.T) {
	testutil.Integration(t)
	run := func(name string, nodes int, test func(*testing.T, *site), opts ...locktest.Option) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newSite(t, nodes, Options{}, opts...)) })
		})
	}
	run("first start", 3, func(t *testing.T, s *site) {
		for _, n := range s.Nodes() {
			n.Wipe()
		}
		s.Node(1).Restart()
		s.Node(2).Restart()
		time.Sleep(5 * time.Second)
		require.Contains(t, s.awaitProblems(1, "Waiting for the other members"), "node-3:7400")
	})
	run("some groups", 6, func(t *testing.T, s *site) {
		s.Node(5).Kill()
		s.Node(6).Kill()
		require.Contains(t, s.awaitProblems(1, "No quorum in group 3"), "node-6 is unreachable")
	}, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Replicas = 3 }))
	run("isolated", 3, func(t *testing.T, s *site) {
		client := s.AddClient().ID()
		require.NoError(t, s.Node(client).WaitReady(testContext(t)))
		s.Isolate(1)
		s.Isolate(client)
		require.Contains(t, s.awaitProblems(1, "No quorum"), "or it is cut off from them")
		s.awaitProblems(2, "A member needs attention")
		s.awaitProblems(client, "Not connected to any member")
	})
	run("quorum through another member", 5, func(t *testing.T, s *site) {
		for group := 1; group <= locktest.Groups; group++ {
			require.NoError(t, s.MoveLeader(testContext(t), s.KeyIn(group, "k"), 3))
		}
		for node := 3; node <= 5; node++ {
			s.Partition(1, node)
			s.Partition(node, 1)
		}
		s.awaitProblems(1, "Using another member", "3 members need attention")
	})
	run("rejected", 3, func(t *testing.T, s *site) {
		client := s.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Cluster = "other" }).ID()
		require.Contains(t, s.awaitProblems(client, "Connection rejected"), "correct ClientConfig.Cluster")
		s.Node(3).Wipe()
		s.Node(3).Restart(func(cfg *member.Config) { cfg.Cluster = "other" })
		s.awaitProblems(3, "Connection rejected")
		s.awaitProblems(1, "Connection rejected")
	})
	run("denied tenant", 1, func(_ *testing.T, s *site) {
		s.awaitProblems(s.AddClientAs("job").ID(), "Tenant denied")
	}, harness.NewPolicyFile(t, `"job": {"deny": true}`).Option())
	run("low disk", 3, func(t *testing.T, s *site) {
		client := s.AddClient().ID()
		s.Node(1).SetDiskFree(100 << 20)
		require.NotContains(t, s.awaitProblems(1, "Low disk space"), "blocking")
		s.Node(2).SetDiskFree(100 << 20)
		s.Node(3).SetDiskFree(100 << 20)
		require.NoError(t, s.Await(testContext(t), "Ready to fail", func() bool {
			_ = s.Node(client).WaitReady(testContext(t))
			return errors.Is(s.coordinator(1).Ready(), coordinator.ErrDiskSpace) && errors.Is(s.coordinator(client).Ready(), coordinator.ErrDiskSpace)
		}))
		require.Contains(t, s.awaitProblems(1, "Low disk space"), "blocking")
		require.Contains(t, s.awaitProblems(client, "Low disk space"), "blocking")
	})
	run("storage failure", 3, func(t *testing.T, s *site) {
		if runtime.GOOS == "windows" {
			t.Skip("open files cannot be deleted")
		}
		synctest.Wait() // RemoveAll fails if the member creates a file meanwhile
		require.NoError(t, os.RemoveAll(s.Node(1).Dir()))
		s.awaitProblems(1, "Storage failed")
		require.Contains(t, s.awaitProblems(2, "A member needs attention"), "node-1 has stopped its replicas")
		s.Node(3).Kill()
		s.awaitProblems(1, "No quorum", "Storage failed")
		s.awaitProblems(2, "No quorum")
	})
	run("lost data and recovery", 3, func(t *testing.T, s *site) {
		client := s.AddClient().ID()
		require.NoError(t, s.Node(client).WaitReady(testContext(t)))
		s.Node(2).Wipe()
		s.Node(3).Wipe()
		s.Node(2).Restart()
		s.Node(3).Restart()
		time.Sleep(5 * time.Second)
		top := s.awaitProblems(1, "No quorum")
		require.Contains(t, top, "another store answers in place of node-2")
		require.NotContains(t, top, "cut off")
		require.Contains(t, s.awaitProblems(2, "No quorum", "Not a voting member yet"), "the data of node-2, node-3 is lost or unreachable; the storage is persistent")

		plan, err := admin.PlanRecovery(testContext(t), s.coordinator(1), admin.RecoveryOptions{})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		executed := make(chan error, 1)
		go func() { executed <- plan.Execute(ctx, func(string) {}) }()
		s.awaitProblems(1, "Recovery wait")
		s.awaitProblems(client, "Recovery wait")
		cancel()
		require.ErrorIs(t, <-executed, context.Canceled)
	})
}

// healthyMember returns the health of node 1 in a cluster of three members and one group.
func healthyMember() health {
	h := health{at: noon, member: coordinator.MemberStatus{Admitted: true}}
	h.status = coordinator.Status{
		NodeID: 1,
		Member: &coordinator.MemberStatus{},
		Peers:  []coordinator.PeerStatus{{NodeID: 2, Address: "b:1", Reachable: true}, {NodeID: 3, Address: "c:1", Reachable: true}},
		Groups: []coordinator.GroupStatus{{Group: 1, Hosted: true, Via: 1, Leader: 2}},
	}
	h.cluster = admin.Cluster{
		Members: []admin.Member{{ID: 1}, {ID: 2}, {ID: 3}},
		Groups:  []admin.Group{{Group: 1, Voters: []coordinator.NodeID{1, 2, 3}, Running: 3}},
	}
	return h
}

func TestProblems_Causes(t *testing.T) {
	cause := errors.New("the cause")
	losePeers := func(h *health, err error) {
		for i := range h.status.Peers {
			h.status.Peers[i].Reachable = false
			h.status.Peers[i].Err = err
			h.cluster.Members[i+1].Problem = "unreachable"
		}
		h.cluster.Groups[0].Running = 1
	}
	becomeClient := func(h *health) {
		h.status.NodeID = 0
		h.status.Member = nil
		h.status.Groups = []coordinator.GroupStatus{{Group: 1}}
		h.member = coordinator.MemberStatus{}
		h.cluster = admin.Cluster{}
	}
	for name, tt := range map[string]struct {
		change   func(*health)
		want     string
		blocking bool
	}{
		"healthy":                 {func(*health) {}, "", false},
		"client, group not used":  {becomeClient, "", false},
		"election":                {func(h *health) { h.status.Groups[0].Leader = 0 }, "Election in progress", false},
		"majority without leader": {func(h *health) { h.unavailable = []int{1} }, "No leader responds", true},
		"peers down":              {func(h *health) { losePeers(h, cause) }, "No quorum", true},
		"storage of peers failed": {func(h *health) { losePeers(h, &protocol.PeerRejectedError{Reason: "peer_failed"}) }, "No quorum", true},
		"certificate rejected":    {func(h *health) { losePeers(h, &protocol.PeerRejectedError{Reason: "certificate"}) }, "Connection rejected", true},
		"minority, but served": {func(h *health) {
			h.cluster.Groups[0].Running = 1
			h.status.Groups[0].Via = 2
		}, "Using another member", false},
		"storage failed": {func(h *health) {
			h.member.StorageErr = cause
			h.readyErr = cause
			h.status.Groups[0].Via = 2
		}, "Storage failed", false},
		"not admitted": {func(h *health) {
			h.member.Err = cause
			h.cluster.Members[0].Problem = "empty directory"
		}, "Not a voting member yet", false},
		"rebuilt": {func(h *health) {
			losePeers(h, coordinator.ErrClusterChanged)
			becomeClient(h)
		}, "The cluster was rebuilt", true},
		"stalled replica": {func(h *health) { h.cluster.Members[0].Problem = "node 1 is stalled" }, "A member needs attention", false},
		"catching up":     {func(h *health) { h.readyErr = cause }, "Not ready yet", false},
		"stalled loop":    {func(h *health) { h.liveErr = cause }, "Stalled", true},
		"slow":            {func(h *health) { h.member.Slow = true }, "Slow member", false},
		"certificate":     {func(h *health) { h.status.TLSExpiry.RotateBy = noon.Add(-time.Second) }, "Certificate needs rotation", false},
		"new certificate": {func(h *health) { h.status.TLSExpiry.RotateBy = noon.Add(time.Second) }, "", false},
		"fatal error": {func(h *health) {
			losePeers(h, cause)
			h.done = true
			h.status.Err = cause
		}, "Stopped after a fatal error", true},
	} {
		t.Run(name, func(t *testing.T) {
			h := healthyMember()
			tt.change(&h)
			problems := h.problems()
			require.Equal(t, tt.want, strings.Join(titles(problems), "; "))
			for _, p := range problems {
				require.Equal(t, tt.blocking, p.Blocking)
				require.NotEmpty(t, p.Steps)
				require.NotEmpty(t, p.Doc)
				require.Equal(t, p.Title == "No quorum", strings.Contains(fmt.Sprint(p.Steps), "recover"))
			}
		})
	}
}

func TestProblems_DocSectionsExist(t *testing.T) {
	source, err := os.ReadFile("problems.go")
	require.NoError(t, err)
	references := regexp.MustCompile(`"(docs/[^#"]+)#([^"]+)"`).FindAllStringSubmatch(string(source), -1)
	require.NotEmpty(t, references)
	for _, reference := range references {
		doc, err := os.ReadFile(filepath.Join("..", "..", reference[1]))
		require.NoError(t, err)
		heading := regexp.MustCompile(`(?mi)^#+ ` + strings.ReplaceAll(reference[2], "-", "[ -]") + `\r?$`)
		require.True(t, heading.Match(doc), reference[0])
	}
}

func TestMarkCode(t *testing.T) {
	require.EqualValues(t, "&lt;b&gt; <code>a &lt;i&gt;</code> `", markCode("<b> `a <i>` `"))
}
