package netstream_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

func TestHandshake_CarriesRequestAndReply(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		data := bytes.Repeat([]byte("d"), 3<<10)
		reply := bytes.Repeat([]byte("r"), 1<<20-100)
		requests := make(chan *netstream.Request, 1)
		n.listener(func(r *netstream.Request) {
			stream, err := r.Accept(reply)
			assert.NoError(t, err)
			assert.Equal(t, r.Peer, stream.Peer())
			assert.NoError(t, stream.Send([]byte("first")))
			requests <- r
		})
		for _, id := range []transport.Identity{dialerID, clientID, adminID} {
			stream, got, err := n.endpoint(dialerAddress, id).Dial(t.Context(), listenerAddress, "locks", data)
			require.NoError(t, err)
			require.True(t, bytes.Equal(reply, got))
			require.Equal(t, listenerID, stream.Peer())
			frame, err := stream.Receive(100, nil)
			require.NoError(t, err)
			require.Equal(t, "first", string(frame))
			request := <-requests
			require.Equal(t, id, request.Peer)
			require.Equal(t, "locks", request.Service)
			require.Equal(t, data, request.Data)
		}
	})
}

func TestHandshake_RoundTrips(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		const roundTrip = 280 * time.Millisecond
		n.Delay(dialerAddress, listenerAddress, roundTrip/2, roundTrip/2)
		n.Delay(listenerAddress, dialerAddress, roundTrip/2, roundTrip/2)
		start := time.Now()
		dialed, _ := n.streamPair()
		want := 3 * roundTrip
		if n.ca == nil {
			want = 2 * roundTrip
		}
		require.Equal(t, want, time.Since(start))
		require.Equal(t, roundTrip, dialed.RoundTrip())
	})
}

func TestHandshake_NegotiatesVersion(t *testing.T) {
	version := func(v uint16) configOption { return func(cfg *netstream.Config) { cfg.Version = v } }
	for _, c := range []struct{ listener, dialer, want uint16 }{
		{0, 0, 1}, {2, 2, 2}, {1, 2, 1}, {3, 2, 2}, {1, 3, 0}, {3, 1, 0}, {1, 65535, 0},
	} {
		withPlaintext(t, func(t *testing.T, n *testNetwork) {
			n.listener(func(r *netstream.Request) {
				stream, err := r.Accept(nil)
				assert.NoError(t, err)
				assert.Equal(t, c.want, stream.Version(), "%+v", c)
			}, version(c.listener))
			stream, _, err := n.dialer(version(c.dialer)).Dial(t.Context(), listenerAddress, "", nil)
			if c.want == 0 {
				requireRejectedError(t, err, netstream.CodeProtocol, fmt.Sprintf("the rejected side has protocol version %d and the other has %d", c.dialer, c.listener))
				return
			}
			require.NoError(t, err)
			require.Equal(t, c.want, stream.Version(), "%+v", c)
		})
	}
}

