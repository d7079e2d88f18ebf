package pebblestore

import (
	"bytes"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/nosync"
	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

func TestStore(t *testing.T) {
	t.Run("reopen", func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "deep", "store")
		s, err := Open(dir, Options{})
		require.NoError(t, err)
		state := replicaState(t, s, 1, 2)
		require.True(t, state.Empty())
		commit(t, state, set("a", "1"), set("b", "2"), set("c", ""))
		commit(t, state, set("a", "3"), del("b"), del("never there"))
		require.False(t, state.Empty())
		require.NoError(t, s.Close())

		s, err = Open(dir, Options{})
		require.NoError(t, err)
		defer s.Close()
		state = replicaState(t, s, 1, 2)
		require.Equal(t, map[string]string{"a": "3", "c": ""}, contents(t, state))
		require.Positive(t, s.DiskBytes())
	})
	t.Run("replicas are isolated", func(t *testing.T) {
		mem := vfs.NewCrashableMem()
		ids := [][2]uint64{{1, 1}, {1, 2}, {2, 1}, {0x100, 1}, {1, 0x100}, {^uint64(0), ^uint64(0)}, {0, 0}}
		s := openStore(t, mem)
		for n, id := range ids {
			state := replicaState(t, s, id[0], id[1])
			require.True(t, state.Empty())
			commit(t, state, set("k", string(rune('a'+n))), set("", "empty key"))
		}
		check := func(s *Store) {
			for n, id := range ids {
				want := map[string]string{"k": string(rune('a' + n)), "": "empty key"}
				require.Equal(t, want, contents(t, replicaState(t, s, id[0], id[1])), "%v", id)
			}
		}
		check(s)
		require.NoError(t, s.Flush())
		check(openStore(t, mem.CrashClone(vfs.CrashCloneCfg{})))

		require.NoError(t, replicaState(t, s, 1, 1).Remove())
		require.NoError(t, replicaState(t, s, 1, 2).Restore(bytes.NewReader(image(t, replicaState(t, s, 2, 1))), nil))
		require.Equal(t, map[string]string{"k": "c", "": "empty key"}, contents(t, replicaState(t, s, 1, 2)))
		for n, id := range ids[2:] {
			require.Equal(t, string(rune('c'+n)), contents(t, replicaState(t, s, id[0], id[1]))["k"], "%v", id)
		}
	})
	t.Run("one handle per replica", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		require.Same(t, replicaState(t, s, 1, 1), replicaState(t, s, 1, 1))
		require.NotSame(t, replicaState(t, s, 1, 1), replicaState(t, s, 1, 2))
	})
	t.Run("close", func(t *testing.T) {
		s, err := Open(t.TempDir(), Options{})
		require.NoError(t, err)
		state := replicaState(t, s, 1, 1)
		commit(t, state, set("a", "1"))
		sn := state.Snapshot()
		require.NoError(t, s.Close())
		require.NoError(t, s.Close())

		require.ErrorIs(t, state.Commit(nil), ErrClosed)
		require.ErrorIs(t, state.ForEach(nil), ErrClosed)
		require.ErrorIs(t, state.Restore(nil, nil), ErrClosed)
		require.ErrorIs(t, state.Remove(), ErrClosed)
		require.ErrorIs(t, sn.WriteTo(nil, nil), ErrClosed)
		late := state.Snapshot()
		require.ErrorIs(t, late.WriteTo(nil, nil), ErrClosed)
		late.Close()
		sn.Close()
		require.ErrorIs(t, s.Flush(), ErrClosed)
		require.False(t, state.Empty())
		require.Zero(t, s.DiskBytes())
		_, err = s.ReplicaState(1, 1)
		require.ErrorIs(t, err, ErrClosed)
	})
	t.Run("reopening leaks no files", func(t *testing.T) {
		dir := t.TempDir()
		files := func() int {
			entries, err := os.ReadDir(dir)
			require.NoError(t, err)
			return len(entries)
		}
		open := func(times int) {
			for n := range times {
				s, err := Open(dir, Options{FS: nosync.PebbleFS})
				require.NoError(t, err)
				commit(t, replicaState(t, s, 1, 1), set("a", strings.Repeat("x", n)))
				require.NoError(t, s.Close())
			}
		}
		open(10)
		before := files()
		open(30)
		// Allow for uncompacted L0 files, but not for one file per Open.
		require.LessOrEqual(t, files(), before+pebbleutil.L0CompactionDepth+pebbleutil.L0CompactionFiles)
	})
	t.Run("concurrent close", func(t *testing.T) {
		for range testutil.ByTier(3, 10, 20) {
			s, err := open(testDir, Options{FS: vfs.NewMem()}, smallMemTable)
			require.NoError(t, err)
			source := replicaState(t, s, 1, 1)
			commit(t, source, set("a", "1"))
			data, replaced := image(t, source), replicaState(t, s, 1, 2)
			calls := map[string]func() error{
				"Commit":       func() error { return source.Commit([]statemachine.Record{set("a", "2")}) },
				"ForEach":      func() error { return source.ForEach(func([]byte, []byte) error { return nil }) },
				"Flush":        s.Flush,
				"ReplicaState": func() error { _, err := s.ReplicaState(2, 1); return err },
				"Restore":      func() error { return replaced.Restore(bytes.NewReader(data), nil) },
				"Snapshot": func() error {
					sn := source.Snapshot()
					defer sn.Close()
					return sn.WriteTo(io.Discard, nil)
				},
				"DiskBytes": func() error {
					if s.DiskBytes() == 0 {
						return ErrClosed
					}
					return nil
				},
			}
			errs := make(chan error)
			var started sync.WaitGroup
			for _, call := range calls {
				started.Add(1)
				go func() {
					err := call()
					started.Done()
					for err == nil {
						err = call()
					}
					errs <- err
				}()
			}
			started.Wait()
			require.NoError(t, s.Close())
			for range calls {
				require.ErrorIs(t, <-errs, ErrClosed)
			}
		}
	})
}

