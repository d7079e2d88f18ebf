package raftlog

import (
	"bytes"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/plugin/tee"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestStore_MatchesModel(t *testing.T) {
	rng := pebbletest.Rand(t)
	fs := vfs.NewMem()
	gen := newGenerator(rng)
	var s *Store
	openStore := func() raftio.ILogDB {
		var err error
		s, err = open(testDir, Options{FS: fs}, smallMemTable)
		require.NoError(t, err)
		return s
	}
	count := runAgainstModel(t, gen, openStore, func() {
		got, err := dump(s, gen.ids)
		require.NoError(t, err)
		require.Equal(t, gen.model.dump(), got)
	}, testutil.ByTier(800, 800, 5000))
	for _, kind := range append([]string{"open"}, operationKinds...) {
		require.Positive(t, count[kind], kind)
	}
}

// operationKinds lists the prefixes of operation names, in matching order.
var operationKinds = []string{"step", "snapshot", "remove entries", "bootstrap", "remove", "compact"}

// Running Dragonboat's own stores against the model validates the model.
func TestModel_MatchesDragonboatStores(t *testing.T) {
	testutil.Integration(t)
	for _, c := range []struct {
		name      string
		factory   config.LogDBFactory
		skipState bool
	}{
		{"Tan", tan.Factory, false},
		// The tee store panics if Tan and sharded Pebble disagree, as they do on
		// whether ReadRaftState counts the entry at the snapshot index.
		{"TanAndShardedPebble", tee.TanPebbleLogDBFactory, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			rng := pebbletest.Rand(t)
			gen := newGenerator(rng)
			gen.portable, gen.skipState = true, c.skipState
			dir := t.TempDir()
			cfg := nodeHostConfig(t, dir)
			runAgainstModel(t, gen, func() raftio.ILogDB {
				s, err := c.factory.Create(cfg, func(config.LogDBInfo) {}, []string{dir}, []string{dir})
				require.NoError(t, err)
				return s
			}, func() {}, 300)
		})
	}
}

// runAgainstModel applies generated operations to a store and compares it with
// the model after each. It returns the number of operations of each kind.
func runAgainstModel(t *testing.T, gen *generator, openStore func() raftio.ILogDB, compareAll func(), steps int) map[string]int {
	count := map[string]int{}
	s := openStore()
	defer func() { require.NoError(t, s.Close()) }()
	for step := range steps {
		if gen.rng.IntN(60) == 0 {
			count["open"]++
			require.NoError(t, s.Close())
			s = openStore()
		}
		op := gen.next()
		for _, kind := range operationKinds {
			if strings.HasPrefix(op.name, kind) {
				count[kind]++
				break
			}
		}
		at := fmt.Sprintf("step %d: %s", step, op.name)
		require.NoError(t, op.call(s), at)
		compare(t, gen, s, gen.ids[gen.rng.IntN(len(gen.ids))], at)
		if step%20 == 0 {
			compareList(t, gen, s, at)
			compareAll()
		}
	}
	return count
}

// compare checks all read methods for one replica against the model.
func compare(t *testing.T, gen *generator, s raftio.ILogDB, id replicaID, at string) {
	t.Helper()
	r := gen.model.replica(id)
	ss, err := s.GetSnapshot(id.group, id.replica)
	require.NoError(t, err, at)
	require.Equal(t, r.snapshot.Index, ss.Index, at)
	require.Equal(t, r.snapshot.Filepath, ss.Filepath, at)
	require.Equal(t, r.snapshot.Membership.Addresses, ss.Membership.Addresses, at)

	b, err := s.GetBootstrapInfo(id.group, id.replica)
	if r.bootstrap == nil {
		require.ErrorIs(t, err, raftio.ErrNoBootstrapInfo, at)
	} else {
		require.NoError(t, err, at)
		require.Equal(t, r.bootstrap.Join, b.Join, at)
		if len(r.bootstrap.Addresses)+len(b.Addresses) > 0 {
			require.Equal(t, r.bootstrap.Addresses, b.Addresses, at)
		}
	}
	compareState(t, gen, s, id, at)
	compareEntries(t, gen, s, id, at)
}

