package transport_test

import (
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

func TestTCP_Conformance(t *testing.T) {
	testutil.Integration(t) // the default tier runs the suite with TLS
	t.Parallel()
	transporttest.Run(t, func(t *testing.T) (transport.Network, func() string) {
		return newTCP(t, plain(1)), func() string { return freeAddress(t) }
	})
}

func TestTLS_Conformance(t *testing.T) {
	t.Parallel()
	ca := transporttest.NewCA(t)
	transporttest.Run(t, func(t *testing.T) (transport.Network, func() string) {
		return newTCP(t, secure(t, ca, 1)), func() string { return freeAddress(t) }
	})
}

func TestTCP_HandshakeConformance(t *testing.T) {
	transporttest.RunEndpoints(t, func(t *testing.T) (func(transport.Endpoint) transport.Network, func() string) {
		return func(endpoint transport.Endpoint) transport.Network {
			return newTCP(t, transport.TCPConfig{Endpoint: endpoint, TLS: transport.Insecure, HandshakeTimeout: maxWait})
		}, func() string { return freeAddress(t) }
	})
}

func TestTLS_HandshakeConformance(t *testing.T) {
	ca := transporttest.NewCA(t)
	transporttest.RunEndpoints(t, func(t *testing.T) (func(transport.Endpoint) transport.Network, func() string) {
		return func(endpoint transport.Endpoint) transport.Network {
			cfg := secure(t, ca, endpoint.Self.Node)
			endpoint.Cluster = cfg.Cluster
			cfg.Endpoint, cfg.HandshakeTimeout = endpoint, maxWait
			return newTCP(t, cfg)
		}, func() string { return freeAddress(t) }
	})
}

func hello(node uint64) transport.Hello {
	return transporttest.Hello(node)
}

// plain returns a configuration without TLS.
func plain(node uint64) transport.TCPConfig {
	return transport.TCPConfig{
		Endpoint: transport.Endpoint{Self: hello(node)}, TLS: transport.Insecure, HandshakeTimeout: maxWait,
	}
}

// secure returns a TLS configuration for the cluster "billing".
func secure(t *testing.T, ca *transporttest.CA, node uint64) transport.TCPConfig {
	t.Helper()
	return transport.TCPConfig{
		Endpoint: transport.Endpoint{Self: hello(node), Cluster: "billing"}, HandshakeTimeout: maxWait,
		TLS: ca.Issue(t, t.TempDir(), transporttest.CertSpec{Cluster: "billing", Node: node}),
	}
}

func newTCP(t *testing.T, cfg transport.TCPConfig) *transport.TCP {
	t.Helper()
	network, err := transport.NewTCP(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, network.Close()) })
	return network
}

// serve listens on an ephemeral port until the test ends.
func serve(t *testing.T, network *transport.TCP, host string, h transport.Handler) (addr string) {
	t.Helper()
	listener, err := network.Listen(net.JoinHostPort(host, "0"), h)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, listener.Close()) })
	return listener.(interface{ Addr() net.Addr }).Addr().String()
}

// dialTCP opens a connection that is closed when the test ends.
func dialTCP(t *testing.T, network *transport.TCP, to string) (transport.Conn, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), maxWait)
	defer cancel()
	conn, err := network.Dial(ctx, "me:1", to, transport.KindRaft)
	if err != nil {
		require.Nil(t, conn)
		return nil, err
	}
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	return conn, nil
}

// requireConn dials and checks that a frame is delivered.
func requireConn(t *testing.T, network *transport.TCP, to string, in inbox, text string) transport.Conn {
	t.Helper()
	conn, err := dialTCP(t, network, to)
	require.NoError(t, err)
	send(t, conn, text)
	require.Equal(t, text, in.next(t))
	return conn
}

func freeAddress(t *testing.T) string { return testutil.ReserveAddrs(t, 1)[0] }

type logBuffer struct{ testutil.Buffer }

// count returns the number of records with the given message.
func (b *logBuffer) count(message string) int {
	return strings.Count(b.String(), "msg="+strconv.Quote(message))
}

// newLogger returns a logger that records warnings and errors.
func newLogger() (*slog.Logger, *logBuffer) {
	b := new(logBuffer)
	return slog.New(slog.NewTextHandler(b, &slog.HandlerOptions{Level: slog.LevelWarn})), b
}

// rejectChan records OnReject calls.
type rejectChan chan *transport.RejectedError

func (r rejectChan) hook(rejected *transport.RejectedError) { r <- rejected }

func (r rejectChan) next(t *testing.T) *transport.RejectedError {
	t.Helper()
	return await(t, r, "OnReject")
}

// rawPeer lets a test read and write the wire format directly.
type rawPeer struct {
	net.Conn
	t *testing.T
}

// dialRaw connects without performing a handshake.
func dialRaw(t *testing.T, addr string) rawPeer {
	t.Helper()
	conn, err := net.DialTimeout("tcp", addr, maxWait)
	require.NoError(t, err)
	return newRawPeer(t, conn)
}

