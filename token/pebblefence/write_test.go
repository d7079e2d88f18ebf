package pebblefence

import (
	"errors"
	"runtime"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestDo_WriteFunction(t *testing.T) {
	ctx := t.Context()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}

	t.Run("reads its own writes", func(t *testing.T) {
		g := memGuard(t)
		require.NoError(t, g.store.db.Set([]byte("balance"), []byte("7"), nil))
		_, err := g.Do(ctx, w, func(b *pebble.Batch) ([]byte, error) {
			value, closer, err := b.Get([]byte("balance"))
			require.NoError(t, err)
			require.Equal(t, "7", string(value))
			require.NoError(t, closer.Close())
			require.NoError(t, b.Set([]byte("balance"), []byte("8"), nil))
			value, closer, err = b.Get([]byte("balance"))
			require.NoError(t, err)
			require.Equal(t, "8", string(value))
			return nil, closer.Close()
		})
		require.NoError(t, err)
		require.Equal(t, "8", read(t, g.store.db, "balance"))
	})
	t.Run("nil", func(t *testing.T) {
		require.ErrorIs(t, memGuard(t).Read(ctx, w.Resource, w.Token, nil), token.ErrInvalid)
		_, err := memGuard(t).Do(ctx, w, nil)
		require.ErrorIs(t, err, token.ErrInvalid)
		require.ErrorContains(t, err, "nil write")
	})
	t.Run("empty batch", func(t *testing.T) {
		g := memGuard(t)
		receipt, err := g.Do(ctx, w, func(*pebble.Batch) ([]byte, error) { return nil, nil })
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5}, receipt)
		retry, err := g.Do(ctx, w, mustNotRun(t))
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5, Replayed: true}, retry)
	})
	t.Run("empty value", func(t *testing.T) {
		receipt, err := memGuard(t).Do(ctx, w, func(*pebble.Batch) ([]byte, error) { return []byte{}, nil })
		require.NoError(t, err)
		require.Nil(t, receipt.Value)
	})
	t.Run("value is copied", func(t *testing.T) {
		g := memGuard(t)
		value := []byte("first")
		receipt, err := g.Do(ctx, w, func(*pebble.Batch) ([]byte, error) { return value, nil })
		require.NoError(t, err)
		copy(value, "other")
		require.Equal(t, "first", string(receipt.Value))
	})
	t.Run("value size limit", func(t *testing.T) {
		g := memGuard(t)
		returns := func(length int) func(*pebble.Batch) ([]byte, error) {
			return func(b *pebble.Batch) ([]byte, error) {
				return make([]byte, length), b.Set([]byte("data"), []byte("x"), nil)
			}
		}
		before := dump(t, g.store.db)
		for _, w := range []token.Write{w, {Resource: "r", Token: 5}} {
			_, err := g.Do(ctx, w, returns(65537))
			require.ErrorIs(t, err, ErrTooLarge)
			require.ErrorContains(t, err, "65537 bytes, at most 65536")
			require.Equal(t, before, dump(t, g.store.db))
		}
		_, err := g.Do(ctx, w, returns(65536))
		require.NoError(t, err)
		retry, err := g.Do(ctx, w, mustNotRun(t))
		require.NoError(t, err)
		require.Len(t, retry.Value, 65536)
	})
	t.Run("large batch", func(t *testing.T) {
		mem := vfs.NewCrashableMem()
		g := newGuard(t, openDB(t, mem))
		_, err := g.Do(ctx, w, func(b *pebble.Batch) ([]byte, error) {
			return []byte("large"), b.Set([]byte("data"), make([]byte, 8<<20), nil)
		})
		require.NoError(t, err)
		g = newGuard(t, openDB(t, mem.CrashClone(vfs.CrashCloneCfg{})))
		require.Len(t, read(t, g.store.db, "data"), 8<<20)
		retry, err := g.Do(ctx, w, mustNotRun(t))
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5, Value: []byte("large"), Replayed: true}, retry)
	})
}

// mustNotRun returns a write function that fails the test if it is called.
func mustNotRun(t *testing.T) func(*pebble.Batch) ([]byte, error) {
	return func(*pebble.Batch) ([]byte, error) {
		t.Error("the write function was called")
		return nil, nil
	}
}

