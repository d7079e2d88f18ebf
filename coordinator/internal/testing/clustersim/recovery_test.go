package clustersim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
)

// This file has the recoveries that the admin client orders, and the checks of the automatic ones.

// recoverCluster wipes some members and spares other than survivor, and has the cluster recovered.
func (r *run) recoverCluster(survivor *node) effect {
	lost := history.Shuffled(r.rng, without(r.members, survivor))
	lost = lost[:r.rng.IntN(len(lost)+1)]
	if len(lost) > 0 && r.avoidsLoss() {
		lost = nil
	}
	r.checkRecoveryRefused()
	for _, n := range lost {
		r.crash(n, afterPowerLoss)
		r.replaceDisk(n)
	}
	return r.scheduleRecovery()
}

// checkRecoveryRefused checks that a healthy cluster is not recovered.
func (r *run) checkRecoveryRefused() {
	_, err := admin.PlanRecovery(r.ctx, r.admin.process.Coordinator, admin.RecoveryOptions{})
	require.ErrorIs(r.t, err, admin.ErrUnsafeChange, "recover a healthy cluster")
	r.reached.add("needless recoveries refused", 1)
}

// scheduleRecovery makes the next checkProgress recover the cluster.
func (r *run) scheduleRecovery() effect {
	r.needsRecovery = true
	r.mayLoseQuorum = true
	return affects(r.nodes()...)
}

// layout is the part of a configuration on which the processes of a new cluster must agree.
type layout struct{ size, groups, replicas int }

func (r *run) layout() layout { return layout{r.size, cmp.Or(r.doubledGroups, r.Groups), r.Replicas} }

// reconfigure restarts the processes that were started with an earlier layout.
func (r *run) reconfigure() {
	for _, n := range r.members {
		if n.process.layout != r.layout() {
			r.logf("  restart %v with %+v", n, r.layout())
			r.crash(n, afterKill)
			r.start(n)
		}
	}
}

// recover orders a recovery, often with another layout. Before it lets that finish, it may crash
// the command and a member at random points. It checks that no key is granted while a lease of the
// old cluster may remain.
func (r *run) recover() {
	const maxInterruptions = 3
	if r.Groups <= maxWorkloadGroups && r.rng.IntN(3) == 0 {
		r.doubledGroups = 2 * r.Groups // keys that the plan puts in different groups stay apart
	}
	var mayHaveOldResize bool
	if r.size > 1 && r.rng.IntN(3) == 0 {
		mayHaveOldResize = r.pendingChanges.Load() > 0
		r.size = minSize
		r.Replicas = history.Pick(r.rng, 0, minSize)
	}
	r.reconfigure()
	r.logf("recover with %+v", r.layout())
	var plan *admin.RecoveryPlan
	r.eventually("plan a recovery", func(ctx context.Context) (err error) {
		plan, err = admin.PlanRecovery(ctx, r.admin.process.Coordinator, admin.RecoveryOptions{Replace: true})
		return err
	})
	start := time.Now()
	for range r.rng.IntN(maxInterruptions + 1) {
		r.interruptRecovery(plan)
	}
	r.awaitLocks(r.progressTimeout(), "recover the cluster", func(ctx context.Context) error { return plan.Execute(ctx, nil) })
	if !plan.Resumed { // otherwise the processes have recovered by themselves
		require.GreaterOrEqual(r.t, time.Since(start), r.recoveryWait(), "time until the first grant after a recovery")
		r.reached.add("recovery waits checked", 1)
	}

	// Until a process has moved to the new cluster, its calls may fail.
	r.eventually("follow the recovery", r.admin.process.Coordinator.WaitAvailable)
	if mayHaveOldResize {
		r.overruleResize()
	}
}

// overruleResize requests the size of a recovered cluster again, once any earlier resize has ended:
//
//  1. The operator requests six members. The cluster has no quorum, so run.change keeps repeating
//     the request.
//  2. The operator recovers the cluster with a size of three.
//  3. The request reaches the new cluster, which correctly grows to six members. A size that is no
//     multiple of the new number of replicas is instead refused each time.
//
// checkSize would then wait in vain for three members, or for the end of the request.
func (r *run) overruleResize() {
	r.logf("  resize the recovered cluster to %d members", r.size)
	r.stopResizing.Store(true)
	defer r.stopResizing.Store(false)
	r.eventually("resize the recovered cluster", func(ctx context.Context) error {
		if r.pendingChanges.Load() > 0 {
			return errors.New("an earlier request is pending")
		}
		return admin.Resize(ctx, r.admin.process.Coordinator, r.size)
	})
}

