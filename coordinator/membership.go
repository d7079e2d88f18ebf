package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// Errors concerning membership.
var (
	// ErrConflict means that a change contradicts the current membership or another change
	// in progress. For example, the ID or address is already in use.
	ErrConflict error = catalog.ErrConflict

	// ErrUnsafeChange means that a change would leave too few members, or a group without
	// a running majority.
	ErrUnsafeChange error = catalog.ErrUnsafeChange

	// ErrNotMember means that the cluster has no member with the given ID. In
	// Status.MemberErr, it means that this node has not been added or must be replaced.
	ErrNotMember error = catalog.ErrNotMember

	// ErrPermissionDenied means that a client without an admin certificate requested a change
	// or a revocation.
	ErrPermissionDenied error = catalog.ErrPermissionDenied

	// ErrRemoved means that this member was removed or replaced. A running process keeps its
	// leases and takes locks like a client, but the data directory cannot be opened again.
	ErrRemoved = protocol.ErrRemoved
)

// AddMember adds a member with the given ID and host:port. Start the new node, before or
// after the call, with an empty data directory and Config.Join. It receives replicas
// only once it runs, and each replica votes only after it has caught up. A one-member
// cluster starts replicating only when three members are running.
//
// The change stays pending unless the node has the members' ElectionTimeout, and address
// as its own entry in Config.Peers.
//
// AddMember blocks until the cluster has recorded the request, which needs a quorum in
// group 1. The change then continues in the background, even across restarts; use
// [Coordinator.WaitReconciled] to wait for it. Repeating a call is harmless.
//
// If ctx is done first, the error wraps [ErrUnavailable] and the request may still take
// effect. After the following errors, nothing has changed:
//   - [ErrConflict]: another member has the ID or the address.
//   - [ErrInvalid]: an argument is malformed, or the cluster already has 64 members.
//   - [ErrPermissionDenied]: the caller is a client without an admin certificate.
func (c *Coordinator) AddMember(ctx context.Context, id NodeID, address string) error {
	return c.changeMembership(ctx, "AddMember", catalog.Change{Op: catalog.OpAdd, Node: catalog.NodeID(id), Address: address})
}

// RemoveMember moves a member's replicas to other members and then removes it. The member
// may be down. If it is running, stop it only after [Coordinator.WaitReconciled] returns.
// A removal ends no lease and cannot be canceled.
//
// RemoveMember blocks and fails like [Coordinator.AddMember]. It also returns:
//   - [ErrNotMember]: there is no such member, perhaps because of an earlier call.
//   - [ErrUnsafeChange]: fewer than max(3, Config.Replicas) members would remain, or a group
//     would lack a running majority. A member without replicas can always be removed.
//   - [ErrConflict]: no member can take its replicas until an earlier change has finished.
func (c *Coordinator) RemoveMember(ctx context.Context, id NodeID) error {
	return c.changeMembership(ctx, "RemoveMember", catalog.Change{Op: catalog.OpRemove, Node: catalog.NodeID(id)})
}

// ReplaceMember rebuilds a member whose data directory is lost or damaged. Start the node,
// before or after the call, with the same ID, an empty directory and Config.Join. It may
// have a new address. If the node returns with its old directory instead, the request is
// canceled.
//
// ReplaceMember blocks and fails like [Coordinator.AddMember]. It also returns:
//   - [ErrNotMember]: there is no such member.
//   - [ErrConflict]: the member is running with a working directory, or is being removed.
func (c *Coordinator) ReplaceMember(ctx context.Context, id NodeID) error {
	return c.changeMembership(ctx, "ReplaceMember", catalog.Change{Op: catalog.OpReplace, Node: catalog.NodeID(id)})
}

func (c *Coordinator) changeMembership(ctx context.Context, op string, ch catalog.Change) error {
	if err := checkContext(ctx, op); err != nil {
		return err
	}
	if err := cmp.Or(ch.Check(), c.closedErr()); err != nil {
		return &Error{op, "", OutcomeNotApplied, err}
	}
	ch.ID, ch.By = rand.Uint64(), processOf(c.process).String()
	return c.view().admin(ctx, op, "", forever, protocol.AdminRequest{Change: ch})
}

// admin commits a change. A change that was meant for one cluster is not repeated in its
// successor.
func (v *clusterView) admin(ctx context.Context, op, key string, timeout time.Duration, r protocol.AdminRequest) error {
	var result protocol.AdminResult
	err := v.read(ctx, timeout, func(ctx context.Context) (err error) {
		result, err = v.router.Admin(ctx, r)
		return err
	})
	switch {
	case err != nil:
		return &Error{op, key, OutcomeUnknown, err}
	case result.Refused != nil:
		return &Error{op, key, OutcomeNotApplied, result.Refused}
	}
	return nil
}

func (c *Coordinator) describe(ctx context.Context, stale bool) (result protocol.AdminResult, err error) {
	err = c.read(ctx, c.responseTimeout(), func(ctx context.Context, v *clusterView) (err error) {
		result, err = v.router.Admin(ctx, protocol.AdminRequest{Stale: stale})
		return err
	})
	return result, err
}

