package objectfence

import (
	"bytes"
	"context"
	"errors"
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/fencetest"
)

func TestGuard_Conformance(t *testing.T) {
	open := func(t *testing.T, store Store) fencetest.Guard {
		g, err := New(Config{Store: store, MaxIdempotencyKeys: 2}) // so that most receipts are archived
		require.NoError(t, err)
		return listGuard{g, store}
	}
	fencetest.Run(t, fencetest.Options{
		Steps:  fencetest.MinSteps,
		Reopen: func(t *testing.T, g fencetest.Guard) fencetest.Guard { return open(t, g.(listGuard).store) },
	}, func(t *testing.T) fencetest.Guard { return open(t, newMemStore()) })
}

func TestNew_InvalidConfig(t *testing.T) {
	_, err := New(Config{MaxIdempotencyKeys: -1})
	require.ErrorIs(t, err, token.ErrInvalid)
	require.ErrorContains(t, err, "Store is nil")
	require.ErrorContains(t, err, "MaxIdempotencyKeys is -1, want 0 to 128")
	_, err = New(Config{Store: newMemStore(), MaxIdempotencyKeys: 129})
	require.ErrorContains(t, err, "MaxIdempotencyKeys is 129")
}

func TestDo_ChangeFunction(t *testing.T) {
	ctx := context.Background()
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}

	t.Run("nil", func(t *testing.T) {
		_, err := newGuard(t, newMemStore()).Do(ctx, w, nil)
		require.ErrorIs(t, err, token.ErrInvalid)
		require.ErrorContains(t, err, "nil change")
	})
	t.Run("returns a zero Update", func(t *testing.T) {
		g := newGuard(t, newMemStore())
		_, err := g.Do(ctx, w, put("content"))
		require.NoError(t, err)
		_, err = g.Do(ctx, token.Write{Resource: "r", Token: 5}, func(context.Context, []byte) (Update, error) { return Update{}, nil })
		require.ErrorIs(t, err, token.ErrInvalid)
	})
	t.Run("receives the current content", func(t *testing.T) {
		g := newGuard(t, newMemStore())
		var given [][]byte
		for _, body := range []string{"", "two", "three"} {
			_, err := g.Do(ctx, token.Write{Resource: "r", Token: 5}, func(_ context.Context, old []byte) (Update, error) {
				given = append(given, old)
				return Update{Body: []byte(body)}, nil
			})
			require.NoError(t, err)
		}
		require.Equal(t, [][]byte{nil, {}, []byte("two")}, given)
		content, err := g.Current(ctx, "r")
		require.NoError(t, err)
		require.Equal(t, Content{Body: []byte("three"), Token: 5}, content)
	})
	t.Run("receives the context", func(t *testing.T) {
		type key struct{}
		ctx := context.WithValue(ctx, key{}, 7)
		_, err := newGuard(t, newMemStore()).Do(ctx, w, func(ctx context.Context, _ []byte) (Update, error) {
			require.Equal(t, 7, ctx.Value(key{}))
			return Update{}, nil
		})
		require.NoError(t, err)
	})
	t.Run("may modify its slices", func(t *testing.T) {
		g := newGuard(t, newMemStore())
		value := []byte("first")
		receipt, err := g.Do(ctx, w, func(context.Context, []byte) (Update, error) {
			return Update{Body: value, Value: value}, nil
		})
		require.NoError(t, err)
		copy(value, "other")
		require.Equal(t, "first", string(receipt.Value))
		_, err = g.Do(ctx, token.Write{Resource: "r", Token: 5}, func(_ context.Context, old []byte) (Update, error) {
			copy(old, "wrong")
			return Update{}, errors.New("no")
		})
		require.Error(t, err)
		require.Equal(t, "first", contentOf(t, g, "r"))
	})
	t.Run("size limits", func(t *testing.T) {
		store := newMemStore()
		g := newGuard(t, store)
		returns := func(u Update) func(context.Context, []byte) (Update, error) {
			return func(context.Context, []byte) (Update, error) { return u, nil }
		}
		for _, w := range []token.Write{w, {Resource: "r", Token: 5}} {
			_, err := g.Do(ctx, w, returns(Update{Value: make([]byte, MaxValueBytes+1)}))
			require.ErrorIs(t, err, ErrTooLarge)
			_, err = g.Do(ctx, w, returns(Update{Body: make([]byte, MaxObjectBytes+1)}))
			require.ErrorIs(t, err, ErrTooLarge)
		}
		require.Empty(t, store.names(""))
		_, err := g.Do(ctx, w, returns(Update{Value: make([]byte, MaxValueBytes)}))
		require.NoError(t, err)
	})
	failed := errors.New("failed")
	for name, end := range map[string]func() error{
		"error":  func() error { return failed },
		"panic":  func() error { panic(failed) },
		"Goexit": func() error { runtime.Goexit(); return nil },
	} {
		t.Run(name+" writes nothing", func(t *testing.T) {
			store := newMemStore()
			g := newGuard(t, store)
			var err error
			done := make(chan struct{})
			go func() {
				defer close(done)
				defer func() {
					if r := recover(); r != nil {
						err = r.(error)
					}
				}()
				_, err = g.Do(ctx, w, func(context.Context, []byte) (Update, error) { return Update{}, end() })
			}()
			<-done
			if name != "Goexit" {
				require.Equal(t, failed, err)
			}
			require.Empty(t, store.names(""))
		})
	}
}

