package dashboard

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) { harness.Main(m) }

// site is a cluster with a dashboard on node 1.
type site struct {
	testing.TB
	*locktest.Cluster
	dashboard *Dashboard
}

var localOnly = Options{Authorize: LocalOnly}

// realTime is for sites outside a bubble, where a stalled machine could expire a lease.
var realTime = locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.TTL = member.DefaultMaxTTL })

func newSite(t testing.TB, nodes int, o Options, opts ...locktest.Option) *site {
	t.Helper()
	o.Authorize = LocalOnly
	s := &site{TB: t, dashboard: New(o)}
	opts = append(opts, locktest.WithConfig(func(node int, cfg *member.Config) {
		if node == 1 {
			cfg.Observers = append(cfg.Observers, s.dashboard)
		}
	}))
	s.Cluster = locktest.New(t, nodes, opts...)
	return s
}

// serve mounts a dashboard under a prefix and returns its URL.
func serve(t testing.TB, dashboard *Dashboard) string {
	mux := http.NewServeMux()
	mux.Handle("/some/where/", http.StripPrefix("/some/where", dashboard))
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.URL + "/some/where/"
}

func (s *site) coordinator(node int) *coordinator.Coordinator { return s.Node(node).Coordinator() }

func testContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// hold acquires keys on node.
func (s *site) hold(node int, opts []coordinator.AcquireOption, keys ...string) *coordinator.LeaseSet {
	s.Helper()
	set, err := s.coordinator(node).AcquireAll(testContext(s), keys, opts...)
	require.NoError(s, err)
	return set
}

// enqueue queues requests for keys on node until the test ends.
func (s *site) enqueue(node, requests int, keys ...string) {
	s.Helper()
	key := keys[0]
	info, err := s.coordinator(1).Inspect(testContext(s), key)
	require.NoError(s, err)
	ctx, cancel := context.WithCancel(testContext(s))
	done := make(chan struct{}, requests)
	for range requests {
		go func() {
			_, _ = s.coordinator(node).AcquireAll(ctx, keys)
			done <- struct{}{}
		}()
	}
	s.Cleanup(func() {
		cancel()
		for range requests {
			<-done
		}
	})
	require.NoError(s, s.Await(testContext(s), "queued requests", func() bool {
		now, err := s.coordinator(1).Inspect(testContext(s), key)
		return err == nil && len(now.Waiters) == len(info.Waiters)+requests
	}))
}

// get requests a path, which is relative to a dashboard mounted under a prefix.
func get(dashboard *Dashboard, path string) (status int, header http.Header, body string) {
	resp := httptest.NewRecorder()
	http.StripPrefix("/some/where", dashboard).ServeHTTP(resp, testutil.LocalRequest("/some/where/"+path))
	return resp.Code, resp.Header(), resp.Body.String()
}

// view fetches the JSON overview, bypassing the scan cache.
func (s *site) view(query string) (v overview) {
	s.Helper()
	invalidateScan(s.dashboard)
	_, _, body := get(s.dashboard, "json"+query)
	require.NoError(s, json.Unmarshal([]byte(body), &v))
	return v
}

// awaitView polls the overview until cond is true.
func (s *site) awaitView(query string, cond func(overview) bool) (v overview) {
	s.Helper()
	require.NoError(s, s.Await(testContext(s), "the view", func() bool {
		v = s.view(query)
		return cond(v)
	}))
	return v
}

// countGroups returns the number of distinct groups that keys belong to.
func countGroups(s *site, keys ...string) int {
	groups := map[int]bool{}
	for _, key := range keys {
		groups[s.Group(key)] = true
	}
	return len(groups)
}

func TestDashboard_Overview(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		set := s.hold(2, []coordinator.AcquireOption{coordinator.WithRequestID("an id"), coordinator.WithMetadata("private")}, "busy", "also busy")
		s.enqueue(3, 2, "busy")
		s.enqueue(1, 1, "busy")
		v := s.awaitView("?sort=waiters", func(v overview) bool {
			return len(v.Queues) == 1 && v.Queues[0].Waiters == 3 && v.Totals.Keys == 2 && len(v.Node.Problems) == 0
		})

		require.Equal(t, "locktest", v.Node.Cluster)
		require.True(t, v.Node.Open)
		require.EqualValues(t, 1, v.Node.ID)
		require.Equal(t, 1, v.Node.Requests)
		require.Len(t, v.Peers, 2)
		require.Len(t, v.Groups, member.DefaultGroups)
		group := v.Groups[s.Group("busy")-1]
		require.NotZero(t, group.Leader)
		require.Equal(t, 3, group.Replica.Waiters)
		require.Equal(t, 3, group.Running)
		require.Equal(t, &totals{Groups: member.DefaultGroups, Leases: countGroups(s, "busy", "also busy"), Waiters: 3, Keys: 2, Grants: uint64(v.Totals.Leases), Waits: 3}, v.Totals)

		require.Len(t, v.Leases.Rows, 2)
		row := v.Leases.Rows[0]
		tok, _ := set.Token("busy")
		require.Equal(t, "busy", row.Key)
		require.Equal(t, "node-2", row.Holder)
		require.Equal(t, tok.String(), row.Token)
		require.Equal(t, "an id", row.Request)
		require.Equal(t, coordinator.DefaultTTL.Seconds(), row.TTL)
		require.Less(t, coordinator.DefaultTTL.Seconds()/2, row.Remaining)
		require.Empty(t, row.Meta)
		require.Equal(t, []string{"node-3", "node-3", "node-1"}, []string{row.Queue[0].Process, row.Queue[1].Process, row.Queue[2].Process})
		require.Equal(t, "also busy", s.view("?sort=key").Leases.Rows[0].Key)

		_, header, html := get(s.dashboard, "")
		require.Equal(t, "text/html; charset=utf-8", header.Get("Content-Type"))
		for _, shown := range []string{"<title>Palisade locktest, node-1</title>", ">busy</a>", ">also busy</a>", tok.String(), "an id"} {
			require.Contains(t, html, shown)
		}
		require.NotContains(t, html, "private")
		require.Regexp(t, `(?s)id="queues".*id="leases".*id="trend".*id="members".*id="groups"`, html)
	})
}

func TestDashboard_ShowsOnlyRealDeadlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		// The nodes wait for each other, but their callers are independent.
		s.hold(1, nil, "key1")
		s.hold(2, nil, "key2")
		s.enqueue(1, 1, "key2")
		s.enqueue(2, 1, "key1")
		s.awaitView("", func(v overview) bool { return len(v.Queues) == 2 && len(v.Node.Problems) == 0 })
		_, _, html := get(s.dashboard, "")
		require.NotContains(t, html, `class="problem"`)
		require.NotContains(t, html, "Deadlock")

		sets := map[string]*coordinator.LeaseSet{"b": s.hold(1, nil, "a"), "a": s.hold(1, nil, "b")}
		var wg sync.WaitGroup
		for key, outer := range sets {
			wg.Go(func() {
				_, _ = s.coordinator(1).Acquire(outer.Context(), key)
				_ = outer.Release(testContext(t))
			})
		}
		wg.Wait()
		v := s.awaitView("", func(v overview) bool { return len(v.Deadlocks) > 0 })
		require.ElementsMatch(t, []deadlockStep{{"node-1", "a", true, "node-1"}, {"node-1", "b", true, "node-1"}}, v.Deadlocks[0].Cycle)
		_, _, html = get(s.dashboard, "")
		require.Contains(t, section(html, "state"), "Deadlock:")
		require.Contains(t, section(html, "deadlocks"), ">b</a>")
		v.At = v.At.Add(deadlockAlert)
		require.False(t, v.RecentDeadlock())
	})
}

func TestKeyRow_State(t *testing.T) {
	type holders = []coordinator.Holder
	var exclusive coordinator.Access
	shared := coordinator.Access{Mode: coordinator.ModeShared}
	permits := func(n int) coordinator.Access {
		return coordinator.Access{Mode: coordinator.ModeSemaphore, Permits: n, Capacity: 5}
	}
	request := func(a coordinator.Access) coordinator.Request { return coordinator.Request{Access: a} }
	minHold := func(a coordinator.Access) holders {
		return holders{{Request: request(a), Delay: coordinator.DelayMinHold}}
	}
	for i, tt := range []struct {
		holders, delayed   holders
		waiter             coordinator.Access
		state, explanation string
		permits, unlisted  int
	}{
		{holders: holders{{}}, state: "held"},
		{holders: holders{{Request: request(shared)}, {Request: request(shared), Revoked: true}}, state: "revoked"},
		{holders: holders{{Request: request(permits(2))}}, delayed: minHold(permits(1)), waiter: permits(3), state: "held", permits: 3},
		{state: "reserved", explanation: "multi-key request of node 2"},
		{delayed: holders{{Delay: coordinator.DelayLockDelay, Revoked: true}}, state: "lock-delay", explanation: "lock-delay"},
		{delayed: minHold(exclusive), waiter: shared, state: "minimum hold", explanation: "minimum hold"},
		{delayed: minHold(shared), state: "minimum hold", explanation: "minimum hold"},
		{delayed: minHold(permits(3)), waiter: permits(3), state: "minimum hold", explanation: "minimum hold", permits: 3},
		{delayed: append(minHold(shared), coordinator.Holder{Delay: coordinator.DelayDetached}), state: "detached"},
		// These delays do not conflict with the waiter.
		{delayed: minHold(shared), waiter: shared, state: "reserved", explanation: "multi-key"},
		{delayed: minHold(permits(3)), waiter: permits(2), state: "reserved", explanation: "multi-key", permits: 3},
		// Neither do these holders.
		{holders: holders{{Request: request(shared)}}, waiter: shared, state: "held", explanation: "multi-key"},
		{holders: holders{{Request: request(shared)}}, unlisted: 1, waiter: shared, state: "held", explanation: "multi-key"},
		{holders: holders{{Request: request(permits(3))}}, waiter: permits(2), state: "held", explanation: "multi-key", permits: 3},
		// An unlisted lease may have the permits that the waiter needs.
		{holders: holders{{Request: request(permits(3))}}, unlisted: 1, waiter: permits(2), state: "held", permits: 3},
		{delayed: minHold(permits(3)), unlisted: 1, waiter: permits(2), state: "minimum hold", explanation: "minimum hold", permits: 3},
	} {
		k := coordinator.KeyInfo{QueueLength: 1, Waiters: []coordinator.Request{{Process: coordinator.Process{Node: 2}, Access: tt.waiter}}}
		if k.Holders, k.Delayed = tt.holders, tt.delayed; len(k.Holders) > 0 {
			k.Holder = &k.Holders[0]
		}
		k.Unlisted = tt.unlisted
		row := rowBuilder{}.key(k, noon)
		require.Equal(t, tt.state, row.State, i)
		require.Contains(t, row.Explanation, tt.explanation, i)
		require.Equal(t, tt.explanation == "", row.Explanation == "", i)
		require.Equal(t, slices.Contains([]string{"held", "revoked", "detached"}, tt.state), row.Held, i)
		require.Equal(t, tt.permits, row.PermitsUsed, i)
	}
}

