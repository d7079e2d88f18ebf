package catalog

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// cluster models the nodes and Raft groups around the production catalog and state
// machine. It checks the safety invariants whenever a catalog or a step commits.
type cluster struct {
	*Catalog // the last committed version

	t       testing.TB
	rng     *rand.Rand
	machine *statemachine.Machine
	disks   map[NodeID][]*disk // oldest first
	up      map[NodeID]*disk
	zoneOf  map[NodeID]string // for new disks
	hidden  []*disk           // processes that the planner knows of only through Report.Connected
	rafts   []*raftGroup
	elapsed time.Duration
	timers  Timers
	copies  int      // replicas assigned since the bootstrap
	trace   []string // committed steps
}

// disk is a store together with the process that uses it.
type disk struct {
	Report
	catalog *Catalog
	behind  bool // its learners never catch up
}

// raftGroup models Dragonboat's ordered config changes.
type raftGroup struct {
	Membership
	leader   ReplicaID // 0 without a quorum
	term     uint64
	caughtUp map[ReplicaID]bool
}

func address(node NodeID) string { return fmt.Sprintf("n%d:1", node) }

// newCluster bootstraps a cluster. zones holds the zone of each node, starting with node 1.
func newCluster(t testing.TB, seed uint64, members, groups, replicas int, zones ...string) *cluster {
	c := &cluster{
		t: t, rng: rand.New(rand.NewPCG(seed, 0)), disks: map[NodeID][]*disk{}, up: map[NodeID]*disk{},
		machine: statemachine.New(statemachine.Bootstrap{Group: StorageGroup}),
	}
	require.NoError(t, CheckMultiple(members, replicas))
	c.zoneOf = map[NodeID]string{}
	for i, zone := range zones {
		c.zoneOf[NodeID(i+1)] = zone
	}
	var round Round
	b := Bootstrap{Settings: Settings{Size: members, Replicas: replicas, MaxTTL: time.Minute}, Groups: groups}
	for i := range NodeID(members) {
		c.startEmpty(i + 1)
	}
	for node, report := range c.reports() {
		round.Answers = append(round.Answers, Answer{Node: node, Report: report, Config: b})
	}
	var err error
	c.Catalog, err = round.Propose(1)
	require.NoError(t, err)
	for _, g := range c.Groups {
		c.rafts = append(c.rafts, &raftGroup{Membership: Membership{Voters: g.Initial}, caughtUp: map[ReplicaID]bool{}})
	}
	c.sync()
	return c
}

// check is a cheaper require.Truef for inner loops.
func (c *cluster) check(ok bool, violation string) {
	if !ok {
		c.t.Fatalf("%s\nsteps: %q\n%s", violation, c.trace, c.status())
	}
}

// startEmpty starts a node with a new store. Node 2 gets "2a", then "2b", and so on.
func (c *cluster) startEmpty(node NodeID) *disk {
	dir := StoreID(fmt.Sprintf("%d%c", node, 'a'+len(c.disks[node])))
	d := &disk{Report: Report{Address: address(node), Store: dir, MachineVersion: 1, ElectionTimeout: time.Second, Zone: c.zoneOf[node]}}
	c.up[node], c.disks[node] = d, append(c.disks[node], d)
	return d
}

func (c *cluster) disk(node NodeID, dir StoreID) *disk {
	d, _ := find(c.disks[node], func(d *disk) bool { return d.Store == dir })
	return d
}

// deliver makes a node store a catalog, and thus start and delete replicas.
func (c *cluster) deliver(node NodeID, next *Catalog) {
	if d := c.up[node]; d != nil && next.Version >= d.Version {
		d.catalog, d.Cluster, d.Version, d.WasAdmitted = next, next.ID, next.Version, d.WasAdmitted || next.Admits(node, d.Store)
		if d.WasAdmitted && !next.Admits(node, d.Store) { // the process continues with an empty store
			empty := c.startEmpty(node)
			empty.Name = d.Name
			empty.Stopping = d.Stopping
			empty.Uptime = d.Uptime
			empty.Ephemeral = d.Ephemeral
			empty.MachineVersion = d.MachineVersion
			c.deliver(node, next)
		}
	}
}

func (c *cluster) running(group int, id ReplicaID) bool {
	d := c.up[id.Node()]
	if d == nil || d.catalog == nil {
		return false
	}
	r, _ := d.catalog.Groups[group].In(d.Store)
	return r.ID == id
}

// elect replaces a group's leader if necessary, and reports whether it has one.
func (c *cluster) elect(group int) bool {
	g := c.rafts[group]
	voters := slices.DeleteFunc(slices.Clone(g.Voters), func(id ReplicaID) bool { return !c.running(group, id) })
	if 2*len(voters) <= len(g.Voters) {
		g.leader = 0
	} else if !slices.Contains(voters, g.leader) {
		g.leader, g.term = pick(c.rng, voters), g.term+1
	}
	return g.leader != 0
}

