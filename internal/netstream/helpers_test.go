package netstream_test

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	testutil.LimitMemory()
	goleak.VerifyTestMain(m)
}

var (
	listenerID = transport.Identity{Cluster: "billing", Node: 1}
	dialerID   = transport.Identity{Cluster: "billing", Node: 2}
	clientID   = transport.Identity{Cluster: "billing", Client: "worker"}
	adminID    = transport.Identity{Cluster: "billing", Client: "worker", Admin: true}
)

const (
	listenerAddress = "10.0.0.1:7400"
	dialerAddress   = "10.0.0.2:7400"
	attackerAddress = "10.0.0.66:7400"
)

// testNetwork creates endpoints and raw connections on an in-memory network, and closes them when
// the test ends.
type testNetwork struct {
	*memnet.Network
	t  *testing.T
	ca *tlstest.CA // nil without TLS
}

// withPlaintext runs f in a bubble, on a network whose endpoints do not use TLS.
func withPlaintext(t *testing.T, f func(*testing.T, *testNetwork)) {
	synctest.Test(t, func(t *testing.T) { f(t, &testNetwork{Network: memnet.New(1), t: t}) })
}

// withMutualTLS runs f in a bubble, on a network whose endpoints have certificates from one CA.
func withMutualTLS(t *testing.T, f func(*testing.T, *testNetwork)) {
	synctest.Test(t, func(t *testing.T) { f(t, &testNetwork{Network: memnet.New(1), t: t, ca: tlstest.NewCA(t)}) })
}

// withBothModes runs f with and without TLS.
func withBothModes(t *testing.T, f func(*testing.T, *testNetwork)) {
	t.Run("plaintext", func(t *testing.T) { withPlaintext(t, f) })
	t.Run("TLS", func(t *testing.T) { withMutualTLS(t, f) })
}

// issueCredentials returns credentials that trust the given CAs, or else their issuer.
func issueCredentials(t *testing.T, ca *tlstest.CA, spec tlstest.CertSpec, trusted ...*tlstest.CA) transport.Credentials {
	t.Helper()
	files := ca.Issue(t, t.TempDir(), spec, trusted...)
	read := func(path string) []byte {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		return text
	}
	credentials, err := transport.ParseCredentials(read(files.CAFile), read(files.CertFile), read(files.KeyFile))
	require.NoError(t, err)
	return credentials
}

func certSpecOf(id transport.Identity) tlstest.CertSpec {
	return tlstest.CertSpec{Cluster: id.Cluster, Member: id.Client == "", Client: id.Client, Admin: id.Admin}
}

func (n *testNetwork) credentials(id transport.Identity) transport.Credentials {
	return issueCredentials(n.t, n.ca, certSpecOf(id))
}

// testEndpoint is an endpoint and its log.
type testEndpoint struct {
	*netstream.Endpoint
	log *testutil.Buffer
}

// logged returns how often text occurs in the log, which omits the debug level.
func (e testEndpoint) logged(text string) int { return strings.Count(e.log.String(), text) }

// configOption changes the default configuration of a test's endpoint.
type configOption func(*netstream.Config)

func usingCredentials(c transport.Source) configOption {
	return func(cfg *netstream.Config) { cfg.TLS = transport.TLS{Source: c} }
}

func usingPlaintext(cfg *netstream.Config) { cfg.TLS = transport.Insecure }

// usingTCP replaces the in-memory network, so it cannot be used in a bubble.
func usingTCP(cfg *netstream.Config) { cfg.Network = nil }

func (n *testNetwork) endpoint(address string, id transport.Identity, options ...configOption) testEndpoint {
	n.t.Helper()
	log := &testutil.Buffer{}
	cfg := netstream.Config{Identity: id, TLS: transport.Insecure, Network: n.Host(address), Logger: slog.New(slog.NewTextHandler(log, nil))}
	if n.ca != nil {
		cfg.TLS = transport.TLS{Source: n.credentials(id)}
	}
	for _, option := range options {
		option(&cfg)
	}
	e, err := netstream.New(n.t.Context(), cfg)
	require.NoError(n.t, err)
	n.t.Cleanup(e.Close)
	return testEndpoint{e, log}
}

// dialer returns an endpoint for dialerID at dialerAddress.
func (n *testNetwork) dialer(options ...configOption) testEndpoint {
	n.t.Helper()
	return n.endpoint(dialerAddress, dialerID, options...)
}

// listener returns an endpoint for listenerID that serves at listenerAddress.
func (n *testNetwork) listener(handler func(*netstream.Request), options ...configOption) testEndpoint {
	n.t.Helper()
	return n.listenerAt(listenerAddress, listenerID, handler, options...)
}

func (n *testNetwork) listenerAt(address string, id transport.Identity, handler func(*netstream.Request), options ...configOption) testEndpoint {
	n.t.Helper()
	e := n.endpoint(address, id, options...)
	_, err := e.Listen(n.t.Context(), address)
	require.NoError(n.t, err)
	e.Serve(handler)
	return e
}

