package transport_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

func TestDial_AddressForms(t *testing.T) {
	for _, c := range []struct{ name, host, dialed string }{
		{"IPv4", "127.0.0.1", "127.0.0.1"},
		{"IPv6", "::1", "::1"},
		{"host name", "localhost", "localhost"},
		{"wildcard via IPv4", "", "127.0.0.1"},
		{"wildcard via IPv6", "", "::1"},
		{"wildcard via host name", "", "localhost"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.dialed == "::1" {
				needIPv6(t)
			}
			in := make(inbox, 1)
			network := newTCP(t, plain(1))
			_, port, err := net.SplitHostPort(serve(t, network, c.host, in))
			require.NoError(t, err)
			requireConn(t, network, net.JoinHostPort(c.dialed, port), in, "hello")
		})
	}
}

// needIPv6 skips a test on a machine without IPv6.
func needIPv6(t *testing.T) {
	t.Helper()
	listener, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skipf("IPv6 unavailable: %v", err)
	}
	require.NoError(t, listener.Close())
}

func TestTCP_InvalidAddresses(t *testing.T) {
	network := newTCP(t, plain(1))
	for _, addr := range []string{"host", ":7400", "host:", "a:b:7400", "[::1]", strings.Repeat("x", 10) + "]"} {
		_, err := dialTCP(t, network, addr)
		require.ErrorIs(t, err, transport.ErrInvalid, addr)
		require.ErrorContains(t, err, addr)
	}
	for _, addr := range []string{"host", "a:b:7400", "[::1]"} {
		_, err := network.Listen(addr, make(inbox))
		require.ErrorIs(t, err, transport.ErrInvalid, addr)
	}
	for _, from := range []string{strings.Repeat("x", 513), "\xff"} {
		_, err := network.Dial(context.Background(), from, "127.0.0.1:1", transport.KindRaft)
		require.ErrorIs(t, err, transport.ErrInvalid)
	}
}

// resolver is a fake DNS resolver for one name.
type resolver struct {
	name      string
	addresses []string
	err       error
	calls     int
}

func (r *resolver) resolve(_ context.Context, host string) (found []netip.Addr, err error) {
	r.calls++
	if host != r.name {
		return nil, errors.New("unexpected host: " + host)
	}
	for _, address := range r.addresses {
		found = append(found, netip.MustParseAddr(address))
	}
	return found, r.err
}

func needLoopbackRange(t *testing.T) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("requires all of 127.0.0.0/8 to be loopback, as on Linux")
	}
}

func TestDial_ResolvesEveryTime(t *testing.T) {
	needLoopbackRange(t)
	network := newTCP(t, plain(1))
	in := make(inbox, 1)
	addr := serve(t, network, "127.0.0.1", in)
	_, port, err := net.SplitHostPort(addr)
	require.NoError(t, err)
	names := &resolver{name: "node", addresses: []string{"127.0.0.2"}}
	network.SetResolve(names.resolve)
	_, err = dialTCP(t, network, "node:"+port)
	require.ErrorIs(t, err, transport.ErrUnreachable)
	names.addresses = []string{"127.0.0.1"}
	requireConn(t, network, "node:"+port, in, "moved")
	names.addresses = []string{"::ffff:127.0.0.1"}
	requireConn(t, network, "node:"+port, in, "IPv4-mapped")
	require.Equal(t, 3, names.calls)

	names.err = errors.New("no such name")
	_, err = dialTCP(t, network, "node:"+port)
	require.ErrorIs(t, err, transport.ErrUnreachable)
	require.ErrorContains(t, err, "no such name")
	names.addresses, names.err = nil, nil
	_, err = dialTCP(t, network, "node:"+port)
	require.ErrorContains(t, err, `no addresses for host "node"`)
}

func TestDial_TriesAllAddresses(t *testing.T) {
	needLoopbackRange(t)
	// 127.0.0.1 accepts, .2 rejects, .3 has no listener and .4 never responds.
	cfg := plain(1)
	cfg.HandshakeTimeout = time.Hour // Dial must not wait for the unresponsive address
	network := newTCP(t, cfg)
	in := make(inbox, 1)
	_, port, err := net.SplitHostPort(serve(t, network, "127.0.0.1", in))
	require.NoError(t, err)
	rejecting := plain(2)
	rejecting.Admit = func(transport.Peer) error { return errors.New("denied") }
	listener, err := newTCP(t, rejecting).Listen("127.0.0.2:"+port, make(inbox))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, listener.Close()) })
	silent, err := net.Listen("tcp", "127.0.0.4:"+port)
	require.NoError(t, err)
	defer silent.Close()

	for _, addresses := range [][]string{
		{"127.0.0.3", "127.0.0.2", "127.0.0.1"},
		{"127.0.0.4", "127.0.0.1"},
		{"127.0.0.4", "127.0.0.3", "127.0.0.2", "127.0.0.1"},
		{"127.0.0.1", "127.0.0.4"},
	} {
		network.SetResolve((&resolver{name: "node", addresses: addresses}).resolve)
		requireConn(t, network, "node:"+port, in, strings.Join(addresses, " "))
	}

	network.SetResolve((&resolver{name: "node", addresses: []string{"127.0.0.3", "127.0.0.2"}}).resolve)
	_, err = dialTCP(t, network, "node:"+port)
	require.ErrorIs(t, err, transport.ErrRejected, "a rejection takes precedence")
	network.SetResolve((&resolver{name: "node", addresses: []string{"127.0.0.3", "127.0.0.5"}}).resolve)
	_, err = dialTCP(t, network, "node:"+port)
	require.ErrorIs(t, err, transport.ErrUnreachable)
	require.ErrorContains(t, err, "127.0.0.3:"+port)
	require.ErrorContains(t, err, "127.0.0.5:"+port)
}

