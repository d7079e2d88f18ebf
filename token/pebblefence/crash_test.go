package pebblefence

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/nosync"
	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/token"
)

const smallMemTable = 64 << 10

func openSmall(dir string, fs vfs.FS) (*pebble.DB, error) {
	opts := options(fs)
	opts.MemTableSize = smallMemTable
	return pebble.Open(dir, opts)
}

func stepsGuard(db *pebble.DB) (*Guard, error) {
	return New(Config{DB: db, Prefix: testPrefix, MaxIdempotencyKeys: 3})
}

// step is one atomic, idempotent change to the database.
type step func(g *Guard) error

// steps returns the workload of the crash and fault tests.
func steps() []step {
	ctx := context.Background()
	entry := func(t token.Token, operation token.IdempotencyKey, text string) step {
		return func(g *Guard) error {
			_, err := listGuard{Guard: g}.Append(ctx, token.Write{Resource: "r", Token: t, IdempotencyKey: operation}, text)
			return err
		}
	}
	return []step{
		entry(5, "o1", "first"),
		entry(5, "o2", "second"),
		func(g *Guard) error { return g.Accept(ctx, token.Write{Resource: "r", Token: 7}) },
		entry(7, "o3", "third"),
		entry(8, "o1", "a retry that raises the fence"),
		entry(8, "o4", "evicts o1"),
		entry(8, "o5", strings.Repeat("larger than a memtable", 5000)),
		entry(9, "o6", strings.Repeat("half a memtable", 1500)),
		entry(9, "o7", strings.Repeat("the other half", 1500)),
		entry(9, "o8", "after a rotation"),
		func(g *Guard) error { _, err := g.Prune(ctx, "r", 1); return err },
		func(g *Guard) error { return g.Accept(ctx, token.Write{Resource: "other", Token: 1}) },
	}
}

// states returns the database dump before the first step and after each step.
func states(t *testing.T) []string {
	t.Helper()
	db, err := openSmall(testDir, vfs.NewMem())
	require.NoError(t, err)
	defer db.Close()
	g, err := stepsGuard(db)
	require.NoError(t, err)
	all := []string{dump(t, db)}
	for _, step := range steps() {
		require.NoError(t, step(g))
		all = append(all, dump(t, db))
		require.NotEqual(t, all[len(all)-2], all[len(all)-1], "every step must change the database")
	}
	return all
}

// requireRecovered checks that db holds the state after n steps for some n in
// [low, high], and returns n. It also checks that retrying step high is safe.
func requireRecovered(t *testing.T, db *pebble.DB, all []string, low, high int, at string) int {
	t.Helper()
	found := -1
	got := dump(t, db)
	if got == "" && low == 0 {
		got = all[0] // New did not finish
	}
	for n := low; n <= high; n++ {
		if got == all[n] {
			found = n
		}
	}
	require.NotEqual(t, -1, found, "%s: want the state after %d to %d steps, got:\n%.500s", at, low, high, got)
	g, err := stepsGuard(db)
	require.NoError(t, err, at)
	if high > 0 {
		require.NoError(t, steps()[high-1](g), at)
	}
	require.Equal(t, all[high], dump(t, db), at)
	return found
}

// After a power loss, the data, fence and receipt of a write are all present or all absent.
func TestCrash_WritesAreAtomic(t *testing.T) {
	all, stride := states(t), pebbletest.Stride(3)
	disk := pebbletest.NewCrashFS(testDir, pebbletest.Rand(t))
	db, err := openSmall(testDir, disk)
	require.NoError(t, err)
	disk.Record(stride)
	g, err := stepsGuard(db)
	require.NoError(t, err)
	for n, step := range steps() {
		disk.Started.Store(int64(n + 1))
		require.NoError(t, step(g))
		disk.Durable.Store(int64(n + 1))
		disk.Capture(fmt.Sprintf("after step %d", n+1))
	}
	require.NoError(t, db.Close())
	before, after := 0, 0
	crashes := disk.Drain(func(crash pebbletest.Crash) {
		db, err := openSmall(testDir, crash.FS)
		require.NoError(t, err, crash.At)
		found := requireRecovered(t, db, all, crash.Durable, crash.Started, crash.At)
		if crash.Durable < crash.Started && found == crash.Durable {
			before++
		}
		if crash.Durable < crash.Started && found == crash.Started {
			after++
		}
		require.NoError(t, db.Close())
	})
	t.Logf("%d crashes; the running step was lost in %d and kept in %d", crashes, before, after)
	require.Greater(t, crashes, 60/stride)
	require.Greater(t, before, 10/stride)
	if stride == 1 {
		require.Positive(t, after, "no crash kept an unacknowledged write")
	}
}

func TestGuard_FaultSweep(t *testing.T) {
	all := states(t)
	pebbletest.Sweep{
		Stride: pebbletest.Stride(13),
		MinOps: 2 * len(steps()), // one WAL write and one sync per step
		// If WAL rotation fails, Pebble unlocks an unlocked mutex while panicking.
		KnownCrash: "DB).rotateWAL",
		Workload: func(t *testing.T, trial *pebbletest.Trial) error {
			db, err := openSmall(trial.Dir, trial.FS)
			require.NoError(t, err)
			trial.Arm()
			defer func() {
				trial.Disarm()
				if err := db.Close(); err != nil {
					require.ErrorIs(t, err, syscall.EIO)
				}
			}()
			g, err := stepsGuard(db)
			if err != nil {
				return err
			}
			for n, step := range steps() {
				trial.Progress(n, n+1)
				if err := step(g); err != nil {
					// A failed commit panics in the logger's Fatalf, so a returned error means
					// that nothing was written.
					require.NotErrorIs(t, err, token.ErrUnknownOutcome)
					trial.Progress(n, n)
					return err
				}
				trial.Progress(n+1, n+1)
			}
			return nil
		},
		Check: func(t *testing.T, dir string, durable, started int) {
			db, err := openSmall(dir, nosync.PebbleFS)
			require.NoError(t, err)
			requireRecovered(t, db, all, durable, started, "after the fault")
			require.NoError(t, db.Close())
		},
	}.Run(t)
}