func (c *cluster) replicate(group int) {
	if g := c.rafts[group]; c.elect(group) {
		for _, id := range g.Learners {
			g.caughtUp[id] = g.caughtUp[id] || c.running(group, id) && !c.up[id.Node()].behind
		}
	}
}

// sync brings all running nodes and replicas up to date.
func (c *cluster) sync() {
	for node := range c.up {
		c.deliver(node, c.Catalog)
	}
	for i := range c.rafts {
		c.replicate(i)
	}
}

func (c *cluster) reports() Reports {
	reports := Reports{}
	var connected []StoreID
	for _, d := range slices.Concat(slices.Collect(maps.Values(c.up)), c.hidden) {
		connected = append(connected, d.Store)
	}
	for node, d := range c.up {
		report := d.Report
		report.Replicas = map[statemachine.GroupID]ReplicaReport{}
		report.Connected = connected
		reports[node] = report
		if d.catalog == nil {
			continue
		}
		for i, g := range c.rafts {
			if r, ok := d.catalog.Groups[i].In(d.Store); ok && r.ID == g.leader {
				report.Replicas[groupID(i)] = ReplicaReport{ID: r.ID, Term: g.term, Membership: g.Membership}
			} else if ok {
				report.Replicas[groupID(i)] = ReplicaReport{ID: r.ID, CaughtUp: g.caughtUp[r.ID]}
			}
		}
	}
	return reports
}

// commit submits next, which was derived from base, and reports whether it took effect.
func (c *cluster) commit(base, next *Catalog) bool {
	if next == base || !c.elect(0) {
		return false
	}
	index := c.machine.Meta().Applied + 1
	set := statemachine.SetCatalog{Version: next.Version, Data: strconv.Itoa(int(index))}
	if c.machine.Apply(index, statemachine.Batch{Commands: []statemachine.Command{set}}); c.machine.Catalog() != set {
		return false
	}
	c.check(base == c.Catalog, "a catalog replaced a version that it was not derived from")
	c.Catalog = next
	c.check(c.Check() == nil, "malformed catalog")
	fixed := base.Settings
	fixed.Size = c.Size
	c.check(c.ID == base.ID && c.Settings == fixed, "the bootstrap config changed")
	c.check(c.MachineVersion >= base.MachineVersion, "the machine version decreased")
	for node, disks := range c.disks {
		for _, d := range disks {
			c.check(d.MachineVersion >= c.MachineVersion || !c.Admits(node, d.Store), "an admitted node lacks the machine version")
		}
	}
	target := c.targetReplicas()
	for i, g := range c.Groups {
		c.checkTransition(base.Groups[i], g, c.rafts[i])
	}
	c.check(target >= min(3, len(base.Groups[0].wanted())), "too few members remain")
	return true
}

func (c *cluster) checkTransition(before, after Group, raft *raftGroup) {
	c.check(slices.Equal(before.Initial, after.Initial), "the initial voters changed")
	for _, old := range before.Replicas {
		if r, ok := after.replica(old.ID); ok {
			c.check(r.Store == old.Store, "a replica ID moved to another directory")
			c.check((r.Voter || !old.Voter) && (r.Leaving || !old.Leaving), "Voter or Leaving was cleared")
			if old.Stable() && r.Leaving {
				learner, _ := after.replacement(r.ID)
				c.check(raft.caughtUp[learner.ID] || count(after.Replicas, Replica.Stable) >= c.targetReplicas(), "a voter is leaving before its replacement caught up")
			}
		} else {
			c.check(slices.Contains(raft.Removed, old.ID), "a replica was dropped before Raft barred it")
		}
	}
	for _, r := range after.Replicas {
		c.check(c.Admits(r.ID.Node(), r.Store), "a replica's directory is not admitted")
		c.check(!r.Stable() || slices.Contains(raft.Voters, r.ID), "a stable replica does not vote")
		if !slices.ContainsFunc(before.Replicas, func(old Replica) bool { return old.ID == r.ID && old.Store == r.Store }) {
			c.check(r.ID.Version() == c.Version, "a replica ID may have been used before")
			c.copies++
		}
	}
}

func (c *cluster) targetReplicas() int {
	if n := len(c.candidates()); n >= 3 {
		return min(n, cmp.Or(c.Replicas, MaxReplicas))
	}
	return 1
}

