package transport_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

const streamProtocol = "palisade-client/1"

// issue returns a certificate for id, or Insecure if ca is nil.
func issue(t *testing.T, ca *transporttest.CA, id transport.Identity) transport.TLS {
	if ca == nil {
		return transport.Insecure
	}
	return ca.Issue(t, t.TempDir(), transporttest.CertSpec{Cluster: id.Cluster, Node: id.Node, Client: id.Client, Admin: id.Admin})
}

func newDialer(t *testing.T, ca *transporttest.CA, self transport.Identity) transport.StreamDialer {
	dialer, err := transport.NewDialer(self, issue(t, ca, self), nil)
	require.NoError(t, err)
	return dialer
}

func rawTLSConfig(t *testing.T, ca *transporttest.CA, id transport.Identity, protocols ...string) *tls.Config {
	config := clientTLSConfig(t, issue(t, ca, id))
	config.NextProtos = protocols
	return config
}

func identityFrame(id transport.Identity) []byte {
	return transport.AppendFrame(nil, transport.AppendIdentity(nil, id))
}

func TestIdentity_WireFormat(t *testing.T) {
	require.Equal(t, "\x03\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07billingworker", string(transport.AppendIdentity(nil, worker)))
	require.Equal(t, "\x04\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07billingworker", string(transport.AppendIdentity(nil, admin)))
	require.Equal(t, "\x03\x00\x00\x00\x00\x00\x00\x00\x02\x00\x07billing", string(transport.AppendIdentity(nil, member2)))
}

func TestNewDialer_Invalid(t *testing.T) {
	files := issue(t, transporttest.NewCA(t), worker)
	for want, self := range map[string]transport.Identity{
		"wrong cluster name":                  {Cluster: "search", Client: "worker"},
		"wrong certificate role":              member1,
		"want palisade://billing/client/cron": {Cluster: "billing", Client: "cron"},
		`client name "a/b" is not valid`:      {Cluster: "billing", Client: "a/b"},
		"printable":                           {Cluster: "billing", Client: "a\n"},
		"exactly one":                         {Cluster: "billing"},
	} {
		_, err := transport.NewDialer(self, files, nil)
		require.ErrorIs(t, err, transport.ErrInvalid)
		require.ErrorContains(t, err, want)
	}
}

func TestTLS_ClientIdentity(t *testing.T) {
	ca := transporttest.NewCA(t)
	for want, files := range map[transport.Identity]transport.TLS{{}: transport.Insecure, worker: issue(t, ca, worker), admin: issue(t, ca, admin)} {
		for _, cluster := range []string{"billing", ""} {
			id, err := files.ClientIdentity(t.Context(), cluster)
			require.NoError(t, err)
			require.Equal(t, want, id)
		}
	}
	for want, files := range map[string]transport.TLS{
		"TLS is not set":         {},
		"wrong certificate role": issue(t, ca, member1),
		"wrong cluster name":     issue(t, ca, transport.Identity{Cluster: "search", Client: "worker"}),
		"is not valid":           ca.Issue(t, t.TempDir(), transporttest.CertSpec{URIs: []string{"palisade://billing/client/a/b"}}),
	} {
		_, err := files.ClientIdentity(t.Context(), "billing")
		require.ErrorIs(t, err, transport.ErrInvalid)
		require.ErrorContains(t, err, want)
	}
}

