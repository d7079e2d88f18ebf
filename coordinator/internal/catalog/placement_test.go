package catalog

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// checkReplicaSets checks that a settled cluster has disjoint replica sets, as many as it can use,
// and that the groups are divided evenly among them.
func (c *cluster) checkReplicaSets() {
	c.check(!slices.ContainsFunc(c.Groups, func(g Group) bool { return g.Target != nil }), "a target was not reached")
	sets := c.ReplicaSets()
	c.check(len(sets) == min(len(c.Groups), len(c.Members)/c.targetReplicas()), "wrong number of replica sets")
	for i, a := range sets {
		for _, b := range sets[:i] {
			shared := slices.ContainsFunc(a.Nodes, func(node NodeID) bool { return slices.Contains(b.Nodes, node) })
			c.check(!shared, "the replica sets are not disjoint")
			c.check(max(len(a.Groups), len(b.Groups)) <= min(len(a.Groups), len(b.Groups))+1, "replicas are unbalanced")
		}
	}
}

// describeSets returns each replica set and its number of groups, as in "[1 2 3]x2 [4 5 6]x1".
func (c *cluster) describeSets() string {
	var sets []string
	for _, s := range c.ReplicaSets() {
		sets = append(sets, fmt.Sprintf("%vx%d", s.Nodes, len(s.Groups)))
	}
	slices.Sort(sets)
	return strings.Join(sets, " ")
}

func TestLayout_Bootstrap(t *testing.T) {
	for _, tc := range []struct {
		members, groups, replicas int
		zones, want               string
	}{
		{members: 1, groups: 4, want: "[1]x4"},
		{members: 5, groups: 4, want: "[1 2 3 4 5]x4"},
		{members: 6, groups: 12, replicas: 3, want: "[1 2 3]x6 [4 5 6]x6"},
		{members: 9, groups: 3, replicas: 3, want: "[1 2 3]x1 [4 5 6]x1 [7 8 9]x1"},
		{members: 9, groups: 4, replicas: 3, want: "[1 2 3]x2 [4 5 6]x1 [7 8 9]x1"},
		{members: 9, groups: 4, replicas: 3, zones: "aaabbbccc", want: "[1 4 7]x2 [2 5 8]x1 [3 6 9]x1"},
		{members: 6, groups: 12, replicas: 3, zones: "aaaabc", want: "[1 2 6]x6 [3 4 5]x6"},
	} {
		c := newCluster(t, 1, tc.members, tc.groups, tc.replicas, strings.Split(tc.zones, "")...)
		require.Equal(t, tc.want, c.describeSets())
	}
}

// A new cluster needs no move.
func TestLayout_BootstrapIsFinal(t *testing.T) {
	for _, sets := range []int{1, 2, 3, 12} {
		for _, groups := range []int{1, 4, 12, MaxGroups} {
			for _, replicas := range []int{3, 5} {
				members := sets * replicas
				c := newCluster(t, 1, members, groups, replicas, strings.Split("aabacbbcaddc", "")...)
				require.False(t, c.plan(), "%d members: %s", members, c.describeSets())
				c.checkConverged()
			}
		}
	}
}

func TestLayout_GrowAndShrink(t *testing.T) {
	for _, zones := range []string{"", "abcabcabc"} {
		c := newCluster(t, 1, 3, 12, 3, strings.Split(zones, "")...)
		for _, step := range []struct {
			add, remove []NodeID
			want        string
			copies      int
		}{
			{add: []NodeID{4, 5, 6}, want: "[1 2 3]x6 [4 5 6]x6", copies: 18},
			{add: []NodeID{7, 8, 9}, want: "[1 2 3]x4 [4 5 6]x4 [7 8 9]x4", copies: 12},
			{remove: []NodeID{4, 5, 6}, want: "[1 2 3]x6 [7 8 9]x6", copies: 24},
		} {
			c.copies = 0
			for _, node := range step.add {
				c.join(node)
			}
			if step.remove != nil {
				require.NoError(t, c.leave(step.remove...))
			}
			c.settle()
			require.Equal(t, step.want, c.describeSets())
			require.LessOrEqual(t, c.copies, step.copies)
		}
	}
}

// A cluster that lacks processes for its size uses only complete sets.
func TestLayout_GrowsByWholeSets(t *testing.T) {
	c := newCluster(t, 1, 3, 4, 3)
	c.join(4)
	c.join(5)
	c.settle()
	require.Equal(t, "[1 2 3]x4", c.describeSets())
	c.join(6)
	c.settle()
	require.Equal(t, "[1 2 3]x2 [4 5 6]x2", c.describeSets())
}

func TestLayout_SuccessorTakesAllReplicas(t *testing.T) {
	c := newCluster(t, 1, 9, 6, 3)
	c.startEmpty(10)
	delete(c.up, 5)
	c.settle()
	c.wait(DefaultReplaceAfter)
	c.settle()
	require.Equal(t, "[1 2 3]x2 [4 6 10]x2 [7 8 9]x2", c.describeSets())
	require.Equal(t, 2, c.copies)
}

