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
	respondedAfter := func(frame []byte) int {
		require.NoError(t, c.receiveMessages(node2, frame))
		_, responded, _ := running.tally()
		return responded
	}
	require.Zero(t, respondedAfter(sideFrameOf(HeartbeatMessage{Route: routeFrom2, Term: term, Response: true})))
	require.Equal(t, 1, respondedAfter(frameOf(t, raftpb.Message{Type: raftpb.HeartbeatResp, ShardID: 2, From: 2, To: 1, Term: term})))
}

func TestInbound_SideMessages(t *testing.T) {
	// Each function returns a frame whose first message is valid, and whose second has the route.
	for name, frame := range map[string]func(Route) []byte{
		"suspicion": func(r Route) []byte {
			return sideFrameOf(SuspicionMessage{Route: routeFrom2}, SuspicionMessage{Route: r})
		},
		"commit": func(r Route) []byte {
			return sideFrameOf(CommitMessage{Route: routeFrom2, Term: 6, Index: 9, EntryTerm: 4}, CommitMessage{Route: r})
		},
		"heartbeat": func(r Route) []byte {
			return sideFrameOf(HeartbeatMessage{Route: routeFrom2}, HeartbeatMessage{Route: r})
		},
	} {
		t.Run(name, func(t *testing.T) {
			// check receives a frame after prepare, and compares its effect and its error.
			check := func(frame []byte, prepare func(*testInbound), wantEffect bool, wantErr error) {
				t.Helper()
				c := newTestInbound()
				c.rules.groups.get(2).saved.Store(&raftpb.State{Term: 4, Commit: 7})
				c.rules.groups.get(2).leader.set(1, 4)
				if prepare != nil {
					prepare(c)
				}
				require.ErrorIs(t, c.receiveMessages(node2, frame), wantErr)
				require.Equal(t, wantEffect, len(c.batches)+len(c.rules.suspected) > 0)
			}
			valid := frame(routeFrom2)
			check(valid, nil, true, nil)
			check(frame(Route{Group: 2, From: 2, To: 7<<32 | 1}), nil, true, nil)
			check(valid, func(c *testInbound) { c.rules.groups.get(2).running.Store(false) }, false, nil)
			check(valid, func(c *testInbound) { c.rules.rolledBack.Store(true) }, false, nil)
			check(valid, func(c *testInbound) { c.rules.local.deployment++ }, false, errInvalidMessage)
			check(valid[:len(valid)-1], nil, false, errInvalidMessage)
			for _, invalid := range []Route{
				{Group: 2, From: 3, To: 1}, {Group: 2, From: 2, To: 3}, {Group: 0, From: 2, To: 1}, {Group: 3, From: 2, To: 1},
			} {
				check(frame(invalid), nil, false, errInvalidMessage)
			}
		})
	}

	t.Run("ping", func(t *testing.T) {
		c := newTestInbound()
		valid := PingMessage{To: 1, Sent: 5, Latency: 6, Slow: true}
		for _, invalid := range []PingMessage{{To: 3}, {To: 1, Sent: -1}, {To: 1, Echo: -1}, {To: 1, Latency: -1}, {To: 1, SchedulingDelay: -1}} {
			require.ErrorIs(t, c.receiveMessages(node2, sideFrameOf(valid, invalid)), errInvalidMessage)
		}
		require.Empty(t, c.rules.pinger.peers)
		require.NoError(t, c.receiveMessages(node2, sideFrameOf(valid)))
		require.Equal(t, valid, c.rules.pinger.peers[2].ping)
	})

	t.Run("unknown frame type", func(t *testing.T) {
		for _, frame := range [][]byte{nil, {0}, {byte(FrameHeartbeat + 1)}} {
			require.ErrorIs(t, newTestInbound().receiveMessages(node2, frame), errInvalidMessage)
		}
	})
}
