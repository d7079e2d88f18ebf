package transport

import (
	"crypto/x509"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A Mapper maps a verified certificate to a member, client or administrator. Use
// [DNSMapper], [SPIFFEMapper] or [MapperFunc].
type Mapper interface {
	// Identify returns the identity of a certificate, or an error to reject it. The
	// error's text is sent to the peer. chains is as in tls.ConnectionState.VerifiedChains:
	// it is never empty, and chains[0][0] is the certificate. It must not be modified.
	//
	// The identity must have either Member or Client, and no Node. An empty Cluster means the
	// local cluster, so if the CA also serves other clusters, Identify must reject their
	// certificates or set Cluster.
	//
	// Identify is called concurrently: in each handshake, and then every 30 seconds for each open
	// stream. The stream closes if Identify rejects the certificate or returns another identity,
	// so a Mapper can implement a deny list. Identify is also called for the local certificate,
	// which must therefore chain to the local roots.
	//
	// A panic rejects the certificate. A call that takes more than 2 seconds, or whose error wraps
	// context.DeadlineExceeded, does not: a handshake then fails as if the peer were unreachable,
	// and an open stream stays open. Return that error if a deny list is unavailable.
	Identify(chains [][]*x509.Certificate) (Identity, error)
}

// MapperFunc adapts a function to [Mapper].
type MapperFunc func(chains [][]*x509.Certificate) (Identity, error)

// Identify calls f.
func (f MapperFunc) Identify(chains [][]*x509.Certificate) (Identity, error) { return f(chains) }

// NameRules lists the certificate names of each role, for [DNSMapper] and [SPIFFEMapper].
// A rule is an exact name, or a pattern with one {name}, which matches a nonempty part of one DNS
// label or path segment. A rule in Members gives only the role:
//
//	db-a.example.com             a certificate with this name
//	*.locks.prod.svc             a certificate with exactly this wildcard SAN
//	locks-{name}.locks.prod.svc  the certificate of any such host
//
// A rule in Clients or Admins also gives the client's name:
//
//	{name}.apps.example.com      the text that {name} matches
//	alice=laptop-12.example.com  "alice"
//
// For each name in a certificate, exact rules take precedence over patterns. Names
// that match no rule are ignored. The certificate is rejected unless its names yield
// exactly one identity. Clusters that share a CA must use rules that do not overlap.
type NameRules struct {
	Members []string // required
	Clients []string
	Admins  []string
}

// DNSMapper returns a Mapper that applies rules to a certificate's DNS SANs, ignoring case.
// Wildcards are never expanded: a wildcard SAN matches only a member rule with the same text. The
// common name never matches. Names are not resolved or compared with addresses. [TLS.Validate]
// reports invalid rules.
func DNSMapper(rules NameRules) Mapper { return newNameMapper(rules, false) }

// SPIFFEMapper returns a Mapper that applies rules to the SPIFFE ID of an X.509-SVID, such
// as "spiffe://example.org/locks/node/{name}". As the X.509-SVID specification requires, the
// certificate must have exactly one URI SAN and must not be a CA. On Kubernetes, all pods of
// a service account usually have the same ID. Give the members a service account of their own,
// and use a rule such as "spiffe://example.org/ns/prod/sa/locks".
//
// All rules must be in one trust domain, and the roots must be that domain's bundle
// only, because any root can certify any name. [TLS.Validate] reports invalid rules.
func SPIFFEMapper(rules NameRules) Mapper { return newNameMapper(rules, true) }

type nameMapper struct {
	spiffe   bool
	exact    []nameRule
	patterns []nameRule
	err      error // invalid rules
}

type nameRule struct {
	name *regexp.Regexp // captures the placeholder, if any
	id   Identity       // lacks Client if the placeholder supplies it
}

// placeholder is the variable part of a pattern.
const placeholder = "{name}"

var (
	dnsName  = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)
	spiffeID = regexp.MustCompile(`^spiffe://[a-z0-9_.-]+(/[\w.-]+)+$`)
)

// The text that a placeholder matches.
const (
	dnsLabelPattern    = `([\w-]+)`
	pathSegmentPattern = `([\w.-]+)`
)

