package raftnode

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// The replica with the longest log misses the commit of a membership change, and then
// the leader stops. The others need its vote, which it refuses.
func TestElection_LongestLogMissedMembershipCommit(t *testing.T) {
	for name, test := range map[string]struct {
		voters  int
		action  catalog.Action // applies to node 4
		longest catalog.NodeID
		restart bool // nodes 2 and 3, after the leader has stopped
	}{
		"learner missed its promotion": {3, catalog.Promote, 4, false},
		"voters also restart":          {3, catalog.Promote, 4, true},
		"voter missed a removal":       {4, catalog.Remove, 3, false},
	} {
		simulate(t, name, func(t *testing.T) {
			// While change is set, the longest log gets no commit index that covers that
			// entry, and the other logs get no later entries.
			var change atomic.Uint64
			c := start(t, 4, withVoters(test.voters), withTap(func(m raftpb.Message, _ func()) bool {
				index := change.Load()
				if index == 0 || m.Type != raftpb.Replicate && m.Type != raftpb.Heartbeat {
					return false
				}
				if catalog.ReplicaID(m.To).Node() == test.longest {
					return m.Commit >= index
				}
				return m.LogIndex+uint64(len(m.Entries)) > index
			}))
			leader, longest := c.peers[1], c.peers[test.longest]
			eventually(t, "node 1 to lead", func() bool {
				current := c.peers[leader.node.Leader(1).Leader]
				if current != nil && current != leader {
					_ = current.node.Transfer(1, leader.id)
				}
				return current == leader
			})
			step := catalog.Step{Action: test.action, Replica: 4}
			if test.action == catalog.Promote {
				step.Replica = leader.addLearner(c.peers[4])
			}
			membership := leader.membership()
			time.Sleep(election)

			// The delay lets the leader append another entry before it commits the change.
			c.delay(election / 20)
			index := leader.lastIndex() + 1
			change.Store(index)
			go func() { _ = leader.node.Reconfigure(context.Background(), 1, step, membership.Index) }()
			synctest.Wait()
			leader.node.Propose(1, leader.encode(1), election, func(error) {})
			time.Sleep(election / 2)
			leader.stop()
			if test.action == catalog.Remove {
				c.peers[4].stop()
			}
			change.Store(0)
			require.Equal(t, index+1, longest.lastIndex())
			require.Equal(t, index, c.peers[2].lastIndex())

			if test.restart {
				c.peers[2].restart()
				c.peers[3].restart()
			}
			start := time.Now()
			require.Equal(t, longest, c.leader(1))
			require.Less(t, time.Since(start), 10*election)
			require.Equal(t, index, longest.membership().Index)
		})
	}
}

// lastIndex returns the index of the last entry in the log of group 1.
func (p *peer) lastIndex() uint64 {
	_, last := p.node.replica(1).raftLog.GetRange()
	return last
}

func TestInbound_CommitAnnouncement(t *testing.T) {
	// The log ends at index 10, its entries have term 4, and the commit index is 7.
	for name, test := range map[string]struct {
		commit, entryTerm uint64
		learns            bool
	}{
		"same entry":      {9, 4, true},
		"different entry": {9, 5, false},
		"missing entry":   {11, 4, false},
		"no entry term":   {11, 0, false},
		"already known":   {7, 4, false},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestInbound()
			c.rules.groups.get(2).saved.Store(&raftpb.State{Term: 4, Commit: 7})
			announcement := CommitMessage{Route: routeFrom2, Term: 6, Index: test.commit, EntryTerm: test.entryTerm}
			require.NoError(t, c.receiveMessages(node2, sideFrameOf(announcement)))

			var got, want []raftpb.Message
			for _, batch := range c.batches {
				got = append(got, batch.Requests...)
			}
			if test.learns {
				want = []raftpb.Message{{Type: raftpb.Replicate, ShardID: 2, From: 0, To: 1, Term: 6, LogIndex: 9, LogTerm: 4, Commit: 9}}
			}
			require.Equal(t, want, got)
		})
	}
}
