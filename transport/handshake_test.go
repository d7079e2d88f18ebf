package transport_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

// rejectCase describes a rejected dial from node 2 to node 1.
type rejectCase struct {
	name     string
	server   func(cfg *transport.TCPConfig)
	client   func(cfg *transport.TCPConfig)
	code     transport.Code
	byClient bool   // the client rejects, rather than the server
	reason   string // as reported by the rejecting side
	tlsAlert bool   // the peer receives a TLS alert instead of the reason
}

// Package transporttest covers the rejections that are not specific to TCP.
func TestHandshake_RejectionReachesBothSides(t *testing.T) {
	ours, others := transporttest.NewCA(t), transporttest.NewCA(t)
	withCert := func(by *transporttest.CA, spec transporttest.CertSpec, trusted ...*transporttest.CA) func(*transport.TCPConfig) {
		return func(cfg *transport.TCPConfig) {
			if spec.Cluster == "" {
				spec.Cluster = "billing"
			}
			spec.Node, cfg.Cluster = cfg.Self.Node, spec.Cluster
			cfg.TLS = by.Issue(t, t.TempDir(), spec, trusted...)
		}
	}
	expired := transporttest.CertSpec{NotAfter: time.Now().Add(-time.Hour)}
	insecure := func(cfg *transport.TCPConfig) { cfg.TLS = transport.Insecure }
	deny := func(transport.Peer) error { return errors.New("denied") }
	cases := []rejectCase{
		{"untrusted client", nil, withCert(others, transporttest.CertSpec{}, ours),
			transport.CodeCertificate, false, "certificate signed by unknown authority", true},
		{"untrusted server", withCert(others, transporttest.CertSpec{}, ours), nil,
			transport.CodeCertificate, true, "certificate signed by unknown authority", true},
		{"expired client", nil, withCert(ours, expired),
			transport.CodeCertificate, false, "certificate has expired", true},
		{"expired server", withCert(ours, expired), nil,
			transport.CodeCertificate, true, "certificate has expired", true},
		{"wrong client key usage", nil,
			withCert(ours, transporttest.CertSpec{Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}),
			transport.CodeCertificate, false, "incompatible key usage", true},
		{"wrong server key usage",
			withCert(ours, transporttest.CertSpec{Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}), nil,
			transport.CodeCertificate, true, "incompatible key usage", true},
		{"wrong cluster name", nil, withCert(ours, transporttest.CertSpec{Cluster: "shipping"}),
			transport.CodeIdentity, false, "certificate is for palisade://shipping/2, want palisade://billing/2", false},
		{"plaintext client", nil, insecure,
			transport.CodeHandshake, false, "plaintext connection to a TLS listener", false},
		{"not admitted", func(cfg *transport.TCPConfig) { cfg.Admit = deny }, nil,
			transport.CodeAdmit, false, "denied", false},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			rejections := make(rejectChan, 1)
			logger, log := newLogger()
			server, client := secure(t, ours, 1), secure(t, ours, 2)
			server.OnReject, server.Logger = rejections.hook, logger
			if c.server != nil {
				c.server(&server)
			}
			if c.client != nil {
				c.client(&client)
			}
			addr := serve(t, newTCP(t, server), "127.0.0.1", make(inbox))
			_, err := dialTCP(t, newTCP(t, client), addr)

			var rejected *transport.RejectedError
			require.ErrorAs(t, err, &rejected)
			require.ErrorIs(t, err, transport.ErrRejected)
			require.Equal(t, !c.byClient, rejected.ByPeer, "%v", err)
			require.Equal(t, c.code, rejected.Code, "%v", err)
			require.Equal(t, addr, rejected.Peer.Address)
			require.False(t, rejected.Peer.Accepted)
			serverErr := rejections.next(t)
			require.Equal(t, c.byClient, serverErr.ByPeer, "%v", serverErr)
			require.Equal(t, c.code, serverErr.Code, "%v", serverErr)
			require.True(t, serverErr.Peer.Accepted)
			require.NotNil(t, serverErr.Peer.Remote)
			if serverErr.Peer.Node == 0 {
				require.Empty(t, serverErr.Peer.Address)
			} else {
				require.Equal(t, "me:1", serverErr.Peer.Address)
			}

			decider, other := rejected, serverErr
			if !c.byClient {
				decider, other = serverErr, rejected
			}
			require.Contains(t, decider.Reason, c.reason)
			require.Error(t, decider.Err)
			require.Nil(t, other.Err)
			if c.tlsAlert {
				require.Contains(t, other.Reason, "local certificate not accepted")
			} else {
				require.Equal(t, decider.Reason, other.Reason)
			}
			require.Equal(t, serverErr.Code < transport.CodeAdmit, log.count("transport: connection rejected") == 1)
		})
	}
}