func newNameMapper(rules NameRules, spiffe bool) *nameMapper {
	m := &nameMapper{spiffe: spiffe}
	if len(rules.Members) == 0 {
		m.err = errors.New("no rule for members")
	}
	var domains []string
	for _, list := range []struct {
		role  Identity
		rules []string
	}{
		{Identity{Member: true}, rules.Members},
		{Identity{}, rules.Clients},
		{Identity{Admin: true}, rules.Admins},
	} {
		for _, text := range list.rules {
			if err := m.add(text, list.role); err != nil {
				m.err = errors.Join(m.err, fmt.Errorf("rule %.256q: %w", text, err))
			} else if spiffe {
				_, rest, _ := strings.Cut(text, "://")
				domain, _, _ := strings.Cut(rest, "/")
				domains = append(domains, domain)
			}
		}
	}
	domains = slices.Compact(domains)
	if len(domains) > 1 || len(domains) == 1 && strings.Contains(domains[0], placeholder) {
		m.err = errors.Join(m.err, fmt.Errorf("rules must name one trust domain, got %q", domains))
	}
	return m
}

// add parses a rule. id has the rule's role, but no client name.
func (m *nameMapper) add(text string, id Identity) error {
	client, name, hasClient := strings.Cut(text, "=")
	if !hasClient {
		name = text
	}
	name = m.normalize(name)
	before, after, isPattern := strings.Cut(name, placeholder)

	sample := strings.Replace(name, placeholder, "1", 1)
	if !m.spiffe && id.Member && !isPattern {
		sample = strings.TrimPrefix(sample, "*.")
	}
	switch {
	case strings.Contains(sample, "{"):
		return errors.New("want at most one placeholder, which must be {name}; a certificate has no node ID")
	case id.Member && hasClient:
		return fmt.Errorf("a member certificate gives only the role: remove the prefix %.65q", client+"=")
	case m.spiffe && !spiffeID.MatchString(sample):
		return errors.New("want a SPIFFE ID, such as spiffe://example.org/locks/{name}")
	case !m.spiffe && !dnsName.MatchString(sample):
		return errors.New("want a DNS name, such as {name}.example.com; only a member rule like *.example.com may have a wildcard")
	case !id.Member && hasClient == isPattern:
		return errors.New(`want either one {name}, or the prefix "<client name>="`)
	case hasClient && checkName("client", client) != nil:
		return errors.New(`want a client name before "="`)
	}

	if hasClient {
		id.Client = strings.Clone(client)
	}
	if !isPattern {
		exact := regexp.MustCompile("^" + regexp.QuoteMeta(name) + "$")
		m.exact = append(m.exact, nameRule{name: exact, id: id})
		return nil
	}
	capture := dnsLabelPattern
	if m.spiffe {
		capture = pathSegmentPattern
	}
	pattern := regexp.MustCompile("^" + regexp.QuoteMeta(before) + capture + regexp.QuoteMeta(after) + "$")
	m.patterns = append(m.patterns, nameRule{name: pattern, id: id})
	return nil
}

func (m *nameMapper) normalize(name string) string {
	if m.spiffe {
		return name
	}
	return strings.ToLower(strings.TrimSuffix(name, "."))
}

// Identify implements Mapper.
func (m *nameMapper) Identify(chains [][]*x509.Certificate) (Identity, error) {
	if m.err != nil {
		return Identity{}, m.err
	}
	leaf := chains[0][0]
	names := leaf.DNSNames
	if m.spiffe {
		if len(leaf.URIs) != 1 || leaf.IsCA || leaf.KeyUsage&(x509.KeyUsageCertSign|x509.KeyUsageCRLSign) != 0 {
			return Identity{}, errors.New("certificate is not a leaf X.509-SVID: want exactly one URI SAN and no CA capabilities")
		}
		names = []string{leaf.URIs[0].String()}
	}
	var ids []Identity
	for _, name := range names {
		found := matchRules(m.exact, m.normalize(name))
		if len(found) == 0 {
			found = matchRules(m.patterns, m.normalize(name))
		}
		ids = append(ids, found...)
	}
	ids = slices.Compact(ids)
	switch {
	case len(ids) == 0:
		return Identity{}, fmt.Errorf("no rule matches the certificate's names %q", names)
	case len(ids) > 1:
		return Identity{}, fmt.Errorf("certificate matches both %s and %s, want one identity", ids[0], ids[1])
	}
	return ids[0], nil
}

// matchRules returns the identities that rules give to name.
func matchRules(rules []nameRule, name string) []Identity {
	var ids []Identity
	for _, rule := range rules {
		match := rule.name.FindStringSubmatch(name)
		if match == nil {
			continue
		}
		id := rule.id
		if !id.Member && id.Client == "" {
			id.Client = match[1]
		}
		ids = append(ids, id)
	}
	return ids
}
