package raftnode

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

func TestPropose_Outcome(t *testing.T) {
	simulate(t, "no leader", func(t *testing.T) {
		c := newCluster(t, 3)
		p := c.peers[1]
		require.NoError(t, p.start())
		err := p.propose(1, p.encode(1), 10*election)
		require.ErrorIs(t, err, ErrNotReady)
	})

	simulate(t, "too large", func(t *testing.T) {
		c := start(t, 1)
		p := c.peers[1]
		p.send(1)
		err := p.propose(1, make([]byte, logBytes), election)
		require.ErrorIs(t, err, dragonboat.ErrPayloadTooBig)
	})

	simulate(t, "timeout too short", func(t *testing.T) {
		c := start(t, 1)
		p := c.peers[1]
		p.send(1)
		err := p.propose(1, p.encode(1), -time.Second)
		require.NoError(t, err)
	})

	simulate(t, "isolated leader", func(t *testing.T) {
		c := start(t, 3)
		isolated := c.leader(1)
		isolated.send(1)
		c.network.Isolate(c.address(isolated.id))
		data := isolated.encode(1)
		err := isolated.propose(1, data, 3*election)
		require.ErrorIs(t, err, ErrNotReady)
		// Proposing the same batch again resolves the outcome.
		c.network.HealAll()
		isolated.mustPropose(1, data)
		require.EqualValues(t, 2, isolated.session(1).LastBatch)
	})

	simulate(t, "applied through a snapshot", func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		follower := c.other(leader)
		follower.send(1)
		// The follower can send but not receive, so its proposal commits without it.
		for _, p := range c.peers {
			if p != follower {
				c.network.Partition(c.address(p.id), c.address(follower.id))
			}
		}
		outcome := make(chan error, 1)
		follower.node.Propose(1, follower.encode(1), 4*election, func(err error) { outcome <- err })
		applied := statemachine.Applied{Session: follower.sessions[0], Number: 2}
		leader.sinks[0].awaitEvent(t, applied)
		require.EqualValues(t, 1, follower.session(1).LastBatch)
		leader.compactLog()
		require.ErrorIs(t, <-outcome, ErrNotReady)
		c.network.HealAll()
		sink := follower.sinks[0]
		sink.awaitSnapshot(t)
		require.NotZero(t, follower.node.Stats(1).SnapshotsInstalled)
		require.EqualValues(t, 2, follower.session(1).LastBatch)
		sink.mu.Lock()
		defer sink.mu.Unlock()
		require.False(t, sink.has(applied), "entries in a snapshot produce no events")
	})

	simulate(t, "pending at Close", func(t *testing.T) {
		c := start(t, 3)
		isolated := c.leader(1)
		isolated.send(1)
		c.network.Isolate(c.address(isolated.id))
		outcome := make(chan error, 1)
		isolated.node.Propose(1, isolated.encode(1), time.Minute, func(err error) { outcome <- err })
		require.NoError(t, isolated.node.Close())
		require.Len(t, outcome, 1)
		require.ErrorIs(t, <-outcome, ErrClosed)
	})

	simulate(t, "after Close", func(t *testing.T) {
		c := start(t, 1)
		p := c.peers[1]
		require.NoError(t, p.node.Close())
		err := p.propose(1, p.encode(1), time.Second)
		require.ErrorIs(t, err, ErrClosed)
	})
}

