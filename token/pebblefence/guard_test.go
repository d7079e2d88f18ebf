package pebblefence

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/internal/fencetable"
)

func TestNew_ReportsAllInvalidFields(t *testing.T) {
	_, err := New(Config{MaxIdempotencyKeys: -1})
	require.ErrorIs(t, err, token.ErrInvalid)
	for _, want := range []string{"DB is nil", "Prefix has 0 bytes, want 1 to 255", "MaxIdempotencyKeys is -1, want 0 to 1000000"} {
		require.ErrorContains(t, err, want)
	}
	db := openDB(t, vfs.NewMem())
	before := dump(t, db)
	_, err = New(Config{DB: db, Prefix: make([]byte, 256), MaxIdempotencyKeys: 1_000_001})
	require.ErrorContains(t, err, "Prefix has 256 bytes")
	require.ErrorContains(t, err, "MaxIdempotencyKeys is 1000001")
	require.Equal(t, before, dump(t, db))
}

func TestNew_AcceptsBoundaryValues(t *testing.T) {
	db := openDB(t, vfs.NewMem())
	for _, config := range []Config{
		{DB: db, Prefix: []byte{0}},
		{DB: db, Prefix: bytes.Repeat([]byte{0xff}, MaxPrefixBytes), MaxIdempotencyKeys: IdempotencyKeysLimit},
	} {
		g, err := New(config)
		require.NoError(t, err)
		w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
		_, err = g.Do(t.Context(), w, put("k", "v"))
		require.NoError(t, err)
		highest, err := g.Highest(t.Context(), "r")
		require.NoError(t, err)
		require.EqualValues(t, 5, highest)
	}
}

func TestNew_CopiesPrefix(t *testing.T) {
	prefix := []byte("fence/")
	g, err := New(Config{DB: openDB(t, vfs.NewMem()), Prefix: prefix})
	require.NoError(t, err)
	prefix[0] = 'x'
	require.NoError(t, g.Accept(t.Context(), token.Write{Resource: "r", Token: 5}))
	require.NotEmpty(t, read(t, g.store.db, string(g.table.FenceKey("r"))))
}

func TestNew_Errors(t *testing.T) {
	t.Run("unrelated data", func(t *testing.T) {
		db := openDB(t, vfs.NewMem())
		require.NoError(t, db.Set([]byte("fence/\x00"), []byte("mine"), pebble.Sync))
		_, err := New(Config{DB: db, Prefix: testPrefix})
		require.ErrorIs(t, err, ErrFormat)
		require.Equal(t, "mine", read(t, db, "fence/\x00"))
	})
	t.Run("read-only", func(t *testing.T) {
		fs := vfs.NewMem()
		require.NoError(t, openDB(t, fs).Close())
		opts := options(fs)
		opts.ReadOnly = true
		db, err := pebble.Open(testDir, opts)
		require.NoError(t, err)
		defer db.Close()
		_, err = New(Config{DB: db, Prefix: testPrefix})
		require.ErrorIs(t, err, pebble.ErrReadOnly)
	})
	t.Run("no WAL", func(t *testing.T) {
		opts := options(vfs.NewMem())
		opts.DisableWAL = true
		db, err := pebble.Open(testDir, opts)
		require.NoError(t, err)
		defer db.Close()
		_, err = New(Config{DB: db, Prefix: testPrefix})
		require.ErrorContains(t, err, "WAL disabled")
		require.Empty(t, dump(t, db))
	})
	t.Run("closed", func(t *testing.T) {
		db := openDB(t, vfs.NewMem())
		require.NoError(t, db.Close())
		_, err := New(Config{DB: db, Prefix: testPrefix})
		require.ErrorIs(t, err, pebble.ErrClosed)
	})
}

// methods returns a call of each Guard method for resource "r" with token 9.
func methods(g *Guard) map[string]func(context.Context) error {
	w := token.Write{Resource: "r", Token: 9}
	return map[string]func(context.Context) error{
		"Do":       func(ctx context.Context) error { _, err := g.Do(ctx, w, put("data", "late")); return err },
		"DoStrict": func(ctx context.Context) error { _, err := g.DoStrict(ctx, w, put("data", "late")); return err },
		"Accept":   func(ctx context.Context) error { return g.Accept(ctx, w) },
		"Highest":  func(ctx context.Context) error { _, err := g.Highest(ctx, "r"); return err },
		"Receipt":  func(ctx context.Context) error { _, _, err := g.Receipt(ctx, "r", "o"); return err },
		"Prune":    func(ctx context.Context) error { _, err := g.Prune(ctx, "r", 0); return err },
	}
}

