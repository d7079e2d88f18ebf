package raftnode

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// fakeDialer blocks each dial until the test completes it.
type fakeDialer struct {
	dials   chan chan dialResult // one result channel per dial
	reports chan uint64          // groups reported as unreachable
}

func newFakeDialer() *fakeDialer {
	return &fakeDialer{dials: make(chan chan dialResult, 100), reports: make(chan uint64, 100)}
}

func (b *fakeDialer) link(ctx context.Context, election time.Duration) *link {
	return newLink(ctx, election, func(ctx context.Context) (transport.Conn, error) {
		result := make(chan dialResult, 1)
		b.dials <- result
		select {
		case d := <-result:
			return d.conn, d.err
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}, func(group, _ uint64) { b.reports <- group })
}

// complete finishes the next dial with the given result.
func (b *fakeDialer) complete(d dialResult) { (<-b.dials) <- d }

// batchOf returns a batch with one heartbeat per group.
func batchOf(groups ...uint64) raftpb.MessageBatch {
	var batch raftpb.MessageBatch
	for _, group := range groups {
		batch.Requests = append(batch.Requests, raftpb.Message{Type: raftpb.Heartbeat, ShardID: group, From: 1, To: 2})
	}
	return batch
}

func TestLink(t *testing.T) {
	const long = 10 * testTimeout // makes a tick longer than the test
	refused := dialResult{err: errors.New("connection refused")}

	t.Run("dials lazily", func(t *testing.T) {
		b, conn := newFakeDialer(), &fakeConn{}
		s := b.link(context.Background(), long)
		defer s.Close()
		require.Empty(t, b.dials, "nothing to send yet")
		go b.complete(dialResult{conn: conn})
		require.NoError(t, s.SendMessageBatch(batchOf(1, 2)))
		require.NoError(t, s.SendMessageBatch(batchOf(1)))
		require.Len(t, conn.frames, 2)
		require.Empty(t, b.reports)
	})

	t.Run("reports each failure once per group", func(t *testing.T) {
		b := newFakeDialer()
		s := b.link(context.Background(), long)
		defer s.Close()
		go b.complete(refused)
		require.NoError(t, s.SendMessageBatch(batchOf(1, 2, 1)))
		require.NoError(t, s.SendMessageBatch(batchOf(2, 3)))
		require.Len(t, b.reports, 3)
		for _, group := range []uint64{1, 2, 3} {
			require.Equal(t, group, <-b.reports)
		}
		require.Empty(t, b.dials, "dialed during backoff")
		s.nextDial = time.Time{}
		go b.complete(refused)
		require.NoError(t, s.SendMessageBatch(batchOf(1)))
		require.EqualValues(t, 1, <-b.reports)
	})

	t.Run("resends on a new connection", func(t *testing.T) {
		b, broken, next := newFakeDialer(), &fakeConn{err: errors.New("broken")}, &fakeConn{}
		s := b.link(context.Background(), long)
		defer s.Close()
		go func() {
			b.complete(dialResult{conn: broken})
			b.complete(dialResult{conn: next})
		}()
		require.NoError(t, s.SendMessageBatch(batchOf(7)))
		require.Equal(t, 1, broken.closed)
		require.Len(t, next.frames, 1)
		require.EqualValues(t, 7, <-b.reports, "earlier batches may be lost")
		require.Empty(t, b.reports)
	})

	t.Run("backoff", func(t *testing.T) {
		b := newFakeDialer()
		s := b.link(context.Background(), time.Hour)
		defer s.Close()
		for _, minutes := range []time.Duration{6, 12, 24, 30, 30} {
			pause := minutes * time.Minute
			s.nextDial = time.Time{}
			go b.complete(refused)
			before := time.Now()
			require.NoError(t, s.SendMessageBatch(batchOf(1)))
			require.GreaterOrEqual(t, s.nextDial, before.Add(pause/2))
			require.LessOrEqual(t, s.nextDial, time.Now().Add(pause))
		}
		s.nextDial = time.Time{}
		conn := &fakeConn{}
		go b.complete(dialResult{conn: conn})
		require.NoError(t, s.SendMessageBatch(batchOf(1)))
		require.Less(t, s.backoff.Next(), 6*time.Minute, "success resets the backoff")
	})

	t.Run("backs off if every connection fails", func(t *testing.T) {
		dials := 0
		s := newLink(context.Background(), long, func(context.Context) (transport.Conn, error) {
			dials++
			return &fakeConn{err: errors.New("broken")}, nil
		}, func(uint64, uint64) {})
		defer s.Close()
		for range 1000 {
			require.NoError(t, s.SendMessageBatch(batchOf(1)))
		}
		require.LessOrEqual(t, dials, 2)
	})

	simulate(t, "does not block on a slow dial", func(t *testing.T) {
		b := newFakeDialer()
		s := b.link(context.Background(), 10*time.Millisecond)
		defer s.Close()
		require.NoError(t, s.SendMessageBatch(batchOf(1)))
		require.NoError(t, s.SendMessageBatch(batchOf(1)))
		require.Len(t, b.dials, 1, "the first dial is still pending")
		conn := &fakeConn{}
		b.complete(dialResult{conn: conn})
		for len(conn.frames) == 0 {
			require.NoError(t, s.SendMessageBatch(batchOf(1)))
		}
	})

	t.Run("Close cleans up a pending dial", func(t *testing.T) {
		late := &fakeConn{}
		s := newLink(context.Background(), 10*time.Millisecond, func(ctx context.Context) (transport.Conn, error) {
			<-ctx.Done()
			return late, nil
		}, func(uint64, uint64) {})
		require.NoError(t, s.SendMessageBatch(batchOf(1)))
		s.Close()
		require.Equal(t, 1, late.closed)
	})

	t.Run("canceled context", func(t *testing.T) {
		b := newFakeDialer()
		ctx, cancel := context.WithCancel(context.Background())
		s := b.link(ctx, long)
		cancel()
		require.NoError(t, s.SendMessageBatch(batchOf(1)))
		s.Close()
	})
}

// fakeNetwork returns a fakeConn for every dial unless it is down.
type fakeNetwork struct {
	transport.Network
	down  bool
	conns []*fakeConn
}

func (n *fakeNetwork) Dial(context.Context, string, string, transport.Kind) (transport.Conn, error) {
	if n.down {
		return nil, errors.New("the network is down")
	}
	conn := &fakeConn{}
	n.conns = append(n.conns, conn)
	return conn, nil
}

// Dragonboat closes a connection after a minute without traffic and opens a new
// one for the next message.
func TestLinkPool(t *testing.T) {
	network := &fakeNetwork{}
	addresses := map[statemachine.NodeID]string{1: "a:1", 2: "b:1"}
	cfg := Config{
		Network: network, Address: "a:1", Node: 1,
		Resolve: func(node statemachine.NodeID) (string, error) {
			if address, ok := addresses[node]; ok {
				return address, nil
			}
			return "", errors.New("unknown node")
		},
		ElectionTimeout: 10 * testTimeout,
	}
	l := newTestTransport(cfg, idleGroups(1)).Create(config.NodeHostConfig{}, func(raftpb.MessageBatch) {}, nil)
	send := func(address string) {
		connection, err := l.GetConnection(context.Background(), address)
		require.NoError(t, err)
		require.NoError(t, connection.SendMessageBatch(batchOf(1)))
		connection.Close()
	}

	send("b:1")
	send("b:1")
	require.Len(t, network.conns, 1, "the connection must be reused")
	require.Len(t, network.conns[0].frames, 2)
	require.Zero(t, network.conns[0].closed)

	network.conns[0].err = errors.New("peer restarted")
	send("b:1")
	require.Len(t, network.conns, 2)
	require.Len(t, network.conns[1].frames, 1, "the message must be resent on a new connection")

	network.down, network.conns[1].err = true, errors.New("broken")
	send("b:1")
	network.down = false
	send("b:1")
	require.Len(t, network.conns, 3, "an old failure must not delay the dial")
	require.Len(t, network.conns[2].frames, 1)

	addresses[2] = "b:2"
	send("b:2")
	require.Equal(t, 1, network.conns[2].closed, "the connection to the old address must be closed")
	require.Zero(t, network.conns[3].closed)

	require.NoError(t, l.Close())
	for _, conn := range network.conns {
		require.Equal(t, 1, conn.closed)
	}
}
