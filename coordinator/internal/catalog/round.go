package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// A Round is the result of asking every process that can be found what it knows. The asker starts
// with the addresses of its seeds, and continues with those that the answers name; see package
// seeds. Every decision that is made without a quorum follows from rounds: to join a cluster, to
// retire a store (recovery.go), and to bootstrap a cluster (bootstrap.go).
//
// An address is listed if the asker, or any process that has answered, finds it in its seeds. A
// round is complete if every lookup has succeeded, and every listed address has answered.
type Round struct {
	// Lookup is the asker's own.
	Lookup Lookup
	// Answers has one element for each address that has answered, so a process can appear more than
	// once. If the asker is a node, its own answer is among them.
	Answers []Answer
	// Errors holds the error of each address that has not answered, and of each of
	// Lookup.Unresolved.
	Errors map[string]error
	// Began precedes the lookup, and Ended follows the last answer.
	Began, Ended time.Time
}

// A Lookup is the result of resolving the seeds of one process.
type Lookup struct {
	Addresses  []string `cbor:"1,keyasint,omitzero"`
	Unresolved []string `cbor:"2,keyasint,omitzero"` // the seeds for which the name server has given no answer
}

// An Answer is a process's description of itself in a Round.
type Answer struct {
	Node NodeID `cbor:"1,keyasint,omitzero"`
	// Incarnation and BootID identify the start of the store; see datadir.Start.
	Incarnation uint64   `cbor:"2,keyasint,omitzero"`
	BootID      [16]byte `cbor:"3,keyasint,omitzero"`

	Report Report    `cbor:"4,keyasint,omitzero"`
	Config Bootstrap `cbor:"5,keyasint,omitzero"`
	Lookup Lookup    `cbor:"6,keyasint,omitzero"`

	// At most one of these three fields is set. If none is, the process has never heard of a
	// cluster.
	Catalog *Catalog    `cbor:"7,keyasint,omitzero"`
	Retired *Retirement `cbor:"8,keyasint,omitzero"`
	Rejoin  bool        `cbor:"9,keyasint,omitzero"` // the process has had a catalog, and cannot read it

	// Counter is the highest token counter of the stores that the process has retired.
	Counter uint64 `cbor:"10,keyasint,omitzero"`
	// Promised is set if the question has asked for a Promise, and the process has given it.
	Promised bool `cbor:"11,keyasint,omitzero"`
	// Ready is set once the process has let its rollout go on; see rollout.go.
	Ready bool `cbor:"13,keyasint,omitzero"`

	// At is set by the asker, to the address that it has dialed. It is empty in an answer that
	// needed no dial.
	At string `cbor:"12,keyasint,omitzero"`
}

// Remembered returns the catalog that the process has, or has retired from, or nil.
func (a Answer) Remembered() *Catalog {
	if a.Retired != nil {
		return a.Retired.Catalog
	}
	return a.Catalog
}

// in reports whether the process is a member or a spare of the cluster of c.
func (a Answer) in(c *Catalog) bool { return a.Catalog != nil && a.Catalog.ID == c.ID }

// mustRetire reports whether the process has to retire before it can take part in a bootstrap.
func (a Answer) mustRetire() bool { return a.Catalog != nil || a.Rejoin }

// label names the process for people.
func (a Answer) label() string { return a.Report.member(a.Node).Label() }

// any reports whether some answer matches.
func (r Round) any(match func(Answer) bool) bool { return slices.ContainsFunc(r.Answers, match) }

// Processes returns one answer of each node, sorted by ID.
func (r Round) Processes() []Answer {
	sorted := slices.SortedStableFunc(slices.Values(r.Answers), func(a, b Answer) int { return cmp.Compare(a.Node, b.Node) })
	return slices.CompactFunc(sorted, func(a, b Answer) bool { return a.Node == b.Node })
}

// listed merges the lookups of all processes.
func (r Round) listed() Lookup {
	addresses := slices.Clone(r.Lookup.Addresses)
	unresolved := slices.Clone(r.Lookup.Unresolved)
	for _, a := range r.Answers {
		addresses = append(addresses, a.Lookup.Addresses...)
		unresolved = append(unresolved, a.Lookup.Unresolved...)
	}
	return Lookup{Addresses: sortedSet(addresses), Unresolved: sortedSet(unresolved)}
}

// Silent returns the listed addresses that have not answered, and the seeds that some process could
// not resolve. It is empty if the round is complete.
//
// A refused connection is no answer. A firewall can refuse it for a member that runs, and a member
// that keeps crashing still has its data. An address that is only in a catalog need not answer,
// because that of a deleted process never will.
func (r Round) Silent() []string {
	listed := r.listed()
	answered := func(address string) bool { return r.any(func(a Answer) bool { return a.At == address }) }
	unanswered := slices.DeleteFunc(listed.Addresses, answered)
	return sortedSet(append(unanswered, listed.Unresolved...))
}

// The parts of describeSilent's result that Status.omitHealthyAddresses looks for, also in the
// warnings of other releases.
const (
	noAnswerFrom = "no answer from "
	lastKnownAs  = " (last known as "
	moreSuffix   = " more"
)