func TestStream_RejectsForgedIdentity(t *testing.T) {
	s := newStreamServer(t, "TLS", func(transport.Stream) { t.Error("unexpected Serve call") })
	for _, c := range []struct {
		certificate, claimed transport.Identity
		code                 transport.Code
		reason               string
	}{
		{worker, member2, transport.CodeIdentity, "wrong certificate role"},
		{worker, admin, transport.CodeIdentity, "want admin certificate palisade://billing/admin/worker"},
		{member2, transport.Identity{Cluster: "billing", Node: 2, Admin: true}, transport.CodeHandshake, "only a client"},
		{member2, worker, transport.CodeIdentity, "wrong certificate role"},
		{member2, member1, transport.CodeIdentity, "want palisade://billing/1"},
		{transport.Identity{Cluster: "billing", Client: "cron"}, worker, transport.CodeIdentity, "client/cron"},
		{transport.Identity{Cluster: "search", Client: "worker"}, worker, transport.CodeIdentity, "wrong cluster name"},
		{worker, transport.Identity{Cluster: "billing", Client: "worker", Node: 2}, transport.CodeHandshake, "exactly one"},
	} {
		peer := newRawPeer(t, tls.Client(dialRaw(t, s.addr), rawTLSConfig(t, s.ca, c.certificate, streamProtocol)))
		peer.send(identityFrame(c.claimed))
		requireRejected(t, peer.readReply(), c.code, c.reason)
		peer.awaitClose()
	}
	_, err := newDialer(t, transporttest.NewCA(t), worker).DialStream(t.Context(), s.addr)
	requireRejected(t, err, transport.CodeCertificate, "unknown authority")
	_, err = tls.Dial("tcp", s.addr, rawTLSConfig(t, s.ca, worker, "palisade-client/2"))
	require.ErrorContains(t, err, "no application protocol")
}

func TestHandshake_RejectsClientCertificate(t *testing.T) {
	ca := transporttest.NewCA(t)
	addr := serve(t, newTCP(t, secure(t, ca, 1)), "127.0.0.1", make(inbox))
	for _, protocol := range []string{"palisade-messages/1", "palisade-chunks/1"} {
		peer := newRawPeer(t, tls.Client(dialRaw(t, addr), rawTLSConfig(t, ca, worker, protocol)))
		peer.send(helloFrame(hello(2)))
		peer.readHello()
		requireRejected(t, peer.readReply(), transport.CodeIdentity, "wrong certificate role")
	}
}

func TestDialStream_RejectsListener(t *testing.T) {
	ca := transporttest.NewCA(t)
	for _, c := range []struct {
		config *tls.Config // nil for plaintext
		answer []byte
		code   transport.Code
		reason string
	}{
		{rawTLSConfig(t, ca, worker, streamProtocol), identityFrame(member1), transport.CodeIdentity, "wrong certificate role"},
		{rawTLSConfig(t, ca, member2, streamProtocol), identityFrame(member1), transport.CodeIdentity, "want palisade://billing/1"},
		{rawTLSConfig(t, ca, member1, "palisade-messages/1", "palisade-client/2"), nil, transport.CodeProtocol, "protocol version"},
		{nil, identityFrame(worker), transport.CodeIdentity, "want a node"},
		{nil, identityFrame(transport.Identity{Cluster: "search", Node: 1}), transport.CodeCluster, "search"},
		{nil, acceptFrame(), transport.CodeHandshake, "malformed"},
	} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		dialer := newDialer(t, nil, worker)
		if c.config != nil {
			listener, dialer = tls.NewListener(listener, c.config), newDialer(t, ca, worker)
		}
		dialed := async(func() error { _, err := dialer.DialStream(t.Context(), listener.Addr().String()); return err })
		conn, err := listener.Accept()
		require.NoError(t, err)
		require.NoError(t, listener.Close())
		if _, err := conn.Write(c.answer); err == nil {
			newRawPeer(t, conn).awaitClose()
		}
		conn.Close()
		requireRejected(t, <-dialed, c.code, c.reason)
	}
}

