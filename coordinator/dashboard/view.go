package dashboard

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// overview is the data of the main page, for both HTML and JSON. Durations are in
// seconds. Lists may be truncated, but totals are complete.
type overview struct {
	At    time.Time  `json:"at"`
	Node  nodeView   `json:"node"`
	Peers []peerView `json:"peers"`

	Diagnosis  *diagnosisView  `json:"diagnosis,omitempty"`  // nil if this process does not know the health of the cluster
	Membership *membershipView `json:"membership,omitempty"` // nil on a client and before bootstrap

	// Cluster-wide state, read from the local replicas or through a member.
	Groups []groupView `json:"groups"`
	Totals *totals     `json:"totals,omitempty"` // nil without local replicas
	Scan   scanInfo    `json:"scan"`
	Leases leaseList   `json:"leases"`
	Queues keyRows     `json:"queues"` // longest first
	Sets   setLinks    `json:"-"`

	Hot []hotKey `json:"hot_keys"`

	// Activity of the local node.
	Deadlocks      []deadlockRow     `json:"deadlocks"` // newest first
	Losses         []lossRow         `json:"losses"`    // newest first
	Events         []eventRow        `json:"events"`    // newest first
	AcquireResults map[string]uint64 `json:"acquire_results"`
	Dropped        uint64            `json:"dropped_events"`
	Trend          trendView         `json:"trend"`

	// The numbers of rows before the lists above were truncated.
	TotalDeadlocks int `json:"total_deadlocks"`
	TotalLosses    int `json:"total_losses"`
	TotalEvents    int `json:"total_events"`

	labels labels
}

// nodeView describes the local node.
type nodeView struct {
	Open     bool    `json:"open"` // accepting requests
	Cluster  string  `json:"cluster"`
	Name     string  `json:"name"`         // such as "host-b" or "client billing/pod-7"
	ID       uint64  `json:"id,omitempty"` // 0 on a client
	Spare    bool    `json:"spare,omitempty"`
	Uptime   float64 `json:"uptime_seconds"`
	Requests int     `json:"requests"`
	Clients  int     `json:"clients"` // connected to this member
	DiskFree uint64  `json:"disk_free_bytes,omitempty"`
	// Problems has the errors of Coordinator.Available, Status.Member and Coordinator.Live.
	Problems []string `json:"problems"`
	// Starting is set before Open or Connect, and for a few seconds after it, until the process is
	// ready. Problems then says what it waits for.
	Starting bool `json:"starting,omitempty"`

	availableErr error // of Coordinator.Available
}

// unopenedNode describes the process of a dashboard that has no Coordinator yet.
func unopenedNode() nodeView { return nodeView{Problems: []string{notOpen}, Starting: true} }

// diagnosisView mirrors admin.Diagnosis.
type diagnosisView struct {
	Health     admin.Health `json:"health"`
	Problem    string       `json:"problem,omitempty"`
	Effect     string       `json:"effect,omitempty"`
	NextStep   string       `json:"next_step,omitempty"`
	LastResort string       `json:"last_resort,omitempty"`
}

// warningView mirrors admin.Warning.
type warningView struct {
	Kind     admin.WarningKind `json:"kind"`
	Problem  string            `json:"problem"`
	Effect   string            `json:"effect"`
	NextStep string            `json:"next_step"`
}

type peerView struct {
	ID        uint64 `json:"id"` // 0 for a seed
	Name      string `json:"name"`
	Address   string `json:"address"`
	Reachable bool   `json:"reachable"`
	Problem   string `json:"problem"`
}

// membershipView is the local member's view of the cluster.
type membershipView struct {
	ClusterID  coordinator.ClusterID `json:"cluster_id"`
	Generation uint64                `json:"generation"`
	Size       int                   `json:"size"`
	Members    []memberView          `json:"members"`       // followed by the spares
	Steps      int                   `json:"pending_steps"` // including those not listed
	Pending    []stepView            `json:"pending"`       // blocked steps first
	Warnings   []warningView         `json:"warnings,omitempty"`
	AutoRepair autoRepairView        `json:"auto_repair"`
}

