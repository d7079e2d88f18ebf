package clustersim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/forge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
)

// This file starts and stops the members and spares, as Kubernetes does behind a headless Service.

const (
	serviceHost = "peers"
	portSuffix  = ":7400"
	minSize     = 3
	maxSpares   = 3
	gracePeriod = time.Minute

	orchestrationsPerElection = 20
)

// deployment is the state of the orchestrator. A fault changes it and returns. run.orchestrate then
// starts and stops the processes, while the later faults of the round are injected.
type deployment struct {
	size           int // the number of members
	processes      int // the number of members and spares
	strategy       strategy
	createAfter    time.Time // no node is created earlier
	scaleDownAfter time.Time // no surplus node is terminated earlier
	terminating    []*node   // Shutdown has been called; they are not in run.members
	freed          []string  // addresses that no node has any more

	hosts      atomic.Pointer[[]string] // the DNS records of serviceHost, oldest node first
	staleDNS   bool                     // hosts is not updated
	partialDNS atomic.Bool              // answers omit some of hosts
}

// A strategy limits a rollout, relative to deployment.processes.
type strategy struct {
	surge       int  // how many more processes may run
	unavailable int  // how many fewer may have passed Started
	volumes     bool // a node restarts with its disk, instead of being replaced
}

// rollout is among the kinds of every plan.
var rollout = faultKind{"rollout", membership, (*run).rollOut}

// deploymentFaults are the kinds of fault that concern the orchestrator. A plan has them more often than faultKinds.
var deploymentFaults = []faultKind{
	rollout,
	{"scaling", membership, func(r *run, _ *node) effect {
		r.processes = r.size + r.rng.IntN(maxSpares+1)
		r.logf("  to %d processes", r.processes)
		return affects()
	}},
	{"two evictions", membership, (*run).evictTwo},
	{"lost node", memberData, func(r *run, n *node) effect {
		if r.avoidsDeletion(n) {
			return skipped
		}
		r.crash(n, afterPowerLoss)
		r.deleteNode(n)
		r.createAfter = time.Now().Add(r.outage())
		return affects()
	}},
	{"removed member", membership, (*run).removeMember},
	{"resize", membership, (*run).resize},
	{"stale DNS", anyNode, func(r *run, _ *node) effect {
		r.staleDNS = true
		return affects()
	}},
	{"partial DNS", anyNode, func(r *run, _ *node) effect {
		r.partialDNS.Store(true)
		return affects()
	}},
	{"lost majority", healthyCluster, (*run).loseMajority},
}

// lookUpHost is the name server. It may be called on any goroutine.
func (r *run) lookUpHost(_ context.Context, _, name string) (hosts []string, _ error) {
	if name != serviceHost {
		return []string{name}, nil
	}
	for i, host := range *r.hosts.Load() {
		if !r.partialDNS.Load() || rand.N(2) == 0 || i == 0 && r.avoids(disjointAnswers) {
			hosts = append(hosts, host)
		}
	}
	return hosts, nil
}

func (r *run) updateDNS() {
	var hosts []string
	for _, n := range r.allNodes {
		if !n.client && !n.deleted {
			hosts = append(hosts, strings.TrimSuffix(n.address, portSuffix))
		}
	}
	if !r.staleDNS {
		r.hosts.Store(&hosts)
	}
}

// startDeployment starts the first processes at about the same time, often with partial DNS answers.
func (r *run) startDeployment() {
	r.size = r.Members
	r.processes = len(r.members)
	r.healDNS()
	r.partialDNS.Store(r.rng.IntN(3) > 0)
	for _, n := range workload.Shuffled(r.rng, r.members) {
		r.start(n)
		time.Sleep(r.upTo(workload.Pick(r.rng, r.LinkDelay, r.ElectionTimeout)))
	}
	r.crash(workload.Pick(r.rng, r.members...), afterPowerLoss)
	time.Sleep(r.upTo(r.TTL))
}

