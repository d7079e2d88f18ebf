package netstream_test

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

func TestNew_InvalidConfig(t *testing.T) {
	for want, cfg := range map[string]netstream.Config{
		"exactly one":       {TLS: transport.Insecure},
		"printable":         {Identity: transport.Identity{Client: "a\n"}, TLS: transport.Insecure},
		"instead of Member": {Identity: transport.Identity{Member: true}, TLS: transport.Insecure},
		"TLS is not set":    {Identity: dialerID},
	} {
		_, err := netstream.New(t.Context(), cfg)
		require.ErrorIs(t, err, transport.ErrInvalid)
		require.ErrorContains(t, err, want)
	}
}

func TestTCP_AddressForms(t *testing.T) {
	for _, c := range []struct{ listen, dial string }{
		{"127.0.0.1", "127.0.0.1"}, {"::1", "::1"}, {"localhost", "localhost"}, {"", "127.0.0.1"}, {"", "::1"}, {"", "localhost"},
	} {
		t.Run(c.listen+" via "+c.dial, func(t *testing.T) {
			if c.dial == "::1" {
				ipv6, err := net.Listen("tcp", "[::1]:0")
				if err != nil {
					t.Skipf("IPv6 is unavailable: %v", err)
				}
				require.NoError(t, ipv6.Close())
			}
			n := &testNetwork{Network: memnet.New(1), t: t, ca: tlstest.NewCA(t)}
			listener := n.endpoint("", listenerID, usingTCP)
			bound, err := listener.Listen(t.Context(), net.JoinHostPort(c.listen, "0"))
			require.NoError(t, err)
			listener.Serve(echoHandler)
			_, port, err := net.SplitHostPort(bound.String())
			require.NoError(t, err)
			requireEchoes(t, n.dialer(usingTCP).mustDial(t, net.JoinHostPort(c.dial, port)))
		})
	}
}

func TestTCP_CloseFreesPort(t *testing.T) {
	n := &testNetwork{Network: memnet.New(1), t: t}
	address := testutil.ReserveAddrs(t, 1)[0]
	first := n.listenerAt(address, listenerID, echoHandler, usingTCP)
	dialer := n.dialer(usingTCP)
	stream := dialer.mustDial(t, address)
	second := n.endpoint("", listenerID, usingTCP)
	_, err := second.Listen(t.Context(), address)
	require.ErrorIs(t, err, transport.ErrAddressInUse)
	require.ErrorContains(t, err, address)

	// The port is closed by the time a peer sees its stream end.
	closed := goError(func() error { first.Close(); return nil })
	_, err = stream.Receive(0, nil)
	require.Error(t, err)
	require.ErrorIs(t, dialer.dialError(t, address), netstream.ErrRefused)
	<-closed
	_, err = second.Listen(t.Context(), address)
	require.NoError(t, err)
}

func TestListen_Errors(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		e := n.endpoint(listenerAddress, listenerID)
		for _, address := range []string{"host", "a:b:7400", "[::1]"} {
			_, err := e.Listen(t.Context(), address)
			require.ErrorIs(t, err, transport.ErrInvalid)
		}
		e.Close()
		_, err := e.Listen(t.Context(), listenerAddress)
		require.ErrorIs(t, err, netstream.ErrClosed)
		require.Equal(t, 1, n.listener(echoHandler).logged("insecure mode"), "the address is free")
	})
}

func TestListen_ConnectionsWaitForServe(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		e := n.endpoint(listenerAddress, listenerID)
		_, err := e.Listen(t.Context(), listenerAddress)
		require.NoError(t, err)
		time.AfterFunc(time.Second, func() { e.Serve(echoHandler) })
		requireEchoes(t, n.dialer().mustDial(t, listenerAddress))
	})
}

// exhaustedNetwork has one listener, whose Accept fails while failing is set.
type exhaustedNetwork struct {
	netstream.Network
	net.Listener
	failing  atomic.Bool
	failures atomic.Int32
}

