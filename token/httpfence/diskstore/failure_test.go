package diskstore

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/internal/storetest"
)

func TestOpenOnAFullDiskReturns(t *testing.T) {
	if !apart(t) {
		return
	}
	cam := pebbletest.NewCamera(testDir, rand.New(rand.NewPCG(1, 1)))
	s, err := Open(testDir, Config{MaxIdempotencyKeys: maxOperations, fs: cam})
	require.NoError(t, err)
	for _, w := range workload() {
		require.NoError(t, s.Save(context.Background(), w.resource, w.change))
	}
	disk := cam.Synced()
	require.NoError(t, s.Close())

	_, err = Open(testDir, Config{fs: errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
			return syscall.ENOSPC
		}
		return nil
	}))})
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorContains(t, err, testDir)
	after := openStore(t, testDir, Config{MaxIdempotencyKeys: maxOperations, fs: disk})
	requireState(t, after, len(workload()), len(workload()), "there is room again")
}

// large returns a change that some hundreds of fill the engine's memory.
func large(n int) httpfence.Change {
	record := storetest.Answered(token.Token(n), 1)
	record.Response.Body = make([]byte, memTableBytes/100)
	return httpfence.Change{Highest: token.Token(n), IdempotencyKey: "op", Record: record}
}

// What the engine does when its memory is full would be tried again for ever, would
// hold back a Save for ever, or would end the process.
func TestAFailureOfTheEnginesOwnWorkFailsTheStore(t *testing.T) {
	if !apart(t) {
		return
	}
	for name, fails := range map[string]func(errorfs.Op) bool{
		"NoTable": func(op errorfs.Op) bool { return op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") },
		"NoLog":   func(op errorfs.Op) bool { return op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".log") },
		"NoManifest": func(op errorfs.Op) bool {
			return op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "MANIFEST")
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			var armed atomic.Bool
			var failures atomic.Int64
			s, err := Open(testDir, Config{fs: errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if !armed.Load() || !fails(op) {
					return nil
				}
				failures.Add(1)
				return syscall.ENOSPC
			}))})
			require.NoError(t, err)
			armed.Store(true)
			saved := 0
			for err == nil {
				if err = s.Save(context.Background(), "a", large(saved+1)); err == nil {
					saved++
				}
			}
			require.ErrorIs(t, err, ErrFailed)
			require.ErrorIs(t, err, syscall.ENOSPC)
			_, err = s.Load(context.Background(), "a", "")
			require.ErrorIs(t, err, ErrFailed)
			require.ErrorIs(t, s.Close(), syscall.ENOSPC)
			require.NoError(t, s.Close(), "a second time is no error")

			after := openStore(t, testDir, Config{fs: disk})
			kept, err := after.Load(context.Background(), "a", "op")
			require.NoError(t, err)
			require.Contains(t, []int{saved, saved + 1}, int(kept.Highest))
			require.EqualValues(t, 1, failures.Load(), "it was tried again")
		})
	}
}

// Of Saves that come together some are in the midst of changing the log for a new one
// when another has met the failure.
func TestSavesThatFailTogetherReturn(t *testing.T) {
	if !apart(t) {
		return
	}
	const savers = 8
	rng := newRand(t)
	for range 20 {
		disk := vfs.NewMem()
		fault := pebbletest.NewFault(1+rng.IntN(300), pebbletest.Ever)
		s, err := Open(testDir, Config{fs: fault.On(disk)})
		require.NoError(t, err)
		fault.Arm()
		var saved [savers]int
		results := make(chan error, savers)
		for i := range savers {
			go func() {
				for {
					change := large(saved[i] + 1)
					err := s.Save(context.Background(), fmt.Sprint(i), change)
					clear(change.Record.Response.Body) // it is the saver's again
					if err != nil {
						results <- err
						return
					}
					saved[i]++
				}
			}()
		}
		for range savers {
			require.ErrorIs(t, <-results, syscall.EIO)
		}
		require.ErrorIs(t, s.Close(), syscall.EIO)
		after, err := Open(testDir, Config{fs: disk})
		require.NoError(t, err)
		for i := range savers {
			kept, err := after.Load(context.Background(), fmt.Sprint(i), "op")
			require.NoError(t, err)
			require.Contains(t, []int{saved[i], saved[i] + 1}, int(kept.Highest))
		}
		require.NoError(t, after.Close())
	}
}

// Whoever needs what is damaged is told, and others go on.
func TestADamagedTableFailsItsReadersOnly(t *testing.T) {
	const bodyBytes = 6000 // more than a block of a table
	ctx, disk, rng := context.Background(), vfs.NewMem(), newRand(t)
	s, err := Open(testDir, Config{fs: disk})
	require.NoError(t, err)
	for _, resource := range []string{"a", "b", "c"} {
		record := storetest.Answered(1, 1)
		record.Response.Body = make([]byte, bodyBytes)
		for i := range record.Response.Body {
			record.Response.Body[i] = byte(rng.Uint32()) // it can't be compressed
		}
		require.NoError(t, s.Save(ctx, resource, httpfence.Change{Highest: 1, IdempotencyKey: "op", Record: record}))
	}
	require.NoError(t, s.db.Flush())
	require.NoError(t, s.Close())
	names, err := disk.List(testDir)
	require.NoError(t, err)
	tables := slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".sst") })
	require.Len(t, tables, 1)
	table, err := disk.OpenReadWrite(disk.PathJoin(testDir, tables[0]), vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	_, err = table.WriteAt([]byte("damage"), bodyBytes*3/2)
	require.NoError(t, err)
	require.NoError(t, table.Close())

	s = openStore(t, testDir, Config{fs: disk})
	for range 2 {
		_, err = s.Load(ctx, "b", "op")
		require.ErrorIs(t, err, ErrCorrupt)
		require.ErrorIs(t, s.Save(ctx, "b", large(2)), ErrCorrupt)
		for _, resource := range []string{"a", "c"} {
			_, err = s.Load(ctx, resource, "op")
			require.NoError(t, err)
			require.NoError(t, s.Save(ctx, resource, large(2)))
		}
	}
}