func TestGuard_NoOpDoesNotWrite(t *testing.T) {
	ctx := context.Background()
	store := newMemStore()
	g := newGuard(t, store)
	w := token.Write{Resource: "r", Token: 5, IdempotencyKey: "o"}
	_, err := g.Do(ctx, w, put("x"))
	require.NoError(t, err)
	puts := store.puts
	_, err = g.Do(ctx, w, mustNotRun(t))
	require.NoError(t, err)
	require.NoError(t, g.Accept(ctx, token.Write{Resource: "r", Token: 5}))
	require.ErrorIs(t, g.Accept(ctx, token.Write{Resource: "r", Token: 4}), token.ErrStale)
	_, err = g.Do(ctx, token.Write{Resource: "r", Token: 4}, mustNotRun(t))
	require.ErrorIs(t, err, token.ErrStale)
	require.Equal(t, puts, store.puts)
}

// Local writers queue instead of racing, so each uploads exactly one version.
func TestDo_SerializesLocalWriters(t *testing.T) {
	ctx := context.Background()
	store := newMemStore()
	g := newGuard(t, store)
	const writers = 20
	done := make(chan error)
	_, err := g.Do(ctx, token.Write{Resource: "r", Token: 5}, func(context.Context, []byte) (Update, error) {
		for range writers {
			go func() {
				_, err := g.Do(ctx, token.Write{Resource: "r", Token: 5}, add("entry"))
				done <- err
			}()
		}
		late, cancel := context.WithCancel(ctx)
		cancel()
		require.ErrorIs(t, g.Accept(late, token.Write{Resource: "r", Token: 9}), context.Canceled)
		highest, err := g.Highest(ctx, "r")
		require.NoError(t, err)
		require.Zero(t, highest)
		return Update{}, nil
	})
	require.NoError(t, err)
	for range writers {
		require.NoError(t, <-done)
	}
	require.Len(t, store.names(VersionPrefix("r")), 1+writers)
	require.Zero(t, g.locks.Callers("r"))
}

func TestGuard_EmptyOrInvalidResource(t *testing.T) {
	ctx := context.Background()
	g := newGuard(t, newMemStore())
	content, err := g.Current(ctx, "r")
	require.NoError(t, err)
	require.Equal(t, Content{}, content)
	require.NoError(t, g.Accept(ctx, token.Write{Resource: "r", Token: 5}))
	content, err = g.Current(ctx, "r")
	require.NoError(t, err)
	require.Equal(t, Content{Token: 5}, content)
	for _, bad := range []string{"", "a\x00", string(bytes.Repeat([]byte("r"), token.MaxResourceBytes+1))} {
		_, err := g.Current(ctx, bad)
		require.ErrorIs(t, err, token.ErrInvalid)
		_, err = g.Highest(ctx, bad)
		require.ErrorIs(t, err, token.ErrInvalid)
		_, err = g.DeleteUnreferenced(ctx, bad)
		require.ErrorIs(t, err, token.ErrInvalid)
	}
}