func (r *run) healDNS() {
	r.staleDNS = false
	r.partialDNS.Store(false)
	r.updateDNS()
	r.network.SetLookup(r.lookUpHost)
}

// sleep is like time.Sleep, but runs the orchestrator meanwhile.
func (r *run) sleep(d time.Duration) {
	end := time.Now().Add(d)
	for r.orchestrate() && time.Now().Before(end) {
		time.Sleep(min(time.Until(end), r.ElectionTimeout/orchestrationsPerElection))
	}
	time.Sleep(time.Until(end))
}

// orchestrate starts and stops the processes that it may now, and reports whether work remains. Like
// Kubernetes, it waits for Started, but not for a terminating process whose disk it does not need.
func (r *run) orchestrate() (unfinished bool) {
	r.forgetRepaired()
	for _, n := range r.terminating {
		if n.process.exited.Load() {
			r.finishTermination(n)
		}
	}
	restarting := len(filter(r.terminating, func(n *node) bool { return n.keepsVolume }))
	outdated := filter(r.members, func(n *node) bool { return n.outdated })
	surplus := func() int { return len(r.members) + restarting - r.processes }
	for surplus() < min(r.strategy.surge, len(outdated)) && !time.Now().Before(r.createAfter) {
		r.deploy(r.newNode(false))
	}
	hasStarted := func(n *node) bool { return n.running() && n.process.Coordinator.Started() == nil }
	for _, n := range filter(outdated, (*node).running) {
		if len(filter(without(r.members, n), hasStarted)) >= r.processes-r.strategy.unavailable {
			r.terminate(n, r.strategy.volumes)
		}
	}
	if len(outdated) == 0 && surplus() > 0 && !time.Now().Before(r.scaleDownAfter) {
		running := filter(without(r.members, r.soleMember), (*node).running)
		for _, n := range workload.Shuffled(r.rng, running)[:min(surplus(), len(running))] {
			r.terminate(n, false)
		}
	}
	return len(outdated) > 0 || len(r.terminating) > 0 || surplus() != 0
}

// deploy starts n at a new address, or at one that was in use before.
func (r *run) deploy(n *node) {
	n.address = fmt.Sprint("pod", r.starts, portSuffix)
	if len(r.freed) > 0 && r.rng.IntN(2) == 0 {
		n.address = r.freed[len(r.freed)-1]
		r.freed = without(r.freed, n.address)
		r.network.Rejoin(n.address)
	}
	r.logf("  start %v at %s", n, n.address)
	r.members = append(r.members, n)
	r.resetLinks(n)
	r.healMachine(n)
	r.updateDNS()
	r.start(n)
	r.startWorkers(n.process)
}

// terminate calls Shutdown on n in the background.
func (r *run) terminate(n *node, keepVolume bool) {
	r.logf("  terminate %v", n)
	n.outdated = false
	n.keepsVolume = keepVolume
	r.members = without(r.members, n)
	r.terminating = append(r.terminating, n)
	p := n.process
	deadline := time.Now().Add(gracePeriod)
	p.ShutdownDeadline.Store(&deadline)
	r.beginExit(p)
	if p.cancelWorkers != nil {
		p.cancelWorkers()
	}
	go func() {
		ctx, cancel := context.WithDeadline(r.ctx, deadline)
		defer cancel()
		err := p.Coordinator.Shutdown(ctx) // a scenario's lease or a full disk can make it fail
		r.logf("  %v has exited: %v", n, err)
		p.exited.Store(true)
	}()
}

// finishTermination restarts or deletes n, whose Shutdown has returned.
func (r *run) finishTermination(n *node) {
	r.terminating = without(r.terminating, n)
	n.process.closeFailed = n.process.Close() != nil
	r.crash(n, afterKill)
	if !n.keepsVolume && r.needsStore(n) {
		require.False(r.t, r.singleFault, "%v has exited, although a quorum needs its store", n)
		r.logf("  a quorum may need the store of %v", n)
		n.keepsVolume = r.avoids(lostQuorum)
		// Give the cluster time to replace n. Otherwise:
		//  1. All members are stopping, so n exits before its successor votes.
		//  2. n restarts here. Its successor also counts as a process, so n is terminated as surplus.
		//  3. The catalog of n still marks all members as stopping, so n exits at once. Step 2 repeats.
		r.scaleDownAfter = time.Now().Add(r.upTo(r.TTL))
	}
	if n.keepsVolume {
		r.freeAddress(n)
		r.deploy(n)
		return
	}
	r.reached.add("terminated nodes deleted", 1)
	r.deleteNode(n)
}

