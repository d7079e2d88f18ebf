package netstream

import (
	"net"
	"os"
	"testing"
	"time"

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

func TestTCP_LimitUnsent(t *testing.T) {
	const (
		limitBytes   = 64 << 10
		receiveBytes = 64 << 10
	)
	listener, err := tcpNetwork{}.Listen(t.Context(), "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	receiver, err := tcpNetwork{}.Dial(t.Context(), listener.Addr().String())
	require.NoError(t, err)
	defer receiver.Close()
	require.NoError(t, receiver.(*net.TCPConn).SetReadBuffer(receiveBytes))
	sender, err := listener.Accept()
	require.NoError(t, err)
	defer sender.Close()

	(&Stream{raw: sender}).LimitUnsent(limitBytes)
	require.NoError(t, sender.SetWriteDeadline(time.Now().Add(50*time.Millisecond)))
	written, err := sender.Write(make([]byte, 16<<20))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	require.Less(t, written, 4*(limitBytes+receiveBytes)) // the kernel rounds both up
}
