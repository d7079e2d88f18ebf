package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

func TestOpen_DoesNotWaitForPeers(t *testing.T) {
	c := newCluster(t, 3)
	require.NoError(t, c.peers[2].start())
	sink := c.peers[2].sinks[0]
	sink.await(t, "initial state", func() bool { return len(sink.installed) > 0 })
	sink.mu.Lock()
	defer sink.mu.Unlock()
	require.Zero(t, sink.installed[0].Session)
}

// onBothNetworks runs a test on the in-memory network and over TCP.
func onBothNetworks(t *testing.T, test func(t *testing.T, network option)) {
	simulate(t, "memory", func(t *testing.T) { test(t, func(*cluster) {}) })
	t.Run("TCP", func(t *testing.T) {
		testutil.Integration(t)
		test(t, overTCP())
	})
}

func TestNode_ReplicasAgree(t *testing.T) {
	onBothNetworks(t, func(t *testing.T, network option) {
		c := start(t, 3, withGroups(2), network)
		for round := range 20 {
			for _, p := range c.running() {
				p.acquire(statemachine.GroupID(1+round%2), fmt.Sprintf("key-%d", round%5), time.Hour)
			}
		}
		for group := statemachine.GroupID(1); group <= 2; group++ {
			dump := c.peers[1].read(group)
			for _, p := range c.peers {
				require.Equal(t, dump, p.read(group))
			}
			c.requireEqualEvents(group)
		}
	})
}

// requireEqualEvents waits for all Sinks to catch up and compares their events.
func (c *cluster) requireEqualEvents(group statemachine.GroupID) {
	c.t.Helper()
	longest := 0
	for _, p := range c.peers {
		sink := p.sinks[group-1]
		sink.mu.Lock()
		longest = max(longest, len(sink.entries))
		sink.mu.Unlock()
	}
	var want any
	for _, p := range c.peers {
		sink := p.sinks[group-1]
		sink.await(c.t, "all events", func() bool { return len(sink.entries) >= longest })
		sink.mu.Lock()
		entries := sink.entries
		sink.mu.Unlock()
		if want == nil {
			want = entries[:longest]
		}
		require.Equal(c.t, want, entries[:longest], "node %d", p.id)
		for i := 1; i < longest; i++ {
			previous, next := entries[i-1], entries[i]
			require.LessOrEqual(c.t, previous.index, next.index)
			if previous.index == next.index { // an entry is delivered once for each session that it affects
				require.NotEqual(c.t, statemachine.SessionOf(previous.events[0]), statemachine.SessionOf(next.events[0]))
			}
		}
	}
}

func TestRestart_NewAddresses(t *testing.T) {
	onBothNetworks(t, func(t *testing.T, network option) {
		c := start(t, 3, shortLog(), network)
		c.peers[1].compactLog()
		dump := c.peers[1].read(1)
		restart := func(peers ...*peer) {
			for _, p := range peers {
				p.stop()
				c.move(p.id)
			}
			for _, p := range peers {
				require.NoError(t, p.start())
			}
			for _, p := range peers {
				require.Equal(t, dump, p.read(1))
			}
		}
		restart(c.other(c.leader(1)))
		restart(c.leader(1))
		restart(c.running()...)
	})
}

func TestNode_UnknownGroup(t *testing.T) {
	p := start(t, 1).peers[1]
	for _, group := range []statemachine.GroupID{0, 2} {
		require.ErrorIs(t, p.node.View(group, nil), ErrUnknownGroup)
		require.ErrorIs(t, p.node.Read(context.Background(), group, nil), ErrUnknownGroup)
		require.ErrorIs(t, p.node.Transfer(group, 1), ErrUnknownGroup)
		err := p.propose(group, nil, time.Second)
		require.ErrorIs(t, err, ErrUnknownGroup)
		require.Zero(t, p.node.Leader(group))
		require.Zero(t, p.node.Stats(group))
		require.Zero(t, p.node.Remaining(group, statemachine.Holder{TTL: time.Second}))
		_, busy := p.node.ApplyingSince(group)
		require.False(t, busy)
	}
}

func TestOpen_CleansUpAfterFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 1, withGroups(3))
		p := c.peers[1]
		p.send(1)
		p.stop()
		// Replace group 2's snapshot directory with a file, so that it cannot start.
		blocked, err := filepath.Glob(filepath.Join(p.dir(), "raft", "replicas", "*", "snapshot-part-*", "snapshot-2-1"))
		require.NoError(t, err)
		require.Len(t, blocked, 1)
		require.NoError(t, os.RemoveAll(blocked[0]))
		require.NoError(t, os.WriteFile(blocked[0], nil, 0o600))
		err = p.start()
		require.ErrorIs(t, err, ErrEngine)
		require.ErrorContains(t, err, "group 2")
		// The failed Open must have released everything.
		require.NoError(t, os.Remove(blocked[0]))
		require.NoError(t, p.start())
		p.send(1)
	})
}

