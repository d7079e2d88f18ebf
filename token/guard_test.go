package token_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// The shared conformance suite runs against Guard in package fencetest.

func TestStaleError_Message(t *testing.T) {
	require.EqualError(t, &token.StaleError{Resource: "disk", Given: 33, Highest: 34},
		`token: stale: resource "disk" rejected token 33: highest accepted is 34 (if the lease is still held, acquire it again; if this repeats, check that only one lock key protects the resource, exclusively; see docs/guides/fencing.md)`)
	long := &token.StaleError{Resource: string(make([]byte, 1<<16)), Given: 1, Highest: 2}
	require.Less(t, len(long.Error()), 500)
}

func TestGuard_InvalidArguments(t *testing.T) {
	write := func() error { return errors.New("the write must not be called") }
	for name, check := range map[string]func(*token.Guard, token.Lease) error{
		"Accept": (*token.Guard).Accept,
		"Do":     func(g *token.Guard, l token.Lease) error { return g.Do(l, write) },
	} {
		t.Run(name, func(t *testing.T) {
			var guard token.Guard
			err := check(&guard, held("", 5))
			require.ErrorIs(t, err, token.ErrInvalid)
			require.ErrorContains(t, err, "empty resource name")
			err = check(&guard, held("disk", 0))
			require.ErrorIs(t, err, token.ErrInvalid)
			require.ErrorContains(t, err, `"disk"`)
			for value, bad := range invalidTokens {
				require.ErrorIs(t, check(&guard, held("disk", bad)), token.ErrInvalid, value)
			}
			require.Zero(t, guard.Highest("disk"))
			require.NoError(t, guard.Accept(held("disk", 1)))
		})
	}
	t.Run("nil function", func(t *testing.T) {
		var guard token.Guard
		require.ErrorIs(t, guard.Read(held("disk", 5), nil), token.ErrInvalid)
		require.ErrorIs(t, guard.Do(held("disk", 5), nil), token.ErrInvalid)
		require.Zero(t, guard.Highest("disk"))
	})
}

func TestGuard_Do(t *testing.T) {
	t.Run("returns the write's error", func(t *testing.T) {
		var guard token.Guard
		calls := 0
		failed := errors.New("disk full")
		require.NoError(t, guard.Do(held("disk", 5), func() error { calls++; return nil }))
		require.Same(t, failed, guard.Do(held("disk", 5), func() error { calls++; return failed }))
		require.Equal(t, 2, calls)
	})
	t.Run("raises the fence before writing", func(t *testing.T) {
		var guard token.Guard
		require.NoError(t, guard.Do(held("disk", 5), func() error {
			require.Equal(t, token.Token(5), guard.Highest("disk"))
			return nil
		}))
	})
	t.Run("panic keeps the fence and unlocks", func(t *testing.T) {
		var guard token.Guard
		require.PanicsWithValue(t, "boom", func() { _ = guard.Do(held("disk", 5), func() error { panic("boom") }) })
		require.Equal(t, token.Token(5), guard.Highest("disk"))
		require.ErrorIs(t, guard.Accept(held("disk", 4)), token.ErrStale)
		require.NoError(t, guard.Accept(held("disk", 6)))
	})
	t.Run("Goexit unlocks", func(t *testing.T) {
		var guard token.Guard
		left := make(chan struct{})
		go func() {
			defer close(left)
			_ = guard.Do(held("disk", 5), func() error { runtime.Goexit(); return nil })
		}()
		<-left
		require.ErrorIs(t, guard.Accept(held("disk", 4)), token.ErrStale)
		require.NoError(t, guard.Accept(held("disk", 5)))
	})
	t.Run("resources are locked separately", func(t *testing.T) {
		var guard token.Guard
		require.NoError(t, guard.Do(held("a", 5), func() error {
			return guard.Do(held("b", 1), func() error { return guard.Accept(held("c", 1)) })
		}))
	})
}

// The cells have no lock of their own, so a gap between check and write shows up
// as a data race or a decreasing token.
func TestGuard_DoIsAtomic(t *testing.T) {
	seed := testutil.Seed(t)
	const writers, writes, resources = 8, 400, 3
	var guard token.Guard
	var cells [resources]struct{ written, half token.Token }
	var running sync.WaitGroup
	for writer := range writers {
		running.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(writer)))
			for i := range writes {
				resource := random.IntN(resources)
				given := token.Token(1 + i + random.IntN(writes/4))
				_ = guard.Do(held(fmt.Sprint(resource), given), func() error {
					cell := &cells[resource]
					if cell.written != cell.half || cell.written > given {
						t.Errorf("seed %d: token %d found %d and %d", seed, given, cell.written, cell.half)
					}
					cell.half = given
					runtime.Gosched()
					cell.written = given
					return nil
				})
				if random.IntN(4) == 0 {
					_ = guard.Accept(held(fmt.Sprint(resource), given))
				}
			}
		})
	}
	running.Wait()
	for resource := range cells {
		require.GreaterOrEqual(t, guard.Highest(fmt.Sprint(resource)), cells[resource].written, "seed %d", seed)
	}
}

// If Accept did not wait, the new holder could read before the old holder's write
// completes.
func TestGuard_AcceptWaitsForWrite(t *testing.T) {
	var guard token.Guard
	var written bool // synchronized only by the guard
	accepted := make(chan struct{})
	require.NoError(t, guard.Do(held("disk", 5), func() error {
		go func() {
			defer close(accepted)
			if err := guard.Accept(held("disk", 6)); err != nil {
				t.Error(err)
			}
			if !written {
				t.Error("6 was accepted while 5 was writing")
			}
		}()
		for range 1000 {
			runtime.Gosched()
		}
		written = true
		return nil
	}))
	<-accepted
	require.Equal(t, token.Token(6), guard.Highest("disk"))
}

func TestGuard_CopiesResource(t *testing.T) {
	var guard token.Guard
	var reused testutil.ReusedStrings
	require.NoError(t, guard.Accept(held(reused.New("disk"), 5)))
	reused.Overwrite()
	require.ErrorIs(t, guard.Accept(held("disk", 4)), token.ErrStale)
}

func TestStaleError_HasCopyOfResource(t *testing.T) {
	var reused testutil.ReusedStrings
	err := token.Write{Resource: reused.New("disk"), Token: 4}.CheckFence(5)
	reused.Overwrite()
	require.Equal(t, &token.StaleError{Resource: "disk", Given: 4, Highest: 5}, err)
}