func TestKeyRow_UnconfirmedAfterTTL(t *testing.T) {
	row := rowBuilder{}.key(coordinator.KeyInfo{Holder: &coordinator.Holder{}, TTL: time.Second}, noon)
	require.Equal(t, "unconfirmed", row.State)
	require.Equal(t, "unconfirmed", row.LeaseState)
	require.False(t, row.Held)
}

func TestKeyRow_RevokedAtZero(t *testing.T) {
	row := rowBuilder{}.key(coordinator.KeyInfo{Holder: &coordinator.Holder{Revoked: true}, TTL: time.Second}, noon)
	require.Equal(t, "revoked", row.State)
	require.Equal(t, "revoked", row.LeaseState)
	require.True(t, row.Held)
}

func TestDashboard_TruncatedPermitsSayAtLeast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = 50
		s := newSite(t, 1, Options{})
		for range capacity {
			s.hold(1, []coordinator.AcquireOption{coordinator.WithPermits(1, capacity)}, "pool")
		}
		for path, want := range map[string]string{
			"":             ">at least 32 of 50<",
			"find?q=pool":  ">at least 32 of 50<",
			"json":         `"unlisted": 18`,
			"key?key=pool": ">50 of 50<",
		} {
			_, _, body := get(s.dashboard, path)
			require.Contains(t, body, want, path)
		}
	})

	// A key's page lists thousands of leases before it omits any.
	lease := coordinator.Holder{Access: coordinator.Access{Mode: coordinator.ModeSemaphore, Permits: 2, Capacity: 5}}
	row := rowBuilder{}.key(coordinator.KeyInfo{Holder: &lease, Holders: []coordinator.Holder{lease}, Unlisted: 1}, noon)
	require.Contains(t, renderPage(t, "key", keyDetails{keyRow: row, InUse: true}), ">at least 2 of 5<")
}

// listedCells returns the texts of the cells in the row of key, in a section of a page.
func (s *site) listedCells(path, sectionID, key string) []string {
	s.Helper()
	invalidateScan(s.dashboard)
	_, _, html := get(s.dashboard, path)
	_, row, found := strings.Cut(section(html, sectionID), ">"+key+"</a>")
	require.True(s, found, "%s has no row for %s", sectionID, key)
	row, _, _ = strings.Cut(row, "</tr>")
	var cells []string
	for cell := range strings.SplitSeq(row, "</td>") {
		cells = append(cells, textOf(cell))
	}
	return cells
}

// lockLists maps the path of each page that lists locks to the ID of that section.
var lockLists = map[string]string{"": "leases", "find?q=key": "matches"}

func TestDashboard_ExpiryIsOfOneLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const expiresIn = 1 // the column
		s, ctx := newSite(t, 1, Options{}), testContext(t)
		detach := func(key string, d time.Duration) {
			lease, err := s.coordinator(1).Acquire(ctx, key, coordinator.WithShared())
			require.NoError(t, err)
			_, err = lease.Detach(ctx, d)
			require.NoError(t, err)
		}
		detach("key-alone", time.Minute)
		detach("key-detached", time.Minute)
		detach("key-detached", 2*time.Hour)
		detach("key-read", 2*time.Hour)
		s.hold(1, []coordinator.AcquireOption{coordinator.WithShared()}, "key-read")

		for path, id := range lockLists {
			require.Regexp(t, `^[\d. a-z]+ s$`, s.listedCells(path, id, "key-alone")[expiresIn])
			require.Regexp(t, `^[\d. a-z]+ s for 1 of 2$`, s.listedCells(path, id, "key-detached")[expiresIn])
			require.Regexp(t, `^[\d. a-z]+ s for 1 of 2$`, s.listedCells(path, id, "key-read")[expiresIn])
		}
	})
}

func TestDashboard_RevokedIsOfAnotherLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newSite(t, 1, Options{}), testContext(t)
		other := s.AddClient().ID()
		shared := []coordinator.AcquireOption{coordinator.WithShared()}
		want := map[string]string{"key-first": "revoked", "key-second": "revoked another lease"}
		for revoked, key := range []string{"key-first", "key-second"} {
			readers := []*coordinator.LeaseSet{s.hold(1, shared, key), s.hold(other, shared, key)}
			s.enqueue(1, 1, key)
			tok, _ := readers[revoked].Token(key)
			require.NoError(t, s.coordinator(1).Revoke(ctx, key, tok, "hung"))
		}

		for key, state := range want {
			require.Contains(t, s.listedCells("", "queues", key), state)
			for path, id := range lockLists {
				require.Contains(t, s.listedCells(path, id, key), state)
			}
		}
	})
}

func TestDashboard_ReaderDoesNotBlockReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		written := s.KeyIn(s.Group("read"), "written")
		s.hold(1, []coordinator.AcquireOption{coordinator.WithShared()}, "read")
		s.hold(1, nil, written)
		go func() {
			_, _ = s.coordinator(1).AcquireAll(t.Context(), []string{"read", written}, coordinator.WithSharedKeys("read"))
		}()
		s.awaitView("", func(v overview) bool { return len(v.Queues) == 2 })

		_, _, html := get(s.dashboard, "")
		require.Regexp(t, `(?s)>read</a>.*needs another key.*>`+regexp.QuoteMeta(written)+`</a>.*class="text wide">node-1<`, section(html, "queues"))
	})
}

