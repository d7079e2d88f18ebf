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
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
)

// This file starts and stops the members and spares, as Kubernetes does behind a headless Service.

const (
	serviceHost    = "peers"
	misspelledHost = "pears"
	portSuffix     = ":7400"
	minSize        = 3
	maxSpares      = 3
	gracePeriod    = time.Minute
	maxDNSDelay    = time.Minute // automatic recovery assumes this

	// The kubelet restarts a container at once after its first crash, and then doubles the delay.
	minBackoff = 10 * time.Second
	maxBackoff = 5 * time.Minute

	orchestrationsPerElection = 20
)

// deployment is the state of the orchestrator. A fault changes it and returns. run.orchestrate then
// starts and stops the processes, while the later faults of the round are injected.
type deployment struct {
	size           int // the number of members
	processes      int // the number of members and spares
	strategy       strategy
	release                      // of new nodes
	patience       time.Duration // unless 0, a process exits after waiting this long for a lock; see awaitLocks
	createAfter    time.Time     // no node is created earlier
	scaleDownAfter time.Time     // no surplus node is terminated earlier
	terminating    []*node       // they have got the signal; they are not in run.members
	freed          []string      // addresses that no node has any more

	hosts      atomic.Pointer[[]string] // the DNS records of serviceHost, oldest node first
	staleHosts atomic.Pointer[[]string] // unless nil, the answers have these instead
	partialDNS atomic.Bool              // answers omit some of hosts
}

// A release is a version of the program and its configuration. The zero value is a good one.
type release struct {
	crashesAfter   time.Duration // unless 0, each process panics this long after its start
	misspelledSeed bool
	otherCA        *authority // unless nil, it issues the certificates
}

func (rel release) isBad() bool { return rel != release{} }

func (rel release) isMisconfigured() bool { return rel.misspelledSeed || rel.otherCA != nil }

// A strategy limits a rollout, relative to deployment.processes.
type strategy struct {
	surge       int  // how many more processes may run
	unavailable int  // how many fewer may have passed Ready
	volumes     bool // a node restarts with its disk, instead of being replaced
	recreate    bool // no process starts until all old ones are gone
	slowDrain   bool // the work of a process outlasts the grace period
}

// rollout is among the kinds of every plan.
var rollout = faultKind{"rollout", membership, (*run).rollOut}

// deploymentFaults are the kinds of fault that concern the orchestrator. A plan has them more often
// than faultKinds.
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
		stale := r.hosts.Load()
		if r.staleHosts.CompareAndSwap(nil, stale) && r.Ephemeral {
			time.AfterFunc(maxDNSDelay, func() { r.staleHosts.CompareAndSwap(stale, nil) })
		}
		return affects()
	}},
	{"partial DNS", anyNode, func(r *run, _ *node) effect {
		r.partialDNS.Store(true)
		return affects()
	}},
	{"lost majority", healthyCluster, (*run).loseMajority},
	{"long partition", anyMember, (*run).partitionForLong},
	{"forced deletion", membership, losingQuorum((*run).deleteWithForce)},
	{"recreation", membership, losingQuorum(func(r *run) {
		r.beginRollout(strategy{unavailable: r.processes, volumes: !r.Ephemeral, recreate: true})
	})},
	{"slow drain", membership, losingQuorum(func(r *run) {
		r.beginRollout(r.pickStrategy())
		r.strategy.slowDrain = true
	})},
	{"bad release", membership, losingQuorum(func(r *run) {
		r.crashesAfter = 1 + r.upTo(2*r.TTL)
		r.beginRollout(r.pickStrategy())
		r.sleep(r.upTo(maxBackoff))
	})},
	{"crash loop", membership, losingQuorum(func(r *run) {
		r.crashesAfter = 1 + r.upTo(r.TTL)
		for _, n := range r.members {
			n.crashesAfter = r.crashesAfter
		}
		r.sleep(r.upTo(maxBackoff))
	})},
	{"misconfigured release", membership, (*run).releaseMistake},
	{"impatient program", membership, losingQuorum(func(r *run) {
		r.patience = r.recoveryWait()*2/3 + r.upTo(r.recoveryWait()/3)
		r.deleteWithForce()
		if !r.Ephemeral {
			r.needsRecovery = true // on volumes, only an operator's recovery causes so long a wait
		}
	})},
}

// losingQuorum returns a fault that can stop any number of processes.
func losingQuorum(inject func(*run)) func(*run, *node) effect {
	return func(r *run, _ *node) effect {
		r.mayLoseQuorum = true
		inject(r)
		return affects(r.nodes()...)
	}
}

