package transport_test

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

// sharedID is the identity in a certificate that all members may use.
var sharedID = transport.Identity{Cluster: "billing", Node: transport.AnyNode}

func TestIdentity_URI(t *testing.T) {
	for want, id := range map[string]transport.Identity{
		"palisade://billing/1":             listenerID,
		"palisade://billing/member":        sharedID,
		"palisade://billing/client/worker": clientID,
		"palisade://billing/admin/worker":  adminID,
		"palisade://Billing-2_eu/3":        {Cluster: "Billing-2_eu", Node: 3},
		"palisade://a.b/3":                 {Cluster: "a.b", Node: 3},
		"palisade://7/3":                   {Cluster: "7", Node: 3},
	} {
		uri, err := id.URI()
		require.NoError(t, err)
		require.Equal(t, want, uri)
	}

	invalid := []transport.Identity{{Cluster: "billing"}, {Cluster: "billing", Node: 1, Admin: true}}
	for _, name := range []string{"", ".", "a..b", "a.", "two words", "a/b", "a@b", "a:1", "ü", "a%20", strings.Repeat("x", 65)} {
		invalid = append(invalid, transport.Identity{Cluster: name, Node: 3}, transport.Identity{Cluster: "billing", Client: name})
	}
	for _, id := range invalid {
		_, err := id.URI()
		require.ErrorIs(t, err, transport.ErrInvalid, "%#v", id)
	}
}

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
		{sharedID, sharedID, "not the ID of a process"},
		{sharedID, adminID, "wrong certificate role"},
		{sharedID, transport.Identity{Cluster: "search", Node: 1}, "wrong cluster name"},
	} {
		files := ca.Issue(t, t.TempDir(), certSpecOf(c.certificate))
		_, err := transport.New(t.Context(), transport.Config{Identity: c.self, TLS: files})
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
		{"node as client", []string{"palisade://billing/2"}, clientID, "wrong certificate role"},
		{"other client", []string{"palisade://billing/client/cron"}, clientID, "client/cron"},
		{"client of other cluster", []string{"palisade://search/client/worker"}, clientID, "wrong cluster name"},
		{"other node", []string{"palisade://billing/3"}, dialerID, "certificate is for palisade://billing/3, want palisade://billing/2"},
		{"two nodes", []string{"palisade://billing/2", "palisade://billing/3"}, dialerID, "certificate has 2 node URI SANs"},
		{"no node", []string{"spiffe://billing/2"}, dialerID, "certificate has no node URI SAN"},
		{"leading zero", []string{"palisade://billing/02"}, dialerID, "certificate is for palisade://billing/02"},
		{"query string", []string{"palisade://billing/2?x"}, dialerID, "certificate is for palisade://billing/2?x"},
		{"uppercase scheme", []string{"Palisade://billing/2", "palisade://billing/3"}, dialerID, "2 node URI SANs"},
		{"shared as admin", []string{"palisade://billing/member"}, adminID, "wrong certificate role"},
		{"shared of other cluster", []string{"palisade://search/member"}, dialerID, "wrong cluster name"},
		{"number of AnyNode", []string{"palisade://billing/18446744073709551615"}, dialerID, "want palisade://billing/2"},
		{"client named member", []string{"palisade://billing/client/member"}, dialerID, "wrong certificate role"},
	} {
		t.Run(c.name, func(t *testing.T) {
			withMutualTLS(t, func(t *testing.T, n *testNetwork) {
				config := rawTLS(issueCredentials(t, n.ca, tlstest.CertSpec{URIs: c.uris}).Certificate)
				member := n.listener(forbiddenHandler(t))
				conn := tls.Client(n.rawDial(attackerAddress), config)
				mustWrite(t, conn, encodedHello(c.claimed))
				requireRejectionFrame(t, conn, transport.CodeIdentity, c.reason)

				if c.claimed.Node == 0 {
					return
				}
				n.rawListener(attackerAddress, func(conn net.Conn) {
					_, _ = tls.Server(conn, config).Write(encodedHello(c.claimed)) // the TLS handshake may fail
				})
				rejected := requireRejectedError(t, member.dialError(t, attackerAddress), transport.CodeIdentity, c.reason)
				require.False(t, rejected.ByPeer)
			})
		})
	}
}

func TestIdentity_SharedCertificate(t *testing.T) {
	for _, ids := range [][2]transport.Identity{{sharedID, sharedID}, {sharedID, dialerID}, {listenerID, sharedID}} {
		withMutualTLS(t, func(t *testing.T, n *testNetwork) {
			n.listener(func(r *transport.Request) {
				_, _ = r.Accept([]byte(r.Peer.String() + " " + string(r.Data)))
			}, usingCredentials(n.credentials(ids[0])))
			dialer := n.dialer(usingCredentials(n.credentials(ids[1])))
			stream, reply, err := dialer.Dial(t.Context(), listenerAddress, "echo", []byte("secret"))
			require.NoError(t, err)
			require.Equal(t, listenerID, stream.Peer())
			require.Equal(t, "node 2 secret", string(reply))
		})
	}
}
