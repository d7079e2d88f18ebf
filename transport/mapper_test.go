package transport_test

import (
	"context"
	"crypto/x509"
	"errors"
	"net/url"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

var (
	dnsMapper = transport.DNSMapper(transport.NameRules{
		Members: []string{"node-{name}.Billing.test.", "locks-{name}.locks.svc", "db-a.test", "members.test", "*.members.svc"},
		Clients: []string{"{name}.apps.test"},
		Admins:  []string{"{name}.ops.test", "root=root.apps.test"},
	})
	spiffeMapper = transport.SPIFFEMapper(transport.NameRules{
		Members: []string{"spiffe://example.org/billing/node/{name}", "spiffe://example.org/ns/prod/sa/billing"},
		Clients: []string{"spiffe://example.org/ns/prod/sa/{name}"},
		Admins:  []string{"spiffe://example.org/ns/ops/sa/{name}"},
	})
)

// identify returns the identity or the error as text.
func identify(m transport.Mapper, leaf *x509.Certificate) string {
	id, err := m.Identify([][]*x509.Certificate{{leaf}})
	if err != nil {
		return err.Error()
	}
	return id.String()
}

func TestDNSMapper(t *testing.T) {
	for want, certificates := range map[string][][]string{
		`^member$`: {
			{"node-1.billing.test"}, {"NODE-1.Billing.TEST"}, {"locks-0.locks.svc"},
			{"locks.svc", "*.locks.svc", "locks-0.locks.svc", "node-1.billing.test"},
			{"db-a.test"}, {"node-a.billing.test", "node-b.billing.test"}, {"members.test", "node-1.billing.test"},
			{"members.test"}, {"*.Members.svc"}, {"members.svc", "*.members.svc", "members.test"},
		},
		`^client "worker"$`: {{"Worker.apps.test"}},
		`^admin "alice"$`:   {{"alice.ops.test"}},
		`^admin "root"$`:    {{"root.apps.test"}},
		`^no rule matches`: {
			nil, {"*.apps.test"}, {"*.billing.test"}, {"a.b.apps.test"}, {"node-1.search.test"}, {"node-1.billing.test.evil"},
			{"xnode-1.billing.test"}, {"node-1xbilling.test"}, {"node-.billing.test"}, {"xdb-a.test"},
			{"a.members.svc"}, {"members.svc"}, {"*.test"}, {"*.members.test"},
		},
		`matches both`: {
			{"cron.apps.test", "worker.apps.test"}, {"db-a.test", "worker.apps.test"}, {"alice.apps.test", "alice.ops.test"},
			{"members.test", "worker.apps.test"},
		},
	} {
		for _, names := range certificates {
			require.Regexp(t, want, identify(dnsMapper, &x509.Certificate{DNSNames: names}), "%q", names)
		}
	}
}

func TestSPIFFEMapper(t *testing.T) {
	const node1 = "spiffe://example.org/billing/node/1"
	svid := func(ids ...string) *x509.Certificate {
		leaf := &x509.Certificate{}
		for _, id := range ids {
			uri, err := url.Parse(id)
			require.NoError(t, err)
			leaf.URIs = append(leaf.URIs, uri)
		}
		return leaf
	}
	ca := svid(node1)
	ca.IsCA = true
	for want, certificates := range map[string][]*x509.Certificate{
		`^member$`:          {svid(node1), svid("spiffe://example.org/ns/prod/sa/billing")},
		`^client "Job.v2"$`: {svid("spiffe://example.org/ns/prod/sa/Job.v2")},
		`not a leaf`:        {svid(), svid(node1, "https://example.org"), ca},
		`^no rule matches`: {
			svid("spiffe://other.org/billing/node/1"), svid("spiffe://example.org/Billing/node/1"), svid(node1 + "?x"),
			svid(node1 + "/"), svid("spiffe://example.org/ns/prod/sa/a/b"),
		},
	} {
		for _, leaf := range certificates {
			require.Regexp(t, want, identify(spiffeMapper, leaf), "%v", leaf.URIs)
		}
	}
}

func TestNameRules_Invalid(t *testing.T) {
	members := func(rules ...string) transport.NameRules { return transport.NameRules{Members: rules} }
	for want, mappers := range map[string][]transport.Mapper{
		"no rule for members": {transport.DNSMapper(members())},
		"want a DNS name": {
			transport.DNSMapper(members("*.{name}.test")), transport.DNSMapper(members("a.*.test")),
			transport.DNSMapper(transport.NameRules{Clients: []string{"a=*.test"}}),
		},
		"want a SPIFFE ID":   {transport.SPIFFEMapper(members("node-{name}.test"))},
		"remove the prefix":  {transport.DNSMapper(members("7=a.test")), transport.DNSMapper(members("all=*.test"))},
		"want a client name": {transport.DNSMapper(transport.NameRules{Clients: []string{"=a.test"}})},
		"either one {name}": {
			transport.DNSMapper(transport.NameRules{Admins: []string{"a.test"}}),
			transport.DNSMapper(transport.NameRules{Admins: []string{"a={name}.test"}}),
		},
		"must be {name}": {
			transport.DNSMapper(members("{id}.test")), transport.DNSMapper(members("a-{ordinal}.test")),
			transport.DNSMapper(members("{name}.{name}.test")),
		},
		"one trust domain": {
			transport.SPIFFEMapper(members("spiffe://a/{name}", "spiffe://b/{name}")), transport.SPIFFEMapper(members("spiffe://{name}/a")),
		},
	} {
		for _, mapper := range mappers {
			require.ErrorContains(t, transport.TLS{Source: transport.Credentials{}, Mapper: mapper}.Validate(), want)
		}
	}
}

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
	return func(cfg *transport.Config) { cfg.TLS = config }
}

// dialAs dials address from a new endpoint. It returns the error of New or of Dial.
func (n *testNetwork) dialAs(self transport.Identity, config transport.TLS, address string) error {
	e, err := transport.New(n.t.Context(), transport.Config{Identity: self, TLS: config, Network: n.Host(dialerAddress)})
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
				requireRejectedError(t, err, transport.CodeIdentity, "certificate is for "+owner.String()+", want "+needed.String())
			}
		}

		n.listenerAt(attackerAddress, listenerID, echoHandler, usingTLS(issueSVID(t, n.ca, "ns/prod/sa/worker", transport.SPIFFEMapper(transport.NameRules{
			Members: []string{"spiffe://example.org/ns/prod/sa/worker", "spiffe://example.org/billing/node/{name}"},
		}))))
		err := n.dialAs(dialerID, issueSVID(t, n.ca, "billing/node/2", spiffeMapper), attackerAddress)
		requireRejectedError(t, err, transport.CodeIdentity, `certificate is for client "worker", want member`)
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
		requireRejectedError(t, err, transport.CodeCertificate, "")
		n.listenerAt(attackerAddress, listenerID, echoHandler, usingTLS(issueSVID(t, other, "forged", mapTo(memberID), n.ca, other)))
		requireRejectedError(t, n.dialAs(clientID, client, attackerAddress), transport.CodeCertificate, "")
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
			requireRejectedError(t, dial(n), transport.CodeIdentity, want)
		})
	}

	// A timeout says nothing about the certificate, and a rejection would fail the client's requests.
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		listen(n, func() (transport.Identity, error) { return clientID, context.DeadlineExceeded })
		require.ErrorIs(t, dial(n), transport.ErrUnreachable)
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
		require.ErrorIs(t, <-dialed, transport.ErrUnreachable)
	})
}
