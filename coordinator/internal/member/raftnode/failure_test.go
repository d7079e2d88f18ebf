package raftnode

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/lni/vfs"
	"github.com/stretchr/testify/require"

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
			cfg.OnLogWrite = func(bool) {
				if v.armed.Load() {
					dragonboatLogger("raft").Panicf("broken invariant")
				}
			}
		}, "raft: broken invariant"},
		"bare panic on a step worker": {func(v *victim, cfg *Config) {
			cfg.Gauge = func(string) (uint64, error) { return ampleFreeBytes / 2, nil } // more frequent checks
			cfg.OnLogWrite = func(bool) {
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
			applied := leader.node.groups.get(1).counters.applied.Load()
			v.armed.Store(true)
			require.ErrorIs(t, leader.propose(1, leader.encode(1), election), ErrUnknownOutcome)
			time.Sleep(election)
			require.ErrorIs(t, v.failed.Err(), syscall.EIO)
			require.Equal(t, applied, leader.node.groups.get(1).counters.applied.Load())
		})
	}
}

// Dragonboat does not learn that Sync has failed, and goes on to truncate the log.
func TestFailure_FailedFlushKeepsLog(t *testing.T) {
	simulate(t, "sole voter", func(t *testing.T) {
		v := newVictim()
		c := newCluster(t, 1, shortLog(), v.option(func(*Config) {}))
		p := c.peers[1]
		p.storeFS = pebbletest.FailIf(pebbleFS(), syscall.EIO, func(op errorfs.Op) bool {
			return v.armed.Load() && pebbletest.CreatesTable(op)
		})
		require.NoError(t, p.start())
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
		"invalid image": func(data []byte) []byte {
			block := data[snapshotHeaderBytes : len(data)-crc32.Size]
			block[len(block)/2] ^= 1
			binary.BigEndian.PutUint32(data[len(data)-crc32.Size:], crc32.ChecksumIEEE(block))
			return data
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

// Dragonboat reads a damaged snapshot file with a bare panic.
func TestEngineFS_VerifiesSnapshotFile(t *testing.T) {
	var intact []byte
	simulate(t, "create", func(t *testing.T) {
		p := start(t, 1, shortLog()).first()
		p.compactLog()
		p.stop()
		files, err := filepath.Glob(filepath.Join(p.raftDir(), replicasDir, "*/*/*/*/*"+snapshotSuffix))
		require.NoError(t, err)
		intact, err = os.ReadFile(files[0])
		require.NoError(t, err)
	})
	open := func(data []byte) error {
		name := filepath.Join(t.TempDir(), "1"+snapshotSuffix)
		require.NoError(t, os.WriteFile(name, data, 0o600))
		f := newFailure()
		file, err := newEngineFS(nil, f).Open(name)
		require.Equal(t, err, f.err())
		if err == nil {
			err = file.Close()
		}
		return err
	}
	require.NoError(t, open(intact))
	for _, size := range []int{0, snapshotHeaderBytes, len(intact) - 1} {
		require.ErrorIs(t, open(intact[:size]), ErrCorrupt, "%d bytes", size)
	}
	for _, offset := range []int{1, snapshotHeaderBytes, len(intact) - snapshotTrailerBytes} {
		data := bytes.Clone(intact)
		data[offset] ^= 0xff
		require.ErrorIs(t, open(data), ErrCorrupt, "offset %d", offset)
	}
}