func TestDashboard_ModesAndStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newSite(t, 1, Options{}), testContext(t)
		s.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "job" })
		opts := []coordinator.AcquireOption{coordinator.WithShared(), coordinator.WithMinHold(time.Hour)}
		s.hold(2, opts, "read")
		s.hold(2, opts, "read")
		tok, _ := s.hold(1, opts, "read").Token("read")
		require.NoError(t, s.hold(1, opts, "delayed").Release(ctx))
		s.hold(2, []coordinator.AcquireOption{coordinator.WithPermits(2, 5)}, "pool")
		lease, err := s.coordinator(2).Acquire(ctx, "state")
		require.NoError(t, err)
		_, err = lease.Detach(ctx, 90*time.Minute)
		require.NoError(t, err)
		s.enqueue(1, 1, "read", s.KeyIn(s.Group("read"), "reserved"))
		require.NoError(t, s.Await(ctx, "the revocation", func() bool { return s.coordinator(1).Revoke(ctx, "read", tok, "hung") == nil }))

		v := s.awaitView("", func(v overview) bool { return len(v.Losses) == 1 })
		require.Contains(t, v.Losses[0].Detail, "revoked by node-1: hung")
		require.Equal(t, &totals{Groups: member.DefaultGroups, Leases: 4, Waiters: 1, Keys: 5, Grants: 6, Waits: 1, Revocations: 1}, v.Totals)
		require.Equal(t, hotKey{Key: "read", Requests: 4, Busy: 1}, v.Hot[0])
		for path, want := range map[string][]string{
			"":                             {">shared<", ">revoked<", ">2 of 5<", ">client job/2<", ">minimum hold<", "multi-key request of node-1"},
			"key?key=read":                 {">held<", ">revoked<"},
			"key?key=delayed&linearizable": {"before its minimum hold"},
			"find?prefix=state":            {`data-is="detached"`, ">1 h "},
			"key?key=state":                {`data-is="detached"`, "Oldest detached lock expires in</dt><dd>1 h "},
			"find?prefix=delayed":          {">minimum hold<"},
		} {
			_, _, html := get(s.dashboard, path)
			for _, text := range want {
				require.Contains(t, html, text, path)
			}
		}
	})
}

func TestDashboard_HotKeysCountEachSetOnce(t *testing.T) {
	for name, groups := range map[string][]int{"one group": {1, 1, 1}, "two groups": {1, 2, 2}, "three groups": {1, 2, 3}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const transfers = 20
				s, ctx := newSite(t, 1, Options{}), testContext(t)
				a, b, c := s.KeyIn(groups[0], "a"), s.KeyIn(groups[1], "b"), s.KeyIn(groups[2], "c")
				var workers sync.WaitGroup
				for _, keys := range [][]string{{a, b}, {b, c}, {a, c}, {a, b, c}} {
					workers.Go(func() {
						for i := range transfers {
							assert.NoError(t, s.coordinator(1).DoAll(ctx, keys, func(context.Context, *coordinator.LeaseSet) error {
								time.Sleep(time.Duration(i) * 10 * time.Millisecond) // only the longer holds are confirmed
								return nil
							}))
						}
					})
				}
				workers.Wait()
				requests := map[string]int64{}
				for _, k := range s.view("").Hot {
					requests[k.Key] = k.Requests
					require.Positive(t, k.Busy, k.Key)
				}
				require.Equal(t, map[string]int64{a: 3 * transfers, b: 3 * transfers, c: 3 * transfers}, requests)
			})
		})
	}
}

func TestDashboard_HotKeysCountFailedTryOfSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		free, locked := s.KeyIn(1, "free"), s.KeyIn(2, "locked")
		s.hold(1, nil, locked)
		_, err := s.coordinator(1).TryAcquireAll(testContext(t), []string{free, locked})
		require.ErrorIs(t, err, coordinator.ErrLocked)
		require.Equal(t, []hotKey{{Key: locked, Requests: 2, Busy: 1}, {Key: free, Requests: 1}}, s.view("").Hot)
	})
}

func TestDashboard_Client(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{TB: t, Cluster: locktest.New(t, 1), dashboard: New(localOnly)}
		s.Node(1).Close()
		for range 2 {
			s.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "job" })
		}
		s.dashboard.Attach(s.coordinator(2))
		require.Contains(t, s.view("").Node.Problems[0], "not connected to any member")
		_, _, html := get(s.dashboard, "")
		require.Contains(t, section(html, "leases"), "Not available")

		s.Node(1).Restart()
		s.hold(2, nil, "busy")
		s.enqueue(3, 1, "busy")
		v := s.awaitView("", func(v overview) bool { return len(v.Node.Problems) == 0 })
		require.Nil(t, v.Totals)
		require.Nil(t, v.Groups[0].Replica)
		_, _, html = get(s.dashboard, "")
		require.Contains(t, html, "<title>Palisade locktest, client job/2</title>")
		require.Contains(t, section(html, "queues"), "client job/3")
		require.NotContains(t, html, "Free disk space")
		_, _, html = get(s.dashboard, "key?key=busy&linearizable")
		require.Contains(t, section(html, "leases"), "client job/2")
		require.Contains(t, section(html, "queue"), "client job/3")
	})
}

