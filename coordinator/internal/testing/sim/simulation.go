package sim

import (
	"container/heap"
	"crypto/sha256"
	"fmt"
	"hash"
	"hash/fnv"
	"math/rand/v2"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// simulation is one run of a cluster. It is not safe for concurrent use.
type simulation struct {
	seed    int64
	cfg     config
	plan    plan
	skipped []int // omitted plan items

	now   time.Duration // simulated time, without drift
	queue eventQueue
	order int

	nodes     []*node // members, then clients
	groups    []*group
	holders   *holderChecker
	cycles    map[string]bool // deadlocks that have had a victim
	healFuncs []func()        // each ends an active fault
	healed    bool            // no further faults or rounds start
	healedAt  time.Duration

	count    counts
	commands int       // commands applied, summed over replicas
	logged   int       // commands applied, counted once per group
	history  hash.Hash // hash of commits and effects with their times
	failure  *failure  // first failure
	print    func(string)
	// driftPercent is the maximum clock drift. The guarantees assume at most 5.
	driftPercent int
}

// newSimulation returns the simulation for a seed, omitting the given plan items.
func newSimulation(seed int64, cfg config, without []int) *simulation {
	sim := &simulation{
		seed: seed, cfg: cfg, plan: randomPlan(seed, cfg).without(without), skipped: without,
		holders: newHolderChecker(), cycles: map[string]bool{}, count: counts{}, history: fnv.New128a(), driftPercent: 5,
	}
	sim.holders.sim = sim
	for i := range cfg.groups {
		sim.groups = append(sim.groups, newGroup(sim, statemachine.GroupID(i+1)))
	}
	for i := range cfg.nodes() {
		sim.nodes = append(sim.nodes, newNode(sim, statemachine.NodeID(i+1)))
	}
	return sim
}

func (sim *simulation) members() []*node { return sim.nodes[:sim.cfg.members] }

// run executes the fault phase and the liveness check, and returns the first
// failure.
func (sim *simulation) run() (found *failure) {
	defer func() {
		if cause := recover(); cause != nil {
			sim.fail("panic", "%v", cause)
			found = sim.failure
		}
	}()
	sim.begin()
	for sim.now < sim.cfg.faultPhase && sim.failure == nil {
		sim.step()
	}
	sim.heal()
	sim.checkLiveness()
	return sim.failure
}

// begin starts the nodes and schedules the injections.
func (sim *simulation) begin() {
	for _, n := range sim.nodes {
		n.start()
	}
	for _, g := range sim.groups {
		g.elect()
		g.supervise()
	}
	for _, p := range sim.plan {
		if p.injection == nil {
			continue
		}
		sim.after(p.injection.at, func() {
			if !sim.healed {
				sim.trace("inject %v", p)
				p.injection.fault.inject(sim, p.injection)
			}
		})
	}
}

// fail records the first failure, which stops the simulation after this step.
func (sim *simulation) fail(kind, format string, args ...any) {
	if sim.failure == nil {
		sim.failure = &failure{seed: sim.seed, without: sim.skipped, kind: kind, at: sim.now, text: fmt.Sprintf(format, args...)}
		sim.trace("FAILED: %v", sim.failure)
	}
}

func (sim *simulation) trace(format string, args ...any) {
	if sim.print != nil {
		sim.print(fmt.Sprintf("%12v  %s", sim.now, fmt.Sprintf(format, args...)))
	}
}

// record adds a line to the history hash.
func (sim *simulation) record(format string, args ...any) {
	fmt.Fprintf(sim.history, "%d ", sim.now)
	fmt.Fprintf(sim.history, format, args...)
}

// after schedules a callback in simulated time.
func (sim *simulation) after(d time.Duration, do func()) {
	sim.order++
	heap.Push(&sim.queue, event{sim.now + max(0, d), sim.order, do})
}

// step runs the next event.
func (sim *simulation) step() {
	next := heap.Pop(&sim.queue).(event)
	sim.now = next.at
	next.do()
	sim.holders.check()
}

// until runs the simulation until cond is true, polling it every 10 ms of
// simulated time. It returns false on a timeout or failure.
func (sim *simulation) until(limit time.Duration, cond func() bool) bool {
	end, nextPoll := sim.now+limit, sim.now
	for {
		if sim.failure != nil {
			return false
		}
		if sim.now >= nextPoll {
			if cond() {
				return true
			}
			nextPoll = sim.now + 10*time.Millisecond
		}
		if len(sim.queue) == 0 || sim.queue[0].at > end {
			return cond()
		}
		sim.step()
	}
}

// heal ends all faults and restarts stopped nodes.
func (sim *simulation) heal() {
	sim.healed, sim.healedAt = true, sim.now
	sim.trace("healed")
	for _, end := range sim.healFuncs {
		end()
	}
	sim.healFuncs = nil
	for _, n := range sim.nodes {
		if !n.running {
			n.start()
		}
	}
	for _, g := range sim.groups {
		g.elect()
	}
}

// callersOf returns the plan item numbers of a node's callers.
func (sim *simulation) callersOf(n *node) []int {
	var numbers []int
	for _, p := range sim.plan {
		if p.injection == nil && sim.nodes[p.node] == n {
			numbers = append(numbers, p.number)
		}
	}
	return numbers
}

// failure describes a failed check.
type failure struct {
	seed    int64
	without []int  // plan items that were omitted
	kind    string // name of the guarantee or check
	at      time.Duration
	text    string
}

func (f *failure) Error() string {
	return fmt.Sprintf("seed %d: %s check failed at %v: %s", f.seed, f.kind, f.at, f.text)
}

// String summarizes the simulation's state for a failure message.
func (sim *simulation) String() string {
	text := sim.cfg.String()
	for _, g := range sim.groups {
		leader := "none"
		if g.leader != nil {
			leader = fmt.Sprint("node ", g.leader.id)
		}
		text += fmt.Sprintf("\ngroup %d: %d entries, leader %s, %+v", g.id, len(g.log), leader, g.oracle.machine.Stats())
	}
	for _, n := range sim.nodes {
		text += "\n" + n.String()
		for _, r := range n.replicas {
			text += fmt.Sprintf("\n  group %d: applied=%d stalled=%d", r.g.id, r.machine.Meta().Applied, r.stalled)
		}
		for _, d := range n.drivers {
			text += fmt.Sprintf("\n  group %d: session=%d requests=%d timer=%v mailbox=%d", d.g.id, d.session.ID(), d.session.Len(), d.hasTimer(), len(d.mailbox))
		}
		for _, c := range n.callers {
			if !c.busy() {
				continue
			}
			text += fmt.Sprintf("\n  caller %d: %d of %d granted, releasing=%v:", c.number, c.granted, len(c.requests), c.releasing)
			for _, ca := range c.calls {
				text += fmt.Sprintf(" call %d of group %d in phase %d", ca.ref, ca.driver.g.id, ca.phase)
			}
		}
	}
	return text
}

// event is a callback scheduled at a simulated time.
type event struct {
	at    time.Duration
	order int
	do    func()
}

// eventQueue is a min-heap ordered by time, and then by order of scheduling.
type eventQueue []event

func (q eventQueue) Len() int      { return len(q) }
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }

func (q eventQueue) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].order < q[j].order
}

func (q *eventQueue) Push(x any) { *q = append(*q, x.(event)) }

func (q *eventQueue) Pop() any {
	last := len(*q) - 1
	e := (*q)[last]
	(*q)[last] = event{} // release the closure
	*q = (*q)[:last]
	return e
}

// stream is one component's random source, independent of all other streams.
type stream struct{ *rand.Rand }

// newStream derives a stream from a seed and a name. Changing a name, or the
// order of the draws from a stream, changes the run of every seed.
func newStream(seed int64, name ...any) stream {
	return stream{rand.New(rand.NewChaCha8(sha256.Sum256(fmt.Appendln(nil, append(name, seed)...))))}
}

func (s stream) chance(percent int) bool { return s.IntN(100) < percent }

// between returns a random duration in [lo, hi].
func (s stream) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(s.Int64N(int64(hi-lo)+1))
}

// span is a range of durations.
type span struct{ lo, hi time.Duration }

func (s stream) within(d span) time.Duration { return s.between(d.lo, d.hi) }
