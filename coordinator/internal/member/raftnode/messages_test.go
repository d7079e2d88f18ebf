package raftnode

import (
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

func TestMessageRules_PausedProposals(t *testing.T) {
	c := newTestInbound()
	proposal := raftpb.Message{Type: raftpb.Propose, ShardID: 2, From: 2, To: 1}
	receive := func() []raftpb.Message {
		require.NoError(t, c.receiveMessages(node2, frameOf(t, proposal, heartbeat())))
		return c.batches[len(c.batches)-1].Requests
	}
	require.Equal(t, []raftpb.Message{proposal, heartbeat()}, receive())
	c.rules.groups.get(2).transfer.proposalsPaused.Store(true)
	require.Equal(t, []raftpb.Message{heartbeat()}, receive())
}

func TestMessageRules_TransferIgnoresExtraHeartbeats(t *testing.T) {
	const term = 5
	c := newTestInbound()
	running := &transfer{term: term, peers: map[catalog.ReplicaID]peerProgress{2: {}}}
	c.rules.groups.get(2).transfer.current.Store(running)
	respondedAfter := func(m raftpb.Message) int {
		m.ShardID = 2
		m.From = 2
		m.To = 1
		require.NoError(t, c.receiveMessages(node2, frameOf(t, m)))
		_, responded, _ := running.tally()
		return responded
	}
	require.Zero(t, respondedAfter(newExtraHeartbeatRespMessage(term)))
	require.Equal(t, 1, respondedAfter(raftpb.Message{Type: raftpb.HeartbeatResp, Term: term}))
}