func newRawPeer(t *testing.T, conn net.Conn) rawPeer {
	t.Helper()
	require.NoError(t, conn.SetDeadline(time.Now().Add(maxWait)))
	t.Cleanup(func() { conn.Close() })
	return rawPeer{conn, t}
}

func (p rawPeer) send(wire ...[]byte) {
	p.t.Helper()
	_, err := p.Write(slices.Concat(wire...))
	require.NoError(p.t, err)
}

func (p rawPeer) readFrame() []byte {
	p.t.Helper()
	var header [8]byte
	_, err := io.ReadFull(p, header[:])
	require.NoError(p.t, err)
	frame := make([]byte, binary.BigEndian.Uint32(header[:4]))
	_, err = io.ReadFull(p, frame)
	require.NoError(p.t, err)
	return frame
}

func (p rawPeer) readHello() transport.Hello {
	p.t.Helper()
	h, _, err := transport.ParseHello(p.readFrame())
	require.NoError(p.t, err)
	return h
}

// readReply returns the other side's rejection, or nil if it accepted.
func (p rawPeer) readReply() *transport.RejectedError {
	p.t.Helper()
	rejected, err := transport.ParseReply(p.readFrame(), transport.Peer{})
	require.NoError(p.t, err)
	return rejected
}

// awaitClose waits for the other side to disconnect.
func (p rawPeer) awaitClose() {
	p.t.Helper()
	_, err := io.Copy(io.Discard, p)
	var timeout net.Error
	if err != nil {
		require.ErrorAs(p.t, err, &timeout)
		require.False(p.t, timeout.Timeout(), "connection was not closed")
	}
}

func preface(kind transport.Kind) []byte { return append([]byte("palisade"), byte(kind)) }
func helloFrame(h transport.Hello) []byte {
	return transport.AppendFrame(nil, transport.AppendHello(nil, h, "raw:1"))
}
func acceptFrame() []byte { return transport.AppendFrame(nil, transport.AppendReply(nil, 0, "")) }

// join completes the dialer's handshake as node.
func (p rawPeer) join(node uint64) {
	p.t.Helper()
	p.send(preface(transport.KindRaft), helloFrame(hello(node)))
	p.readHello()
	require.Nil(p.t, p.readReply())
	p.send(acceptFrame())
}

func TestTCPConfig(t *testing.T) {
	require.Equal(t, 3*time.Second, transport.DefaultHandshakeTimeout)
	require.Equal(t, 10*time.Second, transport.DefaultIOTimeout)
	files := transport.TLS{CAFile: "ca", CertFile: "cert", KeyFile: "key"}
	for _, c := range []struct {
		name    string
		change  func(cfg *transport.TCPConfig)
		wantErr []string
	}{
		{"no cluster name", func(cfg *transport.TCPConfig) { cfg.TLS = files },
			[]string{`Cluster: transport: invalid argument: cluster name "" is not valid`}},
		{"negative timeouts", func(cfg *transport.TCPConfig) { cfg.HandshakeTimeout, cfg.IOTimeout = -1, -1 },
			[]string{"HandshakeTimeout is -1ns: must be positive", "IOTimeout is -1ns: must be positive"}},
		{"zero value", func(cfg *transport.TCPConfig) { *cfg = transport.TCPConfig{} },
			[]string{"Self: ClusterID is zero", "TLS is not set"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg := plain(1)
			c.change(&cfg)
			network, err := transport.NewTCP(cfg)
			require.ErrorIs(t, err, transport.ErrInvalid)
			for _, wantErr := range c.wantErr {
				require.ErrorContains(t, err, wantErr)
			}
			require.Nil(t, network)
		})
	}
	t.Run("insecure mode warns once", func(t *testing.T) {
		cfg := plain(2)
		logger, log := newLogger()
		cfg.Logger = logger
		in := make(inbox, 1)
		network := newTCP(t, cfg)
		requireConn(t, network, serve(t, network, "127.0.0.1", in), in, "hello")
		require.Equal(t, 1, log.count("transport: insecure mode: traffic is not encrypted and peers are not authenticated"))
	})
}

func TestTCP_RateLimitsWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		cfg := plain(1)
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		network := newTCP(t, cfg)
		warn := func(category string) string {
			log.Reset()
			network.Warn(category, "message")
			return log.String()
		}
		require.Contains(t, warn("a"), "skipped=0")
		time.Sleep(transport.LogInterval - 1)
		require.Empty(t, warn("a"))
		require.Empty(t, warn("a"))
		require.Contains(t, warn("b"), "skipped=0")
		time.Sleep(time.Nanosecond)
		require.Contains(t, warn("a"), "skipped=2")
		time.Sleep(transport.LogInterval)
		require.Contains(t, warn("a"), "skipped=0")
	})
}
