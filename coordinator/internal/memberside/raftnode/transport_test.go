package raftnode

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

func TestTransport(t *testing.T) {
	network := memnet.New(1)
	join := func(node statemachine.NodeID, address string) Network {
		joined, err := listen(network, node, address)
		require.NoError(t, err)
		t.Cleanup(joined.Close)
		return joined
	}
	received := make(chan raftpb.MessageBatch, 1)
	resolve := func(node statemachine.NodeID) (string, error) { return string(rune('a'+node-1)) + ":1", nil }
	create := func(node statemachine.NodeID, address string) raftio.ITransport {
		cfg := Config{Network: join(node, address), Address: address, Node: node, Resolve: resolve, ElectionTimeout: testTimeout}
		return newTestTransport(cfg, idleGroups(2)).Create(config.NodeHostConfig{RaftAddress: address},
			func(b raftpb.MessageBatch) { received <- b },
			nil)
	}
	l, two := create(1, "a:1"), create(2, "b:1")
	require.NotEmpty(t, l.Name())
	defer two.Close()
	require.NoError(t, l.Start())

	t.Run("delivers messages", func(t *testing.T) {
		connection, err := two.GetConnection(context.Background(), "a:1")
		require.NoError(t, err)
		defer connection.Close()
		require.NoError(t, connection.SendMessageBatch(raftpb.MessageBatch{DeploymentId: 1, Requests: []raftpb.Message{heartbeat()}}))
		require.Equal(t, []raftpb.Message{heartbeat()}, (<-received).Requests)
	})

	t.Run("reports an unreachable peer", func(t *testing.T) {
		network.Partition("a:1", "c:1")
		l.(*raftTransport).rules.groups.get(2).leader.set(1, 5)
		connection, err := l.GetConnection(context.Background(), "c:1")
		require.NoError(t, err, "an error would trigger Dragonboat's own backoff")
		defer connection.Close()
		require.NoError(t, connection.SendMessageBatch(raftpb.MessageBatch{Requests: []raftpb.Message{
			{Type: raftpb.Heartbeat, ShardID: 2, From: 1, To: 3}, {Type: raftpb.Heartbeat, ShardID: 2, From: 1, To: 3},
		}}))
		require.Len(t, received, 1)
		require.Equal(t, []raftpb.Message{{Type: raftpb.Unreachable, ShardID: 2, From: 3, To: 1}}, (<-received).Requests)
	})

	require.NoError(t, l.Close())
	require.NoError(t, l.Close())
}

func TestRegistry(t *testing.T) {
	gone := errors.New("gone")
	r := &registry{resolve: func(id statemachine.NodeID) (string, error) {
		if id == 2 {
			return "", gone
		}
		return "a:1", nil
	}}
	address, key, err := r.Resolve(5, 1)
	require.NoError(t, err)
	require.Equal(t, "a:1", address)
	require.Equal(t, address, key)
	_, _, err = r.Resolve(5, 7<<32|2)
	require.ErrorIs(t, err, gone)
	_, _, err = r.Resolve(5, 0)
	require.ErrorContains(t, err, "no recipient")
}

// testInbound records what node 1 of a three-node, two-group cluster accepts.
type testInbound struct {
	*inbound
	batches   []raftpb.MessageBatch
	snapshots []raftpb.Chunk
	rollbacks []error
}

// fakeLog is a log that is durable up to index 10.
type fakeLog struct{ dragonboat.ReadonlyLogReader }

func (fakeLog) GetRange() (first, last uint64) { return 1, 10 }

func (fakeLog) Term(index uint64) (uint64, error) {
	if index > 10 {
		panic("Dragonboat would log an error for an index past the end of the log")
	}
	return 4, nil
}

func (fakeLog) Entries(low, _, _ uint64) ([]raftpb.Entry, error) {
	return []raftpb.Entry{{Index: low, Term: 4}}, nil
}