// prepare computes a leader's next step. The result submits it, perhaps much later, and
// reports whether it took effect.
func (c *cluster) prepare(group int, cached *Catalog, leader ReplicaID, m Membership, reports Reports) func() bool {
	step := cached.Groups[group].Next(groupID(group), leader, m, reports)
	return func() bool {
		g, id := c.rafts[group], step.Replica
		if step.Action == "" || !c.elect(group) || g.Index != m.Index {
			return false
		}
		r, listed := c.Groups[group].replica(id)
		c.trace = append(c.trace, fmt.Sprintf("group %d: %s %s", group+1, step.Action, r.Store))
		c.check(listed && !slices.Contains(g.Removed, id), "a step names a removed replica")
		switch step.Action {
		case StepDown:
			g.leader, g.term = pick(c.rng, without(g.Voters, id)), g.term+1
			return true
		case AddLearner:
			g.Learners = with(g.Learners, id)
		case Promote: // Dragonboat accepts any ID
			c.check(g.caughtUp[id] && slices.Contains(g.Learners, id), "promoted a replica that is not a caught-up learner")
			g.Voters, g.Learners = with(g.Voters, id), without(g.Learners, id)
		case Remove: // Dragonboat also bars an absent ID
			c.check(r.Leaving, "removed a replica that is not leaving")
			g.Voters, g.Learners, g.Removed = without(g.Voters, id), without(g.Learners, id), with(g.Removed, id)
		}
		g.Index++
		if len(g.Voters) < len(m.Voters) {
			complete := len(g.Voters) + count(g.Learners, func(id ReplicaID) bool { return g.caughtUp[id] })
			learner, replaced := cached.Groups[group].replacement(id)
			c.check(!replaced || g.caughtUp[learner.ID], "removed a voter before its replacement caught up")
			c.check(len(g.Voters) >= 2 && (replaced || complete >= min(3, len(cached.Groups[group].wanted()))), "too few voters remain")
		}
		reported := count(g.Voters, func(id ReplicaID) bool { return reports[id.Node()].Replicas[groupID(group)].ID == id })
		c.check(len(g.Voters) == len(m.Voters) || 2*reported > len(g.Voters), "a step left no reachable majority")
		return true
	}
}

// change applies and commits an administrator's request.
func (c *cluster) change(ch Change) error {
	ch.ID = cmp.Or(ch.ID, c.rng.Uint64())
	c.sync()
	next, err := c.Apply(ch)
	c.check(err == nil || next == c.Catalog, "a refused change had an effect")
	c.commit(c.Catalog, next)
	return err
}

// round takes one step in each group and then plans once. It reports any progress.
func (c *cluster) round() (progress bool) {
	c.sync()
	reports := c.reports()
	for i, g := range c.rafts {
		if !c.Groups[i].Stable() && c.prepare(i, c.Catalog, g.leader, g.Membership, reports)() {
			progress = true
		}
	}
	return c.plan() || progress
}

func (c *cluster) plan() bool {
	c.sync()
	return c.commit(c.Catalog, c.Plan(c.reports(), c.times(c.Catalog, c.reports())))
}

// times observes the outages as the leader of group 1 does.
func (c *cluster) times(cached *Catalog, reports Reports) Times {
	held, _ := c.timers.Observe(cached, reports, c.elapsed)
	return Times{Waited: c.elapsed, Held: held}
}

// wait lets time pass after the planner has seen the current state, and then plans once.
func (c *cluster) wait(d time.Duration) {
	c.plan()
	c.elapsed += d
	c.plan()
}

// settle runs rounds until nothing changes.
func (c *cluster) settle() {
	for i := 0; ; i++ {
		c.check(i < 5000, "the cluster does not settle")
		c.sync()
		done, copies, steps := len(c.Status(c.reports(), c.elapsed).Pending) == 0, c.copies, len(c.trace)
		before := c.Catalog
		if !c.round() {
			return
		}
		// An exchange is not pending during its delay, because the member may return. The
		// handover of a preferred member has a delay too.
		exchanged := slices.ContainsFunc(c.AutoRepair.Recent, func(r Repair) bool {
			m, _ := c.Member(r.Node)
			delayed := r.Kind == RepairExchange || r.Kind == RepairHandover && m.Stopping && c.isPreferred(m)
			return r.Version > before.Version && delayed
		})
		c.check(!done || exchanged || c.copies == copies && len(c.trace) == steps, "replicas changed although nothing was pending")
	}
}

// balanceLeaders lets the nodes transfer leaderships in turn until none wants to. It returns the
// number of transfers.
func (c *cluster) balanceLeaders() (n int) {
	c.sync()
	reports := c.reports()
	for before := -1; n > before; {
		before = n
		for _, node := range slices.Sorted(maps.Keys(c.up)) {
			for _, t := range c.BalanceLeaders(node, reports) {
				g := c.rafts[t.Group-1]
				to := reports[t.To].Replicas[t.Group].ID
				c.check(g.leader.Node() == node && slices.Contains(g.Voters, to), "invalid transfer")
				c.check(n < 3*len(c.Groups), "too many transfers")
				g.leader, g.term, n = to, g.term+1, n+1
				reports[t.To].Replicas[t.Group] = ReplicaReport{ID: to, Term: g.term}
			}
		}
	}
	return n
}

func with(ids []ReplicaID, id ReplicaID) []ReplicaID { return append(slices.Clip(ids), id) }

func without(ids []ReplicaID, id ReplicaID) []ReplicaID {
	return slices.DeleteFunc(slices.Clone(ids), func(other ReplicaID) bool { return other == id })
}

func pick[T any](rng *rand.Rand, s []T) T { return s[rng.IntN(len(s))] }
