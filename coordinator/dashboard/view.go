package dashboard

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

// overview is the data of the main page, for both HTML and JSON. Durations are in
// seconds. Lists may be truncated, but totals are complete.
type overview struct {
	At    time.Time  `json:"at"`
	Node  nodeView   `json:"node"`
	Peers []peerView `json:"peers"`

	Membership *membershipView `json:"membership,omitempty"` // nil on a client and before bootstrap

	// Cluster-wide state, read from the local replicas or through a member.
	Groups []groupView `json:"groups"`
	Totals *totals     `json:"totals,omitempty"` // nil without local replicas
	Scan   scanInfo    `json:"scan"`
	Leases leaseList   `json:"leases"`
	Queues []keyRow    `json:"queues"` // longest first
	waitGraph

	// Activity of the local node.
	Hot            []hotKey          `json:"hot_keys"`
	Losses         []lossRow         `json:"losses"` // newest first
	Events         []eventRow        `json:"events"` // newest first
	AcquireResults map[string]uint64 `json:"acquire_results"`
	Dropped        uint64            `json:"dropped_events"`
	Trend          []trendPoint      `json:"trend"` // oldest first
}

// nodeView describes the local node.
type nodeView struct {
	Open        bool    `json:"open"` // accepting requests
	Cluster     string  `json:"cluster"`
	Name        string  `json:"name"`         // such as "node 2" or "client billing/pod-7"
	ID          uint64  `json:"id,omitempty"` // 0 on a client
	Incarnation uint64  `json:"incarnation,omitempty"`
	Uptime      float64 `json:"uptime_seconds"`
	Requests    int     `json:"requests"`
	Clients     int     `json:"clients"` // connected to this member
	DiskFree    uint64  `json:"disk_free_bytes,omitempty"`
	// Problems is empty if the node is healthy.
	Problems []string `json:"problems"`
}

type peerView struct {
	ID        uint64 `json:"id"` // 0 for a seed
	Address   string `json:"address"`
	Reachable bool   `json:"reachable"`
	Problem   string `json:"problem"`
}

// membershipView is the local member's view of the cluster.
type membershipView struct {
	ClusterID coordinator.ClusterID `json:"cluster_id"`
	Epoch     uint64                `json:"epoch"`
	Members   []memberView          `json:"members"`
	Steps     int                   `json:"pending_steps"` // including those not listed
	Pending   []stepView            `json:"pending"`       // blocked steps first
}

type memberView struct {
	ID       uint64 `json:"id"`
	Address  string `json:"address"`
	State    string `json:"state"`
	Replicas int    `json:"replicas"`
	Leaders  int    `json:"leaders"`
	Problem  string `json:"problem"`
}

// stepView mirrors coordinator.PendingStep.
type stepView struct {
	Node    coordinator.NodeID `json:"node,omitempty"`
	Group   int                `json:"group,omitempty"`
	Action  string             `json:"action"`
	Blocked string             `json:"blocked"`
}

// groupView describes a Raft group.
type groupView struct {
	ID      int          `json:"id"`
	Leader  uint64       `json:"leader"` // 0 if unknown
	Term    uint64       `json:"term"`
	Via     uint64       `json:"via"`               // the member that serves this process
	Replica *replicaView `json:"replica,omitempty"` // nil unless the group is hosted

	// From the membership, if it is known.
	Voters   []coordinator.NodeID `json:"voters,omitempty"`
	Learners []coordinator.NodeID `json:"learners,omitempty"`
}

// replicaView describes the local replica of a group.
type replicaView struct {
	Applied        uint64        `json:"applied_index"`
	Applying       float64       `json:"applying_seconds"`
	Leases         int           `json:"leases"`
	Waiters        int           `json:"waiters"`
	LongestQueue   int           `json:"longest_queue"`
	OpenSessions   int           `json:"open_sessions"`
	ActiveSessions int           `json:"active_sessions"` // with leases or waiters
	Sessions       []sessionView `json:"sessions"`        // the least recently renewed active sessions
}

// sessionView describes a process's session in a group.
type sessionView struct {
	Process      string  `json:"process"`
	SinceRenewal float64 `json:"since_renewal_seconds"`
}

// totals holds sums over the hosted groups.
type totals struct {
	Groups  int `json:"groups"`
	Leases  int `json:"leases"`
	Waiters int `json:"waiters"`
	Delays  int `json:"delays"`
	Keys    int `json:"keys"`
}

