package dashboard

import (
	"errors"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

// dashboardOf returns a new dashboard that shows c, without its events.
func dashboardOf(c *coordinator.Coordinator) *Dashboard {
	d := New(localOnly)
	d.attached.Store(&attachment{c, time.Now()})
	return d
}

// awaitState waits until the top of a node's overview matches a regular expression.
func (s *site) awaitState(node int, pattern string) {
	s.Helper()
	d := dashboardOf(s.coordinator(node))
	want := regexp.MustCompile("(?s)" + pattern)
	var top string
	for start := time.Now(); time.Since(start) < time.Minute && !want.MatchString(top); time.Sleep(200 * time.Millisecond) {
		v := d.view(s.Context(), time.Now(), listOptions{})
		top, _, _ = strings.Cut(section(renderPage(s, "main", v), "state"), `<dl class="facts">`)
	}
	require.Regexp(s, want, top, "node %d", node)
}

func TestHealth_NoQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		client := s.AddClient().ID()
		require.NoError(t, s.Node(client).WaitAvailable(testContext(t)))

		s.Node(3).Kill()
		s.awaitState(1, `This member can take locks.*The cluster is degraded.*node-3 is unreachable`)
		_, _, page := get(dashboardOf(s.coordinator(1)), "")
		require.Contains(t, section(page, "members"), "Last error of node-3:")

		s.Node(2).Kill()
		s.awaitState(1, "The cluster is unavailable")
		_, _, page = get(s.dashboard, "")
		require.NotContains(t, page, "can take locks", "before Available has noticed the outage")
		s.awaitState(1, `no quorum with 1 of 3 voters.*The cluster is unavailable.*no answer from node-2:7400 \(last known as node-2\), node-3:7400.*may be cut off`)
		require.Regexp(t, "no quorum with 1 of 3 voters: see `palisadectl status`; cannot reach node-2: .*node-3", s.coordinator(1).Available().Error())
		s.awaitState(client, `This process:.*cannot reach a leader with a quorum`)
		_, _, page = get(dashboardOf(s.coordinator(client)), "")
		require.Contains(t, bannerPattern.FindString(page), "This client cannot take locks: the cluster is down, or cannot be reached")

		s.Node(2).Restart()
		s.Node(3).Restart()
		s.awaitState(1, `This member can take locks.*The cluster is healthy`)
		s.awaitState(client, `This client is connected and can take locks`)
	})
}

// A client has no replica, so without a member it cannot read keys at all.
func TestHealth_OnPagesThatCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		client := s.AddClient().ID()
		s.hold(client, nil, "k")
		s.Node(1).Kill()
		s.awaitState(client, "This process:")
		for path, want := range map[string]string{"key?key=k": "cannot read the key", "find?q=k": "The search is incomplete"} {
			start := time.Now()
			status, _, page := get(dashboardOf(s.coordinator(client)), path)
			require.LessOrEqual(t, time.Since(start), readTimeout, path)
			require.Equal(t, http.StatusServiceUnavailable, status, path)
			require.Contains(t, section(page, "state"), "This process:", path)
			require.Contains(t, page, want, path)
			require.NotRegexp(t, "The key is free|No queued requests|No keys in use", page, path)
		}
	})
}

func TestHealth_ShowsEachSource(t *testing.T) {
	for want, change := range map[string]func(*health){
		"not available": func(h *health) { h.availableErr = errors.New("not available") },
		"not live":      func(h *health) { h.liveErr = errors.New("not live") },
		"I/O error":     func(h *health) { h.member.StorageErr = errors.New("I/O error") },
		"not admitted":  func(h *health) { h.member.Err = errors.New("not admitted") },
		"catching up":   func(h *health) { h.member.CatchUpErr = errors.New("catching up") },
		"Last resort:":  func(h *health) { h.cluster.Groups[0].Running = 1 },
		"Effect:</strong> every group has a quorum, but": func(h *health) { h.cluster.Groups[0].Running = 2 },
		"Next step:</strong> remedy":                     func(h *health) { h.cluster.Warnings = []admin.Warning{{NextStep: "remedy"}} },
		"The cluster is unsafe": func(h *health) {
			h.cluster.Warnings = []admin.Warning{{Kind: "second_cluster", Problem: "problem"}}
		},
		"The cluster is at risk": func(h *health) {
			h.cluster.Groups[0].Leader = 1
			h.cluster.Warnings = []admin.Warning{{Problem: "problem"}}
		},
		"data is lost": func(h *health) {
			h.cluster = admin.Cluster{}
			h.status.Outage.Problem = "data is lost"
		},
	} {
		h := healthyMember()
		change(&h)
		v := New(Options{}).view(t.Context(), noon, listOptions{})
		v.setHealth(h)
		require.Contains(t, section(renderPage(t, "main", v), "state"), want)
	}
}

