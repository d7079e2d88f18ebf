package catalog

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// This file bootstraps a cluster from processes that know only their seeds. Each process without a
// catalog repeats these steps:
//
//  1. It asks at every address of its seeds, and at every address that an answer names. If an answer has a
//     catalog, the process stores that, and so becomes a spare.
//  2. If all addresses answer, and it has the lowest ID, it asks them again, this time for a Promise.
//  3. With all promises, it stores the result of Bootstrap.ProposeAmong. The members start from that
//     catalog, and Plan replaces any that never does.

// PromiseElections is the number of election timeouts for which a Promise lasts at least.
const PromiseElections = 5

// A Promise says that a process helps only one proposer to bootstrap a cluster. It is kept in memory. The zero
// value is no promise.
//
// Every participant promises, whether or not it becomes a member. Otherwise:
//
//  1. The name server tells A of B, C and X. It tells D of E, F and X. It tells X of nobody.
//  2. A chooses A, B and C as the members. D chooses D, E and F.
//  3. Both clusters grant the same keys, although X has talked to both.
type Promise struct {
	Proposer NodeID
	Address  string    // of the proposer
	Until    time.Time // the proposer must have decided by then
}

// Grant replaces p with requested, unless p is for another proposer. It reports whether it did.
func (p *Promise) Grant(requested Promise) bool {
	if p.Proposer != 0 && p.Proposer != requested.Proposer {
		return false
	}
	*p = requested
	return true
}

// Expire ends p if its time had passed when the process began to ask its proposer for a catalog, at the time
// asked. Time alone must not end it, because a proposer tells only the members that it has succeeded.
func (p *Promise) Expire(asked time.Time) {
	if asked.After(p.Until) {
		*p = Promise{}
	}
}

// ProposeAmong returns version 1 of the catalog of a new cluster, whose members it chooses from the
// participants. The error says why proposer, which is one of them, cannot bootstrap it yet.
func (b Bootstrap) ProposeAmong(participants Reports, proposer NodeID, now time.Time) (*Catalog, error) {
	c := &Catalog{Settings: b.Settings, Created: now.UnixMicro(), Groups: make([]Group, b.Groups)}
	c.MachineVersion = participants[proposer].MachineVersion
	nodes := slices.Sorted(maps.Keys(participants))
	for _, node := range nodes {
		r := participants[node]
		if r.Bootstrap == nil {
			return nil, fmt.Errorf("%s has been part of a cluster: start that cluster's members, or see `palisadectl help recover`", r.member(node).Label())
		}
		if diff := b.Diff(*r.Bootstrap); diff != "" {
			return nil, fmt.Errorf("%s has another bootstrap config: %s", r.member(node).Label(), diff)
		}
		c.MachineVersion = min(c.MachineVersion, r.MachineVersion)
	}
	c.grow(participants)
	if len(c.Members) < b.Size {
		return nil, fmt.Errorf("the seeds lead to %d of the %d processes that a new cluster needs: start the others, or check Seeds and Size", len(c.Members), b.Size)
	}
	if first := nodes[0]; first != proposer {
		return nil, fmt.Errorf("waiting for %s to bootstrap the cluster", participants[first].member(first).Label())
	}
	c.finishProposal(participants)
	return c.next(), nil
}
