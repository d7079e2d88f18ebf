package main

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

func tlsFiles(dir string, id coordinator.NodeID) transport.TLS {
	return transport.TLS{
		CAFile:   filepath.Join(dir, "ca.pem"),
		CertFile: filepath.Join(dir, fmt.Sprintf("node-%d.pem", id)),
		KeyFile:  filepath.Join(dir, fmt.Sprintf("node-%d.key", id)),
	}
}

// ensureCerts creates a CA and a certificate for each peer, unless dir already has
// them. Several processes may call it at once. The CA's key is discarded.
func ensureCerts(dir string, peers map[coordinator.NodeID]string) error {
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
	for id := range peers {
		if err := issueCert(ca, key, id, tlsFiles(dir, id)); err != nil {
			return err
		}
	}
	// The CA file is written last because it marks the directory as complete.
	return writePEM(caFile, "CERTIFICATE", der)
}

// issueCert writes a node's key and certificate. Peers identify the node by its
// URI SAN, not its host name. Each node is both a TLS client and a TLS server.
func issueCert(ca *x509.Certificate, caKey *ecdsa.PrivateKey, id coordinator.NodeID, files transport.TLS) error {
	name, err := transport.NodeURI(clusterName, uint64(id))
	if err != nil {
		return err
	}
	uri, err := url.Parse(name)
	if err != nil {
		return err
	}
	cert := certTemplate(name)
	cert.URIs = []*url.URL{uri}
	cert.KeyUsage = x509.KeyUsageDigitalSignature
	cert.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}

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
