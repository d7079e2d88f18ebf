package certs

import (
	"cmp"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/gofrs/flock"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/internal/textfile"
	"github.com/palisade-go/palisade/transport"
)

// Files returns the paths in dir that [Ensure] uses for id: ca.pem, and member,
// client-<name> or admin-<name> with the extensions .pem and .key. Files ignores id.Cluster
// and id.Node.
func Files(dir string, id transport.Identity) transport.TLS {
	switch {
	case id.Admin:
		return files(dir, "admin-"+id.Client)
	case id.Client != "":
		return files(dir, "client-"+id.Client)
	}
	return files(dir, "member")
}

func files(dir, name string) transport.TLS {
	base := filepath.Join(dir, name)
	return transport.TLS{CAFile: filepath.Join(dir, "ca.pem"), CertFile: base + ".pem", KeyFile: base + ".key"}
}

// Request lists the certificates that a directory should contain.
type Request struct {
	// Cluster is the cluster's name. It may be empty if Ensure has already created the CA.
	Cluster string

	Member  bool     // the certificate that all members share
	Clients []string // names; see transport.Identity.URI
	Admins  []string // names; see transport.Identity.URI

	// Validity is the lifetime of new certificates, limited by the CA's. The default is
	// DefaultValidity. Certificates are backdated by a day, which counts as part of their lifetime
	// for [transport.Expiry]. With 8 hours or less, the warnings about their expiry thus start at
	// once.
	Validity time.Duration

	// Reissue replaces the listed certificates if they exist. Their keys do not change.
	Reissue bool
}

func (r Request) identities() (ids []transport.Identity) {
	if r.Member {
		ids = append(ids, transport.Identity{Cluster: r.Cluster, Member: true})
	}
	for _, name := range r.Clients {
		ids = append(ids, transport.Identity{Cluster: r.Cluster, Client: name})
	}
	for _, name := range r.Admins {
		ids = append(ids, transport.Identity{Cluster: r.Cluster, Client: name, Admin: true})
	}
	return ids
}

// Result describes one certificate in a directory.
type Result struct {
	URI     string // empty for the CA
	Files   transport.TLS
	Expires time.Time
	Issued  bool // false if an existing certificate was kept
}

// Ensure creates dir, a CA (ca.pem and ca.key) and the requested certificates, unless
// they exist. It returns the CA, followed by the member, client and admin certificates.
//
// Ensure never overwrites a key. It creates dir with mode 0700, keys with 0600 and
// certificates with 0644. It blocks while another call uses dir, in any process, and
// can be repeated after a failure.
//
// If r is invalid, the error wraps [transport.ErrInvalid] and nothing is written. Unless
// r.Reissue is set, Ensure also fails if a requested certificate exists but has expired
// or has a different identity or issuer.
func Ensure(dir string, r Request) ([]Result, error) {
	caFiles := files(dir, "ca")
	existing, err := readCertificate(caFiles.CertFile)
	if r.Cluster == "" && err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err // otherwise the error would ask for the name that the file should supply
	}
	if err == nil && slices.Contains(existing.Subject.Organization, caOrganization) {
		name := existing.Subject.CommonName
		r.Cluster = cmp.Or(r.Cluster, name)
		if r.Cluster != name {
			return nil, fmt.Errorf("%w: %s is for cluster %.64q, not %.64q: use one directory per cluster", transport.ErrInvalid, caFiles.CertFile, name, r.Cluster)
		}
	}
	ids := r.identities()
	switch {
	case r.Cluster == "":
		return nil, fmt.Errorf("%w: cluster name is required", transport.ErrInvalid)
	case len(ids) == 0:
		return nil, fmt.Errorf("%w: request at least one member, client or admin certificate", transport.ErrInvalid)
	case slices.Contains(r.Clients, ""):
		return nil, fmt.Errorf("%w: client name is empty", transport.ErrInvalid)
	}
	var templates []*x509.Certificate
	for _, id := range ids {
		template, err := Template(id, cmp.Or(r.Validity, DefaultValidity))
		if err != nil {
			return nil, err
		}
		templates = append(templates, template)
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	lock := flock.New(filepath.Join(dir, ".lock"))
	if err := lock.Lock(); err != nil {
		return nil, err
	}
	defer lock.Close()

	ca, err := readCertificate(caFiles.CertFile)
	missing := errors.Is(err, fs.ErrNotExist)
	if missing {
		ca, err = createCA(caFiles, r.Cluster)
	}
	if err != nil {
		return nil, err
	}
	if !ca.IsCA || time.Now().After(ca.NotAfter) {
		return nil, fmt.Errorf("%s has expired or is not a CA certificate: use a new directory", caFiles.CertFile)
	}
	results := []Result{{Files: caFiles, Expires: ca.NotAfter, Issued: missing}}
	for i, id := range ids {
		result := Result{URI: templates[i].URIs[0].String(), Files: Files(dir, id)}
		cert, err := readCertificate(result.Files.CertFile)
		result.Issued = r.Reissue || errors.Is(err, fs.ErrNotExist)
		if result.Issued {
			cert, err = issue(caFiles, result.Files, templates[i], cert)
		} else if err == nil {
			err = verify(cert, ca, result.URI)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", result.Files.CertFile, err)
		}
		result.Expires = cert.NotAfter
		results = append(results, result)
	}
	return results, nil
}

