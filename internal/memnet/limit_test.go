package memnet_test

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/memnet"
)

// A small write on one connection must take only its own size from a large write on another,
// whichever comes first, and must not wait for it.
func TestLimit_SmallWriteBesideLargeWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 1 << 20
		n := memnet.New(1)
		listener, err := n.Host("b:1").Listen(t.Context(), "")
		require.NoError(t, err)
		connect := func() (client, server net.Conn) {
			client, err := n.Host("a:1").Dial(t.Context(), "b:1")
			require.NoError(t, err)
			server, err = listener.Accept()
			require.NoError(t, err)
			return client, server
		}
		write := func(c net.Conn, bytes int) {
			_, err := c.Write(make([]byte, bytes))
			require.NoError(t, err)
		}
		start := time.Now()
		read := func(c net.Conn, bytes int) time.Duration {
			_, err := io.ReadFull(c, make([]byte, bytes))
			require.NoError(t, err)
			return time.Since(start)
		}
		smallOut, smallIn := connect()
		largeOut, largeIn := connect()
		n.Limit("a:1", "b:1", rate)

		write(smallOut, 100)
		write(largeOut, rate)
		write(smallOut, 100)
		require.Less(t, read(smallIn, 200), 5*time.Millisecond)
		require.InDelta(t, time.Second, read(largeIn, rate), float64(time.Millisecond))
	})
}
