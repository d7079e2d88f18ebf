package clustersim

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
)

// This file has the recoveries, which the admin client runs against the running members.

// recoverCluster wipes some members and spares other than survivor, and has the cluster recovered.
func (r *run) recoverCluster(survivor *node) effect {
	lost := workload.Shuffled(r.rng, without(r.members, survivor))
	lost = lost[:r.rng.IntN(len(lost)+1)]
	if len(lost) > 0 && r.avoidsLoss() {
		lost = nil
	}
	lostMembers := filter(r.activeMembers(), func(n *node) bool { return slices.Contains(lost, n) })
	r.checkRecoveryRefused(lostMembers)
	for _, n := range lost {
		r.crash(n, afterPowerLoss)
		r.replaceDisk(n)
	}
	return r.scheduleRecovery(lostMembers)
}

// checkRecoveryRefused checks that a healthy cluster is not recovered.
func (r *run) checkRecoveryRefused(lost []*node) {
	_, err := admin.PlanRecovery(r.ctx, r.admin.process.Coordinator, admin.RecoveryOptions{Lost: nodeIDs(lost)})
	require.ErrorIs(r.t, err, admin.ErrUnsafeChange, "recover a healthy cluster")
	r.reached.add("needless recoveries refused", 1)
}

func nodeIDs(nodes []*node) (ids []coordinator.NodeID) {
	for _, n := range nodes {
		ids = append(ids, n.id)
	}
	return ids
}

// scheduleRecovery makes the next checkProgress recover the cluster, often with other settings.
//
// The number of groups is always r.Groups or a multiple, so that keys that the plan puts in different
// groups stay apart. The members keep r.Groups in their configuration.
func (r *run) scheduleRecovery(lost []*node) effect {
	r.recovery = &admin.RecoveryOptions{Lost: nodeIDs(lost), Groups: r.Groups}
	if r.Groups <= maxWorkloadGroups && r.rng.IntN(2) == 0 {
		r.recovery.Groups *= 2
	}
	if r.size > 1 && r.rng.IntN(2) == 0 {
		r.Replicas = workload.Pick(r.rng, 0, 3)
	}
	if r.size > 1 && r.rng.IntN(4) == 0 {
		r.recovery.Size = workload.Pick(r.rng, 1, minSize)
		r.Replicas = 0
	}
	r.recovery.Replicas = cmp.Or(r.Replicas, admin.EveryMember)
	r.logf("  recovery %+v", *r.recovery)
	return affects(r.nodes()...)
}

// recover runs a recovery. Before it lets that finish, it may crash the command and a member at
// random points. It checks that no key is granted while a lease or a lock-delay of the old cluster
// may remain. The members' clocks may run 5% fast.
func (r *run) recover(opts admin.RecoveryOptions) {
	const maxInterruptions = 3
	r.size = cmp.Or(opts.Size, r.size)
	start := time.Now()
	for range r.rng.IntN(maxInterruptions + 1) {
		r.interruptRecovery(r.planRecovery(&opts))
	}
	r.eventually("recover the cluster", func(ctx context.Context) error { return r.planRecovery(&opts).Execute(ctx, nil) })
	longest := r.maxTTL() + catalog.MaxLockDelay(r.maxTTL())
	require.GreaterOrEqual(r.t, time.Since(start), longest*105/100, "time until the first grant after a recovery")
	r.reached.add("recovery waits checked", 1)

	// Until a process has moved to the new cluster, its calls may fail.
	r.eventually("follow the recovery", func(ctx context.Context) error { return r.admin.process.Coordinator.WaitReady(ctx) })
}

// planRecovery returns a plan. If that is refused, it corrects opts as the error advises: the wiped
// members may have left a quorum, and some may have been replaced since.
func (r *run) planRecovery(opts *admin.RecoveryOptions) (plan *admin.RecoveryPlan) {
	operator := r.admin.process.Coordinator
	r.eventually("plan a recovery", func(ctx context.Context) (err error) {
		plan, err = admin.PlanRecovery(ctx, operator, *opts)
		if err != nil {
			r.logf("  refused: %v", err)
		}
		if errors.Is(err, admin.ErrUnsafeChange) {
			opts.Force = true
		}
		if errors.Is(err, coordinator.ErrNotMember) {
			opts.Lost = filter(opts.Lost, r.isListed)
		}
		return err
	})
	// All old members that run take part, even if they are more than the size.
	require.GreaterOrEqual(r.t, len(plan.Members), r.size, "members of the recovered cluster")
	if plan.Resumed {
		r.reached.add("recoveries resumed", 1)
	}
	return plan
}

// interruptRecovery executes plan until a member loses power, and then restarts that member.
func (r *run) interruptRecovery(plan *admin.RecoveryPlan) {
	const delaysUntilBootstrap = 100
	ctx, cancel := context.WithCancel(r.ctx)
	done := make(chan error, 1)
	go func() { done <- plan.Execute(ctx, nil) }()
	time.Sleep(r.upTo(workload.Pick(r.rng, delaysUntilBootstrap*r.LinkDelay, 3*r.ElectionTimeout)))
	n := workload.Pick(r.rng, r.members...)
	r.crash(n, afterPowerLoss)
	cancel()
	r.logf("  crashed %v during the recovery: %v", n, <-done)
	r.start(n)
	r.reached.add("recoveries interrupted", 1)
}