// scanInfo describes the scan that produced the key lists.
type scanInfo struct {
	Age      float64 `json:"age_seconds"`
	Duration float64 `json:"duration_seconds"`
	Held     int     `json:"held_keys"`
	Complete bool    `json:"complete"`
}

// leaseList is one page of the lease list.
type leaseList struct {
	Sort   string   `json:"sort"`
	Page   int      `json:"page"` // 1-based
	Pages  int      `json:"pages"`
	Listed int      `json:"listed"` // total across all pages
	More   bool     `json:"more"`   // the list is truncated
	Rows   []keyRow `json:"rows"`
}

// keyRow describes a key in use.
type keyRow struct {
	// Key has invalid UTF-8 replaced. KeyHex has the exact bytes.
	Key       string      `json:"key"`
	KeyHex    string      `json:"key_hex"`
	Group     int         `json:"group"`
	Held      bool        `json:"held"`
	leaseRow              // the oldest lease or, unless Held, the oldest delay
	Others    int         `json:"other_leases"` // including delays
	TTL       float64     `json:"ttl_seconds"`
	Remaining float64     `json:"remaining_seconds"`
	Waiters   int         `json:"waiters"`
	Queue     []waiterRow `json:"queue"` // may be truncated
}

// leaseRow describes a lease, or the delay that follows it.
type leaseRow struct {
	Holder  string  `json:"holder"`
	Token   string  `json:"token"`
	Mode    string  `json:"mode"`
	Revoked bool    `json:"revoked,omitempty"`
	Cached  bool    `json:"cached,omitempty"`
	Delay   string  `json:"delay,omitempty"`
	Age     float64 `json:"age_seconds"` // subject to clock skew
	Request string  `json:"request_id"`
	Meta    string  `json:"metadata,omitempty"`
}

// waiterRow describes a queued request.
type waiterRow struct {
	Position int     `json:"position"` // 1-based
	Process  string  `json:"process"`
	Token    string  `json:"token"`
	Mode     string  `json:"mode"`
	Waiting  float64 `json:"waiting_seconds"` // subject to clock skew
	Request  string  `json:"request_id"`
	Meta     string  `json:"metadata,omitempty"`
}

// waitGraph is the wait-for graph between processes.
type waitGraph struct {
	WaitsFor []waitEdge `json:"waits_for"`       // heaviest first
	Edges    int        `json:"waits_for_edges"` // including those not listed
	Cycle    bool       `json:"waits_for_has_cycle"`
}

// waitEdge counts the requests of process Waiter that are queued for keys held by
// process Holder. The two may be the same.
type waitEdge struct {
	Waiter   string   `json:"waiter"`
	Holder   string   `json:"holder"`
	Requests int      `json:"requests"`
	Keys     []string `json:"keys"` // keys with the most such requests
}

// hotKey is the estimated local wait time for a key over the last 10 to 20
// minutes. Waited may be too high by up to Excess.
type hotKey struct {
	Key    string  `json:"key"`
	Waited float64 `json:"waited_seconds"`
	Excess float64 `json:"excess_seconds"`
}

// lossRow describes a lease lost by the local node.
type lossRow struct {
	At      time.Time `json:"at"`
	Request uint64    `json:"request"`
	Key     string    `json:"key"`
	Keys    int       `json:"keys"`
	Token   string    `json:"token"`
	Group   int       `json:"group"`
	Reason  string    `json:"reason"`
	Detail  string    `json:"detail"`
	Held    float64   `json:"held_seconds"`
	TTL     float64   `json:"ttl_seconds"`
	// ReleasedAfter is the time from the loss to the release, or nil if the holder
	// has not released the lease.
	ReleasedAfter *float64 `json:"released_after_seconds"`
}

// eventRow is an entry in the list of recent events.
type eventRow struct {
	At      time.Time `json:"at"`
	Bad     bool      `json:"bad"`
	Message string    `json:"message"`
}

// trendPoint summarizes one minute of local activity.
type trendPoint struct {
	At            time.Time `json:"at"`
	Acquired      int       `json:"acquired"`
	Failed        int       `json:"failed"`
	Losses        int       `json:"losses"`
	LeaderChanges int       `json:"leader_changes"`
	WaitP50       float64   `json:"wait_p50_seconds"` // rounded up to a bucket boundary
	WaitP99       float64   `json:"wait_p99_seconds"`
}