func TestDashboard_Membership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 6, Options{}, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Replicas = 3 }))
		s.hold(1, nil, s.KeyIn(1, "k"), s.KeyIn(2, "k"), s.KeyIn(3, "k"))
		require.NoError(t, admin.RemoveMember(testContext(t), s.coordinator(1), 6))
		v := s.awaitView("", func(v overview) bool {
			return len(v.Leases.Rows) == 3 && v.Totals.Keys > 1 && v.Membership.Steps == 1
		})
		require.Equal(t, &totals{Groups: 2, Leases: 2, Keys: 2, Grants: 2}, v.Totals)
		require.Equal(t, []coordinator.NodeID{4, 5, 6}, v.Groups[2].Voters)
		_, _, html := get(s.dashboard, "")
		require.Contains(t, section(html, "state"), "Leases <small>in those groups")
		require.Contains(t, section(html, "groups"), "no replica on this member")
		for _, shown := range []string{s.coordinator(1).Status().ClusterID.String(), "leaving", "remove member", "blocked:", "there is no spare"} {
			require.Contains(t, section(html, "members"), shown)
		}

		// Remote group down.
		s.dashboard.Attach(s.coordinator(4))
		s.awaitView("", func(v overview) bool { return len(v.Leases.Rows) == 3 })
		for node := 1; node <= 3; node++ {
			s.Node(node).Kill()
		}
		v = s.awaitView("", func(v overview) bool { return v.Groups[0].Leader == 0 })
		require.False(t, v.Scan.Complete)
		require.Len(t, v.Leases.Rows, 1, "hosted groups must still be listed")
	})
}

func TestOverview_RepairsZonesAndWarnings(t *testing.T) {
	v := New(Options{}).view(t.Context(), time.Now(), listOptions{})
	v.setHealth(health{status: healthyMember().status, cluster: admin.Cluster{
		Members:  []admin.Member{{ID: 1, Zone: "east"}},
		Warnings: []admin.Warning{{Kind: "shared_zone", Problem: "too few zones"}},
		AutoRepair: admin.AutoRepair{
			Recent: []admin.Repair{{Action: admin.RepairReplace, Node: 3, Reason: "it was empty"}},
			Totals: map[admin.RepairAction]uint64{admin.RepairReplace: 7},
		},
	}})
	html := renderPage(t, "main", v)
	require.Contains(t, section(html, "state"), "too few zones")
	for _, shown := range []string{"east", "it was empty", "Automatic repair</dt><dd>on", "replace</small></dt><dd>7"} {
		require.Contains(t, section(html, "members"), shown)
	}
}

func TestOverview_Lags(t *testing.T) {
	h := healthyMember()
	h.cluster.Groups[0].Lags = []admin.Lag{{Label: "node-1", Entries: 7, Stalled: true}, {Label: "node-3", Entries: 2}}
	var v overview
	v.setHealth(h)
	require.Equal(t, []string{"node-1 is stalled, 7 entries behind", "node-3 is catching up, 2 entries behind"}, v.Groups[0].Lags)
}

func TestDashboard_RefusesBadQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		tooLong := strings.Repeat("x", 5000)
		for path, want := range map[string]string{
			"json/key?hex=x":              "pairs of hexadecimal digits",
			"json/key?key=":               "key is empty",
			"key?key=a%zz":                "write % as %25",
			"find?prefix=100%+":           "write % as %25",
			"find?prefix=orders;x":        "; as %3B",
			"find?prefix=" + tooLong:      "at most 512 bytes",
			"json/find?prefix=" + tooLong: "at most 512 bytes",
		} {
			status, _, body := get(s.dashboard, path)
			require.Equal(t, http.StatusBadRequest, status, "%.40s", path)
			require.Contains(t, body, want, "%.40s", path)
		}
		status, _, _ := get(s.dashboard, "find?q="+tooLong)
		require.Equal(t, http.StatusOK, status, "a long text only matches no key")
	})
}

func TestDashboard_KeyPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{ShowMetadata: true})
		s.hold(2, []coordinator.AcquireOption{coordinator.WithMetadata("shown")}, "busy")
		s.enqueue(3, 2, "busy")
		key := func(query string) (status int, v keyDetails) {
			status, _, body := get(s.dashboard, "json/key?"+query)
			require.NoError(t, json.Unmarshal([]byte(body), &v))
			return status, v
		}
		for query, linearizable := range map[string]bool{"key=busy": false, "key=busy&linearizable": true, "hex=62757379": false} {
			status, v := key(query)
			require.Equal(t, http.StatusOK, status)
			require.Equal(t, linearizable, v.Linearizable)
			require.True(t, v.InUse)
			require.Equal(t, "node-2", v.Holder)
			require.Equal(t, coordinator.DefaultTTL.Seconds(), v.TTL)
			require.Equal(t, "shown", v.Meta)
			require.Equal(t, s.Group("busy"), v.Group)
			require.Len(t, v.Queue, 2)
			require.Equal(t, 2, v.Queue[1].Position)
		}
		status, v := key("key=free")
		require.Equal(t, http.StatusNotFound, status)
		require.False(t, v.InUse)
		_, _, html := get(s.dashboard, "key?key=free")
		require.Contains(t, html, "The key is free")

		// Without quorum.
		s.Isolate(1)
		_, _, body := get(s.dashboard, "json/key?key=busy&linearizable")
		require.NoError(t, json.Unmarshal([]byte(body), &v))
		require.True(t, v.InUse)
		require.False(t, v.Linearizable)
		require.Contains(t, v.Problem, "linearizable read failed")
		require.Len(t, v.Queue, 2)
	})
}

// A linearizable read must report the holder even if the local replica lags and
// another member serves the read.
func TestDashboard_LinearizableReadOnLaggingReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		require.NoError(t, s.MoveLeader(testContext(t), "late", 2))
		s.BlackHole(2, 1)
		s.hold(2, nil, "late")
		require.NoError(t, s.Await(testContext(t), "a switch to another member", func() bool {
			_, err := s.coordinator(1).Inspect(testContext(t), "late")
			return err == nil
		}))

		var v keyDetails
		_, _, body := get(s.dashboard, "json/key?linearizable&key=late")
		require.NoError(t, json.Unmarshal([]byte(body), &v))
		require.True(t, v.Linearizable)
		require.Equal(t, "node-2", v.Holder)
		require.True(t, v.InUse)
	})
}

