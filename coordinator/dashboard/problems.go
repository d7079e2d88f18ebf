package dashboard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// problem is a condition that an operator should know about. In its texts, backquotes mark commands
// and identifiers.
type problem struct {
	Title string `json:"title"`
	// Blocking reports whether the process cannot take some or all locks.
	Blocking bool     `json:"blocking"`
	Summary  string   `json:"summary"`
	Details  []string `json:"details,omitempty"` // error messages, usually one for each member
	Steps    []string `json:"next_steps"`
	Doc      string   `json:"doc"` // a section of the documentation, relative to the repository
}

// problemNotOpen is shown until the dashboard has a Coordinator.
var problemNotOpen = problem{
	Title:    "Not open yet",
	Blocking: true,
	Summary:  "The program has not opened its coordinator yet.",
	Steps:    []string{"If this lasts, look in the program's log for an error from `Open` or `Connect`, and check that the dashboard is among its `Observers`."},
	Doc:      "docs/observability.md#setup",
}

// health is what a process knows about its ability to take locks.
type health struct {
	at     time.Time
	status coordinator.Status
	member coordinator.MemberStatus // zero on a client
	done   bool                     // the Coordinator has closed or stopped

	readyErr, liveErr error
	// unavailable lists the groups in which no member has served this process for about three
	// election timeouts.
	unavailable []int

	// cluster is the membership as this member sees it or, if remote is set, as another one does.
	// It is zero if unknown.
	cluster admin.Cluster
	remote  bool
}

// clusterTimeout limits the request for the membership. Without a quorum, it takes half of that.
const clusterTimeout = time.Second

// readHealth blocks for at most clusterTimeout.
func readHealth(ctx context.Context, a *attachment, now time.Time) health {
	h := health{
		at:          now,
		readyErr:    a.node.Ready(),
		liveErr:     a.node.Live(),
		unavailable: bridge.AdminOf(a.node).UnavailableGroups(),
		status:      a.node.Status(),
		done:        a.done(),
	}
	if h.status.Member != nil {
		h.member = *h.status.Member
	}
	if h.member.StorageErr == nil { // otherwise the member no longer checks its peers
		h.cluster = admin.DescribeLocal(a.node)
	}

	// A process without running replicas cannot tell a lost quorum from a recovery wait or a
	// fault of its own. It asks a member.
	hasReplicas := h.member.Admitted && h.member.StorageErr == nil
	if h.readyErr == nil || hasReplicas || h.done || len(h.status.Groups) == 0 || h.disconnected() {
		return h
	}
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	if cluster, err := admin.Describe(ctx, a.node); err == nil {
		h.cluster = cluster
		h.remote = true
	}
	return h
}

// problems returns the blocking problems and then the others. Each cause appears once: the members
// that a lost quorum lacks, for example, are not problems of their own.
func (h health) problems() []problem {
	if h.done {
		return []problem{h.stopped()}
	}
	all := h.connectionProblems()
	if len(all) == 0 {
		all = h.clusterProblems()
	}
	all = append(all, h.localProblems()...)

	// Whatever else makes Ready fail, the page must not report a healthy process.
	explained := h.member.Err != nil || h.member.StorageErr != nil || slices.ContainsFunc(all, isBlocking)
	if h.readyErr != nil && !explained {
		all = append(all, problem{
			Title:   "Not ready yet",
			Summary: "The readiness probe fails. After a start, it does so until the member's replicas vote and have caught up.",
			Details: []string{h.readyErr.Error()},
			Steps:   []string{"Wait, and do not stop another member meanwhile. If this lasts, run `palisadectl status`."},
			Doc:     "docs/operations.md#starting-and-stopping",
		})
	}

	sorted := []problem{}
	for _, blocking := range []bool{true, false} {
		for _, p := range all {
			if p.Blocking == blocking {
				sorted = append(sorted, p)
			}
		}
	}
	return sorted
}

func isBlocking(p problem) bool { return p.Blocking }

func (h health) stopped() problem {
	if h.status.Err != nil {
		return problem{
			Title:    "Stopped after a fatal error",
			Blocking: true,
			Summary:  "This process has lost its leases and takes no more locks. The page shows its last known state.",
			Details:  []string{h.status.Err.Error()},
			Steps:    []string{"Follow the advice in the error, if it has any, and restart the process."},
			Doc:      "docs/operations.md#troubleshooting",
		}
	}
	return problem{
		Title:    "Closed",
		Blocking: true,
		Summary:  "The program has called `Shutdown` or `Close`, so this process takes no more locks. The page shows its last known state.",
		Steps:    []string{"Use the dashboard of another process, or restart this one."},
		Doc:      "docs/operations.md#starting-and-stopping",
	}
}

