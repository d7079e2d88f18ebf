// Package certs creates a certificate authority (CA) and the certificates of members,
// clients and administrators. It implements "palisadectl certs". Most callers need
// only [Ensure] and [Files].
//
// Certificates from any other issuer work too; see [transport.TLS] for the requirements.
package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net/url"
	"time"

	"github.com/palisade-go/palisade/transport"
)

// DefaultValidity is the default lifetime of a certificate. A CA lasts ten times as long.
const DefaultValidity = 365 * 24 * time.Hour

const (
	caOrganization = "Palisade CA" // marks a CA whose common name is a cluster name
	clockSkew      = 24 * time.Hour
)

// NewKey returns a new ECDSA P-256 key and its PEM encoding in PKCS #8 form.
func NewKey() (crypto.Signer, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), err
}

// CA is a certificate authority. Both fields are required.
type CA struct {
	Certificate *x509.Certificate
	Key         crypto.Signer
}

// NewCA returns a self-signed CA for a cluster. It is valid for ten years.
func NewCA(cluster string, key crypto.Signer) (CA, error) {
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: cluster, Organization: []string{caOrganization}},
		NotBefore:             time.Now().Add(-clockSkew),
		NotAfter:              time.Now().Add(10 * DefaultValidity),
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	self := CA{Certificate: template, Key: key}
	cert, err := self.Sign(template, key.Public())
	return CA{Certificate: cert, Key: key}, err
}

// Sign issues the certificate described by template for a public key.
func (ca CA) Sign(template *x509.Certificate, key crypto.PublicKey) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Certificate, key, ca.Key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// Template returns a certificate template with the URI SAN and key usages that id
// needs. It expires after validity and is backdated by a day to allow for clock skew.
// The error wraps [transport.ErrInvalid] if id is invalid or validity is not positive.
func Template(id transport.Identity, validity time.Duration) (*x509.Certificate, error) {
	if validity <= 0 {
		return nil, fmt.Errorf("%w: validity is %v: must be positive", transport.ErrInvalid, validity)
	}
	text, err := id.URI()
	if err != nil {
		return nil, err
	}
	uri, err := url.Parse(text)
	if err != nil {
		return nil, err
	}
	name := id.Client
	usages := []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if name == "" { // a member also accepts connections
		name = "member"
		usages = append(usages, x509.ExtKeyUsageServerAuth)
	}
	return &x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		URIs:        []*url.URL{uri},
		NotBefore:   time.Now().Add(-clockSkew),
		NotAfter:    time.Now().Add(validity),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: usages,
	}, nil
}

// EncodePEM returns the PEM encoding of cert.
func EncodePEM(cert *x509.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
}
