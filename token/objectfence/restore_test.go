package objectfence

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func guardKeeping(t *testing.T, store Store, maxKeys int) *Guard {
	g := newGuard(t, store)
	g.maxKeys = maxKeys
	return g
}

// runJob appends the first n items, each under its own idempotency key. It stops at an error.
func runJob(t *testing.T, g *Guard, fence token.Token, n int) error {
	for i := range n {
		if _, err := g.Do(t.Context(), keyed(fence, i), add(fmt.Sprint(i))); err != nil {
			return err
		}
		time.Sleep(time.Millisecond) // gives each archived receipt its own time
	}
	return nil
}

func TestRestore_IsRefused(t *testing.T) {
	const items, newItem = 12, 99
	for name, tc := range map[string]struct {
		maxKeys, backedUp int
		oldFormat         bool // as version 0.2.0 writes receipts
		refusesNewKey     bool
	}{
		"full pointer":            {maxKeys: 3, backedUp: 5, refusesNewKey: true},
		"backup with one receipt": {maxKeys: 3, backedUp: 1, refusesNewKey: true},
		"backup without receipts": {maxKeys: 3, backedUp: 0},
		"guard keeps one receipt": {maxKeys: 1, backedUp: 5},
		"receipts of 0.2.0":       {maxKeys: 3, backedUp: 5, oldFormat: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				store := newMemStore()
				g := guardKeeping(t, store, tc.maxKeys)
				require.NoError(t, g.Accept(ctx, token.Write{Resource: "r", Token: 5}))
				require.NoError(t, runJob(t, g, 5, tc.backedUp))
				backup := maps.Clone(store.objects)
				require.NoError(t, runJob(t, g, 5, items))
				maps.Copy(store.objects, backup)
				if tc.oldFormat {
					for _, name := range store.names("receipt.") {
						object := store.objects[name]
						object.Body = bytes.Replace(object.Body, []byte(`"followed":true,`), nil, 1)
						store.objects[name] = object
					}
				}

				require.NoError(t, g.Accept(ctx, token.Write{Resource: "r", Token: 6}))
				err := runJob(t, g, 6, items)
				require.ErrorIs(t, err, ErrCorrupt)
				require.ErrorContains(t, err, "that the backup lacks")
				undone := keyed(6, tc.backedUp)
				_, err = g.Put(ctx, undone, strings.NewReader("text"))
				require.ErrorIs(t, err, ErrCorrupt)
				_, _, err = g.Receipt(ctx, "r", undone.IdempotencyKey)
				require.ErrorIs(t, err, ErrCorrupt)
				if tc.refusesNewKey {
					_, err = g.Do(ctx, keyed(6, newItem), mustNotRun(t))
					require.ErrorIs(t, err, ErrCorrupt)
				}

				for _, name := range store.names("receipt.") {
					if _, ok := backup[name]; !ok {
						delete(store.objects, name)
					}
				}
				require.NoError(t, runJob(t, g, 6, items))
				require.Len(t, lines([]byte(contentOf(t, g, "r"))), items)
			})
		})
	}
}

// A guard that keeps one receipt archives all receipts of the pointer before its swap.
func TestRestore_FailedSwapIsNone(t *testing.T) {
	const items = 5
	for _, before := range []int{1, 3} {
		for _, after := range []int{1, 3} {
			synctest.Test(t, func(t *testing.T) {
				store := newMemStore()
				require.NoError(t, runJob(t, guardKeeping(t, store, before), 5, items))
				store.setFault(func(func() (ETag, error)) (ETag, error) { return Absent, ErrRejected })
				require.ErrorIs(t, runJob(t, guardKeeping(t, store, 1), 5, items+1), ErrRejected)
				store.setFault(nil)

				g := guardKeeping(t, store, after)
				require.NoError(t, runJob(t, g, 6, items+1))
				require.Len(t, lines([]byte(contentOf(t, g, "r"))), items+1)
			})
		}
	}
}

// Version 0.1.0 ignores the archive, so it applies the write of an archived receipt again.
func TestRestore_RepeatedWriteIsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		g := guardKeeping(t, store, 2)
		require.NoError(t, runJob(t, g, 5, 3))
		name := receiptName("r", keyed(5, 0).IdempotencyKey)
		ignored := store.objects[name]
		delete(store.objects, name)
		require.NoError(t, runJob(t, g, 6, 1))
		store.objects[name] = ignored

		require.NoError(t, runJob(t, g, 7, 4))
	})
}

// getStore calls before ahead of each Get.
type getStore struct {
	Store
	before func(Name)
}

func (s getStore) Get(ctx context.Context, name Name) (Object, error) {
	s.before(name)
	return s.Store.Get(ctx, name)
}

func TestRestore_ConcurrentWritesAreNone(t *testing.T) {
	const items = 8
	for _, written := range []int{0, 3} {
		synctest.Test(t, func(t *testing.T) {
			store := newMemStore()
			other := guardKeeping(t, store, 2)
			require.NoError(t, runJob(t, other, 5, written))
			slow := guardKeeping(t, getStore{store, func(name Name) {
				if name != PointerName("r") {
					require.NoError(t, runJob(t, other, 5, items))
				}
			}}, 2)
			receipt, err := slow.Do(t.Context(), keyed(5, written), mustNotRun(t))
			require.NoError(t, err)
			require.True(t, receipt.Replayed)
		})
	}
}

func TestRestore_CheckCostsOneGet(t *testing.T) {
	var gets int
	g := newGuard(t, getStore{newMemStore(), func(name Name) {
		if name != PointerName("r") {
			gets++
		}
	}})
	_, err := g.Do(t.Context(), keyed(5, 0), put("text"))
	require.NoError(t, err)
	require.Equal(t, 1, gets, "the receipt of the key")
	_, err = g.Do(t.Context(), keyed(5, 1), put("text"))
	require.NoError(t, err)
	require.Equal(t, 3, gets, "also the newest receipt")
	_, err = g.Put(t.Context(), keyed(5, 2), strings.NewReader("text"))
	require.NoError(t, err)
	require.Equal(t, 5, gets)
}
