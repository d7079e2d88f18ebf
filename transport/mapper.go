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
	// The identity must have either Node or Client. Node is [AnyNode] for a certificate that the
	// members share. An empty Cluster means the local cluster, so if the CA also serves other
	// clusters, Identify must reject their certificates or set Cluster.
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
// A rule is a name with one placeholder, or an exact name in the form "identity=name", where the identity is a node
// ID, "all" or a client name:
//
//	node-{id}.locks.example.com     {id} is the node ID, without leading zeros
//	locks-{ordinal}.locks.prod.svc  {ordinal} is the node ID minus 1, as in a StatefulSet
//	7=db-a.example.com              node 7
//	all=locks.prod.svc              in Members, a certificate that they share; see [AnyNode]
//	all=*.locks.prod.svc            the same, for a certificate with exactly this wildcard SAN
//	{name}.apps.example.com         {name} is the client's name: one label or path segment
//	alice=laptop-12.example.com     the client or administrator "alice"
//
// For each name in a certificate, exact rules take precedence over placeholders. Names
// that match no rule are ignored. The certificate is rejected unless its names yield
// exactly one identity, so the name in an "all" rule must not also be in the certificate of a
// single member. Clusters that share a CA must use rules that do not overlap.
type NameRules struct {
	Members []string // required
	Clients []string
	Admins  []string
}

// DNSMapper returns a Mapper that applies rules to a certificate's DNS SANs, ignoring case.
// Wildcards are never expanded: a wildcard SAN matches only an "all" rule with the same text. The
// common name never matches. Names are not resolved or compared with addresses. [TLS.Validate]
// reports invalid rules.
func DNSMapper(rules NameRules) Mapper { return newNameMapper(rules, false) }

// SPIFFEMapper returns a Mapper that applies rules to the SPIFFE ID of an X.509-SVID, such
// as "spiffe://example.org/locks/node/{id}". As the X.509-SVID specification requires, the
// certificate must have exactly one URI SAN and must not be a CA. On Kubernetes, all pods of
// a service account usually have the same ID. Give the members a service account of their own,
// and use a rule such as "all=spiffe://example.org/ns/prod/sa/locks".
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
	name     *regexp.Regexp // captures the placeholder, if any
	variable string         // the placeholder, or "" in an exact rule
	id       Identity       // complete in an exact rule; otherwise only Admin is set
}

// ruleRole says in which field of NameRules a rule is.
type ruleRole int

const (
	memberRule ruleRole = iota
	clientRule
	adminRule
)

// allMembers takes the place of the node ID in the rule for a shared certificate.
const allMembers = "all"

var (
	placeholder = regexp.MustCompile(`\{(id|ordinal|name)\}`)
	dnsName     = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)
	spiffeID    = regexp.MustCompile(`^spiffe://[a-z0-9_.-]+(/[\w.-]+)+$`)
)

// The text that a placeholder matches.
const (
	numberPattern      = `(0|[1-9]\d*)`
	dnsLabelPattern    = `([\w-]+)`
	pathSegmentPattern = `([\w.-]+)`
)

func newNameMapper(rules NameRules, spiffe bool) *nameMapper {
	m := &nameMapper{spiffe: spiffe}
	if len(rules.Members) == 0 {
		m.err = errors.New("no rule for members")
	}
	var domains []string
	byRole := [][]string{memberRule: rules.Members, clientRule: rules.Clients, adminRule: rules.Admins}
	for role, texts := range byRole {
		for _, text := range texts {
			if err := m.add(text, ruleRole(role)); err != nil {
				m.err = errors.Join(m.err, fmt.Errorf("rule %q: %w", text, err))
			} else if spiffe {
				_, rest, _ := strings.Cut(text, "://")
				domain, _, _ := strings.Cut(rest, "/")
				domains = append(domains, domain)
			}
		}
	}
	domains = slices.Compact(domains)
	if len(domains) > 1 || slices.ContainsFunc(domains, placeholder.MatchString) {
		m.err = errors.Join(m.err, fmt.Errorf("rules must name one trust domain, got %q", domains))
	}
	return m
}

// add parses a rule.
func (m *nameMapper) add(text string, role ruleRole) error {
	identity, name, exact := strings.Cut(text, "=")
	if !exact {
		name = text
	}
	name = m.normalize(name)

	sample := placeholder.ReplaceAllString(name, "1")
	if !m.spiffe && role == memberRule && identity == allMembers {
		sample = strings.TrimPrefix(sample, "*.")
	}
	switch {
	case m.spiffe && !spiffeID.MatchString(sample):
		return errors.New("want a SPIFFE ID, such as spiffe://example.org/locks/{id}")
	case !m.spiffe && !dnsName.MatchString(sample):
		return errors.New("want a DNS name, such as node-{id}.example.com; only a rule like all=*.example.com may have a wildcard")
	}

	variables := placeholder.FindAllString(name, -1)
	switch {
	case exact && len(variables) == 0:
		return m.addExact(identity, name, role)
	case !exact && len(variables) == 1 && (variables[0] == "{name}") == (role != memberRule):
		m.addPattern(name, variables[0], role)
		return nil
	case role == memberRule:
		return errors.New(`want either one {id} or {ordinal}, or the prefix "<node ID>=" or "all="`)
	}
	return errors.New(`want either one {name}, or the prefix "<client name>="`)
}

// addExact adds the rule "identity=name".
func (m *nameMapper) addExact(identity, name string, role ruleRole) error {
	var id Identity
	switch {
	case role != memberRule:
		if checkName("client", identity) != nil {
			return errors.New(`want a client name before "="`)
		}
		id = Identity{Client: identity, Admin: role == adminRule}
	case identity == allMembers:
		id.Node = AnyNode
	default:
		node, ok := parseNodeID(identity, 0)
		if !ok {
			return errors.New(`want a positive node ID or "all" before "="`)
		}
		id.Node = node
	}
	pattern := regexp.MustCompile("^" + regexp.QuoteMeta(name) + "$")
	m.exact = append(m.exact, nameRule{name: pattern, id: id})
	return nil
}

// addPattern adds a rule whose name contains the placeholder variable.
func (m *nameMapper) addPattern(name, variable string, role ruleRole) {
	capture := dnsLabelPattern
	if role == memberRule {
		capture = numberPattern
	} else if m.spiffe {
		capture = pathSegmentPattern
	}
	before, after, _ := strings.Cut(name, variable)
	pattern := regexp.MustCompile("^" + regexp.QuoteMeta(before) + capture + regexp.QuoteMeta(after) + "$")
	m.patterns = append(m.patterns, nameRule{name: pattern, variable: variable, id: Identity{Admin: role == adminRule}})
}

// parseNodeID returns the sum of offset and a decimal number without leading zeros. It returns
// false unless that is the ID of a single node: no number in a name may stand for AnyNode.
func parseNodeID(text string, offset uint64) (uint64, bool) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || strconv.FormatUint(n, 10) != text || n >= AnyNode-offset {
		return 0, false
	}
	node := n + offset
	return node, node != 0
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
		valid := true
		switch rule.variable {
		case "{name}":
			id.Client = match[1]
		case "{id}":
			id.Node, valid = parseNodeID(match[1], 0)
		case "{ordinal}":
			id.Node, valid = parseNodeID(match[1], 1)
		}
		if valid {
			ids = append(ids, id)
		}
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
