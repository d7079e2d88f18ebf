package transport

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// TLS configures mutual TLS for a node or client. The zero value is invalid: set all
// three files or use [Insecure].
//
// A node's certificate must have the URI SAN returned by [NodeURI] and allow both
// server and client authentication. A client's must have the one returned by
// [ClientURI] or [AdminURI] and allow client authentication. Host names and revocation
// lists are not checked. A certificate is trusted until it expires or its CA is removed
// from CAFile.
//
// Changed files are reloaded at the next handshake. Established connections are
// not affected.
type TLS struct {
	// CAFile is the path of the trusted CA certificates in PEM format. During a CA
	// rotation, it should contain both the old and the new CA.
	CAFile string
	// CertFile is the path of the PEM certificate, followed by any
	// intermediates.
	CertFile string
	// KeyFile is the path of the PEM private key.
	KeyFile string

	insecure bool
}

// Insecure disables TLS. Anyone with network access can then read or modify
// traffic and impersonate any node.
var Insecure = TLS{insecure: true}

// IsInsecure reports whether t equals [Insecure].
func (t TLS) IsInsecure() bool { return t == TLS{insecure: true} }

// Validate checks that t is [Insecure] or specifies all three files. It does not
// read the files.
func (t TLS) Validate() error {
	if t.IsInsecure() {
		return nil
	}
	var missing []string
	for _, file := range []struct{ name, path string }{
		{"CAFile", t.CAFile}, {"CertFile", t.CertFile}, {"KeyFile", t.KeyFile},
	} {
		if file.path == "" {
			missing = append(missing, file.name)
		}
	}
	switch {
	case t.insecure:
		return errors.New("TLS files cannot be combined with Insecure")
	case len(missing) == 3:
		return errors.New("TLS is not set: specify CAFile, CertFile and KeyFile, or use transport.Insecure for plaintext")
	case len(missing) > 0:
		return fmt.Errorf("TLS is missing %s", strings.Join(missing, " and "))
	}
	return nil
}

// Check validates t, reads its files and verifies that the certificate names the
// given cluster and node. [NewTCP] performs the same checks.
func (t TLS) Check(cluster string, node uint64) error {
	if err := t.Validate(); err != nil || t.IsInsecure() {
		return err
	}
	self, err := NodeURI(cluster, node)
	if err != nil {
		return err
	}
	_, err = t.load(self)
	return err
}

// ClientIdentity reads the files and returns the identity in a client or admin
// certificate, or the zero Identity if t is [Insecure]. An empty cluster matches any
// cluster name. The error wraps [ErrInvalid] if a file is unusable or the certificate
// is for a node or another cluster.
func (t TLS) ClientIdentity(cluster string) (Identity, error) {
	if t.IsInsecure() {
		return Identity{}, nil
	}
	if err := t.Validate(); err != nil {
		return Identity{}, invalid(err)
	}
	loaded, err := t.read()
	if err != nil {
		return Identity{}, invalid(err)
	}
	var id Identity
	for _, uri := range identityURIs(loaded.pair.Leaf) {
		id = splitURI(uri)
	}
	id.Cluster, id.Client = cmp.Or(cluster, id.Cluster, "<cluster>"), cmp.Or(id.Client, "<name>")
	if err := checkURI(loaded.pair.Leaf, id.clientURI()); err != nil {
		return Identity{}, fmt.Errorf("%w: CertFile: %w", ErrInvalid, err)
	}
	if _, err := id.URI(); err != nil {
		return Identity{}, err
	}
	return id, nil
}

// maxNameBytes is the maximum length of a cluster or client name in a certificate.
const maxNameBytes = 64

// NodeURI returns the URI SAN that identifies a node:
// palisade://<cluster>/<node>. A certificate must have exactly one URI with this
// scheme.
//
// The cluster name must be 1 to 64 bytes long and consist of dot-separated labels
// of ASCII letters, digits, '-' and '_'. The node ID must be nonzero. Otherwise
// the error wraps [ErrInvalid].
func NodeURI(cluster string, node uint64) (string, error) {
	if err := checkName("cluster", cluster); err != nil {
		return "", err
	}
	if node == 0 {
		return "", fmt.Errorf("%w: node ID is zero", ErrInvalid)
	}
	return fmt.Sprintf("%s://%s/%d", uriScheme, cluster, node), nil
}

