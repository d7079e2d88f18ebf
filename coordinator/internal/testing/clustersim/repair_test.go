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
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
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

func (r *run) replicaCount() int { return min(r.size, cmp.Or(r.Replicas, maxMembers)) }

// checkPlacement waits until all replicas are on the running members, and are spread and balanced
// among them. It returns the state of the cluster at that time. The members can change meanwhile,
// because a spare in a better zone takes over.
func (r *run) checkPlacement() (info admin.Cluster) {
	r.eventually("place the replicas", func(ctx context.Context) (err error) {
		info, err = admin.Describe(ctx, r.admin.process.Coordinator)
		switch {
		case err != nil:
			return err
		case info.Stale || len(info.Pending) > 0:
			return fmt.Errorf("stale: %t, pending: %v", info.Stale, info.Pending)
		}
		return r.placementError(info, r.activeMembers())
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
	var spreads []map[string]int // the voters of each group by zone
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
		spreads = append(spreads, perZone)
	}
	if want := min(len(members), len(info.Groups)*r.replicaCount()); len(load) != want {
		return fmt.Errorf("%d members have replicas, want %d", len(load), want)
	}
	for i, g := range info.Groups {
		for j, other := range info.Groups {
			if len(votersAmong(g, votersAmong(other, members)))%r.replicaCount() != 0 {
				return fmt.Errorf("the replica sets %v and %v overlap", g.Voters, other.Voters)
			}
			for zone, voters := range spreads[i] {
				if voters > spreads[j][zone]+1 {
					return fmt.Errorf("group %d is spread as %v, but group %d as %v", g.Group, spreads[i], other.Group, spreads[j])
				}
			}
		}
		fullest := slices.Max(slices.Collect(maps.Values(spreads[i])))
		for _, n := range members {
			if load[n] == 0 && fullest > spreads[i][n.failureDomain()]+1 {
				return fmt.Errorf("group %d is spread as %v, although %v in %s could take a replica", g.Group, spreads[i], n, n.failureDomain())
			}
		}
	}
	for _, a := range members {
		for _, b := range members {
			if load[a] > load[b]+1 {
				return fmt.Errorf("%v has %d replicas, but %v has %d", a, load[a], b, load[b])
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
	if n.zone == "" || r.size == 1 {
		return skipped
	}
	lost := slices.DeleteFunc(slices.Clone(r.members), func(m *node) bool { return m.zone != n.zone })
	info := r.checkPlacement()
	stops := stopsGroup(info, lost)
	r.eventually(fmt.Sprintf("report whether the loss of %s stops a group (%t)", n.zone, stops), func(ctx context.Context) (err error) {
		info, err = admin.Describe(ctx, r.admin.process.Coordinator)
		warned := slices.ContainsFunc(info.Warnings, func(w admin.Warning) bool { return strings.Contains(w.Effect, "loss of zone "+n.zone) })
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
		r.awaitExchange(lost)
	}
	return affects(lost...)
}

// stayDown cuts the power of n for longer than the cluster waits for it.
func (r *run) stayDown(n *node) effect {
	if r.size == 1 {
		return skipped
	}
	r.checkPlacement()
	r.cutPower([]*node{n})
	r.awaitExchange([]*node{n})
	return affects(n)
}

func (r *run) cutPower(nodes []*node) {
	r.logf("  lost %v", nodes)
	for _, n := range nodes {
		r.network.Isolate(n.address)
		r.crash(n, afterPowerLoss)
	}
}

// awaitExchange checks that the members among the nodes that have just failed stay for
// Config.ReplaceAfter, and are then exchanged if there are enough spares. All groups must have a
// quorum.
func (r *run) awaitExchange(lost []*node) {
	lost = filter(lost, r.isListed)
	if len(lost) == 0 {
		return
	}
	time.Sleep(catalog.DefaultReplaceAfter - r.ElectionTimeout)
	r.requireNoExchange(lost, "before the delay has passed")

	if len(filter(r.members, (*node).running)) >= r.size {
		r.eventually(fmt.Sprint("exchange ", lost), func(context.Context) error {
			if slices.ContainsFunc(lost, r.isListed) || len(r.activeMembers()) != r.size {
				return fmt.Errorf("the catalog has %+v", r.newestCatalog().Members)
			}
			return nil
		})
		r.checkPlacement()
		r.reached.add("unreachable members exchanged", 1)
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
	r.reached.add("unreachable members without a spare", 1)
}

// requireNoExchange checks that the cluster has not begun to exchange any of the members.
func (r *run) requireNoExchange(members []*node, when string) {
	for _, n := range members {
		m, listed := r.newestCatalog().Member(catalog.NodeID(n.id))
		require.True(r.t, listed && m.Exchange == "", "%v was exchanged %s", n, when)
	}
}

// unmountVolumes restarts n, and sometimes a second node, with an empty directory. Their volumes
// return before, during or after the replacement. Members whose volumes a group needs for its
// quorum must not be replaced.
func (r *run) unmountVolumes(n *node) effect {
	if r.size == 1 || r.Ephemeral {
		return skipped
	}
	victims := []*node{n}
	if r.rng.IntN(2) == 0 {
		victims = append(victims, history.Pick(r.rng, without(r.members, n)...))
	}
	needed := stopsGroup(r.checkPlacement(), victims)
	r.logf("  volumes of %v, needed for a quorum: %t", victims, needed)
	temporary := map[*node]*node{}
	for _, v := range victims {
		r.crash(v, afterKill)
		temporary[v] = r.replaceDisk(v)
	}
	for _, v := range victims {
		r.start(temporary[v])
	}

	switch {
	case needed:
		time.Sleep(2*catalog.ReplaceElections*r.ElectionTimeout + r.upTo(r.TTL))
		r.requireNoExchange(victims, "although a group has no quorum")
		r.reached.add("replacements withheld", 1)
	case r.rng.IntN(2) == 0:
		// A replacement lasts a few round trips, so a random time would rarely interrupt one.
		r.waitForStep(func(s memberStep) bool { return s.done })
		time.Sleep(r.upTo(20 * (r.LinkDelay + r.WriteDelay)))
	default:
		time.Sleep(r.upTo(r.TTL))
	}

	for _, v := range victims {
		r.remount(v, temporary[v])
	}
	if needed {
		return affects(r.nodes()...)
	}
	return affects(victims...)
}

// loseDiskTwice wipes the disk of n, and wipes it again during the exchange.
func (r *run) loseDiskTwice(n *node) effect {
	empty := r.restartEmpty(n)
	if empty == nil {
		return skipped
	}
	r.waitForStep(func(s memberStep) bool { return s.done })
	time.Sleep(r.upTo(20 * (r.LinkDelay + r.WriteDelay)))
	if slices.Contains(r.members, empty) && empty.running() { // the orchestrator may have stopped it
		r.restartEmpty(empty)
	}
	return affects()
}

// countRepairs records the kinds of automatic repair that the cluster has made.
func (r *run) countRepairs(info admin.Cluster) {
	for action, n := range info.AutoRepair.Totals {
		r.reached.add("settled after a repair: "+string(action), min(n, 1))
	}
}
