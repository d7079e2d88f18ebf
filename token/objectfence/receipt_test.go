package objectfence

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func keyed(fence token.Token, n int) token.Write {
	return token.Write{Resource: "r", Token: fence, IdempotencyKey: token.IdempotencyKey(fmt.Sprint("job ", n))}
}

// newArchivingGuard returns a guard whose pointers hold one receipt, as version 0.2.0 allows, and
// makes the first n keyed writes with it.
func newArchivingGuard(t *testing.T, store Store, n int) *Guard {
	g := newGuard(t, store)
	g.maxKeys = 1
	for i := range n {
		_, err := g.Do(t.Context(), keyed(5, i), put(fmt.Sprint(i)))
		require.NoError(t, err)
	}
	return g
}

func TestReceipts_OutlastPointer(t *testing.T) {
	ctx := t.Context()
	for configured, limit := range map[int]int{0: DefaultMaxIdempotencyKeys, 3: 3} {
		store := newMemStore()
		g, err := New(Config{Store: store, MaxIdempotencyKeys: configured})
		require.NoError(t, err)
		writes := limit + 2
		for n := range writes {
			receipt, err := g.Do(ctx, keyed(5, n), put(fmt.Sprint(n)))
			require.NoError(t, err)
			require.False(t, receipt.Replayed)
		}
		collect(t, store)

		for n := range writes {
			want := token.Receipt{Token: 5, Value: fmt.Append(nil, "wrote ", n), Replayed: true}
			receipt, err := g.Do(ctx, keyed(6, n), mustNotRun(t))
			require.NoError(t, err)
			require.Equal(t, want, receipt)
			receipt, err = g.Put(ctx, keyed(4, n), strings.NewReader("stale"))
			require.NoError(t, err)
			require.Equal(t, want, receipt)
			receipt, _, err = g.Receipt(ctx, "r", keyed(6, n).IdempotencyKey)
			require.NoError(t, err)
			require.Equal(t, want, receipt)
		}
		cur, err := g.read(ctx, "r")
		require.NoError(t, err)
		require.Len(t, cur.Operations, limit)
		require.EqualValues(t, 6, cur.Token)
	}
}

func TestReceipts_ArchivedBeforeSwap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		newArchivingGuard(t, store, 1)
		failure := errSlowDown
		g := newArchivingGuard(t, refusingStore{store, func(match ETag) error {
			if match == Absent {
				return failure
			}
			return nil
		}}, 0)
		_, err := g.Do(t.Context(), keyed(5, 1), put("1"))
		require.ErrorIs(t, err, errSlowDown)
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
		require.Equal(t, "0", contentOf(t, g, "r"))

		// The first swap fails after the receipt was archived, so the second finds the copy.
		failure = nil
		store.setFault(func(func() (ETag, error)) (ETag, error) { return Absent, ErrRejected })
		_, err = g.Do(t.Context(), keyed(5, 1), put("1"))
		require.ErrorIs(t, err, ErrRejected)
		store.setFault(nil)
		_, err = g.Do(t.Context(), keyed(5, 1), put("1"))
		require.NoError(t, err)
		_, err = g.Do(t.Context(), keyed(5, 0), mustNotRun(t))
		require.NoError(t, err)
	})
}

// unreadableReceipts fails each Get of an archived receipt.
type unreadableReceipts struct{ Store }

func (s unreadableReceipts) Get(ctx context.Context, name Name) (Object, error) {
	if strings.HasPrefix(string(name), "receipt.") {
		return Object{}, errSlowDown
	}
	return s.Store.Get(ctx, name)
}

func TestReceipts_UnreadableReceiptBlocksRetry(t *testing.T) {
	store := newMemStore()
	g := newArchivingGuard(t, store, 3)
	_, err := newGuard(t, unreadableReceipts{store}).Do(t.Context(), keyed(5, 0), mustNotRun(t))
	require.ErrorIs(t, err, errSlowDown)

	name := receiptName("r", "job 0")
	for _, damaged := range []Object{{Body: []byte("{")}, store.objects[receiptName("r", "job 1")]} {
		store.objects[name] = damaged
		_, err = g.Do(t.Context(), keyed(5, 0), mustNotRun(t))
		require.ErrorIs(t, err, ErrCorrupt)
	}
	store.objects[name] = Object{Body: []byte(`{"format":2}`)}
	_, err = g.Do(t.Context(), keyed(5, 0), mustNotRun(t))
	require.ErrorIs(t, err, ErrFormat)
}

// Later releases must read this object.
func TestReceipts_Format(t *testing.T) {
	const name = "receipt.454349e422f05297191ead13e21d3db520e5abef52055e4964b82fb213f593a1." +
		"cc2c1c7c916040f7c94b18448cfca9fbcc05cc2323e49e416eba9c63b1a1898f"
	const body = `{"format":1,"archived":"2000-01-01T00:00:00Z","id":"job 0","token":"5","value":"d3JvdGUgMA=="}`
	const followed = `{"format":1,"archived":"2000-01-01T00:00:00Z","followed":true,"id":"job 0","token":"5","value":"d3JvdGUgMA=="}`
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		newArchivingGuard(t, store, 2)
		require.Equal(t, body, string(store.objects[name].Body))

		store = newMemStore()
		g := newGuard(t, store)
		g.maxKeys = 2
		for n := range 3 {
			_, err := g.Do(t.Context(), keyed(5, n), put(fmt.Sprint(n)))
			require.NoError(t, err)
		}
		require.Equal(t, followed, string(store.objects[name].Body))
	})
}

func TestPruneReceiptsOf(t *testing.T) {
	const day = 24 * time.Hour
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		g := newArchivingGuard(t, newMemStore(), 3)
		for _, key := range []token.IdempotencyKey{"first", "second"} {
			_, err := g.Do(ctx, token.Write{Resource: "other", Token: 5, IdempotencyKey: key}, put("x"))
			require.NoError(t, err)
		}
		time.Sleep(2 * day)
		_, err := g.Do(ctx, keyed(5, 3), put("3"))
		require.NoError(t, err)

		deleted, err := g.PruneReceiptsOf(ctx, "r", day)
		require.NoError(t, err)
		require.EqualValues(t, 2, deleted)
		for n, want := range []bool{false, false, true, true} {
			_, found, err := g.Receipt(ctx, "r", keyed(5, n).IdempotencyKey)
			require.NoError(t, err)
			require.Equal(t, want, found, n)
		}
		_, found, err := g.Receipt(ctx, "other", "first")
		require.NoError(t, err)
		require.True(t, found)

		_, err = g.PruneReceiptsOf(ctx, "r", 0)
		require.ErrorIs(t, err, token.ErrInvalid)
		_, err = g.PruneReceiptsOf(ctx, "", day)
		require.ErrorIs(t, err, token.ErrInvalid)
	})
}

func TestGuard_RefusesFingerprint(t *testing.T) {
	store := newMemStore()
	g := newGuard(t, store)
	lease := token.WithFingerprint(keyed(5, 0), []byte("request"))
	_, err := g.Do(t.Context(), lease, mustNotRun(t))
	require.ErrorIs(t, err, token.ErrInvalid)
	_, err = g.Put(t.Context(), lease, strings.NewReader("text"))
	require.ErrorIs(t, err, token.ErrInvalid)
	require.Empty(t, store.names(""))
}
