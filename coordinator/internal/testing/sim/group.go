package sim

import (
	"fmt"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// group models a Raft group as a committed log and an optional leader.
type group struct {
	sim       *simulation
	id        statemachine.GroupID
	bootstrap statemachine.Bootstrap
	keys      []string
	random    stream

	log    []statemachine.Batch // index 1 is log[0]
	leader *node                // nil if there is no leader
	term   int
	// electionBlocks counts the active faults that prevent an election.
	electionBlocks int
	// unreachableAt is when the leader became unreachable, or zero.
	unreachableAt time.Duration
	oracle        *oracle
}

func newGroup(sim *simulation, id statemachine.GroupID) *group {
	g := &group{
		sim: sim, id: id, bootstrap: statemachine.Bootstrap{Group: id, MaxEntryKeys: sim.cfg.entryKeys},
		random: newStream(sim.seed, "group", id),
	}
	for i := range sim.cfg.keys {
		g.keys = append(g.keys, keyName(id, i))
	}
	g.oracle = newOracle(g)
	return g
}

func (g *group) lastIndex() statemachine.Index { return statemachine.Index(len(g.log)) }

// elect picks a random reachable node as leader, if a majority is reachable.
func (g *group) elect() {
	g.leader = nil
	var candidates []*node
	for _, n := range g.sim.members() {
		if n.reachable() {
			candidates = append(candidates, n)
		}
	}
	if len(candidates) <= len(g.sim.members())/2 || g.electionBlocks > 0 {
		return // supervise retries
	}
	g.sim.count["elections"]++
	g.setLeader(candidates[g.random.IntN(len(candidates))])
}

// setLeader starts a new term and notifies the replicas.
func (g *group) setLeader(leader *node) {
	g.term++
	g.leader, g.unreachableAt = leader, 0
	g.sim.trace("group %d: node %d becomes leader", g.id, leader.id)
	for _, n := range g.sim.members() {
		n.replica(g).notifyLeader()
	}
}

// supervise periodically starts an election if the group has no leader or the
// leader has been unreachable for an election timeout.
func (g *group) supervise() {
	switch {
	case g.leader == nil:
		g.elect()
	case g.leader.reachable():
		g.unreachableAt = 0
	case g.unreachableAt == 0:
		g.unreachableAt = g.sim.now
	case g.sim.now-g.unreachableAt > electionTimeout:
		g.elect()
	}
	g.sim.after(g.random.between(100*time.Millisecond, 500*time.Millisecond), g.supervise)
}

// propose sends data to the log. Proposals are forwarded to the current leader,
// so a proposal from a former leader can still commit. onError is called if there
// is no reachable leader.
func (g *group) propose(n *node, data []byte, onError func()) {
	deliveries := n.faults.deliveries(g)
	for _, d := range deliveries {
		g.sim.after(d.delay, func() {
			switch {
			case n.blockedOut > 0 && n.running:
				g.sim.count[n.partitionName()]++
			case g.leader == nil || !g.leader.reachable():
				onError()
			default:
				d.onArrival()
				g.commit(data)
			}
		})
	}
}

// controlBatch encodes commands that belong to no session.
func controlBatch(commands ...statemachine.Command) []byte {
	data, err := statemachine.AppendBatch(nil, statemachine.Batch{Commands: commands})
	if err != nil {
		panic(err)
	}
	return data
}

// commit appends an entry to the log. Replicas apply it asynchronously.
func (g *group) commit(data []byte) {
	batch, err := statemachine.DecodeBatch(data)
	if err != nil {
		g.sim.fail("encoding", "%v", err)
		return
	}
	g.log = append(g.log, batch)
	g.sim.record("group %d: batch %d of session %d with %d commands\n", g.id, batch.Number, batch.Session, len(batch.Commands))
	g.oracle.committed(batch)
	for _, n := range g.sim.members() {
		n.replica(g).catchUp()
	}
}

func keyName(id statemachine.GroupID, i int) string { return fmt.Sprintf("g%d/k%04d", id, i) }