func TestHandshake_SetsRemoteAddr(t *testing.T) {
	accepted, dialed := make(chan transport.Peer, 1), make(chan transport.Peer, 1)
	server, client := plain(1), plain(2)
	server.Admit = func(peer transport.Peer) error { accepted <- peer; return nil }
	client.Admit = func(peer transport.Peer) error { dialed <- peer; return nil }
	addr := serve(t, newTCP(t, server), "127.0.0.1", make(inbox))
	conn, err := dialTCP(t, newTCP(t, client), addr)
	require.NoError(t, err)
	require.Equal(t, transport.RawConn(conn).LocalAddr(), (<-accepted).Remote)
	require.Equal(t, addr, (<-dialed).Remote.String())
}

// A real listener would reject the mismatch first, so this test uses a fake one.
func TestHandshake_ClientRejectsWrongCluster(t *testing.T) {
	other := hello(2)
	other.ClusterID[0]++
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	hellos, replies := make(chan transport.Hello, 1), make(chan *transport.RejectedError, 1)
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		s := newRawPeer(t, conn)
		if _, err := io.CopyN(io.Discard, s, int64(len(preface(transport.KindRaft)))); err != nil {
			t.Error(err)
		}
		hellos <- s.readHello()
		s.send(helloFrame(other), acceptFrame())
		replies <- s.readReply()
		s.Close()
	}()
	cfg := plain(1)
	cfg.Admit = func(transport.Peer) error { t.Error("unexpected Admit call"); return nil }
	_, err = dialTCP(t, newTCP(t, cfg), listener.Addr().String())
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, transport.CodeCluster, rejected.Code)
	require.False(t, rejected.ByPeer)
	require.Equal(t, other, rejected.Peer.Hello)
	require.Equal(t, cfg.Self, <-hellos)
	require.Equal(t, transport.CodeCluster, (<-replies).Code)
}

