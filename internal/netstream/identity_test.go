package netstream_test

import (
	"crypto/tls"
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

// memberID is the identity in a member certificate.
var memberID = transport.Identity{Cluster: "billing", Member: true}

func TestIdentity_LocalCertificateIsChecked(t *testing.T) {
	ca := tlstest.NewCA(t)
	for _, c := range []struct {
		certificate, self transport.Identity
		want              string
	}{
		{clientID, transport.Identity{Cluster: "search", Client: "worker"}, "wrong cluster name"},
		{clientID, listenerID, "wrong certificate role"},
		{clientID, transport.Identity{Cluster: "billing", Client: "cron"}, "want palisade://billing/client/cron"},
		{clientID, transport.Identity{Cluster: "billing", Client: "a/b"}, `client name "a/b" is not valid`},
		{clientID, transport.Identity{Cluster: "billing", Client: "a\n"}, "printable"},
		{clientID, transport.Identity{Cluster: "billing"}, "exactly one"},
		{memberID, memberID, "Node instead of Member"},
		{memberID, adminID, "wrong certificate role"},
		{memberID, transport.Identity{Cluster: "search", Node: 1}, "wrong cluster name"},
	} {
		files := ca.Issue(t, t.TempDir(), certSpecOf(c.certificate))
		_, err := netstream.New(t.Context(), netstream.Config{Identity: c.self, TLS: files})
		require.ErrorIs(t, err, transport.ErrInvalid)
		require.ErrorContains(t, err, c.want)
	}
}

// New does not accept a certificate for another process, so the impostors are raw TLS connections.
func TestIdentity_Forged(t *testing.T) {
	const worker = "palisade://billing/client/worker"
	for _, c := range []struct {
		name    string
		uris    []string
		claimed transport.Identity
		reason  string
	}{
		{"client as node", []string{worker}, dialerID, "wrong certificate role"},
		{"client as admin", []string{worker}, adminID, "want admin certificate palisade://billing/admin/worker"},
		{"member as client", []string{"palisade://billing/member"}, clientID, "wrong certificate role"},
		{"other client", []string{"palisade://billing/client/cron"}, clientID, "client/cron"},
		{"client of other cluster", []string{"palisade://search/client/worker"}, clientID, "wrong cluster name"},
		{"node ID", []string{"palisade://billing/2"}, dialerID, "names no role: issue one for palisade://billing/member"},
		{"two roles", []string{"palisade://billing/member", worker}, dialerID, "certificate has 2 member URI SANs"},
		{"no role", []string{"spiffe://billing/member"}, dialerID, "certificate has no member URI SAN"},
		{"query string", []string{"palisade://billing/member?x"}, dialerID, "certificate is for palisade://billing/member?x"},
		{"uppercase scheme", []string{"Palisade://billing/member", worker}, dialerID, "2 member URI SANs"},
		{"member as admin", []string{"palisade://billing/member"}, adminID, "wrong certificate role"},
		{"member of other cluster", []string{"palisade://search/member"}, dialerID, "wrong cluster name"},
		{"client named member", []string{"palisade://billing/client/member"}, dialerID, "wrong certificate role"},
	} {
		t.Run(c.name, func(t *testing.T) {
			withMutualTLS(t, func(t *testing.T, n *testNetwork) {
				config := rawTLS(issueCredentials(t, n.ca, tlstest.CertSpec{URIs: c.uris}).Certificate)
				member := n.listener(forbiddenHandler(t))
				conn := tls.Client(n.rawDial(attackerAddress), config)
				mustWrite(t, conn, encodedHello(c.claimed))
				requireRejectionFrame(t, conn, netstream.CodeIdentity, c.reason)

				if c.claimed.Node == 0 {
					return
				}
				n.rawListener(attackerAddress, func(conn net.Conn) {
					_, _ = tls.Server(conn, config).Write(encodedHello(c.claimed)) // the TLS handshake may fail
				})
				rejected := requireRejectedError(t, member.dialError(t, attackerAddress), netstream.CodeIdentity, c.reason)
				require.False(t, rejected.ByPeer)
			})
		})
	}
}

func TestIdentity_SharedCertificate(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		shared := usingCredentials(n.credentials(memberID))
		n.listener(func(r *netstream.Request) {
			_, _ = r.Accept(fmt.Appendf(nil, "node %d %s", r.Peer.Node, r.Data))
		}, shared)
		dialer := n.dialer(shared)
		stream, reply, err := dialer.Dial(t.Context(), listenerAddress, "echo", []byte("secret"))
		require.NoError(t, err)
		require.Equal(t, listenerID, stream.Peer())
		require.Equal(t, "node 2 secret", string(reply))
	})
}