func TestHandshake_RejectionReachesBothSides(t *testing.T) {
	// An option is created in the bubble, because certificates depend on its clock.
	type side func(n *testNetwork, id transport.Identity) configOption
	normal := func(*testNetwork, transport.Identity) configOption { return func(*netstream.Config) {} }
	plaintext := func(*testNetwork, transport.Identity) configOption { return usingPlaintext }
	untrusted := func(n *testNetwork, id transport.Identity) configOption {
		return usingCredentials(issueCredentials(n.t, tlstest.NewCA(n.t), certSpecOf(id), n.ca))
	}
	expired := func(n *testNetwork, id transport.Identity) configOption {
		spec := certSpecOf(id)
		spec.NotAfter = time.Now().Add(-time.Second)
		return usingCredentials(issueCredentials(n.t, n.ca, spec))
	}
	onlyFor := func(usage x509.ExtKeyUsage) side {
		return func(n *testNetwork, id transport.Identity) configOption {
			spec := certSpecOf(id)
			spec.Usages = []x509.ExtKeyUsage{usage}
			return usingCredentials(issueCredentials(n.t, n.ca, spec))
		}
	}
	otherCluster := func(n *testNetwork, id transport.Identity) configOption {
		id.Cluster = "search"
		return func(cfg *netstream.Config) {
			cfg.Identity = id
			cfg.TLS = transport.TLS{Source: n.credentials(id)}
		}
	}
	const alert = "local certificate not accepted"
	for _, c := range []struct {
		name               string
		listener, dialer   side
		code               netstream.Code
		byListener         bool
		logged, dialReason string
	}{
		{"untrusted dialer", normal, untrusted, netstream.CodeCertificate, true, "unknown authority", alert},
		{"untrusted listener", untrusted, normal, netstream.CodeCertificate, false, alert, "unknown authority"},
		{"expired dialer", normal, expired, netstream.CodeCertificate, true, "has expired", alert},
		{"expired listener", expired, normal, netstream.CodeCertificate, false, alert, "has expired"},
		{"dialer's key usage", normal, onlyFor(x509.ExtKeyUsageServerAuth), netstream.CodeCertificate, true, "incompatible key usage", alert},
		{"listener's key usage", onlyFor(x509.ExtKeyUsageClientAuth), normal, netstream.CodeCertificate, false, alert, "incompatible key usage"},
		{"other cluster", normal, otherCluster, netstream.CodeCluster, true, "cluster name mismatch", `the rejected side has "search", the other has "billing"`},
		{"plaintext dialer", normal, plaintext, netstream.CodeHandshake, true, "plaintext connection", "plaintext connection to a TLS listener"},
		{"plaintext listener", plaintext, normal, netstream.CodeHandshake, false, "TLS connection to a plaintext listener", "peer is not using TLS"},
	} {
		t.Run(c.name, func(t *testing.T) {
			withMutualTLS(t, func(t *testing.T, n *testNetwork) {
				listener := n.listener(forbiddenHandler(t), c.listener(n, listenerID))
				err := n.dialer(c.dialer(n, dialerID)).dialError(t, listenerAddress)
				rejected := requireRejectedError(t, err, c.code, c.dialReason)
				require.ErrorIs(t, err, netstream.ErrRejected)
				require.NotErrorIs(t, err, netstream.ErrUnreachable)
				require.Equal(t, c.byListener, rejected.ByPeer)
				require.Equal(t, c.byListener, rejected.Err == nil)
				require.Equal(t, listenerAddress, rejected.Address)
				synctest.Wait()
				require.Equal(t, 1, listener.logged("connection rejected"))
				require.Contains(t, listener.log.String(), c.logged)
			})
		})
	}
}

func TestHandshake_ServiceRejects(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		listener := n.listener(func(r *netstream.Request) {
			if len(r.Data) > 0 {
				r.Reject(300, string(r.Data))
			}
		})
		dialer := n.dialer()
		for reason, want := range map[string]string{
			"denied: ü":                     "denied: ü",
			"a\nb\x1b[2J\xff\x00c":          "a b [2J  c",
			strings.Repeat("x", 511) + "üü": strings.Repeat("x", 511),
		} {
			_, _, err := dialer.Dial(t.Context(), listenerAddress, "", []byte(reason))
			require.Equal(t, &netstream.RejectedError{Address: listenerAddress, ByPeer: true, Code: 300, Reason: want}, err)
		}
		require.ErrorIs(t, dialer.dialError(t, listenerAddress), netstream.ErrUnreachable, "no answer")
		require.Zero(t, listener.logged("rejected"))
	})
}

func TestRejectedError(t *testing.T) {
	cause := errors.New("denied")
	local := &netstream.RejectedError{Peer: dialerID, Address: "b:7400", Reason: "denied", Err: cause}
	require.EqualError(t, local, "transport: rejected member at b:7400: denied")
	require.ErrorIs(t, local, cause)
	require.EqualError(t, &netstream.RejectedError{Address: "b:7400", ByPeer: true, Reason: "no"}, "transport: rejected by b:7400: no")
}

// New does not accept a certificate for another identity, so the dialer is a raw connection.
// No process has these identities.
func TestHandshake_RejectsImpossibleIdentity(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		n.listener(forbiddenHandler(t))
		credentials := n.credentials(dialerID)
		for reason, claimed := range map[string]transport.Identity{
			"only a client": {Cluster: "billing", Node: 2, Admin: true},
			"exactly one":   {Cluster: "billing", Node: 2, Client: "worker"},
		} {
			conn := tls.Client(n.rawDial(attackerAddress), rawTLS(credentials.Certificate))
			mustWrite(t, conn, encodedHello(claimed))
			requireRejectionFrame(t, conn, netstream.CodeHandshake, reason)
		}
	})
}