// A member can find that it reaches no leader seconds before it misses a frozen peer's reports.
func TestHealth_DegradedClusterPromisesNothingInOutage(t *testing.T) {
	h := healthyMember()
	h.cluster.Members[2] = admin.Member{ID: 3, State: admin.MemberDown, Problem: "c is unreachable"}
	h.cluster.Groups[0].Running = 2
	h.cluster.Spares = []admin.Member{{ID: 4}}
	var v overview
	v.setHealth(h)
	require.Regexp(t, `(?s)class="good-news">.*every group has a quorum.*a spare will take over`, renderPage(t, "health", v))

	h.availableErr = coordinator.ErrUnavailable
	v.setHealth(h)
	lines := renderPage(t, "health", v)
	require.Contains(t, lines, "c is unreachable")
	require.NotRegexp(t, "has a quorum|will take over", lines)
}

// allPages has a path for each kind of page.
var allPages = []string{"", "key?key=k", "find?q=k", "partitions?name=orders"}

func TestHealth_StartingBeforeOpen(t *testing.T) {
	for _, path := range allPages {
		_, _, page := get(New(localOnly), path)
		assert.Contains(t, bannerPattern.FindString(page), "This process is starting.", path)
		assert.Contains(t, page, "not open yet", path)
		assert.NotRegexp(t, `class="problem"|No keys|The key is free|No process runs`, page, path)
	}
}

func TestHealth_HeadingNamesProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		s.awaitState(1, "The cluster is healthy")
		for _, path := range allPages {
			_, _, page := get(s.dashboard, path)
			assert.Regexp(t, `node-1</small></h1>`, page, path)
		}
	})
}

func TestHealth_Banner(t *testing.T) {
	for _, tt := range []struct {
		cluster        admin.Health // empty if the process does not know it
		processProblem bool
		want           string
	}{
		{cluster: admin.Healthy},
		{cluster: ""},
		{cluster: admin.AtRisk, want: "warning: The cluster is at risk."},
		{cluster: admin.Degraded, want: "warning: The cluster is degraded."},
		{cluster: admin.Unavailable, want: "problem: The cluster is unavailable."},
		{cluster: admin.Unsafe, want: "problem: The cluster is unsafe."},
		{cluster: "", processProblem: true, want: "problem: This process has a problem."},
		{cluster: admin.Degraded, processProblem: true, want: "problem: This process has a problem."},
		{cluster: admin.Unavailable, processProblem: true, want: "problem: The cluster is unavailable."},
	} {
		var v overview
		if tt.cluster != "" {
			v.Diagnosis = &diagnosisView{Health: tt.cluster}
		}
		if tt.processProblem {
			v.Node.Problems = []string{"problem"}
		}
		var got string
		if match := bannerPattern.FindStringSubmatch(renderPage(t, "banners", v)); match != nil {
			got = match[1] + ": " + match[2]
		}
		assert.Equal(t, tt.want, got, "%+v", tt)
	}
}

func TestHealth_BannerSaysWhyProcessCannotTakeLocks(t *testing.T) {
	for err, want := range map[error]string{
		coordinator.ErrUnavailable:      "the cluster is down",
		coordinator.ErrDiskSpace:        "the members are low on disk space",
		coordinator.ErrClosed:           "it has stopped",
		coordinator.ErrPermissionDenied: "the cluster denies it access",
		coordinator.ErrInvalid:          "the cluster does not allow its settings",
	} {
		var v overview
		v.setHealth(health{availableErr: err})
		assert.Contains(t, renderPage(t, "banners", v), "This client cannot take locks: "+want)
	}
}

// bannerPattern matches the class and the text of the banner that summarizes the health lines.
var bannerPattern = regexp.MustCompile(`<p class="(\w+)"><strong>([^<]+)`)