// idleGroups returns groups in which replica 1 runs with no leases or waiters.
func idleGroups(n int) groupTable {
	cfg := Config{Catalog: newCatalog(3, n)}
	groups := newGroupTable(cfg)
	for _, g := range groups {
		r := &replica{groupSlot: g, id: 1, raftLog: fakeLog{}, leader: newLeaderView(1), lag: newLagMonitor(election)}
		r.label = func(statemachine.NodeID) string { return "peer" }
		r.log = slog.New(slog.DiscardHandler)
		r.tail.init(raftpb.State{}, 10)
		r.running.Store(true)
		r.detector = &lockedDetector{detector: leadership.NewFailover(r.id)}
		g.replica.Store(r)
	}
	return groups
}

func newTestRules(cfg Config, groups groupTable) *messageRules {
	return newMessageRules(cfg, groups)
}

func newTestTransport(cfg Config, groups groupTable) *raftTransport {
	cfg.Catalog = newCatalog(3, len(groups))
	return newRaftTransport(cfg, newTestRules(cfg, groups))
}

func newTestInbound() *testInbound {
	c := &testInbound{}
	cfg := Config{Node: 1, OnRollback: func(err error) { c.rollbacks = append(c.rollbacks, err) }}
	raft := newTestTransport(cfg, idleGroups(2))
	raft.Create(config.NodeHostConfig{DeploymentID: 1},
		func(b raftpb.MessageBatch) { c.batches = append(c.batches, b) },
		func(chunk raftpb.Chunk) bool {
			c.snapshots = append(c.snapshots, chunk)
			return chunk.Index != 13
		})
	c.inbound = raft.inbound
	return c
}

var node2 = identity(2)

// heartbeat returns a valid message from node 2.
func heartbeat() raftpb.Message {
	return raftpb.Message{Type: raftpb.Heartbeat, ShardID: 2, From: 2, To: 1, Term: 5}
}

func frameOf(t *testing.T, messages ...raftpb.Message) []byte {
	frame, err := (&raftpb.MessageBatch{Requests: messages, DeploymentId: 1}).Marshal()
	require.NoError(t, err)
	return append([]byte{byte(FrameRaft)}, frame...)
}

// routeFrom2 is a valid route of a side message.
var routeFrom2 = Route{Group: 2, From: 2, To: 1}

func sideFrameOf[M SideMessage](messages ...M) []byte {
	return EncodeSideBatch(SideBatch[M]{Deployment: 1, Messages: messages})
}

func TestInbound_Messages(t *testing.T) {
	t.Run("valid", func(t *testing.T) {
		c := newTestInbound()
		require.NoError(t, c.receiveMessages(node2, frameOf(t, heartbeat(), heartbeat())))
		require.Len(t, c.batches, 1)
		require.Equal(t, []raftpb.Message{heartbeat(), heartbeat()}, c.batches[0].Requests)
	})

	t.Run("rejects local message types", func(t *testing.T) {
		for kind := raftpb.LocalTick; kind <= raftpb.LogQuery+2; kind++ {
			c := newTestInbound()
			m := heartbeat()
			m.Type = kind
			err := c.receiveMessages(node2, frameOf(t, heartbeat(), m))
			require.Equal(t, peerMessageTypes[kind], err == nil, "type %v: %v", kind, err)
			if err != nil {
				require.ErrorIs(t, err, errInvalidMessage)
				require.Empty(t, c.batches, "the whole frame must be dropped")
			}
		}
		for _, local := range []raftpb.MessageType{
			raftpb.LocalTick, raftpb.Election, raftpb.LeaderHeartbeat, raftpb.ConfigChangeEvent, raftpb.SnapshotStatus,
			raftpb.Unreachable, raftpb.CheckQuorum, raftpb.BatchedReadIndex, raftpb.InstallSnapshot, raftpb.LogQuery,
		} {
			require.False(t, peerMessageTypes[local], "%v", local)
		}
	})

	for _, test := range []struct {
		name   string
		mutate func(*raftpb.Message)
	}{
		{"no recipient", func(m *raftpb.Message) { m.To = 0 }},
		{"wrong recipient", func(m *raftpb.Message) { m.To = 2 }},
		{"forged sender", func(m *raftpb.Message) { m.From = 3 }},
		{"no sender", func(m *raftpb.Message) { m.From = 0 }},
		{"group zero", func(m *raftpb.Message) { m.ShardID = 0 }},
		{"unknown group", func(m *raftpb.Message) { m.ShardID = 3 }},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newTestInbound()
			m := heartbeat()
			test.mutate(&m)
			require.ErrorIs(t, c.receiveMessages(node2, frameOf(t, m)), errInvalidMessage)
			require.Empty(t, c.batches)
		})
	}

	t.Run("other cluster", func(t *testing.T) {
		c := newTestInbound()
		c.rules.local.deployment++
		require.ErrorIs(t, c.receiveMessages(node2, frameOf(t, heartbeat())), errInvalidMessage)
		require.Empty(t, c.batches)
	})

	t.Run("drops messages for other replicas", func(t *testing.T) {
		c, unhosted, other := newTestInbound(), heartbeat(), heartbeat()
		c.rules.groups[0].replica.Store(nil)
		unhosted.ShardID, other.To, other.Commit = 1, 7<<32|1, 99
		require.NoError(t, c.receiveMessages(node2, frameOf(t, unhosted, other, heartbeat())))
		require.Empty(t, c.rollbacks)
		require.Equal(t, []raftpb.Message{heartbeat()}, c.batches[0].Requests)
	})

	t.Run("drops all messages after a rollback", func(t *testing.T) {
		c := newTestInbound()
		delivered := func(kind raftpb.MessageType, commit uint64) bool {
			m := heartbeat()
			m.Type, m.Commit, c.batches = kind, commit, nil
			require.NoError(t, c.receiveMessages(node2, frameOf(t, m)))
			return len(c.batches) > 0
		}
		require.True(t, delivered(raftpb.Heartbeat, 10))
		require.True(t, delivered(raftpb.Replicate, 11), "the replica may only be lagging")
		require.False(t, delivered(raftpb.Heartbeat, 11))
		require.False(t, delivered(raftpb.Heartbeat, 12))
		require.False(t, delivered(raftpb.RequestVote, 0))
		require.Len(t, c.rollbacks, 1)
	})
}

