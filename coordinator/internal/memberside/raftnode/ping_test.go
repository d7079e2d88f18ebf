package raftnode

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// silenceLimit is the time within which a leader at no distance is replaced.
const silenceLimit = defaultElection / 5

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
			if FrameType(frame[0]) == FramePing {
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

func TestSilentLeader_IsReplaced(t *testing.T) {
	for nodes, roundTrip := range map[int]time.Duration{3: 0, 5: 30 * time.Millisecond} {
		simulate(t, fmt.Sprint(nodes, " voters"), func(t *testing.T) {
			c := startAtDistance(t, nodes, roundTrip, withGroups(2))
			c.network.Isolate(c.address(1))
			start := time.Now()
			c.leader(1, c.peers[1])
			c.leader(2, c.peers[1])
			require.Less(t, time.Since(start), silenceLimit+5*roundTrip)
		})
	}
}

func TestSilentLeader_WasIdleFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startAtDistance(t, 3, 0)
		time.Sleep(10 * defaultElection)
		c.transfer(1, c.peers[2])
		c.network.Isolate(c.address(2))
		start := time.Now()
		c.leader(1, c.peers[2])
		require.Less(t, time.Since(start), silenceLimit)
	})
}

// A stream sends an empty frame periodically. The link fails at every phase of that period, so that
// this frame is sometimes the last thing that arrives.
func TestSilentLeader_LimitStartsAtLastByte(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const period, phaseStep = 2 * time.Second, 20 * time.Millisecond
		const outage = 1500 * time.Millisecond // too long to count as a false alarm
		c := startAtDistance(t, 3, 0)
		for range period / phaseStep {
			c.network.BlackHole(c.address(1), c.address(2))
			start := time.Now()
			time.Sleep(outage)
			require.WithinRange(t, c.peers[2].node.failover.pinger.silentSince(1), start, start.Add(silenceLimit))
			c.network.Heal(c.address(1), c.address(2))
			time.Sleep(period - outage + phaseStep)
		}
	})
}

func TestSilentLeader_MinorityKeepsLeader(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		simulate(t, fmt.Sprint(nodes, " voters"), func(t *testing.T) {
			c := startAtDistance(t, nodes, 0)
			before := c.peers[1].node.Leader(1)
			for _, p := range c.running(c.peers[1])[:nodes/2] {
				c.network.BlackHole(c.address(1), c.address(p.id))
			}
			time.Sleep(defaultElection * 7 / 10)
			require.NotZero(t, c.peers[2].node.failover.pinger.silentSince(1))
			c.requireSameLeader(before)
		})
	}
}

func TestSilentLeader_SlowDiskIsNotSilent(t *testing.T) {
	simulate(t, "writes", func(t *testing.T) {
		var slow atomic.Bool
		c := startAtDistance(t, 3, 0, withConfig(func(cfg *Config) {
			if cfg.Node == 1 {
				cfg.OnLogWrite = func(entryBytes int, _ bool) {
					if entryBytes > 0 && slow.Load() {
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

// The bytes of one entry take longer than the limit, and the pings are behind them.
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

// pauseLeader holds the messages from and to node 1 for d.
func (c *cluster) pauseLeader(d time.Duration) {
	c.network.Isolate(c.address(1))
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

func TestPinger_OnlyLeaderPingsOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nodes, intervals = 3, 10 * idlePingIntervals
		var pings atomic.Int64
		startAtDistance(t, nodes, 0, withGroups(4), countPings(&pings))
		synctest.Sleep(defaultElection)
		pings.Store(0)
		synctest.Sleep(intervals * protocol.PingInterval(defaultElection))
		const peers = nodes - 1
		ofFollowers := int(pings.Load()) - peers*intervals
		require.Positive(t, ofFollowers)
		require.LessOrEqual(t, ofFollowers, peers*peers*intervals/idlePingIntervals)
	})
}

// Each follower finds the leader silent, but not at the same time.
func TestSilentLeader_SuspicionEnds(t *testing.T) {
	simulate(t, "when data arrives", func(t *testing.T) {
		c := startAtDistance(t, 3, 0)
		before := c.peers[1].node.Leader(1)
		for _, p := range c.running(c.peers[1]) {
			c.network.BlackHole(c.address(1), c.address(p.id))
			time.Sleep(silenceLimit)
			require.NotZero(t, p.node.failover.pinger.silentSince(1))
			c.network.Heal(c.address(1), c.address(p.id))
			time.Sleep(silenceLimit)
			require.Zero(t, p.node.failover.pinger.silentSince(1))
		}
		c.requireSameLeader(before)
	})
}