func TestDashboard_Search(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		for i := range 3 {
			var keys []string
			for j := range 60 {
				keys = append(keys, strings.Repeat("x", i)+"/"+hex.EncodeToString([]byte{byte(j)}))
			}
			s.hold(1, nil, keys...)
		}
		find := func(prefix string) (h searchResult) {
			_, _, body := get(s.dashboard, "json/find?prefix="+url.QueryEscape(prefix))
			require.NoError(t, json.Unmarshal([]byte(body), &h))
			return h
		}
		require.Len(t, find("xx/").Keys, 60)
		require.Len(t, find("x/0").Keys, 16)
		require.Empty(t, find("y").Keys)
		require.False(t, find("xx/").More)
		h := find("")
		require.Len(t, h.Keys, 100)
		require.True(t, h.More)
		_, _, html := get(s.dashboard, "find?prefix=x/00")
		require.Contains(t, html, ">x/00</a>")
	})
}

func TestDashboard_SearchOnDistantClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// At this distance, the scan of the other keys takes longer than readTimeout.
		const delay, otherKeys = 300 * time.Millisecond, 3000
		s := newSite(t, 1, Options{})
		s.fill(otherKeys)
		s.hold(1, nil, "whole-key")
		client := s.AddClient()
		require.NoError(t, client.WaitAvailable(testContext(t)))
		s.Delay(client.ID(), 1, delay, delay)

		status, _, body := get(dashboardOf(client.Coordinator()), "json/find?q=whole-key")
		require.Equal(t, http.StatusOK, status, body)
		var result searchResult
		require.NoError(t, json.Unmarshal([]byte(body), &result))
		require.Len(t, result.Keys, 1)
		require.Contains(t, result.Incomplete, "did not answer within")
	})
}

// sameName gives every member the name that it would have by default on a machine named vm.
var sameName = locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Name = "vm" })

func TestDashboard_LabelsMembersWithSameName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{}, sameName)
		s.hold(2, nil, "k")
		s.enqueue(3, 1, "k", s.KeyIn(s.Group("k"), "reserved"))
		client := s.AddClient()
		require.NoError(t, client.WaitAvailable(testContext(t)))
		holder, waiter := coordinator.Process{Node: 2, Instance: "vm"}, coordinator.Process{Node: 3, Instance: "vm"}
		former := coordinator.Process{Node: 9, Instance: "vm"}
		cycle := []coordinator.DeadlockWait{{Process: holder}, {Process: waiter}, {Process: former}}
		for _, d := range []*Dashboard{s.dashboard, dashboardOf(client.Coordinator())} {
			d.Observe(&coordinator.StateEvent{To: coordinator.StateFailed, Err: &coordinator.DeadlockError{Cycle: cycle}})
			for _, tt := range []struct{ path, section, want string }{
				{"", "members", ">vm#2<"},
				{"", "queues", ">vm#2<.*>vm#3<.*request of vm#3 "},
				{"", "leases", ">vm#2<"},
				{"", "deadlocks", ">vm#2<.*>vm#3<.*>vm#9<"},
				{"key?key=k", "leases", ">vm#2<"},
				{"key?key=k", "queue", ">vm#3<"},
				{"find?q=k", "holders", ">vm#2<"},
				{"find?q=k", "matches", ">vm#2<"},
			} {
				_, _, page := get(d, tt.path)
				require.Regexp(t, "(?s)"+tt.want, section(page, tt.section), tt)
				require.NotContains(t, page, ">vm<", tt)
			}
		}

		s.Node(3).Kill()
		s.awaitState(1, "The cluster is degraded")
		_, _, page := get(s.dashboard, "")
		require.Contains(t, page, "Last error of vm#3:")
	})
}

func TestDashboard_EscapesKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		every := make([]byte, 256)
		for i := range every {
			every[i] = byte(i)
		}
		s := newSite(t, 1, Options{})
		const script = `"></a><script>alert(1)</script><svg onload=alert(1)>`
		unusual := []string{string(every), script, "javascript:alert(1)", "\xff", "\u202eright to left", "&lt;", "a b+c%2F"}
		s.hold(1, []coordinator.AcquireOption{coordinator.WithRequestID(script)}, unusual...)
		s.enqueue(1, 1, script)
		s.dashboard.Observe(&coordinator.StateEvent{To: coordinator.StateFailed, Err: &coordinator.DeadlockError{
			Cycle: []coordinator.DeadlockWait{{Key: script}, {Key: "\u202e"}},
		}})
		v := s.awaitView("?sort=key", func(v overview) bool { return len(v.Leases.Rows) == len(unusual) && len(v.Queues) == 1 })
		var keys []string
		for _, row := range v.Leases.Rows {
			key, err := hex.DecodeString(row.KeyHex)
			require.NoError(t, err)
			keys = append(keys, string(key))
			for _, query := range []string{"hex=" + row.KeyHex, "key=" + url.QueryEscape(string(key))} {
				status, _, html := get(s.dashboard, "key?"+query)
				require.Equal(t, http.StatusOK, status, "%q", key)
				require.NotContains(t, html, "<script>alert")
				require.NotContains(t, html, "<svg onload")
			}
		}
		require.ElementsMatch(t, unusual, keys)
		for _, path := range []string{"", "find?prefix=" + url.QueryEscape(script), "?sort=" + url.QueryEscape(script), "json"} {
			_, _, body := get(s.dashboard, path)
			require.NotContains(t, body, "<script>alert")
			require.NotContains(t, body, "<svg onload")
			if path != "json" {
				require.NotContains(t, body, "\u202e", "unescaped bidirectional override")
			}
		}
	})
}

