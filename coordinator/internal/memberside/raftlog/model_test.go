package raftlog

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// model is an in-memory reference implementation of the log store.
type model map[replicaID]*modelReplica

type modelReplica struct {
	bootstrap *raftpb.Bootstrap
	exists    bool // a status was written
	state     raftpb.State
	snapshot  raftpb.Snapshot
	removed   uint64
	log       []raftpb.Entry // starts at index removed+1
}

func (m model) replica(id replicaID) *modelReplica {
	if m[id] == nil {
		m[id] = &modelReplica{}
	}
	return m[id]
}

func (r *modelReplica) last() uint64 { return r.removed + uint64(len(r.log)) }

func (m model) save(u raftpb.Update) {
	r := m.replica(replicaID{u.ShardID, u.ReplicaID})
	if !raftpb.IsEmptyState(u.State) {
		r.exists, r.state = true, u.State
	}
	if u.Snapshot.Index > r.snapshot.Index {
		r.exists = true
		r.snapshot, r.removed, r.log = u.Snapshot, u.Snapshot.Index, nil
	}
	for _, e := range u.EntriesToSave {
		r.exists = true
		r.log = append(slices.Clone(r.log[:e.Index-r.removed-1]), e)
	}
	r.raise()
}

func (m model) saveSnapshot(id replicaID, ss raftpb.Snapshot) {
	if r := m.replica(id); ss.Index > r.snapshot.Index {
		r.snapshot = ss
		r.raise()
	}
}

// raise advances the commit index to at least the snapshot index.
func (r *modelReplica) raise() { r.state.Commit = max(r.state.Commit, r.snapshot.Index) }

func (m model) removeEntries(id replicaID, index uint64) {
	r := m.replica(id)
	if index = min(index, r.last()); index > r.removed {
		r.removed, r.log = index, slices.Clone(r.log[index-r.removed:])
	}
}

// iterate models IterateEntries.
func (r *modelReplica) iterate(low, high, maxSize uint64) (list []raftpb.Entry, size uint64) {
	if low <= r.removed {
		return nil, 0
	}
	for index := low; index < high && index <= r.last(); index++ {
		e := r.log[index-r.removed-1]
		list = append(list, e)
		if size += uint64(e.SizeUpperLimit()); size > maxSize {
			break
		}
	}
	return list, size
}

func (m model) dump() string {
	var out strings.Builder
	ids := slices.SortedFunc(maps.Keys(m), func(a, b replicaID) int {
		return strings.Compare(a.String(), b.String())
	})
	for _, id := range ids {
		if r := m[id]; r.exists || r.bootstrap != nil {
			dumpReplica(&out, id, *r)
		}
	}
	return out.String()
}

func dumpReplica(out *strings.Builder, id replicaID, r modelReplica) {
	fmt.Fprintf(out, "%s: %+v, state %t %+v, removed %d\n  snapshot %d %d %s\n", id, r.bootstrap, r.exists, r.state, r.removed,
		r.snapshot.Index, r.snapshot.Term, r.snapshot.Filepath)
	for _, e := range r.log {
		fmt.Fprintf(out, "  %d term %d %.20q %d\n", e.Index, e.Term, e.Cmd, len(e.Cmd))
	}
}

// dump formats the store like model.dump. It returns an error if a replica's
// records are inconsistent.
func dump(s *Store, ids []replicaID) (string, error) {
	var out strings.Builder
	ids = slices.SortedFunc(slices.Values(ids), func(a, b replicaID) int {
		return strings.Compare(a.String(), b.String())
	})
	for _, id := range ids {
		var r modelReplica
		b, err := s.GetBootstrapInfo(id.group, id.replica)
		if err == nil {
			r.bootstrap = &b
		} else if err != raftio.ErrNoBootstrapInfo {
			return "", err
		}
		if r.snapshot, err = s.GetSnapshot(id.group, id.replica); err != nil {
			return "", err
		}
		f, exists, err := s.load(id)
		if err != nil {
			return "", err
		}
		r.exists, r.state, r.removed = exists, f.State, f.removed
		if r.log, _, err = s.IterateEntries(nil, 0, id.group, id.replica, f.removed+1, f.last+2, 1<<40); err != nil {
			return "", err
		}
		if r.last() != f.last {
			return "", fmt.Errorf("%s: last entry is %d, status has %d", id, r.last(), f.last)
		}
		if f.removed > 0 {
			// Use point reads, which would find a leftover entry even after a gap.
			for _, index := range []uint64{1, f.removed} {
				if list, _, err := s.IterateEntries(nil, 0, id.group, id.replica, index, index+1, 1<<40); err != nil || len(list) > 0 {
					return "", fmt.Errorf("%s still has entry %d: %w", id, index, err)
				}
			}
		}
		if r.exists || r.bootstrap != nil {
			dumpReplica(&out, id, r)
		}
	}
	return out.String(), nil
}

