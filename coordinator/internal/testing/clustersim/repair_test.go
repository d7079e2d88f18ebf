package clustersim

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
)

// This file has the faults that automatic repair and zones must handle, and the checks of the
// placement of replicas.

// pickZone returns a zone for a member. A few members of a cluster with zones get none.
func (r *run) pickZone() string {
	if r.Zones == 0 || r.rng.IntN(10) == 0 {
		return ""
	}
	return fmt.Sprint("zone", 1+r.rng.IntN(r.Zones))
}

// failureDomain returns the zone of n. A member without one counts as a zone of its own.
func (n *node) failureDomain() string { return cmp.Or(n.zone, n.String()) }

// memberCount returns the number of members that the cluster should have, without spares.
func (r *run) memberCount() int { return cmp.Or(r.size, len(r.members)) }

func (r *run) replicaCount() int { return min(r.memberCount(), cmp.Or(r.Replicas, maxMembers)) }

// checkPlacement waits until all replicas are on the given members, and are spread and balanced
// among them. It returns the state of the cluster at that time.
func (r *run) checkPlacement(members []*node) (info admin.Cluster) {
	r.eventually("place the replicas", func(ctx context.Context) (err error) {
		info, err = admin.Describe(ctx, r.admin.process.Coordinator)
		switch {
		case err != nil:
			return err
		case info.Stale || len(info.Pending) > 0:
			return fmt.Errorf("stale: %t, pending: %v", info.Stale, info.Pending)
		}
		return r.placementError(info, members)
	})
	return info
}

func (r *run) placementError(info admin.Cluster, members []*node) error {
	for _, n := range members {
		current := func(m admin.Member) bool {
			return m.ID == n.id && m.Zone == n.zone && m.State == admin.MemberActive
		}
		if !slices.ContainsFunc(info.Members, current) {
			return fmt.Errorf("%v is not active in zone %q: %+v", n, n.zone, info.Members)
		}
	}
	load := map[*node]int{}
	for _, g := range info.Groups {
		voters := votersAmong(g, members)
		if len(voters) != r.replicaCount() || len(g.Voters) != r.replicaCount() {
			return fmt.Errorf("group %d has the voters %v, want %d of %v", g.Group, g.Voters, r.replicaCount(), members)
		}
		perZone := map[string]int{}
		for _, n := range voters {
			perZone[n.failureDomain()]++
			load[n]++
		}
		fullest := slices.Max(slices.Collect(maps.Values(perZone)))
		for _, n := range members {
			if !slices.Contains(voters, n) && fullest > perZone[n.failureDomain()]+1 {
				return fmt.Errorf("group %d is spread as %v, although %v in %s could take a replica", g.Group, perZone, n, n.failureDomain())
			}
		}
	}
	for _, a := range members {
		for _, b := range members {
			if a.zone == b.zone && load[a] > load[b]+1 {
				return fmt.Errorf("%v has %d replicas, but %v in the same zone has %d", a, load[a], b, load[b])
			}
		}
	}
	return nil
}

func votersAmong(g admin.Group, nodes []*node) []*node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return !slices.Contains(g.Voters, n.id) })
}

// stopsGroup reports whether the loss of the nodes would leave some group without a quorum.
func stopsGroup(info admin.Cluster, lost []*node) bool {
	return slices.ContainsFunc(info.Groups, func(g admin.Group) bool { return 2*len(votersAmong(g, lost)) >= len(g.Voters) })
}

// changeZone restarts n in another zone.
func (r *run) changeZone(n *node) effect {
	if r.Zones == 0 {
		return skipped
	}
	if n.process != nil {
		r.crash(n, afterKill)
	}
	n.zone = r.pickZone()
	return affects(n)
}

// failZone cuts the power of all members in the zone of n. The status must have warned of that if
// it stops a group. Otherwise the other nodes must keep working.
func (r *run) failZone(n *node) effect {
	if n.zone == "" || len(r.members) == 1 {
		return skipped
	}
	lost := slices.DeleteFunc(slices.Clone(r.members), func(m *node) bool { return m.zone != n.zone })
	info := r.checkPlacement(r.members)
	stops := stopsGroup(info, lost)
	r.eventually(fmt.Sprintf("report whether the loss of %s stops a group (%t)", n.zone, stops), func(ctx context.Context) (err error) {
		info, err = admin.Describe(ctx, r.admin.process.Coordinator)
		warned := slices.ContainsFunc(info.Warnings, func(w string) bool { return strings.Contains(w, "loss of zone "+n.zone) })
		if err == nil && warned != stops {
			return fmt.Errorf("the warnings are %q", info.Warnings)
		}
		return err
	})
	r.cutPower(lost)
	if stops {
		return affects(r.nodes()...)
	}
	r.reached.add("zone failures survived", 1)
	if r.rng.IntN(2) == 0 {
		r.awaitEvacuation(lost)
	}
	return affects(lost...)
}