// deleteNode takes a stopped node and its disk away for good.
func (r *run) deleteNode(n *node) {
	n.deleted = true
	r.members = without(r.members, n)
	r.freeAddress(n)
	r.updateDNS()
}

// freeAddress makes the address of n refuse or ignore connections.
func (r *run) freeAddress(n *node) {
	if !r.avoidsReuse(n.address) {
		r.freed = append(r.freed, n.address)
	}
	if r.rng.IntN(2) == 0 {
		r.network.Isolate(n.address)
	}
}

// newestCatalog returns the newest catalog of the real cluster on any disk.
func (r *run) newestCatalog() *catalog.Catalog {
	newest := &catalog.Catalog{}
	for _, n := range filter(r.allNodes, func(n *node) bool { return !n.client }) {
		state, _ := forge.ReadState(n.Dir) // a fault may have damaged it
		c := state.Catalog
		if c == nil && state.Retired != nil {
			c = &state.Retired.Catalog
		}
		if c == nil {
			continue
		}
		_, unrelated := r.otherClusters.Load(coordinator.ClusterID(c.ID))
		if !unrelated && cmp.Or(cmp.Compare(c.Generation, newest.Generation), cmp.Compare(c.Version, newest.Version)) > 0 {
			newest = c
		}
	}
	return newest
}

// isListed reports whether the newest catalog has a member with this ID.
func (r *run) isListed(id coordinator.NodeID) bool {
	_, listed := r.newestCatalog().Member(catalog.NodeID(id))
	return listed
}

// needsStore reports whether a group of n may lack a majority of intact stores without that of n. Raft can be
// ahead of the catalog, so it assumes that each lost learner has been promoted, and each intact leaving voter removed.
func (r *run) needsStore(n *node) bool {
	return slices.ContainsFunc(r.newestCatalog().Groups, func(g catalog.Group) bool {
		var hosted bool
		var intact, lost int
		for _, replica := range g.Replicas {
			owner := r.nodeByID(coordinator.NodeID(replica.ID.Node()))
			hosted = hosted || owner == n
			switch {
			case owner == n, owner.deleted, slices.Contains(r.damaged, owner):
				lost++
			case replica.Stable():
				intact++
			}
		}
		return hosted && lost >= intact
	})
}

// activeMembers returns r.members without the spares and the nodes that are down.
func (r *run) activeMembers() []*node {
	return filter(r.members, func(n *node) bool { return n.process != nil && !n.process.Coordinator.Status().Member.Spare })
}

// finishRollout runs the orchestrator until it has nothing to do.
func (r *run) finishRollout() {
	deadline := time.Now().Add(time.Duration(r.processes) * r.progressTimeout())
	for r.orchestrate() {
		require.True(r.t, time.Now().Before(deadline), "the rollout does not finish")
		r.sleep(r.ElectionTimeout)
	}
}

// checkSize checks that the cluster comes to have its size, and that all other processes are its spares.
func (r *run) checkSize() {
	r.eventually("choose the members", func(ctx context.Context) error {
		unwanted := slices.ContainsFunc(r.newestCatalog().Members, func(m catalog.Member) bool { return m.Unwanted })
		if unwanted && r.processes == r.size {
			r.processes++ // a removal waits for a spare
			r.finishRollout()
		}
		requested := r.pendingChanges.Load() > 0
		info, err := admin.Describe(ctx, r.admin.process.Coordinator)
		unhealthy := slices.ContainsFunc(info.Members, func(m admin.Member) bool { return m.Problem != "" || m.State != admin.MemberActive })
		complete := len(info.Members) == r.size && len(r.activeMembers()) == r.size && len(info.Spares) == r.processes-r.size
		if requested || unhealthy || !complete {
			return errors.Join(fmt.Errorf("want %d of %v, and the catalog has %+v", r.size, r.members, r.newestCatalog().Members), err)
		}
		return err
	})
}

