package wait

import (
	"context"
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