func requireAllFail(t *testing.T, g *Guard, want error) {
	t.Helper()
	for name, call := range methods(g) {
		require.ErrorIs(t, call(t.Context()), want, name)
	}
}

func TestGuard_ClosedDatabase(t *testing.T) {
	g := memGuard(t)
	_, err := g.Do(t.Context(), token.Write{Resource: "r", Token: 5}, func(b *pebble.Batch) ([]byte, error) {
		return nil, g.store.db.Close()
	})
	require.ErrorIs(t, err, pebble.ErrClosed)
	require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	requireAllFail(t, g, pebble.ErrClosed)
}

func TestNew_ReplacesEarlierGuard(t *testing.T) {
	db := openDB(t, vfs.NewMem())
	first := newGuard(t, db)
	ctx := t.Context()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	_, err := first.Do(ctx, w, put("data", "first"))
	require.NoError(t, err)
	second := newGuard(t, db)
	before := dump(t, db)
	requireAllFail(t, first, ErrReplaced)
	require.Equal(t, before, dump(t, db))
	receipt, err := second.Do(ctx, w, put("data", "second"))
	require.NoError(t, err)
	require.Equal(t, token.Receipt{Token: 5, Value: []byte("wrote first"), Replayed: true}, receipt)

	t.Run("during a write", func(t *testing.T) {
		_, err := second.Do(ctx, token.Write{Resource: "r", Token: 9}, func(b *pebble.Batch) ([]byte, error) {
			newGuard(t, db)
			return put("data", "late")(b)
		})
		require.ErrorIs(t, err, ErrReplaced)
		require.Equal(t, before, dump(t, db))
	})
}

func TestGuard_PrefixesAreIndependent(t *testing.T) {
	db := openDB(t, vfs.NewMem())
	g := newGuard(t, db)
	other, err := New(Config{DB: db, Prefix: []byte("other/")})
	require.NoError(t, err)
	ctx := t.Context()
	require.NoError(t, g.Accept(ctx, token.Write{Resource: "r", Token: 9}))
	require.NoError(t, other.Accept(ctx, token.Write{Resource: "r", Token: 5}))
}

func TestAccept_SyncsOnlyHigherTokens(t *testing.T) {
	mem := vfs.NewCrashableMem()
	g := newGuard(t, openDB(t, mem))
	ctx := t.Context()
	require.NoError(t, g.Accept(ctx, token.Write{Resource: "r", Token: 9}))
	crashed := newGuard(t, openDB(t, mem.CrashClone(vfs.CrashCloneCfg{})))
	highest, err := crashed.Highest(ctx, "r")
	require.NoError(t, err)
	require.EqualValues(t, 9, highest)

	written := g.store.db.Metrics().WAL.BytesIn
	require.NoError(t, g.Accept(ctx, token.Write{Resource: "r", Token: 9}))
	require.ErrorIs(t, g.Accept(ctx, token.Write{Resource: "r", Token: 8}), token.ErrStale)
	require.Equal(t, written, g.store.db.Metrics().WAL.BytesIn)
}

func TestDo_CorruptRecord(t *testing.T) {
	w := token.Write{Resource: "r", Token: 9, IdempotencyKey: "o"}
	table := fencetable.Table{Prefix: testPrefix}
	for name, corrupt := range map[string]func(db *pebble.DB) error{
		"flipped bit": func(db *pebble.DB) error {
			key := table.FenceKey("r")
			record := []byte(read(t, db, string(key)))
			record[7] ^= 1
			return db.Set(key, record, pebble.Sync)
		},
		"copied fence": func(db *pebble.DB) error {
			return db.Set(table.FenceKey("r"), []byte(read(t, db, string(table.FenceKey("s")))), pebble.Sync)
		},
		"empty fence": func(db *pebble.DB) error { return db.Set(table.FenceKey("r"), nil, pebble.Sync) },
		"missing fence": func(db *pebble.DB) error {
			return db.Delete(table.FenceKey("r"), pebble.Sync)
		},
		"fence without token": func(db *pebble.DB) error {
			batch := db.NewBatch()
			require.NoError(t, batch.Delete(table.RecordKey("r", "o"), nil))
			require.NoError(t, table.SetFence(batch, "r", fencetable.Fence{First: 1, Next: 1}))
			return batch.Commit(pebble.Sync)
		},
		"truncated record": func(db *pebble.DB) error {
			key := table.RecordKey("r", "o")
			record := read(t, db, string(key))
			return db.Set(key, []byte(record[:len(record)-1]), pebble.Sync)
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := memGuard(t)
			ctx := t.Context()
			for _, resource := range []string{"r", "s"} {
				w := w
				w.Resource = resource
				_, err := g.Do(ctx, w, put("data "+resource, "first"))
				require.NoError(t, err)
			}
			require.NoError(t, corrupt(g.store.db))
			before := dump(t, g.store.db)
			_, err := g.Do(ctx, w, put("data r", "second"))
			require.ErrorIs(t, err, ErrCorrupt)
			require.Equal(t, before, dump(t, g.store.db))
			// Other resources are unaffected.
			_, err = g.Do(ctx, token.Write{Resource: "s", Token: 9}, put("data s", "second"))
			require.NoError(t, err)
		})
	}
}

