package transport

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

type failingHandler struct{}

func (failingHandler) Receive(Peer, Kind, []byte) error { return errors.New("no") }

func TestMemoryListener_DoesNotLeakConns(t *testing.T) {
	network := NewMemory(1)
	defer network.Close()
	listener, err := network.Listen("a", failingHandler{})
	require.NoError(t, err)
	for i := range 100 {
		conn, err := network.Dial(context.Background(), "b", "a", KindRaft)
		require.NoError(t, err)
		if i%2 == 0 {
			require.NoError(t, conn.Send([]byte("breaks")))
		} else {
			require.NoError(t, conn.Close())
		}
	}
	held := func() int {
		network.mu.Lock()
		defer network.mu.Unlock()
		return len(listener.(*memoryListener).conns)
	}
	require.Eventually(t, func() bool { return held() == 0 }, 30*time.Second, time.Millisecond)
}