// disconnected reports whether the process is a client without a connection.
func (h health) disconnected() bool {
	return h.status.Member == nil && !slices.ContainsFunc(h.status.Peers, func(p coordinator.PeerStatus) bool { return p.Reachable })
}

// firstStart reports whether the process is a member that has not found or formed a cluster yet.
func (h health) firstStart() bool {
	return errors.Is(h.member.Err, coordinator.ErrNotMember) && len(h.status.Groups) == 0
}

// connectionProblems explains why the process has no contact with a cluster, or returns nil. It
// then knows nothing about the quorum.
func (h health) connectionProblems() []problem {
	replaced := func(p coordinator.PeerStatus) bool { return errors.Is(p.Err, coordinator.ErrClusterChanged) }
	switch {
	case errors.Is(h.readyErr, coordinator.ErrPermissionDenied):
		return []problem{{
			Title:    "Tenant denied",
			Blocking: true,
			Summary:  "The members refuse this client, because their policy file denies its tenant. Its leases expire.",
			Steps:    []string{"Ask an administrator why. Once the file allows the tenant, the client reconnects by itself."},
			Doc:      "docs/sharing.md#denying-a-tenant",
		}}
	case !h.disconnected() && !h.firstStart() && (h.status.Outage == "" || h.member.Admitted):
		return nil
	case slices.ContainsFunc(h.status.Peers, isRejected):
		return []problem{h.rejected(true, h.status.Peers)}
	case h.status.Outage != "":
		return []problem{{
			Title:    "No quorum",
			Blocking: true,
			Summary:  "Too few members are running, so this process cannot take or renew locks.",
			Steps:    h.outageSteps(),
			Doc:      "docs/operations.md#lost-quorum",
		}}
	case h.firstStart():
		return []problem{{
			Title:    "Waiting for the other members",
			Blocking: true,
			Summary:  "This node belongs to no cluster yet. A new cluster starts once every address of its seeds answers; a majority is not enough.",
			Details:  append([]string{h.member.Err.Error()}, peerErrors(h.status.Peers)...),
			Steps:    []string{"Start the other members with the same cluster name and seeds. If they are running, check the addresses, DNS and firewalls."},
			Doc:      "docs/operations.md#planning-a-cluster",
		}}
	case slices.ContainsFunc(h.status.Peers, replaced):
		return []problem{{
			Title:    "The cluster was rebuilt",
			Blocking: true,
			Summary:  "The members now form another cluster. This client moves to it once its leases have ended and that cluster has had a quorum for one TTL.",
			Details:  peerErrors(h.status.Peers),
			Steps:    []string{"Check that the addresses lead to the right cluster. If they do and this lasts, check that it has a quorum."},
			Doc:      "docs/guarantees.md#after-a-loss-of-data",
		}}
	}
	return []problem{{
		Title:    "Not connected to any member",
		Blocking: true,
		Summary:  "This client cannot take or renew locks. It keeps trying to connect. The cluster itself may be healthy.",
		Details:  peerErrors(h.status.Peers),
		Steps: []string{
			"Run `palisadectl status` on another host. If no member responds there either, start the members.",
			"Otherwise check this client's endpoints (`ClientConfig.Seeds`), DNS and firewalls.",
		},
		Doc: "docs/clients.md#failures",
	}}
}

func isRejected(p coordinator.PeerStatus) bool { return protocol.RejectsWorkingPeer(p.Err) }

func (h health) rejected(blocking bool, peers []coordinator.PeerStatus) problem {
	effect := "The two processes cannot work together until that is corrected."
	if blocking {
		effect = "This process cannot take locks, but the other members may be working normally."
	}
	return problem{
		Title:    "Connection rejected",
		Blocking: blocking,
		Summary:  "A handshake failed because of a certificate, a setting or a version. " + effect,
		Details:  peerErrors(peers),
		Steps:    []string{"Follow the advice at the end of the error. Both sides keep retrying, and a replaced certificate needs no restart."},
		Doc:      "docs/operations.md#troubleshooting",
	}
}