// rollOut replaces or restarts every member and spare.
func (r *run) rollOut(*node) effect {
	restartAll := strategy{unavailable: r.processes, volumes: true}
	r.strategy = workload.Pick(r.rng,
		strategy{surge: 1}, strategy{unavailable: 1}, strategy{surge: 1, unavailable: 1}, strategy{surge: r.processes},
		strategy{unavailable: 1, volumes: true}, restartAll)
	if r.soleMember != nil {
		r.strategy = restartAll // it cannot hand over
	}
	r.logf("  %+v", r.strategy)
	r.members = workload.Shuffled(r.rng, r.members)
	for _, n := range r.members {
		n.outdated = true
	}
	if r.strategy == restartAll {
		return affects(r.nodes()...)
	}
	return affects(slices.Clone(r.members)...)
}

// evictTwo terminates two processes together. Their successors start within the grace period.
// A third process may crash and restart meanwhile.
func (r *run) evictTwo(*node) effect {
	running := workload.Shuffled(r.rng, filter(r.members, (*node).running))
	if len(running) < minSize || r.soleMember != nil {
		return skipped
	}
	r.terminate(running[0], false)
	r.terminate(running[1], false)
	r.createAfter = time.Now().Add(r.upTo(gracePeriod / 4))
	if r.rng.IntN(2) == 0 || r.TTL > gracePeriod/2 { // slow elections could use up the grace period
		return affects()
	}
	time.Sleep(r.upTo(r.ElectionTimeout))
	r.logf("  restart %v", running[2])
	r.crash(running[2], afterKill)
	time.Sleep(r.upTo(r.ElectionTimeout))
	r.healMachine(running[2])
	r.start(running[2])
	return affects(r.nodes()...)
}

// removeMember has n exchanged for a spare, unless it is one. Its process keeps running.
func (r *run) removeMember(n *node) effect {
	if r.size == 1 {
		return skipped
	}
	r.change(func(ctx context.Context, c *coordinator.Coordinator) error {
		err := admin.RemoveMember(ctx, c, n.id)
		if errors.Is(err, coordinator.ErrNotMember) {
			return nil // n is a spare, perhaps because an earlier attempt succeeded
		}
		return err
	})
	return affects()
}

// resize changes the number of members, and adds the processes that it needs.
func (r *run) resize(*node) effect {
	if r.pendingChanges.Load() > 0 {
		return skipped // two requests could commit in either order
	}
	size := max(minSize+r.rng.IntN(3), r.Replicas)
	r.logf("  to %d members", size)
	r.size = size
	r.processes = max(r.processes, size)
	r.change(func(ctx context.Context, c *coordinator.Coordinator) error { return admin.Resize(ctx, c, size) })
	return affects()
}

// loseMajority deletes most or all voters of the group that stores the catalog, and has the cluster recovered.
// One process survives, perhaps only a spare. It must keep the new ones from starting a cluster, which would
// not wait for the leases.
func (r *run) loseMajority(*node) effect {
	if len(r.members) == 1 || r.avoidsLoss() {
		return skipped
	}
	group := r.checkPlacement(r.activeMembers()).Groups[catalog.StorageGroup-1]
	voters := workload.Shuffled(r.rng, votersAmong(group, r.members))
	lost := voters[:len(voters)/2+1]
	if len(voters) < len(r.members) && r.rng.IntN(2) == 0 {
		lost = voters
	}
	r.cutPower(lost)
	for _, n := range lost {
		r.deleteNode(n)
	}
	return r.scheduleRecovery(lost)
}