// The new members are all in one zone, so the group that moves must become less well spread.
func TestLayout_GrowsIntoOneZone(t *testing.T) {
	c := newCluster(t, 1, 3, 2, 3, strings.Split("abcaaa", "")...)
	for node := NodeID(4); node <= 6; node++ {
		c.join(node)
	}
	c.settle()
	c.checkConverged()
}

// Another layout is as good as the stored one. Changing to it would not be progress.
func TestLayout_KeepsTarget(t *testing.T) {
	c := newCluster(t, 1, 3, 2, 3)
	for node := NodeID(4); node <= 6; node++ {
		c.join(node)
		c.up[node].Draining = true // so that no move starts
	}
	c.settle()
	c.Groups[0].Target = []NodeID{1, 2, 4}
	c.Groups[1].Target = []NodeID{3, 5, 6}
	for _, d := range c.up {
		d.Draining = false
	}
	c.settle()
	require.Equal(t, "[1 2 4]x1 [3 5 6]x1", c.describeSets())
}

// A move into a zone must take the replica that is already there.
func TestLayout_MovesKeepSpread(t *testing.T) {
	c := newCluster(t, 1, 3, 2, 3, "a", "b", "c", "c", "b", "a")
	for node := NodeID(4); node <= 6; node++ {
		c.join(node)
	}
	for c.round() {
		for _, g := range c.Groups {
			zones := map[string]bool{}
			for _, node := range g.wantedNodes() {
				zones[c.zoneOf[node]] = true
			}
			require.Len(t, zones, 3)
		}
	}
	require.Equal(t, "[1 2 3]x1 [4 5 6]x1", c.describeSets())
}

// TestLayout_RandomHistories adds, removes, replaces and exchanges members, often before the
// previous change has finished.
func TestLayout_RandomHistories(t *testing.T) {
	first, n := testutil.ByTier(1, 1, rand.Uint64()), testutil.ByTier[uint64](20, 100, 2000)
	if *seedFlag != 0 {
		first, n = *seedFlag, 1
	}
	seed := first
	defer func() { t.Logf("replay the last run with -seed %d", seed) }()
	for i := range n {
		seed = first + i
		rng := rand.New(rand.NewPCG(seed, 2))
		names := pick(rng, [][]string{{""}, {""}, {"a", "b"}, {"a", "b", "c"}, {"a", "b", "c", "d", ""}})
		zones := make([]string, 80)
		for j := range zones {
			zones[j] = pick(rng, names)
		}
		replicas := pick(rng, []int{0, 3, 3, 3, 5})
		members := pickSize(rng, replicas, 15)
		c := newCluster(t, seed, members, pick(rng, []int{1, 3, 4, 4, 12, 17}), replicas, zones...)
		newest := NodeID(members)
		settled := true
		for range 8 {
			c.copies = 0
			load := len(c.Groups) * c.targetReplicas()
			m := pick(rng, c.Members)
			switch op := rng.IntN(8); {
			case op < 4:
				for grown := c.largerSize(); c.Size < grown || len(c.candidates())+len(c.spares(c.reports())) < c.Size; {
					newest++
					c.join(newest)
					if rng.IntN(3) == 0 {
						c.round() // with an incomplete set
						settled = false
					}
				}
			case op < 6 && c.Size > max(minReplicas, replicas):
				require.NoError(t, c.leave(m.ID))
			case !settled:
			case op == 6:
				sets := c.describeSets()
				c.startEmpty(m.ID)
				c.wait(5 * time.Second)
				c.settle()
				require.Equal(t, sets, c.describeSets(), "a replacement changed the layout")
			default:
				delete(c.up, m.ID)
				newest++
				c.startEmpty(newest)
				c.wait(DefaultReplaceAfter)
			}
			if rng.IntN(3) == 0 {
				c.round()
				settled = false
				continue
			}
			c.settle()
			c.checkConverged()
			if settled {
				require.LessOrEqual(t, c.copies, load+len(c.Groups), "replicas copied")
			}
			settled = true
		}
	}
}

// Members 4 to 6 have no replicas, and 4 is down. There is no second spare, so a learner on 4 would
// leave the group with two working voters for good.
func TestLayout_GapIsFilledWithRunningMember(t *testing.T) {
	for _, zones := range []string{"", "abcabca", "abcaccc"} {
		c := newCluster(t, 1, 6, 1, 3, strings.Split(zones, "")...)
		require.Equal(t, "[1 2 3]x1", c.describeSets())
		delete(c.up, 1)
		delete(c.up, 4)
		c.startEmpty(7)
		c.settle()
		c.wait(DefaultReplaceAfter)
		c.settle()
		require.True(t, c.Groups[0].Stable(), "zones %q: %+v", zones, c.Groups[0])
		for _, node := range c.Groups[0].wantedNodes() {
			require.Contains(t, c.up, node, "zones %q", zones)
		}
	}
}