// autoRepairView mirrors admin.AutoRepair.
type autoRepairView struct {
	Enabled bool                          `json:"enabled"`
	Totals  map[admin.RepairAction]uint64 `json:"totals"`
	Recent  []repairView                  `json:"recent,omitempty"` // newest first
}

// repairView mirrors admin.Repair.
type repairView struct {
	Time   time.Time          `json:"time"`
	Action admin.RepairAction `json:"action"`
	Node   coordinator.NodeID `json:"node"`
	Reason string             `json:"reason"`
}

type memberView struct {
	ID       coordinator.NodeID `json:"id"`
	Name     string             `json:"name,omitempty"`
	Address  string             `json:"address"`
	Zone     string             `json:"zone,omitempty"`
	State    string             `json:"state"`
	Exchange string             `json:"exchange,omitempty"`
	Replicas int                `json:"replicas"`
	Leaders  int                `json:"leaders"`
	Problem  string             `json:"problem"`
}

// stepView mirrors admin.PendingStep.
type stepView struct {
	Node    coordinator.NodeID `json:"node,omitempty"`
	Group   int                `json:"group,omitempty"`
	Action  string             `json:"action"`
	Blocked string             `json:"blocked"`
}

// groupView describes a Raft group.
type groupView struct {
	ID      int                `json:"id"`
	Leader  coordinator.NodeID `json:"leader"` // 0 if unknown
	Term    uint64             `json:"term"`
	Via     coordinator.NodeID `json:"via"`               // the member that serves this process
	Replica *replicaView       `json:"replica,omitempty"` // nil unless the group is hosted

	// From the membership, if it is known.
	Voters   []coordinator.NodeID `json:"voters,omitempty"`
	Running  int                  `json:"running_voters,omitempty"`
	Learners []coordinator.NodeID `json:"learners,omitempty"`
	Lags     []string             `json:"lags,omitempty"` // the voters that do not keep up
}

// replicaView describes the local replica of a group.
type replicaView struct {
	Leases  int `json:"leases"`
	Waiters int `json:"waiters"`
}

// totals holds sums over the hosted groups.
type totals struct {
	Groups  int `json:"groups"`
	Leases  int `json:"leases"`
	Waiters int `json:"waiters"`
	Keys    int `json:"keys"`

	// See coordinator.Traffic.
	Grants      uint64 `json:"grants"`
	Waits       uint64 `json:"waits"`
	Expiries    uint64 `json:"expiries"`
	Revocations uint64 `json:"revocations"`
}

// scanInfo describes the scan that produced the key lists.
type scanInfo struct {
	Age      float64 `json:"age_seconds"`
	Duration float64 `json:"duration_seconds"`
	Held     int     `json:"held_keys"` // including keys that have only a delay
	Queued   int     `json:"queued_keys"`
	Complete bool    `json:"complete"`
	Problem  string  `json:"problem,omitempty"` // why the scan ended early
}

// leaseList is one page of the lease list.
type leaseList struct {
	Sort   string  `json:"sort"`
	Page   int     `json:"page"` // 1-based
	Pages  int     `json:"pages"`
	Listed int     `json:"listed"` // total across all pages
	More   bool    `json:"more"`   // the list is truncated
	Rows   keyRows `json:"rows"`
}

type keyRows []keyRow

