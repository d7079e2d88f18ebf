package admin

import (
	"context"
	"slices"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// Reasons for which the cluster refuses a change.
var (
	// ErrConflict means that a change contradicts the current membership or another change
	// in progress. For example, the ID or address is already in use.
	ErrConflict error = catalog.ErrConflict

	// ErrUnsafeChange means that a change would leave too few members, or a group without
	// a running majority.
	ErrUnsafeChange error = catalog.ErrUnsafeChange
)

// AddMember adds a member with the given ID and host:port. Start the new node, before or
// after the call, with an empty data directory; see member.Config.Join. It receives replicas
// only once it runs, and each replica votes only after it has caught up. A one-member
// cluster starts replicating only when three members are running.
//
// The change stays pending unless the node has the members' ElectionTimeout, and address
// as its own entry in member.Config.Peers. To correct a mistyped address, call AddMember again.
//
// AddMember blocks until the cluster has recorded the request, which needs a quorum in
// group 1. The change then continues in the background, even across restarts; use
// [WaitReconciled] to wait for it. Repeating a call is harmless.
//
// If ctx is done first, the error wraps [coordinator.ErrUnavailable] and the request may still take
// effect. After the following errors, nothing has changed:
//   - [ErrConflict]: a member that has joined has the ID, or another member has the address.
//   - [coordinator.ErrInvalid]: an argument is malformed, or the cluster already has 64 members.
//   - [coordinator.ErrPermissionDenied]: the caller is a client without an admin certificate.
func AddMember(ctx context.Context, c *coordinator.Coordinator, id coordinator.NodeID, address string) error {
	return bridge.Of(c).ChangeCatalog(ctx, "AddMember", catalog.Change{Op: catalog.OpAdd, Node: catalog.NodeID(id), Address: address})
}

// Resize sets the number of members of a cluster that was started with member.Config.Seeds. The cluster takes
// further members from its spares as soon as it has them, and turns surplus members into spares. No lease ends.
// Stop surplus processes only after [WaitReconciled] returns.
//
// Resize blocks until the cluster has recorded the request, which needs a quorum in group 1. If ctx is done
// first, the error wraps [coordinator.ErrUnavailable] and the request may still take effect. Other errors:
//   - [coordinator.ErrInvalid]: size is neither 1 nor 3 to 64.
//   - [ErrUnsafeChange]: size is below max(3, member.Config.Replicas).
//   - [ErrConflict]: the cluster was started with member.Config.Peers.
//   - [coordinator.ErrPermissionDenied]: the caller is a client without an admin certificate.
func Resize(ctx context.Context, c *coordinator.Coordinator, size int) error {
	return bridge.Of(c).ChangeCatalog(ctx, "Resize", catalog.Change{Op: catalog.OpResize, Size: size})
}

// RemoveMember moves a member's replicas to other members and then removes it. The member
// may be down. If it is running, stop it only after [WaitReconciled] returns.
// A removal ends no lease and cannot be canceled. In a cluster with member.Config.Seeds, it waits for a spare to
// take the member's place, and a running member then becomes a spare.
//
// RemoveMember blocks and fails like [AddMember]. It also returns:
//   - [coordinator.ErrNotMember]: there is no such member, perhaps because of an earlier call.
//   - [ErrUnsafeChange]: fewer than max(3, member.Config.Replicas) members would remain, or a group
//     would lack a running majority. A member without replicas can always be removed.
func RemoveMember(ctx context.Context, c *coordinator.Coordinator, id coordinator.NodeID) error {
	return bridge.Of(c).ChangeCatalog(ctx, "RemoveMember", catalog.Change{Op: catalog.OpRemove, Node: catalog.NodeID(id)})
}

// ReplaceMember rebuilds a member whose data directory is lost or damaged. It is needed only
// if automatic repair is off; see [SetAutoRepair]. Start the node,
// before or after the call, with the same ID and an empty directory. It may
// have a new address. If the node returns with its old directory instead, the request is
// canceled.
//
// ReplaceMember blocks and fails like [AddMember]. It also returns:
//   - [coordinator.ErrNotMember]: there is no such member.
//   - [ErrConflict]: the member is running with a working directory, or is being removed.
//   - [ErrUnsafeChange]: the member is the only voter of a group.
func ReplaceMember(ctx context.Context, c *coordinator.Coordinator, id coordinator.NodeID) error {
	return bridge.Of(c).ChangeCatalog(ctx, "ReplaceMember", catalog.Change{Op: catalog.OpReplace, Node: catalog.NodeID(id)})
}

// SetAutoRepair turns automatic repair on or off for the whole cluster. It is on in a new cluster.
// While it is on, the cluster:
//   - replaces a member that has run with an empty data directory for 5 election timeouts, provided
//     that no member can reach the old directory and each of its groups has a quorum without it;
//   - moves the replicas of a member that has been unreachable for 5 minutes, if other members can
//     take them. The member gets replicas again when it returns.
//
// A cluster with member.Config.Seeds instead exchanges an unreachable or failed member for a spare. It
// replaces a stopping member even while repair is off.
// Turning repair off does not stop the replica
// moves that have begun. [Describe] reports the setting and the repairs.
//
// SetAutoRepair blocks and fails like [AddMember].
func SetAutoRepair(ctx context.Context, c *coordinator.Coordinator, enabled bool) error {
	op := catalog.OpDisableRepair
	if enabled {
		op = catalog.OpEnableRepair
	}
	return bridge.Of(c).ChangeCatalog(ctx, "SetAutoRepair", catalog.Change{Op: op})
}

// WaitReconciled blocks until [Describe] reports no pending step: every requested change has
// finished, and so have the replica moves that it caused, and the automatic replacement of any
// member that runs with an empty directory. Leaders may continue to move.
// An added member that never starts blocks the call until that member is removed.
//
// If ctx is done first, the error wraps [coordinator.ErrUnavailable] and the context's error, and
// describes a pending step.
func WaitReconciled(ctx context.Context, c *coordinator.Coordinator) error {
	return bridge.Of(c).WaitReconciled(ctx, "WaitReconciled", func(pending []catalog.Pending) string {
		blocked := slices.IndexFunc(pending, func(p catalog.Pending) bool { return p.Blocked != "" })
		return pendingStep(pending[max(0, blocked)]).String()
	})
}
