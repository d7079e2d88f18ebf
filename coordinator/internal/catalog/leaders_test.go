package catalog

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// lead sets the leader of each group of a new cluster.
func (c *cluster) lead(leaders ...NodeID) {
	for i, leader := range leaders {
		c.rafts[i].leader = ReplicaID(leader)
	}
}

// checkLeaders checks that each replica set has one leader, and that no member of the set leads
// two sets fewer.
func (c *cluster) checkLeaders() {
	sets := c.ReplicaSets()
	leaderOf := func(s ReplicaSet) NodeID { return c.rafts[s.Groups[0]-1].leader.Node() }
	led := map[NodeID]int{}
	for _, s := range sets {
		led[leaderOf(s)]++
		for _, group := range s.Groups {
			c.check(c.rafts[group-1].leader.Node() == leaderOf(s), "a replica set has several leaders")
		}
	}
	for _, s := range sets {
		for _, node := range s.Nodes {
			c.check(c.up[node].Draining || led[leaderOf(s)] <= led[node]+1, "leaders are unbalanced")
		}
	}
}

func TestBalanceLeaders(t *testing.T) {
	drain := func(node NodeID) func(*cluster, Reports) {
		return func(_ *cluster, reports Reports) {
			report := reports[node]
			report.Draining = true
			reports[node] = report
		}
	}
	stall := func(_ *cluster, reports Reports) {
		reports[3].Replicas[1] = ReplicaReport{ID: 3, Lags: []Lag{{Replica: 3, Cause: LagNotApplying}}}
	}
	// Three members have one replica set. Four have 123, 124, 134 and 234, with two groups each.
	for name, tc := range map[string]struct {
		members int
		leaders []NodeID
		change  func(*cluster, Reports)
		want    []Transfer // of node 2
	}{
		"one leader":         {3, []NodeID{2, 2, 2, 2}, nil, nil},
		"most groups":        {3, []NodeID{2, 3, 3, 1}, nil, []Transfer{{1, 3}}},
		"owner":              {3, []NodeID{2, 2, 3, 1}, nil, nil},
		"tie, higher ID":     {3, []NodeID{2, 1, 2, 1}, nil, []Transfer{{1, 1}, {3, 1}}},
		"tie, lower ID":      {3, []NodeID{2, 3, 2, 3}, nil, nil},
		"draining":           {3, []NodeID{2, 3, 3, 3}, drain(3), nil},
		"draining itself":    {3, []NodeID{2, 2, 2, 3}, drain(2), []Transfer{{1, 3}, {2, 3}, {3, 3}}},
		"stalled in a group": {3, []NodeID{2, 3, 3, 3}, stall, nil},
		"unknown leader":     {3, []NodeID{2, 1, 3, 3}, func(_ *cluster, reports Reports) { delete(reports, 3) }, nil},
		"changing": {
			3, []NodeID{2, 2, 1, 1}, func(c *cluster, _ Reports) { c.Groups[0].Replicas[2].Leaving = true }, []Transfer{{2, 1}},
		},
		"balanced":          {4, []NodeID{1, 1, 2, 2, 3, 3, 4, 4}, nil, nil},
		"surplus":           {4, []NodeID{2, 2, 2, 2, 3, 3, 4, 4}, nil, []Transfer{{1, 1}, {2, 1}}},
		"surplus, draining": {4, []NodeID{2, 2, 2, 2, 3, 3, 4, 4}, drain(1), nil},
		"surplus, split":    {4, []NodeID{2, 3, 2, 2, 3, 3, 4, 4}, nil, []Transfer{{3, 1}, {4, 1}}},
	} {
		c := newCluster(t, 1, tc.members, len(tc.leaders), 3)
		c.lead(tc.leaders...)
		reports := c.reports()
		if tc.change != nil {
			tc.change(c, reports)
		}
		require.Equal(t, tc.want, c.BalanceLeaders(2, reports), name)
	}
}

// Members act at random times on reports of different ages, and some transfers fail. They must
// never choose a draining member, and must settle once the reports are current.
func TestBalanceLeaders_DifferingViews(t *testing.T) {
	for seed := range testutil.ByTier[uint64](50, 50, 2000) {
		rng := rand.New(rand.NewPCG(seed, 3))
		members := pick(rng, []int{3, 4, 5, 6, 7, 9})
		c := newCluster(t, seed, members, pick(rng, []int{4, 12}), pick(rng, []int{3, 5}))
		draining := NodeID(1 + rng.IntN(members))
		c.up[draining].Draining = true
		for _, g := range c.rafts {
			g.leader = pick(rng, without(g.Voters, ReplicaID(draining)))
		}
		views := []Reports{c.reports()}
		for range 30 {
			node := NodeID(1 + rng.IntN(members))
			reports := Reports{}
			for _, m := range c.Members {
				reports[m.ID] = recent(rng, views)[m.ID]
			}
			for _, transfer := range c.BalanceLeaders(node, reports) {
				require.NotEqual(t, draining, transfer.To, "seed %d", seed)
				if g := c.rafts[transfer.Group-1]; g.leader.Node() == node && rng.IntN(4) > 0 {
					require.True(t, slices.Contains(g.Voters, ReplicaID(transfer.To)), "seed %d", seed)
					g.leader = ReplicaID(transfer.To)
					g.term++
				}
			}
			views = append(views, c.reports())
		}
		c.balanceLeaders()
		c.checkLeaders()
	}
}