func TestOpen_RelativeDirSurvivesChdir(t *testing.T) {
	for name, fsys := range map[string]vfs.FS{"default": nil, "wrapped": errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(errorfs.Op) error { return nil }))} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			s, err := Open("store", Options{FS: fsys})
			require.NoError(t, err)

			t.Chdir(t.TempDir())
			commit(t, replicaState(t, s, 1, 1), set("a", "1"))
			require.NoError(t, s.Flush())
			require.NoError(t, s.Close())
		})
	}
}

func TestOpen_DirectoryInUse(t *testing.T) {
	t.Run("same path", func(t *testing.T) {
		dir := t.TempDir()
		s, err := Open(dir, Options{})
		require.NoError(t, err)
		_, err = Open(dir, Options{})
		require.ErrorIs(t, err, ErrInUse)
		require.ErrorContains(t, err, dir)
		require.NoError(t, s.Close())
		s, err = Open(dir, Options{})
		require.NoError(t, err)
		require.NoError(t, s.Close())
	})
	t.Run("aliased path", func(t *testing.T) {
		base := t.TempDir()
		require.NoError(t, os.Mkdir(filepath.Join(base, "real"), 0o755))
		require.NoError(t, os.Symlink("real", filepath.Join(base, "link")))
		// The part of the path below the link does not exist yet.
		s, err := Open(filepath.Join(base, "link", "new", "store"), Options{})
		require.NoError(t, err)
		defer s.Close()
		for _, name := range []string{"real/new/store", "link/new/store", "link/new/../new/store/."} {
			_, err = Open(base+"/"+name, Options{})
			require.ErrorIs(t, err, ErrInUse, name)
		}
	})
	t.Run("unrelated error", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		_, err := Open(filepath.Join(file, "store"), Options{})
		require.Error(t, err)
		require.NotErrorIs(t, err, ErrInUse)
		require.ErrorContains(t, err, file)
	})
}

