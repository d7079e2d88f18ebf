package raftnode

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/member/raftnode/raftwire"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// silenceLimit is the time within which a leader at no distance is replaced after a request.
const silenceLimit = defaultElection / 4

// startAtDistance starts nodes that are roundTrip apart, with node 1 as the leader of every group.
// Their files are in memory, except for Dragonboat's.
func startAtDistance(t *testing.T, nodes int, roundTrip time.Duration, options ...option) *cluster {
	options = append(options, withConfig(func(cfg *Config) { cfg.LogFS = vfs.NewMem() }))
	c := startInRegions(t, "abcde"[:nodes], roundTrip, rand.New(rand.NewPCG(1, 0)), options...)
	c.leadAll(c.peers[1])
	return c
}

// countPings counts the frames with pings that any node sends.
func countPings(count *atomic.Int64) option {
	return withConfig(func(cfg *Config) {
		cfg.Intercept = func(_, _ string, frame []byte, send func([]byte) error) error {
			if raftwire.Type(frame[0]) == raftwire.TypePing {
				count.Add(1)
			}
			return send(frame)
		}
	})
}

// requireSameLeader checks that no node has tried to replace the leader of group 1.
func (c *cluster) requireSameLeader(before protocol.LeaderInfo) {
	c.t.Helper()
	for _, p := range c.running() {
		require.Zero(c.t, p.node.Stats(1).EarlyCampaigns, "node %d", p.id)
		require.Equal(c.t, before, p.node.Leader(1), "node %d", p.id)
	}
}

// Only one follower has a request, and only in one of the groups.
func TestSilentLeader_IsReplaced(t *testing.T) {
	read := func(p *peer) { p.read(1) }
	propose := func(p *peer) { p.open(1) }
	for name, test := range map[string]struct {
		nodes     int
		roundTrip time.Duration
		request   func(*peer)
	}{
		"proposal":    {nodes: 3, request: propose},
		"read":        {nodes: 3, request: read},
		"five voters": {nodes: 5, request: propose},
		"30 ms":       {nodes: 3, roundTrip: 30 * time.Millisecond, request: propose},
	} {
		simulate(t, name, func(t *testing.T) {
			c := startAtDistance(t, test.nodes, test.roundTrip, withGroups(2))
			follower := c.peers[3]
			c.network.Isolate(c.address(1))
			start := time.Now()
			test.request(follower)
			limit := silenceLimit + 10*test.roundTrip
			require.Less(t, time.Since(start), limit)
			time.Sleep(limit - time.Since(start))
			require.Greater(t, follower.node.Leader(2).Leader, statemachine.NodeID(1))
		})
	}
}

// Node 3 finds the leader silent after its request has ended, and so has asked nobody for a check.
func TestSilentLeader_SuspicionStartsCheck(t *testing.T) {
	simulate(t, "canceled read", func(t *testing.T) {
		c := startAtDistance(t, 3, 0)
		follower := c.peers[3]
		c.network.Isolate(c.address(1))
		ctx, cancel := context.WithTimeout(t.Context(), defaultElection/40)
		defer cancel()
		require.ErrorIs(t, follower.node.Read(ctx, 1, func(*statemachine.Machine) {}), context.DeadlineExceeded)
		time.Sleep(2 * silenceLimit)
		require.Greater(t, follower.node.Leader(1).Leader, statemachine.NodeID(1))
	})
}

func TestSilentLeader_MinorityKeepsLeader(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		simulate(t, fmt.Sprint(nodes, " voters"), func(t *testing.T) {
			c := startAtDistance(t, nodes, 0)
			before := c.peers[1].node.Leader(1)
			for _, p := range c.running(c.peers[1])[:nodes/2] {
				c.network.BlackHole(c.address(1), c.address(p.id))
				p.node.Propose(1, p.encode(1), defaultElection, func(error) {})
			}
			time.Sleep(defaultElection * 7 / 10)
			require.NotZero(t, c.peers[2].node.engine.leaders.get(1).SilentSince())
			c.requireSameLeader(before)
		})
	}
}

func TestSilentLeader_SlowDiskIsNotSilent(t *testing.T) {
	simulate(t, "writes", func(t *testing.T) {
		var slow atomic.Bool
		c := startAtDistance(t, 3, 0, withConfig(func(cfg *Config) {
			if cfg.Node == 1 {
				cfg.OnLogWrite = func(entries bool) {
					if entries && slow.Load() {
						time.Sleep(defaultElection / 2)
					}
				}
			}
		}))
		before := c.peers[1].node.Leader(1)
		slow.Store(true)
		for _, p := range c.running() {
			p.send(1)
		}
		c.requireSameLeader(before)
	})
}