// stayDown cuts the power of n for longer than the cluster waits for it.
func (r *run) stayDown(n *node) effect {
	if len(r.members) == 1 {
		return skipped
	}
	r.checkPlacement(r.members)
	r.cutPower([]*node{n})
	r.awaitEvacuation([]*node{n})
	return affects(n)
}

func (r *run) cutPower(nodes []*node) {
	r.logf("  lost %v", nodes)
	for _, n := range nodes {
		r.network.Isolate(n.address)
		r.crash(n, afterPowerLoss)
	}
}

// awaitEvacuation checks that the replicas of the members that have just failed stay for five
// minutes, and then move if the others can take them. All groups must have a quorum.
func (r *run) awaitEvacuation(lost []*node) {
	due := time.Now().Add(catalog.EvacuateAfter)
	isLost := func(n *node) bool { return slices.Contains(lost, n) }
	running := slices.DeleteFunc(r.nodes(), isLost)
	survivors := slices.DeleteFunc(slices.Clone(r.members), isLost)

	// Five minutes of work would take much real time, and reach no new path.
	busy := slices.ContainsFunc(running, func(n *node) bool { return n.process.cancelWorkers != nil })
	for _, n := range running {
		n.process.stopWorkers()
	}
	time.Sleep(time.Until(due) - r.ElectionTimeout)
	for _, m := range admin.DescribeLocal(survivors[0].process.Coordinator).Members {
		require.NotEqual(r.t, admin.MemberEvacuated, m.State, "the state of node %d before the delay has passed", m.ID)
	}
	for _, n := range running {
		if busy {
			r.startWorkers(n.process)
		}
	}

	if len(survivors) >= r.replicaCount() {
		r.checkPlacement(survivors)
		r.reached.add("members evacuated", 1)
		return
	}
	time.Sleep(2 * r.TTL)
	r.eventually("keep the number of voters", func(ctx context.Context) error {
		info, err := admin.Describe(ctx, r.admin.process.Coordinator)
		for _, g := range info.Groups {
			if len(g.Voters) != r.replicaCount() {
				return fmt.Errorf("group %d has the voters %v", g.Group, g.Voters)
			}
		}
		return err
	})
	r.reached.add("members that nobody could relieve", 1)
}

// unmountVolumes restarts n, and sometimes a second member, with an empty directory. Their volumes
// return before, during or after the replacement. Members whose volumes a group needs for its quorum
// must not be replaced.
func (r *run) unmountVolumes(n *node) effect {
	if len(r.members) == 1 {
		return skipped
	}
	victims := []*node{n}
	if r.rng.IntN(2) == 0 {
		victims = append(victims, workload.Pick(r.rng, without(r.members, n)...))
	}
	r.damaged = slices.Clone(victims)
	needed := stopsGroup(r.checkPlacement(r.members), victims)
	r.logf("  volumes of %v, needed for a quorum: %t", victims, needed)
	volumes := map[*node]testcluster.Disk{}
	for _, v := range victims {
		r.crash(v, afterKill)
		volumes[v] = r.copyDisk(v, afterKill)
		r.wipe(v)
	}
	for _, v := range victims {
		r.start(v)
	}

	switch {
	case needed:
		time.Sleep(2*catalog.ReplaceElections*r.ElectionTimeout + r.upTo(r.TTL))
		for _, v := range victims {
			require.False(r.t, v.process.Coordinator.Status().Member.Admitted, "%v was replaced although a group has no quorum", v)
		}
		r.reached.add("replacements withheld", 1)
	case r.rng.IntN(2) == 0:
		// A replacement lasts a few round trips, so a random time would rarely interrupt one.
		r.waitForStep(func(s memberStep) bool { return s.done })
		time.Sleep(r.upTo(20 * (r.LinkDelay + r.WriteDelay)))
	default:
		time.Sleep(r.upTo(r.TTL))
	}

	for _, v := range victims {
		r.crash(v, afterKill)
		r.mount(v, volumes[v])
	}
	if needed {
		return affects(r.nodes()...)
	}
	return affects(victims...)
}

// loseDiskTwice wipes n, and wipes it again during its replacement.
func (r *run) loseDiskTwice(n *node) effect {
	if len(r.members) == 1 {
		return skipped
	}
	r.wipeMember(n)
	r.waitForStep(func(s memberStep) bool { return s.done })
	time.Sleep(r.upTo(20 * (r.LinkDelay + r.WriteDelay)))
	return r.wipeMember(n)
}

// countRepairs records the kinds of automatic repair that the cluster has made.
func (r *run) countRepairs(info admin.Cluster) {
	for action, n := range info.AutoRepair.Totals {
		r.reached.add("settled after a repair: "+string(action), min(n, 1))
	}
}
