package sim

import (
	"fmt"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// node is one process: a member with a replica of every group, or a client.
type node struct {
	sim    *simulation
	id     statemachine.NodeID
	random stream
	clock  nodeClock
	faults activeFaults

	incarnation  int // number of starts
	restarts     int // invalidates timers from earlier incarnations
	running      bool
	closing      bool
	paused       int           // active pause faults
	suspended    int           // active suspend faults
	suspendedFor time.Duration // total duration of completed suspends
	suspendedAt  time.Duration
	deferred     []func() // callbacks deferred by a pause
	blockedIn    int      // active inbound partitions
	blockedOut   int      // active outbound partitions

	replicas []*replica // nil on a client
	drivers  []*driver
	callers  []*caller
	refs     session.Ref
}

func newNode(sim *simulation, id statemachine.NodeID) *node {
	n := &node{sim: sim, id: id, random: newStream(sim.seed, "node", id)}
	n.clock = nodeClock{base: clock.Instant(n.random.between(time.Second, time.Hour)), rate: 1}
	n.faults = activeFaults{n: n, random: newStream(sim.seed, "faults", id), arrived: map[int]int{}}
	if !n.member() {
		return n
	}
	for _, g := range sim.groups {
		n.replicas = append(n.replicas, &replica{n: n, g: g, random: newStream(sim.seed, "replica", id, g.id)})
	}
	return n
}

func (n *node) member() bool              { return int(n.id) <= n.sim.cfg.members }
func (n *node) driver(g *group) *driver   { return n.drivers[g.id-1] }
func (n *node) replica(g *group) *replica { return n.replicas[g.id-1] }

// name returns the name of a client. Every second client has the same.
func (n *node) name() string { return fmt.Sprint("client", n.id%2) }

// now reads the node's monotonic clock.
func (n *node) now() clock.Instant { return n.clock.at(n.sim.now) }

// wall reads the node's wall clock.
func (n *node) wall() int64 { return int64(n.sim.now) + n.clock.wall }

// frozen reports whether the node is paused or suspended.
func (n *node) frozen() bool { return n.paused > 0 || n.suspended > 0 }

// reachable reports whether the node can send and receive messages.
func (n *node) reachable() bool {
	return n.running && !n.frozen() && n.blockedIn == 0 && n.blockedOut == 0
}

// partitionName returns the counter name of the node's current partition.
func (n *node) partitionName() string {
	switch {
	case n.blockedIn == 0:
		return "outbound partition"
	case n.blockedOut == 0:
		return "inbound partition"
	}
	return "full partition"
}

// timer schedules a callback that is dropped if the node stops first. A pause
// defers the callback until the node resumes, and a suspend extends the delay.
func (n *node) timer(d time.Duration, do func()) {
	restarts, suspendedFor := n.restarts, n.totalSuspended()
	var due func()
	due = func() {
		switch late := n.totalSuspended() - suspendedFor; {
		case restarts != n.restarts || !n.running:
		case late > 0:
			suspendedFor += late
			n.sim.after(late, due)
		case n.paused > 0:
			n.deferred = append(n.deferred, do)
		default:
			do()
		}
	}
	n.sim.after(d, due)
}

// receive schedules an incoming message. If the node is then suspended or
// partitioned, missed is called instead of do.
func (n *node) receive(d time.Duration, do, missed func()) {
	restarts := n.restarts
	n.sim.after(d, func() {
		switch {
		case restarts != n.restarts || !n.running:
		case n.blockedIn > 0:
			n.sim.count[n.partitionName()]++
			missed()
		case n.suspended > 0:
			missed()
		case n.paused > 0:
			n.deferred = append(n.deferred, do)
		default:
			do()
		}
	})
}

// at schedules a callback for a time on the node's own clock.
func (n *node) at(instant clock.Instant, do func()) {
	n.timer(n.clock.simDuration(instant.Sub(n.now())), func() {
		if n.now() < instant {
			n.at(instant, do) // the clock slowed down in the meantime
			return
		}
		do()
	})
}

// totalSuspended returns the time spent suspended, including a current suspend.
func (n *node) totalSuspended() time.Duration {
	if n.suspended > 0 {
		return n.suspendedFor + n.sim.now - n.suspendedAt
	}
	return n.suspendedFor
}

// start starts a new incarnation from the state on disk.
func (n *node) start() {
	n.incarnation++
	n.restarts++
	n.running, n.closing = true, false
	n.deferred, n.callers, n.drivers = nil, nil, nil
	for _, g := range n.sim.groups {
		n.drivers = append(n.drivers, newDriver(n, g))
		if n.member() {
			n.replica(g).open()
		} else {
			n.driver(g).reroute()
		}
	}
	if !n.sim.healed {
		for _, number := range n.sim.callersOf(n) {
			c := newCaller(n, number)
			n.callers = append(n.callers, c)
			c.think()
		}
	}
}

// stop kills the node and restarts it after the given duration.
func (n *node) stop(duration time.Duration) {
	if !n.running {
		return
	}
	n.running, n.deferred = false, nil
	n.restarts++
	for _, c := range n.callers {
		c.close()
	}
	for _, r := range n.replicas {
		for _, a := range r.subscribers.Subscribers() {
			a.disconnect()
		}
	}
	restarts := n.restarts
	n.sim.after(duration, func() {
		if n.restarts == restarts && !n.running {
			n.start()
		}
	})
}

// resume runs the deferred callbacks in order.
func (n *node) resume() {
	for len(n.deferred) > 0 && !n.frozen() {
		do := n.deferred[0]
		n.deferred = n.deferred[1:]
		do()
	}
}

// reconnect delivers the leader changes and entries that the node missed.
func (n *node) reconnect() {
	if !n.running || n.frozen() || n.blockedIn > 0 {
		return
	}
	for _, r := range n.replicas {
		r.notifyLeader()
		r.catchUp()
	}
}

func (n *node) String() string {
	return fmt.Sprintf("node %d.%d running=%v closing=%v paused=%d suspended=%d blockedIn=%d blockedOut=%d",
		n.id, n.incarnation, n.running, n.closing, n.paused, n.suspended, n.blockedIn, n.blockedOut)
}

// nodeClock is a monotonic clock with an adjustable rate, plus a wall clock
// offset. It keeps running while the node is paused or suspended.
type nodeClock struct {
	base  clock.Instant // reading at since
	since time.Duration // simulated time of the last rate change
	rate  float64       // 1 means no drift
	wall  int64         // wall clock offset in nanoseconds
}

// at returns the clock's reading at a simulated time.
func (c *nodeClock) at(now time.Duration) clock.Instant {
	return c.base + clock.Instant(float64(now-c.since)*c.rate)
}

// setRate changes the rate from now on.
func (c *nodeClock) setRate(now time.Duration, rate float64) {
	c.base, c.since, c.rate = c.at(now), now, rate
}

// simDuration converts a duration on this clock to simulated time, rounding up.
func (c *nodeClock) simDuration(d time.Duration) time.Duration {
	return time.Duration(float64(d)/c.rate) + 1
}
