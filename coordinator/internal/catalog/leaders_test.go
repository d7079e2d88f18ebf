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

// checkLeaders checks that each replica set has one leader.
func (c *cluster) checkLeaders() {
	sets := c.ReplicaSets()
	leaderOf := func(s ReplicaSet) NodeID { return c.rafts[s.Groups[0]-1].leader.Node() }
	for _, s := range sets {
		for _, group := range s.Groups {
			c.check(c.rafts[group-1].leader.Node() == leaderOf(s), "a replica set has several leaders")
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
	starve := func(_ *cluster, reports Reports) {
		report := reports[1]
		report.Starved = true
		reports[1] = report
	}
	stall := func(_ *cluster, reports Reports) {
		reports[3].Replicas[1] = ReplicaReport{ID: 3, Lags: []Lag{{Replica: 3, Cause: LagNotApplying}}}
	}
	for name, tc := range map[string]struct {
		leaders []NodeID
		change  func(*cluster, Reports)
		want    []Transfer // of node 2
	}{
		"one leader":         {[]NodeID{2, 2, 2, 2}, nil, nil},
		"most groups":        {[]NodeID{2, 3, 3, 1}, nil, []Transfer{{1, 3}}},
		"owner":              {[]NodeID{2, 2, 3, 1}, nil, nil},
		"tie, higher ID":     {[]NodeID{2, 1, 2, 1}, nil, []Transfer{{1, 1}, {3, 1}}},
		"tie, lower ID":      {[]NodeID{2, 3, 2, 3}, nil, nil},
		"draining":           {[]NodeID{2, 3, 3, 3}, drain(3), nil},
		"draining itself":    {[]NodeID{2, 2, 2, 3}, drain(2), []Transfer{{1, 3}, {2, 3}, {3, 3}}},
		"starved member":     {[]NodeID{2, 3, 3, 3}, starve, nil},
		"stalled in a group": {[]NodeID{2, 3, 3, 3}, stall, nil},
		"unknown leader":     {[]NodeID{2, 1, 3, 3}, func(_ *cluster, reports Reports) { delete(reports, 3) }, nil},
		"changing": {
			[]NodeID{2, 2, 1, 1}, func(c *cluster, _ Reports) { c.Groups[0].Replicas[2].Leaving = true }, []Transfer{{2, 1}},
		},
	} {
		c := newCluster(t, 1, 3, len(tc.leaders), 3)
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
		replicas := pick(rng, []int{0, 3, 5})
		members := pickSize(rng, replicas, 10)
		c := newCluster(t, seed, members, pick(rng, []int{4, 12}), replicas)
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
