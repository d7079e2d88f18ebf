package wait

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

func TestFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wakes := func(ch <-chan struct{}) bool {
			start := time.Now()
			require.True(t, For(t.Context(), ch, time.Hour))
			return time.Since(start) < time.Hour
		}
		var s Signal
		first, second := s.Next(), s.Next()
		s.Broadcast()
		s.Broadcast()
		require.True(t, wakes(first) && wakes(second))
		require.False(t, wakes(s.Next()))

		ch := make(chan struct{}, 1)
		Notify(ch)
		Notify(ch)
		require.True(t, wakes(ch))
		require.False(t, wakes(ch), "notifications are combined")

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		require.False(t, Sleep(ctx, time.Hour))
		require.Equal(t, time.Second, time.Since(start))
	})
}

func TestKeyed(t *testing.T) {
	var k Keyed
	a, cancelA := k.Subscribe("a")
	b, cancelB := k.Subscribe("b")
	_, cancel := k.Subscribe("a")
	cancel()
	nextA, nextB := a.Next(), b.Next()
	k.Broadcast("a")
	<-nextA
	require.Equal(t, nextB, b.Next(), "woken by another key")
	k.BroadcastAll()
	<-nextB
	cancelA()
	cancelB()
	require.Empty(t, k.keys)
}

func TestBackoff(t *testing.T) {
	b := Backoff{Base: time.Second, Limit: 3 * time.Second}
	for range 2 {
		for _, bound := range []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, 3 * time.Second} {
			if d := b.Next(); d < bound/2 || d >= bound {
				t.Errorf("delay = %v, want %v to %v", d, bound/2, bound)
			}
		}
		b.Reset()
	}
}

func TestQueue(t *testing.T) {
	q := NewQueue[int]()
	q.Add(1)
	if len(q.Ready()) != 0 {
		t.Error("Add woke the consumer")
	}
	q.Put(2)
	<-q.Ready()
	taken := q.Take()
	q.Put(3)
	if !slices.Equal(taken, []int{1, 2}) {
		t.Errorf("first values = %v, want [1 2]", taken)
	}
	if taken = q.Take(); !slices.Equal(taken, []int{3}) {
		t.Errorf("second values = %v, want [3]", taken)
	}
}
