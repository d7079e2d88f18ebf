package transport

import (
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/internal/charset"
)

// Identity names a process. Exactly one of Node and Client is set.
type Identity struct {
	Cluster string // cluster name
	Node    uint64 // node ID of a member
	Client  string // name of a client; any number of processes may share it
	Admin   bool   // the client is an administrator, and may change the cluster's membership
}

// AnyNode is the Node in the identity of a certificate that all members may use, including those
// that are added later. It is not the ID of any process. A cluster may mix such a certificate with
// those of single members.
//
// Whoever has the certificate's key can claim any node ID, so it cannot be withdrawn from a single
// member.
const AnyNode uint64 = math.MaxUint64

// String returns the role and the node ID or client name.
func (id Identity) String() string {
	switch {
	case id.Client != "":
		return fmt.Sprintf("%s %q", id.role(), id.Client)
	case id.Node == AnyNode:
		return "any node"
	}
	return fmt.Sprintf("node %d", id.Node)
}

// role returns "admin", "client" or "node".
func (id Identity) role() string {
	switch {
	case id.Admin:
		return "admin"
	case id.Client != "":
		return "client"
	}
	return "node"
}

// check validates an identity that need not fit into a certificate.
func (id Identity) check() error {
	switch {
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

// checkProcess validates the identity of a process.
func (id Identity) checkProcess() error {
	if id.Node == AnyNode {
		return errors.New("AnyNode is not the ID of a process")
	}
	return id.check()
}

// matches reports whether a and b can be the same process.
func matches(a, b Identity) bool {
	bothNodes := a.Node != 0 && b.Node != 0
	if bothNodes && (a.Node == AnyNode || b.Node == AnyNode) {
		return a.Cluster == b.Cluster
	}
	return a == b
}

const (
	uriScheme = "palisade"
	// anyNodePath is the path in the URI of AnyNode.
	anyNodePath = "member"
	// maxNameBytes is the maximum length of a cluster or client name in a certificate.
	maxNameBytes = 64
)

// URI returns the URI SAN that authenticates id. A certificate must have exactly one URI with this
// scheme:
//
//	palisade://<cluster>/<node>          one member
//	palisade://<cluster>/member          all members; see [AnyNode]
//	palisade://<cluster>/client/<name>   a client
//	palisade://<cluster>/admin/<name>    an administrator
//
// Names must be 1 to 64 bytes long and consist of dot-separated labels of ASCII letters, digits,
// '-' and '_'. The node ID must be nonzero. Otherwise the error wraps [ErrInvalid].
func (id Identity) URI() (string, error) {
	err := checkName("cluster", id.Cluster)
	if id.Client != "" || id.Admin {
		err = errors.Join(err, checkName(id.role(), id.Client))
	} else if id.Node == 0 {
		err = errors.Join(err, fmt.Errorf("%w: identity has neither a node ID nor a client name", ErrInvalid))
	}
	if err != nil {
		return "", err
	}
	return id.uri(), nil
}

// uri is like URI, but does not validate id.
func (id Identity) uri() string {
	var path string
	switch {
	case id.Client != "":
		path = id.role() + "/" + id.Client
	case id.Node == AnyNode:
		path = anyNodePath
	default:
		path = strconv.FormatUint(id.Node, 10)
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
	switch {
	case name != "" && (role == "client" || role == "admin"):
		return Identity{Cluster: cluster, Client: name, Admin: role == "admin"}
	case path == anyNodePath:
		return Identity{Cluster: cluster, Node: AnyNode}
	}
	node, _ := strconv.ParseUint(path, 10, 64)
	return Identity{Cluster: cluster, Node: node}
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
		return fmt.Errorf("certificate has no %s URI SAN, want %s; for DNS or SPIFFE names, set TLS.Mapper", want.role(), want.uri())
	case len(named) > 1:
		return fmt.Errorf("certificate has %d %s URI SANs, want only %s", len(named), want.role(), want.uri())
	}
	got := parseURI(named[0])
	canonical := got.uri() == named[0] // an ID with leading zeros is not, for example
	switch {
	case got.role() != want.role():
		return fmt.Errorf("%w: got %s certificate %s, want %s certificate %s", errRole, got.role(), named[0], want.role(), want.uri())
	case got.Cluster != want.Cluster:
		return fmt.Errorf("certificate is for %s, want %s: wrong cluster name", named[0], want.uri())
	case !canonical || !matches(got, want):
		return fmt.Errorf("certificate is for %s, want %s", named[0], want.uri())
	}
	return nil
}
