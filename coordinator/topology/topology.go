// Package topology describes the members and groups of a cluster, for programs that operate or
// monitor it. Coordinator.Cluster and Coordinator.Status return these types. A program that only
// takes locks does not need them.
package topology

import (
	"fmt"
	"strconv"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// NodeID identifies a member of the cluster. IDs range from 1 to 2³²−1.
type NodeID uint64

// ClusterID identifies a cluster. Each bootstrap or recovery generates a new ID. Its text
// form is 16 hexadecimal digits.
type ClusterID uint64

// ParseClusterID parses the text form of a cluster ID. The error wraps coordinator.ErrInvalid.
func ParseClusterID(s string) (ClusterID, error) {
	id, err := strconv.ParseUint(s, 16, 64)
	if err != nil || len(s) != 16 {
		return 0, fmt.Errorf("%w: cluster ID %.64q: want 16 hexadecimal digits", catalog.ErrInvalid, s)
	}
	return ClusterID(id), nil
}

func (id ClusterID) String() string { return catalog.ClusterID(id).String() }

// MarshalText implements [encoding.TextMarshaler].
func (id ClusterID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (id *ClusterID) UnmarshalText(text []byte) (err error) {
	*id, err = ParseClusterID(string(text))
	return err
}

// Cluster describes the members, the groups and the changes in progress. It is the result of
// Coordinator.Cluster.
type Cluster struct {
	Name    string
	ID      ClusterID
	Version uint64 // increases with every change to the members or replicas
	// Stale reports that a quorum has not confirmed this information.
	Stale bool

	// The settings from the bootstrap config.
	Epoch    uint64
	Replicas int
	MaxTTL   time.Duration

	// MachineVersion is the state machine version that members must support. It rises
	// automatically once all of them support a newer one.
	MachineVersion uint64

	Members []Member // sorted by ID
	Groups  []Group  // sorted by group
	Pending []PendingStep

	AutoRepair AutoRepair

	// Warnings lists conditions that do not affect the cluster now, but would make a later failure
	// worse. Each is one line of text that says what to do. The wording may change.
	Warnings []string
}

// MemberState is the stage of a member's life cycle. It does not reflect whether the
// member is running.
type MemberState string

// The member states.
const (
	MemberJoining   MemberState = "joining"   // added, but not started or not yet voting
	MemberActive    MemberState = "active"    // not being added, replaced or removed
	MemberReplacing MemberState = "replacing" // moving to a new data directory
	MemberLeaving   MemberState = "leaving"   // being removed
	// MemberEvacuated means that the member was out of service for 5 minutes. Its replicas move to
	// other members, where possible, until it returns.
	MemberEvacuated MemberState = "evacuated"
)

// Member describes a member.
type Member struct {
	ID      NodeID
	Address string
	Zone    string // member.Config.Zone, as last reported
	State   MemberState
	// Problem is empty if the member is reachable, has its data directory and the cluster's
	// election timeout, and has no stalled replica. Otherwise it describes the most serious
	// problem and how to fix it.
	Problem  string
	Replicas int // groups in which the member votes
	Leaders  int // groups that it leads

	// BuildVersion is the version of Palisade in the member's program, or empty if the member is
	// unreachable. It is normally a module version, such as "v0.1.0". It can also be "path@version"
	// for a fork, a VCS revision, "(devel)" for source code in a directory, or "(unknown)".
	BuildVersion string
	// ProtocolVersion and MachineVersion are the newest that the member supports, or 0 if it is
	// unreachable.
	ProtocolVersion uint64
	MachineVersion  uint64
}

// Group describes the replicas of a Raft group.
type Group struct {
	Group    int
	Leader   NodeID // 0 if unknown
	Voters   []NodeID
	Learners []NodeID // replicas that are catching up
	// Running is the number of voters that are reachable and acknowledge the leader's entries.
	Running int
	Lags    []Lag // the replicas that do not keep up, sorted by node
}

// Quorum returns the number of voters that must be running for the group to grant and renew
// leases: more than half of Voters.
func (g Group) Quorum() int { return len(g.Voters)/2 + 1 }

// Lag describes a replica that has been behind its leader, or has not responded to it, for about two
// election timeouts.
type Lag struct {
	Node NodeID
	// Entries is the number of committed log entries that the voter lacks. If it has never
	// responded to the current leader, only the entries since the election count.
	Entries uint64
	// Stalled is false while the voter is catching up. Otherwise Member.Problem gives the cause.
	Stalled bool
}

// String describes the lag in a few words.
func (l Lag) String() string {
	state := "catching up"
	if l.Stalled {
		state = "stalled"
	}
	return fmt.Sprintf("node %d is %s, %d entries behind", l.Node, state, l.Entries)
}

// PendingStep is an unfinished part of a membership change or a recovery.
type PendingStep struct {
	Node  NodeID // 0 for a recovery
	Group int    // 0 unless the step concerns one replica
	// Action is "add member", "replace member", "remove member", "add replica",
	// "remove replica" or "finish recovery".
	Action string
	// Blocked says what the step is waiting for. It is empty if the step is progressing.
	Blocked string
}

// String describes the step in one line.
func (p PendingStep) String() string {
	s := p.Action
	if p.Group != 0 {
		s += fmt.Sprintf(" of group %d on node %d", p.Group, p.Node)
	} else if p.Node != 0 {
		s += fmt.Sprintf(" %d", p.Node)
	}
	if p.Blocked != "" {
		s += " (" + p.Blocked + ")"
	}
	return s
}

// MemberStatus is the part of coordinator.Status that only a member has.
type MemberStatus struct {
	Incarnation uint64 // increases each time the member starts
	// Archives is how often this process has archived the data directory and continued with an
	// empty one, because it was corrupt, rolled back, removed or left behind by a recovery. The
	// log has the cause.
	Archives uint64

	// Admitted reports whether this node's data directory belongs to a member of a running
	// cluster.
	Admitted bool
	// Err says why the node is not admitted, and what to do about it. It wraps
	// coordinator.ErrNotMember or coordinator.ErrRemoved, or coordinator.ErrDiskSpace if the node has
	// started on a full disk. The node can still take locks through other members.
	Err error

	// StorageErr wraps member.ErrStorageFailed and the cause once this member has stopped its
	// replicas. The process keeps its leases and takes locks through the other members. Restart
	// it when convenient, after the disk has been repaired.
	StorageErr error

	// DiskErr wraps coordinator.ErrDiskSpace while this member is low on disk space.
	DiskErr error
	// DiskFreeBytes is the free space for the data directory, sampled at least once
	// a second. It is 0 if unknown.
	DiskFreeBytes uint64

	// Slow reports whether this member avoids leadership because its disk, CPU or network has
	// been much slower than its peers' for about five election timeouts. It still votes and
	// serves requests.
	Slow bool

	Clients int // clients connected to this member

	// Cluster is this member's last known state of the cluster, and is always marked Stale.
	Cluster Cluster
}

// PeerStatus is the result of the last attempt to connect to a peer. Peers are
// probed every 10 seconds, and more often while they are unreachable.
//
// A client dials only the members that it needs; for the others, Reachable is
// false and Err is nil. It also lists seeds, with NodeID 0: those that failed before its
// first connection, and those that belong to another cluster.
type PeerStatus struct {
	NodeID    NodeID
	Address   string
	Reachable bool
	Err       error // why the attempt failed; may match coordinator.ErrPeerRejected
}
