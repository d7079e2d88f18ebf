package raftnode

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/lni/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	mebibyte = 1 << 20
	megabit  = 1_000_000 / 8 // bytes per second at 1 Mbit/s

	// entriesToTruncate is enough to remove all earlier entries from a log that uses shortLog.
	entriesToTruncate = 60
)

func noReply([]byte) error { return nil }

// slowCluster is a cluster in which node 1 leads all groups, and node 3 is behind a slow link.
type slowCluster struct {
	*cluster
	leader, slow *peer

	transfers     atomic.Int64 // snapshot transfers to slow that have begun
	replicates    atomic.Int64 // Replicate messages
	failSnapshots atomic.Bool
	dropFromSlow  atomic.Bool  // drop the Raft messages that slow sends
	campaigns     atomic.Int64 // PreVote requests since limit was called
}

// startSlow starts a cluster with socket buffers as large as real ones can be.
func startSlow(t *testing.T, options ...option) *slowCluster {
	c := &slowCluster{}
	count := withConfig(func(cfg *Config) {
		messages := tap(func(m raftpb.Message, _ func()) bool {
			if m.Type == raftpb.RequestPreVote {
				c.campaigns.Add(1)
			}
			if m.Type == raftpb.Replicate {
				c.replicates.Add(1)
			}
			return c.dropFromSlow.Load() && catalog.ReplicaID(m.From).Node() == 3
		})
		cfg.Intercept = func(address, service string, frame []byte, send func([]byte) error) error {
			if service == protocol.ServiceSnapshot && address == c.address(3) {
				var chunk raftpb.Chunk
				raftpb.MustUnmarshal(&chunk, frame)
				if chunk.ChunkId == 0 {
					c.transfers.Add(1)
				}
				if c.failSnapshots.Load() {
					return os.ErrDeadlineExceeded
				}
			}
			return messages.intercept(address, service, frame, send)
		}
	})
	c.cluster = newCluster(t, 3, append(options, count)...)
	c.network.SetBuffer(4 * mebibyte)
	for _, id := range c.members {
		require.NoError(t, c.peers[id].start())
	}
	c.leader = c.peers[1]
	c.slow = c.peers[3]
	for group := range c.eachGroup {
		if c.voters == len(c.members) {
			c.transfer(group, c.leader)
		}
		c.leader.acquire(group, "keeps the group awake", time.Hour)
	}
	return c
}

func (c *slowCluster) eachGroup(yield func(statemachine.GroupID) bool) {
	for i := range c.groups {
		if !yield(statemachine.GroupID(i + 1)) {
			return
		}
	}
}

func (p *peer) transport() *raftTransport {
	return p.node.engine.host.NodeHostConfig().Expert.TransportFactory.(*raftTransport)
}

// limit sets the bandwidth of the links to the slow node.
func (c *slowCluster) limit(bytesPerSecond int) {
	c.network.Limit(c.address(1), c.address(3), bytesPerSecond)
	c.network.Limit(c.address(2), c.address(3), bytesPerSecond)
	c.campaigns.Store(0)
}

// sent returns the number of bytes that the leader has sent to the slow node.
func (c *slowCluster) sent() int { return int(c.network.Stats(c.address(1), c.address(3)).Bytes) }

// grow commits one entry that adds the given number of leases, of a little over 1 KiB each.
func (c *slowCluster) grow(group statemachine.GroupID, leases int) {
	p := c.leader
	var commands []statemachine.Command
	for range leases {
		metadata := make([]byte, statemachine.MaxMetadataBytes)
		_, _ = rand.Read(metadata) // the log store would compress zeros
		p.seq++
		commands = append(commands, statemachine.Acquire{
			Seq: p.seq, Claims: []statemachine.Claim{{Key: fmt.Sprint(p.seq), Mode: statemachine.Exclusive}},
			TTL: time.Hour, Metadata: string(metadata),
		})
	}
	require.NoError(c.t, p.propose(group, p.encode(group, commands...), election))
}

