package netstream

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// Between fork and exec, a child process holds a copy of the listener's descriptor. That copy must
// not keep the port in use.
func TestTCP_CloseFreesInheritedPort(t *testing.T) {
	address := testutil.ReserveAddrs(t, 1)[0]
	listener, err := tcpNetwork{}.Listen(t.Context(), address)
	require.NoError(t, err)
	inherited, err := listener.(tcpListener).Listener.(*net.TCPListener).File()
	require.NoError(t, err)
	defer inherited.Close()
	require.NoError(t, listener.Close())

	listener, err = tcpNetwork{}.Listen(t.Context(), address)
	require.NoError(t, err)
	require.NoError(t, listener.Close())
}