// keyDetails is the data of a key's page.
type keyDetails struct {
	At time.Time `json:"at"`
	keyRow
	Leases       []leaseRow `json:"leases"` // including delays; may be truncated
	InUse        bool       `json:"in_use"`
	Page         int        `json:"page"` // of the queue, 1-based
	Pages        int        `json:"pages"`
	Linearizable bool       `json:"linearizable"`
	Problem      string     `json:"problem"` // error from a linearizable read
}

// searchResult is the data of the search page.
type searchResult struct {
	Prefix string   `json:"prefix"`
	More   bool     `json:"more"` // the list is truncated
	Keys   []keyRow `json:"keys"`
}

func seconds(d time.Duration) float64 { return d.Seconds() }

const (
	rowsPerPage   = 100
	sessionsShown = 3 // per group
	stepsShown    = 20
	hotShown      = 20
	waitersShown  = 200 // per page of a key's queue
)

// listOptions selects the order and page of the lease list.
type listOptions struct {
	sort string
	page int // 1-based
}

// view builds the main page's data.
func (d *Dashboard) view(ctx context.Context, now time.Time, c listOptions) overview {
	v := overview{
		At: now.UTC(), Node: nodeView{Problems: []string{}}, Peers: []peerView{}, Groups: []groupView{}, Queues: []keyRow{},
		waitGraph: waitGraph{WaitsFor: []waitEdge{}}, Leases: leaseList{Sort: c.sort, Page: 1, Pages: 1, Rows: []keyRow{}},
	}
	d.mu.Lock()
	m := &d.recent
	v.Hot, v.Losses, v.Events, v.Trend = m.hotKeys.hottest(now, hotShown), m.losses.newest(), m.events.newest(), m.trend.view(now)
	v.AcquireResults, v.Dropped = maps.Clone(m.results), m.dropped
	d.mu.Unlock()
	a := d.attached.Load()
	if a == nil {
		v.Node.Problems = append(v.Node.Problems, "node is not open yet")
		return v
	}
	v.setStatus(a.node.Status(), a.done())
	v.Node.Uptime = seconds(now.Sub(a.since))
	if len(v.Groups) == 0 {
		return v // a scan would wait until the process has reached the cluster
	}
	scan := d.scanCache.get(func() *scanResult {
		// Other requests share the scan, so this request must not cancel it.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), scanTimeout)
		defer cancel()
		scan := scanKeys(a.node.Keys(ctx, queuePreview))
		queues, err := readQueues(ctx, a.node, scan.queues)
		scan.graph, scan.err = newWaitGraph(queues), cmp.Or(scan.err, err)
		return scan
	})
	if scan.err != nil {
		v.Node.Problems = append(v.Node.Problems, "key list is incomplete: "+scan.err.Error())
	}
	v.Scan = scanInfo{Age: seconds(max(0, now.Sub(scan.at))), Duration: seconds(scan.duration), Held: scan.held, Complete: scan.err == nil}
	all := scan.leases[c.sort]
	v.Leases.Listed, v.Leases.Pages = len(all), max(1, (len(all)+rowsPerPage-1)/rowsPerPage)
	v.Leases.More = scan.held > len(all)
	v.Leases.Page = min(max(1, c.page), v.Leases.Pages)
	for _, k := range all[(v.Leases.Page-1)*rowsPerPage : min(v.Leases.Page*rowsPerPage, len(all))] {
		v.Leases.Rows = append(v.Leases.Rows, d.key(k, scan.at))
	}
	for _, k := range scan.queues {
		v.Queues = append(v.Queues, d.key(k, scan.at))
	}
	v.waitGraph = scan.graph
	return v
}

