package transport

import (
	"errors"
	"fmt"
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
// Changed files are reloaded at the next handshake, and at least every 15 seconds. Open streams are
// replaced before their certificates expire. A stream closes within a minute after the peer's
// certificate has expired, has lost its CA or is no longer accepted by Mapper. Relative paths are
// resolved at the first load, so a later change of the working directory has no effect. If the file
// system blocks, handshakes wait for at most a second and then use the previous credentials.
//
// A process also keeps its previous certificate and roots, and logs a warning, while the new ones
// have a fault that the previous ones do not: a certificate has expired or is not valid yet, a key
// usage is missing, or the roots reject the process's own certificate.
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

// Validate checks that t is [Insecure] or specifies either all three files or Source, and
// that any [NameRules] are valid. It does not read the files or call Source.
func (t TLS) Validate() error {
	if t == (TLS{insecure: true}) {
		return nil
	}
	var missing []string
	for i, path := range []string{t.CAFile, t.CertFile, t.KeyFile} {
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
