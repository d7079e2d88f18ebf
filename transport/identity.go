package transport

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/internal/charset"
)

// Identity names a process, or the holder of a certificate. Exactly one of Member, Node and Client
// is set.
//
// A client has the same identity as its certificate. A member does not: its certificate gives only
// the role, Member, and the process states its Node in the handshake. Whoever has the key of a
// member certificate can thus claim any node ID.
type Identity struct {
	Cluster string // cluster name
	Member  bool   // the member role; only for a certificate
	Node    uint64 // node ID of a member; only for a process
	Client  string // name of a client; any number of processes may share it
	Admin   bool   // the client is an administrator, and may change the cluster's membership
}

// String returns the role and any client name. It omits the node ID, which means nothing to people.
func (id Identity) String() string {
	if id.Client == "" {
		return "member"
	}
	return fmt.Sprintf("%s %q", id.role(), id.Client)
}

// role returns "admin", "client" or "member".
func (id Identity) role() string {
	switch {
	case id.Admin:
		return "admin"
	case id.Client != "":
		return "client"
	}
	return "member"
}

// certified returns the identity in the certificate that id needs.
func (id Identity) certified() Identity {
	if id.Node != 0 {
		id.Member = true
		id.Node = 0
	}
	return id
}

// checkProcess validates the identity of a process. Its names need not be valid in a certificate.
func (id Identity) checkProcess() error {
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
func (id Identity) checkCertified() error {
	isClient := id.Client != "" || id.Admin
	switch {
	case id.Node != 0:
		return errors.New("a certificate has no node ID: set Member instead of Node")
	case id.Member == isClient:
		return fmt.Errorf("%w: identity must have exactly one of Member and Client", ErrInvalid)
	case isClient:
		return checkName(id.role(), id.Client)
	}
	return nil
}

const (
	uriScheme = "palisade"
	// maxNameBytes is the maximum length of a cluster or client name in a certificate.
	maxNameBytes = 64
)

// URI returns the URI SAN that authenticates id. A certificate must have exactly one URI with this
// scheme:
//
//	palisade://<cluster>/member          a member, whatever its node ID
//	palisade://<cluster>/client/<name>   a client
//	palisade://<cluster>/admin/<name>    an administrator
//
// Names must be 1 to 64 bytes long and consist of dot-separated labels of ASCII letters, digits,
// '-' and '_'. The error wraps [ErrInvalid] if a name is invalid, or unless id has one role.
func (id Identity) URI() (string, error) {
	err := errors.Join(checkName("cluster", id.Cluster), id.certified().checkCertified())
	if err != nil {
		return "", err
	}
	return id.uri(), nil
}

// uri is like URI, but does not validate id.
func (id Identity) uri() string {
	path := id.role()
	if id.Client != "" {
		path += "/" + id.Client
	}
	return uriScheme + "://" + id.Cluster + "/" + path
}

func checkName(field, name string) error {
	if !charset.Name(name) || slices.Contains(strings.Split(name, "."), "") || len(name) > maxNameBytes {
		return fmt.Errorf("%w: %s name %q is not valid in a certificate: "+
			"want 1 to %d bytes of dot-separated ASCII letters, digits, '-' and '_'", ErrInvalid, field, name, maxNameBytes)
	}
	return nil
}

// parseURI returns the identity in uri, without validating it.
func parseURI(uri string) Identity {
	_, rest, _ := strings.Cut(uri, "://")
	cluster, path, _ := strings.Cut(rest, "/")
	role, name, _ := strings.Cut(path, "/")
	if name != "" && (role == "client" || role == "admin") {
		return Identity{Cluster: cluster, Client: name, Admin: role == "admin"}
	}
	return Identity{Cluster: cluster, Member: path == "member"}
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
func checkURI(certificate *x509.Certificate, want Identity) error {
	named := identityURIs(certificate)
	switch {
	case len(named) == 0:
		return fmt.Errorf("certificate has no %s URI SAN, want %s; %w", want.role(), want.uri(), ErrNoMapping)
	case len(named) > 1:
		return fmt.Errorf("certificate has %d %s URI SANs, want only %s", len(named), want.role(), want.uri())
	}
	got := parseURI(named[0])
	switch {
	case !got.Member && got.Client == "":
		return fmt.Errorf("certificate is for %s, which names no role: issue one for %s", named[0], want.uri())
	case got.role() != want.role():
		return fmt.Errorf("%w: got %s certificate %s, want %s certificate %s", errRole, got.role(), named[0], want.role(), want.uri())
	case got.Cluster != want.Cluster:
		return fmt.Errorf("certificate is for %s, want %s: %w", named[0], want.uri(), ErrWrongCluster)
	case named[0] != want.uri():
		return fmt.Errorf("certificate is for %s, want %s", named[0], want.uri())
	}
	return nil
}