// setStatus fills in the node, peers, members and groups. The done argument reports
// whether the node has closed or stopped.
func (v *overview) setStatus(s coordinator.Status, done bool) {
	n := &v.Node
	n.Open, n.Cluster, n.ID, n.Incarnation = !done, s.Cluster, uint64(s.NodeID), s.Incarnation
	n.Name = coordinator.Process{Node: s.NodeID, Client: s.Client, Instance: s.Instance}.String()
	n.Requests, n.Clients, n.DiskFree = s.Requests, s.Clients, s.DiskFreeBytes
	member := s.Client == ""
	switch {
	case s.Err != nil:
		v.problemf("node stopped after a fatal error: %v", s.Err)
	case done:
		v.problemf("node is closed; showing its last known state")
	}
	if s.DiskErr != nil {
		v.problemf("%v", s.DiskErr)
	}
	connected := slices.ContainsFunc(s.Peers, func(p coordinator.PeerStatus) bool { return p.Reachable })
	switch {
	case s.MemberErr != nil:
		v.problemf("%v", s.MemberErr)
	case !member && !connected && !done:
		v.problemf("client is not connected to any member")
	}
	for _, p := range s.Peers {
		peer := peerView{ID: uint64(p.NodeID), Address: p.Address, Reachable: p.Reachable}
		if p.Err != nil {
			peer.Problem = p.Err.Error()
		}
		v.Peers = append(v.Peers, peer)
	}
	v.setMembership(s, done)
	v.setGroups(s, done)
}

func (v *overview) problemf(format string, args ...any) {
	v.Node.Problems = append(v.Node.Problems, fmt.Sprintf(format, args...))
}

func (v *overview) setMembership(s coordinator.Status, done bool) {
	info := s.Membership
	if len(info.Members) == 0 {
		return
	}
	view := &membershipView{ClusterID: info.ID, Epoch: info.Epoch, Steps: len(info.Pending), Pending: []stepView{}}
	for _, m := range info.Members {
		if m.Problem != "" && m.ID != s.NodeID && !done { // MemberErr covers this node
			v.problemf("%s", m.Problem)
		}
		for _, p := range s.Peers {
			if p.NodeID == m.ID && p.Err != nil && m.MachineVersion == 0 { // say why it is unreachable
				m.Problem += fmt.Sprintf(" (%v)", p.Err)
			}
		}
		view.Members = append(view.Members, memberView{uint64(m.ID), m.Address, string(m.State), m.Replicas, m.Leaders, m.Problem})
	}
	for _, p := range info.Pending {
		if p.Node == 0 && !done {
			v.problemf("no locks are granted during the recovery wait: %s", p.Blocked)
		}
		view.Pending = append(view.Pending, stepView(p))
	}
	slices.SortStableFunc(view.Pending, func(a, b stepView) int { return cmp.Compare(b.Blocked, a.Blocked) })
	view.Pending = view.Pending[:min(stepsShown, view.Steps)]
	v.Membership = view
}

func (v *overview) setGroups(s coordinator.Status, done bool) {
	for i, g := range s.Groups {
		var info coordinator.GroupInfo
		if i < len(s.Membership.Groups) {
			info = s.Membership.Groups[i]
			if !g.Hosted && s.Admitted && 2*info.Running <= len(info.Voters) {
				g.Leader = 0 // there may be no replica left to report the loss of the leader
			}
		}
		if g.Leader == 0 && !done {
			v.problemf("group %d has no leader", g.Group)
		}
		group := groupView{ID: g.Group, Leader: uint64(g.Leader), Term: g.Term, Via: uint64(g.Via), Voters: info.Voters, Learners: info.Learners}
		if g.Hosted {
			if g.Via != s.NodeID && !done {
				v.problemf("the local replica of group %d cannot serve requests; using node %d", g.Group, g.Via)
			}
			group.Replica = newReplicaView(g)
			v.Totals = cmp.Or(v.Totals, &totals{})
			v.Totals.Groups++
			v.Totals.Leases += g.Leases
			v.Totals.Waiters += g.Waiters
			v.Totals.Delays += g.Delays
			v.Totals.Keys += g.Keys
		}
		v.Groups = append(v.Groups, group)
	}
}

func newReplicaView(g coordinator.GroupStatus) *replicaView {
	r := &replicaView{
		Applied: g.AppliedIndex, Applying: seconds(g.ApplyDuration), Leases: g.Leases, Waiters: g.Waiters, LongestQueue: g.LongestQueue,
		OpenSessions: g.OpenSessions, ActiveSessions: len(g.Sessions), Sessions: []sessionView{},
	}
	slices.SortFunc(g.Sessions, func(a, b coordinator.SessionStatus) int { return cmp.Compare(b.SinceRenewal, a.SinceRenewal) })
	for _, s := range g.Sessions[:min(sessionsShown, len(g.Sessions))] {
		r.Sessions = append(r.Sessions, sessionView{s.Process.String(), seconds(s.SinceRenewal)})
	}
	return r
}