// Package statemachine tests each kind of invalid entry. This test checks that
// all replicas treat them alike and keep running.
func TestNode_InvalidEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3)
		p := c.leader(1)
		lease := p.acquire(1, "held", time.Hour)

		p.send(1, statemachine.Acquire{Seq: 99}) // no keys and no TTL
		unknownSession, err := statemachine.AppendBatch(nil, statemachine.Batch{Session: 77, Owner: p.owner(), Number: 1})
		require.NoError(t, err)
		p.mustPropose(1, unknownSession)

		valid := p.encode(1)
		malformed := [][]byte{{0xff}, valid[:len(valid)/2], append(valid, 0), make([]byte, statemachine.MaxBatchBytes+1)}
		for _, data := range malformed {
			p.mustPropose(1, data)
			require.NoError(t, p.node.View(1, func(m *statemachine.Machine) {
				require.Equal(t, p.node.Stats(1).AppliedIndex, m.Meta().Applied)
			}))
			p.send(1)
		}

		dump := p.read(1)
		for _, other := range c.peers {
			require.Equal(t, dump, other.read(1))
			require.EqualValues(t, len(malformed), other.node.Stats(1).EntriesSkipped)
		}
		c.requireEqualEvents(1)
		other := c.other(p)
		other.stop()
		require.NoError(t, other.start())
		require.Equal(t, dump, other.read(1))
		require.True(t, other.holds(lease))
	})
}

func TestNode_SnapshotInstall(t *testing.T) {
	simulate(t, "after a partition", func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		lagging := c.other(leader)
		id := lagging.acquire(1, "own", time.Hour)
		lagging.acquire(1, "own", time.Hour) // queued behind the first request
		c.partition(lagging)
		leader.compactLog()
		c.network.HealAll()
		sink := lagging.sinks[0]
		sink.awaitSnapshot(t)
		require.NotZero(t, lagging.node.Stats(1).SnapshotsInstalled)
		require.Equal(t, leader.read(1), lagging.read(1))

		sink.mu.Lock()
		state := sink.installed[len(sink.installed)-1]
		sink.mu.Unlock()
		require.Equal(t, id.Session, state.Session)
		require.Equal(t, statemachine.BatchNumber(2), state.LastBatch)
		require.Len(t, state.Requests, 2)
		// Later entries produce events again.
		lagging.send(1)
		last := sink.entries[len(sink.entries)-1]
		require.Greater(t, last.index, state.Index)
	})

	simulate(t, "after downtime", func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		down := c.other(leader)
		down.acquire(1, "own", time.Hour)
		down.stop()
		leader.compactLog()
		require.NoError(t, down.start())
		down.send(1)
		require.NotZero(t, down.node.Stats(1).SnapshotsInstalled)
		require.Equal(t, leader.read(1), down.read(1))
		// The installed state survives a restart.
		down.stop()
		require.NoError(t, down.start())
		require.Equal(t, leader.read(1), down.read(1))
	})

	simulate(t, "under load", func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		lagging := c.other(leader)
		c.partition(lagging)
		leader.compactLog()
		c.network.HealAll()
		eventually(t, "snapshot install", func() bool {
			leader.acquire(1, fmt.Sprintf("key-%d", leader.seq), time.Hour)
			return lagging.node.Stats(1).SnapshotsInstalled > 0
		})
		require.Equal(t, leader.read(1), lagging.read(1))
	})
}

func TestSubscribe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3, shortLog())
		leader := c.leader(1)
		holder := c.other(leader)
		relay := c.other(leader, holder)
		id := holder.acquire(1, "first", time.Hour)
		relay.read(1)
		synctest.Wait()

		// The state and the leader are delivered before Subscribe returns.
		replaced, sink := newRecorder(), newRecorder()
		cancelReplaced := relay.node.Subscribe(1, holder.owner(), replaced)
		cancel := relay.node.Subscribe(1, holder.owner(), sink)
		cancelReplaced()
		require.Equal(t, []statemachine.SessionState{holder.session(1)}, sink.installed)
		require.Equal(t, []protocol.LeaderInfo{leader.node.Leader(1)}, sink.leaders)

		// Only the owner's events follow.
		leader.acquire(1, "other", time.Hour)
		holder.send(1)
		sink.awaitEvent(t, statemachine.Applied{Session: id.Session, Number: 2})
		require.Len(t, sink.entries, 1)

		// A snapshot replaces the missed events with a new state.
		c.partition(relay)
		holder.acquire(1, "missed", time.Hour)
		leader.compactLog()
		c.network.HealAll()
		sink.await(t, "snapshot install", func() bool { return len(sink.installed) > 1 })
		relay.read(1)
		require.Len(t, sink.installed[1].Requests, 2)
		holder.send(1)
		sink.awaitEvent(t, statemachine.Applied{Session: id.Session, Number: 4})

		c.transfer(1, holder)
		sink.await(t, "new leader", func() bool { return sink.leaders[len(sink.leaders)-1].Leader == holder.id })

		cancel()
		holder.send(1)
		relay.read(1)
		require.Len(t, sink.entries, 2)
		require.Empty(t, replaced.entries)
	})
}

