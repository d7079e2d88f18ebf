// Package certs creates the certificates for an example cluster.
package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/transport"
)

// Member returns the paths of a member's files in dir.
func Member(dir string, id coordinator.NodeID) transport.TLS {
	return tlsFiles(dir, fmt.Sprintf("node-%d", id))
}

// Client returns the paths of the files in dir that all clients share.
func Client(dir string) transport.TLS { return tlsFiles(dir, "client") }

func tlsFiles(dir, name string) transport.TLS {
	return transport.TLS{
		CAFile:   filepath.Join(dir, "ca.pem"),
		CertFile: filepath.Join(dir, name+".pem"),
		KeyFile:  filepath.Join(dir, name+".key"),
	}
}

// Ensure creates a CA, a certificate for each member and one for all clients, unless
// dir already has them. Several processes may call it at once. The CA's key is
// discarded.
func Ensure(dir, cluster string, members int) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	lock := flock.New(filepath.Join(dir, "lock"))
	if err := lock.Lock(); err != nil {
		return err
	}
	defer lock.Close()
	caFile := filepath.Join(dir, "ca.pem")
	if _, err := os.Stat(caFile); err == nil {
		return nil
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	ca := certTemplate("example CA")
	ca.IsCA, ca.BasicConstraintsValid, ca.KeyUsage = true, true, x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	if err != nil {
		return err
	}
	for id := 1; id <= members; id++ {
		uri, err := transport.NodeURI(cluster, uint64(id))
		if err != nil {
			return err
		}
		// A member both dials and accepts connections.
		err = issue(ca, key, uri, Member(dir, coordinator.NodeID(id)), x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth)
		if err != nil {
			return err
		}
	}
	uri, err := transport.ClientURI(cluster, "worker")
	if err != nil {
		return err
	}
	if err := issue(ca, key, uri, Client(dir), x509.ExtKeyUsageClientAuth); err != nil {
		return err
	}
	// The CA file is written last because it marks the directory as complete.
	return writePEM(caFile, "CERTIFICATE", der)
}

// issue writes a key and a certificate with the URI SAN name. Palisade identifies a
// process by that URI, not by its host name.
func issue(ca *x509.Certificate, caKey *ecdsa.PrivateKey, name string, files transport.TLS, usages ...x509.ExtKeyUsage) error {
	uri, err := url.Parse(name)
	if err != nil {
		return err
	}
	cert := certTemplate(name)
	cert.URIs = []*url.URL{uri}
	cert.KeyUsage = x509.KeyUsageDigitalSignature
	cert.ExtKeyUsage = usages

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	certDER, err := x509.CreateCertificate(rand.Reader, cert, ca, key.Public(), caKey)
	if err != nil {
		return err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	return errors.Join(writePEM(files.CertFile, "CERTIFICATE", certDER), writePEM(files.KeyFile, "PRIVATE KEY", keyDER))
}

func certTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		Subject:   pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), // allow for clock skew
		NotAfter:  time.Now().AddDate(1, 0, 0),
	}
}

func writePEM(file, blockType string, der []byte) error {
	return os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: blockType, Bytes: der}), 0o600)
}