func verify(cert, ca *x509.Certificate, uri string) error {
	switch {
	case !slices.ContainsFunc(cert.URIs, func(u *url.URL) bool { return u.String() == uri }):
		return fmt.Errorf("existing certificate is for %v, not %s", cert.URIs, uri)
	case cert.CheckSignatureFrom(ca) != nil:
		return errors.New("existing certificate is from another CA: restore that CA or reissue the certificate")
	case time.Now().After(cert.NotAfter):
		return errors.New("existing certificate has expired: reissue it")
	}
	return nil
}

func createCA(to transport.TLS, cluster string) (*x509.Certificate, error) {
	key, err := ensureKey(to.KeyFile)
	if err != nil {
		return nil, err
	}
	ca, err := NewCA(cluster, key)
	if err != nil {
		return nil, err
	}
	return ca.Certificate, writeFile(to.CertFile, EncodePEM(ca.Certificate), 0o644)
}

// issue writes a certificate. If old is not nil, it supplies the public key, because the
// private key may have been moved to the machine that uses it.
func issue(caFiles, to transport.TLS, template, old *x509.Certificate) (*x509.Certificate, error) {
	pair, err := readKeyPair(caFiles)
	if err != nil {
		return nil, fmt.Errorf("load CA: %w", err)
	}
	ca := CA{Key: pair.PrivateKey.(crypto.Signer)}
	ca.Certificate, err = x509.ParseCertificate(pair.Certificate[0])
	if err != nil {
		return nil, err
	}
	if template.NotAfter.After(ca.Certificate.NotAfter) {
		template.NotAfter = ca.Certificate.NotAfter
	}
	var public crypto.PublicKey
	if old != nil {
		public = old.PublicKey
	} else {
		key, err := ensureKey(to.KeyFile)
		if err != nil {
			return nil, err
		}
		public = key.Public()
	}
	cert, err := ca.Sign(template, public)
	if err != nil {
		return nil, err
	}
	return cert, writeFile(to.CertFile, EncodePEM(cert), 0o644)
}

// ensureKey reads the key at path, or creates it.
func ensureKey(path string) (crypto.Signer, error) {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		key, text, err := NewKey()
		if err != nil {
			return nil, err
		}
		return key, writeFile(path, text, 0o600)
	}
	der, err := readPEM(path)
	if err != nil {
		return nil, err
	}
	key, err := x509.ParsePKCS8PrivateKey(der)
	if signer, ok := key.(crypto.Signer); ok && err == nil {
		return signer, nil
	}
	return nil, fmt.Errorf("%s is not a PKCS #8 signing key", path)
}

// readKeyPair is like tls.LoadX509KeyPair, but reads the files as readPEM does.
func readKeyPair(from transport.TLS) (tls.Certificate, error) {
	cert, err := textfile.ReadFile(from.CertFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := textfile.ReadFile(from.KeyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(textfile.DecodePEM(cert), textfile.DecodePEM(key))
}

func readCertificate(path string) (*x509.Certificate, error) {
	der, err := readPEM(path)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// readPEM returns the contents of the first PEM block in a file.
func readPEM(path string) ([]byte, error) {
	data, err := textfile.ReadFile(path)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(textfile.DecodePEM(data))
	if block == nil {
		return nil, fmt.Errorf("%s is not a PEM file", path)
	}
	return block.Bytes, nil
}

// writeFile writes a file atomically, because a running process may reload it. The
// file gets exactly the given mode, regardless of the umask.
func writeFile(path string, data []byte, mode fs.FileMode) error {
	temp, err := os.CreateTemp(filepath.Dir(path), ".tmp-")
	if err != nil {
		return err
	}
	if err := temp.Chmod(mode); err != nil {
		return errors.Join(err, temp.Close(), os.Remove(temp.Name()))
	}
	return osutil.ReplaceFile(path, data, temp)
}