// fill adds about the given number of bytes to the state and the log of a group.
func (c *slowCluster) fill(group statemachine.GroupID, bytes int) {
	const leases = 32
	const leaseBytes = 1070
	for range bytes / (leases * leaseBytes) {
		c.grow(group, leases)
	}
}

// writeToTruncate commits entriesToTruncate entries. After each, it waits for the snapshot that the
// entry may have started. Otherwise, if syncs are slow:
//
//  1. An early entry starts a snapshot, which removes only entries from before the call.
//  2. The other entries commit while that snapshot is being saved, so they cannot start another.
//  3. The log stays long, because only a further entry would repeat the request.
func (c *slowCluster) writeToTruncate(group statemachine.GroupID) {
	for range entriesToTruncate {
		c.leader.send(group)
		synctest.Wait()
	}
}

// needSnapshot restarts the slow node after each group has grown by bytes and truncated its log.
func (c *slowCluster) needSnapshot(bytes, bytesPerSecond int) {
	c.slow.stop()
	for group := range c.eachGroup {
		c.fill(group, bytes)
		c.writeToTruncate(group)
	}
	c.restartSlow(bytesPerSecond)
}

// restartSlow starts the stopped slow node with the given bandwidth, or without a limit for 0. It
// returns the number of bytes that the leader had sent to it before.
//
// It first lets time pass, so that the node really misses the writes. Otherwise:
//
//  1. The node stops, and the leader begins to dial it again.
//  2. The test writes, which takes no virtual time. The messages wait for that dial.
//  3. The node starts before the dialing goroutine has run. The dial succeeds, and the node
//     receives all those messages on Raft's stream, instead of catching up.
func (c *slowCluster) restartSlow(bytesPerSecond int) (sentBefore int) {
	time.Sleep(election)
	c.limit(bytesPerSecond)
	sentBefore = c.sent()
	require.NoError(c.t, c.slow.start())
	return sentBefore
}

// catchUp calls step every interval until the slow node has applied all that the leader had before
// the step. It returns the time that this took.
func (c *slowCluster) catchUp(interval time.Duration, step func()) time.Duration {
	c.t.Helper()
	start := time.Now()
	for behind := true; behind; {
		require.Less(c.t, time.Since(start), 5*time.Minute, "not caught up after %d transfers", c.transfers.Load())
		var want []statemachine.Index
		for group := range c.eachGroup {
			want = append(want, c.leader.node.Stats(group).AppliedIndex)
		}
		step()
		time.Sleep(interval)
		behind = false
		for group := range c.eachGroup {
			behind = behind || c.slow.node.Stats(group).AppliedIndex < want[group-1]
		}
	}
	return time.Since(start)
}

// write commits a small entry in every group, and requires that it does not wait for the slow link.
func (c *slowCluster) write() {
	start := time.Now()
	for group := range c.eachGroup {
		c.grow(group, 1)
	}
	require.Less(c.t, time.Since(start), election/electionTicks)
}

func (c *slowCluster) awaitTransfer() {
	eventually(c.t, "snapshot transfer", func() bool { return c.transfers.Load() > 0 })
	time.Sleep(time.Second)
}

// firstIndex returns the index at which the leader's log of group 1 begins.
func (c *slowCluster) firstIndex() uint64 {
	first, _ := c.leader.node.replica(1).raftLog.GetRange()
	return first
}

// transferTime returns how long a link needs for a number of bytes.
func transferTime(bytes, bytesPerSecond int) time.Duration {
	return time.Duration(bytes) * time.Second / time.Duration(bytesPerSecond)
}