func TestGuard_CorruptObjectBlocksWrites(t *testing.T) {
	ctx := context.Background()
	w := token.Write{Resource: "r", Token: 9, IdempotencyKey: "o"}
	for name, corrupt := range map[string]func(s *memStore){
		"truncated pointer": func(s *memStore) {
			object := s.objects[PointerName("r")]
			object.Body = object.Body[:len(object.Body)-1]
			s.objects[PointerName("r")] = object
		},
		"wrong pointer":       func(s *memStore) { s.objects[PointerName("r")] = s.objects[PointerName("s")] },
		"bit flip in version": func(s *memStore) { s.objects[s.names(VersionPrefix("r"))[0]].Body[0] ^= 1 },
		"truncated version": func(s *memStore) {
			s.objects[s.names(VersionPrefix("r"))[0]] = Object{Body: []byte("firs"), ETag: "x"}
		},
		"extended version": func(s *memStore) {
			s.objects[s.names(VersionPrefix("r"))[0]] = Object{Body: []byte("first!"), ETag: "x"}
		},
		"missing version": func(s *memStore) { delete(s.objects, s.names(VersionPrefix("r"))[0]) },
	} {
		t.Run(name, func(t *testing.T) {
			store := newMemStore()
			g := newGuard(t, store)
			for _, resource := range []string{"r", "s"} {
				w := w
				w.Resource = resource
				_, err := g.Do(ctx, w, put("first"))
				require.NoError(t, err)
			}
			corrupt(store)
			puts := store.puts
			_, err := g.Do(ctx, token.Write{Resource: "r", Token: 9}, mustNotRun(t))
			require.ErrorIs(t, err, ErrCorrupt)
			_, err = g.Current(ctx, "r")
			require.ErrorIs(t, err, ErrCorrupt)
			r, err := g.Open(ctx, "r")
			if err == nil {
				_, err = io.ReadFull(r, make([]byte, r.Size))
			}
			if err == nil {
				require.Equal(t, "extended version", name)
				_, err = io.ReadAll(r)
			}
			require.ErrorIs(t, err, ErrCorrupt)
			require.Equal(t, puts, store.puts)
			require.Equal(t, "first", contentOf(t, g, "s"), "other resources are unaffected")
		})
	}
}

func TestGuard_Receipt(t *testing.T) {
	ctx := context.Background()
	g := newGuard(t, newMemStore())
	_, known, err := g.Receipt(ctx, "r", "export")
	require.NoError(t, err)
	require.False(t, known)
	first, err := g.Do(ctx, token.Write{Resource: "r", Token: 5, IdempotencyKey: "export"}, add("entry"))
	require.NoError(t, err)
	receipt, known, err := g.Receipt(ctx, "r", "export")
	require.NoError(t, err)
	require.True(t, known)
	first.Replayed = true
	require.Equal(t, first, receipt)
	_, known, err = g.Receipt(ctx, "another", "export")
	require.NoError(t, err)
	require.False(t, known, "keys are per resource")

	_, _, err = g.Receipt(ctx, "", "export")
	require.ErrorIs(t, err, token.ErrInvalid)
	_, _, err = g.Receipt(ctx, "r", "")
	require.ErrorIs(t, err, token.ErrInvalid)
}