// groupStates sorts the groups that do not work normally by cause.
type groupStates struct {
	noQuorum   []int // too few voters are running
	rejected   []int // enough voters would be running, were it not for rejected handshakes
	noResponse []int // unavailable for another reason
	electing   []int // without a leader, but not for long yet
	relayed    []int // hosted, but served by another member
}

func (h health) groupStates() (states groupStates) {
	for _, g := range h.status.Groups {
		info := h.group(g.Group)
		unavailable := slices.Contains(h.unavailable, g.Group)
		local := g.Hosted && g.Via == h.status.NodeID

		// Too few running voters are not enough to report a lost quorum. Suppose that node 1 of 5
		// reaches only node 2, which reaches all. Node 1 counts two voters, but the group has a
		// quorum and serves node 1 through node 2.
		minority := len(info.Voters) > 0 && info.Running < info.Quorum()
		lost := minority && (unavailable || local && !h.remote)
		switch {
		case lost && info.Running+h.rejectedVoters(info) >= info.Quorum():
			states.rejected = append(states.rejected, g.Group)
		case lost:
			states.noQuorum = append(states.noQuorum, g.Group)
		case unavailable:
			states.noResponse = append(states.noResponse, g.Group)
		case g.Via == 0: // the process has not needed the group yet
		case g.Hosted && !local:
			states.relayed = append(states.relayed, g.Group)
		case g.Leader == 0:
			states.electing = append(states.electing, g.Group)
		}
	}
	return states
}

// group returns the replicas of a group, or the zero value if they are unknown.
func (h health) group(id int) admin.Group {
	if id > len(h.cluster.Groups) {
		return admin.Group{}
	}
	return h.cluster.Groups[id-1]
}

// rejectedVoters counts the voters that g.Running lacks because of a rejected handshake.
func (h health) rejectedVoters(g admin.Group) (n int) {
	for _, p := range h.status.Peers {
		if !h.remote && isRejected(p) && slices.Contains(g.Voters, p.NodeID) {
			n++
		}
	}
	return n
}

// clusterProblems returns the problems of the groups and of the members.
func (h health) clusterProblems() (all []problem) {
	states := h.groupStates()
	rejected := slices.DeleteFunc(slices.Clone(h.status.Peers), func(p coordinator.PeerStatus) bool { return !isRejected(p) })
	if len(states.noQuorum) > 0 {
		all = append(all, h.noQuorum(states.noQuorum))
	}
	if len(rejected) > 0 {
		all = append(all, h.rejected(len(states.rejected) > 0, rejected))
	}
	if len(states.noResponse) > 0 {
		all = append(all, problem{
			Title:    "No leader responds",
			Blocking: true,
			Summary:  fmt.Sprintf("This process cannot take or renew locks in %s, because it reaches no member that has a working leader.", h.formatGroups(states.noResponse)),
			Details:  peerErrors(h.status.Peers),
			Steps: []string{
				"Run `palisadectl status` on another host. If the cluster is healthy, check the network between this process and the members.",
				"Otherwise check the members that it names, their disks and CPU, and the network between them in both directions.",
			},
			Doc: "docs/operations.md#lagging-replicas",
		})
	}
	for _, step := range h.cluster.Pending {
		if step.Node == 0 { // a recovery, not a membership change
			all = append(all, problem{
				Title:    "Recovery wait",
				Blocking: true,
				Summary:  "The cluster is new, and grants no locks until all earlier leases must have ended.",
				Details:  []string{step.Blocked},
				Steps:    []string{"Wait. Blocked acquires continue by themselves."},
				Doc:      "docs/operations.md#lost-quorum",
			})
		}
	}
	if len(states.electing) > 0 {
		all = append(all, problem{
			Title:   "Election in progress",
			Summary: fmt.Sprintf("There is no leader in %s. Requests wait until one is elected.", h.formatGroups(states.electing)),
			Steps:   []string{"Wait a few seconds. If elections are frequent, check the members' network, disks and CPU."},
			Doc:     "docs/observability.md#palisadefrequentelections",
		})
	}
	if len(states.relayed) > 0 && h.member.StorageErr == nil && h.member.DiskErr == nil {
		all = append(all, problem{
			Title:   "Using another member",
			Summary: fmt.Sprintf("This member's own replica cannot serve %s, because it lags or cannot reach the leader. Locks work through another member.", h.formatGroups(states.relayed)),
			Steps:   []string{"Check this member's disk and its network path to the leader. It returns to its own replica by itself."},
			Doc:     "docs/observability.md#palisadememberrelayed",
		})
	}
	faulty := h.faultyMembers(func(id coordinator.NodeID) bool {
		isRejectedPeer := slices.ContainsFunc(rejected, func(p coordinator.PeerStatus) bool { return p.NodeID == id })
		shownAsLocal := id == h.status.NodeID && (h.member.Err != nil || h.member.StorageErr != nil)
		return !isRejectedPeer && !shownAsLocal && !h.votesIn(id, states.noQuorum)
	})
	if len(faulty) > 0 {
		title := "A member needs attention"
		if len(faulty) > 1 {
			title = fmt.Sprintf("%d members need attention", len(faulty))
		}
		step := "Start or reconnect an unreachable member, or follow the advice above. Do not stop or restart a healthy member until then."
		if !h.cluster.AutoRepair.Disabled {
			step += " A spare replaces an unreachable member by itself. If there is none, start another process."
		}
		all = append(all, problem{
			Title:   title,
			Summary: "A group works while a majority of its voters do, so the cluster may now tolerate fewer failures.",
			Details: faulty,
			Steps:   []string{step},
			Doc:     "docs/operations.md#automatic-repair",
		})
	}
	return all
}