// keyRow describes a key in use.
type keyRow struct {
	// Key has invalid UTF-8 replaced. KeyHex and Exact have the exact bytes.
	Key    string `json:"key"`
	KeyHex string `json:"key_hex"`
	Exact  string `json:"-"`
	Group  int    `json:"group"`
	Held   bool   `json:"held"` // known to have a holder; false does not mean free
	// State is that of the oldest lease, except that it is "revoked" if any lease is
	// revoked, and "reserved" if only a multi-key request blocks the key. See also
	// stateUnconfirmed.
	State       string      `json:"key_state"`
	Explanation string      `json:"explanation,omitempty"` // why the key is unavailable, if no holder is the cause
	leaseRow                // see oldestLease
	Revoked     bool        `json:"-"`                      // the lease of leaseRow is revoked
	LeaseCount  int         `json:"lease_count"`            // including delays
	PermitsUsed int         `json:"permits_used,omitempty"` // by all listed leases and delays
	Unlisted    int         `json:"unlisted,omitempty"`     // leases that PermitsUsed omits
	TTL         float64     `json:"ttl_seconds"`
	Remaining   float64     `json:"remaining_seconds"`
	Waiters     int         `json:"waiters"`
	Queue       []waiterRow `json:"queue"` // may be truncated
}

// stateUnconfirmed replaces the state of a key whose group has no known leader, or whose oldest
// lease had no time left when it was read, unless that lease is revoked.
//
// Only a leader with a quorum can end a lease or a delay, so in an outage a replica keeps them
// indefinitely. They cannot be called expired either: this process may be cut off from a majority
// through which the holder still renews.
const stateUnconfirmed = "unconfirmed"

// markUnconfirmed changes the state of the key and of its oldest lease, where they have one. The
// key is then no longer known to be held.
func (k *keyRow) markUnconfirmed() {
	k.Held = false
	if k.State != "" {
		k.State = stateUnconfirmed
	}
	if k.LeaseState != "" {
		k.LeaseState = stateUnconfirmed
	}
}

// markLeaderless marks the keys of the given groups as unconfirmed.
func (rows keyRows) markLeaderless(groups map[int]bool) {
	for i := range rows {
		if groups[rows[i].Group] {
			rows[i].markUnconfirmed()
		}
	}
}

// leaseRow describes a lease, or the delay that follows it.
type leaseRow struct {
	Holder string `json:"holder"`
	Token  string `json:"token"`
	access
	LeaseState string  `json:"state"`       // held, detached, revoked, minimum hold, lock-delay or unconfirmed
	Age        float64 `json:"age_seconds"` // subject to clock skew
	Request    string  `json:"request_id"`
	Meta       string  `json:"metadata,omitempty"`
}

// access is the mode of a lease or waiter.
type access struct {
	Mode     string `json:"mode"`
	Permits  int    `json:"permits,omitempty"`
	Capacity int    `json:"capacity,omitempty"`
}

func accessOf(a coordinator.Access) access { return access{a.Mode.String(), a.Permits, a.Capacity} }

// waiterRow describes a queued request.
type waiterRow struct {
	Position int    `json:"position"` // 1-based
	Process  string `json:"process"`
	Token    string `json:"token"`
	access
	Waiting float64 `json:"waiting_seconds"` // subject to clock skew
	Request string  `json:"request_id"`
	Meta    string  `json:"metadata,omitempty"`
}

// deadlockRow describes a local request that failed with ErrWouldDeadlock.
type deadlockRow struct {
	At     time.Time      `json:"at"`
	Length int            `json:"length"`
	Cycle  []deadlockStep `json:"cycle"` // starts with the failed request; may be truncated
}

// deadlockStep is a request that waited for a key held or reserved by Blocker.
type deadlockStep struct {
	Process string `json:"process"`
	Key     string `json:"key"`
	Held    bool   `json:"held"`
	Blocker string `json:"blocker"`
}

