package objectfence

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

// putStore replaces the PutIf of a store.
type putStore struct {
	Store
	putIf func(ctx context.Context, name Name, body []byte, match ETag) (ETag, error)
}

func (s putStore) PutIf(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
	return s.putIf(ctx, name, body, match)
}

func newUncheckedGuard(t *testing.T, store Store) *Guard {
	g, err := New(Config{Store: store})
	require.NoError(t, err)
	return g
}

func TestGuard_ChecksStoreBeforeFirstWrite(t *testing.T) {
	ctx := t.Context()
	store := newMemStore()
	g := newUncheckedGuard(t, putStore{store, func(ctx context.Context, name Name, body []byte, _ ETag) (ETag, error) {
		current, _ := store.Get(ctx, name)
		return store.PutIf(ctx, name, body, current.ETag) // ignores the condition
	}})
	w := token.Write{Resource: "r", Token: 5}
	_, doErr := g.Do(ctx, w, put("text"))
	_, putErr := g.Put(ctx, w, strings.NewReader("text"))
	_, deleteErr := g.DeleteUnreferenced(ctx, "r")
	resetErr := g.ResetFence(ctx, token.Reset{Resource: "r", From: 5, To: 4})
	for _, err := range []error{doErr, putErr, deleteErr, resetErr, g.Accept(ctx, w)} {
		require.ErrorIs(t, err, ErrNoConditionalWrites)
	}
	require.Empty(t, store.names(""))
}

func TestCheck_RefusesStoreThatAltersContent(t *testing.T) {
	store := newMemStore()
	err := Check(t.Context(), putStore{store, func(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
		framed := fmt.Appendf(nil, "%x\r\n%s\r\n0\r\n\r\n", len(body), body)
		return store.PutIf(ctx, name, framed, match)
	}})
	require.ErrorIs(t, err, ErrCorrupt)
	require.Empty(t, store.names(""))
}

func TestGuard_RemembersOnlySuccessfulCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		store := newMemStore()
		overwrite(t, store, 5, 1)
		readOnly := true
		var checkPuts atomic.Int32
		g := newUncheckedGuard(t, putStore{store, func(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
			if readOnly {
				return Absent, ErrRejected
			}
			if strings.HasPrefix(string(name), string(CheckName)) {
				checkPuts.Add(1)
				time.Sleep(time.Second) // lets the other writers arrive
			}
			return store.PutIf(ctx, name, body, match)
		}})
		require.Equal(t, "other", contentOf(t, g, "r"), "a read needs no check")
		require.ErrorIs(t, g.Accept(ctx, token.Write{Resource: "r", Token: 6}), ErrRejected)

		readOnly = false
		var wg sync.WaitGroup
		for _, resource := range []string{"a", "b", "c"} {
			wg.Go(func() { assert.NoError(t, g.Accept(ctx, token.Write{Resource: resource, Token: 6})) })
		}
		wg.Wait()
		require.EqualValues(t, 6, checkPuts.Load(), "the writes of one check")
	})
}

func TestCheck_ManyProcessesOnSlowStore(t *testing.T) {
	const processes, latency = 200, 100 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		slow := refusingStore{store, func(ETag) error {
			time.Sleep(latency)
			return nil
		}}
		start := time.Now()
		var wg sync.WaitGroup
		for range processes {
			wg.Go(func() { assert.NoError(t, Check(t.Context(), slow)) })
		}
		wg.Wait()
		require.Equal(t, 6*latency, time.Since(start))
		require.Empty(t, store.names(""))
	})
}

// throttledStore allows one write or removal a second for each object, as Cloudflare R2 does for
// writes. A failed precondition counts too.
type throttledStore struct {
	Store
	last map[Name]time.Time
}

func (s throttledStore) admit(name Name) error {
	if time.Since(s.last[name]) < time.Second {
		return errSlowDown
	}
	s.last[name] = time.Now()
	return nil
}

func (s throttledStore) PutIf(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
	if err := s.admit(name); err != nil {
		return Absent, err
	}
	return s.Store.PutIf(ctx, name, body, match)
}

func (s throttledStore) Remove(ctx context.Context, name Name) error {
	if err := s.admit(name); err != nil {
		return err
	}
	return s.Store.Remove(ctx, name)
}

func TestCheck_OneWritePerSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		start := time.Now()
		require.NoError(t, Check(t.Context(), throttledStore{store, make(map[Name]time.Time)}))
		require.Less(t, time.Since(start), 7*time.Second)
		require.Empty(t, store.names(""))
	})
}