// describeSilent describes a result of Silent that is not empty. It gives addresses, which an Order
// needs, and adds the name of any missing member that had the address. A new process may have taken
// it since.
func (r Round) describeSilent(silent []string) string {
	const maxNamed = 8
	unresolved := r.listed().Unresolved
	missing := r.Missing()
	var names []string
	for _, address := range silent[:min(len(silent), maxNamed)] {
		m, known := find(missing, func(m Member) bool { return m.Address == address })
		switch {
		case slices.Contains(unresolved, address):
			address += " (a process cannot resolve this seed: check Seeds and DNS)"
		case known:
			address += lastKnownAs + m.Label() + ")"
		}
		names = append(names, address)
	}
	if len(silent) > maxNamed {
		names = append(names, fmt.Sprint("and ", len(silent)-maxNamed, moreSuffix))
	}
	return noAnswerFrom + strings.Join(names, ", ")
}

// listingAdvice ends the errors for seeds that may omit a process.
const listingAdvice = "Seeds lists every process, and no load balancer (in Swarm, use tasks.NAME)"

// checkSize returns an error unless enough processes have answered for a new cluster. It uses the
// highest configured size, so that one process with a Size of 1 cannot decide for the others.
// Processes that advertise the same address count as one, because their peers can dial only one.
func (r Round) checkSize() error {
	size := 0
	for _, a := range r.Answers {
		size = max(size, a.Config.Size)
	}
	var staying []NodeID
	var advertised []string
	for _, a := range r.Processes() {
		if !a.Report.Stopping {
			staying = append(staying, a.Node)
			advertised = append(advertised, a.Report.Address)
		}
	}
	if len(staying) < size {
		return obstacle{
			kind:    WarnTooFewProcesses,
			problem: fmt.Sprintf("the seeds lead to %d of the %d processes that a new cluster needs", len(staying), size),
			remedy:  "start the others and wait until DNS lists them, or check Size and that " + listingAdvice,
			subject: fmt.Sprint(staying), // in a rollout, a different process is missing each time
		}
	}
	if distinct := sortedSet(advertised); len(distinct) < size {
		return obstacle{
			kind:    WarnTooFewProcesses,
			problem: fmt.Sprintf("the %d processes advertise only %s", len(staying), strings.Join(distinct, ", ")),
			remedy:  "set Advertise in each to the address at which the others reach it",
		}
	}
	return nil
}

// clusters returns the newest catalog of each cluster that a process remembers. Each supersedes
// those after it.
func (r Round) clusters() (clusters []*Catalog) {
	for _, a := range r.Answers {
		if c := a.Remembered(); c != nil {
			clusters = append(clusters, c)
		}
	}
	slices.SortStableFunc(clusters, func(a, b *Catalog) int { return cmp.Or(precedence(a, b), cmp.Compare(b.Version, a.Version)) })
	return slices.CompactFunc(clusters, func(a, b *Catalog) bool { return a.ID == b.ID })
}

// whole returns those of r.clusters that lack no group, and that no operator has ordered to retire.
func (r Round) whole() []*Catalog {
	order := r.order()
	return slices.DeleteFunc(r.clusters(), func(c *Catalog) bool { return len(r.lostGroups(c)) > 0 || order.covers(c) })
}

// present reports whether a store of the cluster of c has answered. A failed store counts, because
// a restart brings its data back. So does one that has yet to learn that a bootstrap has chosen it.
func (r Round) present(c *Catalog, store StoreID) bool {
	return r.any(func(a Answer) bool { return a.Report.Store == store && (a.Catalog == nil || a.in(c)) })
}

// lostGroups returns the groups of c whose logs conflict, and those that have no leader and may be
// unable to elect one with the stores that are present.
func (r Round) lostGroups(c *Catalog) (groups []int) {
	for i, g := range c.Groups {
		group := groupID(i)
		hasLeader := r.any(func(a Answer) bool { return a.in(c) && a.Report.Replicas[group].Term > 0 })
		canElect := g.canElect(func(replica Replica) bool { return r.present(c, replica.Store) })
		if r.hasConflict(c, group) || !hasLeader && !canElect {
			groups = append(groups, int(group))
		}
	}
	return groups
}

func (r Round) hasConflict(c *Catalog, group statemachine.GroupID) bool {
	return r.any(func(a Answer) bool { return a.in(c) && len(a.Report.Replicas[group].Conflicts) > 0 })
}

// canElect reports whether the present replicas are a majority of every membership that the group
// may have in Raft. That can be ahead of the catalog:
//
//  1. A, B and C vote. D replaces C, which is down, so the leader removes C from Raft.
//  2. B is lost before D is promoted, and C returns.
//  3. By the catalog, A and C are a majority. In Raft, A is one of two voters, and waits for B for
//     good.
//
// Likewise, a learner that is lost may have been promoted. So the worst case counts: every absent
// replica votes, and of the present ones only those that are neither joining nor leaving.
func (g Group) canElect(present func(Replica) bool) bool {
	absent := len(g.Replicas) - count(g.Replicas, present)
	voting := count(g.Replicas, func(r Replica) bool { return r.Stable() && present(r) })
	return absent == 0 || voting > absent
}

// Missing returns the members of the remembered clusters whose stores have not answered. It omits
// those whose processes have retired them.
func (r Round) Missing() (missing []Member) {
	for _, c := range r.clusters() {
		for _, m := range c.Members {
			retired := r.any(func(a Answer) bool { return a.Node == m.ID && a.Retired != nil })
			if !retired && !r.present(c, m.Store) {
				missing = append(missing, m)
			}
		}
	}
	return missing
}

// sortedSet returns the distinct elements of s in ascending order.
func sortedSet[T cmp.Ordered](s []T) []T { return slices.Compact(slices.Sorted(slices.Values(s))) }