func (h health) noQuorum(groups []int) problem {
	first := h.group(groups[0])
	p := problem{
		Title:    "No quorum",
		Blocking: true,
		Summary: fmt.Sprintf("This process cannot take or renew locks in %s, so it loses its leases there within their TTL. Group %d needs %d of its %d voters; known to be running: %d.",
			h.formatGroups(groups), groups[0], first.Quorum(), len(first.Voters), first.Running),
		Details: h.faultyMembers(func(id coordinator.NodeID) bool { return h.votesIn(id, groups) }),
		Steps:   h.outageSteps(),
		Doc:     "docs/operations.md#lost-quorum",
	}
	if len(groups) < len(h.status.Groups) {
		p.Title += " in " + h.formatGroups(groups)
	}
	// A member cannot tell whether all the others have failed or its own network has.
	responds := func(p coordinator.PeerStatus) bool {
		return p.Reachable || errors.Is(p.Err, coordinator.ErrPeerRejected)
	}
	if !slices.ContainsFunc(h.status.Peers, responds) && len(h.status.Peers) > 0 {
		p.Summary += " This member reaches no other member: either they are all down, or it is cut off from them."
	}
	return p
}

// outageSteps returns the advice for a lost quorum.
func (h health) outageSteps() []string {
	const partition = "If the missing members are running, the network is partitioned, and they may have a quorum on their side. " +
		"Run `palisadectl status` on one of their hosts, and repair the network."
	if outage := cmp.Or(h.status.Outage, h.cluster.Outage); outage != "" {
		return []string{"Diagnosis: " + outage + ".", partition}
	}
	return []string{
		"If these members are down, start them with their data directories. The cluster then resumes by itself.",
		partition,
		"Only if their data is lost for good, see `palisadectl help recover`. A recovery ends all leases in all groups.",
	}
}

// votesIn reports whether a member is a voter of any of the groups.
func (h health) votesIn(id coordinator.NodeID, groups []int) bool {
	return slices.ContainsFunc(groups, func(group int) bool { return slices.Contains(h.group(group).Voters, id) })
}

// faultyMembers describes each member that has a problem and that include selects.
func (h health) faultyMembers(include func(coordinator.NodeID) bool) (details []string) {
	for _, m := range h.cluster.Members {
		if m.Problem != "" && include(m.ID) {
			details = append(details, h.memberProblem(m))
		}
	}
	return details
}

// memberProblem returns m.Problem. If m is unreachable, it adds the address and this process's
// last error.
func (h health) memberProblem(m admin.Member) string {
	reachable := m.MachineVersion != 0
	if m.Problem == "" || reachable {
		return m.Problem
	}
	for _, p := range h.status.Peers {
		if p.NodeID == m.ID && p.Err != nil {
			return fmt.Sprintf("%s (%s)", m.Problem, withAddress(p))
		}
	}
	return fmt.Sprintf("%s (%s)", m.Problem, m.Address)
}