// The writes would truncate the leader's log many times during each transfer.
func TestSnapshot_SlowLink(t *testing.T) {
	for _, test := range []struct {
		name           string
		groups, bytes  int
		bytesPerSecond int
		election       time.Duration
	}{
		{"8 Mbit", 1, 3 * mebibyte, 8 * megabit, election},
		{"1 Mbit and a short election timeout", 1, mebibyte, megabit, 100 * time.Millisecond},
		{"more groups than workers", snapshotShards + 5, mebibyte / 2, 8 * megabit, election},
	} {
		simulate(t, test.name, func(t *testing.T) {
			if test.groups > 1 {
				testutil.Integration(t)
			}
			c := startSlow(t, shortLog(), withGroups(test.groups), withConfig(func(cfg *Config) { cfg.ElectionTimeout = test.election }))
			c.needSnapshot(test.bytes, test.bytesPerSecond)
			took := c.catchUp(50*time.Millisecond, c.write)
			t.Logf("caught up in %v; %d bytes sent", took, c.sent())
			require.EqualValues(t, test.groups, c.transfers.Load())
			require.Less(t, took, 2*transferTime(test.groups*test.bytes, test.bytesPerSecond))
			require.Zero(t, c.campaigns.Load())
			require.Equal(t, c.leader.read(1), c.slow.read(1))

			retained := c.firstIndex()
			eventually(t, "truncation", func() bool {
				c.write()
				return c.firstIndex() > retained
			})
		})
	}
}

// The follower's disk stalls for much longer than catchUpIdleElections. Few bytes are written
// meanwhile, so no catch-up message is outstanding when the follower begins to ignore entries.
func TestSnapshot_SlowInstallation(t *testing.T) {
	const writes = 120
	for _, test := range []struct {
		name     string
		pause    time.Duration // between the transfer and the first write
		interval time.Duration // between writes
	}{
		{"steady writes", 0, election / 4},
		{"burst after a pause", 3 * catchUpIdleElections * election, time.Millisecond},
	} {
		simulate(t, test.name, func(t *testing.T) {
			c := startSlow(t, shortLog())
			var stalled atomic.Bool
			disk := hookedFS{FS: vfs.Default, before: func(name string) error {
				installing := strings.HasSuffix(name, snapshotSuffix) && !strings.Contains(name, receivingSuffix)
				for installing && c.transfers.Load() > 0 && stalled.Load() {
					time.Sleep(election)
				}
				return nil
			}}
			withConfig(func(cfg *Config) { cfg.FS = disk })(c.cluster) // only the slow node restarts
			stalled.Store(true)
			defer stalled.Store(false)
			c.needSnapshot(0, 0)
			c.awaitTransfer()

			time.Sleep(test.pause)
			for range writes {
				c.leader.send(1)
				time.Sleep(test.interval)
			}
			require.Zero(t, c.slow.node.Stats(1).SnapshotsInstalled)
			stalled.Store(false)
			c.catchUp(election/electionTicks, c.write)
			require.EqualValues(t, 1, c.transfers.Load())
		})
	}
}

func TestSnapshot_AfterRestartFromSnapshot(t *testing.T) {
	simulate(t, "follower", func(t *testing.T) {
		c := startSlow(t, shortLog())
		c.slow.compactLog()
		c.needSnapshot(mebibyte/8, 0)
		require.Equal(t, c.leader.read(1), c.slow.read(1))
		require.EqualValues(t, 1, c.slow.node.Stats(1).SnapshotsInstalled)
	})
}

func TestSnapshot_Retention(t *testing.T) {
	afterSnapshot := func(t *testing.T, options ...option) *slowCluster {
		c := startSlow(t, append(options, shortLog())...)
		c.needSnapshot(0, 0)
		c.catchUp(election, c.write)
		time.Sleep(election)
		return c
	}

	simulate(t, "follower acknowledges only the snapshot", func(t *testing.T) {
		c := startSlow(t, shortLog())
		c.needSnapshot(mebibyte/4, megabit/10)
		c.awaitTransfer()
		c.dropFromSlow.Store(true)
		start := time.Now()
		for !strings.Contains(c.leader.log.String(), "sent snapshot") {
			require.Less(t, time.Since(start), time.Minute, "the transfer did not end")
			time.Sleep(election)
		}
		require.Greater(t, time.Since(start), catchUpIdleElections*election)

		first := c.firstIndex()
		c.writeToTruncate(1)
		time.Sleep(election)
		require.Equal(t, first, c.firstIndex())
	})

	simulate(t, "follower is down", func(t *testing.T) {
		c := afterSnapshot(t)
		c.slow.stop()
		acknowledged := uint64(c.leader.node.Stats(1).AppliedIndex)
		time.Sleep(catchUpIdleElections * election)
		c.writeToTruncate(1)
		time.Sleep(election)
		require.Greater(t, c.firstIndex(), acknowledged+1)
	})
}