func TestRead(t *testing.T) {
	simulate(t, "linearizable", func(t *testing.T) {
		c := start(t, 3)
		writer := c.leader(1)
		for i := range 20 {
			id := writer.acquire(1, fmt.Sprintf("key-%d", i), time.Hour)
			for _, reader := range c.peers {
				require.True(t, reader.holds(id))
			}
		}
	})

	simulate(t, "isolated leader", func(t *testing.T) {
		c := start(t, 3)
		isolated := c.leader(1)
		isolated.send(1)
		c.network.Isolate(c.address(isolated.id))
		// The context ends during the first attempt, and then during a later one.
		for _, limit := range []time.Duration{election, 4 * election} {
			ctx, cancel := context.WithTimeout(context.Background(), limit)
			err := isolated.node.Read(ctx, 1, func(*statemachine.Machine) { require.Fail(t, "unexpected read") })
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.ErrorIs(t, err, ErrNotReady)
			require.ErrorContains(t, err, "group 1")
			if limit > election {
				require.True(t, errors.Is(err, protocol.ErrRequestTimeout) || errors.Is(err, dragonboat.ErrShardNotReady),
					"cause missing from %q", err)
			}
		}
		c.leader(1, isolated).send(1)
		c.network.HealAll()
		isolated.read(1)
	})

	simulate(t, "retries across a leader change", func(t *testing.T) {
		c := start(t, 3)
		dead := c.leader(1)
		dead.send(1)
		dead.stop()
		c.other(dead).read(1)
	})

	simulate(t, "retries as soon as a new leader is known", func(t *testing.T) {
		var drop atomic.Bool
		c := start(t, 3, withTap(func(m raftpb.Message, _ func()) bool { return m.Type == raftpb.ReadIndex && drop.Swap(false) }))
		leader := c.leader(1)
		reader := c.other(leader)
		reader.send(1)
		drop.Store(true)
		began, result := time.Now(), make(chan error, 1)
		go func() { result <- reader.node.Read(t.Context(), 1, func(*statemachine.Machine) {}) }()
		eventually(t, "dropped request", func() bool { return !drop.Load() })
		c.transfer(1, c.other(leader, reader))
		require.NoError(t, <-result)
		require.Less(t, time.Since(began), election, "the first attempt times out after two election timeouts")
	})

	simulate(t, "retries early if a new leader drops the request", func(t *testing.T) {
		var drop atomic.Bool
		c := start(t, 3, withTap(func(m raftpb.Message, _ func()) bool { return m.Type == raftpb.ReadIndex && drop.Swap(false) }))
		leader := c.leader(1)
		c.transfer(1, c.other(leader))
		drop.Store(true)
		began := time.Now()
		leader.read(1)
		require.False(t, drop.Load())
		require.Less(t, time.Since(began), election)
	})

	simulate(t, "canceled context", func(t *testing.T) {
		p := start(t, 1).peers[1]
		p.send(1)
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		for range 100 {
			err := p.node.Read(ctx, 1, func(*statemachine.Machine) { require.Fail(t, "unexpected read") })
			require.ErrorIs(t, err, context.Canceled)
		}
	})

	simulate(t, "interrupted by Close", func(t *testing.T) {
		c := newCluster(t, 3)
		p := c.peers[1]
		require.NoError(t, p.start()) // no quorum, so Read blocks
		result := make(chan error, 1)
		go func() { result <- p.node.Read(context.Background(), 1, func(*statemachine.Machine) {}) }()
		time.Sleep(election)
		require.NoError(t, p.node.Close())
		require.ErrorIs(t, <-result, ErrClosed)
		require.ErrorIs(t, p.node.Read(context.Background(), 1, nil), ErrClosed)
		require.ErrorIs(t, p.node.Transfer(1, 2), ErrClosed)
	})
}

func TestWaitKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		p := c.other(leader)
		watchFree := func(key string) <-chan error {
			node, done := p.node, make(chan error, 1)
			go func() { done <- node.WaitKey(t.Context(), 1, key, protocol.Key{}.Digest()) }()
			synctest.Wait()
			return done
		}
		result := func(done <-chan error) error {
			eventually(t, "WaitKey to return", func() bool { return len(done) > 0 })
			return <-done
		}
		a, b := watchFree("a"), watchFree("b")
		leader.acquire(1, "a", time.Hour)
		require.NoError(t, result(a))
		require.NoError(t, result(watchFree("a")), "changed before the call")
		require.Empty(t, b)

		c.partition(p)
		leader.acquire(1, "b", time.Hour)
		leader.compactLog()
		c.network.HealAll()
		require.NoError(t, result(b))
		p.read(1)
		require.NotZero(t, p.node.Stats(1).SnapshotsInstalled)

		later, never := watchFree("later"), watchFree("never")
		leader.acquire(1, "later", time.Hour)
		require.NoError(t, result(later))
		p.stop()
		require.ErrorIs(t, result(never), ErrClosed)
	})
}
