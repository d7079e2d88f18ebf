package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// This file decides what a round says about a process that a rollout is waiting for. If the cluster
// works, the process must also meet the conditions in ready.go. If the cluster is down, it cannot,
// and yet the rollout must go on, because it may carry the fix. A timer cannot tell those apart:
//
//  1. A release misspells the seed, or has the wrong CA. Its first process finds no quorum.
//  2. The timer ends, and the rollout stops a member, which has no successor.
//  3. After the second member, the cluster that the process could not find is really down.
//
// So a process is ready without a quorum only on evidence that the others have none either.

// The numbers of election timeouts for which the rounds must agree that a cluster is down.
const (
	// absentElections applies if a group lacks a majority. It outlasts a bootstrap and the prompt
	// restart of a member.
	absentElections = 5
	// stalledElections applies if a majority answers and does not commit. It must outlast any
	// election. Otherwise a rollout kills the leader, its successor takes the election for an
	// outage, and the rollout kills a second voter before the first has been replaced.
	stalledElections = 30
)

// A RolloutCheck is the result of Round.CheckRollout.
type RolloutCheck struct {
	// SeedsErr says what is wrong with the seeds of the process. Unless it is nil, a quorum does
	// not suffice for the process to be ready.
	SeedsErr error
	// DownAfter is positive if the cluster is down, for a reason outside the process. The process
	// is ready once all its rounds have found that for this long.
	DownAfter time.Duration
}

// CheckRollout judges the node that has made r. previous is its address before it restarted as a
// member, or "". unavailable reports whether an error in r.Errors shows that no voter works there.
func (r Round) CheckRollout(previous string, unavailable func(error) bool) RolloutCheck {
	self := r.Answers[0]
	check := RolloutCheck{SeedsErr: r.checkSeeds(previous)}

	// A process that has reached itself at its seeds has a valid certificate, and can be found.
	reached := count(r.Lookup.Addresses, r.leadsToAsker)
	// A StatefulSet with the policy OrderedReady creates its second pod only when the first is
	// ready, so the seeds cannot lead to any other yet. A process with a catalog would find a
	// running cluster through that, and one with an empty volume is taken to be part of a first
	// deployment.
	firstDeployment := !self.Report.Ephemeral && len(r.Lookup.Unresolved) == 0
	isFirst := reached == len(r.Lookup.Addresses) && (self.Remembered() != nil || firstDeployment)
	if reached == 0 || check.SeedsErr != nil && !isFirst {
		return check
	}

	// A timeout or a rejected handshake may be the fault of this process, and hide a voter.
	silent := r.Silent()
	unexplained := count(r.listed().Addresses, func(address string) bool {
		return slices.Contains(silent, address) && !unavailable(r.Errors[address])
	})
	clusters := r.clusters()
	voters := min(self.Config.Size, cmp.Or(self.Config.Replicas, MaxReplicas))
	if len(clusters) == 0 && unexplained >= Quorum(voters) {
		return check
	}
	elections := absentElections
	for _, c := range clusters {
		after, down := r.isDown(c, unexplained)
		if !down {
			return check
		}
		elections = max(elections, after)
	}
	check.DownAfter = time.Duration(elections) * self.Report.ElectionTimeout
	return check
}

// leadsToAsker reports whether the node that has made r has answered at address.
func (r Round) leadsToAsker(address string) bool {
	return r.any(func(a Answer) bool { return a.At == address && a.Node == r.Answers[0].Node })
}

// unlistedAdvice ends the errors for seeds that are wrong, or that list only the processes that are
// ready.
const unlistedAdvice = "if this lasts for more than a minute, check that " + listingAdvice + "; " +
	"DNS must list processes that are not ready (in Kubernetes, set publishNotReadyAddresses: true; " +
	"in Swarm, use /livez as the health check)"

