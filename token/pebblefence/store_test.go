package pebblefence

import (
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
)

// fatalLog is a Pebble logger with a configurable Fatalf.
type fatalLog struct {
	pebbleutil.Logger
	fatalf func(error)
	called atomic.Int64
}

func (l *fatalLog) Fatalf(format string, args ...any) {
	l.called.Add(1)
	l.fatalf(fmt.Errorf(format, args...))
}

var errDisk = errors.New("disk failed")

// brokenDB returns a database whose WAL writes fail while broken is set.
func brokenDB(t *testing.T, fatalf func(error)) (db *pebble.DB, log *fatalLog, broken *atomic.Bool) {
	broken = new(atomic.Bool)
	fs := pebbletest.Inject(vfs.NewMem(), func(op errorfs.Op) error {
		if broken.Load() && pebbletest.IsWrite(op) && strings.HasSuffix(op.Path, ".log") {
			return errDisk
		}
		return nil
	})
	log = &fatalLog{fatalf: fatalf}
	opts := options(fs)
	opts.Logger = log
	db, err := pebble.Open(testDir, opts)
	require.NoError(t, err)
	return db, log, broken
}

func brokenGuard(t *testing.T, fatalf func(error)) (g *Guard, log *fatalLog, broken *atomic.Bool) {
	db, log, broken := brokenDB(t, fatalf)
	t.Cleanup(func() {
		broken.Store(false)
		_ = db.Close() // repeats the WAL error
	})
	return newGuard(t, db), log, broken
}

// After a failed commit, Pebble serves data that may not be on disk. The guard must not
// report it as written.
func TestDo_CommitFailureIsPermanent(t *testing.T) {
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	for name, fatalf := range map[string]func(error){
		"Fatalf returns":      func(error) {},
		"Fatalf panics":       func(err error) { panic(err) },
		"Fatalf calls Goexit": func(error) { runtime.Goexit() },
	} {
		t.Run(name, func(t *testing.T) {
			g, log, broken := brokenGuard(t, fatalf)
			ctx := t.Context()
			broken.Store(true)
			var err error
			var panicked any
			done := make(chan struct{})
			go func() {
				defer close(done)
				defer func() { panicked = recover() }()
				_, err = g.Do(ctx, w, put("data", "unsynced"))
			}()
			<-done
			require.Positive(t, log.called.Load())
			switch name {
			case "Fatalf returns":
				require.ErrorIs(t, err, token.ErrUnknownOutcome)
				require.ErrorIs(t, err, errDisk)
			case "Fatalf panics":
				require.ErrorContains(t, panicked.(error), errDisk.Error())
			case "Fatalf calls Goexit":
				require.ErrorIs(t, err, token.ErrUnknownOutcome)
			}
			require.Equal(t, "unsynced", read(t, g.store.db, "data"))

			broken.Store(false)
			_, err = g.Do(ctx, w, mustNotRun(t))
			require.ErrorIs(t, err, ErrFailed, "replayed a receipt that may not be durable")
			require.ErrorIs(t, g.Accept(ctx, token.Write{Resource: "other", Token: 9}), ErrFailed)
			requireAllFail(t, g, ErrFailed)
			require.Zero(t, g.locks.Callers("r"))
		})
	}
}

// An unguarded write makes Pebble panic with its commit lock held, before the guard has
// recorded its own failure. Calls blocked on that lock must still return.
func TestDo_FailureWakesBlockedCommits(t *testing.T) {
	if !pebbletest.InSubprocess(t) {
		return
	}
	for name, end := range map[string]func(error){
		"Fatalf returns": func(error) {},
		"Fatalf panics":  func(err error) { panic(err) },
	} {
		t.Run(name, func(t *testing.T) {
			fatal, release := make(chan struct{}, 2), make(chan struct{})
			db, _, broken := brokenDB(t, func(err error) {
				fatal <- struct{}{}
				<-release
				end(err)
			})
			g := newGuard(t, db)
			done := make(chan any)
			do := func(resource string, write func(*pebble.Batch) ([]byte, error)) {
				var err error
				defer func() {
					if r := recover(); r != nil { // as net/http does
						err = r.(error)
					}
					done <- err
				}()
				_, err = g.Do(t.Context(), token.Write{Resource: resource, Token: 1}, write)
			}
			broken.Store(true)
			for _, resource := range []string{"first", "second"} { // the WAL writer retains its error after the first
				go do(resource, put(resource, "value"))
				<-fatal
			}
			require.Panics(t, func() {
				for range 2 { // Pebble notices the error when a WAL block fills
					_ = db.Set([]byte("unguarded"), make([]byte, 33_000), pebble.NoSync)
				}
			})

			const waiting = 8
			writes := make(chan struct{})
			for i := range waiting {
				go do(strconv.Itoa(i), func(*pebble.Batch) ([]byte, error) {
					writes <- struct{}{}
					return nil, nil
				})
			}
			for range waiting {
				<-writes
			}
			close(release)
			for range waiting + 2 {
				require.ErrorContains(t, (<-done).(error), errDisk.Error())
			}
		})
	}
}

func TestGuard_ReadErrorIsTransient(t *testing.T) {
	var broken atomic.Bool
	mem := vfs.NewMem()
	fs := pebbletest.Inject(mem, func(op errorfs.Op) error {
		if broken.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsRead && strings.HasSuffix(op.Path, ".sst") {
			return errDisk
		}
		return nil
	})
	opts := options(fs)
	opts.CacheSize = 1
	db, err := pebble.Open(testDir, opts)
	require.NoError(t, err)
	defer db.Close()
	g := newGuard(t, db)
	ctx := t.Context()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	_, err = g.Do(ctx, w, put("data", "first"))
	require.NoError(t, err)
	require.NoError(t, db.Flush())
	before := dump(t, db)

	broken.Store(true)
	requireAllFail(t, g, errDisk)
	broken.Store(false)
	require.Equal(t, before, dump(t, db))
	retry, err := g.Do(ctx, w, mustNotRun(t))
	require.NoError(t, err)
	require.True(t, retry.Replayed)
}

func TestDo_PebblePanicBeforeCommit(t *testing.T) {
	opts := options(vfs.NewMem())
	opts.FormatMajorVersion = pebble.FormatMinSupported
	db, err := pebble.Open(testDir, opts)
	require.NoError(t, err)
	defer db.Close()
	g := newGuard(t, db)
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	require.Panics(t, func() {
		_, _ = g.Do(t.Context(), w, func(b *pebble.Batch) ([]byte, error) {
			return nil, b.DeleteSized([]byte("k"), 3, nil) // requires a newer Pebble format
		})
	})
	receipt, err := g.Do(t.Context(), w, put("data", "x"))
	require.NoError(t, err, "the commit never started, so the guard must remain usable")
	require.False(t, receipt.Replayed)
}
