package objectfence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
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

// versionStore intercepts the first PutIf of a version.
type versionStore struct {
	*memStore
	intercept func(put func() (ETag, error)) (ETag, error)
}

func (s *versionStore) PutIf(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
	if intercept := s.intercept; intercept != nil && name != PointerName("r") {
		s.intercept = nil
		return intercept(func() (ETag, error) { return s.memStore.PutIf(ctx, name, body, match) })
	}
	return s.memStore.PutIf(ctx, name, body, match)
}

func TestWriteVersion_Errors(t *testing.T) {
	ctx := context.Background()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	t.Run("lost response", func(t *testing.T) {
		store := &versionStore{newMemStore(), func(put func() (ETag, error)) (ETag, error) {
			_, err := put()
			require.NoError(t, err)
			return Absent, errLost
		}}
		g := newGuard(t, store)
		_, err := g.Do(ctx, w, put("new"))
		require.ErrorIs(t, err, errLost)
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
		require.Empty(t, contentOf(t, g, "r"))
		receipt, err := g.Do(ctx, w, put("new"))
		require.NoError(t, err)
		require.False(t, receipt.Replayed)
	})
	t.Run("conflict caused by a proxy retry", func(t *testing.T) {
		store := &versionStore{newMemStore(), func(put func() (ETag, error)) (ETag, error) {
			_, err := put()
			require.NoError(t, err)
			return put()
		}}
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.NoError(t, err)
	})
	t.Run("spurious conflict", func(t *testing.T) {
		store := &versionStore{newMemStore(), func(func() (ETag, error)) (ETag, error) { return Absent, ErrPreconditionFailed }}
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.ErrorIs(t, err, ErrPreconditionFailed)
	})
}

func TestBackoff_Limit(t *testing.T) {
	require.Equal(t, minBackoff, backoffLimit(0))
	require.Equal(t, 2*minBackoff, backoffLimit(1))
	for _, try := range []int{7, 8, 63, 64, 1 << 30} {
		require.Equal(t, maxBackoff, backoffLimit(try), try)
	}
}

// Each fault hits the PUT of the pointer. The write must be applied exactly once.
func TestSwap_HTTPFaults(t *testing.T) {
	ctx := context.Background()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	for name, fault := range map[string]func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc){
		"response lost": func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
			require.Equal(t, 200, serveAndDiscard(serve, r))
			closeAfter(w, "")
		},
		"request lost": func(w http.ResponseWriter, _ *http.Request, _ http.HandlerFunc) { closeAfter(w, "") },
		"500 after the write": func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
			require.Equal(t, 200, serveAndDiscard(serve, r))
			w.WriteHeader(500)
		},
		"500 before the write": status(500),
		"proxy retry": func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
			body, err := io.ReadAll(r.Body)
			require.NoError(t, err)
			for _, want := range []int{200, 412} {
				again := httptest.NewRequest(r.Method, r.URL.String(), strings.NewReader(string(body)))
				again.Header = r.Header
				require.Equal(t, want, serveAndDiscard(serve, again))
			}
			w.WriteHeader(412)
		},
		"409": status(409),
	} {
		t.Run(name, func(t *testing.T) {
			server, store := newServer(t)
			g := newGuard(t, store)
			for n, add := range []string{"first", "second"} {
				server.once(fault)
				w := w
				w.IdempotencyKey += token.IdempotencyKey(add)
				receipt, err := g.Do(ctx, w, func(_ context.Context, old []byte) (Update, error) {
					return Update{Body: append(old, add...), Value: []byte(add)}, nil
				})
				require.NoError(t, err, n)
				require.Equal(t, token.Receipt{Token: 5, Value: []byte(add)}, receipt)
			}
			require.Equal(t, "firstsecond", contentOf(t, g, "r"))
		})
	}
	t.Run("server goes down", func(t *testing.T) {
		server, store := newServer(t)
		server.once(func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
			require.Equal(t, 200, serveAndDiscard(serve, r))
			server.setFault(status(503))
			closeAfter(w, "")
		})
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.ErrorIs(t, err, token.ErrUnknownOutcome)
		server.setFault(nil)
		receipt, err := newGuard(t, store).Do(ctx, w, mustNotRun(t))
		require.NoError(t, err)
		require.True(t, receipt.Replayed)
	})
	t.Run("403", func(t *testing.T) {
		server, store := newServer(t)
		server.once(status(403))
		_, err := newGuard(t, store).Do(ctx, w, put("new"))
		require.ErrorIs(t, err, ErrRejected)
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	})
}
