package transport_test

import (
	"context"
	"crypto/x509"
	"errors"
	"net/url"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

var (
	dnsMapper = transport.DNSMapper(transport.NameRules{
		Members: []string{"node-{id}.Billing.test.", "locks-{ordinal}.locks.svc", "7=db-a.test"},
		Clients: []string{"{name}.apps.test"},
		Admins:  []string{"{name}.ops.test", "root=root.apps.test"},
	})
	spiffeMapper = transport.SPIFFEMapper(transport.NameRules{
		Members: []string{"spiffe://example.org/billing/node/{id}"},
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
		`^node 1$`: {
			{"node-1.billing.test"}, {"NODE-1.Billing.TEST"}, {"locks-0.locks.svc"},
			{"locks.svc", "*.locks.svc", "locks-0.locks.svc", "node-1.billing.test"},
		},
		`^node 7$`:          {{"db-a.test"}},
		`^node 40$`:         {{"node-40.billing.test"}},
		`^client "worker"$`: {{"Worker.apps.test"}},
		`^admin "alice"$`:   {{"alice.ops.test"}},
		`^admin "root"$`:    {{"root.apps.test"}},
		`^no rule matches`: {
			nil, {"*.apps.test"}, {"*.billing.test"}, {"a.b.apps.test"}, {"node-1.search.test"}, {"node-1.billing.test.evil"},
			{"xnode-1.billing.test"}, {"node-1xbilling.test"}, {"node-01.billing.test"}, {"node-0.billing.test"}, {"xdb-a.test"},
			{"node-18446744073709551617.billing.test"}, {"locks-18446744073709551615.locks.svc"},
		},
		`matches both`: {
			{"node-1.billing.test", "node-2.billing.test"}, {"db-a.test", "worker.apps.test"}, {"alice.apps.test", "alice.ops.test"},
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
		`^node 1$`:          {svid(node1)},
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
		"want a DNS name":     {transport.DNSMapper(members("*.{id}.test")), transport.DNSMapper(members("{node}.test"))},
		"want a SPIFFE ID":    {transport.SPIFFEMapper(members("node-{id}.test"))},
		"positive node ID":    {transport.DNSMapper(members("0=a.test")), transport.DNSMapper(members("a=a.test"))},
		"one {name}":          {transport.DNSMapper(transport.NameRules{Admins: []string{"{id}.test"}})},
		"one {id}": {
			transport.DNSMapper(members("a.test")), transport.DNSMapper(members("{name}.test")),
			transport.DNSMapper(members("{id}.{id}.test")), transport.DNSMapper(members("1={id}.test")),
		},
		"one trust domain": {
			transport.SPIFFEMapper(members("spiffe://a/{id}", "spiffe://b/{id}")), transport.SPIFFEMapper(members("spiffe://{id}/a")),
		},
	} {
		for _, mapper := range mappers {
			require.ErrorContains(t, transport.TLS{Source: transport.Credentials{}, Mapper: mapper}.Validate(), want)
		}
	}
}

// issueSVID returns in-memory credentials for a SPIFFE ID in example.org.
func issueSVID(t *testing.T, ca *transporttest.CA, path string, mapper transport.Mapper, trusted ...*transporttest.CA) transport.TLS {
	spec := transporttest.CertSpec{URIs: []string{"spiffe://example.org/" + path}}
	return transport.TLS{Source: readCredentials(t, ca.Issue(t, t.TempDir(), spec, trusted...)), Mapper: mapper}
}

// mapTo returns a Mapper that maps every certificate to id.
func mapTo(id transport.Identity) transport.Mapper {
	return transport.MapperFunc(func([][]*x509.Certificate) (transport.Identity, error) { return id, nil })
}

func listenWith(t *testing.T, config transport.TLS, in inbox) (*transport.TCP, string) {
	cfg := plain(1)
	cfg.Cluster, cfg.TLS, cfg.Serve = "billing", config, echo
	network := newTCP(t, cfg)
	return network, serve(t, network, "127.0.0.1", in)
}

func dialAs(t *testing.T, self transport.Identity, config transport.TLS, addr string) error {
	dialer, err := transport.NewDialer(self, config, nil)
	if err != nil {
		return err
	}
	stream, err := dialer.DialStream(t.Context(), addr)
	if err != nil {
		return err
	}
	return stream.Close()
}

func TestTLS_SPIFFE(t *testing.T) {
	ca, in := transporttest.NewCA(t), make(inbox, 1)
	_, addr := listenWith(t, issueSVID(t, ca, "billing/node/1", spiffeMapper), in)
	cfg := plain(2)
	cfg.Cluster, cfg.TLS = "billing", issueSVID(t, ca, "billing/node/2", spiffeMapper)
	requireConn(t, newTCP(t, cfg), addr, in, "raft")

	paths := map[transport.Identity]string{member2: "billing/node/2", worker: "ns/prod/sa/worker", admin: "ns/ops/sa/worker"}
	for claimed := range paths {
		for owner, path := range paths {
			err := dialAs(t, claimed, issueSVID(t, ca, path, spiffeMapper), addr)
			if owner == claimed {
				require.NoError(t, err)
				continue
			}
			require.ErrorIs(t, err, transport.ErrInvalid, "the local certificate must be checked")
			err = dialAs(t, claimed, issueSVID(t, ca, path, mapTo(claimed)), addr)
			requireRejected(t, err, transport.CodeIdentity, "certificate is for "+owner.String()+", want "+claimed.String())
		}
	}

	_, impostor := listenWith(t, issueSVID(t, ca, "ns/prod/sa/worker", transport.SPIFFEMapper(transport.NameRules{
		Members: []string{"1=spiffe://example.org/ns/prod/sa/worker", "spiffe://example.org/billing/node/{id}"},
	})), in)
	requireRejected(t, dialAs(t, member2, cfg.TLS, impostor), transport.CodeIdentity, `certificate is for client "worker", want node 1`)
}

func TestMapper_SeesOnlyVerifiedChains(t *testing.T) {
	ca, other := transporttest.NewCA(t), transporttest.NewCA(t)
	mapper := transport.MapperFunc(func(chains [][]*x509.Certificate) (transport.Identity, error) {
		if len(chains[0]) != 2 || chains[0][0].URIs[0].Path == "/forged" {
			t.Error("Mapper received an unverified chain")
		}
		return spiffeMapper.Identify(chains)
	})
	_, addr := listenWith(t, issueSVID(t, ca, "billing/node/1", mapper), nil)
	client := issueSVID(t, ca, "ns/prod/sa/worker", mapper)
	require.NoError(t, dialAs(t, worker, client, addr))

	require.ErrorContains(t, dialAs(t, worker, issueSVID(t, other, "forged", mapper, ca), addr), "unknown authority")
	requireRejected(t, dialAs(t, worker, issueSVID(t, other, "forged", mapTo(worker), ca, other), addr), transport.CodeCertificate, "")
	_, forged := listenWith(t, issueSVID(t, other, "forged", mapTo(member1), ca, other), nil)
	requireRejected(t, dialAs(t, worker, client, forged), transport.CodeCertificate, "unknown authority")
}

func TestMapper_Failures(t *testing.T) {
	ca := transporttest.NewCA(t)
	client := issueSVID(t, ca, "ns/prod/sa/worker", spiffeMapper)
	listen := func(mapPeer func() (transport.Identity, error)) (*transport.TCP, string) {
		return listenWith(t, issueSVID(t, ca, "billing/node/1", transport.MapperFunc(func(chains [][]*x509.Certificate) (transport.Identity, error) {
			if id, _ := spiffeMapper.Identify(chains); id.Node == 1 {
				return id, nil
			}
			return mapPeer()
		})), nil)
	}
	for want, mapPeer := range map[string]func() (transport.Identity, error){
		"exactly one of": func() (transport.Identity, error) { return transport.Identity{}, nil },
		"wrong cluster name": func() (transport.Identity, error) {
			return transport.Identity{Cluster: "search", Client: "worker"}, nil
		},
		"revoked":     func() (transport.Identity, error) { return worker, errors.New("revoked") },
		"panic: bug":  func() (transport.Identity, error) { panic("bug") },
		"nil pointer": func() (transport.Identity, error) { return worker, (*os.PathError)(nil) },
	} {
		_, addr := listen(mapPeer)
		requireRejected(t, dialAs(t, worker, client, addr), transport.CodeIdentity, want)
	}

	// A timeout says nothing about the certificate, and a rejection would fail the client's requests.
	_, addr := listen(func() (transport.Identity, error) { return worker, context.DeadlineExceeded })
	require.ErrorIs(t, dialAs(t, worker, client, addr), transport.ErrUnreachable)

	entered := make(chan struct{})
	network, addr := listen(func() (transport.Identity, error) {
		close(entered)
		<-t.Context().Done()
		return worker, nil
	})
	dialed := async(func() error { return dialAs(t, worker, client, addr) })
	<-entered
	require.NoError(t, network.Close())
	require.ErrorIs(t, <-dialed, transport.ErrUnreachable)
}
