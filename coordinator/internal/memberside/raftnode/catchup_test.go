package raftnode

import (
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// beginCatchUp restarts the slow follower with entries to receive, and waits until they are on
// their way.
func (c *slowCluster) beginCatchUp() {
	c.slow.stop()
	c.fill(1, mebibyte)
	before := c.restartSlow(8 * megabit)
	for c.sent() < before+mebibyte/2 {
		time.Sleep(time.Millisecond)
	}
}

func TestCatchUp_EndsWhenLeaderStepsDown(t *testing.T) {
	simulate(t, "leader receives nothing", func(t *testing.T) {
		c := startSlow(t)
		c.beginCatchUp()
		// Without its peers' messages, the leader steps down but stays in its term.
		c.network.Partition(c.address(2), c.address(1))
		c.network.Partition(c.address(3), c.address(1))
		c.peers[2].stop()
		time.Sleep(5 * election)
		require.Zero(t, c.leader.node.Leader(1).Leader)

		c.replicates.Store(0)
		time.Sleep(5 * election)
		require.Zero(t, c.replicates.Load())
	})
}

func TestCatchUp_FollowerExchangesAddress(t *testing.T) {
	simulate(t, "five members", func(t *testing.T) {
		c := &slowCluster{cluster: start(t, 5)}
		c.leader = c.peers[1]
		c.slow = c.peers[3]
		c.transfer(1, c.leader)
		c.leader.acquire(1, "keeps the group awake", time.Hour)
		c.beginCatchUp()
		for _, id := range []statemachine.NodeID{2, 3} {
			c.peers[id].stop()
		}
		c.network.HealAll()
		c.mu.Lock()
		c.addresses[2], c.addresses[3] = c.addresses[3], c.addresses[2]
		c.mu.Unlock()
		for _, id := range []statemachine.NodeID{2, 3} {
			require.NoError(t, c.peers[id].start())
		}

		time.Sleep(10 * election)
		require.Equal(t, c.leader.node.Stats(1).AppliedIndex, c.slow.node.Stats(1).AppliedIndex)
	})
}

// Each attempt writes the whole state to the leader's disk.
func TestSnapshot_FailuresBackOff(t *testing.T) {
	simulate(t, "every attempt fails", func(t *testing.T) {
		const elections = 60
		c := startSlow(t, shortLog())
		c.failSnapshots.Store(true)
		c.needSnapshot(0, 0)
		time.Sleep(elections * election)
		require.Less(t, c.transfers.Load(), int64(elections/3))
		require.Greater(t, c.transfers.Load(), int64(3))
	})
}

func TestCatchUp_FollowerHasSomeEntries(t *testing.T) {
	f := newFollower(2)
	acknowledge := func(index uint64) { f.recordResponse(&raftpb.Message{LogIndex: index}, timing{}) }
	acknowledge(10)
	_, c := f.chooseAction(&raftpb.Message{LogIndex: 10, Entries: entryRange(11, 25, 1)}, 0, false)
	acknowledge(10)
	require.Empty(t, c.partial)
	acknowledge(20)
	require.Len(t, c.partial, 1)
}
