package raftnode

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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
	quiesced  bool // the groups are quiesced, and a read arrives at the moment of the failure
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
	if f.quiesced {
		time.Sleep(25 * defaultElection)
	}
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
		// Like package admission, see the stream close, and then a refused dial.
		closed := start.Add(f.roundTrip / 2)
		time.AfterFunc(time.Until(closed)+f.roundTrip, func() {
			refused[p.id].Store(true)
			for _, survivor := range survivors {
				survivor.node.SetPeerDown(p.id, closed)
			}
		})
	}
	if f.quiesced && !f.exits {
		reader := survivors[random.IntN(len(survivors))].node
		for r := range reader.groups.replicas {
			reader.engine.wake(r)
		}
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

func TestElection_RegionFails(t *testing.T) {
	roundTrip := regionRoundTrip
	if v := os.Getenv("RTT"); v != "" {
		roundTrip, _ = time.ParseDuration(v)
	seeds := testutil.ByTier(1, 5, 100)
	if v := os.Getenv("SEEDS"); v != "" {
		seeds, _ = strconv.Atoi(v)
	for _, regions := range []string{"abc", "bcade", "bcabc", "abacb"} {
		for name, f := range map[string]regionFailure{
			"cut off":           {},
			"exits":             {exits: true},
			"quiesced, cut off": {quiesced: true},
			"quiesced, exits":   {quiesced: true, exits: true},
		} {
			f.regions = regions
			f.roundTrip = roundTrip
			t.Run(fmt.Sprint(regions, "/", name), func(t *testing.T) {
				var all []time.Duration
				allSplits := 0
				first := rand.Uint64()
				for i := range uint64(seeds) {
					synctest.Test(t, func(t *testing.T) {
						times, splits := f.run(t, first+i)
						all = append(all, times...)
						allSplits += splits
					})
				}
				slices.Sort(all)
				longest := all[len(all)-1]
				for _, d := range all {
					if d > 2*defaultElection+3*roundTrip {
						late++
					}
				t.Logf("first seed %d: %d elections, %d split, median %v, longest %v", first, len(all), allSplits, all[len(all)/2], longest)
				require.LessOrEqual(t, longest, 2*defaultElection+3*roundTrip)
			})
		}
	}
}