// ClientURI returns the URI SAN that identifies a client:
// palisade://<cluster>/client/<name>. Any number of processes may share it. Both
// names must follow the rules for cluster names in [NodeURI]. Otherwise the error
// wraps [ErrInvalid].
func ClientURI(cluster, name string) (string, error) {
	return Identity{Cluster: cluster, Client: name}.checkedClientURI()
}

// AdminURI returns the URI SAN that identifies an administrator:
// palisade://<cluster>/admin/<name>. An administrator is a client that may also change
// the cluster's membership. Names and errors are the same as for [ClientURI].
func AdminURI(cluster, name string) (string, error) {
	return Identity{Cluster: cluster, Client: name, Admin: true}.checkedClientURI()
}

func (id Identity) checkedClientURI() (string, error) {
	if err := errors.Join(checkName("cluster", id.Cluster), checkName(id.clientRole(), id.Client)); err != nil {
		return "", err
	}
	return id.clientURI(), nil
}

func (id Identity) clientURI() string {
	return uriScheme + "://" + id.Cluster + "/" + id.clientRole() + "/" + id.Client
}

func (id Identity) clientRole() string {
	if id.Admin {
		return "admin"
	}
	return "client"
}

const uriScheme = "palisade"

func checkName(field, name string) error {
	illegal := strings.ContainsFunc(name, func(r rune) bool {
		letter := 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9'
		return !letter && !strings.ContainsRune("-_.", r)
	})
	if illegal || slices.Contains(strings.Split(name, "."), "") || len(name) > maxNameBytes {
		return fmt.Errorf("%w: %s name %q is not valid in a certificate: "+
			"want 1 to %d bytes of dot-separated ASCII letters, digits, '-' and '_'", ErrInvalid, field, name, maxNameBytes)
	}
	return nil
}

// splitURI returns the identity in uri, unvalidated and without the node ID.
func splitURI(uri string) Identity {
	_, rest, _ := strings.Cut(uri, "://")
	cluster, path, _ := strings.Cut(rest, "/")
	if role, name, _ := strings.Cut(path, "/"); role == "client" || role == "admin" {
		return Identity{Cluster: cluster, Client: name, Admin: role == "admin"}
	}
	return Identity{Cluster: cluster}
}

// roleOf returns "admin", "client" or "node".
func roleOf(uri string) string {
	if id := splitURI(uri); id.Client != "" {
		return id.clientRole()
	}
	return "node"
}

var errRole = errors.New("wrong certificate role")

// credentials is an immutable, parsed snapshot of the TLS files.
type credentials struct {
	pair  tls.Certificate
	roots *x509.CertPool
}

// parseCredentials parses PEM data and checks that the key matches the
// certificate.
func parseCredentials(ca, cert, key []byte) (*credentials, error) {
	roots, err := parseRoots(ca)
	if err != nil {
		return nil, fmt.Errorf("CAFile: %w", err)
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("CertFile and KeyFile: %w", err)
	}
	if pair.Leaf, err = x509.ParseCertificate(pair.Certificate[0]); err != nil {
		return nil, fmt.Errorf("CertFile: %w", err)
	}
	return &credentials{pair: pair, roots: roots}, nil
}

// parseRoots parses PEM certificates. Unlike AppendCertsFromPEM, it fails on an
// invalid certificate or a truncated final block, so a partly written certificate
// is not silently dropped.
func parseRoots(text []byte) (*x509.CertPool, error) {
	roots, found := x509.NewCertPool(), 0
	for {
		block, rest := pem.Decode(text)
		if block == nil {
			break
		}
		if block.Type != "CERTIFICATE" {
			return nil, fmt.Errorf("unexpected PEM block of type %s", block.Type)
		}
		root, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		roots.AddCert(root)
		found++
		text = rest
	}
	switch {
	case bytes.Contains(text, []byte("-----BEGIN")):
		return nil, errors.New("last certificate is truncated or corrupt")
	case found == 0:
		return nil, errors.New("no PEM certificates found")
	}
	return roots, nil
}