// localProblems returns the problems of this process's membership, disk, loops and certificate.
func (h health) localProblems() (all []problem) {
	const usesOthers = "This process keeps its leases and takes locks through the other members, if it reaches them."
	if err := h.member.Err; err != nil && !h.firstStart() && !errors.Is(err, coordinator.ErrDiskSpace) {
		all = append(all, problem{
			Title:   "Not a voting member yet",
			Summary: "The cluster has not accepted this node's data directory. " + usesOthers,
			Details: []string{err.Error()},
			Steps:   []string{"Follow the advice above. `palisadectl status` lists what a pending change waits for."},
			Doc:     "docs/operations.md#changing-the-membership",
		})
	}
	if err := h.member.StorageErr; err != nil {
		all = append(all, problem{
			Title:   "Storage failed",
			Summary: "This member has stopped its replicas and no longer votes. " + usesOthers,
			Details: []string{err.Error()},
			Steps:   []string{"Repair the disk, then restart this process. Do not restart another member until then."},
			Doc:     "docs/operations.md#storage-failures",
		})
	}

	lowDisk := problem{
		Title: "Low disk space",
		Steps: []string{"Enlarge the volume, or delete files outside the data directory. The member resumes without a restart."},
		Doc:   "docs/operations.md#low-disk-space",
	}
	switch {
	case h.member.Err == nil && h.member.StorageErr == nil && errors.Is(h.readyErr, coordinator.ErrDiskSpace):
		lowDisk.Blocking = true
		lowDisk.Summary = "New acquires fail, because every member that could serve them is low on disk space. Existing leases are kept."
		lowDisk.Details = []string{h.readyErr.Error()}
		all = append(all, lowDisk)
	case h.member.DiskErr != nil:
		lowDisk.Summary = "This member leaves leadership and new requests to the other members."
		lowDisk.Details = []string{h.member.DiskErr.Error()}
		all = append(all, lowDisk)
	}

	// Live also fails after a storage failure, which is listed above.
	if h.liveErr != nil && h.member.StorageErr == nil {
		all = append(all, problem{
			Title:    "Stalled",
			Blocking: true,
			Summary:  "An internal loop of this process makes no progress, so its liveness probe fails.",
			Details:  []string{h.liveErr.Error()},
			Steps:    []string{"Check the disk. Capture a goroutine dump for a bug report, and restart the process."},
			Doc:      "docs/observability.md#palisadereplicastalled",
		})
	}
	if h.member.Slow {
		all = append(all, problem{
			Title:   "Slow member",
			Summary: "This member is much slower than its peers, so it avoids leadership. It still votes and serves requests.",
			Steps:   []string{"Check its disk latency, CPU throttling and network."},
			Doc:     "docs/operations.md#slow-members",
		})
	}
	if expiry := h.status.TLSExpiry; !expiry.RotateBy.IsZero() && h.at.After(expiry.RotateBy) {
		all = append(all, problem{
			Title:   "Certificate needs rotation",
			Summary: "From the time that this process's certificate or its CA expires, its connections are closed and rejected.",
			Details: []string{
				"expiry of the certificate chain: " + expiry.Certificate.UTC().Format(time.DateTime),
				"earliest expiry of a trusted CA: " + expiry.Roots.UTC().Format(time.DateTime),
			},
			Steps: []string{"Replace the files, for example with `palisadectl certs --reissue`. No restart is needed."},
			Doc:   "docs/security.md#rotation-and-expiry",
		})
	}
	return all
}

// peerErrors describes each peer that has an error.
func peerErrors(peers []coordinator.PeerStatus) (details []string) {
	for _, p := range peers {
		switch {
		case p.Err == nil:
		case errors.Is(p.Err, coordinator.ErrPeerRejected): // names the peer
			details = append(details, p.Err.Error())
		case p.NodeID == 0:
			details = append(details, "no connection to a seed ("+withAddress(p)+")")
		default:
			details = append(details, fmt.Sprintf("no connection to %s (%s)", cmp.Or(p.Name, "a member"), withAddress(p)))
		}
	}
	return details
}

// withAddress returns the error of a peer, preceded by its address unless the error has that.
func withAddress(p coordinator.PeerStatus) string {
	message := p.Err.Error()
	if strings.Contains(message, p.Address) {
		return message
	}
	return p.Address + ": " + message
}

func (h health) formatGroups(groups []int) string {
	return catalog.FormatGroups(groups, len(h.status.Groups))
}