func TestDo_AbortedWriteHasNoEffect(t *testing.T) {
	ctx := t.Context()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	failed := errors.New("failed")
	for name, end := range map[string]func() error{
		"error": func() error { return failed },
		"panic": func() error { panic(failed) },
		"Pebble panic": func() error {
			panic(pebble.ErrClosed) // from another database, so the guard must not recover it
		},
		"Goexit": func() error { runtime.Goexit(); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			g := memGuard(t)
			before := dump(t, g.store.db)
			var err error
			var panicked any
			done := make(chan struct{})
			go func() {
				defer close(done)
				defer func() { panicked = recover() }()
				_, err = g.Do(ctx, w, func(b *pebble.Batch) ([]byte, error) {
					if err := b.Set([]byte("data"), []byte("half"), nil); err != nil {
						return nil, err
					}
					return nil, end()
				})
			}()
			<-done
			switch name {
			case "error":
				require.Equal(t, failed, err)
			case "panic":
				require.Equal(t, failed, panicked)
			case "Pebble panic":
				require.Equal(t, pebble.ErrClosed, panicked)
			}
			require.Equal(t, before, dump(t, g.store.db))
			require.Zero(t, g.locks.Callers("r"))
			// Neither the token nor the idempotency key was stored.
			receipt, err := g.Do(ctx, token.Write{Resource: "r", Token: 4, IdempotencyKey: "o"}, put("data", "whole"))
			require.NoError(t, err)
			require.False(t, receipt.Replayed)
			require.Equal(t, "whole", read(t, g.store.db, "data"))
		})
	}
}

// Pebble pools closed batches. A batch that a write function retains must not be reused
// for another write.
func TestDo_RetainedBatchIsNotReused(t *testing.T) {
	g := memGuard(t)
	ctx := t.Context()
	failed := errors.New("failed")
	for _, end := range []error{nil, failed} {
		var retainedBatch *pebble.Batch
		_, err := g.Do(ctx, token.Write{Resource: "r", Token: 5}, func(b *pebble.Batch) ([]byte, error) {
			retainedBatch = b
			return nil, end
		})
		require.Equal(t, end, err)
		for range 20 {
			_, err := g.Do(ctx, token.Write{Resource: "r", Token: 5}, func(b *pebble.Batch) ([]byte, error) {
				require.NotSame(t, retainedBatch, b)
				if end == nil {
					// Pebble detects the use of a committed batch.
					require.Panics(t, func() { _ = retainedBatch.Set([]byte("leaked"), nil, nil) })
					return nil, nil
				}
				return nil, retainedBatch.Set([]byte("leaked"), nil, nil)
			})
			require.NoError(t, err)
		}
	}
	require.NotContains(t, dump(t, g.store.db), "leaked")
}

func TestDo_BatchCommittedByWriteFunction(t *testing.T) {
	ctx := t.Context()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	for name, size := range map[string]int{"small": 1, "large": 8 << 20} {
		t.Run(name, func(t *testing.T) {
			for _, failed := range []error{nil, errors.New("failed")} {
				g := memGuard(t)
				_, err := g.Do(ctx, w, func(b *pebble.Batch) ([]byte, error) {
					require.NoError(t, b.Set([]byte("data"), []byte(strings.Repeat("x", size)), nil))
					require.NoError(t, b.Commit(pebble.NoSync))
					return nil, failed
				})
				require.ErrorIs(t, err, ErrCommitted)
				if failed != nil {
					require.ErrorIs(t, err, failed)
				}
				require.Len(t, read(t, g.store.db, "data"), size)
				highest, err := g.Highest(ctx, "r")
				require.NoError(t, err)
				require.Zero(t, highest)
			}
		})
	}
}

