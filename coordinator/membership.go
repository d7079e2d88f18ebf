package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/topology"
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
	// Status.Member.Err, it means that this node has not been added or must be replaced.
	ErrNotMember error = catalog.ErrNotMember

	// ErrPermissionDenied means that the call needs an admin certificate, that the client's policy
	// does not allow it, or that the client was evicted; see package access. The text says which.
	// If the policy's MaxWaiters refuses the call, the error also matches ErrQueueFull.
	ErrPermissionDenied error = catalog.ErrPermissionDenied

	// ErrRemoved means that this member was removed or replaced. The node archives its data, keeps
	// its leases and takes locks like a client, also after a restart. Ready and Status.Member.Err
	// report this error until the node is added again.
	ErrRemoved = protocol.ErrRemoved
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
// [Coordinator.WaitReconciled] to wait for it. Repeating a call is harmless.
//
// If ctx is done first, the error wraps [ErrUnavailable] and the request may still take
// effect. After the following errors, nothing has changed:
//   - [ErrConflict]: a member that has joined has the ID, or another member has the address.
//   - [ErrInvalid]: an argument is malformed, or the cluster already has 64 members.
//   - [ErrPermissionDenied]: the caller is a client without an admin certificate.
func (c *Coordinator) AddMember(ctx context.Context, id NodeID, address string) error {
	return c.changeCatalog(ctx, "AddMember", catalog.Change{Op: catalog.OpAdd, Node: catalog.NodeID(id), Address: address})
}

// RemoveMember moves a member's replicas to other members and then removes it. The member
// may be down. If it is running, stop it only after [Coordinator.WaitReconciled] returns.
// A removal ends no lease and cannot be canceled.
//
// RemoveMember blocks and fails like [Coordinator.AddMember]. It also returns:
//   - [ErrNotMember]: there is no such member, perhaps because of an earlier call.
//   - [ErrUnsafeChange]: fewer than max(3, member.Config.Replicas) members would remain, or a group
//     would lack a running majority. A member without replicas can always be removed.
//   - [ErrConflict]: no member can take its replicas until an earlier change has finished.
func (c *Coordinator) RemoveMember(ctx context.Context, id NodeID) error {
	return c.changeCatalog(ctx, "RemoveMember", catalog.Change{Op: catalog.OpRemove, Node: catalog.NodeID(id)})
}

// SetAutoRepair turns automatic repair on or off for the whole cluster. It is on in a new cluster.
// While it is on, the cluster:
//   - replaces a member that has run with an empty data directory for 5 election timeouts, provided
//     that no member can reach the old directory and each of its groups has a quorum without it;
//   - moves the replicas of a member that has been unreachable for 5 minutes, if other members can
//     take them. The member gets replicas again when it returns.
//
// The cluster never adds or removes a member by itself. Turning repair off does not stop the replica
// moves that have begun. [Coordinator.Cluster] reports the setting and the repairs.
//
// SetAutoRepair blocks and fails like [Coordinator.AddMember].
func (c *Coordinator) SetAutoRepair(ctx context.Context, enabled bool) error {
	op := catalog.OpDisableRepair
	if enabled {
		op = catalog.OpEnableRepair
	}
	return c.changeCatalog(ctx, "SetAutoRepair", catalog.Change{Op: op})
}

// ReplaceMember rebuilds a member whose data directory is lost or damaged. It is needed only
// if automatic repair is off; see [Coordinator.SetAutoRepair]. Start the node,
// before or after the call, with the same ID and an empty directory. It may
// have a new address. If the node returns with its old directory instead, the request is
// canceled.
//
// ReplaceMember blocks and fails like [Coordinator.AddMember]. It also returns:
//   - [ErrNotMember]: there is no such member.
//   - [ErrConflict]: the member is running with a working directory, or is being removed.
//   - [ErrUnsafeChange]: the member is the only voter of a group.
func (c *Coordinator) ReplaceMember(ctx context.Context, id NodeID) error {
	return c.changeCatalog(ctx, "ReplaceMember", catalog.Change{Op: catalog.OpReplace, Node: catalog.NodeID(id)})
}

func (c *Coordinator) changeCatalog(ctx context.Context, op string, ch catalog.Change) error {
	if err := checkContext(ctx, op); err != nil {
		return err
	}
	if err := cmp.Or(ch.Check(), c.closedErr()); err != nil {
		return &Error{op, "", OutcomeNotApplied, err}
	}
	ch.ID = rand.Uint64()
	ch.By = processOf(c.process).String()
	return c.view().admin(ctx, op, "", protocol.AdminRequest{Change: ch})
}

// admin commits a change. Unlike a read, it does not start again if the cluster is recovered
// during the call. The caller chose the change for the old cluster, and the same node ID or token
// may mean something else in the new one.
func (v *clusterView) admin(ctx context.Context, op, key string, r protocol.AdminRequest) (err error) {
	if recorder := v.c.env.Recorder; recorder != nil {
		done := recorder.Admin(r)
		defer func() { done(err) }()
	}
	var result protocol.AdminResult
	err = v.read(ctx, func(ctx context.Context) (err error) {
		result, err = v.router.Admin(ctx, r)
		return err
	})
	switch {
	case err != nil:
		return &Error{op, key, OutcomeUnknown, fmt.Errorf("outcome unknown: %w", err)}
	case result.Refused != nil:
		return &Error{op, key, OutcomeNotApplied, result.Refused}
	}
	return nil
}