func TestHealth_SpareHasNoProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		spare := s.AddNode().ID()
		s.awaitState(spare, "This spare can take locks.*The cluster is healthy")
		s.hold(spare, nil, "key")
		time.Sleep(time.Minute)
		for _, node := range []int{1, spare} {
			_, _, page := get(dashboardOf(s.coordinator(node)), "")
			require.NotRegexp(t, `class="(alert|bad|problem|warning)\b`, page)
			require.Regexp(t, `>node-4\b.*<td>spare</td>`, section(page, "members"))
			require.Regexp(t, `(?s)</th><td class="text">node-\d</td>.*node-1, node-2, node-3`, section(page, "groups"))
		}

		s.Node(3).Close()
		s.awaitState(spare, "This member can take locks.*The cluster is healthy")
		_, _, page := get(s.dashboard, "")
		require.Contains(t, page, "<small>handover</small></dt><dd>1</dd>")
		require.NotContains(t, page, "<th>Repair</th>", "a handover is only counted")
	})
}

func TestHealth_SpareIsStarting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const latency = 50 * time.Millisecond
		s := newSite(t, 3, Options{})
		s.awaitState(1, "The cluster is healthy")
		spare := s.AddNode()
		spare.Kill()
		for member := 1; member <= 3; member++ {
			delay := time.Duration(member) * latency
			s.Delay(member, spare.ID(), delay, delay)
		}
		spare.Restart()
		d := dashboardOf(spare.Coordinator())

		page := renderPage(t, "banners", d.health())
		require.Contains(t, page, "is starting")
		for start := time.Now(); !strings.Contains(page, "The cluster is healthy"); time.Sleep(latency / 2) {
			require.Less(t, time.Since(start), maxStartTime)
			page = renderPage(t, "banners", d.health()) + renderPage(t, "health", d.health())
			require.NotRegexp(t, `class="(alert|problem)\b|is unreachable`, page)
		}
	})
}

func TestHealth_StartHidesNoFault(t *testing.T) {
	fault := errors.New("a fault")
	starting := health{availableErr: coordinator.ErrUnavailable, member: coordinator.MemberStatus{CatchUpErr: errors.New("waiting")}}
	require.True(t, starting.isStarting(0))
	require.False(t, starting.isStarting(maxStartTime))
	for name, change := range map[string]func(*health){
		"closed":         func(h *health) { h.done = true },
		"not live":       func(h *health) { h.liveErr = fault },
		"storage":        func(h *health) { h.member.StorageErr = fault },
		"outage":         func(h *health) { h.status.Outage.Problem = "data is lost" },
		"second cluster": func(h *health) { h.cluster.Warnings = []admin.Warning{{Kind: admin.WarningSecondCluster}} },
		"client without a member": func(h *health) {
			h.member = coordinator.MemberStatus{}
			h.status.Peers = []coordinator.PeerStatus{{Err: fault}}
		},
	} {
		h := starting
		change(&h)
		assert.False(t, h.isStarting(0), name)
	}
}

func TestHealth_SaysThatSpareTakesOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		spare := s.AddNode().ID()
		s.awaitState(spare, "This spare can take locks")
		time.Sleep(10 * time.Second) // until the members have its report
		s.Node(3).Kill()
		s.awaitState(1, "a spare will take over")
		s.awaitState(spare, "a spare will take over")
		for member := 1; member <= 2; member++ {
			s.Delay(member, spare, 200*time.Millisecond, 200*time.Millisecond) // prolongs the exchange
		}
		s.awaitState(1, `a spare is taking over \(node-4 replaces node-3`)
	})
}

func TestMembers_ShowsExchange(t *testing.T) {
	v := New(Options{}).view(t.Context(), noon, listOptions{})
	v.setMembership(health{cluster: admin.Cluster{Members: []admin.Member{{Exchange: "b replaces a"}}}})
	require.Contains(t, renderPage(t, "main", v), "Exchange:</strong> b replaces a")
}

// healthyMember returns the health of node 1 in a cluster of three members and one group.
func healthyMember() health {
	h := health{member: coordinator.MemberStatus{Admitted: true}}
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

func TestMarkCode(t *testing.T) {
	require.EqualValues(t, "&lt;b&gt; <code>a &lt;i&gt;</code> `", markCode("<b> `a <i>` `"))
}
