package transporttest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

// lifetime is the default validity of a certificate.
const lifetime = 30 * 24 * time.Hour

// CA is a certificate authority for tests. Each CA has its own key. It is not
// safe for concurrent use.
type CA struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
	serial      int64
}

// CertSpec describes a certificate. Cluster and one of Node and Client are required;
// the fields after Admin are for producing invalid certificates.
type CertSpec struct {
	Cluster string
	Node    uint64
	Client  string
	Admin   bool // Client is an administrator

	URIs     []string           // URI SANs; defaults to the node's or client's URI
	NotAfter time.Time          // defaults to 30 days from now
	Usages   []x509.ExtKeyUsage // defaults to client and, for a node, server authentication
}

// NewCA returns a CA with a new self-signed certificate.
func NewCA(t testing.TB) *CA {
	t.Helper()
	a := &CA{key: newKey(t)}
	template := a.template("test CA", time.Now().Add(lifetime))
	template.IsCA, template.BasicConstraintsValid = true, true
	template.KeyUsage = x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, a.key.Public(), a.key)
	require.NoError(t, err)
	a.certificate, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	return a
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
	for _, ca := range trusted {
		roots = append(roots, block("CERTIFICATE", ca.certificate.Raw)...)
	}
	key := newKey(t)
	der, err := x509.CreateCertificate(rand.Reader, a.leafTemplate(t, spec), a.certificate, key.Public(), a.key)
	require.NoError(t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	files := transport.TLS{
		CAFile:   filepath.Join(dir, "ca.pem"),
		CertFile: filepath.Join(dir, "cert.pem"),
		KeyFile:  filepath.Join(dir, "key.pem"),
	}
	replace(t, files.CAFile, roots)
	replace(t, files.CertFile, block("CERTIFICATE", der))
	replace(t, files.KeyFile, block("PRIVATE KEY", secret))
	return files
}

func (a *CA) template(name string, notAfter time.Time) *x509.Certificate {
	a.serial++
	return &x509.Certificate{
		SerialNumber: big.NewInt(a.serial),
		Subject:      pkix.Name{CommonName: name},
		NotBefore:    time.Now().Add(-24 * time.Hour),
		NotAfter:     notAfter,
	}
}

func (a *CA) leafTemplate(t testing.TB, spec CertSpec) *x509.Certificate {
	t.Helper()
	if spec.NotAfter.IsZero() {
		spec.NotAfter = time.Now().Add(lifetime)
	}
	if spec.URIs == nil {
		uri, err := transport.Identity{Cluster: spec.Cluster, Node: spec.Node, Client: spec.Client, Admin: spec.Admin}.URI()
		require.NoError(t, err)
		spec.URIs = []string{uri}
	}
	if spec.Usages == nil {
		spec.Usages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
		if spec.Client == "" {
			spec.Usages = append(spec.Usages, x509.ExtKeyUsageServerAuth)
		}
	}
	template := a.template("test node", spec.NotAfter)
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = spec.Usages
	for _, text := range spec.URIs {
		uri, err := url.Parse(text)
		require.NoError(t, err)
		template.URIs = append(template.URIs, uri)
	}
	return template
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	return key
}

func block(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// replace atomically replaces the file at path.
func replace(t testing.TB, path string, text []byte) {
	t.Helper()
	require.NoError(t, os.WriteFile(path+".new", text, 0o600))
	require.NoError(t, os.Rename(path+".new", path))
}