func (n *exhaustedNetwork) Listen(ctx context.Context, address string) (_ net.Listener, err error) {
	n.Listener, err = n.Network.Listen(ctx, address)
	return n, err
}

func (n *exhaustedNetwork) Accept() (net.Conn, error) {
	if n.failing.Load() {
		n.failures.Add(1)
		return nil, syscall.EMFILE
	}
	return n.Listener.Accept()
}

func TestListener_AcceptError(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		network := &exhaustedNetwork{Network: n.Host(listenerAddress)}
		network.failing.Store(true)
		listener := n.listener(echoHandler, func(cfg *netstream.Config) { cfg.Network = network })
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 12, network.failures.Load(), "the delay doubles from 5 ms to 1 s")
		require.Equal(t, 1, listener.logged("accept failed"))

		network.failing.Store(false)
		dialer := n.dialer()
		requireEchoes(t, dialer.mustDial(t, listenerAddress))

		// The next connection is accepted only by a call of Accept that began before the failures.
		// The echo comes from another goroutine, so the loop may not have made that call yet.
		synctest.Wait()
		network.failing.Store(true)
		dialer.mustDial(t, listenerAddress)
		time.Sleep(3 * time.Second)
		start := time.Now()
		listener.Close()
		require.Zero(t, time.Since(start))
	})
}

func TestListener_LimitsStreamsPerNode(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		listener := n.listener(echoHandler)
		node := n.dialer()
		client := n.endpoint(dialerAddress, clientID)
		var last *netstream.Stream
		for range netstream.MaxStreamsPerNode {
			last = node.mustDial(t, listenerAddress)
			client.mustDial(t, listenerAddress)
		}
		require.ErrorIs(t, node.dialError(t, listenerAddress), netstream.ErrUnreachable)
		require.Equal(t, 1, listener.logged("has too many"))
		client.mustDial(t, listenerAddress)
		n.endpoint(dialerAddress, transport.Identity{Cluster: "billing", Node: 3}).mustDial(t, listenerAddress)

		last.Close()
		synctest.Wait()
		node.mustDial(t, listenerAddress)
	})
}

func TestListener_SlowHandler(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		accepted := make(chan error, 1)
		n.listener(func(r *netstream.Request) {
			if r.Peer != clientID {
				echoHandler(r)
				return
			}
			time.Sleep(netstream.HandshakeTimeout + time.Second)
			_, err := r.Accept(nil)
			accepted <- err
		})
		client := n.endpoint(dialerAddress, clientID)
		slow := goError(func() error { return client.dialError(t, listenerAddress) })
		synctest.Wait()
		requireEchoes(t, n.dialer().mustDial(t, listenerAddress))
		require.ErrorIs(t, <-slow, netstream.ErrUnreachable)
		require.Error(t, <-accepted)
	})
}

func TestEndpoint_Close(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		var returned atomic.Bool
		e := n.listener(func(r *netstream.Request) {
			stream, err := r.Accept(nil)
			assert.NoError(t, err)
			_, err = stream.Receive(0, nil)
			assert.ErrorIs(t, err, netstream.ErrClosed)
			time.Sleep(time.Second)
			returned.Store(true)
		})
		other := n.listenerAt(dialerAddress, dialerID, echoHandler)
		outbound := e.mustDial(t, dialerAddress)
		inbound := other.mustDial(t, listenerAddress)
		pending := n.rawDial(attackerAddress)
		synctest.Wait()

		start := time.Now()
		e.Close()
		require.True(t, returned.Load(), "Close waits for the handler")
		require.ErrorIs(t, outbound.Send(nil), netstream.ErrClosed)
		_, err := inbound.Receive(0, nil)
		require.ErrorIs(t, err, io.EOF)
		_, err = pending.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
		require.ErrorIs(t, other.dialError(t, listenerAddress), netstream.ErrRefused)
		require.Equal(t, time.Second, time.Since(start))
		e.Close()
	})
}