// NewTCP does not accept a certificate for another node, so the test uses raw TLS
// connections to impersonate node 2.
func TestHandshake_RejectsImpersonation(t *testing.T) {
	t.Parallel()
	ca := transporttest.NewCA(t)
	for _, c := range []struct {
		name   string
		uris   []string
		reason string
	}{
		{"different node", []string{"palisade://billing/3"}, "certificate is for palisade://billing/3, want palisade://billing/2"},
		{"two nodes", []string{"palisade://billing/2", "palisade://billing/3"}, "certificate has 2 node URI SANs"},
		{"no node", []string{"spiffe://billing/2"}, "certificate has no node URI SAN"},
		{"leading zero", []string{"palisade://billing/02"}, "certificate is for palisade://billing/02"},
		{"query string", []string{"palisade://billing/2?x"}, "certificate is for palisade://billing/2?x"},
		{"uppercase scheme", []string{"Palisade://billing/2", "palisade://billing/3"}, "2 node URI SANs"},
	} {
		files := ca.Issue(t, t.TempDir(), transporttest.CertSpec{URIs: c.uris})
		pair, err := tls.LoadX509KeyPair(files.CertFile, files.KeyFile)
		require.NoError(t, err)
		tlsConfig := &tls.Config{
			Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true, ClientAuth: tls.RequireAnyClientCert,
			NextProtos: []string{"palisade-messages/1"},
		}
		t.Run(c.name+"/fake client", func(t *testing.T) {
			rejections := make(rejectChan, 1)
			cfg := secure(t, ca, 1)
			cfg.OnReject = rejections.hook
			cfg.Admit = func(transport.Peer) error { t.Error("unexpected Admit call"); return nil }
			addr := serve(t, newTCP(t, cfg), "127.0.0.1", make(inbox))
			conn, err := tls.Dial("tcp", addr, tlsConfig)
			require.NoError(t, err)
			s := newRawPeer(t, conn)
			s.send(helloFrame(hello(2)))
			s.readHello()
			rejected := s.readReply()
			require.Equal(t, transport.CodeIdentity, rejected.Code)
			require.Contains(t, rejected.Reason, c.reason)
			s.awaitClose()
			require.Equal(t, transport.CodeIdentity, rejections.next(t).Code)
		})
		t.Run(c.name+"/fake server", func(t *testing.T) {
			listener, err := tls.Listen("tcp", "127.0.0.1:0", tlsConfig)
			require.NoError(t, err)
			defer listener.Close()
			replies := make(chan *transport.RejectedError, 1)
			go func() {
				conn, err := listener.Accept()
				if err != nil {
					return
				}
				s := newRawPeer(t, conn)
				s.readFrame()
				s.send(helloFrame(hello(2)), acceptFrame())
				replies <- s.readReply()
				s.Close()
			}()
			cfg := secure(t, ca, 1)
			cfg.Admit = func(transport.Peer) error { t.Error("unexpected Admit call"); return nil }
			_, err = dialTCP(t, newTCP(t, cfg), listener.Addr().String())
			var rejected *transport.RejectedError
			require.ErrorAs(t, err, &rejected)
			require.Equal(t, transport.CodeIdentity, rejected.Code)
			require.False(t, rejected.ByPeer)
			require.Contains(t, rejected.Reason, c.reason)
			require.Equal(t, transport.CodeIdentity, (<-replies).Code)
		})
	}
}

func TestHandshake_RejectsForeignTLSClient(t *testing.T) {
	ca := transporttest.NewCA(t)
	rejections := make(rejectChan, 1)
	cfg := secure(t, ca, 1)
	cfg.OnReject = rejections.hook
	addr := serve(t, newTCP(t, cfg), "127.0.0.1", make(inbox))
	node2 := secure(t, ca, 2).TLS
	pair, err := tls.LoadX509KeyPair(node2.CertFile, node2.KeyFile)
	require.NoError(t, err)
	for _, c := range []struct {
		name      string
		tlsConfig *tls.Config
		code      transport.Code
		reason    string
	}{
		{"no certificate", &tls.Config{NextProtos: []string{"palisade-messages/1"}},
			transport.CodeCertificate, "didn't provide a certificate"},
		{"TLS 1.2", &tls.Config{Certificates: []tls.Certificate{pair}, MaxVersion: tls.VersionTLS12},
			transport.CodeHandshake, "unsupported versions"},
		{"wrong ALPN", &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2"}},
			transport.CodeProtocol, "unsupported application protocols"},
		{"no ALPN", &tls.Config{Certificates: []tls.Certificate{pair}},
			transport.CodeProtocol, "no ALPN protocol negotiated, want palisade-messages/1 or palisade-chunks/1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.tlsConfig.InsecureSkipVerify = true
			raw, err := net.DialTimeout("tcp", addr, maxWait)
			require.NoError(t, err)
			s := newRawPeer(t, tls.Client(raw, c.tlsConfig))
			_, _ = s.Write(helloFrame(hello(2))) // the TLS handshake may fail
			s.awaitClose()
			rejected := rejections.next(t)
			require.Equal(t, c.code, rejected.Code, "%v", rejected)
			require.Contains(t, rejected.Reason, c.reason)
			require.False(t, rejected.ByPeer)
		})
	}
}