// lookUpHost is the name server. It may be called on any goroutine.
func (r *run) lookUpHost(_ context.Context, _, name string) (hosts []string, _ error) {
	if name == misspelledHost {
		return nil, errors.New("no such host")
	}
	if name != serviceHost {
		return []string{name}, nil
	}
	for i, host := range *cmp.Or(r.staleHosts.Load(), r.hosts.Load()) {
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
	r.hosts.Store(&hosts)
}

// startDeployment starts the first processes at about the same time, often with partial DNS
// answers.
func (r *run) startDeployment() {
	r.size = r.Members
	r.processes = len(r.members)
	r.healDNS()
	r.partialDNS.Store(r.rng.IntN(3) > 0)
	for _, n := range history.Shuffled(r.rng, r.members) {
		r.start(n)
		time.Sleep(r.upTo(history.Pick(r.rng, r.LinkDelay, r.ElectionTimeout)))
	}
	r.crash(history.Pick(r.rng, r.members...), afterPowerLoss)
	time.Sleep(r.upTo(r.TTL))
}

func (r *run) healDNS() {
	r.staleHosts.Store(nil)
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

// orchestrate starts and stops the processes that it may now, and reports whether work remains.
// Like Kubernetes, it waits for Ready, but not for a terminating process whose disk it does not
// need.
func (r *run) orchestrate() (unfinished bool) {
	r.forgetRepaired()
	mayRestart := !r.strategy.recreate || !slices.ContainsFunc(r.terminating, func(n *node) bool { return !n.process.exited.Load() })
	for _, n := range r.terminating {
		if n.process.exited.Load() && (mayRestart || !n.keepsVolume) {
			r.finishTermination(n)
		}
	}
	crashing := filter(r.members, func(n *node) bool { return n.crashesAfter > 0 })
	for _, n := range crashing {
		r.runCrashLoop(n)
	}
	restarting := len(filter(r.terminating, func(n *node) bool { return n.keepsVolume }))
	outdated := filter(r.members, func(n *node) bool { return n.outdated })
	surplus := func() int { return len(r.members) + restarting - r.processes }
	mayCreate := !time.Now().Before(r.createAfter) && (!r.strategy.recreate || len(outdated)+len(r.terminating) == 0)
	for mayCreate && surplus() < min(r.strategy.surge, len(outdated)) {
		r.deploy(r.newNode(false))
	}
	for _, n := range outdated {
		switch {
		case !r.mayTerminate(n):
		case n.running():
			r.terminate(n, r.strategy.volumes)
		case n.process == nil && (r.Ephemeral || n.isBad()):
			r.deletePod(n)
		}
	}
	if len(outdated) == 0 && surplus() > 0 && !time.Now().Before(r.scaleDownAfter) {
		running := filter(without(r.members, r.soleMember), (*node).running)
		for _, n := range history.Shuffled(r.rng, running)[:min(surplus(), len(running))] {
			r.terminate(n, false)
		}
	}
	if len(outdated) > 0 || len(r.terminating) > 0 || len(crashing) > 0 || surplus() != 0 {
		return true
	}
	r.strategy = strategy{}
	return false
}

// mayTerminate reports whether enough nodes are available without the outdated node n. If n itself
// is not available, a Deployment also counts the other outdated ones, so that a fix can replace a
// broken release.
//
// Two kinds of node do not hold up an undo. A StatefulSet replaces its broken pods. And as the docs
// say, the operator stops pods with another CA that may have replaced the cluster during an outage.
func (r *run) mayTerminate(n *node) bool {
	undoing := n.isBad() && !r.isBad()
	if undoing && (!r.Ephemeral || n.otherCA != nil && (r.mayLoseQuorum || !r.singleFault)) {
		return true
	}
	isReady := func(n *node) bool { return n.running() && n.process.Coordinator.Ready() == nil }
	broken := r.Ephemeral && !isReady(n)
	available := filter(without(r.members, n), func(other *node) bool { return isReady(other) || broken && other.outdated })
	return len(available) >= r.processes-r.strategy.unavailable
}

// runCrashLoop crashes or restarts n if that is due. The node keeps its disk, its address and its
// DNS record.
func (r *run) runCrashLoop(n *node) {
	switch {
	case n.running() && time.Since(n.process.startedAt) >= n.crashesAfter:
		r.logf("  %v panics, and restarts after %v", n, n.backoff)
		r.crash(n, afterKill)
		n.restartAt = time.Now().Add(n.backoff)
		n.backoff = min(max(2*n.backoff, minBackoff), maxBackoff)
	case n.process == nil && !time.Now().Before(n.restartAt):
		r.healMachine(n)
		r.start(n)
		r.startWorkers(n.process)
	}
}

// undoRelease replaces the nodes of a bad release, and keeps those that it has not replaced yet.
func (r *run) undoRelease() {
	if !r.isBad() {
		return
	}
	r.release = release{}
	r.beginRollout(r.pickStrategy())
	for _, n := range r.members {
		n.outdated = n.isBad()
	}
}

// deploy starts n at a new address, or at one that was in use before.
func (r *run) deploy(n *node) {
	n.address = fmt.Sprint("pod", r.starts, portSuffix)
	if len(r.freed) > 0 && r.rng.IntN(2) == 0 {
		n.address = r.freed[len(r.freed)-1]
		r.freed = without(r.freed, n.address)
		r.network.Rejoin(n.address)
	}
	n.release = r.release
	r.logf("  start %v at %s", n, n.address)
	r.members = append(r.members, n)
	r.resetLinks(n)
	r.healMachine(n)
	r.updateDNS()
	r.start(n)
	r.startWorkers(n.process)
}

// terminate calls Shutdown on n in the background. In a slow drain, n instead works until it is
// killed.
func (r *run) terminate(n *node, keepVolume bool) {
	r.logf("  terminate %v", n)
	n.outdated = false
	n.keepsVolume = keepVolume
	r.members = without(r.members, n)
	r.terminating = append(r.terminating, n)
	p := n.process
	if r.strategy.slowDrain {
		time.AfterFunc(gracePeriod, func() { p.exited.Store(true) })
		if r.rng.IntN(2) == 0 { // otherwise the program would call Shutdown after its work
			go p.runAfterSignal()
		}
		return
	}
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

// runAfterSignal calls Run as if the signal had arrived, with work that lasts until p is killed.
func (p *process) runAfterSignal() {
	signaled, cancel := context.WithCancel(context.Background())
	cancel()
	_ = p.Coordinator.Run(signaled, func(_ context.Context, c *coordinator.Coordinator) error {
		<-c.Done()
		return nil
	})
}

// finishTermination restarts or deletes n, whose process has exited.
func (r *run) finishTermination(n *node) {
	r.terminating = without(r.terminating, n)
	if n.process.ShutdownDeadline.Load() != nil {
		n.process.closeFailed = n.process.Close() != nil
	}
	r.crash(n, afterKill)
	if !n.keepsVolume && r.needsStore(n) {
		require.False(r.t, r.singleFault && !r.mayLoseQuorum, "%v has exited, although a quorum needs its store", n)
		r.logf("  a quorum may need the store of %v", n)
		n.keepsVolume = r.avoidsDeletion(n)
		// Give the cluster time to replace n. Otherwise:
		//  1. All members are stopping, so n exits before its successor votes.
		//  2. n restarts here. Its successor also counts as a process, so n is terminated as
		//     surplus.
		//  3. The catalog of n still marks all members as stopping, so n exits at once. Step 2
		//     repeats.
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

// deletePod deletes the stopped node n if its disk is ephemeral. Otherwise n restarts with its
// volume and the current release, as in a StatefulSet.
func (r *run) deletePod(n *node) {
	if r.Ephemeral {
		r.deleteNode(n)
		return
	}
	n.outdated = false
	r.members = without(r.members, n)
	r.freeAddress(n)
	r.deploy(n)
}

// deleteNode takes a stopped node and its disk away for good.
func (r *run) deleteNode(n *node) {
	r.logf("  delete %v", n)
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

// newestCatalog returns the newest catalog of the real cluster on any disk. A deleted disk counts
// only if its cluster is still the newest on the others, because generations begin anew after a
// loss of all disks.
func (r *run) newestCatalog() *catalog.Catalog {
	newest := &catalog.Catalog{}
	deleted := filter(r.allNodes, func(n *node) bool { return n.deleted })
	for _, n := range slices.Concat(r.members, r.terminating, deleted) {
		state, _ := protocoltest.ReadState(n.Dir) // a fault may have damaged it
		c := state.Catalog
		if c == nil && state.Retired != nil {
			c = state.Retired.Catalog
		}
		if c == nil || n.deleted && c.ID != newest.ID {
			continue
		}
		_, unrelated := r.otherClusters.Load(coordinator.ClusterID(c.ID))
		if !unrelated && cmp.Or(cmp.Compare(c.Generation, newest.Generation), cmp.Compare(c.Version, newest.Version)) > 0 {
			newest = c
		}
	}
	return newest
}

// isListed reports whether the newest catalog has n as a member.
func (r *run) isListed(n *node) bool {
	_, listed := r.newestCatalog().Member(catalog.NodeID(n.id))
	return listed
}

// needsStore reports whether a group of n may lack a majority of intact stores without that of n.
// Raft can be ahead of the catalog, so it assumes that each lost learner has been promoted, and
// each intact leaving voter removed.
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
	deadline := time.Now().Add(time.Duration(r.processes) * max(r.progressTimeout(), r.healingTimeout()))
	for r.orchestrate() {
		require.True(r.t, time.Now().Before(deadline), "the rollout does not finish")
		r.sleep(r.ElectionTimeout)
	}
}

// checkSize checks that the cluster comes to have its size, and that all other processes are its
// spares.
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
	r.beginRollout(r.pickStrategy())
	if r.soleMember != nil || r.strategy.unavailable == r.processes {
		r.mayLoseQuorum = true
	}
	return affects(slices.Clone(r.members)...)
}

// releaseMistake rolls out a misspelled seed or another CA. The rollout must stop by itself.
func (r *run) releaseMistake(n *node) effect {
	if r.TLS && r.rng.IntN(2) == 0 {
		r.otherCA = r.newAuthority()
	} else {
		r.misspelledSeed = true
	}
	r.logf("  misspelled seed: %t, other CA: %t", r.misspelledSeed, r.otherCA != nil)
	before := r.rollOut(n).affected
	r.sleep(gracePeriod + r.upTo(gracePeriod))
	return effect{affected: slices.Concat(before, r.members), checkReaction: func() {
		for _, n := range filter(r.members, (*node).isMisconfigured) {
			require.Error(r.t, n.process.Coordinator.Ready(), "%v is misconfigured", n)
			r.reached.add("misconfigured processes checked", 1)
		}
	}}
}

func (r *run) pickStrategy() strategy {
	restartAll := strategy{unavailable: r.processes, volumes: true}
	switch {
	case r.Ephemeral:
		return history.Pick(r.rng, strategy{surge: 1}, strategy{unavailable: 1}, strategy{surge: 1, unavailable: 1}, strategy{surge: r.processes})
	case r.soleMember != nil:
		return restartAll // it cannot hand over
	default:
		return history.Pick(r.rng, strategy{surge: 1}, strategy{unavailable: 1, volumes: true}, restartAll)
	}
}

func (r *run) beginRollout(s strategy) {
	r.logf("  roll out with %+v", s)
	r.strategy = s
	r.members = history.Shuffled(r.rng, r.members)
	for _, n := range r.members {
		n.outdated = true
	}
}

// deleteWithForce deletes some or all pods without a grace period. On ephemeral storage, it often
// returns just before the others retire, so that the next fault interrupts the recovery.
func (r *run) deleteWithForce() {
	victims := history.Shuffled(r.rng, r.members)[r.rng.IntN(len(r.members)):]
	r.crashTogether(filter(victims, func(n *node) bool { return n.process != nil }), afterKill)
	for _, n := range victims {
		r.deletePod(n)
	}
	if r.Ephemeral {
		r.sleep(history.Pick(r.rng, 0, catalog.RetireAfter))
	}
}

// evictTwo terminates two processes together. Their successors start within the grace period.
// A third process may crash and restart meanwhile.
func (r *run) evictTwo(*node) effect {
	running := history.Shuffled(r.rng, filter(r.members, (*node).running))
	if len(running) < minSize || r.soleMember != nil {
		return skipped
	}
	r.terminate(running[0], !r.Ephemeral)
	r.terminate(running[1], !r.Ephemeral)
	if !r.Ephemeral {
		r.mayLoseQuorum = true // they do not wait for successors
	}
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
	size := validSize(minSize+r.rng.IntN(3), r.Replicas)
	r.logf("  to %d members", size)
	r.size = size
	r.processes = max(r.processes, size)
	r.change(func(ctx context.Context, c *coordinator.Coordinator) error {
		if r.stopResizing.Load() {
			return nil
		}
		return admin.Resize(ctx, c, size)
	})
	return affects()
}

// loseMajority deletes most or all voters of the group that stores the catalog. On persistent
// storage, it has the cluster recovered. One process survives, perhaps only a spare. It must keep
// the new ones from starting a cluster, which would not wait for the leases.
func (r *run) loseMajority(*node) effect {
	if len(r.members) == 1 || r.avoidsLoss() {
		return skipped
	}
	group := r.checkPlacement().Groups[catalog.StorageGroup-1]
	voters := history.Shuffled(r.rng, votersAmong(group, r.members))
	lost := voters[:len(voters)/2+1]
	if len(voters) < len(r.members) && r.rng.IntN(2) == 0 {
		lost = voters
	}
	r.cutPower(lost)
	for _, n := range lost {
		r.deleteNode(n)
	}
	if r.Ephemeral {
		r.mayLoseQuorum = true
		return affects(r.nodes()...)
	}
	return r.scheduleRecovery()
}