func TestGuard_ReturnsContextCause(t *testing.T) {
	g := memGuard(t)
	lost := errors.New("lease lost")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(lost)
	for name, call := range methods(g) {
		require.ErrorIs(t, call(ctx), context.Canceled, name)
		require.ErrorIs(t, call(ctx), lost, name)
	}
	require.Empty(t, read(t, g.store.db, "data"))
}

func TestGuard_Receipt(t *testing.T) {
	ctx := t.Context()
	g := memGuard(t)
	_, ok, err := g.Receipt(ctx, "r", "export")
	require.NoError(t, err)
	require.False(t, ok)
	first, err := g.Do(ctx, token.Write{Resource: "r", Token: 5, IdempotencyKey: "export"}, put("data", "x"))
	require.NoError(t, err)
	receipt, ok, err := g.Receipt(ctx, "r", "export")
	require.NoError(t, err)
	require.True(t, ok)
	first.Replayed = true
	require.Equal(t, first, receipt)
	_, ok, err = g.Receipt(ctx, "another", "export")
	require.NoError(t, err)
	require.False(t, ok, "idempotency keys are scoped to a resource")

	_, _, err = g.Receipt(ctx, "", "export")
	require.ErrorIs(t, err, token.ErrInvalid)
	_, _, err = g.Receipt(ctx, "r", "")
	require.ErrorIs(t, err, token.ErrInvalid)
}

// blockInWrite starts a write that holds the resource's lock until end is called.
func blockInWrite(t *testing.T, g *Guard, resource string) (end func()) {
	started, release, done := make(chan struct{}), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		_, err := g.Do(t.Context(), token.Write{Resource: resource, Token: 5}, func(*pebble.Batch) ([]byte, error) {
			close(started)
			<-release
			return nil, nil
		})
		if err != nil {
			t.Error(err)
		}
	}()
	<-started
	return func() {
		close(release)
		<-done
	}
}

func TestGuard_CancelWhileWaiting(t *testing.T) {
	g := memGuard(t)
	end := blockInWrite(t, g, "r")
	for name, call := range methods(g) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- call(ctx) }()
		require.Eventually(t, func() bool { return g.locks.Callers("r") == 2 }, time.Minute, time.Millisecond)
		cancel()
		require.ErrorIs(t, <-done, context.Canceled, name)
	}
	end()
	highest, err := g.Highest(t.Context(), "r")
	require.NoError(t, err)
	require.EqualValues(t, 5, highest)
	require.Zero(t, g.locks.Callers("r"))
}

func TestDo_ResourcesRunConcurrently(t *testing.T) {
	g := memGuard(t)
	end := blockInWrite(t, g, "r")
	_, err := g.Do(t.Context(), token.Write{Resource: "s", Token: 5}, put("s", "there"))
	require.NoError(t, err)
	end()
}

func TestDo_CommitsDespiteCancelDuringWrite(t *testing.T) {
	g := memGuard(t)
	ctx, cancel := context.WithCancel(t.Context())
	_, err := g.Do(ctx, token.Write{Resource: "r", Token: 5}, func(b *pebble.Batch) ([]byte, error) {
		cancel()
		return put("data", "x")(b)
	})
	require.NoError(t, err)
	require.Equal(t, "x", read(t, g.store.db, "data"))
}
