package raftnode

import (
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

func entryRange(first, last, term uint64) (entries []raftpb.Entry) {
	for index := first; index <= last; index++ {
		entries = append(entries, raftpb.Entry{Index: index, Term: term})
	}
	return entries
}

// newUnsyncedTail returns a tail in term 5 that is durable up to index 10. Entries 11 to 14 are
// being written.
func newUnsyncedTail() *logTail {
	var tail logTail
	tail.init(raftpb.State{Term: 5}, 10)
	tail.take(&raftpb.Update{EntriesToSave: entryRange(11, 14, 4)})
	return &tail
}

func acknowledgment(term, index uint64) raftpb.Message {
	return raftpb.Message{Type: raftpb.ReplicateResp, ShardID: 2, From: 2, To: 1, Term: term, LogIndex: index}
}

func TestLogTail_Take(t *testing.T) {
	for name, tt := range map[string]struct {
		update    raftpb.Update
		ordinary  bool
		unwritten int
		last      uint64
	}{
		"offered again": {raftpb.Update{EntriesToSave: entryRange(11, 14, 4)}, true, 0, 14},
		"more entries":  {raftpb.Update{EntriesToSave: entryRange(11, 16, 4)}, true, 2, 16},
		"commit":        {raftpb.Update{State: raftpb.State{Term: 5, Commit: 12}}, true, 0, 14},
		"term":          {raftpb.Update{State: raftpb.State{Term: 6}}, false, 0, 14},
		"vote":          {raftpb.Update{State: raftpb.State{Term: 5, Vote: 2}}, false, 0, 14},
		"overwritten":   {raftpb.Update{EntriesToSave: entryRange(11, 16, 5)}, false, 6, 16},
		"shortened":     {raftpb.Update{EntriesToSave: entryRange(8, 9, 4)}, false, 2, 9},
		"snapshot":      {raftpb.Update{Snapshot: raftpb.Snapshot{Index: 9, Term: 5}}, false, 0, 9},
		"membership":    {raftpb.Update{EntriesToSave: []raftpb.Entry{{Index: 15, Type: raftpb.ConfigChangeEntry}}}, false, 1, 15},
	} {
		t.Run(name, func(t *testing.T) {
			tail := newUnsyncedTail()
			unwritten, ordinary := tail.take(&tt.update)
			require.Equal(t, tt.ordinary, ordinary)
			require.Len(t, unwritten.EntriesToSave, tt.unwritten)
			require.Equal(t, tt.last, tail.last.Load())
		})
	}
}

func TestLogTail_HidesUnsyncedEntries(t *testing.T) {
	tail := newUnsyncedTail()
	tail.durable.Store(12)
	u := raftpb.Update{
		EntriesToSave:        entryRange(11, 14, 4),
		CommittedEntries:     entryRange(9, 13, 4),
		MoreCommittedEntries: true,
		UpdateCommit:         raftpb.UpdateCommit{StableLogTo: 14, StableLogTerm: 4, Processed: 13},
	}
	tail.hideUnsynced(&u)
	require.Equal(t, raftpb.Update{
		EntriesToSave:    entryRange(11, 12, 4),
		CommittedEntries: entryRange(9, 12, 4),
		UpdateCommit:     raftpb.UpdateCommit{StableLogTo: 12, StableLogTerm: 4, Processed: 12},
	}, u)
}

func TestLogTail_HoldsAcknowledgments(t *testing.T) {
	tail := newUnsyncedTail()
	// step returns what the replica sends once its log is synced up to durable.
	step := func(durable uint64, messages ...raftpb.Message) []raftpb.Message {
		u := raftpb.Update{EntriesToSave: entryRange(tail.durable.Swap(durable)+1, 14, 4), Messages: messages}
		tail.hideUnsynced(&u)
		return u.Messages
	}
	rejection := acknowledgment(5, 20)
	rejection.Reject = true
	prompt := []raftpb.Message{acknowledgment(5, 10), rejection, heartbeat()}
	require.Equal(t, prompt, step(10, prompt...))
	require.Empty(t, step(10, acknowledgment(5, 12), acknowledgment(5, 11), acknowledgment(4, 14)))
	require.Equal(t, []raftpb.Message{acknowledgment(5, 11)}, step(11))
	require.Equal(t, []raftpb.Message{acknowledgment(5, 12)}, step(13), "entry 13 was not compared with the leader's")

	require.Empty(t, step(13, acknowledgment(5, 14)))
	tail.take(&raftpb.Update{State: raftpb.State{Term: 6}})
	require.Empty(t, step(14))
}

func TestClampAcknowledgment(t *testing.T) {
	c := newTestInbound()
	r := c.rules.groups.get(2)
	r.followers.get(2, 5)
	require.NoError(t, c.receiveMessages(node2, frameOf(t, acknowledgment(5, 13))))
	require.Equal(t, []raftpb.Message{acknowledgment(5, 10)}, c.batches[0].Requests)
	require.Equal(t, []raftpb.Message{acknowledgment(5, 12)}, newDeferredAcknowledgments(r, 10, 12))
	require.Equal(t, []raftpb.Message{acknowledgment(5, 13)}, newDeferredAcknowledgments(r, 12, 14))
	require.Empty(t, newDeferredAcknowledgments(r, 14, 15))

	ofLearner := acknowledgment(5, 13)
	ofLearner.From = 7<<32 | 2
	c.rules.clampAcknowledgment(&ofLearner)
	require.EqualValues(t, 10, ofLearner.LogIndex)

	c.rules.rolledBack.Store(true)
	c.rules.deliverAfterSync(newDeferredAcknowledgments(r, 10, 12))
	require.Len(t, c.batches, 1)
}
