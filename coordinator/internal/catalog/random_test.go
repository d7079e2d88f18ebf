package catalog

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

var seedFlag = flag.Uint64("seed", 0, "run TestRandom with only this seed")

// TestRandom changes the membership under faults, and then requires convergence.
func TestRandom(t *testing.T) {
	first, n := testutil.ByTier(1, 1, rand.Uint64()), testutil.ByTier[uint64](100, 100, 3000)
	if *seedFlag != 0 {
		first, n = *seedFlag, 1
	}
	seed, converged := first, uint64(0)
	defer func() { t.Logf("%d runs converged; replay the last run with -seed %d", converged, seed) }()
	for i := range n {
		seed = first + i
		rng := rand.New(rand.NewPCG(seed, 1))
		names := pick(rng, [][]string{{""}, {""}, {"a", "b"}, {"a", "b", "c"}, {"a", "b", "c", "d", ""}})
		zones := make([]string, 12)
		for j := range zones {
			zones[j] = pick(rng, names)
		}
		replicas := pick(rng, []int{0, 3, 3, 5})
		members := pickSize(rng, replicas, 10)
		if rng.IntN(7) == 0 {
			members = 1
		}
		c := newCluster(t, seed, members, 1+rng.IntN(5), replicas, zones...)
		c.runFaults(max(3, len(c.Members)) + 1 + rng.IntN(2))
		if c.heal() {
			c.checkConverged()
			converged++
		}
	}
	require.GreaterOrEqual(t, converged, n*3/4, "too many runs lost a quorum")
}

// validSizes returns the sizes above 1 that a cluster may have, in ascending order.
func validSizes(replicas int) (sizes []int) {
	for size := minReplicas; size <= MaxMembers; size++ {
		if CheckMultiple(size, replicas) == nil {
			sizes = append(sizes, size)
		}
	}
	return sizes
}

// pickSize returns one of validSizes that is at most limit.
func pickSize(rng *rand.Rand, replicas, limit int) int {
	return pick(rng, slices.DeleteFunc(validSizes(replicas), func(size int) bool { return size > limit }))
}

// largerSize returns the next valid size.
func (c *cluster) largerSize() int {
	size, _ := find(validSizes(c.Replicas), func(size int) bool { return size > c.Size })
	return size
}

// recent returns the last element of s, or sometimes an older one.
func recent[T any](rng *rand.Rand, s []T) T {
	return pick(rng, s[max(0, len(s)-pick(rng, []int{1, 1, 1, 3, 30})):])
}

// runFaults interleaves faults with any number of administrators, planners and reconcilers.
// Each acts on a catalog and reports of independent ages. Its request may be lost, delayed
// or repeated.
func (c *cluster) runFaults(nodes int) {
	catalogs, views, encoded := []*Catalog{c.Catalog}, []Reports{c.reports()}, []string{c.Encode()}
	var requests []func() bool
	for range 800 {
		cached, reports := recent(c.rng, catalogs), recent(c.rng, views)
		node, group := NodeID(1+c.rng.IntN(nodes)), c.rng.IntN(len(c.rafts))
		if c.rng.IntN(5) == 0 {
			reports = maps.Clone(reports)
			delete(reports, node)
		}
		next := cached
		switch n := c.rng.IntN(100); {
		case n < 12:
			c.injectFault(node, group)
		case n < 20:
			ch := Change{ID: c.rng.Uint64(), Op: OpRemove, Node: node}
			if c.rng.IntN(20) == 0 {
				ch = Change{ID: ch.ID, Op: pick(c.rng, []Op{OpEnableRepair, OpEnableRepair, OpDisableRepair})}
			}
			if c.rng.IntN(2) == 0 {
				ch = Change{ID: ch.ID, Op: OpResize, Size: pickSize(c.rng, c.Replicas, nodes+2)} // there may be too few processes
			}
			next, _ = cached.Apply(ch)
		case n < 35:
			c.elapsed += pick(c.rng, []time.Duration{0, time.Second, 5 * time.Second, DefaultReplaceAfter})
			next = cached.Plan(reports, c.times(cached, reports))
			c.checkRepairsHaveQuorum(cached, next, reports)
		case n < 55:
			c.deliver(node, cached)
			c.replicate(group)
			views = append(views, c.reports())
		case n < 58:
			c.sync()
		default:
			g := c.rafts[group]
			requests = append(requests, c.prepare(group, cached, pick(c.rng, g.Voters), g.Membership, reports))
		}
		if next != cached {
			requests = append(requests, func() bool { return c.commit(cached, next) })
		}
		if len(requests) > 0 && recent(c.rng, requests)() && c.Catalog != catalogs[len(catalogs)-1] {
			catalogs, encoded = append(catalogs, c.Catalog), append(encoded, c.Encode())
		}
	}
	for i, old := range catalogs {
		c.check(old.Encode() == encoded[i], "a committed catalog was modified")
	}
}

