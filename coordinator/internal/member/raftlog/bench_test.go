package raftlog

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/nosync"
)

const commandBytes = 100

func benchEntries(first uint64, n int) []raftpb.Entry {
	list := make([]raftpb.Entry, n)
	for i := range list {
		list[i] = raftpb.Entry{Term: 1, Index: first + uint64(i), Cmd: bytes.Repeat([]byte{7}, commandBytes)}
	}
	return list
}

// BenchmarkSaveRaftState measures one worker's updates. With zero entries, only
// the commit index changes. Tan is the only Dragonboat store that can be opened
// directly.
func BenchmarkSaveRaftState(b *testing.B) {
	for _, store := range []struct {
		name    string
		factory config.LogDBFactory
	}{
		{"Raftlog", newTestFactory()},
		{"RaftlogUnsynced", NewFactory(Options{FS: nosync.PebbleFS})},
		{"Tan", tan.Factory},
	} {
		for _, n := range []int{0, 1, 16, 256} {
			b.Run(fmt.Sprintf("%s/%dEntries", store.name, n), func(b *testing.B) {
				dir := b.TempDir()
				cfg := nodeHostConfig(b, dir)
				s, err := store.factory.Create(cfg, func(config.LogDBInfo) {}, []string{dir}, []string{dir})
				if err != nil {
					b.Fatal(err)
				}
				defer s.Close()
				benchmarkSave(b, s, n)
			})
		}
	}
}

func benchmarkSave(b *testing.B, s raftio.ILogDB, n int) {
	list := benchEntries(1, max(n, 1))
	updates := []raftpb.Update{{ShardID: 1, ReplicaID: 1, State: raftpb.State{Term: 1}, EntriesToSave: benchEntries(1, 1)}}
	last := uint64(1)
	if n == 0 { // preload one entry per commit index
		updates[0].EntriesToSave = benchEntries(1, b.N+1)
	}
	if err := s.SaveRaftState(updates, 1); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		u := &updates[0]
		u.EntriesToSave = nil
		u.State.Commit = uint64(i + 1)
		if n > 0 {
			for j := range list {
				last++
				list[j].Index = last
			}
			u.EntriesToSave = list
			u.State.Commit = last - 1
		}
		if err := s.SaveRaftState(updates, 1); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkPropose compares this store with Dragonboat's default, end to end.
func BenchmarkPropose(b *testing.B) {
	for _, store := range []struct {
		name    string
		factory func() config.LogDBFactory
	}{
		{"Raftlog", newTestFactory},
		{"Default", func() config.LogDBFactory { return nil }},
	} {
		for _, nodes := range []int{1, 3} {
			for _, callers := range []int{1, 64} {
				b.Run(fmt.Sprintf("%s/%dNodes%dCallers", store.name, nodes, callers), func(b *testing.B) {
					hosts := newHosts(b, nodes, 1, store.factory)
					for _, h := range hosts {
						h.start()
					}
					hosts[0].propose(1, 1)
					leader, _, _, err := hosts[0].nh.GetLeaderID(1)
					if err != nil {
						b.Fatal(err)
					}
					benchmarkPropose(b, hosts[leader-1], callers)
				})
			}
		}
	}
}

func benchmarkPropose(b *testing.B, h *host, callers int) {
	var remaining atomic.Int64
	remaining.Store(int64(b.N))
	var wg sync.WaitGroup
	b.ResetTimer()
	for range callers {
		wg.Go(func() {
			for remaining.Add(-1) >= 0 {
				h.propose(1, 2)
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "proposals/s")
}

// BenchmarkVerify measures what Verify adds to a start with 256 MiB of log in the page cache.
func BenchmarkVerify(b *testing.B) {
	const entryBytes, batch, batches = 1 << 10, 1 << 10, 256
	dir := b.TempDir()
	s, err := open(dir, Options{FS: nosync.PebbleFS}, memTableBytes)
	require.NoError(b, err)
	for i := range uint64(batches) {
		list := benchEntries(i*batch+1, batch)
		for j := range list {
			list[j].Cmd = make([]byte, entryBytes)
		}
		save(b, s, update(raftpb.State{Term: 1}, list...))
	}
	require.NoError(b, s.Close())
	for b.Loop() {
		_, _, err := Verify(dir, Options{})
		require.NoError(b, err)
	}
}
