package raftnode

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// The tests in this file run members in distant regions, with the default election timeout.
const (
	defaultElection = time.Second
	regionRoundTrip = 280 * time.Millisecond
)

// startInRegions starts one node for each letter of regions. Nodes with the same letter are 1 ms
// apart, and the others roundTrip. Their ticks have random phases.
func startInRegions(t *testing.T, regions string, roundTrip time.Duration, random *rand.Rand, options ...option) *cluster {
	options = append(options, withConfig(func(cfg *Config) { cfg.ElectionTimeout = defaultElection }))
	c := newCluster(t, len(regions), options...)
	for _, from := range c.members {
		for _, to := range c.members {
			oneWay := roundTrip / 2
			if regions[from-1] == regions[to-1] {
				oneWay = time.Millisecond / 2
			}
			c.network.Delay(c.address(from), c.address(to), oneWay*95/100, oneWay)
		}
	}
	for _, id := range c.members {
		require.NoError(t, c.peers[id].start())
		time.Sleep(time.Duration(random.Int64N(int64(defaultElection / electionTicks))))
	}
	return c
}

// leadAll makes p the leader of every group.
func (c *cluster) leadAll(p *peer) {
	c.t.Helper()
	eventually(c.t, "transfers", func() bool {
		done := true
		for r := range p.node.groups.replicas {
			if leader := c.leader(r.group); leader != p {
				_ = leader.node.Transfer(r.group, p.id)
				done = false
			}
		}
		time.Sleep(2 * defaultElection)
		return done
	})
}

// regionFailure describes the failure of region "a", which holds the leader of every group.
type regionFailure struct {
	regions   string
	roundTrip time.Duration
	exits     bool // the processes exit; otherwise the region is cut off
}

// run returns, for each group, the time until all remaining nodes know a new leader. It also
// returns the number of groups that needed more than one term.
func (f regionFailure) run(t *testing.T, seed uint64) (times []time.Duration, splits int) {
	const groups = 10
	random := rand.New(rand.NewPCG(seed, 0))
	var refused [8]atomic.Bool // by node
	c := startInRegions(t, f.regions, f.roundTrip, random, withGroups(groups), withConfig(func(cfg *Config) {
		cfg.Unreachable = func(node statemachine.NodeID) bool { return refused[node].Load() }
	}))
	var failed []*peer
	for _, p := range c.running() {
		if f.regions[p.id-1] == 'a' {
			failed = append(failed, p)
		}
	}
	leader := failed[0]
	c.leadAll(leader)
	time.Sleep(time.Duration(random.Int64N(int64(defaultElection))))
	terms := map[statemachine.GroupID]uint64{}
	for r := range leader.node.groups.replicas {
		terms[r.group] = leader.node.Leader(r.group).Term
	}

	start := time.Now()
	survivors := c.running(failed...)
	for _, p := range failed {
		if !f.exits {
			c.network.Isolate(c.address(p.id))
			continue
		}
		p.stop()
		// Like package gossip, see the stream close, and then a refused dial.
		closed := start.Add(f.roundTrip / 2)
		time.AfterFunc(time.Until(closed)+f.roundTrip, func() {
			refused[p.id].Store(true)
			for _, survivor := range survivors {
				survivor.node.SetPeerDown(p.id, closed)
			}
		})
	}
	eventually(t, "new leaders", func() bool {
		for group, term := range terms {
			undecided := func(p *peer) bool {
				known := p.node.Leader(group)
				return known.Leader == 0 || known.Term == term
			}
			if slices.ContainsFunc(survivors, undecided) {
				continue
			}
			times = append(times, time.Since(start))
			if survivors[0].node.Leader(group).Term > term+1 {
				splits++
			}
			delete(terms, group)
		}
		return len(terms) == 0
	})
	return times, splits
}