func TestOpen_RejectsInvalidStore(t *testing.T) {
	// prepare returns a file system with a closed store that change has modified.
	prepare := func(t *testing.T, change func(*Store)) vfs.FS {
		mem := vfs.NewMem()
		s, err := Open(testDir, Options{FS: mem})
		require.NoError(t, err)
		commit(t, replicaState(t, s, 1, 1), set("a", "1"))
		change(s)
		require.NoError(t, s.Close())
		return mem
	}
	put := func(key, value []byte) func(*Store) {
		return func(s *Store) {
			require.NoError(t, s.update(func(b *pebble.Batch) error { return b.Set(key, value, nil) }))
		}
	}
	formatKey := []byte{kindFormat}
	for name, c := range map[string]struct {
		change   func(*Store)
		wantErr  error
		wantText []string
	}{
		"newer version":        {put(formatKey, pebbleutil.FormatRecord(storeMagic, storeVersion+1)), ErrFormat, []string{"version 2", "version 1"}},
		"wrong magic":          {put(formatKey, []byte("SOMETHINGS")), ErrFormat, []string{"version 1"}},
		"short format record":  {put(formatKey, []byte("PALI")), ErrFormat, []string{"version 1"}},
		"empty format record":  {put(formatKey, nil), ErrFormat, []string{"version 1"}},
		"short record key":     {put([]byte{kindRecord, 1, 2}, nil), ErrCorrupt, []string{"030102"}},
		"short removal marker": {put([]byte{kindRemoved, 1}, nil), ErrCorrupt, []string{"0201"}},
		"short generation":     {put(replicaKey(kindCurrent, replicaID{1, 1}), []byte{1}), ErrCorrupt, []string{"group 1 replica 1"}},
		"generation zero":      {put(replicaKey(kindCurrent, replicaID{1, 1}), make([]byte, 8)), ErrCorrupt, []string{"generation 0"}},
		"no format record": {func(s *Store) {
			require.NoError(t, s.update(func(b *pebble.Batch) error { return b.Delete(formatKey, nil) }))
		}, ErrCorrupt, []string{"no format record"}},
	} {
		t.Run(name, func(t *testing.T) {
			mem := prepare(t, c.change)
			for range 2 { // a rejected Open must not alter the data
				_, err := Open(testDir, Options{FS: mem})
				require.ErrorIs(t, err, c.wantErr)
				require.ErrorContains(t, err, testDir)
				for _, text := range c.wantText {
					require.ErrorContains(t, err, text)
				}
			}
		})
	}
	for name, value := range map[string]string{
		"newer Pebble format":   pebble.FormatNewest.String(),
		"unknown Pebble format": "999",
		"invalid Pebble format": "xyz",
	} {
		t.Run(name, func(t *testing.T) {
			mem := prepare(t, func(*Store) {})
			marker, _, err := atomicfs.LocateMarker(mem, testDir, pebbleutil.FormatMarker)
			require.NoError(t, err)
			require.NoError(t, marker.Move(value))
			require.NoError(t, marker.Close())
			before, err := mem.List(testDir)
			require.NoError(t, err)
			_, err = Open(testDir, Options{FS: mem})
			require.ErrorIs(t, err, ErrFormat)
			require.ErrorContains(t, err, strings.TrimLeft(value, "0"))
			require.ErrorContains(t, err, "21")
			after, err := mem.List(testDir)
			require.NoError(t, err)
			require.ElementsMatch(t, before, after)
		})
	}
}

func TestStore_CorruptTable(t *testing.T) {
	mem := vfs.NewCrashableMem()
	s, err := Open(testDir, Options{FS: mem})
	require.NoError(t, err)
	state := replicaState(t, s, 1, 1)
	for n := range 200 {
		commit(t, state, set(string(rune('a'+n%26)), strings.Repeat("v", n)))
	}
	require.NoError(t, s.Close())

	detected, stride := 0, int64(7*pebbletest.Stride(3))
	for _, name := range pebbletest.Files(t, mem, testDir, ".sst") {
		info, err := mem.Stat(name)
		require.NoError(t, err)
		for at := int64(0); at < info.Size(); at += stride {
			fs := mem.CrashClone(vfs.CrashCloneCfg{})
			pebbletest.FlipBit(t, fs, name, at)
			got, err := openAndLoad(fs, 1)
			if err != nil {
				detected++
				require.ErrorContains(t, err, testDir)
				require.ErrorIs(t, err, ErrCorrupt, "byte %d of %s", at, name)
				continue
			}
			require.Len(t, got, 26, "undetected corruption at byte %d of %s", at, name)
		}
	}
	require.Greater(t, detected, 20)
}

func openAndLoad(fs vfs.FS, group uint64) (map[string]string, error) {
	s, err := Open(testDir, Options{FS: fs})
	if err != nil {
		return nil, err
	}
	defer s.Close() // also fails after corruption
	state, err := s.ReplicaState(group, 1)
	if err != nil {
		return nil, err
	}
	return load(state)
}

func TestStore_NormalOperationLogsNothing(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug}))
	s, err := Open(testDir, Options{FS: vfs.NewMem(), Logger: log})
	require.NoError(t, err)
	commit(t, replicaState(t, s, 1, 1), set("a", "1"))
	require.NoError(t, s.Flush())
	require.NoError(t, s.Close())
	require.Empty(t, out.String())
}
