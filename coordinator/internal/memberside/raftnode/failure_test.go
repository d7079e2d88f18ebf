package raftnode

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/lni/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/statemachine"
)

// victim lets node 1 fail, and records the cause.
type victim struct {
	armed  atomic.Bool
	failed *pebbleutil.Latch
}

func newVictim() *victim { return &victim{failed: pebbleutil.NewLatch()} }

// option applies change to the configuration of node 1.
func (v *victim) option(change func(*Config)) option {
	return withConfig(func(cfg *Config) {
		if cfg.Node == 1 {
			cfg.OnFailure = func(err error) { v.failed.Set(err) }
			change(cfg)
		}
	})
}

// MaybeError implements vfs.Injector.
func (v *victim) MaybeError(vfs.Op) error {
	if v.armed.Load() {
		return syscall.EIO
	}
	return nil
}

func (v *victim) failLogSyncs(cfg *Config) {
	cfg.LogFS = pebbletest.FailIf(cfg.LogFS, syscall.EIO, func(op errorfs.Op) bool {
		return v.armed.Load() && op.Kind == errorfs.OpFileSyncData
	})
}

// await proposes through p until node 1 has failed, and returns the cause.
func (v *victim) await(p *peer) error {
	eventually(p.cluster.t, "the failure", func() bool {
		_ = p.propose(1, protocol.OpenBatch(protocol.MemberSession(p.owner(), p.id)), election)
		return v.failed.Err() != nil
	})
	return v.failed.Err()
}

// The test does not close the leader. It must fall silent by itself, or no other is elected.
func TestFailure_StopsLeader(t *testing.T) {
	for name, c := range map[string]struct {
		inject func(*victim, *Config)
		cause  string
	}{
		"log sync": {(*victim).failLogSyncs, syscall.EIO.Error()},
		"panic in the state machine": {func(v *victim, cfg *Config) {
			cfg.BeforeEntry = func() {
				if v.armed.Load() {
					panic("bad entry")
				}
			}
		}, "panic in raftnode.TestFailure_StopsLeader"},
		"assertion on a step worker": {func(v *victim, cfg *Config) {
			cfg.OnLogWrite = func(int, bool) {
				if v.armed.Load() {
					dragonboatLogger("raft").Panicf("broken invariant")
				}
			}
		}, "raft: broken invariant"},
		"bare panic on a step worker": {func(v *victim, cfg *Config) {
			cfg.Gauge = func(string) (uint64, error) { return ampleFreeBytes / 2, nil } // more frequent checks
			cfg.OnLogWrite = func(int, bool) {
				if v.armed.Load() {
					panic("broken invariant")
				}
			}
		}, "step worker 1 has stopped"},
		"deleted directory": {func(v *victim, cfg *Config) {
			cfg.CheckDir = func() error { return v.MaybeError(vfs.OpRead) }
		}, syscall.EIO.Error()},
	} {
		simulate(t, name, func(t *testing.T) {
			v := newVictim()
			cl := start(t, 3, v.option(func(cfg *Config) { c.inject(v, cfg) }))
			p := cl.peers[1]
			cl.transfer(1, p)
			lease := cl.peers[2].acquire(1, "key", time.Hour)
			v.armed.Store(true)
			require.ErrorContains(t, v.await(cl.peers[2]), c.cause)
			cl.leader(1, p).acquire(1, "other", time.Hour)
			require.False(t, p.node.HasReplica(1))

			v.armed.Store(false)
			p.stop()
			require.NoError(t, p.start())
			require.True(t, p.holds(lease))
		})
	}
}

func TestFailure_FailedSyncIsNotAcknowledged(t *testing.T) {
	for name, voters := range map[string]int{"sole voter": 1, "follower": 2} {
		simulate(t, name, func(t *testing.T) {
			v := newVictim()
			c := start(t, voters, v.option(v.failLogSyncs))
			leader := c.peers[statemachine.NodeID(voters)]
			c.transfer(1, leader)
			leader.open(1)
			applied := leader.node.groups.get(1).applied()
			v.armed.Store(true)
			require.Error(t, leader.propose(1, leader.encode(1), election))
			time.Sleep(election)
			require.ErrorIs(t, v.failed.Err(), syscall.EIO)
			require.Equal(t, applied, leader.node.groups.get(1).applied())
		})
	}
}

