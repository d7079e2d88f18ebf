package netstream_test

import (
	"context"
	"crypto/x509"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

var spiffeMapper = transport.SPIFFEMapper(transport.NameRules{
	Members: []string{"spiffe://example.org/billing/node/{name}", "spiffe://example.org/ns/prod/sa/billing"},
	Clients: []string{"spiffe://example.org/ns/prod/sa/{name}"},
	Admins:  []string{"spiffe://example.org/ns/ops/sa/{name}"},
})

// issueSVID returns in-memory credentials for a SPIFFE ID in example.org.
func issueSVID(t *testing.T, ca *tlstest.CA, path string, mapper transport.Mapper, trusted ...*tlstest.CA) transport.TLS {
	spec := tlstest.CertSpec{URIs: []string{"spiffe://example.org/" + path}}
	return transport.TLS{Source: issueCredentials(t, ca, spec, trusted...), Mapper: mapper}
}

// mapTo returns a Mapper that maps every certificate to id.
func mapTo(id transport.Identity) transport.Mapper {
	return transport.MapperFunc(func([][]*x509.Certificate) (transport.Identity, error) { return id, nil })
}

func usingTLS(config transport.TLS) configOption {
	return func(cfg *netstream.Config) { cfg.TLS = config }
}

// dialAs dials address from a new endpoint. It returns the error of New or of Dial.
func (n *testNetwork) dialAs(self transport.Identity, config transport.TLS, address string) error {
	e, err := netstream.New(n.t.Context(), netstream.Config{Identity: self, TLS: config, Network: n.Host(dialerAddress)})
	if err != nil {
		return err
	}
	defer e.Close()
	_, _, err = e.Dial(n.t.Context(), address, "echo", nil)
	return err
}

func TestTLS_SPIFFE(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		n.listener(echoHandler, usingTLS(issueSVID(t, n.ca, "billing/node/1", spiffeMapper)))
		paths := map[transport.Identity]string{
			memberID: "ns/prod/sa/billing",
			clientID: "ns/prod/sa/worker",
			adminID:  "ns/ops/sa/worker",
		}
		for claimed, needed := range map[transport.Identity]transport.Identity{dialerID: memberID, clientID: clientID, adminID: adminID} {
			for owner, path := range paths {
				err := n.dialAs(claimed, issueSVID(t, n.ca, path, spiffeMapper), listenerAddress)
				if owner == needed {
					require.NoError(t, err)
					continue
				}
				require.ErrorIs(t, err, transport.ErrInvalid, "the local certificate must be checked")

				// The dialer's own Mapper lies, so that only the listener's check remains.
				lying := transport.MapperFunc(func(chains [][]*x509.Certificate) (transport.Identity, error) {
					if chains[0][0].URIs[0].Path == "/billing/node/1" {
						return memberID, nil
					}
					return needed, nil
				})
				err = n.dialAs(claimed, issueSVID(t, n.ca, path, lying), listenerAddress)
				requireRejectedError(t, err, netstream.CodeIdentity, "certificate is for "+owner.String()+", want "+needed.String())
			}
		}

		n.listenerAt(attackerAddress, listenerID, echoHandler, usingTLS(issueSVID(t, n.ca, "ns/prod/sa/worker", transport.SPIFFEMapper(transport.NameRules{
			Members: []string{"spiffe://example.org/ns/prod/sa/worker", "spiffe://example.org/billing/node/{name}"},
		}))))
		err := n.dialAs(dialerID, issueSVID(t, n.ca, "billing/node/2", spiffeMapper), attackerAddress)
		requireRejectedError(t, err, netstream.CodeIdentity, `certificate is for client "worker", want member`)
	})
}