// checkRepairsHaveQuorum checks that an automatic repair has not touched a group without a quorum.
func (c *cluster) checkRepairsHaveQuorum(before, after *Catalog, reports Reports) {
	for i, g := range before.Groups {
		for _, old := range g.Replicas {
			repaired := slices.ContainsFunc(after.AutoRepair.Recent, func(r Repair) bool {
				return r.Version > before.Version && r.Node == old.ID.Node() && r.Kind != RepairReinstate
			})
			c.check(!repaired || reports.leader(groupID(i), g).Term != 0, "a member was repaired in a group without a leader")
		}
	}
}

func (c *cluster) injectFault(node NodeID, group int) {
	m, _ := c.Member(node)
	switch n, d := c.rng.IntN(12), c.up[node]; {
	case m.Store == "" || n == 0:
		c.startEmpty(node).MachineVersion = c.MachineVersion + 1 - statemachine.Version(c.rng.IntN(3))
	case n == 1:
		delete(c.up, node)
	case n == 2:
		c.up[node] = pick(c.rng, c.disks[node])
	case n < 6 && d != nil:
		d.MachineVersion++
		d.Stopping = n == 4
		d.Uptime = stableUptime
		d.Name = pick(c.rng, []string{"", fmt.Sprint("pod-", node-1)}) // see isPreferred
		d.Zone = c.zoneOf[pick(c.rng, []NodeID{node, node, node, 1})]
		d.Draining, c.rafts[group].leader = n == 3, 0
	default:
		c.up[node] = c.disk(node, m.Store)
	}
}

// heal acts as an operator for whom the failed members are lost, unless a quorum needs their disks.
// It only turns repair on and starts spares. It returns false if the current stores have no quorum.
func (c *cluster) heal() bool {
	spare := NodeID(100)
	quorum := func() bool {
		c.settle()
		c.wait(DefaultReplaceAfter)
		c.settle()
		return !slices.ContainsFunc(c.rafts, func(g *raftGroup) bool { return g.leader == 0 })
	}
	for range 20 {
		for _, m := range c.Members {
			if !c.reports().Running(m) && !quorum() {
				c.up[m.ID] = c.disk(m.ID, m.Store)
			}
		}
		for _, d := range c.up {
			d.Draining = false
			d.Stopping = d.Stopping && c.Size > 1
		}
		if !quorum() {
			return false
		}
		// A member that stops without a handover exits, and must be replaced like a failed one.
		if m, found := find(c.Members, func(m Member) bool { return m.Stopping && c.keepsVote(m, c.reports()) }); found {
			delete(c.up, m.ID)
		}
		s := c.Status(c.reports(), 0)
		c.check(len(s.Pending) == 0 || slices.ContainsFunc(s.Pending, func(p Pending) bool { return p.Blocked != "" }), "stuck without a reason")
		failed := slices.ContainsFunc(s.Members, func(m MemberStatus) bool { return m.Problem != "" })
		if len(s.Pending) == 0 && c.SpareProblem(c.reports()) == "" && !failed {
			return true
		}
		require.NoError(c.t, c.change(Change{Op: OpEnableRepair}))
		spare++
		c.startEmpty(spare).MachineVersion = c.MachineVersion
	}
	c.check(false, "the operator cannot repair the cluster")
	return false
}

// join starts a spare, and raises the size unless the cluster lacks a member.
func (c *cluster) join(node NodeID) {
	c.startEmpty(node).MachineVersion = c.MachineVersion
	c.sync()
	if len(c.candidates())+len(c.spares(c.reports())) > c.Size {
		require.NoError(c.t, c.change(Change{Op: OpResize, Size: c.largerSize()}))
	}
}

// leave removes members, and lowers the size to the next valid one.
func (c *cluster) leave(nodes ...NodeID) (err error) {
	for _, node := range nodes {
		err = errors.Join(err, c.change(Change{Op: OpRemove, Node: node}))
	}
	size := c.Size - 1
	for size > minReplicas && CheckMultiple(size, c.Replicas) != nil {
		size--
	}
	return errors.Join(err, c.change(Change{Op: OpResize, Size: size}))
}