// identityURIs returns the certificate's URI SANs that have uriScheme.
func identityURIs(certificate *x509.Certificate) []string {
	var named []string
	for _, uri := range certificate.URIs {
		if strings.EqualFold(uri.Scheme, uriScheme) {
			named = append(named, uri.String())
		}
	}
	return named
}

// checkURI checks that want is the certificate's only identity.
func checkURI(certificate *x509.Certificate, want string) error {
	named := identityURIs(certificate)
	switch {
	case len(named) == 0:
		return fmt.Errorf("certificate has no %s URI SAN, want %s", roleOf(want), want)
	case len(named) > 1:
		return fmt.Errorf("certificate has %d %s URI SANs, want only %s", len(named), roleOf(want), want)
	case roleOf(named[0]) != roleOf(want):
		return fmt.Errorf("%w: got %s certificate %s, want %s certificate %s", errRole, roleOf(named[0]), named[0], roleOf(want), want)
	case splitURI(named[0]).Cluster != splitURI(want).Cluster:
		return fmt.Errorf("certificate is for %s, want %s: wrong cluster name", named[0], want)
	case named[0] != want:
		return fmt.Errorf("certificate is for %s, want %s", named[0], want)
	}
	return nil
}

// equal reports whether c and other are equivalent. Equal certificates imply
// equal keys.
func (c *credentials) equal(other *credentials) bool {
	return slices.EqualFunc(c.pair.Certificate, other.pair.Certificate, bytes.Equal) && c.roots.Equal(other.roots)
}

// expired reports whether now is outside the certificate's validity period.
func (c *credentials) expired(now time.Time) bool {
	return now.Before(c.pair.Leaf.NotBefore) || now.After(c.pair.Leaf.NotAfter)
}

// server returns the listener's TLS configuration.
func (c *credentials) server() *tls.Config {
	return &tls.Config{
		Certificates: []tls.Certificate{c.pair},
		ClientAuth:   tls.RequireAndVerifyClientCert,
		ClientCAs:    c.roots,
		MinVersion:   tls.VersionTLS13,
		NextProtos:   protocols(),
		// A resumed session would bypass a CA rotation.
		SessionTicketsDisabled: true,
	}
}

// client returns the dialer's TLS configuration. Default verification requires a
// host name, but nodes are identified by URI SAN, so VerifyConnection checks the
// chain instead.
func (c *credentials) client(kind Kind) *tls.Config {
	return &tls.Config{
		Certificates:           []tls.Certificate{c.pair},
		InsecureSkipVerify:     true, // see VerifyConnection
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{kind.protocol()},
		SessionTicketsDisabled: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			chain := state.PeerCertificates
			if len(chain) == 0 {
				return &tls.CertificateVerificationError{Err: errors.New("no peer certificate")}
			}
			// Verify would report a client certificate only as a key usage error.
			if uris := identityURIs(chain[0]); len(uris) == 1 && roleOf(uris[0]) != "node" {
				return fmt.Errorf("%w: listener has %s certificate %.160s, want a node certificate", errRole, roleOf(uris[0]), uris[0])
			}
			intermediates := x509.NewCertPool()
			for _, certificate := range chain[1:] {
				intermediates.AddCert(certificate)
			}
			_, err := chain[0].Verify(x509.VerifyOptions{
				Roots: c.roots, Intermediates: intermediates,
				KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
			})
			if err != nil {
				return &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: err}
			}
			return nil
		},
	}
}

// mtimeGranularity is the coarsest expected resolution of file timestamps. A file
// modified less than this long ago may change again without a new timestamp.
const mtimeGranularity = 2 * time.Second

// credentialsSource loads the TLS files and reloads them when they change. If
// they are invalid, for example midway through a rotation, it keeps the previous
// credentials. It is safe for concurrent use.
type credentialsSource struct {
	files  TLS
	self   string // local URI SAN
	logger *slog.Logger

	mu      sync.Mutex
	current *credentials // never nil after newCredentialsSource
	loaded  []fs.FileInfo
	settled bool   // all mtimes in loaded were at least mtimeGranularity old
	lastErr string // last load error, to avoid logging it repeatedly
}

