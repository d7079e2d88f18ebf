package raftnode

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

func detectSlow() option { return withConfig(func(cfg *Config) { cfg.DetectSlow = true }) }

func TestLatencyMonitor(t *testing.T) {
	simulate(t, "idle cluster", func(t *testing.T) {
		c := start(t, 3, detectSlow())
		slow := c.leader(1)
		time.Sleep(3 * election)
		for _, p := range c.running(slow) {
			c.network.Delay(c.address(slow.id), c.address(p.id), election/4, election/4)
		}
		slow.open(1) // empty batches cause all further intervals
		time.Sleep(10 * election)
		require.True(t, slow.node.Slow())
		slow.node.StepDown(t.Context(), 1, 0, 0)
		require.NotEqual(t, slow.id, c.leader(1).id)
		require.Contains(t, slow.log.String(), "much slower than its peers")

		c.delay(0)
		eventually(t, "recovery", func() bool { return !slow.node.Slow() })
		time.Sleep(3 * election)
		last := slow.lastIndex()
		time.Sleep((idleWriteElections + 1) * election)
		require.Equal(t, last, slow.lastIndex(), "a healthy, idle cluster writes nothing")
		require.Zero(t, slow.node.Stats(1).EntriesSkipped)
	})
	simulate(t, "all disks slow", func(t *testing.T) {
		const groups = 8
		var slow atomic.Bool
		c := start(t, 3, withGroups(groups), detectSlow(), withConfig(func(cfg *Config) {
			cfg.LogFS = errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if slow.Load() && op.Kind == errorfs.OpFileSyncData {
					time.Sleep(election * 7 / 10)
				}
				return nil
			}))
		}))
		leaders := func() (all []protocol.LeaderInfo) {
			for group := statemachine.GroupID(1); group <= groups; group++ {
				all = append(all, c.leader(group).node.Leader(group))
			}
			return all
		}
		time.Sleep(3 * election)
		before, leader := leaders(), c.leader(1)
		slow.Store(true)
		for range 10 {
			leader.node.Propose(1, leader.encode(1), testTimeout, func(error) {})
			time.Sleep(election / 2)
			leader.node.Propose(1, leader.encode(1), testTimeout, func(error) {})
			time.Sleep(election * 3 / 2)
		}
		slow.Store(false)
		time.Sleep(3 * election)
		require.Equal(t, before, leaders())
	})
}

func TestSlowNode_LeadsOnlyAsLastResort(t *testing.T) {
	// Node 1 is slow, and node 3 leads. Ties would otherwise go to node 1.
	test := func(name string, groups int, want statemachine.NodeID, depose func(*cluster, *peer)) {
		simulate(t, name, func(t *testing.T) {
			c := start(t, 3, withGroups(groups), withConfig(func(cfg *Config) {
				cfg.PeerSlow = func(node statemachine.NodeID) bool { return node == 1 }
			}))
			for i := range groups {
				c.transfer(statemachine.GroupID(i+1), c.peers[3])
			}
			time.Sleep(election)
			c.peers[1].node.health.slow.Store(&leadership.LatencySample{Slow: true})
			depose(c, c.peers[3])
			for i := range groups {
				require.Equal(t, want, c.leader(statemachine.GroupID(i+1), c.peers[3]).id)
			}
		})
	}
	test("resign", 2, 2, func(c *cluster, leader *peer) { leader.resign() })
	test("fast failover", 1, 2, (*cluster).requireFastFailover)
	test("longest log", 1, 1, func(c *cluster, leader *peer) {
		c.network.BlackHole(c.address(3), c.address(2))
		leader.send(1)
		leader.stop()
	})
}
