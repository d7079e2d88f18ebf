package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"github.com/palisade-go/palisade/internal/textfile"
)

// Credentials holds a process's certificate and the CAs that it trusts. It is also a
// [Source] that never changes.
type Credentials struct {
	// Certificate is the certificate, any intermediates, and the private key, which
	// may be any crypto.Signer. One that is not a key type of the standard library is
	// called concurrently, and must return within 2 seconds.
	Certificate tls.Certificate `json:"-"`
	// Roots lists the trusted CAs. It must not be empty; system roots are never used.
	Roots []*x509.Certificate
}

// Credentials returns c.
func (c Credentials) Credentials(context.Context) (Credentials, error) { return c, nil }

// Format describes c without its private key, whatever the verb, so that a configuration can be
// logged.
func (c Credentials) Format(f fmt.State, _ rune) {
	_, _ = fmt.Fprintf(f, "credentials (%d certificates, %d roots)", len(c.Certificate.Certificate), len(c.Roots))
}

// A Source supplies credentials that may change, for example from the SPIFFE Workload
// API or a secret store. Use [Credentials] or [SourceFunc].
type Source interface {
	// Credentials returns the current credentials, which must not be modified later.
	//
	// Startup waits for it and fails if it does. Afterwards it is called in the background,
	// at least every 15 seconds and when connections are made, but at most once a second, so
	// it should not issue a new certificate each time. If it fails, panics, blocks, or returns
	// another identity's certificate, the previous credentials stay in use.
	//
	// ctx is canceled after 30 seconds, or by Close, which does not wait for the call.
	Credentials(ctx context.Context) (Credentials, error)
}

// SourceFunc adapts a function to [Source].
type SourceFunc func(ctx context.Context) (Credentials, error)

// Credentials calls f.
func (f SourceFunc) Credentials(ctx context.Context) (Credentials, error) { return f(ctx) }

// ParseCredentials parses the PEM contents of the CAFile, CertFile and KeyFile of [TLS].
// They may be indented, and may begin with a byte order mark for UTF-8 or UTF-16.
// It fails if a block is corrupt or the key does not match the certificate.
func ParseCredentials(ca, cert, key []byte) (Credentials, error) {
	ca = textfile.DecodePEM(ca)
	cert = textfile.DecodePEM(cert)
	key = textfile.DecodePEM(key)
	roots, err := parseRoots(ca)
	if err != nil {
		return Credentials{}, &FileError{Fields: "CAFile", Err: err}
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return Credentials{}, &FileError{Fields: "CertFile and KeyFile", Err: err}
	}
	if _, err := decodePEM(cert); err != nil {
		return Credentials{}, &FileError{Fields: "CertFile", Err: err}
	}
	return Credentials{Certificate: pair, Roots: roots}, nil
}

// decodePEM returns all blocks in text. It fails on a corrupt block, which pem.Decode
// would skip.
func decodePEM(text []byte) (blocks []*pem.Block, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		blocks = append(blocks, block)
	}
	if max(bytes.Count(text, []byte("-----BEGIN")), bytes.Count(text, []byte("-----END"))) > len(blocks) {
		return nil, errors.New("a PEM block is truncated or corrupt")
	}
	return blocks, nil
}

func parseRoots(text []byte) (roots []*x509.Certificate, err error) {
	blocks, err := decodePEM(text)
	if err != nil {
		return nil, err
	}
	for _, block := range blocks {
		if block.Type != "CERTIFICATE" {
			return nil, fmt.Errorf("unexpected PEM block of type %s", block.Type)
		}
		root, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		roots = append(roots, root)
	}
	if len(roots) == 0 {
		return nil, errors.New("no PEM certificates found")
	}
	return roots, nil
}

// Expiry says when a process's credentials expire. It is zero without TLS.
type Expiry struct {
	// Certificate is the earliest expiry in the chain in use: the certificate, its
	// intermediates and, if it is among the roots, the CA that issued them.
	Certificate time.Time
	// Roots is the earliest expiry of a trusted CA, which may be one that is no longer used.
	Roots time.Time
	// RotateBy is when warnings start: the time at which the certificate has a quarter of its
	// lifetime left, or a CA in its chain or the last root to expire has a tenth. The
	// notice is at most 30 days.
	RotateBy time.Time
}
