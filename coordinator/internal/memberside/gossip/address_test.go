package gossip

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

func TestAddress_SignalsBetterAddress(t *testing.T) {
	a := NewAddress("", ":7400")
	a.offer("127.0.0.1:7400", reachedAddress)
	changed := a.Changed()
	a.offer("127.0.0.2:7400", reachedAddress)
	require.False(t, wait.IsClosed(changed))
	a.offer("10.0.0.1:7400", localAddress)
	require.True(t, wait.IsClosed(changed))
}