// Cluster describes the members, the groups and the changes in progress. Any member or
// client may call it. The result reflects every change that was recorded before the call.
//
// If group 1 does not respond within 3 election timeouts (at least 1 second), Cluster
// returns one member's view and sets Stale. If no member responds within a second timeout
// of the same length, it returns [ErrUnavailable].
func (c *Coordinator) Cluster(ctx context.Context) (ClusterInfo, error) {
	if err := checkContext(ctx, "Cluster"); err != nil {
		return ClusterInfo{}, err
	}
	result, err := c.describe(ctx, false)
	stale := err != nil
	if stale {
		if result, err = c.describe(ctx, true); err != nil {
			return ClusterInfo{}, &Error{"Cluster", "", OutcomeNotApplied, err}
		}
	}
	return clusterInfo(c.cfg.Cluster, result.Status, stale), nil
}

// WaitReconciled blocks until ClusterInfo.Pending is empty: every requested change has
// finished, and so have the replica moves that it caused. Leaders may continue to move.
// An added member that never starts blocks the call until that member is removed.
//
// If ctx is done first, the error wraps [ErrUnavailable] and the context's error, and
// describes a pending step.
func (c *Coordinator) WaitReconciled(ctx context.Context) error {
	if err := checkContext(ctx, "WaitReconciled"); err != nil {
		return err
	}
	var pending []PendingStep
	err := c.read(ctx, forever, func(ctx context.Context, v *clusterView) error {
		for {
			result, err := v.router.Admin(ctx, protocol.AdminRequest{})
			if err != nil || len(result.Status.Pending) == 0 {
				return err
			}
			pending = clusterInfo("", result.Status, false).Pending
			if !wait.Sleep(ctx, c.pollInterval()) {
				return ctx.Err()
			}
		}
	})
	if err == nil {
		return nil
	}
	if len(pending) > 0 {
		blocked := slices.IndexFunc(pending, func(p PendingStep) bool { return p.Blocked != "" })
		err = fmt.Errorf("%w; pending: %v", err, pending[max(0, blocked)])
	}
	return &Error{"WaitReconciled", "", OutcomeNotApplied, err}
}

func (c *Coordinator) pollInterval() time.Duration { return c.electionTimeout() / 10 }

// recovering reports whether the cluster is in its recovery wait.
func (c *Coordinator) recovering() bool {
	cluster, _ := c.view().router.Cluster()
	return cluster.Recovering
}

// ClusterID identifies a cluster. Each bootstrap or recovery generates a new ID. Its text
// form is 16 hexadecimal digits.
type ClusterID uint64

// ParseClusterID parses the text form of a cluster ID. The error wraps [ErrInvalid].
func ParseClusterID(s string) (ClusterID, error) {
	id, err := strconv.ParseUint(s, 16, 64)
	if err != nil || len(s) != 16 {
		return 0, fmt.Errorf("%w: cluster ID %q: want 16 hexadecimal digits", ErrInvalid, truncate(s))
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

// ClusterInfo is the result of [Coordinator.Cluster].
type ClusterInfo struct {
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

	Members []MemberInfo // sorted by ID
	Groups  []GroupInfo  // sorted by group
	Pending []PendingStep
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
)

// MemberInfo describes a member.
type MemberInfo struct {
	ID      NodeID
	Address string
	State   MemberState
	// Problem is empty if the member is reachable and has its data directory. Otherwise it
	// describes the problem and any command that fixes it.
	Problem        string
	Replicas       int    // groups in which the member votes
	Leaders        int    // groups that it leads
	MachineVersion uint64 // the newest that it supports, or 0 if it is unreachable
}

// GroupInfo describes the replicas of a Raft group.
type GroupInfo struct {
	Group    int
	Leader   NodeID // 0 if unknown
	Voters   []NodeID
	Learners []NodeID // replicas that are catching up
	Running  int      // voters that are reachable; a quorum is more than half of Voters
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

func clusterInfo(name string, s catalog.Status, stale bool) ClusterInfo {
	info := ClusterInfo{
		Name: name, ID: ClusterID(s.ID), Version: s.Version, Stale: stale,
		Epoch: s.Epoch, Replicas: s.Replicas, MaxTTL: s.MaxTTL, MachineVersion: uint64(s.MachineVersion),
	}
	for _, m := range s.Members {
		info.Members = append(info.Members, MemberInfo{NodeID(m.ID), m.Address, MemberState(m.State), m.Problem, m.Replicas, m.Leaders, uint64(m.MachineVersion)})
	}
	for i, g := range s.Groups {
		info.Groups = append(info.Groups, GroupInfo{i + 1, NodeID(g.Leader), convertIDs[NodeID](g.Voters), convertIDs[NodeID](g.Learners), g.Running})
	}
	for _, p := range s.Pending {
		info.Pending = append(info.Pending, PendingStep{NodeID(p.Node), int(p.Group), p.Action, p.Blocked})
	}
	return info
}

func convertIDs[To, From ~uint64](ids []From) (converted []To) {
	for _, id := range ids {
		converted = append(converted, To(id))
	}
	return converted
}