func TestDo_AfterUpload(t *testing.T) {
	w := token.Write{Resource: "r", Token: 5}
	t.Run("lost response", func(t *testing.T) {
		g := newGuard(t, &hookStore{Store: newMemStore(), afterUpload: func() error { return errLost }})
		_, err := g.Do(t.Context(), w, put("new"))
		require.ErrorIs(t, err, errLost)
		require.NotErrorIs(t, err, token.ErrUnknownOutcome)
		require.Empty(t, contentOf(t, g, "r"))
	})
	t.Run("stale after a long pause", func(t *testing.T) {
		store := newMemStore()
		g := newGuard(t, &hookStore{Store: store, afterUpload: func() error {
			overwrite(t, store, 6, 2*maxSwaps)
			return nil
		}})
		_, err := g.Do(t.Context(), w, put("new"))
		require.ErrorIs(t, err, token.ErrStale)
	})
}

func TestGuard_DeleteUnreferenced(t *testing.T) {
	ctx := context.Background()
	w := token.Write{Resource: "r", Token: 5}
	store := newMemStore()
	g := newGuard(t, store)
	require.NoError(t, store.Upload(ctx, VersionPrefix("r")+"x", bytes.NewReader(nil)))
	require.Zero(t, collect(t, store), "there is no pointer")
	for _, resource := range []string{"r", "s"} {
		for _, body := range []string{"one", "two", "three"} {
			_, err := g.Do(ctx, token.Write{Resource: resource, Token: 5}, put(body))
			require.NoError(t, err)
		}
	}
	replaceBeforeOpen := func(t *testing.T) *Guard {
		return newGuard(t, &hookStore{Store: store, beforeOpen: func() {
			overwrite(t, store, 5, 1)
			require.Positive(t, collect(t, store))
		}})
	}

	t.Run("deletes old versions", func(t *testing.T) {
		require.Equal(t, 3, collect(t, store))
		require.Equal(t, "three", contentOf(t, g, "r"))
		require.Len(t, store.names(VersionPrefix("r")), 1)
		require.Len(t, store.names(VersionPrefix("s")), 3)
		puts := store.puts
		require.Zero(t, collect(t, store))
		require.Equal(t, puts, store.puts)
	})
	t.Run("concurrent Do starts over", func(t *testing.T) {
		// Delete a writer's version between its upload and its swap.
		store.setFault(func(put func() (ETag, error)) (ETag, error) {
			store.setFault(nil)
			require.Equal(t, 1, collect(t, store))
			return put()
		})
		_, err := g.Do(ctx, w, put("four"))
		require.NoError(t, err)
		require.Equal(t, "four", contentOf(t, g, "r"))
	})
	t.Run("Current retries a deleted version", func(t *testing.T) {
		require.Equal(t, "other", contentOf(t, replaceBeforeOpen(t), "r"))
	})
	t.Run("Do retries a deleted version", func(t *testing.T) {
		_, err := replaceBeforeOpen(t).Do(ctx, w, add("five"))
		require.NoError(t, err)
		require.Equal(t, "other\nfive", contentOf(t, g, "r"))
	})
}

// fakeLease returns fixed writes and reads.
type fakeLease struct{ writes, reads []token.Write }

func (l fakeLease) Writes() ([]token.Write, error) { return l.writes, nil }
func (l fakeLease) Reads() ([]token.Write, error)  { return l.reads, nil }

func TestGuard_WritesNeedOneExclusiveKey(t *testing.T) {
	ctx := t.Context()
	g, err := New(Config{Store: NewMemStore()})
	require.NoError(t, err)
	keys := []token.Write{{Resource: "a", Token: 5}, {Resource: "b", Token: 5}}
	shared := fakeLease{reads: keys[:1]}
	set := fakeLease{writes: keys, reads: keys}
	for _, lease := range []token.Lease{nil, shared, set} {
		require.ErrorIs(t, g.Accept(ctx, lease), token.ErrInvalid)
		_, err = g.Put(ctx, lease, strings.NewReader("text"))
		require.ErrorIs(t, err, token.ErrInvalid)
		_, err = g.Do(ctx, lease, func(context.Context, []byte) (Update, error) { return Update{}, nil })
		require.ErrorIs(t, err, token.ErrInvalid)
	}
	content, err := g.Read(ctx, shared)
	require.NoError(t, err)
	require.Zero(t, content)
	_, err = g.Read(ctx, set)
	require.ErrorContains(t, err, "one call for each element of lease.Reads()")
}
