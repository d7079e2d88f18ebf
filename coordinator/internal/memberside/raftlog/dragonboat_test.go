package raftlog

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	dragonboat "github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/statemachine"
	dragonboatvfs "github.com/lni/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// waitTimeout is generous so that tests pass on a loaded machine.
const waitTimeout = 2 * time.Minute

// counter is a state machine that counts commands and tracks the highest value
// proposed.
type counter struct{ count, last uint64 }

func newCounter(uint64, uint64) statemachine.IStateMachine { return &counter{} }

func (m *counter) Update(e statemachine.Entry) (statemachine.Result, error) {
	m.count++
	m.last = max(m.last, binary.BigEndian.Uint64(e.Cmd))
	return statemachine.Result{Value: m.count}, nil
}

func (m *counter) Lookup(any) (any, error) { return *m, nil }

func (m *counter) SaveSnapshot(w io.Writer, _ statemachine.ISnapshotFileCollection, _ <-chan struct{}) error {
	return binary.Write(w, binary.BigEndian, []uint64{m.count, m.last})
}

func (m *counter) RecoverFromSnapshot(r io.Reader, _ []statemachine.SnapshotFile, _ <-chan struct{}) error {
	var both [2]uint64
	err := binary.Read(r, binary.BigEndian, &both)
	m.count, m.last = both[0], both[1]
	return err
}

func (m *counter) Close() error { return nil }

// host is a restartable NodeHost with one replica of every group.
type host struct {
	t               testing.TB
	dir             string
	id              uint64
	members         map[uint64]string
	groups          int
	factory         config.LogDBFactory // nil means Dragonboat's default store
	fs              config.IFS          // nil means the OS file system
	snapshotEntries uint64
	nh              *dragonboat.NodeHost
}

// newHosts returns n stopped hosts.
func newHosts(t testing.TB, n, groups int, factory func() config.LogDBFactory) []*host {
	dir := t.TempDir()
	members := map[uint64]string{}
	for id := uint64(1); id <= uint64(n); id++ {
		members[id] = testutil.ReserveAddrs(t, 1)[0]
	}
	var hosts []*host
	for id := uint64(1); id <= uint64(n); id++ {
		h := &host{t: t, dir: filepath.Join(dir, fmt.Sprint(id)), id: id, members: members, groups: groups, factory: factory(), snapshotEntries: 40}
		hosts = append(hosts, h)
		t.Cleanup(h.stop)
	}
	return hosts
}

func (h *host) config() config.NodeHostConfig {
	store := config.GetTinyMemLogDBConfig()
	store.Shards = 1
	return config.NodeHostConfig{
		NodeHostDir: h.dir, RaftAddress: h.members[h.id], RTTMillisecond: 20, DeploymentID: 1,
		Expert: config.ExpertConfig{
			LogDBFactory: h.factory, LogDB: store, FS: h.fs,
			Engine: config.EngineConfig{ExecShards: 2, CommitShards: 1, ApplyShards: 2, SnapshotShards: 2, CloseShards: 2},
		},
	}
}

func (h *host) start() {
	h.t.Helper()
	var err error
	h.nh, err = dragonboat.NewNodeHost(h.config())
	require.NoError(h.t, err)
	for group := uint64(1); group <= uint64(h.groups); group++ {
		members := h.members
		if h.nh.HasNodeInfo(group, h.id) {
			members = nil
		}
		require.NoError(h.t, h.nh.StartReplica(members, false, newCounter, config.Config{
			ShardID: group, ReplicaID: h.id, ElectionRTT: 20, HeartbeatRTT: 2,
			CheckQuorum: true, PreVote: true, OrderedConfigChange: true, SnapshotEntries: h.snapshotEntries, CompactionOverhead: 10,
		}))
	}
}

func (h *host) stop() {
	if h.nh != nil {
		h.nh.Close()
		h.nh = nil
	}
}

// propose retries until number is applied.
func (h *host) propose(group, number uint64) {
	h.t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		_, err := h.nh.SyncPropose(ctx, h.nh.GetNoOPSession(group), binary.BigEndian.AppendUint64(nil, number))
		cancel()
		if err == nil {
			return
		}
		require.Less(h.t, time.Now(), deadline, "%v", err)
		require.True(h.t, dragonboat.IsTempError(err), "%v", err)
		time.Sleep(10 * time.Millisecond)
	}
}

// counter returns a group's state through a linearizable read.
func (h *host) counter(group uint64) counter {
	h.t.Helper()
	for deadline := time.Now().Add(waitTimeout); ; {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		value, err := h.nh.SyncRead(ctx, group, nil)
		cancel()
		if err == nil {
			return value.(counter)
		}
		require.Less(h.t, time.Now(), deadline, "%v", err)
		time.Sleep(10 * time.Millisecond)
	}
}

func newTestFactory() config.LogDBFactory { return NewFactory(Options{}) }

