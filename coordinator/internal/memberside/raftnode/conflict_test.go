package raftnode

import (
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// newConflictInbound returns a node whose replica of group 2 is in term 5. It has entries 1 to 10
// of term 4, and has committed 8. Entry 8 has the key 88.
func newConflictInbound() (*testInbound, *replica) {
	c := newTestInbound()
	c.rules.election = election
	r := c.rules.groups.get(2)
	r.saved.Store(&raftpb.State{Term: 5, Commit: 8})
	r.recent.observe(&raftpb.Update{EntriesToSave: []raftpb.Entry{{Index: 8, Term: 4, Key: 88}}}, 0)
	r.startTerm = 4
	r.onChange = func() {}
	return c, r
}

func replicateAfter(index, term uint64, entries ...raftpb.Entry) raftpb.Message {
	return raftpb.Message{Type: raftpb.Replicate, ShardID: 2, From: 2, To: 1, Term: 5, LogIndex: index, LogTerm: term, Entries: entries}
}

func TestConflict_Detection(t *testing.T) {
	withKey := func(m raftpb.Message, index, key uint64) raftpb.Message {
		m.HintHigh = index
		m.Hint = key
		return m
	}
	deposed := replicateAfter(8, 3)
	deposed.Term = 4
	for name, test := range map[string]struct {
		message  raftpb.Message
		conflict bool
	}{
		"same entries":                             {replicateAfter(7, 4, raftpb.Entry{Index: 8, Term: 4, Key: 88}, raftpb.Entry{Index: 9, Term: 5}), false},
		"replaces uncommitted entries":             {replicateAfter(8, 4, raftpb.Entry{Index: 9, Term: 5}), false},
		"follows another uncommitted one":          {replicateAfter(9, 5), false},
		"past the end":                             {replicateAfter(20, 5), false},
		"from the beginning":                       {replicateAfter(0, 0, raftpb.Entry{Index: 1, Term: 4}), false},
		"from a deposed leader":                    {deposed, false},
		"same previous key":                        {withKey(replicateAfter(8, 4), 8, 88), false},
		"key of an earlier previous entry":         {withKey(replicateAfter(8, 4), 7, 77), false},
		"other previous term":                      {replicateAfter(8, 5), true},
		"other previous key":                       {withKey(replicateAfter(8, 4), 8, 99), true},
		"shorter log":                              {replicateAfter(5, 4, raftpb.Entry{Index: 6, Term: 5}), true},
		"other entry of the same term":             {replicateAfter(7, 4, raftpb.Entry{Index: 8, Term: 4, Key: 99}), true},
		"other uncommitted entry of the same term": {replicateAfter(8, 4, raftpb.Entry{Index: 9, Term: 4, Key: 99}, raftpb.Entry{Index: 10, Term: 5}), true},
		"later entry of an earlier term":           {replicateAfter(20, 3), true},
	} {
		t.Run(name, func(t *testing.T) {
			c, r := newConflictInbound()
			require.NoError(t, c.receiveMessages(node2, frameOf(t, test.message)))
			require.Equal(t, test.conflict, r.conflictsWith(2))
			require.Equal(t, test.conflict, len(c.batches[0].Requests) == 0)
			require.Empty(t, c.rollbacks)
		})
	}

	t.Run("snapshot", func(t *testing.T) {
		c, _ := newConflictInbound()
		for _, term := range []uint64{4, 5} {
			r, err := c.rules.incomingChunk(node2, &raftpb.Chunk{ShardID: 2, From: 2, ReplicaID: 1, Index: 7, Term: term})
			require.NoError(t, err)
			require.Equal(t, term == 4, r != nil)
		}
	})

	t.Run("a snapshot has replaced the entry", func(t *testing.T) {
		c, r := newConflictInbound()
		r.recent.observe(&raftpb.Update{Snapshot: raftpb.Snapshot{Index: 8}}, 0)
		require.NoError(t, c.receiveMessages(node2, frameOf(t, withKey(replicateAfter(8, 4), 8, 0)))) // the key in fakeLog
		require.False(t, r.conflictsWith(2))
	})

	t.Run("the entry is not synced yet", func(t *testing.T) {
		c, r := newConflictInbound()
		u := raftpb.Update{EntriesToSave: entryRange(9, 3*recentCovered, 4)}
		r.tail.take(&u)
		r.recent.observe(&u, len(u.EntriesToSave))
		require.NoError(t, c.receiveMessages(node2, frameOf(t, replicateAfter(10, 4, raftpb.Entry{Index: 11, Term: 4, Key: 1}))))
		require.True(t, r.conflictsWith(2))
	})

	t.Run("the sender adds the previous key", func(t *testing.T) {
		c, _ := newConflictInbound()
		m := replicateAfter(8, 4)
		m.From, m.To = 1, 2
		require.Equal(t, []raftpb.Message{withKey(m, 8, 88)}, c.rules.outgoing([]raftpb.Message{m}))
	})
}

func TestConflict_PeerIsIgnored(t *testing.T) {
	c, _ := newConflictInbound()
	require.NoError(t, c.receiveMessages(node2, frameOf(t, replicateAfter(8, 5), heartbeat())))
	require.Empty(t, c.batches[0].Requests)
}

func TestConflict_SecondLeaderOfTerm(t *testing.T) {
	c, r := newConflictInbound()
	r.leader.set(r.id, 5)
	m := heartbeat()
	for _, m.Term = range []uint64{4, 6, 5} {
		require.NoError(t, c.receiveMessages(node2, frameOf(t, m)))
		require.Equal(t, m.Term == 5, r.conflictsWith(2))
	}
}

func TestConflict_CopyInNewHistoryIsNotRolledBack(t *testing.T) {
	c, r := newConflictInbound()
	r.startTerm = 3
	m := heartbeat()
	m.Commit = 11
	require.NoError(t, c.receiveMessages(node2, frameOf(t, m)))
	require.Empty(t, c.batches[0].Requests)
	require.Empty(t, c.rollbacks)
	require.True(t, r.conflictsWith(2))
}