// hookedFS calls before ahead of each Open and OpenDir, which then return its error, if any.
type hookedFS struct {
	vfs.FS
	before func(name string) error
}

func (f hookedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if err := f.before(name); err != nil {
		return nil, err
	}
	return f.FS.Open(name, opts...)
}

func (f hookedFS) OpenDir(name string) (vfs.File, error) {
	if err := f.before(name); err != nil {
		return nil, err
	}
	return f.FS.OpenDir(name)
}

// Dragonboat does not learn that the sync of a snapshot's directory has failed. It goes on to
// remove the previous snapshot and to truncate the log.
func TestFailure_FailedSnapshotKeepsLog(t *testing.T) {
	simulate(t, "sole voter", func(t *testing.T) {
		v := newVictim()
		disk := hookedFS{FS: vfs.Default, before: func(name string) error {
			if strings.HasSuffix(name, ".generating") {
				return v.MaybeError(vfs.OpSync)
			}
			return nil
		}}
		p := start(t, 1, shortLog(), v.option(func(cfg *Config) { cfg.FS = disk })).first()
		p.compactLog()
		lease := p.acquire(1, "last", time.Hour)
		v.armed.Store(true)
		require.ErrorIs(t, v.await(p), syscall.EIO)
		time.Sleep(election)
		v.armed.Store(false)
		p.stop()
		require.NoError(t, p.start())
		require.True(t, p.holds(lease))
	})
}

func TestFailure_SnapshotDirectoryIsDeleted(t *testing.T) {
	simulate(t, "before a snapshot is saved", func(t *testing.T) {
		v := newVictim()
		p := start(t, 1, shortLog(), v.option(func(*Config) {})).first()
		p.compactLog()
		time.Sleep(election)
		synctest.Wait() // RemoveAll fails if the member creates a file meanwhile
		require.NoError(t, os.RemoveAll(filepath.Dir(filepath.Dir(p.snapshotPath()))))
		require.ErrorIs(t, v.await(p), os.ErrNotExist)
	})
}

// A snapshot worker that cannot write its file reaches Panicf.
func TestFailure_AbandonsWorker(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	v := newVictim()
	c := start(t, 1, shortLog(), v.option(func(cfg *Config) { cfg.FS = vfs.Wrap(vfs.Default, v) }))
	p := c.peers[1]
	p.acquire(1, "key", time.Hour)
	v.armed.Store(true)
	require.ErrorIs(t, v.await(p), syscall.EIO)
	<-p.node.cfg.failure.abandoned.Done()
	require.ErrorIs(t, p.node.Close(), ErrAbandoned)
	require.ErrorIs(t, p.node.Close(), syscall.EIO)
	require.ErrorIs(t, p.node.Read(context.Background(), 1, nil), ErrUnknownGroup)
	require.NoError(t, os.RemoveAll(c.dir))
	syscall.Exit(0) // TestMain would report the blocked goroutines
}

func TestFailure_ReceivingSnapshot(t *testing.T) {
	// lagging returns a cluster in which node 1 is stopped and needs a snapshot.
	lagging := func(t *testing.T, options ...option) (*peer, statemachine.LeaseID) {
		c := start(t, 3, append(options, shortLog())...)
		c.peers[1].stop()
		lease := c.leader(1).acquire(1, "key", time.Hour)
		c.peers[2].compactLog()
		c.peers[3].compactLog()
		return c.peers[1], lease
	}

	simulate(t, "write error fails the node", func(t *testing.T) {
		v := newVictim()
		p, _ := lagging(t, v.option(func(cfg *Config) { cfg.FS = failingReceiveFS{vfs.Default} }))
		require.NoError(t, p.start())
		require.ErrorIs(t, v.await(p.cluster.peers[2]), syscall.EIO)
	})

	for name, damage := range map[string]func(data []byte) []byte{
		"short chunk": func(data []byte) []byte { return data[:10] },
		// Dragonboat's own checksum is correct here.
		"invalid session table": func(data []byte) []byte {
			return editBlock(data, func(payload []byte) { clear(payload) })
		},
	} {
		simulate(t, name+" fails only the transfer", func(t *testing.T) {
			var damaged atomic.Bool
			p, lease := lagging(t, withConfig(func(cfg *Config) {
				cfg.Intercept = func(_, service string, frame []byte, send func([]byte) error) error {
					if service != protocol.ServiceSnapshot || damaged.Swap(true) {
						return send(frame)
					}
					var chunk raftpb.Chunk
					raftpb.MustUnmarshal(&chunk, bytes.Clone(frame))
					chunk.Data = damage(chunk.Data)
					return send(raftpb.MustMarshal(&chunk))
				}
			}))
			require.NoError(t, p.start())
			require.True(t, p.holds(lease))
			require.True(t, damaged.Load())
		})
	}
}