func TestDashboard_LostLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		set := s.hold(1, nil, "lost")
		s.Isolate(1)
		<-set.Done()
		require.Error(t, set.Release(testContext(t)))
		v := s.awaitView("", func(v overview) bool { return len(v.Losses) == 1 && v.Losses[0].ReleasedAfter != nil })
		require.Equal(t, "renewal_timeout", v.Losses[0].Reason)
		_, _, html := get(s.dashboard, "")
		require.Contains(t, html, "no renewal was confirmed in time")
		for _, id := range []string{"losses", "hot"} {
			require.Contains(t, section(html, id), `href="key?hex=`+hex.EncodeToString([]byte("lost"))+`">lost</a>`, id)
		}
	})
}

// section returns the HTML of the section with the given ID.
func section(html, id string) string {
	_, from, _ := strings.Cut(html, `<section id="`+id+`"`)
	text, _, _ := strings.Cut(from, "</section>")
	return text
}

func TestDashboard_NoQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		s.hold(1, nil, "held")
		s.awaitView("", func(v overview) bool { return len(v.Node.Problems) == 0 })
		_, _, html := get(s.dashboard, "")
		const staleWarning = "may be stale"
		require.NotContains(t, html, staleWarning)
		s.Isolate(1)
		v := s.awaitView("", func(v overview) bool {
			return len(v.Node.Problems) > 0 && v.Groups[0].Running == 1 && len(v.Events) > 0
		})
		require.Equal(t, admin.Unavailable, v.Diagnosis.Health)
		_, _, html = get(s.dashboard, "")
		require.Contains(t, html, "<h2>The cluster is unavailable</h2>")
		require.Contains(t, html, ">unknown</strong>")
		require.Contains(t, section(html, "leases"), staleWarning)
	})
}

func TestDashboard_UnconfirmedWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3, Options{})
		client := s.AddClient()
		require.NoError(t, client.WaitAvailable(testContext(t)))
		dashboards := map[string]*Dashboard{"member": s.dashboard, "client": dashboardOf(client.Coordinator())}
		s.hold(2, nil, "k1")
		s.enqueue(1, 1, "k1")
		delayed := s.hold(2, []coordinator.AcquireOption{coordinator.WithMinHold(time.Hour)}, "k2")
		require.NoError(t, delayed.Release(testContext(t)))
		synctest.Wait() // the pages read replicas that may not have applied the release yet
		statePattern := regexp.MustCompile(`(?:data-is=|state": ?)"(held|minimum hold|unconfirmed)"`)
		wantStates := func(want ...string) {
			t.Helper()
			for name, d := range dashboards {
				var states []string
				for _, path := range []string{"", "json", "find?prefix=k", "key?key=k1", "json/key?key=k1", "key?key=k2"} {
					status, _, body := get(d, path)
					require.Equal(t, http.StatusOK, status, body)
					states = append(states, matches(statePattern, body)...)
				}
				slices.Sort(states)
				require.Equal(t, want, slices.Compact(states), name)
			}
		}
		wantStates("held", "minimum hold")

		// The age of a scan neither flags a lease nor hides an outage.
		s.dashboard.scanCache.expires = time.Now().Add(time.Hour)
		time.Sleep(2 * coordinator.DefaultTTL)
		wantStates("held", "minimum hold")

		s.Node(2).Kill()
		s.Node(3).Kill()
		time.Sleep(2 * coordinator.DefaultTTL)
		wantStates("unconfirmed")

		s.Node(3).Restart()
		time.Sleep(3 * coordinator.DefaultTTL)
		wantStates("held", "minimum hold") // the waiter has the key now
	})
}

// If no member has every group, a client's first scan is also its first use of some groups.
func TestDashboard_HeldInUnusedGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 6, Options{}, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Replicas = 3 }))
		keys := strings.Split("abcdefghijklmnop", "")
		s.hold(2, nil, keys...)
		client := s.AddClient()
		time.Sleep(time.Second)
		unused := func(g coordinator.GroupStatus) bool { return g.Via == 0 }
		require.True(t, slices.ContainsFunc(client.Coordinator().Status().Groups, unused))
		s.dashboard = dashboardOf(client.Coordinator())
		rows := s.view("").Leases.Rows
		require.Len(t, rows, len(keys))
		for _, row := range rows {
			require.Equal(t, "held", row.State, row.Key)
		}
	})
}

func TestDashboard_BeforeOpenAndAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		before := New(localOnly)
		for path, want := range map[string]int{"": 200, "key?key=k": 503, "find?prefix=k": 200, "json": 200, "json/find": 200} {
			status, _, body := get(before, path)
			require.Equal(t, want, status, path)
			require.Contains(t, body, "not open yet", path)
		}
		s := newSite(t, 1, Options{})
		set, err := s.coordinator(1).AcquireAll(testContext(t), []string{"k"})
		require.NoError(t, err)
		defer set.Release(testContext(t))
		s.Node(1).Close()
		v := s.awaitView("", func(v overview) bool { return len(v.Losses) == 1 })
		require.Equal(t, "closed", v.Losses[0].Reason)
		require.False(t, v.Node.Open)
		require.Contains(t, v.Node.Problems[0], "closed")
		require.Nil(t, v.Diagnosis)
		_, _, html := get(s.dashboard, "")
		require.NotContains(t, html, "can take locks")
		status, _, _ := get(s.dashboard, "key?key=k&linearizable")
		require.Contains(t, []int{http.StatusOK, http.StatusNotFound}, status)
	})
}