// Three nodes restart one at a time and then all together, with snapshots and log
// compaction in between.
func TestDragonboat_Restarts(t *testing.T) {
	testutil.Integration(t)
	const groups = 3
	hosts := newHosts(t, 3, groups, newTestFactory)
	number := uint64(0)
	proposeN := func(on *host, n int) {
		for range n {
			number++
			for group := uint64(1); group <= groups; group++ {
				on.propose(group, number)
			}
		}
	}
	check := func() {
		t.Helper()
		for group := uint64(1); group <= groups; group++ {
			first := hosts[0].counter(group)
			require.Equal(t, number, first.last)
			require.GreaterOrEqual(t, first.count, number)
			for _, h := range hosts[1:] {
				require.Equal(t, first, h.counter(group), "host %d, group %d", h.id, group)
			}
		}
	}
	for _, h := range hosts {
		h.start()
	}
	proposeN(hosts[0], 60)
	check()
	for i, h := range hosts {
		h.stop()
		proposeN(hosts[(i+1)%3], 60) // enough that h needs a snapshot to catch up
		h.start()
		check()
	}
	for _, h := range hosts {
		h.stop()
	}
	for _, h := range hosts {
		removed, snapshots := 0, 0
		s, err := open(nodeDir(t, h), Options{}, memTableBytes)
		require.NoError(t, err)
		for group := uint64(1); group <= groups; group++ {
			f, exists, err := s.load(replicaID{group, h.id})
			require.NoError(t, err)
			require.True(t, exists)
			if f.removed > 0 {
				removed++
			}
			if f.snapshot > 0 {
				snapshots++
			}
			list, _, err := s.IterateEntries(nil, 0, group, h.id, f.removed+1, f.last+1, 1<<40)
			require.NoError(t, err)
			require.Len(t, list, int(f.last-f.removed))
		}
		require.NoError(t, s.Close())
		require.Positive(t, removed, "no entries were removed")
		require.Positive(t, snapshots, "no snapshot was saved")
		h.start()
	}
	proposeN(hosts[2], 5)
	check()
}

// nodeDir returns the directory that Dragonboat passes to Factory.Create.
func nodeDir(t testing.TB, h *host) string {
	t.Helper()
	name, err := os.Hostname()
	require.NoError(t, err)
	return filepath.Join(h.dir, name, fmt.Sprintf("%020d", 1))
}

// Every acknowledged proposal survives repeated SIGKILLs.
func TestDragonboat_Kill(t *testing.T) {
	testutil.Integration(t)
	if child := pebbletest.ChildArg(); child != "" {
		proposeUntilKilled(t, child)
		return
	}
	rng := pebbletest.Rand(t)
	h := newHosts(t, 1, 1, newTestFactory)[0]
	acked := uint64(0)
	for range 4 {
		child := pebbletest.ChildCommand(t, fmt.Sprintf("%d %s %s", acked+1, h.dir, h.members[1]))
		out, err := child.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, child.Start())
		remaining := 20 + rng.IntN(60)
		var text strings.Builder
		for lines := bufio.NewScanner(out); lines.Scan(); {
			var n uint64
			if _, err := fmt.Sscanf(lines.Text(), "applied %d", &n); err != nil {
				fmt.Fprintln(&text, lines.Text())
				continue
			}
			acked = n
			if remaining--; remaining == 0 {
				require.NoError(t, child.Process.Kill())
			}
		}
		require.Error(t, child.Wait())
		require.LessOrEqual(t, remaining, 0, "child exited early:\n%s", text.String())
	}
	h.start()
	got := h.counter(1)
	require.GreaterOrEqual(t, got.last, acked)
	require.GreaterOrEqual(t, got.count, acked)
	require.LessOrEqual(t, got.last, acked+1)
}

// proposeUntilKilled runs a node and prints each applied proposal.
func proposeUntilKilled(t *testing.T, args string) {
	var number uint64
	h := &host{t: t, id: 1, members: map[uint64]string{}, groups: 1, factory: newTestFactory(), snapshotEntries: 40}
	var address string
	_, err := fmt.Sscan(args, &number, &h.dir, &address)
	require.NoError(t, err)
	h.members[1] = address
	h.start()
	last := h.counter(1).last
	require.GreaterOrEqual(t, last, number-1, "lost an acknowledged proposal")
	require.LessOrEqual(t, last, number)
	for ; ; number++ {
		h.propose(1, number)
		fmt.Printf("applied %d\n", number)
	}
}

// syncCounter counts syncs on Dragonboat's file system.
type syncCounter struct{ n atomic.Int64 }

func (c *syncCounter) MaybeError(op dragonboatvfs.Op) error {
	if op == dragonboatvfs.OpSync {
		c.n.Add(1)
	}
	return nil
}

// This is the reason the package exists: Dragonboat's default store syncs a second
// time when the commit index advances.
func TestDragonboat_OneSyncPerProposal(t *testing.T) {
	testutil.Integration(t)
	const nodes, proposals = 3, 150
	perProposal := func(hosts []*host, syncs *atomic.Int64) float64 {
		for _, h := range hosts {
			h.snapshotEntries = 0
			h.start()
		}
		hosts[0].propose(1, 1)
		before := syncs.Load()
		for number := uint64(2); number < proposals+2; number++ {
			hosts[0].propose(1, number)
			// Wait until every node has saved the commit index. A node that lagged could save it
			// together with the next entry, and the count would depend on the scheduler.
			for _, h := range hosts {
				h.counter(1)
			}
		}
		return float64(syncs.Load()-before) / proposals / nodes
	}
	fs := newSyncCountFS(vfs.Default)
	hosts := newHosts(t, nodes, 1, func() config.LogDBFactory { return NewFactory(Options{FS: fs}) })
	got := perProposal(hosts, &fs.syncs)
	for _, h := range hosts {
		h.stop()
	}
	counter := &syncCounter{}
	baselineHosts := newHosts(t, nodes, 1, func() config.LogDBFactory { return nil })
	for _, h := range baselineHosts {
		h.fs = dragonboatvfs.Wrap(dragonboatvfs.Default, counter)
	}
	baseline := perProposal(baselineHosts, &counter.n)

	t.Logf("syncs per proposal and node: raftlog %.2f, default store %.2f", got, baseline)
	require.Greater(t, got, 0.9, "acknowledged proposals were not synced")
	require.Less(t, got, 1.3)
	require.Greater(t, baseline, got+0.3, "no advantage over the default store")
}