// No frame causes a panic, and Dragonboat receives only messages that pass the checks.
func FuzzInbound(f *testing.F) {
	batch, err := (&raftpb.MessageBatch{DeploymentId: 1, Requests: []raftpb.Message{
		heartbeat(),
		{Type: raftpb.Replicate, ShardID: 1, From: 2, To: 1, Entries: []raftpb.Entry{{Index: 1, Term: 1, Cmd: []byte("command")}}},
	}}).Marshal()
	require.NoError(f, err)
	f.Add(append([]byte{byte(FrameRaft)}, batch...))
	f.Add(sideFrameOf(PingMessage{To: 1, Sent: 5}))
	f.Add(sideFrameOf(SuspicionMessage{Route: routeFrom2, Leader: 3, Term: 5}))
	f.Add(sideFrameOf(CommitMessage{Route: routeFrom2, Term: 5, Index: 9, EntryTerm: 4}))
	f.Add(sideFrameOf(HeartbeatMessage{Route: routeFrom2, Term: 5}))
	chunk, err := (&raftpb.Chunk{ShardID: 1, ReplicaID: 1, From: 2, Index: 7, Data: []byte("data")}).Marshal()
	require.NoError(f, err)
	f.Add(chunk)
	f.Fuzz(func(t *testing.T, frame []byte) {
		c := newTestInbound()
		_ = c.receiveMessages(node2, frame)
		for _, b := range c.batches {
			for _, m := range b.Requests {
				require.True(t, peerMessageTypes[m.Type])
				require.NoError(t, c.rules.checkRoute(node2, m.ShardID, m.From, m.To))
			}
		}
		_ = c.receiveChunk(node2, frame, noReply)
		for _, chunk := range c.snapshots {
			require.NoError(t, c.rules.checkRoute(node2, chunk.ShardID, chunk.From, chunk.ReplicaID))
		}
	})
}