// A subscriber needs neither a leader nor a replica that Dragonboat has opened.
func TestSubscribe_RightAfterOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3, shortLog())
		p := c.first()
		p.acquire(1, "held", time.Hour)
		owner := p.owner()
		want := p.session(1).Requests
		c.other(p).compactLog()
		time.Sleep(election) // for the snapshot of p
		for _, running := range c.running() {
			running.stop()
		}
		require.NoError(t, p.start())

		sink := newRecorder()
		p.node.Subscribe(1, owner, sink)
		sink.mu.Lock()
		defer sink.mu.Unlock()
		require.Equal(t, want, sink.installed[0].Requests)
		require.Zero(t, sink.leaders[0].Leader)
	})
}

// diskBytes returns the total size of the files under dir.
func diskBytes(t *testing.T, dir string) (bytes int64) {
	require.NoError(t, filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var info fs.FileInfo
			if info, err = entry.Info(); err == nil {
				bytes += info.Size()
			}
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil // renamed or removed during the walk
		}
		return err
	}))
	return bytes
}

// Pebble's own compactions must reclaim truncated entries, because Dragonboat's
// manual compactions are disabled.
func TestNode_LogSizeIsBounded(t *testing.T) {
	testutil.Nightly(t)
	c := start(t, 1, withConfig(func(cfg *Config) { cfg.SnapshotEntries = 1000 }))
	p := c.peers[1]
	p.send(1)
	duplicate := statemachine.Batch{Session: p.sessions[0], Owner: p.owner(), Number: 1} // duplicates grow only the log
	for seq := statemachine.Seq(1); seq <= 4; seq++ {
		duplicate.Commands = append(duplicate.Commands, statemachine.Acquire{
			Seq: seq, Claims: []statemachine.Claim{{Key: "k", Mode: statemachine.Exclusive}}, TTL: 1,
			Metadata:  string(make([]byte, statemachine.MaxMetadataBytes)),
			RequestID: string(make([]byte, statemachine.MaxRequestIDBytes)),
		})
	}
	data, err := statemachine.AppendBatch(nil, duplicate)
	require.NoError(t, err)
	const entries, rounds, callers = 42_000, 12, 50
	var peak int64
	for range rounds {
		var proposals sync.WaitGroup
		for range callers {
			proposals.Go(func() {
				for range entries / rounds / callers {
					result := make(chan error, 1)
					p.node.Propose(1, data, testTimeout, func(err error) { result <- err })
					<-result
				}
			})
		}
		proposals.Wait()
		peak = max(peak, diskBytes(t, p.raftDir()))
	}
	written := int64(entries) * int64(len(data))
	t.Logf("wrote %d MiB, at most %d MiB on disk", written>>20, peak>>20)
	require.NotZero(t, p.node.Stats(1).SnapshotsCreated)
	// Pebble keeps up to six write-ahead logs of 8 MiB each. The rest is tables that
	// await compaction.
	const bound = 80 << 20
	require.Greater(t, written, int64(2*bound))
	require.Less(t, peak, int64(bound))
}

// awaitIdle waits until the apply loop is idle.
func awaitIdle(t *testing.T, r *replica) {
	require.Eventually(t, func() bool {
		_, busy := r.applying.Since()
		return !busy
	}, testTimeout, time.Millisecond)
}

func TestApplyingSince(t *testing.T) {
	t.Run("blocked Sink", func(t *testing.T) {
		p := start(t, 1).peers[1]
		p.send(1)
		awaitIdle(t, p.node.replica(1))
		data := p.encode(1)
		sink := p.sinks[0]
		sink.mu.Lock()
		unblock := sync.OnceFunc(sink.mu.Unlock)
		defer unblock()
		done := make(chan error, 1)
		before := time.Now()
		p.node.Propose(1, data, election, func(err error) { done <- err })
		require.Eventually(t, func() bool {
			since, busy := p.node.ApplyingSince(1)
			return busy && !since.Before(before)
		}, testTimeout, time.Millisecond)
		unblock()
		<-done
		awaitIdle(t, p.node.replica(1))
	})
}

// Package host has a nil Node until Raft starts, and an administrator may call it before then.
func TestNode_NilHasNoReplicas(t *testing.T) {
	var n *Node
	require.ErrorIs(t, n.Commit(t.Context(), 1), ErrUnknownGroup)
	require.Zero(t, n.TransferSlack())
}
