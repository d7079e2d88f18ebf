package netstream

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"reflect"

	"github.com/palisade-go/palisade/transport"
)

// insecure is a copy, because a program can assign to transport.Insecure. If it stored its real
// settings there, a comparison with that variable would turn TLS off.
var insecure = transport.Insecure

// builtinMapper is the type of the results of DNSMapper and SPIFFEMapper.
var builtinMapper = reflect.TypeOf(transport.DNSMapper(transport.NameRules{}))

// hasCustomMapper reports whether t.Mapper is application code. The other mappings depend only on
// the names in a certificate.
func hasCustomMapper(t transport.TLS) bool {
	return t.Mapper != nil && reflect.TypeOf(t.Mapper) != builtinMapper
}

func filePaths(t transport.TLS) []string { return []string{t.CAFile, t.CertFile, t.KeyFile} }

// withAbsolutePaths returns a copy of t that names the same files in any working directory.
func withAbsolutePaths(t transport.TLS) (transport.TLS, error) {
	for _, path := range []*string{&t.CAFile, &t.CertFile, &t.KeyFile} {
		if *path == "" || filepath.IsAbs(*path) {
			continue
		}
		// Symbolic links stay unresolved, because a rotation may replace them.
		absolute, err := filepath.Abs(*path)
		if err != nil {
			return transport.TLS{}, fmt.Errorf("resolve %s: %w", *path, err)
		}
		*path = absolute
	}
	return t, nil
}

// certificateError attributes err, which may be nil, to the local certificate.
func certificateError(t transport.TLS, err error) error {
	switch {
	case err == nil:
		return nil
	case t.Source != nil:
		return fmt.Errorf("cannot use Source: %w", err)
	}
	return &transport.FileError{Fields: "CertFile", Err: err}
}

// CheckMemberTLS validates t, reads its files and verifies that the certificate is for a
// member of the given cluster. It does not call Source. [New] performs the same checks.
func CheckMemberTLS(t transport.TLS, cluster string) error {
	if err := t.Validate(); err != nil || t == insecure || t.Source != nil {
		return err
	}
	_, err := loadCredentials(context.Background(), t, transport.Identity{Cluster: cluster, Member: true}, nil)
	return err
}

// ClientIdentity loads the credentials and returns the identity in a client or admin
// certificate, or the zero Identity if t is [transport.Insecure]. An empty cluster matches any
// cluster name; the result's Cluster is then empty if Mapper does not set it. ctx limits
// the calls of Source and Mapper. The error wraps [transport.ErrInvalid] if the credentials are
// unusable or the certificate is for a member or another cluster.
func ClientIdentity(ctx context.Context, t transport.TLS, cluster string) (transport.Identity, error) {
	if t == insecure {
		return transport.Identity{}, nil
	}
	r := newReloader(t, transport.Identity{}, nil)
	loaded, err := r.read(ctx)
	if err != nil {
		return transport.Identity{}, invalid(err)
	}
	id, err := r.clientIdentity(ctx, loaded, cluster)
	if err != nil {
		return transport.Identity{}, invalid(certificateError(t, err))
	}
	return id, nil
}

func (r *reloader) clientIdentity(ctx context.Context, c *credentials, cluster string) (id transport.Identity, err error) {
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
	id = transport.Identity{Cluster: cmp.Or(cluster, mapped.Cluster), Client: mapped.Client, Admin: mapped.Admin}
	return id, checkMapped(mapped, id)
}