// The listener's certificates allow server authentication, so only their names are wrong.
func TestHandshake_DialerChecksListener(t *testing.T) {
	for _, c := range []struct {
		uri      string
		claimed  transport.Identity
		code     netstream.Code // zero if the dial succeeds
		reason   string
		getsData bool
	}{
		{"palisade://billing/member", listenerID, 0, "", true},
		{"palisade://billing/3", listenerID, netstream.CodeIdentity, "names no role", false},
		{"palisade://search/member", listenerID, netstream.CodeIdentity, "wrong cluster name", false},
		{"palisade://search/member", transport.Identity{Cluster: "search", Node: 1}, netstream.CodeCluster, "search", false},
		{"palisade://billing/client/worker", listenerID, netstream.CodeIdentity, "wrong certificate role", false},
		{"palisade://billing/admin/worker", adminID, netstream.CodeIdentity, "want a member", false},
		{"palisade://billing/member palisade://billing/client/worker", listenerID, netstream.CodeIdentity, "2 member URI SANs", false},
		{"palisade://billing/nonsense", listenerID, netstream.CodeIdentity, "names no role", false},
		{"spiffe://billing/1", listenerID, netstream.CodeIdentity, "no member URI SAN", false},
	} {
		t.Run(c.uri, func(t *testing.T) {
			withMutualTLS(t, func(t *testing.T, n *testNetwork) {
				credentials := issueCredentials(t, n.ca, tlstest.CertSpec{URIs: strings.Fields(c.uri)})
				var received netstream.WireHello
				n.rawListener(listenerAddress, func(raw net.Conn) {
					conn := tls.Server(raw, rawTLS(credentials.Certificate))
					if _, payload, err := netstream.ReadFrame(conn); err == nil {
						assert.NoError(t, cbor.Unmarshal(payload, &received))
						_, _ = conn.Write(encodedHello(c.claimed))
					}
				})
				_, _, err := n.dialer().Dial(t.Context(), listenerAddress, "raft", []byte("secret"))
				if c.code == 0 {
					require.NoError(t, err)
				} else {
					require.False(t, requireRejectedError(t, err, c.code, c.reason).ByPeer)
				}
				synctest.Wait()
				require.Equal(t, c.getsData, received.Data != nil)
			})
		})
	}
}

func TestHandshake_RejectsForeignTLS(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		listener := n.listener(forbiddenHandler(t))
		for i, c := range []struct {
			change func(*tls.Config)
			logged string
			code   netstream.Code // of a dial to such a listener; zero if the case does not apply
		}{
			{func(c *tls.Config) { c.Certificates = nil }, "didn't provide a certificate", 0},
			{func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12 }, "unsupported versions", netstream.CodeHandshake},
			{func(c *tls.Config) { c.NextProtos = []string{"palisade/2"} }, "unsupported application protocols", netstream.CodeProtocol},
			{func(c *tls.Config) { c.NextProtos = nil }, "does not support the protocol palisade/1", netstream.CodeProtocol},
			{func(c *tls.Config) { c.NextProtos = slices.Repeat([]string{"x"}, 2000) }, "ClientHello exceeds", 0},
		} {
			time.Sleep(netstream.LogInterval)
			config := rawTLS(n.credentials(dialerID).Certificate)
			c.change(config)
			_, err := io.ReadAll(tls.Client(n.rawDial(attackerAddress), config))
			synctest.Wait()
			require.Equal(t, 1, listener.logged(c.logged), "%s; the dialer got %v", c.logged, err)
			if c.code != 0 {
				address := fmt.Sprintf("10.0.1.%d:7400", i)
				n.rawListener(address, func(conn net.Conn) { _ = tls.Server(conn, config).Handshake() })
				requireRejectedError(t, listener.dialError(t, address), c.code, "")
			}
		}
	})
}

func TestHandshake_MalformedRequest(t *testing.T) {
	frame := func(kind byte, payload []byte) string {
		return netstream.ProtocolName + string(netstream.AppendFrame(nil, netstream.FrameType(kind), payload))
	}
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		n.listener(forbiddenHandler(t))
		for _, c := range []struct {
			data   string
			code   netstream.Code
			reason string
		}{
			{"GET / HTTP/1.1\r\n\r\n", netstream.CodeHandshake, "invalid preface"},
			{"palisade/2", netstream.CodeProtocol, "does not support the protocol"},
			{netstream.ProtocolName + strings.Repeat("\xff", 9), netstream.CodeHandshake, "size 4294967295 exceeds limit 4096"},
			{netstream.ProtocolName + "\x01\x00\x00\x00\x00\x01\x02\x03\x04", netstream.CodeHandshake, "checksum mismatch"},
			{frame(1, make([]byte, 4097)), netstream.CodeHandshake, "size 4097"},
			{frame(1, nil), netstream.CodeHandshake, "malformed hello"},
			{frame(2, nil), netstream.CodeHandshake, "malformed rejection"},
			{frame(3, []byte("data")), netstream.CodeHandshake, "first frame has type 3"},
		} {
			conn := n.rawDial(attackerAddress)
			mustWrite(t, conn, []byte(c.data))
			requireRejectionFrame(t, conn, c.code, c.reason)
		}
	})
}