func TestSnapshot_30MiBOver8Mbit(t *testing.T) {
	testutil.Integration(t)
	simulate(t, "with writes", func(t *testing.T) {
		const bytes = 30 * mebibyte
		heapBytes := testutil.HeapWithoutMemTables(t)
		c := startSlow(t, shortLog())
		c.needSnapshot(bytes, 8*megabit)
		before := heapBytes()
		growth := 0
		steps := 0
		took := c.catchUp(20*time.Millisecond, func() {
			c.write()
			steps++
			// The write may start a snapshot, which holds a copy of the table until it is on the
			// disk. The limit is for what stays in memory during the transfer.
			synctest.Wait()
			if steps%200 == 0 && c.slow.node.Stats(1).SnapshotsInstalled == 0 {
				growth = max(growth, int(heapBytes()-before))
			}
		})
		t.Logf("caught up in %v; %.1f MiB sent; the heap of all nodes grew by %.1f MiB", took, float64(c.sent())/mebibyte, float64(growth)/mebibyte)
		require.EqualValues(t, 1, c.transfers.Load())
		require.Greater(t, c.sent(), bytes)
		require.Less(t, took, 40*time.Second)
		require.Less(t, growth, bytes)
		require.Zero(t, c.campaigns.Load())
	})
}

func TestSnapshot_Interrupted(t *testing.T) {
	begin := func(t *testing.T) *slowCluster {
		c := startSlow(t, shortLog())
		c.needSnapshot(mebibyte, 2*megabit)
		c.awaitTransfer()
		return c
	}
	idle := func() {}

	simulate(t, "stalled proxy", func(t *testing.T) {
		c := startSlow(t, shortLog())
		c.network.SetBuffer(64 << 10) // Stall does not affect the bytes in a buffer
		c.needSnapshot(mebibyte, 2*megabit)
		c.awaitTransfer()
		c.network.Stall(c.address(1), c.address(3))
		c.network.Stall(c.address(3), c.address(1))
		c.catchUp(election, idle)
		require.EqualValues(t, 2, c.transfers.Load())
		require.Contains(t, c.leader.log.String(), "cannot send snapshot")
	})

	simulate(t, "receiver restarts", func(t *testing.T) {
		c := begin(t)
		c.slow.restart()
		c.catchUp(election, idle)
		require.EqualValues(t, 2, c.transfers.Load())
	})

	simulate(t, "leader changes", func(t *testing.T) {
		c := begin(t)
		c.transfer(1, c.peers[2])
		time.Sleep(election)
		slots, _ := c.leader.transport().snapshots.slots.Load(c.slow.id)
		require.Empty(t, slots, "the old leader must end its transfer")
		c.catchUp(election, idle)
		require.EqualValues(t, 2, c.transfers.Load())
	})

	simulate(t, "sender closes", func(t *testing.T) {
		c := begin(t)
		start := time.Now()
		c.leader.stop()
		require.Less(t, time.Since(start), election)
	})

	simulate(t, "report of an earlier transfer", func(t *testing.T) {
		c := begin(t)
		report := raftpb.Message{Type: raftpb.SnapshotReceived, ShardID: 1, From: 3, To: 1}
		c.leader.node.failover.local.deliver(report)
		c.catchUp(election, idle)
		require.EqualValues(t, 1, c.transfers.Load())
	})
}

