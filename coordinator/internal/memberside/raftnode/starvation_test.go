package raftnode

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// starvedDelay is a scheduling delay with which a fixed election timeout keeps no leader.
const starvedDelay = 2 * election

// starvable is a cluster of three whose nodes can be starved of CPU time. Node 1 leads at first.
type starvable struct {
	*cluster
	// These are indexed by node.
	delays     [4]atomic.Int64
	fastWrites [4]atomic.Bool // the node's writes do not wait for a CPU
}

func startStarvable(t *testing.T) *starvable {
	c := &starvable{}
	c.cluster = startLedBy1(t, 3, detectSlow(), withConfig(func(cfg *Config) {
		delay := &c.delays[cfg.Node]
		waitForCPU := func() { wait.Sleep(t.Context(), time.Duration(delay.Load())) }
		cfg.Scheduling = clock.NewSchedulingMonitor(waitForCPU)
		cfg.OnLogWrite = func(_ int, syncs bool) {
			if syncs && !c.fastWrites[cfg.Node].Load() {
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

// starveGradually starves all nodes, and raises the delay slowly enough to keep the leader.
func (c *starvable) starveGradually(final time.Duration) {
	for delay := election / 2; delay <= final; delay *= 2 {
		c.starve(delay, 1, 2, 3)
		time.Sleep(clock.CommitTime(delay))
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

// The next tick of a starved node can come several election timeouts after the response.
func TestStarvation_ResponseCountsUntilNextTick(t *testing.T) {
	simulate(t, "one late response", func(t *testing.T) {
		c := startStarvable(t)
		leader := c.peers[1]
		term := leader.node.Leader(1).Term
		c.network.Isolate(c.address(1))
		eventually(t, "step down", func() bool { return leader.node.Leader(1).Leader == 0 })
		for _, follower := range c.running(leader) {
			leader.node.failover.pinger.receive(follower.id, PingMessage{SchedulingDelay: clock.MaxSchedulingDelay})
		}
		time.Sleep(election)
		leader.node.groups.get(1).leader.recordResponse(term)
		time.Sleep(clock.MaxSchedulingDelay)
		require.Equal(t, term+1, leader.node.Leader(1).Term)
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

// If a ping carried the delay of the sender's peers, they would keep passing it to each other.
func TestStarvation_FailoverIsPromptAfterLoad(t *testing.T) {
	simulate(t, "all", func(t *testing.T) {
		c := startStarvable(t)
		c.starve(starvedDelay, 1, 2, 3)
		time.Sleep(10 * election)
		c.starve(0, 1, 2, 3)
		time.Sleep(time.Minute)
		leader := c.leader(1)
		start := time.Now()
		c.network.Isolate(c.address(leader.id))
		c.leader(1, leader)
		require.Less(t, time.Since(start), election)
	})
}

func TestStarvation_RequestsGetTimeToFinish(t *testing.T) {
	simulate(t, "all", func(t *testing.T) {
		c := startStarvable(t)
		c.starveGradually(starvedDelay)
		leader := c.leader(1)
		follower := c.other(leader)
		require.NoError(t, follower.propose(1, follower.encode(1), 2*election))
		_, err := leader.node.Membership(t.Context(), 1)
		require.NoError(t, err)
	})
}

func TestStarvation_TransferGetsTimeToFinish(t *testing.T) {
	simulate(t, "all", func(t *testing.T) {
		c := startStarvable(t)
		for i := range c.fastWrites {
			c.fastWrites[i].Store(true) // a transfer would allow for slow writes anyway
		}
		c.starveGradually(4 * starvedDelay)
		leader := c.leader(1)
		var transfers sync.WaitGroup
		defer transfers.Wait()
		transfers.Go(func() {
			leader.node.StepDown(t.Context(), 1, 0, 0)
			assert.NotContains(t, []statemachine.NodeID{0, leader.id}, leader.node.Leader(1).Leader, "after StepDown")
		})
		synctest.Wait()
		running := leader.node.groups.get(1).transfer.current.Load()
		target := func() statemachine.NodeID {
			running.mu.Lock()
			defer running.mu.Unlock()
			return running.target.Node()
		}
		eventually(t, "target", func() bool { return target() != 0 })
		follower := c.peers[target()]
		time.Sleep(election)
		require.Equal(t, follower.id, target(), "TimeoutNow is still repeated")

		eventually(t, "campaign", func() bool { return follower.node.Leader(1).Leader == 0 })
		start := time.Now()
		follower.node.RefuseLeadership(t.Context())
		require.Greater(t, time.Since(start), starvedDelay/2, "RefuseLeadership waits for the campaign")
	})
}

// Any successor would need node 2 for its quorum, and so would be as slow.
func TestStarvation_SlowLeaderStaysIfFollowerIsStarved(t *testing.T) {
	simulate(t, "leader and follower", func(t *testing.T) {
		c := startStarvable(t)
		leader := c.peers[1]
		c.fastWrites[2].Store(true) // only its scheduling delay shows that it is starved
		c.delays[2].Store(int64(starvedDelay))
		time.Sleep(4 * election)
		c.delays[1].Store(int64(starvedDelay))
		for range 40 {
			leader.node.Propose(1, leader.encode(1), testTimeout, func(error) {})
			time.Sleep(election)
			require.False(t, leader.node.Slow())
		}
	})
}

func TestStarvation_LateFollowerHasNotStalled(t *testing.T) {
	simulate(t, "all", func(t *testing.T) {
		c := startStarvable(t)
		c.starveGradually(4 * starvedDelay)
		leader := c.leader(1)
		for range 40 {
			leader.node.Propose(1, leader.encode(1), testTimeout, func(error) {})
			time.Sleep(starvedDelay)
			for _, p := range c.running() {
				report, _ := p.node.Report(1)
				require.Empty(t, report.Lags, "node %d", p.id)
			}
		}
	})
}

func TestPinger_DelayCountsUntilNextPingIsLate(t *testing.T) {
	p := newPinger(Config{ElectionTimeout: election}, nil, nil, nil)
	p.receive(2, PingMessage{SchedulingDelay: time.Hour})
	longest := clock.MaxSchedulingDelay
	delay, _ := p.peerDelays(time.Now().Add(clock.CommitTime(longest)))
	require.Equal(t, longest, delay)
	delay, _ = p.peerDelays(time.Now().Add(3 * clock.CommitTime(longest)))
	require.Zero(t, delay)
}

func TestStarvation_PollsOnlyForOwnLongDelay(t *testing.T) {
	for delay, want := range map[time.Duration]bool{clock.SaturationDelay: false, 2 * clock.SaturationDelay: true} {
		simulate(t, delay.String(), func(t *testing.T) {
			c := startStarvable(t)
			c.starve(delay, 2, 3)
			time.Sleep(4 * election)
			require.False(t, c.peers[1].node.cfg.shouldPoll(), "only its peers are busy")
			require.Equal(t, want, c.peers[2].node.cfg.shouldPoll())
		})
	}
}

// Only a TCP connection is polled, so this test runs in real time.
func TestStarvation_ReaderOfRaftStreamPolls(t *testing.T) {
	addresses := testutil.ReserveAddrs(t, 2)
	resolve := func(node statemachine.NodeID) (string, error) { return addresses[node-1], nil }
	create := func(node statemachine.NodeID) *raftTransport {
		address := addresses[node-1]
		network, err := listen(nil, node, address)
		require.NoError(t, err)
		t.Cleanup(network.Close)
		cfg := Config{Network: network, Address: address, Node: node, Resolve: resolve, ElectionTimeout: testTimeout}
		transport := newTestTransport(cfg, idleGroups(2))
		transport.Create(config.NodeHostConfig{RaftAddress: address}, func(raftpb.MessageBatch) {}, nil)
		t.Cleanup(func() { require.NoError(t, transport.Close()) })
		return transport
	}
	receiver, sender := create(1), create(2)
	// The receiver has no SchedulingMonitor, so the load on the machine cannot make it saturated.
	require.False(t, receiver.inbound.shouldPoll(), "a process that is not saturated must not poll")
	var asked atomic.Bool
	receiver.inbound.shouldPoll = func() bool {
		asked.Store(true)
		return false
	}
	require.NoError(t, receiver.Start())
	connection, err := sender.GetConnection(t.Context(), addresses[0])
	require.NoError(t, err)
	defer connection.Close()
	require.NoError(t, connection.SendMessageBatch(raftpb.MessageBatch{DeploymentId: 1, Requests: []raftpb.Message{heartbeat()}}))
	eventually(t, "the reader to ask whether to poll", asked.Load)
}

func TestStarvation_ExtendsFailoverTimeouts(t *testing.T) {
	simulate(t, "idle follower", func(t *testing.T) {
		c := startStarvable(t)
		c.starve(starvedDelay, 1, 3)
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
	const short = protocol.DefaultElectionTimeout / 10 // it extends only a shorter election timeout
	for i, delay := range []time.Duration{long, long, short, long, long, long} {
		require.False(t, m.starved.Load(), "before step %d", i)
		now = now.Add(starvedAfter / 2)
		m.step(now, delay)
	}
	m.step(now.Add(recoveredAfter), 0) // one sample does not end the starvation
	require.True(t, m.starved.Load())
	require.Equal(t, 1, changes)
}