// operation is a store call and its effect on the model.
type operation struct {
	name  string
	call  func(raftio.ILogDB) error
	apply func(model)
	// synced is set if the effect is durable when call returns.
	synced bool
}

// generator produces a random sequence of operations that Dragonboat could issue.
type generator struct {
	rng         *rand.Rand
	model       model
	ids         []replicaID
	maxCmdBytes int
	// portable omits the cases in which Dragonboat's own stores behave differently.
	portable bool
	// skipState omits ReadRaftState after a snapshot.
	skipState bool
	removed   map[replicaID]bool // if portable, replicas that must not be reused
}

func newGenerator(rng *rand.Rand) *generator {
	return &generator{
		rng: rng, model: model{}, maxCmdBytes: 200, removed: map[replicaID]bool{},
		// These IDs are adjacent or end in 0xff, to expose wrong range bounds.
		ids: []replicaID{{1, 1}, {1, 2}, {2, 1}, {255, 255}, {256, 1}, {1<<64 - 1, 1<<64 - 1}},
	}
}

// next returns an operation after applying it to the model.
func (gen *generator) next() operation {
	op := gen.pick()
	op.apply(gen.model)
	return op
}

func (gen *generator) pick() operation {
	id := gen.ids[gen.rng.IntN(len(gen.ids))]
	if gen.removed[id] {
		return gen.step()
	}
	r := gen.model.replica(id)
	switch n := gen.rng.IntN(100); {
	case n < 60:
		return gen.step()
	case n < 75 && r.state.Commit > 0:
		// Dragonboat may snapshot any saved entry, even beyond the saved commit index.
		upTo := r.last()
		if gen.portable {
			upTo = r.state.Commit
		}
		return gen.snapshot(id, 1+gen.rng.Uint64N(upTo))
	case n < 88 && r.snapshot.Index > 0:
		return gen.removeEntries(id, gen.rng.Uint64N(r.snapshot.Index+1))
	case n < 92:
		return gen.bootstrap(id)
	case n < 97:
		return gen.removeReplica(id)
	default:
		return gen.compact(id)
	}
}

// step generates a SaveRaftState call for up to three replicas.
func (gen *generator) step() operation {
	op := operation{name: "step"}
	var updates []raftpb.Update
	for _, at := range gen.rng.Perm(len(gen.ids))[:1+gen.rng.IntN(min(3, len(gen.ids)))] {
		if id := gen.ids[at]; !gen.removed[id] {
			u, synced := gen.update(id)
			updates = append(updates, u)
			op.synced = op.synced || synced
			op.name += fmt.Sprintf(" [%s: %+v, snapshot %d, %d entries]", id, u.State, u.Snapshot.Index, len(u.EntriesToSave))
		}
	}
	op.call = func(s raftio.ILogDB) error { return s.SaveRaftState(updates, 1) }
	op.apply = func(m model) {
		for _, u := range updates {
			m.save(u)
		}
	}
	return op
}

func (gen *generator) update(id replicaID) (u raftpb.Update, synced bool) {
	r := gen.model.replica(id)
	u = raftpb.Update{ShardID: id.group, ReplicaID: id.replica}
	state, last := r.state, r.last()
	if state.Term == 0 {
		state.Term = 1
	}
	if gen.rng.IntN(6) == 0 {
		state.Term += 1 + gen.rng.Uint64N(3)
		state.Vote = gen.rng.Uint64N(3)
	} else if state.Vote == 0 && gen.rng.IntN(3) == 0 {
		state.Vote = 1 + gen.rng.Uint64N(3) // in the same term
	}
	if gen.rng.IntN(25) == 0 {
		after := state.Commit
		if gen.portable {
			after = last // Dragonboat's Tan log store keeps old entries beyond a received snapshot
		}
		u.Snapshot = gen.metadata(id, after+1+gen.rng.Uint64N(20), state.Term)
		last, state.Commit = u.Snapshot.Index, u.Snapshot.Index
	}
	if gen.rng.IntN(3) > 0 {
		first := last + 1
		if gen.rng.IntN(4) == 0 { // conflicting entries from a new leader
			first -= gen.rng.Uint64N(last - state.Commit + 1)
		}
		for index := first; index < first+1+gen.rng.Uint64N(6); index++ {
			u.EntriesToSave = append(u.EntriesToSave, gen.entry(index, state.Term))
		}
		last = u.EntriesToSave[len(u.EntriesToSave)-1].Index
	}
	if gen.rng.IntN(2) == 0 {
		state.Commit += gen.rng.Uint64N(last - state.Commit + 1)
	}
	if state != r.state {
		u.State = state
	}
	moved := u.State != (raftpb.State{}) && (state.Term != r.state.Term || state.Vote != r.state.Vote)
	return u, moved || len(u.EntriesToSave) > 0 || u.Snapshot.Index > 0
}