func TestSnapshot_FailureDropsNoHeartbeats(t *testing.T) {
	simulate(t, "two attempts fail", func(t *testing.T) {
		c := startSlow(t, shortLog(), withConfig(func(cfg *Config) { cfg.ElectionTimeout = 100 * time.Millisecond }))
		var attempts atomic.Int64
		c.leader.transport().snapshots.cfg.Intercept = func(_, _ string, frame []byte, send func([]byte) error) error {
			if attempts.Add(1) <= 2 {
				return os.ErrDeadlineExceeded
			}
			return send(frame)
		}
		c.needSnapshot(0, 0)
		c.catchUp(election, func() {})
		require.Greater(t, attempts.Load(), int64(2))
		require.Zero(t, c.campaigns.Load())
	})
}

// One follower's slow transfer must not delay the snapshot of another.
func TestSnapshot_OtherFollower(t *testing.T) {
	testutil.Integration(t)
	simulate(t, "fast learner", func(t *testing.T) {
		c := startSlow(t, shortLog(), withVoters(1))
		c.fill(1, 3*mebibyte)
		c.limit(megabit)
		slow := c.leader.addLearner(c.slow)
		c.awaitTransfer()
		c.leader.addLearner(c.peers[2])
		c.peers[2].sinks[0].awaitSnapshot(t)
		require.Zero(t, c.slow.node.Stats(1).SnapshotsInstalled)

		c.catchUp(200*time.Millisecond, c.write)
		c.leader.promote(slow)
		require.EqualValues(t, 1, c.transfers.Load())
		require.Equal(t, c.leader.read(1), c.slow.read(1))
	})
}

func TestSnapshot_RetainedLogIsBounded(t *testing.T) {
	testutil.Integration(t)
	simulate(t, "link slower than the writes", func(t *testing.T) {
		c := startSlow(t, shortLog(), withConfig(func(cfg *Config) { cfg.maxRetainedBytes = 4 * mebibyte }))
		c.needSnapshot(mebibyte, megabit/10)
		c.awaitTransfer()
		first := c.firstIndex()
		c.fill(1, 2*mebibyte)
		time.Sleep(election)
		require.Equal(t, first, c.firstIndex())

		c.fill(1, 16*mebibyte) // the limit is checked when a memtable of 8 MiB is full
		time.Sleep(election)
		require.Greater(t, c.firstIndex(), first)
		require.Contains(t, c.leader.log.String(), "cannot catch up")

		c.limit(0)
		c.catchUp(election, c.write)
	})
}

