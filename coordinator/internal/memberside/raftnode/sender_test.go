package raftnode

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// senderTest runs the senders of node 1 at "a:1". Node 2 is at peerAddress.
type senderTest struct {
	*senders
	t           *testing.T
	network     *memnet.Network
	peerAddress string
	received    chan []byte
	losses      atomic.Int64
}

func newSenderTest(t *testing.T) *senderTest {
	s := &senderTest{t: t, network: memnet.New(1), peerAddress: "b:1", received: make(chan []byte, 100)}
	local, err := listen(s.network, 1, "a:1")
	require.NoError(t, err)
	t.Cleanup(local.Close)
	s.senders = newSenders(Config{
		Catalog:         newCatalog(2, 1),
		Network:         local,
		Resolve:         func(statemachine.NodeID) (string, error) { return s.peerAddress, nil },
		Unreachable:     func(statemachine.NodeID) bool { return false },
		ElectionTimeout: defaultElection,
	}, func(string) { s.losses.Add(1) })
	t.Cleanup(s.close)
	return s
}

func (s *senderTest) startPeer() *testNetwork {
	peer, err := listen(s.network, 2, s.peerAddress)
	require.NoError(s.t, err)
	s.t.Cleanup(peer.Close)
	peer.HandleRaft(func(_ *netstream.Stream, _ string, frame []byte) error {
		s.received <- frame
		return nil
	})
	return peer
}

func (s *senderTest) send(frame string) bool { return s.get(s.peerAddress).send([]byte(frame)) }

func (s *senderTest) dials() int { return int(s.network.Stats("a:1", s.peerAddress).Dials) }

func (s *senderTest) ping() {
	outbox[PingMessage]{2: {{To: 2}}}.send(s.senders)
}

func TestSender(t *testing.T) {
	const tick = defaultElection / electionTicks

	simulate(t, "frames wait for a slow dial", func(t *testing.T) {
		s := newSenderTest(t)
		s.startPeer()
		// Without TLS, a dial takes only two round trips.
		const roundTrip = regionRoundTrip * 3 / 2
		s.network.Delay("a:1", "b:1", roundTrip, roundTrip)
		s.ping()
		require.True(t, s.send("raft"))
		time.Sleep(2 * roundTrip)
		require.Len(t, s.received, 2)
		require.Equal(t, 1, s.dials())
		require.Zero(t, s.losses.Load())
		require.Equal(t, roundTrip, s.roundTrip())
	})

	simulate(t, "backs off while dials fail", func(t *testing.T) {
		s := newSenderTest(t)
		var failures []time.Time
		for len(failures) < 10 {
			require.False(t, s.send("lost"))
			if int(s.losses.Load()) > len(failures) {
				failures = append(failures, time.Now())
			}
			time.Sleep(time.Millisecond)
		}
		require.LessOrEqual(t, failures[1].Sub(failures[0]), tick)
		require.GreaterOrEqual(t, failures[9].Sub(failures[8]), defaultElection/4)
		s.startPeer()
		time.Sleep(defaultElection / 2)
		require.True(t, s.send("delivered"))
		require.Equal(t, "delivered", string(<-s.received))
	})

	simulate(t, "backs off if every stream ends", func(t *testing.T) {
		s := newSenderTest(t)
		s.startPeer().HandleRaft(func(*netstream.Stream, string, []byte) error { return errors.New("invalid") })
		for range 1000 {
			s.send("rejected")
			time.Sleep(defaultElection / 1000)
		}
		require.LessOrEqual(t, s.dials(), 6)
	})

	simulate(t, "replaces an idle stream that has stalled", func(t *testing.T) {
		s := newSenderTest(t)
		s.startPeer()
		s.get(s.peerAddress).connect()
		time.Sleep(time.Minute)
		require.Equal(t, 1, s.dials())
		s.network.Stall("a:1", "b:1")
		s.network.Stall("b:1", "a:1")
		time.Sleep(9 * time.Second)
		require.Equal(t, 2, s.dials())
		require.EqualValues(t, 1, s.losses.Load())
	})

	simulate(t, "closes an unused stream", func(t *testing.T) {
		s := newSenderTest(t)
		s.startPeer()
		old := s.get(s.peerAddress)
		for range 3 {
			s.get(s.peerAddress).send(nil)
			s.stopUnused()
		}
		require.NoError(t, old.ctx.Err())
		s.stopUnused()
		synctest.Wait()
		require.False(t, old.send(nil))
		require.Empty(t, s.byAddress)
	})

	simulate(t, "keeps a held sender", func(t *testing.T) {
		s := newSenderTest(t)
		held, release := s.hold(s.peerAddress)
		s.stopUnused()
		s.stopUnused()
		require.NoError(t, held.ctx.Err())
		release()
		s.stopUnused()
		require.NoError(t, held.ctx.Err(), "the next catch-up message must need no dial")
		s.stopUnused()
		require.Error(t, held.ctx.Err())
	})

	simulate(t, "side messages do not block", func(t *testing.T) {
		s := newSenderTest(t)
		s.startPeer()
		s.network.Isolate("b:1")
		start := time.Now()
		for range 10 * sideQueueFrames {
			s.ping()
			synctest.Wait()
		}
		require.Zero(t, time.Since(start))
		s.network.HealAll()
		synctest.Wait()
		require.Len(t, s.received, 1+sideQueueFrames)
	})

	simulate(t, "Dragonboat's context ends a send", func(t *testing.T) {
		s := newSenderTest(t)
		s.network.Isolate("b:1")
		raft := &raftTransport{senders: s.senders, rules: newTestRules(Config{}, nil)}
		ctx, cancel := context.WithTimeout(t.Context(), tick)
		defer cancel()
		connection, err := raft.GetConnection(ctx, "b:1")
		require.NoError(t, err)
		defer connection.Close()
		start := time.Now()
		require.NoError(t, connection.SendMessageBatch(raftpb.MessageBatch{}))
		require.Equal(t, tick, time.Since(start))
	})
}

// A proxy keeps the streams between the leader and a follower open, but forwards nothing.
func TestSender_FollowerCatchesUpAfterStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3)
		leader := c.leader(1)
		follower := c.other(leader)
		leader.open(1)
		time.Sleep(election)
		c.network.Stall(c.address(leader.id), c.address(follower.id))
		stalled := time.Now()
		leader.send(1)
		require.Less(t, follower.lastIndex(), leader.lastIndex())
		time.Sleep(10*time.Second - time.Since(stalled))
		require.Equal(t, leader.lastIndex(), follower.lastIndex())
	})
}