func compareState(t *testing.T, gen *generator, s raftio.ILogDB, id replicaID, at string) {
	t.Helper()
	r := gen.model.replica(id)
	if gen.skipState && r.snapshot.Index > 0 {
		return
	}
	state, err := s.ReadRaftState(id.group, id.replica, r.snapshot.Index)
	if !r.exists {
		require.ErrorIs(t, err, raftio.ErrNoSavedLog, at)
		return
	}
	require.NoError(t, err, at)
	require.Equal(t, r.state, state.State, at)
	first := max(r.snapshot.Index, r.removed+1)
	if gen.portable && state.EntryCount > 0 && r.last() > r.snapshot.Index {
		// Dragonboat accepts a range with or without the entry at the snapshot index.
		require.Contains(t, []uint64{first, r.snapshot.Index + 1}, state.FirstIndex, at)
		require.Equal(t, r.last(), state.FirstIndex+state.EntryCount-1, at)
		return
	}
	if r.last() == r.snapshot.Index || first > r.last() {
		require.Zero(t, state.EntryCount, at)
		return
	}
	require.Equal(t, first, state.FirstIndex, at)
	require.Equal(t, r.last()-first+1, state.EntryCount, at)
}

func compareEntries(t *testing.T, gen *generator, s raftio.ILogDB, id replicaID, at string) {
	t.Helper()
	r := gen.model.replica(id)
	for range 4 {
		low, high, maxSize := gen.bounds(r)
		want, wantSize := r.iterate(low, high, maxSize)
		got, size, err := s.IterateEntries([]raftpb.Entry{}, 0, id.group, id.replica, low, high, maxSize)
		require.NoError(t, err, at)
		require.Equal(t, summarize(want), summarize(got), "%s: entries %d to %d of at most %d bytes", at, low, high, maxSize)
		require.True(t, slices.EqualFunc(want, got, equalEntries), "%s: entries %d to %d of at most %d bytes", at, low, high, maxSize)
		require.Equal(t, wantSize, size, at)
	}
}

// summarize lists the index and term of each entry.
func summarize(list []raftpb.Entry) string {
	var out strings.Builder
	for _, e := range list {
		fmt.Fprintf(&out, "%d of term %d\n", e.Index, e.Term)
	}
	return out.String()
}

func equalEntries(a, b raftpb.Entry) bool {
	cmd := bytes.Equal(a.Cmd, b.Cmd)
	a.Cmd, b.Cmd = nil, nil
	return cmd && reflect.DeepEqual(a, b)
}

// bounds returns random arguments for IterateEntries.
func (gen *generator) bounds(r *modelReplica) (low, high, maxSize uint64) {
	rng := gen.rng
	sizes := []uint64{0, 1, 1 + rng.Uint64N(1000), 1 + rng.Uint64N(5000), math.MaxUint64}
	if gen.portable {
		// Request only what Dragonboat's log reader would. Tan treats a zero maxSize as
		// unlimited.
		first := max(r.removed, r.snapshot.Index) + 1
		if first > r.last() {
			return first, first, 1
		}
		low = first + rng.Uint64N(r.last()-first+1)
		return low, low + 1 + rng.Uint64N(r.last()-low+1), sizes[1+rng.IntN(4)]
	}
	low = 1 + rng.Uint64N(r.last()+2)
	high = low + rng.Uint64N(r.last()+3)
	maxSize = sizes[rng.IntN(len(sizes))]
	if len(r.log) > 0 && rng.IntN(3) == 0 { // put maxSize exactly on an entry boundary
		low = r.removed + 1 + rng.Uint64N(uint64(len(r.log)))
		high = r.last() + 1
		_, maxSize = r.iterate(low, low+1+rng.Uint64N(high-low), math.MaxUint64)
	}
	return low, high, maxSize
}

func compareList(t *testing.T, gen *generator, s raftio.ILogDB, at string) {
	t.Helper()
	want := []raftio.NodeInfo{}
	for _, id := range gen.ids {
		if gen.model.replica(id).bootstrap != nil {
			want = append(want, raftio.GetNodeInfo(id.group, id.replica))
		}
	}
	got, err := s.ListNodeInfo()
	require.NoError(t, err, at)
	require.ElementsMatch(t, want, got, at)
}

// nodeHostConfig returns the minimal configuration that Dragonboat's stores accept.
func nodeHostConfig(t testing.TB, dir string) config.NodeHostConfig {
	cfg := config.NodeHostConfig{
		NodeHostDir: dir, RaftAddress: "localhost:26000", RTTMillisecond: 10,
		Expert: config.ExpertConfig{LogDB: config.GetTinyMemLogDBConfig(), Engine: config.GetDefaultEngineConfig()},
	}
	cfg.Expert.LogDB.Shards = 1
	require.NoError(t, cfg.Prepare())
	return cfg
}
