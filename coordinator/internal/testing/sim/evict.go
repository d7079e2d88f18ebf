package sim

import (
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// evict evicts the name of a client for the duration of the injection. The members keep passing on
// its proposals, like members that have an older catalog. It is counted when a group marks a session.
func evict(sim *simulation, inj *injection) {
	if sim.cfg.clients == 0 {
		return
	}
	name := sim.nodes[sim.cfg.members+inj.node%sim.cfg.clients].name()
	via := inj.replica(sim).n
	sim.during(inj.duration, func() { sim.setEvicted(via, []string{name}) }, func() { sim.setEvicted(via, nil) })
}

// setEvicted replaces the list of evicted names. Like the leaders of a cluster, it proposes the list
// until every group has it. The proposals meet the faults of via, and so can arrive late or twice.
func (sim *simulation) setEvicted(via *node, names []string) {
	sim.evictionVersion++
	c := statemachine.SetEvicted{Version: sim.evictionVersion, Names: names}
	for _, g := range sim.groups {
		var reconcile func()
		reconcile = func() {
			version, delaysLeft := g.oracle.machine.EvictionProgress()
			if c.Version == sim.evictionVersion && (version < c.Version || delaysLeft) {
				g.propose(via, controlBatch(c), func() {})
				sim.after(electionTimeout/10, reconcile)
			}
		}
		reconcile()
	}
}

// onEvicted models a process that learns of its eviction: it abandons its requests, whose holders
// may still be working, and continues as a new owner.
func (d *driver) onEvicted() {
	d.n.timer(0, func() { d.n.stop(0) })
}

// checkSetEvicted verifies that c, the only command of its entry, affects only its own names, and
// nothing at all if it is outdated.
func (o *oracle) checkSetEvicted(c statemachine.SetEvicted, events []statemachine.Event) {
	if c.Version < o.evicted.Version {
		o.g.sim.count["outdated evictions"]++
		if len(events) > 0 {
			o.fail("evict", "%+v had an effect after version %d", c, o.evicted.Version)
		}
		return
	}
	o.evicted = c
	for _, e := range events {
		switch e := e.(type) {
		case statemachine.Evicted:
			o.g.sim.count["evict"]++
			o.evictedSessions[e.Session] = true
			if !o.hasEvictedName(e.Session) {
				o.fail("evict", "%+v evicted session %d", c, e.Session)
			}
		case statemachine.TimerStopped:
			o.g.sim.count["delays ended by eviction"]++
			o.delayEnded[e.Token] = true
			if !o.hasEvictedName(e.Lease.Session) {
				o.fail("evict", "%+v ended the delay of %v", c, e.Lease)
			}
		}
	}
}

// hasEvictedName reports whether a session belongs to a client whose name is evicted at present.
func (o *oracle) hasEvictedName(id statemachine.SessionID) bool {
	return slices.Contains(o.evicted.Names, o.names[id])
}

// checkNotEvicted verifies that a session may be opened or renewed.
func (o *oracle) checkNotEvicted(id statemachine.SessionID) {
	if o.evictedSessions[id] || o.hasEvictedName(id) {
		o.fail("evict", "session %d was opened or renewed after its eviction", id)
	}
}