func newCredentialsSource(files TLS, self string, logger *slog.Logger) (*credentialsSource, error) {
	s := &credentialsSource{files: files, self: self, logger: logger}
	infos, err := s.stat()
	if err != nil {
		return nil, err
	}
	if s.current, err = s.files.load(s.self); err != nil {
		return nil, err
	}
	s.recordLocked(infos)
	s.warnIfExpiredLocked()
	return s, nil
}

// get returns the most recent valid credentials. Each call stats all three files.
func (s *credentialsSource) get() *credentials {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Stat before reading, so the next call detects a change between the two.
	infos, err := s.stat()
	if err == nil && s.settled && sameFiles(s.loaded, infos) {
		return s.current
	}
	var next *credentials
	if err == nil {
		next, err = s.files.load(s.self)
	}
	if err != nil {
		s.settled = false // the cause, such as a lack of file descriptors, may be temporary
		if text := err.Error(); text != s.lastErr {
			s.lastErr = text
			s.logger.Warn("transport: failed to reload TLS files; keeping previous credentials", "err", err)
		}
		return s.current
	}
	s.lastErr = ""
	s.recordLocked(infos)
	if changed := !next.equal(s.current); changed {
		s.current = next
		s.logger.Info("transport: reloaded TLS files", "expires", next.pair.Leaf.NotAfter)
		s.warnIfExpiredLocked()
	}
	return s.current
}

// recordLocked saves the metadata of the files just loaded.
func (s *credentialsSource) recordLocked(infos []fs.FileInfo) {
	s.loaded, s.settled = infos, true
	for _, file := range infos {
		if time.Since(file.ModTime()) < mtimeGranularity {
			s.settled = false
		}
	}
}

// warnIfExpiredLocked warns if the certificate is outside its validity period.
// The certificate is still used, because the local clock may be wrong.
func (s *credentialsSource) warnIfExpiredLocked() {
	if leaf := s.current.pair.Leaf; s.current.expired(time.Now()) {
		s.logger.Warn("transport: certificate is expired or not yet valid; peers will reject it",
			"file", s.files.CertFile, "notBefore", leaf.NotBefore, "notAfter", leaf.NotAfter)
	}
}

func (t TLS) paths() []string { return []string{t.CAFile, t.CertFile, t.KeyFile} }

func (s *credentialsSource) stat() ([]fs.FileInfo, error) {
	var infos []fs.FileInfo
	for _, path := range s.files.paths() {
		info, err := os.Stat(path)
		if err != nil {
			return nil, fmt.Errorf("transport: TLS: %w", err)
		}
		infos = append(infos, info)
	}
	return infos, nil
}

// load reads the credentials and checks that the certificate has the URI self.
func (t TLS) load(self string) (*credentials, error) {
	loaded, err := t.read()
	if err != nil {
		return nil, err
	}
	if err := checkURI(loaded.pair.Leaf, self); err != nil {
		return nil, fmt.Errorf("transport: TLS: CertFile: %w", err)
	}
	return loaded, nil
}

func (t TLS) read() (*credentials, error) {
	var texts [][]byte
	for _, path := range t.paths() {
		text, err := readLimited(path)
		if err != nil {
			return nil, fmt.Errorf("transport: TLS: %w", err)
		}
		texts = append(texts, text)
	}
	loaded, err := parseCredentials(texts[0], texts[1], texts[2])
	if err != nil {
		return nil, fmt.Errorf("transport: TLS: %w", err)
	}
	return loaded, nil
}

// maxCredentialsBytes is the maximum size of each TLS file.
const maxCredentialsBytes = 1 << 20

// readLimited reads a file of at most maxCredentialsBytes.
func readLimited(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxCredentialsBytes+1))
	if err == nil && len(text) > maxCredentialsBytes {
		err = fmt.Errorf("%s is longer than %d bytes", path, maxCredentialsBytes)
	}
	return text, err
}

// sameFiles reports whether the files' identities, sizes and modification times
// are unchanged.
func sameFiles(a, b []fs.FileInfo) bool {
	for i := range a {
		if !os.SameFile(a[i], b[i]) || a[i].Size() != b[i].Size() || !a[i].ModTime().Equal(b[i].ModTime()) {
			return false
		}
	}
	return true
}
