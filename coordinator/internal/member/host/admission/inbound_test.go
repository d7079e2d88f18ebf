package admission

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/transport"
)

// The holder of a shared member certificate opens streams under many node IDs.
func TestServeReports_UnknownNodesAreBounded(t *testing.T) {
	for name, tc := range map[string]struct {
		streams, frameBytes, wantOpen int
	}{
		"idle": {streams: 300, wantOpen: maxInboundBytes/streamBytes - 1},
		// Each buffer has grown to at least 1 MiB.
		"incomplete_frames": {streams: 40, frameBytes: 3 << 20, wantOpen: maxInboundBytes >> 20},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one, two := cl.start(1), cl.start(2)
				exchanges := two.exchanges(1)
				frame := make([]byte, tc.frameBytes)
				closed := make(chan struct{}, tc.streams)
				for i := range tc.streams {
					endpoint, err := transport.New(t.Context(), transport.Config{
						Identity: transport.Identity{Cluster: "test", Node: uint64(100 + i)},
						TLS:      transport.Insecure,
						Network:  &stallingNetwork{Network: cl.network.Host("attacker"), remaining: 3 << 18},
					})
					require.NoError(t, err)
					t.Cleanup(endpoint.Close)
					stream, _, err := endpoint.Dial(t.Context(), address(1), protocol.ServiceReports, nil)
					require.NoError(t, err)
					if len(frame) > 0 {
						_ = stream.Send(frame) // fails once the connection is reclaimed
					}
					go func() {
						_, _ = stream.Receive(0, nil)
						closed <- struct{}{}
					}()
					synctest.Wait()
				}
				require.LessOrEqual(t, tc.streams-len(closed), tc.wantOpen)
				require.Contains(t, one.log.String(), "buffers for reports are full")
				require.Equal(t, exchanges, two.exchanges(1), "the member had to dial again")
			})
		})
	}
}

// stallingNetwork has one connection, which discards all but its first bytes.
type stallingNetwork struct {
	transport.Network
	remaining int
}

func (n *stallingNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, address)
	return stallingConn{conn, n}, err
}

type stallingConn struct {
	net.Conn
	network *stallingNetwork
}

func (c stallingConn) Write(p []byte) (int, error) {
	forwarded := min(len(p), c.network.remaining)
	c.network.remaining -= forwarded
	_, err := c.Conn.Write(p[:forwarded])
	return len(p), err
}