// key converts k to a table row, with ages relative to at.
func (d *Dashboard) key(k coordinator.KeyState, at time.Time) keyRow {
	row := keyRow{
		Key: strings.ToValidUTF8(k.Key, "\uFFFD"), KeyHex: hex.EncodeToString([]byte(k.Key)), Group: k.Group, Waiters: k.Waiters,
		Queue: d.waiterRows(k.Queue, 1, at),
	}
	switch {
	case k.Holder != nil:
		row.Held, row.leaseRow, row.TTL, row.Remaining = true, d.lease(*k.Holder, at), seconds(k.TTL), seconds(k.Remaining)
	case len(k.Delayed) > 0:
		row.leaseRow = d.lease(k.Delayed[0], at)
	}
	row.Others = max(0, len(k.Holders)+len(k.Delayed)+k.Unlisted-1)
	return row
}

func (d *Dashboard) lease(h coordinator.Holder, at time.Time) leaseRow {
	row := leaseRow{
		Holder: h.Process.String(), Token: h.Token.String(), Mode: h.Access.String(), Revoked: h.Revoked, Cached: h.Cached,
		Age: seconds(max(0, at.Sub(h.Since))), Request: h.RequestID, Meta: d.metadata(h.Metadata),
	}
	if h.Delay != coordinator.DelayNone {
		row.Delay = h.Delay.String()
	}
	return row
}

// waiterRows converts queue to table rows, numbered from position.
func (d *Dashboard) waiterRows(queue []coordinator.Waiter, position int, at time.Time) []waiterRow {
	rows := make([]waiterRow, len(queue))
	for i, w := range queue {
		rows[i] = waiterRow{
			Position: position + i, Process: w.Process.String(), Waiting: seconds(max(0, at.Sub(w.Since))), Request: w.RequestID,
			Token: w.Token.String(), Mode: w.Access.String(), Meta: d.metadata(w.Metadata),
		}
	}
	return rows
}

func (d *Dashboard) metadata(s string) string {
	if !d.options.ShowMetadata {
		return ""
	}
	return s
}

// readTimeout limits a linearizable read.
const readTimeout = 5 * time.Second

// inspect builds a key's page. If a linearizable read is requested and fails, the
// page shows a possibly stale state and the error.
func (d *Dashboard) inspect(ctx context.Context, key string, page int, linearizable bool) (keyDetails, error) {
	now := time.Now()
	v := keyDetails{At: now.UTC(), Leases: []leaseRow{}}
	a := d.attached.Load()
	if a == nil {
		return v, errors.New("node is not open yet")
	}
	var latest coordinator.KeyInfo
	if linearizable {
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		var err error
		if latest, err = a.node.Inspect(ctx, key); err != nil {
			v.Problem = "linearizable read failed: " + err.Error()
		} else {
			v.Linearizable = true
		}
		now = time.Now()
		v.At = now.UTC()
	}
	state, inUse, err := a.node.InspectLocal(ctx, key, max(1, page)*waitersShown)
	if err != nil {
		return v, err
	}
	if v.Linearizable {
		state = withLatest(state, latest)
		inUse = state.Holder != nil || len(state.Delayed) > 0 || state.Waiters > 0
	}
	v.Pages = max(1, (state.Waiters+waitersShown-1)/waitersShown)
	v.Page = min(max(1, page), v.Pages)
	from := min((v.Page-1)*waitersShown, len(state.Queue))
	state.Queue = state.Queue[from:min(from+waitersShown, len(state.Queue))]
	v.InUse, v.keyRow = inUse, d.key(state, now)
	v.Queue = d.waiterRows(state.Queue, from+1, now)
	leases := slices.Concat(state.Holders, state.Delayed)
	for _, h := range leases[:min(rowsPerPage, len(leases))] {
		v.Leases = append(v.Leases, d.lease(h, now))
	}
	return v, nil
}

// withLatest replaces a replica's state with the result of Inspect, which another
// member may have served. Inspect reports no TTL, so the replica's is kept if it
// belongs to the same lease.
func withLatest(state coordinator.KeyState, latest coordinator.KeyInfo) coordinator.KeyState {
	if state.Holder == nil || latest.Holder == nil || state.Holder.Token != latest.Holder.Token {
		state.TTL, state.Remaining = 0, 0
	}
	state.HolderSet, state.Queue, state.Waiters = latest.HolderSet, latest.Waiters, len(latest.Waiters)
	return state
}
