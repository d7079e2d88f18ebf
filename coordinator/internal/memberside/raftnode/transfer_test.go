package raftnode

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// startLedBy1 starts a cluster in which node 1 leads every group.
func startLedBy1(t *testing.T, nodes int, options ...option) *cluster {
	c := start(t, nodes, options...)
	for group := statemachine.GroupID(1); int(group) <= c.groups; group++ {
		c.transfer(group, c.peers[1])
		c.peers[1].send(group)
	}
	return c
}

// resign gives away every leadership, as a closing member does, and returns how long that took.
func (p *peer) resign() time.Duration {
	start := time.Now()
	p.node.RefuseLeadership(context.Background())
	var transfers sync.WaitGroup
	for i := range p.node.groups {
		transfers.Go(func() { p.node.StepDown(context.Background(), statemachine.GroupID(i+1), 0, i) })
	}
	transfers.Wait()
	return time.Since(start)
}

// A leader must not transfer to a member that cannot take over, because the group would stall until
// the next election.
func TestStepDown_AvoidsUnsuitablePeer(t *testing.T) {
	for name, fault := range map[string]func(c *cluster, p *peer){
		"stopped":     func(_ *cluster, p *peer) { p.stop() },
		"black-holed": func(c *cluster, p *peer) { c.network.Isolate(c.address(p.id)) },
		"resigned":    func(_ *cluster, p *peer) { p.resign() },
	} {
		simulate(t, name, func(t *testing.T) {
			c := startLedBy1(t, 5, withGroups(4))
			fault(c, c.peers[3])
			require.Less(t, c.peers[1].resign(), election/2)
			leaders := make(map[statemachine.NodeID]bool)
			for group := statemachine.GroupID(1); group <= 4; group++ {
				leaders[c.peers[1].node.Leader(group).Leader] = true
			}
			require.Equal(t, map[statemachine.NodeID]bool{2: true, 4: true, 5: true}, leaders)
		})
	}
}

func TestStepDown(t *testing.T) {
	const tick = election / electionTicks

	simulate(t, "skips a lagging peer", func(t *testing.T) {
		var lagging atomic.Bool
		c := startLedBy1(t, 3, withTap(func(m raftpb.Message, _ func()) bool {
			return lagging.Load() && m.Type == raftpb.Replicate && m.To == 2
		}))
		lagging.Store(true)
		c.peers[1].send(1)
		require.Less(t, c.peers[1].resign(), campaignTicks*tick)
		require.EqualValues(t, 3, c.peers[1].node.Leader(1).Leader)
	})

	// A target with entries left to apply ignores TimeoutNow, as if it were lost.
	simulate(t, "repeats TimeoutNow", func(t *testing.T) {
		var drops atomic.Int64
		c := startLedBy1(t, 3, withTap(func(m raftpb.Message, _ func()) bool {
			return m.Type == raftpb.TimeoutNow && drops.Add(-1) >= 0
		}))
		drops.Store(2)
		require.Less(t, c.peers[1].resign(), tick)
		require.EqualValues(t, 2, c.peers[1].node.Leader(1).Leader)
	})

	simulate(t, "under load", func(t *testing.T) {
		c := startLedBy1(t, 3)
		c.delay(tick / 10)
		data := c.peers[3].encode(1)
		var load sync.WaitGroup
		defer load.Wait()
		load.Go(func() {
			for range 100 {
				c.peers[3].node.Propose(1, data, election, func(error) {})
				time.Sleep(tick / 30)
			}
		})
		time.Sleep(tick / 2)
		require.Less(t, c.peers[1].resign(), 2*tick)
		require.EqualValues(t, 2, c.peers[1].node.Leader(1).Leader)
	})

	simulate(t, "while campaigning", func(t *testing.T) {
		c := startLedBy1(t, 3)
		c.delay(tick / 10)
		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() { c.peers[1].resign() })
		for c.peers[2].node.Leader(1).Leader != 0 {
			time.Sleep(tick / 20)
		}
		require.Less(t, c.peers[2].resign(), election)
		require.EqualValues(t, 3, c.peers[2].node.Leader(1).Leader)
	})

	simulate(t, "single node", func(t *testing.T) {
		require.Zero(t, startLedBy1(t, 1).peers[1].resign())
	})

	simulate(t, "no quorum", func(t *testing.T) {
		c := startLedBy1(t, 3)
		c.peers[2].stop()
		c.peers[3].stop()
		require.Less(t, c.peers[1].resign(), tick)
	})

	simulate(t, "isolated", func(t *testing.T) {
		c := startLedBy1(t, 3)
		time.Sleep(tick) // let responses in flight arrive
		c.network.Isolate(c.address(1))
		ctx, cancel := context.WithTimeout(t.Context(), tick)
		defer cancel()
		start := time.Now()
		c.peers[1].node.StepDown(ctx, 1, 0, 0)
		require.Equal(t, tick, time.Since(start))
		require.LessOrEqual(t, c.peers[1].resign(), election/2)
	})
}
