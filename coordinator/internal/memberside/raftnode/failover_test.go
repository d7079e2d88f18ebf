package raftnode

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/statemachine"
)

// requireFastFailover stops a node. All others must then serve reads of every group within a
// twentieth of the election timeout, on the fake clock, after at most one election.
func (c *cluster) requireFastFailover(dead *peer) {
	c.t.Helper()
	terms := map[statemachine.GroupID]uint64{}
	for group := statemachine.GroupID(1); int(group) <= c.groups; group++ {
		leader := c.leader(group)
		if terms[group] = leader.node.Leader(group).Term; leader == dead {
			terms[group]++
		}
	}
	dead.stop()
	start := time.Now()
	for _, p := range c.running() {
		p.node.SetPeerDown(dead.id, start)
	}
	for group, term := range terms {
		for _, p := range c.running() {
			p.read(group)
			// Dragonboat reports the election on another goroutine, which the read can overtake.
			// Wait lets that goroutine finish, and does not advance the clock.
			synctest.Wait()
			require.Equal(c.t, term, p.node.Leader(group).Term)
		}
	}
	require.Less(c.t, time.Since(start), election/20)
}

func TestFailover(t *testing.T) {
	for voters, groups := range map[int]int{3: 4, 5: 1, 7: 1} {
		simulate(t, fmt.Sprint(voters, " voters"), func(t *testing.T) {
			var dead [8]atomic.Bool // by node
			c := start(t, voters, withGroups(groups), withConfig(func(cfg *Config) {
				cfg.Unreachable = func(node statemachine.NodeID) bool { return dead[node].Load() }
			}))
			c.delay(time.Millisecond / 10)
			time.Sleep(3 * election)
			for range voters / 2 {
				leader := c.leader(1)
				dead[leader.id].Store(true)
				c.requireFastFailover(leader)
			}
		})
	}
	simulate(t, "learner and promoted voter", func(t *testing.T) {
		c := start(t, 5, withVoters(3))
		leader := c.leader(1, c.peers[4], c.peers[5])
		leader.promote(leader.addLearner(c.peers[4]))
		leader.addLearner(c.peers[5])
		time.Sleep(election)
		c.requireFastFailover(leader)
	})
	simulate(t, "campaign does not wait for a silent voter", func(t *testing.T) {
		c := start(t, 5)
		time.Sleep(time.Second) // all streams open
		c.other(c.leader(1)).stop()
		time.Sleep(time.Second) // the others find it silent
		c.requireFastFailover(c.leader(1))
	})
	simulate(t, "lowest ID lags", func(t *testing.T) {
		c := start(t, 3)
		leader := c.leader(1)
		c.network.BlackHole(c.address(leader.id), c.address(c.other(leader).id))
		leader.send(1)
		c.requireFastFailover(leader)
	})
	simulate(t, "lost proposal ends early", func(t *testing.T) {
		c := start(t, 3)
		leader, result := c.leader(1), make(chan error, 1)
		p := c.other(leader)
		c.network.BlackHole(c.address(p.id), c.address(leader.id))
		p.node.Propose(1, p.encode(1), testTimeout, func(err error) { result <- err })
		time.Sleep(time.Millisecond)
		c.requireFastFailover(leader)
		require.ErrorContains(t, <-result, "leader changed")
	})
	simulate(t, "late campaign is ignored", func(t *testing.T) {
		c := start(t, 3)
		old := c.leader(1)
		report := leadership.Suspicion{Leader: catalog.ReplicaID(old.id), Term: old.node.Leader(1).Term}
		c.requireFastFailover(old)
		time.Sleep(election)
		n := c.other(c.leader(1)).node
		n.failover.campaign(n.replica(1), report)
		time.Sleep(election)
		require.Equal(t, report.Term+1, n.Leader(1).Term)
	})
}
