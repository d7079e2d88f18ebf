package transport_test

import (
	"crypto/x509"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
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

func TestNameRules_AreCopied(t *testing.T) {
	var reused testutil.ReusedStrings
	m := transport.DNSMapper(transport.NameRules{
		Members: []string{reused.New("members.test")},
		Admins:  []string{reused.New("root=root.test")},
	})
	reused.Overwrite()
	require.Equal(t, `admin "root"`, identify(m, &x509.Certificate{DNSNames: []string{"root.test"}}))
}
