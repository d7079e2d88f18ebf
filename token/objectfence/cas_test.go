package objectfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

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
	t.Run("unknown after the last attempt", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			store := start(t, true)
			tries := 0
			store.setFault(func(func() (ETag, error)) (ETag, error) {
				tries++
				return Absent, errLost
			})
			_, err := newGuard(t, store).Do(ctx, w, put("new"))
			require.ErrorIs(t, err, token.ErrUnknownOutcome)
			require.ErrorIs(t, err, errLost)
			require.Equal(t, 24, tries)
			require.Equal(t, "old", contentOf(t, newGuard(t, store), "r"))
		})
	})
	t.Run("unknown if canceled during a pause", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			store := start(t, true)
			store.setFault(func(func() (ETag, error)) (ETag, error) { return Absent, errLost })
			const timeout = 100 * time.Millisecond // virtual time passes only in a pause
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			began := time.Now()
			_, err := newGuard(t, store).Do(ctx, w, put("new"))
			require.ErrorIs(t, err, token.ErrUnknownOutcome)
			require.ErrorIs(t, err, errLost)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, timeout, time.Since(began))
		})
	})
	t.Run("unknown if the retry is rejected", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			store := start(t, true)
			store.setFault(func(func() (ETag, error)) (ETag, error) {
				store.setFault(func(func() (ETag, error)) (ETag, error) { return Absent, ErrRejected })
				return Absent, errLost
			})
			_, err := newGuard(t, store).Do(ctx, w, put("new"))
			require.ErrorIs(t, err, token.ErrUnknownOutcome)
			require.ErrorIs(t, err, errLost)
			require.NotErrorIs(t, err, ErrRejected)
		})
	})
	t.Run("unknown if canceled by the error of another write", func(t *testing.T) {
		for _, other := range []error{token.ErrStale, token.ErrInvalid, ErrRejected} {
			store := start(t, true)
			ctx, cancel := context.WithCancelCause(ctx)
			store.setFault(func(put func() (ETag, error)) (ETag, error) {
				_, err := put()
				require.NoError(t, err)
				cancel(other)
				return Absent, context.Cause(ctx) // as an http.Client does
			})
			_, err := newGuard(t, store).Do(ctx, w, put("new"))
			require.ErrorIs(t, err, token.ErrUnknownOutcome)
			require.NotErrorIs(t, err, other)
		}
	})
}

// refusingStore fails a PutIf without effect if refuse returns an error.
type refusingStore struct {
	Store
	refuse func(match ETag) error
}

func (s refusingStore) PutIf(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
	if err := s.refuse(match); err != nil {
		return Absent, err
	}
	return s.Store.PutIf(ctx, name, body, match)
}

// refuseFor returns a store whose conditional writes fail with err for the duration d.
func refuseFor(d time.Duration, err error) Store {
	end := time.Now().Add(d)
	return refusingStore{newMemStore(), func(ETag) error {
		if time.Now().Before(end) {
			return err
		}
		return nil
	}}
}

var errSlowDown = errors.New("503 SlowDown")

// writers are the two kinds of calls that make conditional writes. Each creates an object and
// replaces it.
var writers = map[string]func(*testing.T, Store) error{
	"Check": func(t *testing.T, store Store) error { return Check(t.Context(), store) },
	"Do": func(t *testing.T, store Store) error {
		g := newGuard(t, store)
		for _, entry := range []string{"first", "second"} {
			if _, err := g.Do(t.Context(), token.Write{Resource: "r", Token: 5}, add(entry)); err != nil {
				return err
			}
		}
		require.Equal(t, "first\nsecond", contentOf(t, g, "r"))
		return nil
	},
}

// S3 answers 503 when it is overloaded, and 409 while another write of the object is in progress.
func TestRetry_OutlastsBriefFailure(t *testing.T) {
	for name, write := range writers {
		for _, failure := range []error{errSlowDown, ErrPreconditionFailed} {
			t.Run(fmt.Sprint(name, "/", failure), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					require.NoError(t, write(t, refuseFor(300*time.Millisecond, failure)))
				})
			})
		}
	}
}

func TestRetry_EndsOnUnusableStore(t *testing.T) {
	for _, tc := range []struct {
		name     string
		create   error // the result of a write with If-None-Match
		replace  error // the result of a write with If-Match
		want     error
		wantText string
	}{
		{"Ceph 16", nil, ErrPreconditionFailed, ErrNoConditionalWrites, "cannot be used"},
		{"rejects every creation", ErrPreconditionFailed, nil, ErrNoConditionalWrites, "cannot be used"},
		{"always overloaded", errSlowDown, errSlowDown, errSlowDown, "SlowDown"},
	} {
		for name, write := range writers {
			t.Run(tc.name+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					began := time.Now()
					store := refusingStore{newMemStore(), func(match ETag) error {
						require.Less(t, time.Since(began), 5*time.Second, "the call does not give up")
						if match == Absent {
							return tc.create
						}
						return tc.replace
					}}
					err := write(t, store)
					require.ErrorIs(t, err, tc.want)
					require.ErrorIs(t, err, cmp.Or(tc.create, tc.replace), "the server's error")
					require.ErrorContains(t, err, tc.wantText)
				})
			})
		}
	}
}

func TestCheck_DoesNotRetryRejection(t *testing.T) {
	puts := 0
	err := Check(t.Context(), refusingStore{newMemStore(), func(ETag) error {
		puts++
		return ErrRejected
	}})
	require.ErrorIs(t, err, ErrRejected)
	require.Equal(t, 1, puts)
}

func TestCheck_FailsIfContextEndsDuringPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		err := Check(ctx, refuseFor(time.Hour, errSlowDown))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, errSlowDown)
	})
}

// Another process writes the object just before each write, far more often than maxAttempts. The
// server is then overloaded for a moment.
func TestRetry_OutlastsRealConflicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared := newMemStore()
		const contention = time.Minute
		began := time.Now()
		store := refusingStore{shared, func(ETag) error {
			switch elapsed := time.Since(began); {
			case elapsed < contention:
				collect(t, shared) // swaps the pointer
			case elapsed < contention+300*time.Millisecond:
				return errSlowDown
			}
			return nil
		}}
		require.NoError(t, writers["Do"](t, store))
		require.GreaterOrEqual(t, time.Since(began), contention)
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

// A proxy sends a PUT twice. The server rejects the second copy with 409, because it is still
// writing the first. That takes effect after the guard has read the unchanged pointer.
func TestSwap_PutInProgressIsNotAppliedTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		store.setFault(func(first func() (ETag, error)) (ETag, error) {
			store.setFault(nil)
			go func() {
				time.Sleep(time.Nanosecond) // ends in the guard's next pause
				_, _ = first()
			}()
			return Absent, ErrPreconditionFailed
		})
		g := newGuard(t, store)
		_, err := g.Do(t.Context(), token.Write{Resource: "r", Token: 5}, add("mine"))
		require.NoError(t, err)
		time.Sleep(time.Second) // for the first copy, if the random pause was shorter
		require.Equal(t, "mine", contentOf(t, g, "r"))
	})
}