// checkSeeds returns an error unless the seeds of the asker lead to itself and to the others.
//
// That matters even with a quorum. A member that restarts with its store finds its peers through
// the catalog, so a misspelled seed would show only when all addresses change at once. And seeds
// that omit a process until it is ready are unsafe:
//
//  1. The machines of two members are cut off. Their pods count as unready, and leave the seeds.
//  2. The third member and two new pods make complete rounds, and recover the cluster.
//  3. The first two still have a quorum, so both clusters grant the same keys.
func (r Round) checkSeeds(previous string) error {
	self := r.Answers[0]
	addresses := sortedSet(r.Lookup.Addresses)
	if err := r.checkUnresolved(); err != nil {
		return err
	}
	if len(addresses) == 0 && len(r.Lookup.Unresolved) > 0 {
		return nil // the name server is down, which must not keep a restarted process out of service
	}

	// The previous address counts, so that a rolling restart need not wait for a DNS cache.
	own := count(addresses, func(address string) bool { return r.leadsToAsker(address) || address == previous })
	hasFailed := func(address string) bool { return r.Errors[address] != nil }
	if own == 0 && slices.ContainsFunc(addresses, hasFailed) {
		// That address may be the asker's own. Or a peer is down, and the seeds omit the asker.
		return fmt.Errorf("the seeds do not lead to this process: check the host and port of Listen, "+
			"and behind NAT set Advertise to the published address; %s", unlistedAdvice)
	}
	if own == 0 {
		return fmt.Errorf("the seeds do not lead to this process: %s", unlistedAdvice)
	}
	// One other process is enough to find a cluster. To show that there is none, it takes as many
	// as a bootstrap needs. Otherwise the seeds may select only the processes of the new release.
	needed := self.Config.Size - 1
	if len(r.clusters()) > 0 || !self.Report.Ephemeral {
		needed = min(needed, 1)
	}
	if others := len(addresses) - own; others < needed {
		return fmt.Errorf("the seeds lead to %d of %d processes: start the others, "+
			"or check Size and that %s; Seeds must also list the processes of the previous release", 1+others, self.Config.Size, listingAdvice)
	}
	return nil
}

// checkUnresolved returns an error if the asker cannot resolve a seed, and it may be misspelled.
func (r Round) checkUnresolved() error {
	self := r.Answers[0]
	// If each member has a seed of its own, the name of one that is gone may not resolve. So allow
	// one unresolved seed for each missing member, as long as the total does not exceed Size.
	resolved := len(r.Lookup.Addresses)
	allowed := min(len(r.Missing()), self.Config.Size-resolved)
	if resolved > 0 && len(r.Lookup.Unresolved) <= allowed {
		return nil
	}
	for _, seed := range sortedSet(r.Lookup.Unresolved) {
		// If another process is ready and cannot resolve it either, this release is not the
		// cause.
		shared := r.any(func(a Answer) bool {
			return a.Node != self.Node && a.Ready && slices.Contains(a.Lookup.Unresolved, seed)
		})
		if !shared {
			return fmt.Errorf("cannot resolve the seed %s: check its spelling; %s", seed, unlistedAdvice)
		}
	}
	return nil
}

// isDown reports whether r shows that some group of c cannot commit, and for how many election
// timeouts that must last. unexplained is the number of silent addresses that may hide a voter.
func (r Round) isDown(c *Catalog, unexplained int) (elections int, down bool) {
	reports := Reports{}
	var connected []StoreID
	for _, a := range r.Answers {
		if !a.in(c) || a.Report.Failed {
			continue
		}
		reports[a.Node] = a.Report
		connected = append(connected, a.Report.Connected...)
		// The settings of a process that is ready are known to work. If it has lost a voter too,
		// as when a machine dies, the asker is not the cause.
		if a.Ready {
			unexplained = 0
		}
	}
	answers := func(voter Replica) bool { return reports[voter.ID.Node()].Store == voter.Store }
	answersOthers := func(voter Replica) bool { return !answers(voter) && slices.Contains(connected, voter.Store) }
	stalled := false
	for i, g := range c.Groups {
		voters := g.voters()
		answering := count(voters, answers)
		hidden := min(count(voters, answersOthers)+unexplained, len(voters)-answering)
		// A leader outweighs the count, because Raft's membership can be ahead of the catalog.
		hasLeader := reports.leader(groupID(i), g).ID != 0
		if answering+hidden < Quorum(len(voters)) && !hasLeader {
			return absentElections, true
		}
		stalled = stalled || hidden == 0 && !c.canCommit(groupID(i), reports)
	}
	return stalledElections, stalled
}