func TestDial_UnresponsivePeer(t *testing.T) {
	// The kernel completes TCP handshakes even though Accept is never called.
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { silent.Close() })
	configs := map[string]func(t *testing.T) transport.TCPConfig{
		"Insecure": func(*testing.T) transport.TCPConfig { return plain(1) },
		"TLS":      func(t *testing.T) transport.TCPConfig { return secure(t, transporttest.NewCA(t), 1) },
	}
	for name, config := range configs {
		t.Run("handshake timeout/"+name, func(t *testing.T) {
			cfg := config(t)
			cfg.HandshakeTimeout = 50 * time.Millisecond
			_, err := newTCP(t, cfg).Dial(context.Background(), "a:1", silent.Addr().String(), transport.KindRaft)
			require.ErrorIs(t, err, transport.ErrUnreachable)
			require.ErrorContains(t, err, "handshake timed out")
		})
		t.Run("context deadline/"+name, func(t *testing.T) {
			cfg := config(t)
			cfg.HandshakeTimeout = time.Hour
			ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
			defer cancel()
			_, err := newTCP(t, cfg).Dial(ctx, "a:1", silent.Addr().String(), transport.KindRaft)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.NotErrorIs(t, err, transport.ErrUnreachable)
		})
		t.Run("network closed/"+name, func(t *testing.T) {
			cfg := config(t)
			cfg.HandshakeTimeout = time.Hour
			network := newTCP(t, cfg)
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			defer listener.Close()
			dialed := make(chan error, 1)
			go func() {
				_, err := network.Dial(context.Background(), "a:1", listener.Addr().String(), transport.KindRaft)
				dialed <- err
			}()
			conn, err := listener.Accept()
			require.NoError(t, err)
			defer conn.Close()
			require.NoError(t, network.Close())
			require.ErrorIs(t, <-dialed, transport.ErrClosed)
		})
	}
	t.Run("canceled during lookup", func(t *testing.T) {
		network := newTCP(t, plain(1))
		ctx, cancel := context.WithCancel(context.Background())
		network.SetResolve(func(ctx context.Context, _ string) ([]netip.Addr, error) {
			cancel()
			<-ctx.Done()
			return nil, ctx.Err()
		})
		_, err := network.Dial(ctx, "a:1", "node:7400", transport.KindRaft)
		require.ErrorIs(t, err, context.Canceled)
	})
}

func TestDial_MalformedHandshake(t *testing.T) {
	for _, c := range []struct {
		name string
		data []byte
		want error
		text string
	}{
		{"disconnect", nil, transport.ErrUnreachable, "EOF"},
		{"HTTP server", []byte("HTTP/1.1 400 Bad Request\r\n\r\n"), transport.ErrRejected, "malformed frame: size 1213486160"},
		{"empty frame", transport.AppendFrame(nil, nil), transport.ErrRejected, "empty handshake message"},
		{"invalid hello", transport.AppendFrame(nil, []byte("hello")), transport.ErrRejected, "malformed hello"},
		{"missing hello", acceptFrame(), transport.ErrRejected, "peer accepted without sending a hello"},
		{"two hellos", append(helloFrame(hello(2)), helloFrame(hello(2))...), transport.ErrRejected, "malformed handshake reply"},
	} {
		t.Run(c.name, func(t *testing.T) {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			defer listener.Close()
			go func() {
				conn, err := listener.Accept()
				if err != nil {
					return
				}
				s := newRawPeer(t, conn)
				s.send(c.data)
				if len(c.data) == 0 {
					s.Conn.(*net.TCPConn).CloseWrite()
				}
				s.awaitClose()
				s.Close()
			}()
			_, err = dialTCP(t, newTCP(t, plain(1)), listener.Addr().String())
			require.ErrorIs(t, err, c.want)
			require.ErrorContains(t, err, c.text)
		})
	}
}
