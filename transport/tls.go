package transport

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// TLS configures mutual TLS for a node or client. The zero value is invalid: set all
// three files or Source, or use [Insecure].
//
// A node's certificate must allow both server and client authentication, and a client's
// must allow client authentication. By default, a certificate must have the URI SAN
// returned by [NodeURI], [ClientURI] or [AdminURI]; set Mapper to use other names.
// Addresses and revocation lists are not checked. A certificate is trusted until it
// expires or its CA is removed from the roots.
//
// Changed files are reloaded at the next handshake, and a coordinator also checks them
// once a minute. Established connections are not affected. Relative paths are resolved at
// the first load, so a later change of the working directory has no effect.
type TLS struct {
	// CAFile is the path of the trusted CA certificates in PEM format. During a CA
	// rotation, it should contain both the old and the new CA.
	CAFile string
	// CertFile is the path of the PEM certificate, followed by any
	// intermediates.
	CertFile string
	// KeyFile is the path of the PEM private key.
	KeyFile string

	// Source supplies the certificate and roots from memory or a callback, instead of
	// from files.
	Source Source

	// Mapper maps certificates to identities. If nil, palisade:// URI SANs are used. A
	// member's Mapper must recognize every process, and a client's the members and itself.
	Mapper Mapper

	insecure bool
	shared   *Reloader // set by Reloader.TLS
}

// Insecure disables TLS. Anyone with network access can then read or modify
// traffic and impersonate any node.
var Insecure = TLS{insecure: true}

// IsInsecure reports whether t equals [Insecure].
func (t TLS) IsInsecure() bool { return t == TLS{insecure: true} }

// Validate checks that t is [Insecure] or specifies either all three files or Source, and
// that any [NameRules] are valid. It does not read the files or call Source.
func (t TLS) Validate() error {
	if t.IsInsecure() {
		return nil
	}
	var missing []string
	for i, path := range t.paths() {
		if path == "" {
			missing = append(missing, []string{"CAFile", "CertFile", "KeyFile"}[i])
		}
	}
	switch {
	case t.insecure:
		return errors.New("TLS files, Source and Mapper cannot be combined with Insecure")
	case t.Source != nil && len(missing) < 3:
		return errors.New("TLS files cannot be combined with Source")
	case t.Source == nil && len(missing) == 3:
		return errors.New("TLS is not set: specify CAFile, CertFile and KeyFile, or Source, or use transport.Insecure for plaintext")
	case t.Source == nil && len(missing) > 0:
		return fmt.Errorf("TLS is missing %s", strings.Join(missing, " and "))
	}
	if m, ok := t.Mapper.(*nameMapper); ok && m.err != nil {
		return fmt.Errorf("TLS name rules: %w", m.err)
	}
	return nil
}

func (t TLS) paths() []string { return []string{t.CAFile, t.CertFile, t.KeyFile} }

// withAbsolutePaths returns a copy of t that names the same files in any working directory.
func (t TLS) withAbsolutePaths() (TLS, error) {
	for _, path := range []*string{&t.CAFile, &t.CertFile, &t.KeyFile} {
		if *path == "" || filepath.IsAbs(*path) {
			continue
		}
		// Symbolic links stay unresolved, because a rotation may replace them.
		absolute, err := filepath.Abs(*path)
		if err != nil {
			return TLS{}, fmt.Errorf("resolve %s: %w", *path, err)
		}
		*path = absolute
	}
	return t, nil
}

// certificateError attributes err, which may be nil, to the local certificate.
func (t TLS) certificateError(err error) error {
	switch {
	case err == nil:
		return nil
	case t.Source != nil:
		return fmt.Errorf("cannot use Source: %w", err)
	}
	return fmt.Errorf("CertFile: %w", err)
}

// Check validates t, reads its files and verifies that the certificate names the
// given cluster and node. It does not call Source. [NewTCP] performs the same checks.
func (t TLS) Check(cluster string, node uint64) error {
	if err := t.Validate(); err != nil || t.IsInsecure() || t.Source != nil {
		return err
	}
	_, err := NewReloader(context.Background(), t, Identity{Cluster: cluster, Node: node}, nil)
	return err
}

// ClientIdentity loads the credentials and returns the identity in a client or admin
// certificate, or the zero Identity if t is [Insecure]. An empty cluster matches any
// cluster name; the result's Cluster is then empty if Mapper does not set it. ctx limits
// the calls of Source and Mapper. The error wraps [ErrInvalid] if the credentials are
// unusable or the certificate is for a node or another cluster.
func (t TLS) ClientIdentity(ctx context.Context, cluster string) (Identity, error) {
	if t.IsInsecure() {
		return Identity{}, nil
	}
	r := newReloader(t, Identity{}, nil)
	loaded, err := r.read(ctx)
	if err != nil {
		return Identity{}, invalid(err)
	}
	id, err := r.clientIdentity(ctx, loaded, cluster)
	if err != nil {
		return Identity{}, invalid(t.certificateError(err))
	}
	return id, nil
}

