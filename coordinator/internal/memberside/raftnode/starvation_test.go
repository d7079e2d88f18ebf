package raftnode

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// starvedDelay is a scheduling delay with which a fixed election timeout keeps no leader.
const starvedDelay = 2 * election

// starvable is a cluster of three whose nodes can be starved of CPU time. Node 1 leads at first.
type starvable struct {
	*cluster
	delays [4]atomic.Int64 // indexed by node
}

func startStarvable(t *testing.T) *starvable {
	c := &starvable{}
	c.cluster = startLedBy1(t, 3, detectSlow(), withConfig(func(cfg *Config) {
		delay := &c.delays[cfg.Node]
		waitForCPU := func() { wait.Sleep(t.Context(), time.Duration(delay.Load())) }
		cfg.Scheduling = clock.NewSchedulingMonitor(waitForCPU)
		cfg.OnLogWrite = func(_ int, syncs bool) {
			if syncs {
				waitForCPU()
			}
		}
	}))
	return c
}

// starve makes nodes measure a scheduling delay, and read and write that much later.
func (c *starvable) starve(delay time.Duration, nodes ...statemachine.NodeID) {
	for _, node := range nodes {
		c.delays[node].Store(int64(delay))
		for _, sender := range c.running(c.peers[node]) {
			c.network.Delay(c.address(sender.id), c.address(node), delay, delay)
		}
	}
}

func TestStarvation_KeepsLeader(t *testing.T) {
	for name, nodes := range map[string][]statemachine.NodeID{
		"all":                 {1, 2, 3},
		"both followers":      {2, 3},
		"leader and follower": {1, 2},
	} {
		simulate(t, name, func(t *testing.T) {
			c := startStarvable(t)
			leader := c.peers[1]
			before := leader.node.Leader(1)
			// The load rises in two steps. A sudden one can cost an election before the leader has
			// learned of it; see TestStarvation_LeaderThatSteppedDownCampaignsAtOnce.
			c.starve(election/2, nodes...)
			time.Sleep(4 * election)
			c.starve(starvedDelay, nodes...)
			for range 40 {
				leader.node.Propose(1, leader.encode(1), testTimeout, func(error) {})
				time.Sleep(election)
			}
			c.requireSameLeader(before)
			require.False(t, leader.node.Slow())
		})
	}
}

func TestStarvation_OfLeaderDoesNotDelayFailover(t *testing.T) {
	simulate(t, "frozen", func(t *testing.T) {
		c := startStarvable(t)
		c.starve(starvedDelay, 1)
		time.Sleep(10 * election)
		start := time.Now()
		c.network.Isolate(c.address(1))
		c.leader(1, c.peers[1])
		require.Less(t, time.Since(start), election)
	})
}

func TestStarvation_LeaderThatSteppedDownCampaignsAtOnce(t *testing.T) {
	simulate(t, "late responses", func(t *testing.T) {
		const late = 5 * election / 2
		c := startStarvable(t)
		leader := c.peers[1]
		before := leader.node.Leader(1)
		for _, p := range c.running(leader) {
			c.delays[p.id].Store(int64(starvedDelay))
			c.network.Delay(c.address(p.id), c.address(leader.id), late, late)
		}
		time.Sleep(late - election/10)
		require.Zero(t, leader.node.Leader(1).Leader, "it has stepped down")
		time.Sleep(election)
		require.Equal(t, before.Term+1, leader.node.Leader(1).Term)
		require.Same(t, leader, c.leader(1))
	})
}

func TestStarvation_IsNotReportedAsSlowDisk(t *testing.T) {
	simulate(t, "starved", func(t *testing.T) {
		c := startStarvable(t)
		p := c.peers[1]
		c.starve(starvedDelay, 1, 2, 3)
		time.Sleep(2 * starvedAfter)
		require.True(t, p.node.Starved())
		p.send(1)
		require.Contains(t, p.log.String(), "process is starved")
		require.NotContains(t, p.log.String(), "slow disk")

		c.starve(0, 1, 2, 3)
		time.Sleep(recoveredAfter / 2)
		require.True(t, p.node.Starved())
		time.Sleep(recoveredAfter)
		require.False(t, p.node.Starved())
	})
}

func TestStarvation_FailedLeaderStopsCounting(t *testing.T) {
	simulate(t, "one starved follower", func(t *testing.T) {
		c := startStarvable(t)
		c.starve(starvedDelay, 3)
		time.Sleep(10 * election)
		idle := c.peers[2].node.cfg.Scheduling
		require.Zero(t, idle.PeerDelay())
		c.network.Isolate(c.address(1))
		time.Sleep(election * 8 / 10) // its election timer has not expired yet
		require.Equal(t, starvedDelay, idle.PeerDelay())
	})
}

func TestStarvation_ExtendsFailoverTimeouts(t *testing.T) {
	simulate(t, "all", func(t *testing.T) {
		c := startStarvable(t)
		c.starve(starvedDelay, 1, 2, 3)
		time.Sleep(10 * election)
		n := c.peers[2].node
		c.network.Isolate(c.address(1))
		time.Sleep(2 * starvedDelay)
		s, suspects := n.failover.state(n.groups.get(1))
		require.False(t, suspects, "the leader may only be late")
		require.Equal(t, starvedDelay, s.SchedulingDelay)
		require.Equal(t, clock.CommitTime(starvedDelay), s.ElectionTimeout)
	})
}

func TestStarvation_BriefDelaysAreNotReported(t *testing.T) {
	changes := 0
	m := starvationMonitor{cfg: Config{Logger: slog.New(slog.DiscardHandler), OnChange: func() { changes++ }}}
	now := time.Now()
	const long = time.Second
	for i, delay := range []time.Duration{long, long, 0, long, long, long} {
		require.False(t, m.starved.Load(), "before step %d", i)
		now = now.Add(starvedAfter / 2)
		m.step(now, delay)
	}
	m.step(now.Add(recoveredAfter), 0) // one sample does not end the starvation
	require.True(t, m.starved.Load())
	require.Equal(t, 1, changes)
}