// interruptRecovery executes plan until a member loses power, and then restarts that member.
func (r *run) interruptRecovery(plan *admin.RecoveryPlan) {
	const delaysUntilBootstrap = 100
	ctx, cancel := context.WithCancel(r.ctx)
	done := make(chan error, 1)
	go func() { done <- plan.Execute(ctx, nil) }()
	time.Sleep(r.upTo(history.Pick(r.rng, delaysUntilBootstrap*r.LinkDelay, 3*r.ElectionTimeout)))
	n := history.Pick(r.rng, r.members...)
	r.crash(n, afterPowerLoss)
	cancel()
	r.logf("  crashed %v during the recovery: %v", n, <-done)
	r.start(n)
	r.reached.add("recoveries interrupted", 1)
}

// checkHeals checks that every group grants a key again without a command. All listed processes
// must be running.
func (r *run) checkHeals() {
	mayRecover := !r.singleFault || r.mayLoseQuorum
	if mayRecover {
		r.reconfigure()
	}
	start := time.Now()
	c := r.admin.process.Coordinator
	r.awaitLocks(r.healingTimeout(), "grant locks again without a command", func(ctx context.Context) error {
		set, err := c.AcquireAll(ctx, history.KeyPerGroup("healed", r.Groups))
		if err != nil {
			return err
		}
		return set.Release(ctx)
	})
	if r.patience == 0 {
		r.slowestHealing = max(r.slowestHealing, time.Since(start))
	}
	if r.cluster != 0 && r.cluster != c.Status().ClusterID && !r.needsRecovery {
		require.True(r.t, mayRecover, "one fault has ended the cluster")
		r.reached.add(automaticRecoveries, 1)
		// The processes may have started the cluster before they were reconfigured.
		r.eventually("resize the new cluster", func(ctx context.Context) error { return admin.Resize(ctx, c, r.size) })
	}
}

// awaitLocks is like within, for a check that blocks until the cluster grants locks. Impatient
// programs exit and restart meanwhile.
func (r *run) awaitLocks(timeout time.Duration, what string, check func(context.Context) error) {
	if r.patience == 0 {
		r.within(timeout, what, check)
		return
	}
	// Each restart costs an election, and the progress since the last checkpoint.
	r.within(2*timeout, what, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, r.patience)
		defer cancel()
		err := check(ctx)
		if ctx.Err() != nil {
			r.restartImpatient()
		}
		return err
	})
}

// restartImpatient restarts all members and spares, whose programs have given up waiting for a
// lock.
func (r *run) restartImpatient() {
	r.logf("  all processes exit while they wait")
	r.crashTogether(r.members, afterKill)
	for _, n := range r.members {
		r.start(n)
	}
	r.reached.add("exits during a wait", 1)
}

// nodeLog receives the log records of a node, one in each call of Write.
type nodeLog struct {
	r *run
	n *node
}

var (
	automaticRetirement = regexp.MustCompile(`msg="retiring the store".* cause=lost`)
	bootstrapRecord     = regexp.MustCompile(`msg="bootstrapping a cluster"`)
)

func (l nodeLog) Write(record []byte) (int, error) {
	switch {
	case automaticRetirement.Match(record):
		l.r.checkRetirement(l.n)
		l.r.announceStep(memberStep{node: l.n, action: "retire"})
	case bootstrapRecord.Match(record):
		l.r.announceStep(memberStep{node: l.n, action: "bootstrap"})
	}
	return l.r.log.Write(record)
}

// checkRetirement is called on any goroutine when n finds its cluster lost. No cluster may be
// running with a majority of each group. The check reads the disks, so no partition can hide one.
// It omits processes that may have started after the last round of n.
func (r *run) checkRetirement(n *node) {
	r.reached.add("automatic retirements checked", 1)
	if !r.Ephemeral {
		r.report(fmt.Sprintf("%v has retired a persistent store without an order", n))
	}
	if r.split.Load() {
		return
	}
	running := map[catalog.StoreID]bool{}
	clusters := map[catalog.ClusterID]*catalog.Catalog{}
	for p, dir := range r.directories.Range {
		state, _ := protocoltest.ReadState(dir.(string)) // a client has none
		c := state.Catalog
		if c == nil {
			continue
		}
		running[state.Store] = state.Discard == "" && time.Since(p.(*process).startedAt) > seeds.Timeout
		if known := clusters[c.ID]; known == nil || known.Version < c.Version {
			clusters[c.ID] = c
		}
	}
	lacksMajority := func(g catalog.Group) bool {
		voters := filter(g.Replicas, func(replica catalog.Replica) bool { return replica.Stable() && running[replica.Store] })
		return 2*len(voters) <= len(g.Replicas)
	}
	for _, c := range clusters {
		if !slices.ContainsFunc(c.Groups, lacksMajority) {
			r.report(fmt.Sprintf("%v has retired, although a majority of cluster %v is running", n, c.ID))
		}
	}
}