func (r *Reloader) clientIdentity(ctx context.Context, c *credentials, cluster string) (id Identity, err error) {
	if r.cfg.Mapper == nil {
		for _, uri := range identityURIs(c.pair.Leaf) {
			id = splitURI(uri)
		}
		id.Cluster, id.Client = cmp.Or(cluster, id.Cluster, "<cluster>"), cmp.Or(id.Client, "<name>")
		if err = checkURI(c.pair.Leaf, id.clientURI()); err == nil {
			_, err = id.URI()
		}
		return id, err
	}
	chains, err := r.localChains(c)
	if err != nil {
		return id, err
	}
	mapped, err := r.callMapper(ctx, chains)
	if err != nil {
		return id, err
	}
	if mapped.Node != 0 {
		return id, fmt.Errorf("%w: certificate is for %s, want a client or admin", errRole, mapped)
	}
	id = Identity{Cluster: cmp.Or(cluster, mapped.Cluster), Client: mapped.Client, Admin: mapped.Admin}
	return id, checkMapped(mapped, id)
}

// maxNameBytes is the maximum length of a cluster or client name in a certificate.
const maxNameBytes = 64

// NodeURI returns the URI SAN that identifies a node:
// palisade://<cluster>/<node>. A certificate must have exactly one URI with this
// scheme.
//
// The cluster name must be 1 to 64 bytes long and consist of dot-separated labels
// of ASCII letters, digits, '-' and '_'. The node ID must be nonzero. Otherwise
// the error wraps [ErrInvalid].
func NodeURI(cluster string, node uint64) (string, error) {
	if err := checkName("cluster", cluster); err != nil {
		return "", err
	}
	if node == 0 {
		return "", fmt.Errorf("%w: node ID is zero", ErrInvalid)
	}
	return fmt.Sprintf("%s://%s/%d", uriScheme, cluster, node), nil
}

// ClientURI returns the URI SAN that identifies a client:
// palisade://<cluster>/client/<name>. Any number of processes may share it. Both
// names must follow the rules for cluster names in [NodeURI]. Otherwise the error
// wraps [ErrInvalid].
func ClientURI(cluster, name string) (string, error) {
	return Identity{Cluster: cluster, Client: name}.checkedClientURI()
}

// AdminURI returns the URI SAN that identifies an administrator:
// palisade://<cluster>/admin/<name>. An administrator is a client that may also change
// the cluster's membership. Names and errors are the same as for [ClientURI].
func AdminURI(cluster, name string) (string, error) {
	return Identity{Cluster: cluster, Client: name, Admin: true}.checkedClientURI()
}

func (id Identity) checkedClientURI() (string, error) {
	if err := errors.Join(checkName("cluster", id.Cluster), checkName(id.clientRole(), id.Client)); err != nil {
		return "", err
	}
	return id.clientURI(), nil
}

func (id Identity) clientURI() string {
	return uriScheme + "://" + id.Cluster + "/" + id.clientRole() + "/" + id.Client
}

func (id Identity) clientRole() string {
	if id.Admin {
		return "admin"
	}
	return "client"
}

const uriScheme = "palisade"

func checkName(field, name string) error {
	illegal := strings.ContainsFunc(name, func(r rune) bool {
		letter := 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9'
		return !letter && !strings.ContainsRune("-_.", r)
	})
	if illegal || slices.Contains(strings.Split(name, "."), "") || len(name) > maxNameBytes {
		return fmt.Errorf("%w: %s name %q is not valid in a certificate: "+
			"want 1 to %d bytes of dot-separated ASCII letters, digits, '-' and '_'", ErrInvalid, field, name, maxNameBytes)
	}
	return nil
}

// splitURI returns the identity in uri, unvalidated and without the node ID.
func splitURI(uri string) Identity {
	_, rest, _ := strings.Cut(uri, "://")
	cluster, path, _ := strings.Cut(rest, "/")
	if role, name, _ := strings.Cut(path, "/"); role == "client" || role == "admin" {
		return Identity{Cluster: cluster, Client: name, Admin: role == "admin"}
	}
	return Identity{Cluster: cluster}
}

// roleOf returns "admin", "client" or "node".
func roleOf(uri string) string {
	if id := splitURI(uri); id.Client != "" {
		return id.clientRole()
	}
	return "node"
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

// checkURI checks that want is the certificate's only identity.
func checkURI(certificate *x509.Certificate, want string) error {
	named := identityURIs(certificate)
	switch {
	case len(named) == 0:
		return fmt.Errorf("certificate has no %s URI SAN, want %s; for DNS or SPIFFE names, set TLS.Mapper", roleOf(want), want)
	case len(named) > 1:
		return fmt.Errorf("certificate has %d %s URI SANs, want only %s", len(named), roleOf(want), want)
	case roleOf(named[0]) != roleOf(want):
		return fmt.Errorf("%w: got %s certificate %s, want %s certificate %s", errRole, roleOf(named[0]), named[0], roleOf(want), want)
	case splitURI(named[0]).Cluster != splitURI(want).Cluster:
		return fmt.Errorf("certificate is for %s, want %s: wrong cluster name", named[0], want)
	case named[0] != want:
		return fmt.Errorf("certificate is for %s, want %s", named[0], want)
	}
	return nil
}