func (gen *generator) entry(index, term uint64) raftpb.Entry {
	e := raftpb.Entry{Index: index, Term: term, Type: raftpb.EntryType(gen.rng.IntN(4)), Key: gen.rng.Uint64() >> gen.rng.IntN(64)}
	if size := gen.rng.IntN(gen.maxCmdBytes + 1); size > 0 {
		e.Cmd = bytes.Repeat([]byte{byte(gen.rng.Uint32())}, size)
	}
	return e
}

func (gen *generator) metadata(id replicaID, index, term uint64) raftpb.Snapshot {
	return raftpb.Snapshot{
		ShardID: id.group, Index: index, Term: term, Type: raftpb.OnDiskStateMachine,
		Filepath: fmt.Sprintf("/snapshots/%d/%d", index, gen.rng.Uint32()), Checksum: []byte{1, 2},
		Membership: raftpb.Membership{
			ConfigChangeId: index, Addresses: map[uint64]string{1: "a", 2: "b"}, Removed: map[uint64]bool{3: true},
			NonVotings: map[uint64]string{}, Witnesses: map[uint64]string{},
		},
	}
}

func (gen *generator) snapshot(id replicaID, index uint64) operation {
	ss := gen.metadata(id, index, max(gen.model.replica(id).state.Term, 1))
	newer := index > gen.model.replica(id).snapshot.Index
	if gen.portable && !newer {
		return gen.step() // sharded Pebble accepts an older snapshot after a reopen
	}
	return operation{
		name: fmt.Sprintf("snapshot %s %d", id, index), synced: newer,
		call: func(s raftio.ILogDB) error {
			return s.SaveSnapshots([]raftpb.Update{{ShardID: id.group, ReplicaID: id.replica, Snapshot: ss}})
		},
		apply: func(m model) { m.saveSnapshot(id, ss) },
	}
}

func (gen *generator) removeEntries(id replicaID, index uint64) operation {
	return operation{
		name:  fmt.Sprintf("remove entries of %s to %d", id, index),
		call:  func(s raftio.ILogDB) error { return s.RemoveEntriesTo(id.group, id.replica, index) },
		apply: func(m model) { m.removeEntries(id, index) },
	}
}

func (gen *generator) bootstrap(id replicaID) operation {
	b := raftpb.Bootstrap{Addresses: map[uint64]string{1: "a", gen.rng.Uint64N(9): "b"}, Type: raftpb.OnDiskStateMachine}
	return operation{
		name: fmt.Sprintf("bootstrap %s", id), synced: true,
		call:  func(s raftio.ILogDB) error { return s.SaveBootstrapInfo(id.group, id.replica, b) },
		apply: func(m model) { m.replica(id).bootstrap = &b },
	}
}

func (gen *generator) removeReplica(id replicaID) operation {
	if gen.portable {
		if len(gen.removed) == len(gen.ids)-3 {
			return gen.step()
		}
		gen.removed[id] = true
	}
	return operation{
		name: fmt.Sprintf("remove %s", id), synced: true,
		call:  func(s raftio.ILogDB) error { return s.RemoveNodeData(id.group, id.replica) },
		apply: func(m model) { delete(m, id) },
	}
}

func (gen *generator) compact(id replicaID) operation {
	index := gen.model.replica(id).removed
	if gen.portable && index == 0 {
		return gen.step() // sharded Pebble would panic
	}
	return operation{
		name: fmt.Sprintf("compact %s to %d", id, index),
		call: func(s raftio.ILogDB) error {
			done, err := s.CompactEntriesTo(id.group, id.replica, index)
			if err == nil {
				<-done
			}
			return err
		},
		apply: func(model) {},
	}
}

// history is a list of operations and the expected state after each.
type history struct {
	ops   []operation
	ids   []replicaID
	after []string // after[n] is the model's dump after n operations
}

// newHistory generates a history deterministically from rng.
func newHistory(rng *rand.Rand, operations, maxCmdBytes int) history {
	gen := newGenerator(rng)
	gen.maxCmdBytes = maxCmdBytes
	return generateHistory(gen, operations)
}

func generateHistory(gen *generator, operations int) history {
	h := history{ids: gen.ids, after: []string{gen.model.dump()}}
	for range operations {
		h.ops = append(h.ops, gen.next())
		h.after = append(h.after, gen.model.dump())
	}
	return h
}

// requirePrefix checks that s holds the state after n operations for some n in
// [low, high], and returns n.
func (h history) requirePrefix(t *testing.T, s *Store, low, high int, at string) int {
	t.Helper()
	got, err := dump(s, h.ids)
	require.NoError(t, err, at)
	for n := high; n >= low; n-- {
		if h.after[n] == got {
			return n
		}
	}
	if n := slices.Index(h.after, got); n >= 0 {
		require.Failf(t, "not an allowed prefix", "%s: found the state after %d operations, want %d to %d", at, n, low, high)
	}
	require.Equal(t, h.after[low], got, "%s: state matches no prefix, want %d to %d operations", at, low, high)
	return 0
}
