package sim

import (
	"fmt"
	"hash/crc32"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/member/expiry"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/fanout"
	"github.com/palisade-go/palisade/statemachine"
)

// replica holds a member's state machine and expiry proposer for one group.
type replica struct {
	n      *node
	g      *group
	random stream

	machine  *statemachine.Machine
	snapshot snapshot // the latest, which survives a crash
	applying bool     // an apply is scheduled
	stalled  int      // active faults that block applying
	proposer *expiry.Proposer
	leader   leaderState

	driver      *driver // the member's own
	subscribers *fanout.Table[*attachment]
}

// open starts the replica from its snapshot.
func (r *replica) open() {
	n := r.n
	r.applying, r.leader = false, leaderState{}
	r.machine = r.load()
	r.proposer = expiry.New(electionTimeout)
	r.proposer.Reset(n.now(), r.machine)
	r.driver, r.subscribers = n.driver(r.g), fanout.New[*attachment]()
	if n.random.chance(50) {
		r.driver.flush() // open the session before Installed
		r.driver.schedule()
	}
	r.sendState()
	r.catchUp()
	r.notifyLeader()
}

func (r *replica) load() *statemachine.Machine {
	if r.snapshot.data == nil {
		return statemachine.New(r.g.bootstrap)
	}
	m, err := statemachine.Load(r.g.bootstrap, r.snapshot.data)
	if err != nil {
		panic(fmt.Errorf("node %d, group %d: %w", r.n.id, r.g.id, err))
	}
	return m
}

// sendState passes the machine's current state to Session.Installed.
func (r *replica) sendState() {
	r.driver.installed(r.machine.SessionState(r.driver.owner))
	r.subscribers.Reset(r.machine)
}

// behind reports whether there are committed entries to apply.
func (r *replica) behind() bool { return r.machine.Meta().Applied < r.g.lastIndex() }

// catchUp schedules an apply if the replica is behind.
func (r *replica) catchUp() {
	if r.applying || !r.n.running || !r.behind() {
		return
	}
	r.applying = true
	machine := r.machine
	r.n.receive(r.n.faults.applyDelay(), func() {
		r.applying = false
		if r.stalled > 0 {
			r.n.sim.count["stalled replica"]++
			return // the fault calls catchUp when it ends
		}
		if machine != r.machine {
			r.catchUp() // the machine was replaced in the meantime
			return
		}
		for range 1 + r.random.IntN(8) {
			if r.behind() && r.n.sim.failure == nil {
				r.apply()
			}
		}
		r.maybePromote()
		r.catchUp()
	}, func() { r.applying = false })
}

// apply applies the next entry.
func (r *replica) apply() {
	n, sim := r.n, r.n.sim
	index := r.machine.Meta().Applied + 1
	now, batch := n.now(), r.g.log[index-1]
	events := r.machine.Apply(index, batch)
	r.g.oracle.checkReplica(r)
	if batch.Session == 0 || len(events) > 0 {
		sim.commands += len(batch.Commands)
	}
	if r.proposer.Observe(now, r.machine, events) {
		r.scheduleLeaderLoop(0)
	}
	if len(events) > 0 {
		r.driver.applied(index, events)
		r.subscribers.Publish(index, events)
	}
	if r.random.chance(5) {
		r.snapshot = snapshotOf(r.machine)
	}
}

// replace switches the replica to a reloaded machine.
func (r *replica) replace(m *statemachine.Machine) {
	r.machine = m
	r.g.oracle.checkReplica(r)
	r.proposer.Reset(r.n.now(), m)
	r.sendState()
	if r.leader.term != 0 {
		r.leader.hasReadIndex = false
		r.requestReadIndex()
	}
	r.catchUp()
}

// install installs a snapshot from the most advanced reachable replica. It
// returns false if none is ahead.
func (r *replica) install() bool {
	if !r.n.reachable() {
		return false
	}
	var from *replica
	for _, n := range r.n.sim.members() {
		if other := n.replica(r.g); n.reachable() && other != r && (from == nil || other.machine.Meta().Applied > from.machine.Meta().Applied) {
			from = other
		}
	}
	if from == nil || from.machine.Meta().Applied <= r.machine.Meta().Applied {
		return false
	}
	r.n.sim.trace("node %d, group %d: installing snapshot at index %d over index %d", r.n.id, r.g.id, from.machine.Meta().Applied, r.machine.Meta().Applied)
	r.snapshot = snapshotOf(from.machine)
	r.replace(r.load())
	return true
}

