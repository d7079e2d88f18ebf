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
	// ErrUnsafeChange means that a change would leave too few members, or that a recovery is
	// unnecessary or could give a key two holders.
	ErrUnsafeChange error = catalog.ErrUnsafeChange
)

// Resize sets the number of members. The cluster takes further members from its spares as soon as
// it has them, and turns surplus members into spares. No lease ends. A one-member cluster starts
// replicating only when three members are running. Stop surplus processes only after
// [WaitReconciled] returns.
//
// Set member.Config.Size to the same number afterwards, because a recovery waits for that many
// processes.
//
// Resize blocks until the cluster has recorded the request, which needs a quorum in group 1. The
// change then continues in the background, even across restarts. Repeating a call is harmless.
//
// If ctx is done first, the error wraps the context's error, and the request may still take
// effect. After the following errors, nothing has changed:
//   - [coordinator.ErrInvalid]: size is not valid as member.Config.Size, as when it is no multiple
//     of member.Config.Replicas, or the only member has no member.Config.Seeds.
//   - [ErrUnsafeChange]: the cluster would shrink below max(3, member.Config.Replicas); see
//     [RecoveryOptions] for a size of 1.
//   - [coordinator.ErrPermissionDenied]: the caller is a client without an admin certificate.
func Resize(ctx context.Context, c *coordinator.Coordinator, size int) error {
	return bridge.AdminOf(c).ChangeCatalog(ctx, "Resize", catalog.Change{Op: catalog.OpResize, Size: size})
}

// RemoveMember exchanges a member for a spare, as soon as there is one. [Cluster.Lookup] returns
// the ID for a name. The member may be down. If it is running, it becomes a spare; stop it only
// after [WaitReconciled] returns. A removal ends no lease and cannot be canceled. For fewer
// members, call [Resize].
//
// RemoveMember blocks and fails like [Resize]. It also returns:
//   - [coordinator.ErrNotMember]: there is no such member, perhaps because of an earlier call.
//   - [ErrUnsafeChange]: the cluster's size is 1.
func RemoveMember(ctx context.Context, c *coordinator.Coordinator, id coordinator.NodeID) error {
	return bridge.AdminOf(c).ChangeCatalog(ctx, "RemoveMember", catalog.Change{Op: catalog.OpRemove, Node: catalog.NodeID(id)})
}

// SetAutoRepair turns automatic repair on or off for the whole cluster. It is on in a new cluster.
// While it is on, the cluster:
//   - exchanges a member for a spare if it is stopping, if its store has failed, or if it has been
//     unreachable for member.Config.ReplaceAfter;
//   - rebuilds a member that has given up a corrupt or rolled-back store, after 5 election
//     timeouts.
//
// Each of the member's groups must have a quorum without it. While repair is off, only
// [RemoveMember] replaces a member, even one that is stopping. No new spare counts as ready while
// a member is down or stopping, so turn repair on for a rollout on ephemeral storage. [Resize]
// still works, and the replica moves that have begun continue. [Describe] reports the setting and
// the repairs.
//
// SetAutoRepair blocks and fails like [Resize].
func SetAutoRepair(ctx context.Context, c *coordinator.Coordinator, enabled bool) error {
	op := catalog.OpDisableRepair
	if enabled {
		op = catalog.OpEnableRepair
	}
	return bridge.AdminOf(c).ChangeCatalog(ctx, "SetAutoRepair", catalog.Change{Op: op})
}

// WaitReconciled blocks until [Describe] reports no pending step: every requested change has
// finished, and so have the replica moves that it caused, and the automatic replacement of any
// member that runs with an empty store. Leaders may continue to move. A removal blocks the call
// until there is a spare. A Resize for which there are too few spares does not; see
// Cluster.Warnings.
//
// If ctx is done first, the error wraps the context's error, and
// describes a pending step.
func WaitReconciled(ctx context.Context, c *coordinator.Coordinator) error {
	return bridge.AdminOf(c).WaitReconciled(ctx, "WaitReconciled", func(status catalog.Status) string {
		pending := clusterInfo("", status, false).Pending
		blocked := slices.IndexFunc(pending, func(p PendingStep) bool { return p.Blocked != "" })
		return pending[max(0, blocked)].String()
	})
}