// failingReceiveFS cannot store received snapshots.
type failingReceiveFS struct{ vfs.FS }

func (f failingReceiveFS) Create(name string) (vfs.File, error) {
	if strings.Contains(name, receivingSuffix) {
		return nil, syscall.EIO
	}
	return f.FS.Create(name)
}

// Dragonboat reads and removes the file on a goroutine of its transport, and panics after any
// error.
func TestFailure_SendingSnapshot(t *testing.T) {
	// lagging returns a cluster in which node 3 is stopped and needs a snapshot from node 1.
	lagging := func(t *testing.T, options ...option) *slowCluster {
		c := startSlow(t, append(options, shortLog())...)
		c.slow.stop()
		c.leader.compactLog()
		time.Sleep(election)
		return c
	}

	for name, damage := range map[string]func(path string) error{
		"deleted":   os.Remove,
		"truncated": func(path string) error { return os.Truncate(path, snapshotHeaderBytes+1) },
	} {
		simulate(t, name+" file fails the sender", func(t *testing.T) {
			v := newVictim()
			c := lagging(t, v.option(func(*Config) {}))
			require.NoError(t, damage(c.leader.snapshotPath()))
			require.NoError(t, c.slow.start())
			eventually(t, "the failure", func() bool { return v.failed.Err() != nil })
			require.ErrorIs(t, v.failed.Err(), raftdir.ErrCorrupt)
			require.Equal(t, c.peers[2].read(1), c.slow.read(1))
		})
	}

	simulate(t, "one read error fails only the transfer", func(t *testing.T) {
		var armed atomic.Bool
		disk := hookedFS{FS: vfs.Default, before: func(name string) error {
			if strings.HasSuffix(name, snapshotSuffix) && armed.Swap(false) {
				return syscall.EIO
			}
			return nil
		}}
		c := lagging(t, withConfig(func(cfg *Config) { cfg.FS = disk }))
		// Just after node 3 has stopped, the leader may try to send it a snapshot. That transfer
		// reads the file and then fails to connect, so it must not get the error.
		armed.Store(true)
		require.NoError(t, c.slow.start())
		require.Equal(t, c.leader.read(1), c.slow.read(1))
		require.EqualValues(t, 2, c.transfers.Load())
	})

	simulate(t, "directory has moved", func(t *testing.T) {
		c := lagging(t)
		c.leader.stop()
		c.peers[2].stop()
		moved := filepath.Join(t.TempDir(), "moved")
		require.NoError(t, os.Rename(c.dir, moved))
		c.dir = moved
		require.NoError(t, c.leader.start())
		require.NoError(t, c.slow.start())
		require.Equal(t, c.leader.read(1), c.slow.read(1))
	})

	// The tests below hold a snapshot as a sending goroutine does, until a newer one exists.
	simulate(t, "replica is deleted", func(t *testing.T) {
		p := start(t, 1, shortLog()).first()
		p.compactLog()
		snapshot := p.node.replica(1).raftLog.Snapshot()
		p.compactLog()
		require.NoError(t, p.node.manager.deleteReplica(p.node.groups[0], 1))
		require.NoError(t, snapshot.Unref())
		require.NoError(t, p.node.Failure())
	})

	simulate(t, "directory is deleted", func(t *testing.T) {
		p := start(t, 1, shortLog(), newVictim().option(func(*Config) {})).first()
		p.compactLog()
		snapshot := p.node.replica(1).raftLog.Snapshot()
		p.compactLog()
		time.Sleep(election)
		synctest.Wait() // RemoveAll fails if the member creates a file meanwhile
		require.NoError(t, os.RemoveAll(filepath.Dir(filepath.Dir(snapshot.Filepath))))
		require.NoError(t, snapshot.Unref())
		require.ErrorIs(t, p.node.Failure(), os.ErrNotExist)
	})
}