// describe asks group 1 for the state of the cluster, and then any member. It reports whether the
// result is from the second request.
func (v *clusterView) describe(ctx context.Context) (result protocol.AdminResult, stale bool, err error) {
	if err := v.waitConnected(ctx); err != nil {
		return result, false, err
	}
	ask := func(ctx context.Context) (err error) {
		result, err = v.router.Admin(ctx, protocol.AdminRequest{Stale: stale})
		return err
	}
	// Suppose that the caller allows 15 seconds, as palisadectl does, and that the election timeout
	// is 5. Without a quorum, the first request would use up all the time.
	first := ctx
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		first, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	g := v.groups[catalog.StorageGroup-1]
	err = g.read(first, ask)
	if err != nil {
		stale = true
		err = g.read(ctx, ask)
	}
	return result, stale, err
}

// Cluster describes the members, the groups and the changes in progress. Any member or
// client may call it. The result reflects every change that was recorded before the call.
//
// If group 1 does not respond within 3 election timeouts (at least 1 second), or within half
// of the time until ctx's deadline, Cluster returns one member's view and sets Stale. If no member
// responds within another 3 election timeouts, it returns [ErrUnavailable]. As for
// [Coordinator.TryAcquire], these timeouts exclude the time to connect.
func (c *Coordinator) Cluster(ctx context.Context) (topology.Cluster, error) {
	if err := checkContext(ctx, "Cluster"); err != nil {
		return topology.Cluster{}, err
	}
	var result protocol.AdminResult
	var stale bool
	err := c.inView(func(v *clusterView) (err error) {
		result, stale, err = v.describe(ctx)
		return err
	})
	if err != nil {
		return topology.Cluster{}, &Error{"Cluster", "", OutcomeNotApplied, err}
	}
	return clusterInfo(c.cfg.Cluster, result.Status, stale), nil
}

// WaitReconciled blocks until Cluster reports no pending step: every requested change has
// finished, and so have the replica moves that it caused, and the automatic replacement of any
// member that runs with an empty directory. Leaders may continue to move.
// An added member that never starts blocks the call until that member is removed.
//
// If ctx is done first, the error wraps [ErrUnavailable] and the context's error, and
// describes a pending step.
func (c *Coordinator) WaitReconciled(ctx context.Context) error {
	if err := checkContext(ctx, "WaitReconciled"); err != nil {
		return err
	}
	var pending []topology.PendingStep
	err := c.read(ctx, func(ctx context.Context, v *clusterView) error {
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
		blocked := slices.IndexFunc(pending, func(p topology.PendingStep) bool { return p.Blocked != "" })
		err = fmt.Errorf("%w; pending: %v", err, pending[max(0, blocked)])
	}
	return &Error{"WaitReconciled", "", OutcomeNotApplied, err}
}

// pollsPerElection is how often WaitReady and WaitReconciled check for progress, per election
// timeout.
const pollsPerElection = 10

func (c *Coordinator) pollInterval() time.Duration { return c.electionTimeout() / pollsPerElection }

// recovering reports whether the cluster is in its recovery wait.
func (c *Coordinator) recovering() bool {
	cluster, _ := c.view().router.Cluster()
	return cluster.Recovering
}

func clusterInfo(name string, s catalog.Status, stale bool) topology.Cluster {
	info := topology.Cluster{
		Name:           name,
		ID:             topology.ClusterID(s.ID),
		Version:        s.Version,
		Stale:          stale,
		Epoch:          s.Epoch,
		Replicas:       s.Replicas,
		MaxTTL:         s.MaxTTL,
		MachineVersion: uint64(s.MachineVersion),
		Warnings:       s.Warnings,
		AutoRepair:     autoRepairInfo(s.AutoRepair),
	}
	for _, m := range s.Members {
		info.Members = append(info.Members, topology.Member{
			ID:              NodeID(m.ID),
			Address:         m.Address,
			State:           topology.MemberState(m.State),
			Zone:            m.Zone,
			Problem:         m.Problem,
			Replicas:        m.Replicas,
			Leaders:         m.Leaders,
			BuildVersion:    m.BuildVersion,
			ProtocolVersion: uint64(m.ProtocolVersion),
			MachineVersion:  uint64(m.MachineVersion),
		})
	}
	for i, g := range s.Groups {
		var lags []topology.Lag
		for _, l := range g.Lags {
			lags = append(lags, topology.Lag{Node: NodeID(l.Replica.Node()), Entries: l.Entries, Stalled: l.Stalled()})
		}
		info.Groups = append(info.Groups, topology.Group{
			Group:    i + 1,
			Leader:   NodeID(g.Leader),
			Voters:   convertIDs[NodeID](g.Voters),
			Learners: convertIDs[NodeID](g.Learners),
			Running:  g.Running,
			Lags:     lags,
		})
	}
	for _, p := range s.Pending {
		info.Pending = append(info.Pending, topology.PendingStep{Node: NodeID(p.Node), Group: int(p.Group), Action: p.Action, Blocked: p.Blocked})
	}
	return info
}

func autoRepairInfo(a catalog.AutoRepair) topology.AutoRepair {
	info := topology.AutoRepair{Disabled: a.Disabled, Totals: map[topology.RepairAction]uint64{
		topology.RepairReplace: 0, topology.RepairRebind: 0, topology.RepairEvacuate: 0, topology.RepairReinstate: 0,
	}}
	for kind, n := range a.Totals {
		info.Totals[topology.RepairAction(kind)] = n
	}
	for _, r := range slices.Backward(a.Recent) {
		info.Recent = append(info.Recent, topology.Repair{
			Time:   time.Unix(r.Time, 0).UTC(),
			Action: topology.RepairAction(r.Kind),
			Node:   NodeID(r.Node),
			Reason: r.Reason,
		})
	}
	return info
}

func convertIDs[To, From ~uint64](ids []From) (converted []To) {
	for _, id := range ids {
		converted = append(converted, To(id))
	}
	return converted
}