// leaderState is a replica's view of leadership, which may be out of date.
type leaderState struct {
	knownTerm    int // latest term observed
	term         int // term in which this replica is leader, or 0
	readIndex    statemachine.Index
	hasReadIndex bool
	timerID      int // invalidates earlier leader loop timers
	delayed      int // active faults that delay leader notifications
}

// notifyLeader reports the current leader to the replica after a random delay.
func (r *replica) notifyLeader() {
	g := r.g
	if g.leader == nil || !r.n.running {
		return
	}
	term, leader := g.term, g.leader
	delay := r.random.between(0, 100*time.Millisecond)
	if r.leader.delayed > 0 && !r.n.sim.healed {
		delay += r.random.between(0, 5*time.Second)
	}
	r.n.receive(delay, func() {
		l := &r.leader
		if term <= l.knownTerm {
			return
		}
		l.knownTerm = term
		r.driver.resend()
		for _, a := range r.subscribers.Subscribers() {
			a.send(a.d.resend)
		}
		l.term, l.hasReadIndex = 0, false
		r.proposer.Demote()
		if leader == r.n {
			l.term = term
			r.requestReadIndex()
		}
	}, func() {})
}

// requestReadIndex retries ReadIndex until it succeeds or the replica learns of a
// new term. It succeeds only on the current leader.
func (r *replica) requestReadIndex() {
	l, term := &r.leader, r.leader.term
	if term == r.g.term && r.g.leader == r.n && r.n.reachable() {
		l.readIndex, l.hasReadIndex = r.g.lastIndex(), true
		r.maybePromote()
		return
	}
	r.n.timer(electionTimeout/10, func() {
		if l.term == term && !l.hasReadIndex {
			r.requestReadIndex()
		}
	})
}

// maybePromote starts the leader loop once the read index has been applied.
func (r *replica) maybePromote() {
	l := &r.leader
	if l.term == 0 || !l.hasReadIndex || r.proposer.IsLeader() || r.machine.Meta().Applied < l.readIndex {
		return
	}
	r.n.sim.count["promotions"]++
	r.proposer.Promote(r.n.now())
	r.scheduleLeaderLoop(0)
}

// scheduleLeaderLoop schedules the next run of the expiry proposer, replacing any
// earlier schedule.
func (r *replica) scheduleLeaderLoop(in time.Duration) {
	l := &r.leader
	l.timerID++
	timerID, drv := l.timerID, r.driver
	r.n.timer(in, func() {
		if drv != r.driver || timerID != l.timerID || !r.proposer.IsLeader() {
			return
		}
		now := r.n.now()
		plan := r.proposer.Due(now, r.machine)
		if plan.Barrier {
			r.n.sim.count["repeated promotions"]++
			l.hasReadIndex = false
			r.requestReadIndex()
			return
		}
		for _, commands := range plan.Batches {
			r.n.sim.trace("node %d, group %d proposes %+v", r.n.id, r.g.id, commands)
			r.g.propose(r.n, controlBatch(commands...), func() {})
		}
		r.scheduleLeaderLoop(r.n.clock.simDuration(plan.Wake.Sub(now)))
	})
}

// snapshot is the encoded state of a replica at an index.
type snapshot struct {
	index statemachine.Index
	data  []byte
}

func snapshotOf(m *statemachine.Machine) snapshot {
	return snapshot{index: m.Meta().Applied, data: m.Snapshot()}
}

// aheadOfSnapshot reports whether a restart would make the replica apply entries again.
func (r *replica) aheadOfSnapshot() bool { return r.machine.Meta().Applied > r.snapshot.index }

// digestOf returns the checksum of m's snapshot, which is cheap enough to compare at every index.
func digestOf(m *statemachine.Machine) uint32 { return crc32.ChecksumIEEE(m.Snapshot()) }