func TestDashboard_AuthorizationAndHeaders(t *testing.T) {
	dashboard := New(Options{Authorize: func(r *http.Request) error {
		if r.Header.Get("Authorization") != "right" {
			return errors.New("a secret reason")
		}
		return nil
	}})
	address := serve(t, dashboard)
	do := func(method, path, authorization string) *http.Response {
		r, err := http.NewRequest(method, address+path, nil)
		require.NoError(t, err)
		r.Header.Set("Authorization", authorization)
		resp, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		t.Cleanup(func() { resp.Body.Close() })
		return resp
	}
	for _, path := range []string{"", "json", "key?key=k", "json/key?key=k", "find", "style.css", "live.js", "other"} {
		resp := do(http.MethodGet, path, "wrong")
		require.Equal(t, http.StatusForbidden, resp.StatusCode, path)
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		require.NotContains(t, string(body), "secret")
		require.Contains(t, string(body), "Sign in again, or ask the operator")
		for _, method := range []string{http.MethodPost, http.MethodPut, http.MethodDelete, http.MethodPatch, http.MethodOptions} {
			resp := do(method, path, "right")
			require.Equal(t, http.StatusMethodNotAllowed, resp.StatusCode, path)
			require.Equal(t, "GET, HEAD", resp.Header.Get("Allow"))
		}
		resp = do(http.MethodHead, path, "right")
		require.Equal(t, path == "other", resp.StatusCode == http.StatusNotFound, path)
		require.Contains(t, resp.Header.Get("Content-Security-Policy"), "default-src 'none'")
		require.Equal(t, "nosniff", resp.Header.Get("X-Content-Type-Options"))
		require.Equal(t, "no-referrer", resp.Header.Get("Referrer-Policy"))
	}
	first := do(http.MethodGet, "style.css", "right")
	require.Equal(t, "text/css; charset=utf-8", first.Header.Get("Content-Type"))
	require.NotEmpty(t, first.Header.Get("ETag"))
	require.Equal(t, "no-store", do(http.MethodGet, "json", "right").Header.Get("Cache-Control"))
}

// fill acquires the given number of keys on node 1.
func (s *site) fill(keys int) {
	s.Helper()
	const batchSize = 50
	var wg sync.WaitGroup
	const workers = 64
	for f := range workers {
		wg.Go(func() {
			for i := f * batchSize; i < keys; i += workers * batchSize {
				batch := make([]string, batchSize)
				for j := range batch {
					batch[j] = fmt.Sprintf("order/%012d/%s", i+j, strings.Repeat("x", 40))
				}
				set, err := s.coordinator(1).AcquireAll(testContext(s), batch)
				if err != nil {
					s.Error(err)
					return
				}
				s.Cleanup(func() { _ = set.ReleaseAsync() })
			}
		})
	}
	wg.Wait()
}

func TestDashboard_BoundedResponseSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leases, waiters := testutil.ByTier(2_000, 10_000, 100_000), testutil.ByTier(499, 999, 9_999)
		s := newSite(t, 1, Options{})
		s.hold(1, nil, "hot")
		s.fill(leases)
		s.enqueue(1, waiters, "hot")
		v := s.awaitView("?sort=waiters", func(v overview) bool { return len(v.Queues) == 1 && v.Queues[0].Waiters == waiters })
		require.Equal(t, leases+1, v.Totals.Keys)
		require.Equal(t, "hot", v.Leases.Rows[0].Key)
		require.Len(t, v.Leases.Rows, 100)
		require.Len(t, v.Queues[0].Queue, 5)
		require.Equal(t, 1000, v.Leases.Listed)
		require.True(t, v.Leases.More)
		require.Len(t, s.view("?page=10").Leases.Rows, 100)
		require.Equal(t, 10, s.view("?page=99").Leases.Page)
		for _, path := range []string{"", "?sort=age&page=10", "json", "key?key=hot", "key?key=hot&page=50", "key?key=hot&linearizable", "json/key?key=hot", "find?prefix=order", "json/find?prefix="} {
			_, _, body := get(s.dashboard, path)
			require.Less(t, len(body), 200_000, path)
			require.LessOrEqual(t, strings.Count(body, "<tr>"), 201+1+30, path)
		}
		_, _, html := get(s.dashboard, "key?key=hot&page=50")
		require.Contains(t, html, fmt.Sprintf(`<tr><td class="n">%d</td>`, waiters), "last waiter")
	})
}

func BenchmarkPage(b *testing.B) {
	for _, leases := range []int{100, 100_000} {
		s := newSite(b, 1, Options{}, realTime)
		s.fill(leases)
		request := testutil.LocalRequest("/")
		b.Run(fmt.Sprintf("%d leases", leases), func(b *testing.B) {
			b.ReportAllocs()
			for range b.N {
				s.dashboard.ServeHTTP(httptest.NewRecorder(), request)
			}
		})
		b.Run(fmt.Sprintf("%d leases, search", leases), func(b *testing.B) {
			b.ReportAllocs()
			for range b.N {
				s.dashboard.ServeHTTP(httptest.NewRecorder(), testutil.LocalRequest("/find?q=missing"))
			}
		})
		b.Run(fmt.Sprintf("%d leases, uncached", leases), func(b *testing.B) {
			b.ReportAllocs()
			for range b.N {
				invalidateScan(s.dashboard)
				s.dashboard.ServeHTTP(httptest.NewRecorder(), request)
			}
		})
	}
}