func TestHandshake_RejectsForeignTLSServer(t *testing.T) {
	ca := transporttest.NewCA(t)
	node2 := secure(t, ca, 2).TLS
	pair, err := tls.LoadX509KeyPair(node2.CertFile, node2.KeyFile)
	require.NoError(t, err)
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}})
	require.NoError(t, err)
	defer listener.Close()
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		s := newRawPeer(t, conn)
		s.awaitClose()
		s.Close()
	}()
	_, err = dialTCP(t, newTCP(t, secure(t, ca, 1)), listener.Addr().String())
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, transport.CodeProtocol, rejected.Code)
	require.Contains(t, rejected.Reason, "listener does not support protocol version palisade-messages/1")
}

func TestHandshake_TLSToPlaintextListener(t *testing.T) {
	rejections := make(rejectChan, 1)
	cfg := plain(1)
	cfg.OnReject = rejections.hook
	addr := serve(t, newTCP(t, cfg), "127.0.0.1", make(inbox))
	_, err := dialTCP(t, newTCP(t, secure(t, transporttest.NewCA(t), 2)), addr)
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.Equal(t, transport.CodeHandshake, rejected.Code)
	require.Contains(t, rejected.Reason, "peer is not using TLS")
	require.Contains(t, rejections.next(t).Reason, "TLS connection to a plaintext listener")
}

func TestHandshake_UnknownKind(t *testing.T) {
	s := dialRaw(t, serve(t, newTCP(t, plain(1)), "127.0.0.1", make(inbox)))
	s.send(preface(9))
	requireRejected(t, s.readReply(), transport.CodeProtocol, "unknown connection kind 9")
	s.awaitClose()
}

func TestHandshake_MalformedClient(t *testing.T) {
	begin := func(wire ...[]byte) []byte {
		return slices.Concat(append([][]byte{preface(transport.KindRaft)}, wire...)...)
	}
	for _, c := range []struct {
		name   string
		data   []byte
		hello  bool // the listener accepts the hello before it rejects
		reason string
	}{
		{"no preface", []byte("GET / HTTP/1.1\r\n\r\n"), false, "invalid preface"},
		{"huge length", begin(bytes.Repeat([]byte{0xff}, 8)), false, "malformed frame: size 4294967295 exceeds limit 4096"},
		{"oversized hello", begin(transport.AppendFrame(nil, make([]byte, 4097))), false, "size 4097"},
		{"bad checksum", begin([]byte{0, 0, 0, 0, 1, 2, 3, 4}), false, "checksum mismatch: header has 01020304"},
		{"empty message", begin(transport.AppendFrame(nil, nil)), false, "empty handshake message"},
		{"no hello", begin(acceptFrame()), false, "malformed hello"},
		{"no address", begin(transport.AppendFrame(nil, transport.AppendHello(nil, hello(2), ""))), false, "hello has no address"},
		{"two hellos", begin(helloFrame(hello(2)), helloFrame(hello(2))), true, "malformed handshake reply"},
		{"data before reply", begin(helloFrame(hello(2)), transport.AppendFrame(nil, []byte("frame"))), true, "malformed handshake reply"},
	} {
		t.Run(c.name, func(t *testing.T) {
			rejections := make(rejectChan, 1)
			cfg := plain(1)
			cfg.OnReject = rejections.hook
			in := make(inbox, 1)
			s := dialRaw(t, serve(t, newTCP(t, cfg), "127.0.0.1", in))
			s.send(c.data)
			if c.hello {
				s.readHello()
				require.Nil(t, s.readReply())
			}
			rejected := s.readReply()
			require.Equal(t, transport.CodeHandshake, rejected.Code)
			require.Contains(t, rejected.Reason, c.reason)
			s.awaitClose()
			require.Equal(t, rejected.Reason, rejections.next(t).Reason)
			require.Empty(t, in)
		})
	}
}