// The reserved range is ["fence/", "fence0").
func TestDo_ProtectsReservedKeys(t *testing.T) {
	ctx := t.Context()
	key := func(s string) []byte { return []byte(s) }
	type fill = func(b *pebble.Batch) error
	rejected := map[string]fill{
		"Set":                func(b *pebble.Batch) error { return b.Set(key("fence/x"), nil, nil) },
		"Set of prefix":      func(b *pebble.Batch) error { return b.Set(key("fence/"), nil, nil) },
		"SetDeferred":        func(b *pebble.Batch) error { copy(b.SetDeferred(7, 0).Key, "fence/x"); return nil },
		"Merge":              func(b *pebble.Batch) error { return b.Merge(key("fence/x"), key("v"), nil) },
		"Delete":             func(b *pebble.Batch) error { return b.Delete(key("fence/x"), nil) },
		"DeleteSized":        func(b *pebble.Batch) error { return b.DeleteSized(key("fence/x"), 3, nil) },
		"SingleDelete":       func(b *pebble.Batch) error { return b.SingleDelete(key("fence/x"), nil) },
		"DeleteRange":        func(b *pebble.Batch) error { return b.DeleteRange(key("a"), key("z"), nil) },
		"DeleteRange inside": func(b *pebble.Batch) error { return b.DeleteRange(key("fence/a"), key("fence/b"), nil) },
		"DeleteRange over start": func(b *pebble.Batch) error {
			return b.DeleteRange(key("a"), key("fence/\x00"), nil)
		},
		"DeleteRange over end": func(b *pebble.Batch) error {
			return b.DeleteRange(key("fence/\xff\xff"), key("z"), nil)
		},
		"RangeKeySet":    func(b *pebble.Batch) error { return b.RangeKeySet(key("a"), key("z"), nil, key("v"), nil) },
		"RangeKeyUnset":  func(b *pebble.Batch) error { return b.RangeKeyUnset(key("a"), key("z"), nil, nil) },
		"RangeKeyDelete": func(b *pebble.Batch) error { return b.RangeKeyDelete(key("a"), key("z"), nil) },
		"Apply": func(b *pebble.Batch) error {
			var other pebble.Batch
			if err := other.Delete(key("fence/x"), nil); err != nil {
				return err
			}
			return b.Apply(&other, nil)
		},
		"large batch": func(b *pebble.Batch) error {
			for n := range 1000 {
				if err := b.Set([]byte{'k', byte(n), byte(n >> 8)}, nil, nil); err != nil {
					return err
				}
			}
			return b.Delete(key("fence/x"), nil)
		},
		"closed batch": func(b *pebble.Batch) error { return b.Close() },
		"wrong count": func(b *pebble.Batch) error {
			var other pebble.Batch
			if err := other.Set(key("k"), key("v"), nil); err != nil {
				return err
			}
			repr := append([]byte(nil), other.Repr()...)
			repr[8] = 2
			return b.SetRepr(repr)
		},
	}
	for name, fill := range rejected {
		t.Run("rejects "+name, func(t *testing.T) {
			g := memGuard(t)
			before := dump(t, g.store.db)
			_, err := g.Do(ctx, token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}, func(b *pebble.Batch) ([]byte, error) {
				return nil, fill(b)
			})
			require.ErrorIs(t, err, ErrBatch)
			require.Equal(t, before, dump(t, g.store.db))
			_, err = g.Do(ctx, token.Write{Resource: "r", Token: 4, IdempotencyKey: "o"}, put("data", "x"))
			require.NoError(t, err, "the rejected write raised the fence")
		})
	}
	allowed := map[string]fill{
		"Set above":       func(b *pebble.Batch) error { return b.Set(key("fence0"), key("v"), nil) },
		"Set below":       func(b *pebble.Batch) error { return b.Set(key("fence"), key("v"), nil) },
		"Merge":           func(b *pebble.Batch) error { return b.Merge(key("k"), key("v"), nil) },
		"Delete":          func(b *pebble.Batch) error { return b.Delete(key("k"), nil) },
		"SingleDelete":    func(b *pebble.Batch) error { return b.SingleDelete(key("k"), nil) },
		"DeleteSized":     func(b *pebble.Batch) error { return b.DeleteSized(key("k"), 3, nil) },
		"range below":     func(b *pebble.Batch) error { return b.DeleteRange(key("a"), key("fence/"), nil) },
		"range above":     func(b *pebble.Batch) error { return b.DeleteRange(key("fence0"), key("z"), nil) },
		"range key above": func(b *pebble.Batch) error { return b.RangeKeySet(key("fence0"), key("z"), nil, key("v"), nil) },
		"LogData":         func(b *pebble.Batch) error { return b.LogData(key("fence/x"), nil) },
	}
	for name, fill := range allowed {
		t.Run("accepts "+name, func(t *testing.T) {
			g := memGuard(t)
			_, err := g.Do(ctx, token.Write{Resource: "r", Token: 5}, func(b *pebble.Batch) ([]byte, error) {
				return nil, fill(b)
			})
			require.NoError(t, err)
		})
	}
}

func TestCheckEntry_RejectsUnknownKinds(t *testing.T) {
	keys := newKeyspace(testPrefix)
	for _, kind := range []pebble.InternalKeyKind{
		pebble.InternalKeyKindIngestSST, pebble.InternalKeyKindExcise, pebble.InternalKeyKindMax, pebble.InternalKeyKindInvalid,
	} {
		require.ErrorIs(t, keys.checkEntry(kind, []byte("k"), []byte("v")), ErrBatch, "%s", kind)
	}
	err := keys.checkEntry(pebble.InternalKeyKindRangeKeySet, []byte("k"), nil)
	require.ErrorIs(t, err, ErrBatch, "malformed range key")
}