// Elections end within two election timeouts and three round trips, unless all candidates yield and
// campaign again; see tieBreaker. Dragonboat's election timers have no seed, so the test cannot
// exclude that case. It tolerates three late elections, and one more for every fifty.
//
// Fewer than 0.3% are late, and each group has its own timers. At that rate, a subtest exceeds the
// tolerance with a probability below one in a million, in every tier.
func TestElection_RegionFails(t *testing.T) {
	seeds := testutil.ByTier[uint64](1, 2, 5)
	for _, regions := range testutil.ByTier([]string{"abc"}, allRegions, allRegions) {
		for name, f := range map[string]regionFailure{
			"cut off": {},
			"exits":   {exits: true},
		} {
			f.regions = regions
			f.roundTrip = regionRoundTrip
			t.Run(fmt.Sprint(regions, "/", name), func(t *testing.T) {
				var all []time.Duration
				allSplits := 0
				first := testutil.Seed(t) // Dragonboat's election timers have no seed
				for i := range seeds {
					synctest.Test(t, func(t *testing.T) {
						times, splits := f.run(t, first+i)
						all = append(all, times...)
						allSplits += splits
					})
				}
				slices.Sort(all)
				longest := all[len(all)-1]
				t.Logf("first seed %d: %d elections, %d split, median %v, longest %v", first, len(all), allSplits, all[len(all)/2], longest)
				limit := 2*defaultElection + 3*f.roundTrip
				tolerated := 3 + len(all)/50
				require.LessOrEqual(t, all[len(all)-1-tolerated], limit)
				// A replica campaigns again within two election timeouts. Allow that twice.
				require.LessOrEqual(t, longest, limit+4*defaultElection)
			})
		}
	}
}

var allRegions = []string{"abc", "bcade", "bcabc", "abacb"}

// startLedIn starts nodes in regions, with node 1 as the leader of every group.
func startLedIn(t *testing.T, regions string, options ...option) *cluster {
	c := startInRegions(t, regions, regionRoundTrip, rand.New(rand.NewPCG(1, 0)), options...)
	c.leadAll(c.peers[1])
	return c
}

func TestStepDown_Distant(t *testing.T) {
	simulate(t, "target is further away than a quorum", func(t *testing.T) {
		c := startLedIn(t, "aab")
		term := c.peers[1].node.Leader(1).Term
		c.peers[1].node.StepDown(t.Context(), 1, 3, 0)
		require.Equal(t, protocol.LeaderInfo{Leader: 3, Term: term + 1}, c.peers[1].node.Leader(1))
	})

	simulate(t, "under load", func(t *testing.T) {
		c := startLedIn(t, "abc")
		leader := c.peers[1]
		term := leader.node.Leader(1).Term
		data := leader.encode(1)
		var load sync.WaitGroup
		defer load.Wait()
		load.Go(func() {
			for range 100 {
				leader.node.Propose(1, data, defaultElection, func(error) {})
				time.Sleep(defaultElection / 50)
			}
		})
		time.Sleep(defaultElection / 2)
		leader.resign()
		require.Equal(t, protocol.LeaderInfo{Leader: 2, Term: term + 1}, leader.node.Leader(1))
	})

	simulate(t, "RefuseLeadership waits for an election", func(t *testing.T) {
		c := startLedIn(t, "abc")
		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() { c.peers[1].resign() })
		eventually(t, "campaign", func() bool { return c.peers[2].node.Leader(1).Leader == 0 })
		c.peers[2].node.RefuseLeadership(t.Context())
		require.EqualValues(t, 2, c.peers[2].node.Leader(1).Leader)
	})
}

// A read on a follower needs one round trip for the new leader's first commit, one to the leader,
// and one for the leader's confirmation.
func TestRead_AfterDistantElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLedIn(t, "abc")
		follower := c.peers[3]
		require.NoError(t, c.peers[1].node.Transfer(1, 2))
		follower.awaitLeader(2)
		start := time.Now()
		follower.read(1)
		require.LessOrEqual(t, time.Since(start), 3*regionRoundTrip)
	})
}

// Distance makes a member slow only if the others are close to each other, and then for good.
func TestLatencyMonitor_Distant(t *testing.T) {
	for regions, slow := range map[string]statemachine.NodeID{"abc": 0, "aabbc": 0, "aab": 3} {
		simulate(t, regions, func(t *testing.T) {
			testutil.Integration(t)
			c := startLedIn(t, regions, detectSlow())
			for range 30 {
				c.peers[1].send(1)
				time.Sleep(defaultElection)
			}
			time.Sleep(2 * idleWriteElections * defaultElection)
			for _, p := range c.running() {
				require.Equal(t, p.id == slow, p.node.Slow(), "node %d", p.id)
				require.NotContains(t, p.log.String(), "no longer slower")
			}
		})
	}
}

// Followers replace the streams between them although they send each other no Raft messages.
func TestElection_DistantFollowerHasRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startLedIn(t, "abc")
		c.peers[3].stop()
		time.Sleep(defaultElection)
		require.NoError(t, c.peers[3].start())
		time.Sleep(3 * defaultElection)
		dials := func() uint64 {
			return c.network.Stats(c.address(2), c.address(3)).Dials + c.network.Stats(c.address(3), c.address(2)).Dials
		}
		before := dials()
		c.network.Isolate(c.address(1))
		c.leader(1, c.peers[1])
		require.Equal(t, before, dials())
	})
}
