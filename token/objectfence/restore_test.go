package objectfence

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func guardKeeping(t *testing.T, store Store, maxKeys int) *Guard {
	g, err := New(Config{Store: store, MaxIdempotencyKeys: maxKeys})
	require.NoError(t, err)
	g.checked.Store(true)
	return g
}

// editArchive applies edit to each archived receipt.
func editArchive(t *testing.T, store *memStore, edit func(*archivedReceipt)) {
	for _, name := range store.names("receipt.") {
		object := store.objects[name]
		var r archivedReceipt
		require.NoError(t, json.Unmarshal(object.Body, &r))
		edit(&r)
		body, err := json.Marshal(r)
		require.NoError(t, err)
		object.Body = body
		store.objects[name] = object
	}
}

// toOldFormat makes r a receipt as version 0.2.0 writes it.
func toOldFormat(r *archivedReceipt) { r.Followed = false }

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
		"MaxIdempotencyKeys is 1": {maxKeys: 1, backedUp: 5, refusesNewKey: true},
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
					editArchive(t, store, toOldFormat)
				}

				require.NoError(t, g.Accept(ctx, token.Write{Resource: "r", Token: 6}))
				err := runJob(t, g, 6, items)
				require.ErrorIs(t, err, ErrCorrupt)
				require.ErrorContains(t, err, "delete the objects "+string(receiptPrefix("r")))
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

func TestRestore_AcrossResetIsRefused(t *testing.T) {
	const backedUp, items = 5, 12
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		g := guardKeeping(t, store, 3)
		require.NoError(t, runJob(t, g, 1000, backedUp))
		backup := maps.Clone(store.objects)
		require.NoError(t, g.ResetFence(t.Context(), token.Reset{Resource: "r", From: 1000, To: 5}))
		require.NoError(t, runJob(t, g, 5, items))
		maps.Copy(store.objects, backup)

		require.NoError(t, g.ResetFence(t.Context(), token.Reset{Resource: "r", From: 1000, To: 9}))
		require.ErrorIs(t, runJob(t, g, 9, items), ErrCorrupt)
	})
}

// A backup that is taken during writes copies the pointer before the receipts, as their names sort.
func TestRestore_RemedyCuresLiveBackup(t *testing.T) {
	const items = 12
	for _, backedUp := range []int{0, 5} {
		synctest.Test(t, func(t *testing.T) {
			store := newMemStore()
			g := guardKeeping(t, store, 3)
			require.NoError(t, g.Accept(t.Context(), token.Write{Resource: "r", Token: 5}))
			require.NoError(t, runJob(t, g, 5, backedUp))
			copied := store.objects[PointerName("r")]
			require.NoError(t, runJob(t, g, 5, items))
			store.objects[PointerName("r")] = copied

			err := runJob(t, g, 6, items)
			require.ErrorIs(t, err, ErrCorrupt)
			var since time.Time
			if backedUp == 0 {
				require.Regexp(t, `delete the objects \S+$`, err.Error())
			} else {
				match := regexp.MustCompile(`"archived" is (\S+) or later`).FindStringSubmatch(err.Error())
				require.NotNil(t, match, err)
				require.NoError(t, since.UnmarshalText([]byte(match[1])))
			}
			for _, name := range store.names("receipt.") {
				receipt, err := g.readArchived(t.Context(), "r", name)
				require.NoError(t, err)
				if !receipt.Archived.Before(since) {
					delete(store.objects, name)
				}
			}
			require.NoError(t, runJob(t, g, 6, items))
			require.Len(t, lines([]byte(contentOf(t, g, "r"))), items)
		})
	}
}

func TestRestore_FailedSwapIsNone(t *testing.T) {
	const items, skew = 5, time.Second
	for _, before := range []int{1, 3} {
		for _, after := range []int{1, 3} {
			synctest.Test(t, func(t *testing.T) {
				store := newMemStore()
				require.NoError(t, runJob(t, guardKeeping(t, store, before), 5, items))
				editArchive(t, store, func(r *archivedReceipt) { r.Archived = r.Archived.Add(skew) })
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

// Version 0.2.0 can keep one receipt, which it archives before its swap.
func TestRestore_FailedSwapOfOldVersionIsNone(t *testing.T) {
	const items = 5
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		old := newGuard(t, store)
		old.maxKeys = 1
		require.NoError(t, runJob(t, old, 5, items))
		store.setFault(func(func() (ETag, error)) (ETag, error) { return Absent, ErrRejected })
		require.ErrorIs(t, runJob(t, old, 5, items+1), ErrRejected)
		store.setFault(nil)
		editArchive(t, store, toOldFormat)

		g := guardKeeping(t, store, 1)
		require.NoError(t, runJob(t, g, 6, items+3))
		require.Len(t, lines([]byte(contentOf(t, g, "r"))), items+3)
	})
}

// Version 0.1.0 ignores the archive, so it repeats a write whose receipt 0.2.0 has archived.
func TestRestore_RepeatedWriteIsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		g := guardKeeping(t, store, 2)
		require.NoError(t, runJob(t, g, 5, 3))
		editArchive(t, store, toOldFormat)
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