func TestListener_ThrottlesOnlyStreams(t *testing.T) {
	ca, in := transporttest.NewCA(t), make(inbox, 1)
	cfg := secure(t, ca, 1)
	cfg.Serve = echo
	network, addr, dialer := newTCP(t, cfg), freeAddress(t), newDialer(t, ca, worker)
	listener, err := network.Listen(addr, in)
	require.NoError(t, err)
	slots := transport.ThrottleSlots(listener)

	// Peers that stall after the ClientHello must not keep their slots.
	for range cap(slots) + 1 {
		peer := dialRaw(t, addr)
		peer.send(clientHello(t, rawTLSConfig(t, ca, worker, streamProtocol)))
		_, err := peer.Read(make([]byte, 1))
		require.NoError(t, err)
	}
	for range cap(slots) {
		slots <- struct{}{}
	}
	dialed := async(func() error { _, err := dialer.DialStream(t.Context(), addr); return err })
	for range 5 {
		requireConn(t, network, addr, in, "raft")
	}
	require.NoError(t, listener.Close())
	require.ErrorIs(t, <-dialed, transport.ErrUnreachable)
}

func TestDialStream_Throttled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const addr = "127.0.0.1:1"
		throttle, done := transport.DialThrottle(netip.MustParseAddrPort(addr))
		defer done()
		for range transport.MaxStreamDials {
			require.NoError(t, throttle.Acquire(t.Context()))
		}
		for _, timeout := range []time.Duration{time.Second, time.Hour} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			start := time.Now()
			_, err := newDialer(t, nil, worker).DialStream(ctx, addr)
			cancel()
			require.ErrorIs(t, err, transport.ErrUnreachable)
			require.ErrorContains(t, err, "too many concurrent handshakes")
			require.Equal(t, min(timeout, transport.DefaultHandshakeTimeout)/2, time.Since(start))
		}
	})
}

func TestListener_LimitsTLSHandshakeSize(t *testing.T) {
	ca, rejections := transporttest.NewCA(t), make(rejectChan, 1)
	cfg := secure(t, ca, 1)
	cfg.OnReject = rejections.hook
	addr := serve(t, newTCP(t, cfg), "127.0.0.1", make(inbox))
	_, err := tls.Dial("tcp", addr, rawTLSConfig(t, ca, worker, slices.Repeat([]string{strings.Repeat("x", 200)}, 200)...))
	require.Error(t, err)
	requireRejected(t, rejections.next(t), transport.CodeHandshake, "TLS handshake exceeds")
}

// A burst of streams from one address must connect without evicting a pending Raft
// handshake or using up the node's connection limit, and must be cheap when idle.
func TestListener_StreamBurst(t *testing.T) {
	count := testutil.ByTier(200, 500, 2000)
	ca, in := transporttest.NewCA(t), make(inbox, 1)
	cfg := secure(t, ca, 1)
	cfg.Serve, cfg.HandshakeTimeout = echo, time.Hour
	addr, dialer := serve(t, newTCP(t, cfg), "127.0.0.1", in), newDialer(t, ca, member2)
	pending := dialRaw(t, addr)
	heap, goroutines := testutil.HeapBytes(), runtime.NumGoroutine()

	streams, dialed := make([]transport.Stream, count), make([]<-chan error, count)
	for i := range streams {
		dialed[i] = async(func() (err error) {
			for {
				if streams[i], err = dialer.DialStream(t.Context(), addr); !errors.Is(err, transport.ErrUnreachable) {
					return err
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	for i := range streams {
		require.NoError(t, <-dialed[i])
		t.Cleanup(func() { streams[i].Close() })
		send(t, streams[i], "ping")
		requireFrames(t, streams[i], "ping")
	}
	eventually(t, func() bool { return runtime.NumGoroutine() <= goroutines+count+2 }, "only Serve should have a goroutine")
	perStream := (testutil.HeapBytes() - heap) / int64(count)
	t.Logf("%d heap bytes per stream, for both ends", perStream)
	require.Less(t, perStream, int64(48<<10))

	peer := newRawPeer(t, tls.Client(pending, rawTLSConfig(t, ca, member2, "palisade-messages/1")))
	peer.send(helloFrame(hello(2)), acceptFrame(), transport.AppendFrame(nil, []byte("raft")))
	require.Equal(t, "raft", in.next(t))
}