func TestCheck_LostResponse(t *testing.T) {
	for lost := 1; lost <= 6; lost++ {
		for _, createsMissing := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				store := newMemStore()
				puts := 0
				err := Check(t.Context(), putStore{store, func(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
					if _, err := store.Get(ctx, name); err != nil && createsMissing {
						match = Absent
					}
					etag, err := store.PutIf(ctx, name, body, match)
					puts++
					if puts == lost {
						return Absent, errLost
					}
					return etag, err
				}})
				if createsMissing {
					require.ErrorIs(t, err, ErrNoConditionalWrites, lost)
				} else {
					require.NoError(t, err, lost)
				}
			})
		}
	}
}

func TestGuard_CheckOutlivesCaller(t *testing.T) {
	const latency, timeout = 50 * time.Millisecond, 200 * time.Millisecond // a check makes 6 writes
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		g := newUncheckedGuard(t, refusingStore{store, func(ETag) error {
			time.Sleep(latency)
			return nil
		}})
		accept := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			return g.Accept(ctx, token.Write{Resource: "r", Token: 5})
		}
		require.ErrorIs(t, accept(), context.DeadlineExceeded)
		require.NoError(t, accept())
		require.Empty(t, store.names(CheckName))
	})
}

// A check retries a failed write for longer than these callers wait.
func TestGuard_QuotesLastFailureOfCheck(t *testing.T) {
	for name, tc := range map[string]struct {
		failure      error
		earlierCalls int
		want         string
	}{
		"a request of the running check": {failure: errSlowDown, want: errSlowDown.Error()},
		"an earlier check":               {failure: ErrPreconditionFailed, earlierCalls: 1, want: ErrNoConditionalWrites.Error()},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newUncheckedGuard(t, refusingStore{newMemStore(), func(ETag) error {
					time.Sleep(100 * time.Millisecond)
					return tc.failure
				}})
				accept := func() error {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer time.Sleep(time.Minute) // lets the check end
					defer cancel()
					return g.Accept(ctx, token.Write{Resource: "r", Token: 5})
				}
				for range tc.earlierCalls {
					require.ErrorIs(t, accept(), context.DeadlineExceeded)
				}
				err := accept()
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.ErrorContains(t, err, tc.want)
				require.NotErrorIs(t, err, tc.failure)
			})
		})
	}
}

func TestGuard_WritesShareFailedCheck(t *testing.T) {
	const writers, latency = 50, time.Second
	synctest.Test(t, func(t *testing.T) {
		g := newUncheckedGuard(t, refusingStore{newMemStore(), func(ETag) error {
			time.Sleep(latency)
			return ErrRejected
		}})
		start := time.Now()
		var wg sync.WaitGroup
		for range writers {
			wg.Go(func() { assert.ErrorIs(t, g.Accept(t.Context(), token.Write{Resource: "r", Token: 5}), ErrRejected) })
		}
		wg.Wait()
		require.Equal(t, latency, time.Since(start))
	})
}

func TestGuard_ReplacesCheckThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newMemStore()
		var hung atomic.Bool
		g := newUncheckedGuard(t, putStore{store, func(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
			if !hung.Swap(true) {
				<-ctx.Done()
			}
			return store.PutIf(ctx, name, body, match)
		}})
		w := token.Write{Resource: "r", Token: 5}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, g.Accept(ctx, w), context.DeadlineExceeded)

		start := time.Now()
		require.NoError(t, g.Accept(t.Context(), w))
		require.LessOrEqual(t, time.Since(start), 3*time.Second)
	})
}

func TestGuard_CheckWaitsForSlowStore(t *testing.T) {
	for name, tc := range map[string]struct{ latency, firstTimeout, secondTimeout time.Duration }{
		"no caller waits for a whole check": {2 * time.Second, 7500 * time.Millisecond, 7500 * time.Millisecond},
		"a caller waits for slow requests":  {10 * time.Second, time.Second, 2 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := newMemStore()
				g := newUncheckedGuard(t, refusingStore{store, func(ETag) error {
					time.Sleep(tc.latency)
					return nil
				}})
				accept := func(timeout time.Duration) error {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					return g.Accept(ctx, token.Write{Resource: "r", Token: 5})
				}
				require.ErrorIs(t, accept(tc.firstTimeout), context.DeadlineExceeded)
				require.NoError(t, accept(tc.secondTimeout))
			})
		})
	}
}

func TestGuard_ReturnsPanicOfCheck(t *testing.T) {
	g := newUncheckedGuard(t, refusingStore{newMemStore(), func(ETag) error { panic("a fault") }})
	for range 2 {
		require.ErrorContains(t, g.Accept(t.Context(), token.Write{Resource: "r", Token: 5}), "a fault")
	}
}