func TestCatchUp_SlowLink(t *testing.T) {
	// requireOneCopy waits for the slow node to receive the overdue bytes, during writes and reads.
	requireOneCopy := func(t *testing.T, c *slowCluster, overdue, sentBefore int) {
		took := c.catchUp(100*time.Millisecond, func() {
			c.write()
			require.NoError(t, c.leader.node.Read(context.Background(), 1, func(*statemachine.Machine) {}))
			for _, lag := range c.leader.node.replica(1).lag.lags(1) {
				require.Equal(t, catalog.LagCatchingUp, lag.Cause)
			}
		})
		sent := c.sent() - sentBefore
		t.Logf("caught up in %v; %d bytes sent for %d overdue", took, sent, overdue)
		require.Less(t, sent, overdue*5/4)
		require.Zero(t, c.transfers.Load())
		require.Zero(t, c.campaigns.Load())
		require.Equal(t, c.leader.read(1), c.slow.read(1))
	}
	const overdue = 3 * mebibyte

	for name, bytesPerSecond := range map[string]int{"8 Mbit": 8 * megabit, "1 Mbit": megabit} {
		simulate(t, "restart at "+name, func(t *testing.T) {
			testutil.Integration(t)
			c := startSlow(t)
			time.Sleep(election) // the leader receives all acknowledgments
			c.slow.stop()
			c.fill(1, overdue)
			before := c.restartSlow(bytesPerSecond)
			requireOneCopy(t, c, overdue, before)
		})
	}

	simulate(t, "lost acknowledgment costs one message", func(t *testing.T) {
		testutil.Integration(t)
		c := startSlow(t)
		time.Sleep(election)
		c.dropFromSlow.Store(true)
		c.write()
		time.Sleep(election / 2)
		c.slow.stop()
		c.dropFromSlow.Store(false)
		c.fill(1, overdue)
		before := c.restartSlow(8 * megabit)
		requireOneCopy(t, c, overdue, before+catchUpBytes)
	})

	for name, bytes := range map[string]int{"many overdue bytes": 100 << 10, "few overdue bytes": 9 << 10} {
		simulate(t, "many groups with "+name, func(t *testing.T) {
			const groups = 16
			c := startSlow(t, withGroups(groups))
			c.slow.stop()
			for group := range c.eachGroup {
				c.grow(group, bytes>>10)
			}
			c.restartSlow(megabit)
			c.catchUp(election, func() {})
			require.Zero(t, c.campaigns.Load())
		})
	}

	simulate(t, "burst of writes", func(t *testing.T) {
		c := startSlow(t)
		c.limit(8 * megabit)
		before := c.sent()
		c.fill(1, overdue)
		requireOneCopy(t, c, overdue, before)
	})

	simulate(t, "messages are limited", func(t *testing.T) {
		c := startSlow(t)
		c.fill(1, overdue)
		log := c.leader.node.replica(1).raftLog
		first, last := log.GetRange()
		entries, err := log.Entries(first, last+1, 64*mebibyte)
		require.NoError(t, err)
		require.InDelta(t, catchUpBytes, raftpb.GetEntrySliceSize(entries), catchUpBytes/10)
	})
}

func TestCatchUp_ClosesIdleStream(t *testing.T) {
	simulate(t, "after the follower has caught up", func(t *testing.T) {
		c := startSlow(t)
		senders := c.leader.transport().catchUp.senders
		count := func() int {
			senders.mu.Lock()
			defer senders.mu.Unlock()
			return len(senders.byAddress)
		}
		c.slow.stop()
		c.fill(1, mebibyte/4)
		c.restartSlow(0)
		eventually(t, "a catch-up stream", func() bool { return count() == 1 })
		c.catchUp(election/10, func() {})
		time.Sleep(3 * election)
		require.Zero(t, count())
	})
}

func TestCatchUp_LostMessage(t *testing.T) {
	simulate(t, "dropped by the receiver", func(t *testing.T) {
		var lose atomic.Bool
		var once sync.Once
		c := start(t, 3, withTap(func(m raftpb.Message, _ func()) (lost bool) {
			if lose.Load() && m.Size() > mebibyte/8 {
				once.Do(func() { lost = true })
			}
			return lost
		}))
		s := &slowCluster{cluster: c, leader: c.leader(1)}
		s.slow = c.other(s.leader)
		s.leader.open(1)
		s.slow.stop()
		s.fill(1, mebibyte/4)
		lose.Store(true)
		s.restartSlow(0)
		took := s.catchUp(election/10, func() {})
		require.Greater(t, took, election, "the message was not lost")
	})
}

