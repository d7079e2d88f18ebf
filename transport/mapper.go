package transport

import (
	"crypto/x509"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A Mapper maps a verified certificate to a member, client or administrator. Use
// [DNSMapper], [SPIFFEMapper] or [MapperFunc].
type Mapper interface {
	// Identify returns the identity of a certificate, or an error to reject it. The
	// error's text is sent to the peer. chains is as in tls.ConnectionState.VerifiedChains:
	// it is never empty, and chains[0][0] is the certificate. It must not be modified.
	//
	// The identity must have either Node or Client. An empty Cluster means the local
	// cluster, so if the CA also serves other clusters, Identify must reject their
	// certificates or set Cluster.
	//
	// Identify is called concurrently, once per handshake. It is also called for the
	// local certificate, which must therefore chain to the local roots. A panic rejects
	// the certificate. If a call takes more than 2 seconds or returns
	// context.DeadlineExceeded, the connection fails as if the peer were unreachable.
	Identify(chains [][]*x509.Certificate) (Identity, error)
}

// MapperFunc adapts a function to [Mapper].
type MapperFunc func(chains [][]*x509.Certificate) (Identity, error)

// Identify calls f.
func (f MapperFunc) Identify(chains [][]*x509.Certificate) (Identity, error) { return f(chains) }

// NameRules lists the certificate names of each role, for [DNSMapper] and [SPIFFEMapper].
// A rule is a name with one placeholder, or an exact name preceded by a node ID or
// client name and "=":
//
//	node-{id}.locks.example.com     {id} is the node ID, without leading zeros
//	locks-{ordinal}.locks.prod.svc  {ordinal} is the node ID minus 1, as in a StatefulSet
//	7=db-a.example.com              node 7
//	{name}.apps.example.com         {name} is the client's name: one label or path segment
//	alice=laptop-12.example.com     the client or administrator "alice"
//
// For each name in a certificate, exact rules take precedence over placeholders. Names
// that match no rule are ignored. The certificate is rejected unless its names yield
// exactly one identity. Clusters that share a CA must use rules that do not overlap.
type NameRules struct {
	Members []string // required
	Clients []string
	Admins  []string
}

// DNSMapper returns a Mapper that applies rules to a certificate's DNS SANs, ignoring case.
// Wildcard SANs and the common name never match. Names are not resolved or compared
// with addresses. [TLS.Validate] reports invalid rules.
func DNSMapper(rules NameRules) Mapper { return newNameMapper(rules, false) }

// SPIFFEMapper returns a Mapper that applies rules to the SPIFFE ID of an X.509-SVID, such
// as "spiffe://example.org/locks/node/{id}". As the X.509-SVID specification requires, the
// certificate must have exactly one URI SAN and must not be a CA. Each member needs its
// own SPIFFE ID.
//
// All rules must be in one trust domain, and the roots must be that domain's bundle
// only, because any root can certify any name. [TLS.Validate] reports invalid rules.
func SPIFFEMapper(rules NameRules) Mapper { return newNameMapper(rules, true) }

type nameMapper struct {
	spiffe          bool
	exact, patterns []nameRule
	err             error // invalid rules
}

type nameRule struct {
	name     *regexp.Regexp // captures the placeholder, if any
	variable string         // the placeholder, or "" in an exact rule
	id       Identity       // complete in an exact rule; otherwise only Admin is set
}

var (
	placeholder = regexp.MustCompile(`\{(id|ordinal|name)\}`)
	dnsName     = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)
	spiffeID    = regexp.MustCompile(`^spiffe://[a-z0-9_.-]+(/[\w.-]+)+$`)
)

func newNameMapper(rules NameRules, spiffe bool) *nameMapper {
	m := &nameMapper{spiffe: spiffe}
	if len(rules.Members) == 0 {
		m.err = errors.New("no rule for members")
	}
	var domains []string
	for role, texts := range [][]string{rules.Members, rules.Clients, rules.Admins} {
		for _, text := range texts {
			if err := m.add(text, role == 0, role == 2); err != nil {
				m.err = errors.Join(m.err, fmt.Errorf("rule %q: %w", text, err))
			} else if spiffe {
				domains = append(domains, strings.Split(text, "/")[2])
			}
		}
	}
	domains = slices.Compact(domains)
	if len(domains) > 1 || len(domains) == 1 && placeholder.MatchString(domains[0]) {
		m.err = errors.Join(m.err, fmt.Errorf("rules must name one trust domain, got %q", domains))
	}
	return m
}

// add parses a rule for members, clients or administrators.
func (m *nameMapper) add(text string, member, admin bool) error {
	value, name, exact := strings.Cut(text, "=")
	if !exact {
		name = text
	}
	name = m.normalize(name)
	if sample := placeholder.ReplaceAllString(name, "1"); m.spiffe && !spiffeID.MatchString(sample) {
		return errors.New("want a SPIFFE ID, such as spiffe://example.org/locks/{id}")
	} else if !m.spiffe && !dnsName.MatchString(sample) {
		return errors.New("want a DNS name without wildcards, such as node-{id}.example.com")
	}
	rule, parts := nameRule{variable: placeholder.FindString(name), id: Identity{Admin: admin}}, placeholder.Split(name, -1)
	switch {
	case exact && len(parts) == 1:
		if member {
			rule.id.Node, _ = strconv.ParseUint(value, 10, 64)
		} else {
			rule.id.Client = value
		}
		if member && (rule.id.Node == 0 || strconv.FormatUint(rule.id.Node, 10) != value) {
			return errors.New(`want a positive node ID before "="`)
		} else if !member && checkName("client", value) != nil {
			return errors.New(`want a client name before "="`)
		}
		rule.name = regexp.MustCompile("^" + regexp.QuoteMeta(name) + "$")
		m.exact = append(m.exact, rule)
		return nil
	case !exact && len(parts) == 2 && member != (rule.variable == "{name}"):
		capture := `(0|[1-9]\d*)`
		if !member && m.spiffe {
			capture = `([\w.-]+)`
		} else if !member {
			capture = `([\w-]+)`
		}
		rule.name = regexp.MustCompile("^" + regexp.QuoteMeta(parts[0]) + capture + regexp.QuoteMeta(parts[1]) + "$")
		m.patterns = append(m.patterns, rule)
		return nil
	case member:
		return errors.New(`want either one {id} or {ordinal}, or the prefix "<node ID>="`)
	}
	return errors.New(`want either one {name}, or the prefix "<client name>="`)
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

func matchRules(rules []nameRule, name string) (ids []Identity) {
	for _, rule := range rules {
		match, id := rule.name.FindStringSubmatch(name), rule.id
		if match == nil {
			continue
		}
		switch rule.variable {
		case "{name}":
			id.Client = match[1]
		case "{id}", "{ordinal}":
			n, err := strconv.ParseUint(match[1], 10, 64)
			if rule.variable == "{ordinal}" {
				n++
			}
			id.Node = n
			if err != nil || n == 0 {
				continue
			}
		}
		ids = append(ids, id)
	}
	return ids
}

// checkMapped checks that got, the result of a Mapper, is want.
func checkMapped(got, want Identity) error {
	if got.Cluster != "" && got.Cluster != want.Cluster {
		return fmt.Errorf("certificate is for cluster %q, want %q: wrong cluster name", got.Cluster, want.Cluster)
	}
	got.Cluster = want.Cluster
	if !matches(got, want) {
		return fmt.Errorf("certificate is for %s, want %s", got, want)
	}
	return nil
}