func TestMapperFunc_SharedCertificate(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		shared := issueSVID(t, n.ca, "any", mapTo(transport.Identity{Member: true}))
		n.listener(echoHandler, usingTLS(shared))
		require.Equal(t, listenerID, n.dialer(usingTLS(shared)).mustDial(t, listenerAddress).Peer())
		err := n.dialAs(adminID, shared, listenerAddress)
		require.ErrorContains(t, err, `certificate is for member, want admin "worker"`)
	})
}

func TestMapper_SeesOnlyVerifiedChains(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		other := tlstest.NewCA(t)
		mapper := transport.MapperFunc(func(chains [][]*x509.Certificate) (transport.Identity, error) {
			if len(chains[0]) != 2 || chains[0][0].URIs[0].Path == "/forged" {
				t.Error("Mapper received an unverified chain")
			}
			return spiffeMapper.Identify(chains)
		})
		n.listener(echoHandler, usingTLS(issueSVID(t, n.ca, "billing/node/1", mapper)))
		client := issueSVID(t, n.ca, "ns/prod/sa/worker", mapper)
		require.NoError(t, n.dialAs(clientID, client, listenerAddress))

		err := n.dialAs(clientID, issueSVID(t, other, "forged", mapper, n.ca), listenerAddress)
		require.ErrorIs(t, err, transport.ErrInvalid)
		err = n.dialAs(clientID, issueSVID(t, other, "forged", mapTo(clientID), n.ca, other), listenerAddress)
		requireRejectedError(t, err, netstream.CodeCertificate, "")
		n.listenerAt(attackerAddress, listenerID, echoHandler, usingTLS(issueSVID(t, other, "forged", mapTo(memberID), n.ca, other)))
		requireRejectedError(t, n.dialAs(clientID, client, attackerAddress), netstream.CodeCertificate, "")
	})
}

func TestMapper_Failures(t *testing.T) {
	type mapPeer = func() (transport.Identity, error)
	listen := func(n *testNetwork, f mapPeer) testEndpoint {
		mapper := transport.MapperFunc(func(chains [][]*x509.Certificate) (transport.Identity, error) {
			if id, _ := spiffeMapper.Identify(chains); id.Member {
				return id, nil
			}
			return f()
		})
		return n.listener(echoHandler, usingTLS(issueSVID(n.t, n.ca, "billing/node/1", mapper)))
	}
	dial := func(n *testNetwork) error {
		return n.dialAs(clientID, issueSVID(n.t, n.ca, "ns/prod/sa/worker", spiffeMapper), listenerAddress)
	}
	for want, f := range map[string]mapPeer{
		"set Member instead": func() (transport.Identity, error) { return dialerID, nil },
		"exactly one of":     func() (transport.Identity, error) { return transport.Identity{}, nil },
		"wrong cluster name": func() (transport.Identity, error) {
			return transport.Identity{Cluster: "search", Client: "worker"}, nil
		},
		"revoked":     func() (transport.Identity, error) { return clientID, errors.New("revoked") },
		"panic: bug":  func() (transport.Identity, error) { panic("bug") },
		"nil pointer": func() (transport.Identity, error) { return clientID, (*os.PathError)(nil) },
	} {
		withMutualTLS(t, func(t *testing.T, n *testNetwork) {
			listen(n, f)
			requireRejectedError(t, dial(n), netstream.CodeIdentity, want)
		})
	}

	// A timeout says nothing about the certificate, and a rejection would fail the client's
	// requests.
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		listen(n, func() (transport.Identity, error) { return clientID, context.DeadlineExceeded })
		require.ErrorIs(t, dial(n), netstream.ErrUnreachable)
	})

	// Close does not wait for the Mapper.
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		entered := make(chan struct{})
		listener := listen(n, func() (transport.Identity, error) {
			close(entered)
			<-t.Context().Done()
			return clientID, nil
		})
		dialed := goError(func() error { return dial(n) })
		<-entered
		start := time.Now()
		listener.Close()
		require.Zero(t, time.Since(start))
		require.ErrorIs(t, <-dialed, netstream.ErrUnreachable)
	})
}
