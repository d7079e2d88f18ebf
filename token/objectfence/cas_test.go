package objectfence

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestSwap_LostResponse(t *testing.T) {
	ctx := context.Background()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	others := func(t *testing.T, store *memStore, n int) {
		for i := range n {
			_, err := newGuard(t, store).Do(ctx, token.Write{Resource: "r", Token: 6}, put(fmt.Sprint("other ", i)))
			require.NoError(t, err)
		}
	}
	start := func(t *testing.T, filled bool) *memStore {
		store := newMemStore()
		if filled {
			_, err := newGuard(t, store).Do(ctx, token.Write{Resource: "r", Token: 4}, put("old"))
			require.NoError(t, err)
		}
		return store
	}
	both := func(t *testing.T, test func(t *testing.T, store *memStore)) {
		t.Run("first write", func(t *testing.T) { test(t, start(t, false)) })
		t.Run("later write", func(t *testing.T) { test(t, start(t, true)) })
	}
	// doWithFault performs the write and intercepts its first swap.
	doWithFault := func(t *testing.T, store *memStore, intercept func(put func() (ETag, error)) (ETag, error)) (token.Receipt, error) {
		store.setFault(func(put func() (ETag, error)) (ETag, error) {
			store.setFault(nil)
			return intercept(put)
		})
		return newGuard(t, store).Do(ctx, w, put("new"))
	}
	done := token.Receipt{Token: 5, Value: []byte("wrote new")}

	t.Run("applied", func(t *testing.T) {
		both(t, func(t *testing.T, store *memStore) {
			puts := 0
			receipt, err := doWithFault(t, store, func(put func() (ETag, error)) (ETag, error) {
				_, err := put()
				require.NoError(t, err)
				puts = store.puts
				return Absent, errLost
			})
			require.NoError(t, err)
			require.Equal(t, done, receipt)
			require.Equal(t, puts, store.puts, "the swap must not be repeated")
		})
	})
	t.Run("applied, then overwritten", func(t *testing.T) {
		both(t, func(t *testing.T, store *memStore) {
			receipt, err := doWithFault(t, store, func(put func() (ETag, error)) (ETag, error) {
				_, err := put()
				require.NoError(t, err)
				others(t, store, maxSwaps-1)
				return Absent, errLost
			})
			require.NoError(t, err)
			require.Equal(t, done, receipt)
			require.Equal(t, "other 30", contentOf(t, newGuard(t, store), "r"))
		})
	})
	t.Run("not applied", func(t *testing.T) {
		both(t, func(t *testing.T, store *memStore) {
			receipt, err := doWithFault(t, store, func(func() (ETag, error)) (ETag, error) { return Absent, errLost })
			require.NoError(t, err)
			require.Equal(t, done, receipt)
			require.Equal(t, "new", contentOf(t, newGuard(t, store), "r"))
		})
	})
	t.Run("request arrives after the retry", func(t *testing.T) {
		both(t, func(t *testing.T, store *memStore) {
			late := func() (ETag, error) { return Absent, nil }
			receipt, err := doWithFault(t, store, func(put func() (ETag, error)) (ETag, error) {
				late = put
				return Absent, errLost
			})
			require.NoError(t, err)
			require.Equal(t, done, receipt)
			_, err = late()
			require.ErrorIs(t, err, ErrPreconditionFailed)
		})
	})
	t.Run("request arrives just before the retry", func(t *testing.T) {
		both(t, func(t *testing.T, store *memStore) {
			store.setFault(func(first func() (ETag, error)) (ETag, error) {
				store.setFault(func(second func() (ETag, error)) (ETag, error) {
					store.setFault(nil)
					_, err := first()
					require.NoError(t, err)
					return second()
				})
				return Absent, errLost
			})
			receipt, err := newGuard(t, store).Do(ctx, w, put("new"))
			require.NoError(t, err)
			require.Equal(t, done, receipt)
		})
	})
	t.Run("not applied, then fenced off", func(t *testing.T) {
		both(t, func(t *testing.T, store *memStore) {
			_, err := doWithFault(t, store, func(func() (ETag, error)) (ETag, error) {
				others(t, store, 1)
				return Absent, errLost
			})
			require.ErrorIs(t, err, token.ErrStale)
			require.NotErrorIs(t, err, token.ErrUnknownOutcome)
			require.Equal(t, "other 0", contentOf(t, newGuard(t, store), "r"))
		})
	})
	t.Run("unknown after too many swaps", func(t *testing.T) {
		both(t, func(t *testing.T, store *memStore) {
			_, err := doWithFault(t, store, func(func() (ETag, error)) (ETag, error) {
				others(t, store, maxSwaps)
				return Absent, errLost
			})
			require.ErrorIs(t, err, token.ErrUnknownOutcome)
			require.ErrorIs(t, err, errLost)
		})
	})
	t.Run("unknown if the pointer is unreadable", func(t *testing.T) {
		for _, putErr := range []error{errLost, ErrPreconditionFailed} {
			store := start(t, true)
			ctx, cancel := context.WithCancel(ctx)
			store.setFault(func(put func() (ETag, error)) (ETag, error) {
				store.setFault(nil)
				_, err := put()
				require.NoError(t, err)
				cancel()
				return Absent, putErr
			})
			_, err := newGuard(t, store).Do(ctx, w, put("new"))
			require.ErrorIs(t, err, token.ErrUnknownOutcome)
			require.ErrorIs(t, err, putErr)
			require.ErrorIs(t, err, context.Canceled)
			// A retry with the same key resolves the outcome.
			receipt, err := newGuard(t, store).Do(context.Background(), w, mustNotRun(t))
			require.NoError(t, err)
			require.Equal(t, token.Receipt{Token: 5, Value: []byte("wrote new"), Replayed: true}, receipt)
		}
	})
	t.Run("unknown after three attempts", func(t *testing.T) {
		store := start(t, true)
		tries := 0
		store.setFault(func(func() (ETag, error)) (ETag, error) {
			tries++
			return Absent, errLost
		})
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.ErrorIs(t, err, token.ErrUnknownOutcome)
		require.ErrorIs(t, err, errLost)
		require.Equal(t, 3, tries)
		require.Equal(t, "old", contentOf(t, newGuard(t, store), "r"))
	})
	t.Run("unknown if the retry is rejected", func(t *testing.T) {
		store := start(t, true)
		store.setFault(func(func() (ETag, error)) (ETag, error) {
			store.setFault(func(func() (ETag, error)) (ETag, error) { return Absent, ErrRejected })
			return Absent, errLost
		})
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.ErrorIs(t, err, token.ErrUnknownOutcome)
		require.ErrorIs(t, err, errLost)
	})
}

