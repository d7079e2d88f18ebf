package sim

import (
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// fault is a kind of failure that the simulator can inject.
type fault struct {
	name   string
	weight int // relative frequency
	inject func(sim *simulation, inj *injection)
}

// allFaults lists the faults. Each increments the counter with its name when it
// has an effect. Changing the order or the weights changes the plan of every
// seed.
var allFaults = []fault{
	{"pause", 3, pause},
	{"suspension", 2, suspend},
	{"inbound partition", 2, partitionInbound},
	{"outbound partition", 2, partitionOutbound},
	{"full partition", 2, partitionBoth},
	{"lost proposals", 4, loseProposals},
	{"delayed proposals", 4, delayProposals},
	{"duplicated proposals", 3, duplicateProposals},
	{"reordered proposals", 3, reorderProposals},
	{"lost responses", 4, loseResponses},
	{"election", 4, forceElection},
	{"election storm", 2, electionStorm},
	{"no leader", 2, leaderless},
	{"stalled leader", 3, stallLeader},
	{"slow apply", 3, slowApply},
	{"stalled replica", 3, stallReplica},
	{"slow driver", 3, slowDriver},
	{"snapshot install", 4, installSnapshot},
	{"crash", 3, crash},
	{"replica reopened", 2, reopenReplica},
	{"shutdown", 2, shutDown},
	{"clock drift", 3, driftClock},
	{"wall clock jump", 3, jumpWallClock},
	{"reroute", 4, reroute},
	{"revoke", 6, revoke},
}

// during calls begin now, and end after the given duration or when the simulation
// heals, whichever is first.
func (sim *simulation) during(duration time.Duration, begin, end func()) {
	begin()
	ended := false
	once := func() {
		if !ended {
			ended = true
			end()
		}
	}
	sim.after(duration, once)
	sim.healFuncs = append(sim.healFuncs, once)
}

// counts holds coverage counters by name.
type counts map[string]int

// pause freezes a node, as SIGSTOP does. Its clock keeps running, and incoming
// messages are buffered until it resumes.
func pause(sim *simulation, inj *injection) {
	n := sim.nodes[inj.node]
	if !n.running {
		return
	}
	sim.count["pause"]++
	sim.during(inj.duration, func() { n.paused++ }, func() {
		n.paused--
		n.resume()
		n.reconnect()
	})
}

// suspend simulates a system suspend. The node's clock keeps running, but its
// timers stop and incoming messages are dropped.
func suspend(sim *simulation, inj *injection) {
	n := sim.nodes[inj.node]
	if !n.running {
		return
	}
	sim.count["suspension"]++
	sim.during(inj.duration, func() {
		if n.suspended == 0 {
			n.suspendedAt = sim.now
		}
		n.suspended++
	}, func() {
		if n.suspended == 1 {
			n.suspendedFor = n.totalSuspended()
		}
		n.suspended--
		n.resume()
		n.reconnect()
	})
}

// partitionInbound drops all messages to a node.
func partitionInbound(sim *simulation, inj *injection) {
	n := sim.nodes[inj.node]
	sim.during(inj.duration, func() { n.blockedIn++ }, func() { n.blockedIn--; n.reconnect() })
}

// partitionOutbound drops all messages from a node.
func partitionOutbound(sim *simulation, inj *injection) {
	n := sim.nodes[inj.node]
	sim.during(inj.duration, func() { n.blockedOut++ }, func() { n.blockedOut--; n.reconnect() })
}

// partitionBoth isolates a node.
func partitionBoth(sim *simulation, inj *injection) {
	partitionInbound(sim, inj)
	partitionOutbound(sim, inj)
}

// loseProposals drops half of a node's proposals.
func loseProposals(sim *simulation, inj *injection) {
	f := &sim.nodes[inj.node].faults
	sim.during(4*inj.duration, func() { f.losing++ }, func() { f.losing-- })
}

// delayProposals delays some of a node's proposals by up to the longest TTL.
func delayProposals(sim *simulation, inj *injection) {
	f := &sim.nodes[inj.node].faults
	sim.during(4*inj.duration, func() { f.delaying++ }, func() { f.delaying-- })
}

// duplicateProposals delivers half of a node's proposals twice.
func duplicateProposals(sim *simulation, inj *injection) {
	f := &sim.nodes[inj.node].faults
	sim.during(4*inj.duration, func() { f.duplicating++ }, func() { f.duplicating-- })
}

// reorderProposals lets a node's proposals overtake each other.
func reorderProposals(sim *simulation, inj *injection) {
	f := &sim.nodes[inj.node].faults
	sim.during(4*inj.duration, func() { f.reordering++ }, func() { f.reordering-- })
}

// loseResponses reports half of a node's proposals as failed, whether or not they
// commit.
func loseResponses(sim *simulation, inj *injection) {
	f := &sim.nodes[inj.node].faults
	sim.during(4*inj.duration, func() { f.losingResponses++ }, func() { f.losingResponses-- })
}

// forceElection elects a random leader immediately.
func forceElection(sim *simulation, inj *injection) {
	g := sim.groups[inj.group]
	before := g.leader
	g.elect()
	if g.leader != nil && g.leader != before {
		sim.count["election"]++
	}
}

// electionStorm holds repeated elections at intervals shorter than any TTL.
func electionStorm(sim *simulation, inj *injection) {
	g := sim.groups[inj.group]
	var again func()
	done := false
	sim.during(4*inj.duration, func() {
		again = func() {
			if !done {
				sim.count["election storm"]++
				g.elect()
				sim.after(g.random.between(200*time.Millisecond, 2*time.Second), again)
			}
		}
		again()
	}, func() { done = true })
}

// leaderless prevents a group from electing a leader.
func leaderless(sim *simulation, inj *injection) {
	g := sim.groups[inj.group]
	if g.leader != nil {
		sim.count["no leader"]++
	}
	sim.during(inj.duration, func() { g.electionBlocks++; g.leader = nil }, func() { g.electionBlocks-- })
}

// stallLeader pauses the leader while another is elected. After resuming, the old
// leader learns of the election late, and its proposals can still commit.
func stallLeader(sim *simulation, inj *injection) {
	g := sim.groups[inj.group]
	n := g.leader
	if n == nil || !n.running {
		return
	}
	sim.count["stalled leader"]++
	r, restarts := n.replica(g), n.restarts
	r.leader.delayed++
	sim.during(inj.duration, func() { n.paused++; g.elect() }, func() {
		n.paused--
		n.resume()
		n.reconnect()
		sim.after(ttlShort, func() {
			if n.restarts == restarts {
				r.leader.delayed--
			}
		})
	})
}

// slowApply delays a node's replicas in applying entries.
func slowApply(sim *simulation, inj *injection) {
	f := &sim.nodes[inj.node].faults
	sim.during(4*inj.duration, func() { f.slowApply++ }, func() { f.slowApply-- })
}

// stallReplica stops one replica from applying entries, as a hung disk would. The
// node's proposals still commit.
func stallReplica(sim *simulation, inj *injection) {
	r := inj.replica(sim)
	sim.during(inj.duration, func() { r.stalled++ }, func() { r.stalled--; r.catchUp() })
}

// slowDriver delays a node's session drivers while the rest of the node runs
// normally.
func slowDriver(sim *simulation, inj *injection) {
	f := &sim.nodes[inj.node].faults
	sim.during(4*inj.duration, func() { f.slowDriver++ }, func() { f.slowDriver-- })
}

// reroute makes a process switch members several times without a reason.
func reroute(sim *simulation, inj *injection) {
	n := sim.nodes[inj.node]
	for i := range time.Duration(5) {
		n.timer(i*inj.duration/5, func() {
			sim.count["reroute"]++
			n.drivers[inj.group].reroute()
		})
	}
}

// revoke makes a member revoke several requests, each a holder, a delay or one of the first
// waiters of a random key. It is counted when the group marks a request.
func revoke(sim *simulation, inj *injection) {
	n, g, r := inj.replica(sim).n, sim.groups[inj.group], newStream(sim.seed, "injection", inj.number)
	for i := range time.Duration(5) {
		n.timer(i*inj.duration, func() {
			key := g.keys[r.IntN(len(g.keys))]
			summary, _ := g.oracle.machine.KeySummary(key, 2)
			var targets []token.Token
			for _, h := range summary.Holders {
				targets = append(targets, h.Token)
			}
			for _, w := range summary.Queue {
				targets = append(targets, w.Token)
			}
			if len(targets) > 0 && !sim.healed {
				c := statemachine.Revoke{Key: key, Token: targets[r.IntN(len(targets))], EndDelay: i%2 == 1}
				g.propose(n, controlBatch(c), func() {})
			}
		})
	}
}

// replica returns the replica that inj affects. An injection for a client affects
// a member instead.
func (inj *injection) replica(sim *simulation) *replica {
	return sim.nodes[inj.node%sim.cfg.members].replicas[inj.group]
}

// installSnapshot stalls a replica and then catches it up with a snapshot, so
// that its sessions miss events. It is counted only if there were requests.
func installSnapshot(sim *simulation, inj *injection) {
	r := inj.replica(sim)
	sim.during(inj.duration, func() { r.stalled++ }, func() {
		r.stalled--
		if had := r.machine.Stats().Keys > 0; r.install() && had {
			sim.count["snapshot install"]++
		}
		r.catchUp()
	})
}

// crash kills a node, which later restarts from its snapshot and replays the
// log. It is counted only if entries must be applied again.
func crash(sim *simulation, inj *injection) {
	n := sim.nodes[inj.node]
	if !n.running {
		return
	}
	for _, r := range n.replicas {
		if r.aheadOfSnapshot() {
			sim.count["crash"]++
		}
	}
	n.stop(inj.duration)
}

// reopenReplica reloads a replica from its snapshot without restarting the
// node. It is counted only if entries must be applied again.
func reopenReplica(sim *simulation, inj *injection) {
	r := inj.replica(sim)
	if !r.n.running || r.n.frozen() {
		return
	}
	if r.aheadOfSnapshot() {
		sim.count["replica reopened"]++
	}
	r.replace(r.load())
}

// shutDown closes a node's sessions and stops it shortly afterwards, whether or
// not CloseSession has committed. Sometimes an acquire races with the close.
func shutDown(sim *simulation, inj *injection) {
	n := sim.nodes[inj.node]
	if !n.running || n.frozen() || n.closing {
		return
	}
	sim.count["shutdown"]++
	random := newStream(sim.seed, "injection", inj.number)
	n.closing = true
	for _, c := range n.callers {
		c.close()
	}
	for _, d := range n.drivers {
		d.input(func(s *session.Session, now clock.Instant) { s.Close(now) })
		if random.chance(50) {
			late := newCaller(n, inj.number)
			newCall(late, d, session.Request{Claims: d.g.claims(late.random, 1, false), Wait: true, TTL: ttlShort}).close()
		}
	}
	n.timer(random.between(0, 2*time.Second), func() { n.stop(inj.duration) })
}

// driftClock changes a node's clock rate within the allowed drift, favoring the
// extremes.
func driftClock(sim *simulation, inj *injection) {
	n, r := sim.nodes[inj.node], newStream(sim.seed, "injection", inj.number)
	maxDrift := float64(sim.driftPercent) / 100
	drift := maxDrift * (2*r.Float64() - 1)
	switch r.IntN(3) {
	case 0:
		drift = -maxDrift
	case 1:
		drift = maxDrift
	}
	sim.count["clock drift"]++
	n.clock.setRate(sim.now, 1+drift)
}

// jumpWallClock moves a node's wall clock by up to a year in either direction. It
// is counted when a batch carries the wrong time.
func jumpWallClock(sim *simulation, inj *injection) {
	const year = 365 * 24 * time.Hour
	sim.nodes[inj.node].clock.wall = int64(newStream(sim.seed, "injection", inj.number).between(-year, year))
}

// activeFaults counts a node's active injections of each fault that affects
// individual messages.
type activeFaults struct {
	n      *node
	random stream

	losing, delaying, duplicating, reordering int
	losingResponses                           int
	slowApply, slowDriver                     int

	sent    int         // number of proposals sent
	arrived map[int]int // latest proposal delivered, by group
}

// delivery is one copy of a proposal in transit.
type delivery struct {
	delay     time.Duration
	onArrival func()
}

// deliveries returns zero, one or two copies of a proposal with random delays.
func (f *activeFaults) deliveries(g *group) []delivery {
	sim := f.n.sim
	f.sent++
	serial := f.sent
	copies, delay := 1, func() time.Duration { return f.random.within(sim.cfg.latency) }
	switch {
	case f.losing > 0 && f.random.chance(50):
		sim.count["lost proposals"]++
		return nil
	case f.duplicating > 0 && f.random.chance(50):
		sim.count["duplicated proposals"]++
		copies = 2
	}
	if f.delaying > 0 && f.random.chance(30) {
		sim.count["delayed proposals"]++
		delay = func() time.Duration { return f.random.between(0, ttlLong) }
	} else if f.reordering > 0 && f.random.chance(50) {
		delay = func() time.Duration {
			return f.random.within(sim.cfg.latency) + f.random.between(0, 400*time.Millisecond)
		}
	}
	all := make([]delivery, copies)
	for c := range all {
		all[c] = delivery{delay(), func() {
			at := int(g.id)
			if serial < f.arrived[at] && f.reordering > 0 {
				sim.count["reordered proposals"]++
			}
			f.arrived[at] = max(f.arrived[at], serial)
		}}
	}
	return all
}

// maybeLoseResponse may report an attempt as failed regardless of its outcome.
func (f *activeFaults) maybeLoseResponse(s *driver, sent session.Send) {
	if f.losingResponses > 0 && f.random.chance(50) {
		f.n.sim.count["lost responses"]++
		f.n.timer(f.random.between(0, 500*time.Millisecond), func() { s.attemptFailed(sent) })
	}
}

// applyDelay returns the time until a replica applies its next entries.
func (f *activeFaults) applyDelay() time.Duration {
	if f.slowApply > 0 && f.random.chance(50) {
		f.n.sim.count["slow apply"]++
		return f.random.between(0, 2*time.Second)
	}
	return f.random.between(0, 10*time.Millisecond)
}

// driverDelay returns the time until a driver reads its mailbox.
func (f *activeFaults) driverDelay() time.Duration {
	if f.slowDriver > 0 && f.random.chance(30) {
		f.n.sim.count["slow driver"]++
		return f.random.between(0, 2*time.Second)
	}
	return f.random.between(0, 2*time.Millisecond)
}