func TestFollower(t *testing.T) {
	// replicate returns a message with entries of 40 KiB, so that one may be overdue but not two.
	replicate := func(first, last, commit uint64) *raftpb.Message {
		m := &raftpb.Message{Type: raftpb.Replicate, LogIndex: first - 1, LogTerm: 1, Commit: commit}
		for index := first; index <= last; index++ {
			m.Entries = append(m.Entries, raftpb.Entry{Index: index, Term: 2, Cmd: []byte(strings.Repeat("x", 40<<10))})
		}
		return m
	}
	acknowledge := func(f *follower, index uint64) { f.recordResponse(&raftpb.Message{LogIndex: index}, timing{}) }
	send := func(f *follower, m *raftpb.Message) replicateAction {
		overdue := f.overdueBytesWith(m)
		action, _ := f.chooseAction(m, overdue, overdue <= 64<<10)
		return action
	}

	t.Run("uncommitted entries are not limited", func(t *testing.T) {
		f := newFollower(2)
		for first := uint64(1); first < 20; first += 4 {
			m := replicate(first, first+3, 0)
			require.Equal(t, actionSend, send(f, m))
			require.Len(t, m.Entries, 4)
		}
	})

	t.Run("uncommitted entries are repeated once", func(t *testing.T) {
		f := newFollower(2)
		require.Equal(t, actionSend, send(f, replicate(1, 2, 0)))
		require.Equal(t, actionCatchUp, send(f, replicate(1, 2, 0)))
		require.Equal(t, actionDrop, send(f, replicate(1, 2, 0)))
	})

	t.Run("entries wait until the logs are known to match", func(t *testing.T) {
		f := newFollower(2)
		m := replicate(5, 8, 8)
		require.Equal(t, actionSend, send(f, m))
		require.Empty(t, m.Entries)
		acknowledge(f, 4)
		require.Equal(t, actionCatchUp, send(f, replicate(5, 8, 8)))
	})

	t.Run("acknowledged entries are removed", func(t *testing.T) {
		f := newFollower(2)
		acknowledge(f, 2)
		require.Equal(t, actionCatchUp, send(f, replicate(1, 4, 4)))
		want := replicate(3, 4, 4)
		want.LogTerm = 2
		require.Equal(t, want, &f.catchUp.message)
	})

	simulate(t, "a transfer to a new record begins the retention", func(t *testing.T) {
		f := newFollower(2)
		require.Nil(t, f.beginSnapshot())
		f.endSnapshot()
		f.extendRetention(timing{election: election})
		_, catchingUp := f.progress()
		require.True(t, catchingUp)
	})

	simulate(t, "heartbeat responses are limited during a catch-up", func(t *testing.T) {
		f := newFollower(2)
		send(f, replicate(1, 4, 4))
		require.True(t, f.acceptHeartbeatResp(time.Second))
		require.False(t, f.acceptHeartbeatResp(time.Second))
		time.Sleep(time.Second)
		require.True(t, f.acceptHeartbeatResp(time.Second))
		acknowledge(f, 4)
		require.True(t, f.acceptHeartbeatResp(time.Second))
	})
}

// The leader's report of a failed snapshot is due while forwarded proposals fill its message queue.
func TestSnapshot_ReportIsRepeated(t *testing.T) {
	simulate(t, "full queue", func(t *testing.T) {
		const proposals = 3000 // Dragonboat queues 1,024 messages
		var stalledUntil atomic.Int64
		c := startSlow(t, shortLog(), withConfig(func(cfg *Config) {
			if cfg.Node == 1 {
				cfg.OnLogWrite = func(int, bool) { time.Sleep(time.Until(time.Unix(0, stalledUntil.Load()))) }
			}
		}))
		fillQueue := func() {
			time.Sleep(election * 45 / 100)
			stalledUntil.Store(time.Now().Add(election * 75 / 100).UnixNano())
			follower := c.peers[2]
			batch := follower.encode(1)
			for range proposals {
				follower.node.Propose(1, batch, testTimeout, func(error) {})
				time.Sleep(election / 2 / proposals)
			}
		}
		var frames atomic.Int64
		c.leader.transport().snapshots.cfg.Intercept = func(_, _ string, frame []byte, send func([]byte) error) error {
			if frames.Add(1) == 1 {
				go fillQueue()
				return os.ErrDeadlineExceeded
			}
			return send(frame)
		}
		c.needSnapshot(0, 0)
		time.Sleep(30 * election)
		require.Equal(t, c.leader.node.Stats(1).AppliedIndex, c.slow.node.Stats(1).AppliedIndex)
	})
}