func (c *cluster) checkConverged() {
	c.balanceLeaders()
	s, target := c.Status(c.reports(), 0), c.targetReplicas()
	c.check(len(s.Pending) == 0, "steps are pending")
	for i, g := range c.rafts {
		c.check(c.Groups[i].Stable() && len(c.Groups[i].Replicas) == target && len(g.Voters) == target && len(g.Learners) == 0, "wrong number of replicas")
	}
	for _, m := range s.Members {
		c.check(m.State == StateActive, "a member is not active")
	}
	c.checkSpread()
	c.checkReplicaSets()
	c.checkLeaders()
	needsVersion := slices.ContainsFunc(s.Members, func(m MemberStatus) bool { return m.MachineVersion == c.MachineVersion })
	for node, d := range c.up {
		needsVersion = needsVersion || c.IsSpare(node) && d.MachineVersion <= c.MachineVersion
	}
	c.check(len(s.Members) == c.Size, "wrong number of members")
	c.check(needsVersion, "an upgrade is missing")
}

// checkSpread checks that no zone has two more replicas of a group than it has of another group, or
// than the zone of a member without replicas has of that group.
func (c *cluster) checkSpread() {
	zone := func(node NodeID) string { return cmp.Or(c.zones()[node], fmt.Sprint("node ", node)) }
	perZone := func(g Group) map[string]int {
		counts := map[string]int{}
		for _, r := range g.Replicas {
			counts[zone(r.ID.Node())]++
		}
		return counts
	}
	for _, g := range c.Groups {
		counts := perZone(g)
		for _, other := range c.Groups {
			for name, n := range perZone(other) {
				c.check(n <= counts[name]+1, "a zone is not divided evenly among the replica sets")
			}
		}
		fullest := slices.Max(slices.Collect(maps.Values(counts)))
		for _, m := range c.Members {
			c.check(c.hasAnyReplica(m.ID) || fullest <= counts[zone(m.ID)]+1, "a group is not spread over the zones")
		}
	}
}

func TestPlan_GrowAndShrink(t *testing.T) {
	for _, size := range []struct{ from, to, groups, replicas int }{
		{1, 5, 4, 0}, {3, 6, 12, 3}, {3, 12, 12, 3}, {6, 12, 12, 3}, {5, 20, 9, 5}, {9, 30, 31, 3}, {7, 14, 4, 0},
		{testutil.ByTier(56, 56, 7), MaxMembers, MaxGroups, MaxReplicas},
	} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			c := newCluster(t, 1, size.from, size.groups, size.replicas)
			c.checkConverged()
			for node := size.from + 1; node <= size.to; node++ {
				c.join(NodeID(node))
			}
			c.settle()
			c.checkConverged()
			// At best, the old members keep the remainder of an even division.
			total := size.groups * min(size.to, cmp.Or(size.replicas, MaxReplicas))
			fewest := total/size.to*(size.to-size.from) + max(0, total%size.to-size.from)
			require.LessOrEqual(t, c.copies, fewest, "replicas copied")

			require.NoError(t, c.leave(1))
			c.settle()
			c.checkConverged()
		})
	}
}

func TestCatalog_Limits(t *testing.T) {
	c := newCluster(t, 1, MaxMembers, MaxGroups, MaxReplicas)
	require.ErrorIs(t, c.change(Change{Op: OpResize, Size: MaxMembers + 1}), ErrInvalid)

	// Every field has its longest value, and every replica is being replaced three times over.
	long, dir := strings.Repeat("x", 260), StoreID(strings.Repeat("f", 32))
	r := Replica{ID: 1<<64 - 1, Store: dir, Voter: true, Replaces: 1<<64 - 1, Leaving: true}
	c.Members = slices.Repeat([]Member{{MaxNodeID, long, dir, true, long[:maxZoneLength], long[:maxNameLength], true, true, true, long + long, true}}, maxListed)
	c.Changes = slices.Repeat([]Change{{ID: 1<<64 - 1, Op: OpDisableRepair, Node: MaxNodeID, By: long + long}}, maxChanges)
	c.Groups = slices.Repeat([]Group{{slices.Repeat([]ReplicaID{MaxNodeID}, MaxReplicas), slices.Repeat([]Replica{r}, 4*MaxReplicas), slices.Repeat([]NodeID{MaxNodeID}, MaxReplicas)}}, MaxGroups)
	c.AutoRepair.Recent = slices.Repeat([]Repair{{1<<64 - 1, 1<<63 - 1, RepairReinstate, MaxNodeID, long}}, maxRepairs)
	require.Less(t, len(c.Encode()), statemachine.MaxCatalogBytes)
}

func BenchmarkLargestCluster(b *testing.B) {
	c := newCluster(b, 1, MaxMembers, MaxGroups, MaxReplicas)
	c.balanceLeaders()
	reports := c.reports()
	for name, run := range map[string]func(){
		"Plan":           func() { c.Plan(reports, Times{}) },
		"Status":         func() { c.Status(reports, 0) },
		"BalanceLeaders": func() { c.BalanceLeaders(1, reports) },
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				run()
			}
		})
	}
}