func TestInbound_Chunks(t *testing.T) {
	chunk := raftpb.Chunk{ShardID: 1, ReplicaID: 1, From: 2, Index: 7, Data: []byte("data")}
	receive := func(c *testInbound, chunk raftpb.Chunk) error {
		frame, err := chunk.Marshal()
		require.NoError(t, err)
		return c.receiveChunk(node2, frame, noReply)
	}

	t.Run("valid", func(t *testing.T) {
		c := newTestInbound()
		require.NoError(t, receive(c, chunk))
		require.Equal(t, []byte("data"), c.snapshots[0].Data)
	})

	t.Run("rejected by Dragonboat", func(t *testing.T) {
		c := newTestInbound()
		rejected := chunk
		rejected.Index = 13
		require.ErrorContains(t, receive(c, rejected), "chunk rejected")
	})

	t.Run("forged sender", func(t *testing.T) {
		c := newTestInbound()
		forged := chunk
		forged.From = 3
		require.ErrorIs(t, receive(c, forged), errInvalidMessage)
		require.Empty(t, c.snapshots)
	})

	t.Run("unknown group", func(t *testing.T) {
		c := newTestInbound()
		misrouted := chunk
		misrouted.ShardID = 9
		require.ErrorIs(t, receive(c, misrouted), errInvalidMessage)
		require.Empty(t, c.snapshots)
	})

	t.Run("other replica", func(t *testing.T) {
		c, other := newTestInbound(), chunk
		other.ReplicaID = 7<<32 | 1
		require.ErrorIs(t, receive(c, other), ErrUnknownGroup)
		require.Empty(t, c.snapshots)
	})

	t.Run("corrupt frame", func(t *testing.T) {
		require.ErrorIs(t, newTestInbound().receiveChunk(node2, []byte{0xff, 0xff}, noReply), errInvalidMessage)
	})
}

func TestBatchEncoder(t *testing.T) {
	// receive returns the messages that arrive, and the number of frames.
	receive := func(e *batchEncoder, sent []raftpb.Message) (received []raftpb.Message, frames int) {
		c := newTestInbound()
		e.encode(raftpb.MessageBatch{DeploymentId: 1, Requests: sent}, func(frame []byte) {
			require.LessOrEqual(t, len(frame), netstream.MaxFrameBytes)
			require.NoError(t, c.receiveMessages(node2, frame))
		})
		for _, batch := range c.batches {
			received = append(received, batch.Requests...)
		}
		return received, len(c.batches)
	}

	t.Run("one frame per batch", func(t *testing.T) {
		var e batchEncoder
		for _, sent := range [][]raftpb.Message{{heartbeat(), heartbeat()}, {heartbeat()}} {
			received, frames := receive(&e, sent)
			require.Equal(t, sent, received)
			require.Equal(t, 1, frames)
		}
	})

	t.Run("splits a large batch", func(t *testing.T) {
		testutil.Integration(t)
		entries := []raftpb.Entry{{Index: 1, Cmd: make([]byte, 20<<20)}}
		var sent []raftpb.Message
		for i := range uint64(5) {
			sent = append(sent, raftpb.Message{Type: raftpb.Replicate, ShardID: 1, From: 2, To: 1, LogIndex: i, Entries: entries})
		}
		var e batchEncoder
		received, frames := receive(&e, sent)
		require.Greater(t, frames, 1)
		var order []uint64
		for _, m := range received {
			order = append(order, m.LogIndex)
		}
		require.Equal(t, []uint64{0, 1, 2, 3, 4}, order)
		require.Nil(t, e.buffer, "a large buffer is not kept")
	})
}

// Ideally a node sends each peer two frames per tick: heartbeats and responses.
// Concurrent Raft workers add a few. How many depends on scheduling, so this test
// needs an otherwise idle machine.
func TestTransport_BatchesHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		testutil.Nightly(t)
		const nodes, groups = 3, catalog.MaxGroups
		var frames atomic.Int64
		c := start(t, nodes, withGroups(groups), withConfig(func(cfg *Config) {
			cfg.Intercept = func(_, _ string, frame []byte, send func([]byte) error) error {
				frames.Add(1)
				return send(frame)
			}
		}))
		for group := statemachine.GroupID(1); group <= groups; group++ {
			c.first().send(group)
		}
		frames.Store(0)
		time.Sleep(5 * election)
		perTick := float64(frames.Load()) / (5 * electionTicks) / (nodes * (nodes - 1))
		require.Positive(t, perTick)
		require.Less(t, perTick, 6.0)
	})
}