func TestSwap_DefiniteErrors(t *testing.T) {
	ctx := context.Background()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	t.Run("rejection is not retried", func(t *testing.T) {
		store := newMemStore()
		tries := 0
		store.setFault(func(func() (ETag, error)) (ETag, error) {
			tries++
			return Absent, ErrRejected
		})
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.ErrorIs(t, err, ErrRejected)
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
		require.Equal(t, 1, tries)
	})
	t.Run("conflict caused by a proxy retry", func(t *testing.T) {
		store := newMemStore()
		store.setFault(func(put func() (ETag, error)) (ETag, error) {
			store.setFault(nil)
			_, err := put()
			require.NoError(t, err)
			return put()
		})
		receipt, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5, Value: []byte("wrote new")}, receipt)
	})
	t.Run("spurious conflict", func(t *testing.T) {
		store := newMemStore()
		store.setFault(func(func() (ETag, error)) (ETag, error) {
			store.setFault(nil)
			return Absent, ErrPreconditionFailed
		})
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.NoError(t, err)
		require.Equal(t, "new", contentOf(t, newGuard(t, store), "r"))
	})
	t.Run("conflicts until canceled", func(t *testing.T) {
		store := newMemStore()
		lost := errors.New("lease lost")
		ctx, cancel := context.WithCancelCause(ctx)
		tries := 0
		store.setFault(func(func() (ETag, error)) (ETag, error) {
			if tries++; tries == 4 {
				defer cancel(lost)
			}
			return Absent, ErrPreconditionFailed
		})
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, err, lost)
	})
}

// A repeated PUT fails its precondition although the first copy succeeded.
func TestSwap_RepeatedPutIsNotAppliedTwice(t *testing.T) {
	for swaps, want := range map[int]error{maxSwaps - 1: nil, maxSwaps: token.ErrUnknownOutcome} {
		store := newMemStore()
		store.setFault(func(put func() (ETag, error)) (ETag, error) {
			store.setFault(nil)
			_, err := put()
			require.NoError(t, err)
			for range swaps {
				_, err := newGuard(t, store).Do(t.Context(), token.Write{Resource: "r", Token: 5}, add("other"))
				require.NoError(t, err)
			}
			return put()
		})
		g := newGuard(t, store)
		_, err := g.Do(t.Context(), token.Write{Resource: "r", Token: 5}, add("mine"))
		require.Equal(t, 1, strings.Count(contentOf(t, g, "r"), "mine"))
		require.ErrorIs(t, err, want)
	}
}

func TestBackoff_Limit(t *testing.T) {
	require.Equal(t, minBackoff, backoffLimit(0))
	require.Equal(t, 2*minBackoff, backoffLimit(1))
	for _, try := range []int{7, 8, 63, 64, 1 << 30} {
		require.Equal(t, maxBackoff, backoffLimit(try), try)
	}
}