// The bytes of one entry take longer than the limit, and the answers to pings are behind them.
func TestSilentLeader_NarrowLinkIsNotSilent(t *testing.T) {
	simulate(t, "large entry", func(t *testing.T) {
		const bytesPerSecond = 32 << 10
		c := startAtDistance(t, 3, 0)
		before := c.peers[1].node.Leader(1)
		follower := c.peers[2]
		follower.open(1)
		c.network.Limit(c.address(1), c.address(2), bytesPerSecond)
		c.network.Limit(c.address(1), c.address(3), bytesPerSecond)
		var commands []statemachine.Command
		for i := range bytesPerSecond / 2 / statemachine.MaxMetadataBytes {
			commands = append(commands, statemachine.Acquire{
				Seq:      statemachine.Seq(i + 1),
				Claims:   []statemachine.Claim{{Key: fmt.Sprint(i), Mode: statemachine.Exclusive}},
				TTL:      time.Hour,
				Metadata: strings.Repeat("m", statemachine.MaxMetadataBytes),
			})
		}
		follower.send(1, commands...)
		c.requireSameLeader(before)
	})
}

func TestSilentLeader_JitterIsNotSilent(t *testing.T) {
	for _, roundTrip := range []time.Duration{0, 30 * time.Millisecond, 100 * time.Millisecond, 300 * time.Millisecond} {
		simulate(t, roundTrip.String(), func(t *testing.T) {
			c := startAtDistance(t, 3, roundTrip)
			before := c.peers[1].node.Leader(1)
			// The streams have measured the round trip without this jitter.
			jitter := roundTrip/2 + 50*time.Millisecond
			for _, id := range c.members[1:] {
				c.network.Delay(c.address(1), c.address(id), roundTrip/2, roundTrip/2+jitter)
				c.network.Delay(c.address(id), c.address(1), roundTrip/2, roundTrip/2+jitter)
			}
			for range 10 {
				c.peers[2].send(1)
				c.peers[3].read(1)
			}
			c.requireSameLeader(before)
		})
	}
}

// pauseLeader holds the messages from and to node 1 for d, while node 2 has a request.
func (c *cluster) pauseLeader(d time.Duration) {
	c.network.Isolate(c.address(1))
	c.peers[2].node.Propose(1, c.peers[2].encode(1), defaultElection, func(error) {})
	time.Sleep(d)
	c.network.Rejoin(c.address(1))
	time.Sleep(defaultElection)
}

func TestSilentLeader_BacksOffAfterFalseAlarm(t *testing.T) {
	simulate(t, "repeated pauses", func(t *testing.T) {
		const pause = 2 * silenceLimit
		c := startAtDistance(t, 3, 0)
		c.pauseLeader(pause)
		require.NotEqual(t, c.peers[1].id, c.leader(1).id)

		c.leadAll(c.peers[1])
		c.pauseLeader(pause)
		require.Equal(t, c.peers[1].id, c.leader(1).id)

		time.Sleep(time.Minute)
		c.pauseLeader(pause + silenceLimit/2)
		require.NotEqual(t, c.peers[1].id, c.leader(1).id)
	})
}

func TestSilentLeader_Pings(t *testing.T) {
	simulate(t, "none without delays", func(t *testing.T) {
		var pings atomic.Int64
		c := startAtDistance(t, 3, time.Millisecond, countPings(&pings))
		pings.Store(0)
		for range 20 {
			c.peers[2].send(1)
		}
		time.Sleep(3 * defaultElection)
		require.Zero(t, pings.Load())
	})
	simulate(t, "one for all groups", func(t *testing.T) {
		const groups = 4
		var pings atomic.Int64
		c := startAtDistance(t, 3, 0, withGroups(groups), countPings(&pings))
		pings.Store(0)
		c.network.Isolate(c.address(1))
		for group := statemachine.GroupID(1); group <= groups; group++ {
			c.peers[2].node.Propose(group, c.peers[2].encode(group), defaultElection, func(error) {})
		}
		time.Sleep(defaultElection / 30)
		require.EqualValues(t, 1, pings.Load())
	})
}

// Each follower finds the leader silent, but not at the same time.
func TestSilentLeader_SuspicionEnds(t *testing.T) {
	simulate(t, "when data arrives", func(t *testing.T) {
		c := startAtDistance(t, 3, 0)
		before := c.peers[1].node.Leader(1)
		for _, p := range c.running(c.peers[1]) {
			c.network.BlackHole(c.address(1), c.address(p.id))
			p.node.Propose(1, p.encode(1), defaultElection, func(error) {})
			time.Sleep(silenceLimit)
			monitor := p.node.engine.leaders.get(1)
			require.NotZero(t, monitor.SilentSince())
			c.network.Heal(c.address(1), c.address(p.id))
			time.Sleep(silenceLimit)
			require.Zero(t, monitor.SilentSince())
		}
		c.requireSameLeader(before)
	})
}
