package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
)

// TLS configures mutual TLS for a node or client. The zero value is invalid: set all
// three files or Source, or use [Insecure].
//
// A node's certificate must allow both server and client authentication, and a client's
// must allow client authentication. By default, a certificate must have the URI SAN
// returned by [Identity.URI]; set Mapper to use other names. Members may have one certificate
// each, or share one; see [Identity].
//
// Addresses and revocation lists are not checked. A certificate is trusted until it
// expires or its CA is removed from the roots.
//
// Changed files are reloaded at the next handshake, and at least every 15 seconds. Open streams
// are replaced before their certificates expire. A stream closes within a minute after the
// peer's certificate has expired, has lost its CA or is no longer accepted by Mapper. Relative paths
// are resolved at the first load, so a later change of the working directory has no effect. If the
// file system blocks, handshakes wait for at most a second and then use the previous credentials.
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
}

// Insecure disables TLS. Anyone with network access can then read or modify
// traffic and impersonate any node.
var Insecure = TLS{insecure: true}

func (t TLS) isInsecure() bool { return t == TLS{insecure: true} }

// Validate checks that t is [Insecure] or specifies either all three files or Source, and
// that any [NameRules] are valid. It does not read the files or call Source.
func (t TLS) Validate() error {
	if t.isInsecure() {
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

// hasCustomMapper reports whether t.Mapper is application code. The other mappings depend only on
// the names in a certificate.
func (t TLS) hasCustomMapper() bool {
	_, builtin := t.Mapper.(*nameMapper)
	return t.Mapper != nil && !builtin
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
	return &FileError{Fields: "CertFile", Err: err}
}

// Check validates t, reads its files and verifies that the certificate is for a
// member of the given cluster. It does not call Source. [New] performs the same checks.
func (t TLS) Check(cluster string) error {
	if err := t.Validate(); err != nil || t.isInsecure() || t.Source != nil {
		return err
	}
	_, err := loadCredentials(context.Background(), t, Identity{Cluster: cluster, Member: true}, nil)
	return err
}

// ClientIdentity loads the credentials and returns the identity in a client or admin
// certificate, or the zero Identity if t is [Insecure]. An empty cluster matches any
// cluster name; the result's Cluster is then empty if Mapper does not set it. ctx limits
// the calls of Source and Mapper. The error wraps [ErrInvalid] if the credentials are
// unusable or the certificate is for a member or another cluster.
func (t TLS) ClientIdentity(ctx context.Context, cluster string) (Identity, error) {
	if t.isInsecure() {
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

func (r *reloader) clientIdentity(ctx context.Context, c *credentials, cluster string) (id Identity, err error) {
	if r.cfg.Mapper == nil {
		for _, uri := range identityURIs(c.pair.Leaf) {
			id = parseURI(uri)
		}
		id.Cluster = cmp.Or(cluster, id.Cluster, "<cluster>")
		id.Client = cmp.Or(id.Client, "<name>")
		id.Member = false
		if err = checkURI(c.pair.Leaf, id); err == nil {
			_, err = id.URI()
		}
		return id, err
	}
	chains, err := r.localChains(c)
	if err != nil {
		return id, err
	}
	mapped, err := r.callMapper(ctx, r.mapperCalls, chains)
	if err != nil {
		return id, err
	}
	if mapped.Member {
		return id, fmt.Errorf("%w: certificate is for %s, want a client or admin", errRole, mapped)
	}
	id = Identity{Cluster: cmp.Or(cluster, mapped.Cluster), Client: mapped.Client, Admin: mapped.Admin}
	return id, checkMapped(mapped, id)
}