func TestHandshake_MalformedReply(t *testing.T) {
	rejection := mustMarshal(netstream.WireRejection{Code: 300, Reason: "a\nb" + strings.Repeat("x", 1000)})
	for _, c := range []struct {
		data []byte
		want error
		text string
	}{
		{nil, netstream.ErrUnreachable, "EOF"},
		{encodedHello(listenerID)[:12], netstream.ErrUnreachable, "unexpected EOF"},
		{[]byte("HTTP/1.1 400 Bad Request\r\n\r\n"), netstream.ErrRejected, "malformed frame"},
		{netstream.AppendFrame(nil, netstream.FrameHello, []byte("hello")), netstream.ErrRejected, "malformed hello"},
		{netstream.AppendFrame(nil, netstream.FrameEmpty, nil), netstream.ErrRejected, "want a hello"},
		{netstream.AppendFrame(nil, netstream.FrameRejection, rejection), netstream.ErrRejected, "a bxxx"},
		{encodedHello(clientID), netstream.ErrRejected, "want a node"},
		{encodedHello(transport.Identity{Cluster: "search", Node: 1}), netstream.ErrRejected, "cluster name mismatch"},
	} {
		withPlaintext(t, func(t *testing.T, n *testNetwork) {
			n.rawListener(listenerAddress, func(conn net.Conn) {
				_, _ = conn.Write(c.data)
				_ = conn.(interface{ CloseWrite() error }).CloseWrite()
			})
			err := n.dialer().dialError(t, listenerAddress)
			require.ErrorIs(t, err, c.want)
			require.ErrorContains(t, err, c.text)
			require.Less(t, len(err.Error()), 600)
		})
	}
}

// A peer chooses the code and the text of its rejection, but not how much is logged.
func TestListener_RateLimitsWarnings(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		listener := n.listener(forbiddenHandler(t))
		reject := func(code netstream.Code) {
			payload := mustMarshal(netstream.WireRejection{Code: code, Reason: strings.Repeat("x", 4000)})
			mustWrite(t, n.rawDial(attackerAddress), netstream.AppendFrame([]byte(netstream.ProtocolName), netstream.FrameRejection, payload))
			synctest.Wait()
		}
		for code := range netstream.Code(100) {
			reject(256 + code)
		}
		require.Equal(t, 1, listener.logged("connection rejected"))
		require.Less(t, len(listener.log.String()), 1000)
		time.Sleep(netstream.LogInterval)
		reject(256)
		require.Equal(t, 1, listener.logged("skipped=99"))
	})
}

// FuzzListener sends arbitrary bytes to a listener, which must close the connection and stay
// usable.
func FuzzListener(f *testing.F) {
	plain := slices.Concat([]byte(netstream.ProtocolName), encodedHello(dialerID))
	rejection := mustMarshal(netstream.WireRejection{Code: 300, Reason: "no"})
	for _, secure := range []bool{false, true} {
		f.Add(secure, netstream.AppendFrame(slices.Clone(plain), netstream.FrameData, []byte("ping")))
		f.Add(secure, netstream.AppendFrame([]byte(netstream.ProtocolName), netstream.FrameRejection, rejection))
		f.Add(secure, tlstest.ClientHello(f, rawTLS(tls.Certificate{})))
	}
	f.Fuzz(func(t *testing.T, secure bool, data []byte) {
		run := withPlaintext
		if secure {
			run = withMutualTLS
		}
		run(t, func(t *testing.T, n *testNetwork) {
			listener := n.listener(func(r *netstream.Request) {
				assert.Equal(t, "billing", r.Peer.Cluster)
				assert.False(t, secure && r.Service != "echo", "accepted without a certificate")
				echoHandler(r)
			})
			conn := n.rawDial(attackerAddress)
			mustWrite(t, conn, data)
			require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
			_, err := io.Copy(io.Discard, conn)
			require.NoError(t, err)
			require.True(t, utf8.ValidString(listener.log.String()))
			requireEchoes(t, n.dialer().mustDial(t, listenerAddress))
		})
	})
}
