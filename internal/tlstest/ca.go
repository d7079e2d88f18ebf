// Package tlstest issues certificates and simulates hostile peers for tests.
package tlstest

import (
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// CA is a certificate authority for tests. Each CA has its own key.
type CA struct{ ca certs.CA }

// CertSpec describes a certificate. Unless URIs or DNSNames is set, Cluster and one of
// Member and Client are required.
type CertSpec struct {
	Cluster string
	Member  bool
	Client  string
	Admin   bool // Client is an administrator

	URIs     []string           // URI SANs; defaults to the member's or client's URI
	DNSNames []string           // DNS SANs; if set, there is no default URI
	NotAfter time.Time          // defaults to a year from now
	Usages   []x509.ExtKeyUsage // defaults to client and, for a member, server authentication
	Key      crypto.Signer      // defaults to a new ECDSA P-256 key
}

// NewCA returns a CA with a new self-signed certificate.
func NewCA(t testing.TB) *CA {
	t.Helper()
	key, _, err := certs.NewKey()
	require.NoError(t, err)
	ca, err := certs.NewCA("test", key)
	require.NoError(t, err)
	return &CA{ca}
}

// Issue writes a new key, certificate and CA bundle to dir and returns their
// paths. The bundle contains the trusted CAs, or the issuer if none are given.
// Existing files are replaced one at a time by rename, as in a real rotation.
func (a *CA) Issue(t testing.TB, dir string, spec CertSpec, trusted ...*CA) transport.TLS {
	t.Helper()
	if len(trusted) == 0 {
		trusted = []*CA{a}
	}
	var roots []byte
	for _, root := range trusted {
		roots = append(roots, certs.EncodePEM(root.ca.Certificate)...)
	}
	key, keyPEM, err := certs.NewKey()
	require.NoError(t, err)
	if spec.Key != nil {
		key = spec.Key
		der, err := x509.MarshalPKCS8PrivateKey(key)
		require.NoError(t, err)
		keyPEM = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	}
	cert, err := a.ca.Sign(spec.template(t), key.Public())
	require.NoError(t, err)
	files := transport.TLS{
		CAFile:   filepath.Join(dir, "ca.pem"),
		CertFile: filepath.Join(dir, "cert.pem"),
		KeyFile:  filepath.Join(dir, "key.pem"),
	}
	replace(t, files.CAFile, roots)
	replace(t, files.CertFile, certs.EncodePEM(cert))
	replace(t, files.KeyFile, keyPEM)
	return files
}

func (spec CertSpec) template(t testing.TB) *x509.Certificate {
	t.Helper()
	id := transport.Identity{Cluster: spec.Cluster, Member: spec.Member, Client: spec.Client, Admin: spec.Admin}
	if spec.URIs != nil || spec.DNSNames != nil {
		id.Cluster = "unused"
		id.Member = id.Client == ""
	}
	template, err := certs.Template(id, certs.DefaultValidity)
	require.NoError(t, err)
	if !spec.NotAfter.IsZero() {
		template.NotAfter = spec.NotAfter
	}
	if spec.Usages != nil {
		template.ExtKeyUsage = spec.Usages
	}
	if spec.URIs != nil || spec.DNSNames != nil {
		template.URIs = nil
		template.DNSNames = spec.DNSNames
	}
	for _, text := range spec.URIs {
		uri, err := url.Parse(text)
		require.NoError(t, err)
		template.URIs = append(template.URIs, uri)
	}
	return template
}

// replace atomically replaces the file at path.
func replace(t testing.TB, path string, text []byte) {
	t.Helper()
	require.NoError(t, os.WriteFile(path+".new", text, 0o600))
	require.NoError(t, os.Rename(path+".new", path))
}