// streamPair returns the two ends of a stream from a new dialer to a new listener.
func (n *testNetwork) streamPair() (dialed, accepted *netstream.Stream) {
	n.t.Helper()
	streams := make(chan *netstream.Stream, 1)
	n.listener(func(r *netstream.Request) {
		stream, err := r.Accept(nil)
		assert.NoError(n.t, err)
		streams <- stream
		<-n.t.Context().Done()
	})
	dialed = n.dialer().mustDial(n.t, listenerAddress)
	return dialed, <-streams
}

func (e testEndpoint) mustDial(t *testing.T, address string) *netstream.Stream {
	t.Helper()
	stream, _, err := e.Dial(t.Context(), address, "echo", nil)
	require.NoError(t, err)
	return stream
}

// dialError dials, and closes the stream if there is one.
func (e testEndpoint) dialError(t *testing.T, address string) error {
	stream, _, err := e.Dial(t.Context(), address, "echo", nil)
	if err == nil {
		stream.Close()
	}
	return err
}

// echoHandler replies with the request's data, and then returns each frame.
func echoHandler(r *netstream.Request) {
	stream, err := r.Accept(r.Data)
	for err == nil {
		var frame []byte
		frame, err = stream.Receive(netstream.MaxFrameBytes, nil)
		if err == nil {
			err = stream.Send(frame)
		}
	}
}

// forbiddenHandler returns a handler that fails the test.
func forbiddenHandler(t *testing.T) func(*netstream.Request) {
	return func(r *netstream.Request) { t.Errorf("handler was called for %s", r.Peer) }
}

func requireEchoes(t *testing.T, stream *netstream.Stream) {
	t.Helper()
	require.NoError(t, stream.Send([]byte("ping")))
	frame, err := stream.Receive(netstream.MaxFrameBytes, nil)
	require.NoError(t, err)
	require.Equal(t, "ping", string(frame))
}

func requireRejectedError(t *testing.T, err error, code netstream.Code, reason string) *netstream.RejectedError {
	t.Helper()
	var rejected *netstream.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, code, rejected.Code, "%v", err)
	require.Contains(t, rejected.Reason, reason)
	return rejected
}

// goError calls f on a new goroutine.
func goError(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	return result
}

// rawDial connects to listenerAddress from the given address, and sends nothing.
func (n *testNetwork) rawDial(from string) net.Conn {
	n.t.Helper()
	conn, err := n.Host(from).Dial(n.t.Context(), listenerAddress)
	require.NoError(n.t, err)
	n.t.Cleanup(func() { conn.Close() })
	return conn
}

// rawListener calls serve for one connection to address at a time, and then reads it to the end.
func (n *testNetwork) rawListener(address string, serve func(net.Conn)) {
	n.t.Helper()
	listener, err := n.Host(address).Listen(n.t.Context(), address)
	require.NoError(n.t, err)
	n.t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serve(conn)
			_, _ = io.Copy(io.Discard, conn)
			conn.Close()
		}
	}()
}

// rawTLS returns the configuration, for either side, of a peer that verifies nothing.
func rawTLS(certificate tls.Certificate) *tls.Config {
	return &tls.Config{
		Certificates:       []tls.Certificate{certificate},
		NextProtos:         []string{netstream.ProtocolName},
		InsecureSkipVerify: true,
	}
}

func mustMarshal(message any) []byte {
	payload, err := cbor.Marshal(message)
	if err != nil {
		panic(err)
	}
	return payload
}

// encodedHello returns a frame with a hello that claims id.
func encodedHello(id transport.Identity) []byte {
	hello := netstream.WireHello{Cluster: id.Cluster, Node: id.Node, Client: id.Client, Admin: id.Admin, Version: 1}
	return netstream.AppendFrame(nil, netstream.FrameHello, mustMarshal(hello))
}

func mustWrite(t *testing.T, conn net.Conn, parts ...[]byte) {
	t.Helper()
	for _, part := range parts {
		_, err := conn.Write(part)
		require.NoError(t, err)
	}
}

// requireRejectionFrame checks that the listener sends a rejection and then closes the connection.
func requireRejectionFrame(t *testing.T, conn net.Conn, code netstream.Code, reason string) {
	t.Helper()
	frameType, payload, err := netstream.ReadFrame(conn)
	require.NoError(t, err)
	require.Equal(t, netstream.FrameRejection, frameType)
	var rejection netstream.WireRejection
	require.NoError(t, cbor.Unmarshal(payload, &rejection))
	require.Equal(t, code, rejection.Code, rejection.Reason)
	require.Contains(t, rejection.Reason, reason)
	_, _, err = netstream.ReadFrame(conn)
	require.ErrorIs(t, err, io.EOF)
}
