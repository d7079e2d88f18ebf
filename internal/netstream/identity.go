package netstream

import (
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"github.com/palisade-go/palisade/transport"
)

// certified returns the identity in the certificate that id needs.
func certified(id transport.Identity) transport.Identity {
	if id.Node != 0 {
		id.Member = true
		id.Node = 0
	}
	return id
}

// checkProcess validates the identity of a process. Its names need not be valid in a certificate.
func checkProcess(id transport.Identity) error {
	switch {
	case id.Member:
		return errors.New("identity of a process must have Node instead of Member")
	case (id.Node == 0) == (id.Client == ""):
		return errors.New("identity must have exactly one of Node and Client")
	case id.Admin && id.Client == "":
		return errors.New("only a client can be an administrator")
	case id.Client != printable(id.Client):
		return fmt.Errorf("client name must be at most %d bytes of printable UTF-8", maxTextBytes)
	case len(id.Cluster) > maxTextBytes:
		return fmt.Errorf("cluster name size %d exceeds limit %d", len(id.Cluster), maxTextBytes)
	}
	return nil
}

// checkCertified validates the identity in a certificate, except for its cluster name.
func checkCertified(id transport.Identity) error {
	if id.Node != 0 {
		return errors.New("a certificate has no node ID: set Member instead of Node")
	}
	id.Cluster = "any" // URI validates every field, so give it a name that passes
	_, err := id.URI()
	return err
}

// roleOf returns the role of id as it appears in a URI.
func roleOf(id transport.Identity) string {
	switch {
	case id.Admin:
		return "admin"
	case id.Client != "":
		return "client"
	}
	return "member"
}

const uriScheme = "palisade"

// formatURI is the inverse of parseURI. Unlike [transport.Identity.URI] it does not validate id,
// so an error message can show a placeholder such as "<name>".
func formatURI(id transport.Identity) string {
	path := roleOf(id)
	if id.Client != "" {
		path += "/" + id.Client
	}
	return uriScheme + "://" + id.Cluster + "/" + path
}

// parseURI returns the identity in uri, without validating it.
func parseURI(uri string) transport.Identity {
	_, rest, _ := strings.Cut(uri, "://")
	cluster, path, _ := strings.Cut(rest, "/")
	role, name, _ := strings.Cut(path, "/")
	if name != "" && (role == "client" || role == "admin") {
		return transport.Identity{Cluster: cluster, Client: name, Admin: role == "admin"}
	}
	return transport.Identity{Cluster: cluster, Member: path == "member"}
}

var errRole = errors.New("wrong certificate role")

// identityURIs returns the certificate's URI SANs that have uriScheme.
func identityURIs(certificate *x509.Certificate) []string {
	var named []string
	for _, uri := range certificate.URIs {
		if strings.EqualFold(uri.Scheme, uriScheme) {
			named = append(named, uri.String())
		}
	}
	return named
}

// checkURI checks that the certificate has one identity, which matches want.
func checkURI(certificate *x509.Certificate, want transport.Identity) error {
	named := identityURIs(certificate)
	switch {
	case len(named) == 0:
		return fmt.Errorf("certificate has no %s URI SAN, want %s; %w", roleOf(want), formatURI(want), ErrNoMapping)
	case len(named) > 1:
		return fmt.Errorf("certificate has %d %s URI SANs, want only %s", len(named), roleOf(want), formatURI(want))
	}
	got := parseURI(named[0])
	switch {
	case !got.Member && got.Client == "":
		return fmt.Errorf("certificate is for %s, which names no role: issue one for %s", named[0], formatURI(want))
	case roleOf(got) != roleOf(want):
		return fmt.Errorf("%w: got %s certificate %s, want %s certificate %s", errRole, roleOf(got), named[0], roleOf(want), formatURI(want))
	case got.Cluster != want.Cluster:
		return fmt.Errorf("certificate is for %s, want %s: %w", named[0], formatURI(want), ErrWrongCluster)
	case named[0] != formatURI(want):
		return fmt.Errorf("certificate is for %s, want %s", named[0], formatURI(want))
	}
	return nil
}

// checkMapped checks that got, the result of a Mapper, authenticates want.
func checkMapped(got, want transport.Identity) error {
	if got.Cluster != "" && got.Cluster != want.Cluster {
		return fmt.Errorf("certificate is for cluster %.65q, want %.65q: %w", got.Cluster, want.Cluster, ErrWrongCluster)
	}
	got.Cluster = want.Cluster
	if got != certified(want) {
		return fmt.Errorf("certificate is for %s, want %s", got, certified(want))
	}
	return nil
}