// hotKey holds lower bounds for the last 10 to 20 minutes. A process with replicas reports the
// requests of all processes in those groups. Any other reports its own wait time.
type hotKey struct {
	Key      string  `json:"key"`
	Waited   float64 `json:"waited_seconds,omitempty"`
	Requests int64   `json:"requests,omitempty"`
	Busy     int64   `json:"busy,omitempty"`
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

// keyDetails is the data of a key's page.
type keyDetails struct {
	At time.Time `json:"at"`
	keyRow
	Leases       []leaseRow `json:"leases"` // including delays; may be truncated
	InUse        bool       `json:"in_use"`
	Page         int        `json:"page"` // of the queue, 1-based
	Pages        int        `json:"pages"`
	Linearizable bool       `json:"linearizable"`
	Problem      string     `json:"problem"` // error from a read

	Unread bool     `json:"-"` // no read succeeded, so only the key's name is known
	Health overview `json:"-"` // see Dashboard.health
}

func seconds(d time.Duration) float64 { return d.Seconds() }

const (
	rowsPerPage  = 100
	stepsShown   = 20
	hotShown     = 20
	waitersShown = 200 // per page of a key's queue
	// maxQueuePages limits the pages of a queue, because each reads all waiters before it as well.
	maxQueuePages = 50
)

// listOptions selects the order and page of the lease list, and the range of the charts.
type listOptions struct {
	span string // name of a timeRange
	sort string
	page int // 1-based
}

// view builds the main page's data.
func (d *Dashboard) view(ctx context.Context, now time.Time, c listOptions) overview {
	v := overview{
		At: now.UTC(), Peers: []peerView{}, Groups: []groupView{}, Queues: []keyRow{},
		Leases: leaseList{Sort: c.sort, Page: 1, Pages: 1, Rows: []keyRow{}},
	}
	a := d.attached.Load()
	var uptime time.Duration
	if a != nil {
		uptime = now.Sub(a.since)
	}
	names := d.readLabels()
	d.mu.Lock()
	m := &d.recent
	v.Hot = []hotKey{}
	for _, k := range protocol.Hottest(m.hotKeys.Keys(now), hotShown) {
		v.Hot = append(v.Hot, hotKey{Key: k.Name, Waited: seconds(time.Duration(k.Weight)), Busy: k.Busy})
	}
	v.Trend = m.trends.view(now, c.span, uptime)
	v.Deadlocks = []deadlockRow{}
	for _, deadlock := range m.deadlocks.newest() {
		v.Deadlocks = append(v.Deadlocks, deadlock.row(names))
	}
	v.Losses, v.Events = m.losses.newest(), m.events.newest()
	v.TotalDeadlocks, v.TotalLosses, v.TotalEvents = m.deadlocks.added, m.losses.added, m.events.added
	v.AcquireResults, v.Dropped = maps.Clone(m.results), m.dropped
	d.mu.Unlock()
	if a == nil {
		v.Node = unopenedNode()
		return v
	}
	if len(a.node.Status().Groups) > 0 { // otherwise a scan would wait until the process has reached the cluster
		v.setKeys(d.sharedScan(ctx, a.node), leaderlessGroups(a.node), c)
	}
	v.setHealth(readHealth(a)) // after the scan, which can take long
	v.Node.Uptime = seconds(uptime)
	if v.Totals != nil {
		v.Hot = []hotKey{}
		for _, k := range protocol.Hottest(bridge.AdminOf(a.node).HotKeys(), hotShown) {
			requests := max(k.Weight, k.Busy) // both are lower bounds of the requests
			v.Hot = append(v.Hot, hotKey{Key: k.Name, Requests: requests, Busy: k.Busy})
		}
	}
	return v
}

// health returns an overview with only the data of the health lines, for the other pages.
func (d *Dashboard) health() overview {
	v := overview{At: time.Now().UTC()}
	if a := d.attached.Load(); a != nil {
		v.setHealth(readHealth(a))
	} else {
		v.Node = unopenedNode()
	}
	return v
}

// sharedScan returns a recent scan of all keys. If ctx is done first, it returns a failed scan.
func (d *Dashboard) sharedScan(ctx context.Context, node *coordinator.Coordinator) *scanResult {
	result, err := d.scanCache.get(ctx, func(ctx context.Context) *scanResult {
		ctx, cancel := context.WithTimeout(ctx, scanTimeout)
		defer cancel()
		return d.scanKeys(listKeys(ctx, node, "", ""))
	})
	if err != nil {
		return &scanResult{at: time.Now(), err: err}
	}
	return result
}

// setKeys fills in the queues and the lease list.
func (v *overview) setKeys(scan *scanResult, leaderless map[int]bool, c listOptions) {
	v.Scan = scanInfo{
		Age: seconds(max(0, v.At.Sub(scan.at))), Duration: seconds(scan.duration),
		Held: scan.held, Queued: scan.queued, Complete: scan.err == nil,
	}
	if scan.err != nil {
		v.Scan.Problem = scan.err.Error()
	}
	v.Sets = scan.sets
	all := scan.leases[c.sort]
	v.Leases.Listed, v.Leases.Pages = len(all), max(1, (len(all)+rowsPerPage-1)/rowsPerPage)
	v.Leases.More = scan.held > len(all)
	v.Leases.Page = min(max(1, c.page), v.Leases.Pages)
	for _, k := range all[(v.Leases.Page-1)*rowsPerPage : min(v.Leases.Page*rowsPerPage, len(all))] {
		v.Leases.Rows = append(v.Leases.Rows, k.row)
	}
	for _, k := range scan.queues {
		v.Queues = append(v.Queues, k.row)
	}
	// The cached rows stay unmarked, because an outage can begin or end while they are in use.
	v.Leases.Rows.markLeaderless(leaderless)
	v.Queues.markLeaderless(leaderless)
}

// setHealth fills in the node, peers, members and groups.
func (v *overview) setHealth(h health) {
	v.labels = newLabels(h.cluster, h.status.Peers)
	s := h.status
	n := &v.Node
	n.Open = !h.done
	n.Cluster = s.Cluster
	n.ID = uint64(s.NodeID)
	n.Name = coordinator.Process{Node: s.NodeID, Client: s.Client, Instance: s.Instance}.String()
	if len(h.cluster.Members) > 0 && s.Member != nil {
		n.Name = h.cluster.Label(s.NodeID)
	}
	n.Spare = h.member.Spare
	n.Requests = s.Requests
	n.Clients = h.member.Clients
	n.DiskFree = h.member.DiskFreeBytes
	n.Problems = h.problems()
	n.Starting = h.starting
	n.availableErr = h.availableErr
	v.Diagnosis = h.diagnosis()
	for _, p := range s.Peers {
		peer := peerView{ID: uint64(p.NodeID), Name: p.Name, Address: p.Address, Reachable: p.Reachable}
		if label, ok := v.labels[p.NodeID]; ok {
			peer.Name = label
		}
		if p.Err != nil {
			peer.Problem = p.Err.Error()
		}
		v.Peers = append(v.Peers, peer)
	}
	if s.Member != nil {
		v.setMembership(h)
	}
	v.setGroups(h)
}

func (v *overview) setMembership(h health) {
	info := h.cluster
	if len(info.Members) == 0 {
		return
	}
	view := &membershipView{ClusterID: info.ID, Generation: info.Generation, Size: info.Size, Steps: len(info.Pending), Pending: []stepView{}}
	for _, w := range info.Warnings {
		view.Warnings = append(view.Warnings, warningView(w))
	}
	view.AutoRepair = autoRepairView{Enabled: !info.AutoRepair.Disabled, Totals: info.AutoRepair.Totals}
	for _, r := range info.AutoRepair.Recent {
		if r.Action != admin.RepairHandover { // every rollout causes those
			view.AutoRepair.Recent = append(view.AutoRepair.Recent, repairView(r))
		}
	}
	for _, m := range slices.Concat(info.Members, info.Spares) {
		view.Members = append(view.Members, memberView{m.ID, m.Name, m.Address, m.Zone, string(m.State), m.Exchange, m.Replicas, m.Leaders, m.Problem})
	}
	for _, p := range info.Pending {
		view.Pending = append(view.Pending, stepView{Node: p.Node, Group: p.Group, Action: p.Action, Blocked: p.Blocked})
	}
	slices.SortStableFunc(view.Pending, func(a, b stepView) int { return cmp.Compare(b.Blocked, a.Blocked) })
	view.Pending = view.Pending[:min(stepsShown, view.Steps)]
	v.Membership = view
}

func (v *overview) setGroups(h health) {
	for _, g := range h.status.Groups {
		if slices.Contains(h.unavailable, g.Group) {
			g.Leader = 0 // there may be no replica left to report the loss of the leader
		}
		info := h.group(g.Group)
		group := groupView{
			ID: g.Group, Leader: g.Leader, Term: g.Term, Via: g.Via,
			Voters: info.Voters, Running: info.Running, Learners: info.Learners,
		}
		for _, l := range info.Lags {
			group.Lags = append(group.Lags, l.String())
		}
		if g.Hosted {
			group.Replica = &replicaView{Leases: g.Leases, Waiters: g.Waiters}
			v.Totals = cmp.Or(v.Totals, &totals{})
			v.Totals.Groups++
			v.Totals.Leases += g.Leases
			v.Totals.Waiters += g.Waiters
			v.Totals.Keys += g.Keys
			v.Totals.Grants += g.Traffic.Grants
			v.Totals.Waits += g.Traffic.Waits
			v.Totals.Expiries += g.Traffic.Expiries
			v.Totals.Revocations += g.Traffic.Revocations
		}
		v.Groups = append(v.Groups, group)
	}
}

// queuePages returns the number of pages for a queue.
func queuePages(waiters int) int {
	return min(max(1, (waiters+waitersShown-1)/waitersShown), maxQueuePages)
}

// readTimeout limits a search, and each read of a key. live.js waits two seconds between updates,
// and calls the page out of date after five. With a longer timeout, it would do so in every outage.
const readTimeout = 2 * time.Second

// inspect builds a key's page. If a linearizable read is requested and fails, the
// page shows a possibly stale state and the error.
func (d *Dashboard) inspect(ctx context.Context, key string, page int, linearizable bool) (keyDetails, error) {
	now := time.Now()
	v := keyDetails{At: now.UTC(), Leases: []leaseRow{}}
	a := d.attached.Load()
	if a == nil {
		return v, errNotOpen
	}
	maxWaiters := coordinator.WithMaxWaiters(min(max(1, page), maxQueuePages) * waitersShown)
	var info coordinator.KeyInfo
	var err error
	if linearizable {
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		info, err = a.node.Inspect(ctx, key, maxWaiters)
		if err != nil {
			v.Problem = "linearizable read failed: " + describeReadError(err)
		} else {
			v.Linearizable = true
		}
		now = time.Now()
		v.At = now.UTC()
	}
	if !v.Linearizable {
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		info, err = a.node.Inspect(ctx, key, maxWaiters, coordinator.WithStaleRead())
		if err != nil {
			return v, err
		}
	}
	v.Pages = queuePages(info.QueueLength)
	v.Page = min(max(1, page), v.Pages)
	from := min((v.Page-1)*waitersShown, len(info.Waiters))
	queue := info.Waiters[from:min(from+waitersShown, len(info.Waiters))]
	info.Waiters = info.Waiters[:min(1, len(info.Waiters))] // the first waiter determines the key's state
	v.InUse = oldestLease(&info) != nil || info.QueueLength > 0
	rows := d.newRowBuilder()
	v.keyRow = rows.key(info, now)
	v.Queue = rows.waiterRows(queue, from+1, now)
	leases := slices.Concat(info.Holders[:min(rowsPerPage, len(info.Holders))], info.Delayed[:min(rowsPerPage, len(info.Delayed))])
	leaderless := !v.Linearizable && leaderlessGroups(a.node)[info.Group]
	if leaderless {
		v.markUnconfirmed()
	}
	for i, h := range leases[:min(rowsPerPage, len(leases))] {
		row := rows.lease(h, now)
		overdue := i == 0 && isOverdue(&info) // only the oldest lease's time is known
		if leaderless || overdue {
			row.LeaseState = stateUnconfirmed
		}
		v.Leases = append(v.Leases, row)
	}
	return v, nil
}
