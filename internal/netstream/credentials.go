package netstream

import (
	"bytes"
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	"github.com/palisade-go/palisade/transport"
)

// credentials is an immutable, validated form of Credentials.
type credentials struct {
	pair     tls.Certificate
	chain    []*x509.Certificate // pair.Certificate, parsed
	roots    *x509.CertPool      // never nil, which would select the system roots
	rootList []*x509.Certificate // a CertPool cannot be listed
	expiry   transport.Expiry
	// files describes the files that were read. It is nil for a Source, and if a file could change
	// without a new timestamp.
	files []fs.FileInfo
}

func newCredentials(from transport.Credentials) (*credentials, error) {
	switch {
	case len(from.Roots) == 0 || slices.Contains(from.Roots, nil):
		return nil, errors.New("no trusted CAs: Roots is empty or contains nil")
	case len(from.Certificate.Certificate) == 0:
		return nil, errors.New("no certificate")
	}
	c := &credentials{pair: from.Certificate, roots: newPool(from.Roots), rootList: slices.Clone(from.Roots)}
	c.pair.Certificate = nil
	for _, der := range from.Certificate.Certificate {
		cert, err := x509.ParseCertificate(bytes.Clone(der))
		if err != nil {
			return nil, err
		}
		c.chain = append(c.chain, cert)
		c.pair.Certificate = append(c.pair.Certificate, cert.Raw)
	}
	c.pair.Leaf = c.chain[0]
	c.expiry = newExpiry(c.chain, from.Roots)
	key, isSigner := c.pair.PrivateKey.(crypto.Signer)
	public, ok := c.pair.Leaf.PublicKey.(interface{ Equal(crypto.PublicKey) bool })
	if !isSigner || !ok || !public.Equal(key.Public()) {
		return nil, errors.New("private key is missing or does not match the certificate")
	}
	return c, nil
}

func newPool(certs []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, cert := range certs {
		pool.AddCert(cert)
	}
	return pool
}

// equal reports whether c and other have the same certificates and roots.
func (c *credentials) equal(other *credentials) bool {
	return c.sameChain(other) && c.roots.Equal(other.roots)
}

// sameChain reports whether c and other have the same certificate and intermediates.
func (c *credentials) sameChain(other *credentials) bool {
	return slices.EqualFunc(c.pair.Certificate, other.pair.Certificate, bytes.Equal)
}

// checkReplacement returns an error if next must not replace c, the credentials in use. The rule is
// that next must pass each check that c passes now. The process needs the given key usages.
//
// Suppose that the members share their files, and someone installs an expired certificate or the
// wrong CA file. If the members used those, they would all reject each other within a minute. The
// same would happen for two minutes after a rotation, if the clock of the CA is that far ahead.
//
// A check that c fails too is skipped. A process may trust only the CA of its peers and not its own
// issuer, or its clock may be wrong, and it must still be able to rotate its certificate.
func (c *credentials) checkReplacement(next *credentials, usages []x509.ExtKeyUsage) error {
	checks := []func(*credentials) error{
		(*credentials).checkValidity,
		func(checked *credentials) error { return checked.checkUsages(usages) },
		func(checked *credentials) error { return checked.checkTrusted(usages) },
	}
	// The certificates of the peers may come from another CA than this process's. If a renewal of
	// that CA is not valid yet, the checks above pass, but this process would reject those peers.
	for _, root := range next.rootList {
		checks = append(checks, func(checked *credentials) error { return checked.checkRootValidity(root) })
	}
	for _, check := range checks {
		if err := check(next); err != nil && check(c) == nil {
			return err
		}
	}
	return nil
}

// checkPeriod returns an error unless cert is in its validity period. Unlike the error of package
// x509, it omits the current time, so that the reloader can tell that it has already logged it.
func checkPeriod(cert *x509.Certificate) error {
	switch now := time.Now(); {
	case now.Before(cert.NotBefore):
		return fmt.Errorf("certificate %q is not valid until %s", cert.Subject, cert.NotBefore.Format(time.RFC3339))
	case now.After(cert.NotAfter):
		return fmt.Errorf("certificate %q has expired at %s", cert.Subject, cert.NotAfter.Format(time.RFC3339))
	}
	return nil
}

// checkValidity returns an error if c's own chain needs a certificate that has expired or is not
// valid yet.
func (c *credentials) checkValidity() error {
	if _, err := c.verify(c.chain, x509.ExtKeyUsageAny); err == nil {
		return nil // possibly through another root than that of chainInUse
	}
	for _, cert := range chainInUse(c.chain, c.rootList) {
		if err := checkPeriod(cert); err != nil {
			return err
		}
	}
	return nil
}

// checkUsages returns an error unless c's own certificate allows all usages.
func (c *credentials) checkUsages(usages []x509.ExtKeyUsage) error {
	allowed := c.pair.Leaf.ExtKeyUsage
	if len(allowed) == 0 || slices.Contains(allowed, x509.ExtKeyUsageAny) {
		return nil
	}
	for _, usage := range usages {
		if !slices.Contains(allowed, usage) {
			return errors.New("certificate lacks an extended key usage; every process needs clientAuth, and members also need serverAuth")
		}
	}
	return nil
}

// checkTrusted returns an error if a peer with the roots of c would reject c's own chain.
func (c *credentials) checkTrusted(usages []x509.ExtKeyUsage) error {
	for _, usage := range usages {
		if _, err := c.verify(c.chain, usage); err != nil {
			return fmt.Errorf("the trusted CAs reject this process's own certificate: %w; while you change the CA, trust both the old and the new one", err)
		}
	}
	return nil
}

// checkRootValidity returns an error unless c has a root with the key of ca that is valid now.
func (c *credentials) checkRootValidity(ca *x509.Certificate) error {
	for _, root := range c.rootList {
		if bytes.Equal(root.RawSubjectPublicKeyInfo, ca.RawSubjectPublicKeyInfo) && checkPeriod(root) == nil {
			return nil
		}
	}
	return fmt.Errorf("CA %q has expired or is not valid yet", ca.Subject)
}

// The notice periods begin after cert-manager (at 2/3 of the lifetime) and SPIRE (at 1/2, and
// at 5/6 for a CA) would have rotated a certificate.
const (
	leafNoticeDivisor = 4
	caNoticeDivisor   = 10
	maxNotice         = 30 * 24 * time.Hour
)

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// chainInUse returns chain up to the first certificate that one of roots has issued, followed by
// that root. It returns all of chain if there is none.
func chainInUse(chain, roots []*x509.Certificate) []*x509.Certificate {
	for i, cert := range chain {
		issuers := slices.DeleteFunc(slices.Clone(roots), func(root *x509.Certificate) bool {
			return !bytes.Equal(cert.RawIssuer, root.RawSubject) || cert.CheckSignatureFrom(root) != nil
		})
		if len(issuers) > 0 { // later certificates, such as a cross-signed root, are not needed
			return append(chain[:i+1:i+1], slices.MaxFunc(issuers, byExpiry))
		}
	}
	return chain
}

func newExpiry(chain, roots []*x509.Certificate) transport.Expiry {
	chain = chainInUse(chain, roots)
	rotateBy := func(cert *x509.Certificate, divisor time.Duration) time.Time {
		return cert.NotAfter.Add(-min(cert.NotAfter.Sub(cert.NotBefore)/divisor, maxNotice))
	}
	due := []time.Time{rotateBy(chain[0], leafNoticeDivisor), rotateBy(slices.MaxFunc(roots, byExpiry), caNoticeDivisor)}
	for _, ca := range chain[1:] {
		due = append(due, rotateBy(ca, caNoticeDivisor))
	}
	return transport.Expiry{
		Certificate: slices.MinFunc(chain, byExpiry).NotAfter,
		Roots:       slices.MinFunc(roots, byExpiry).NotAfter,
		RotateBy:    slices.MinFunc(due, time.Time.Compare),
	}
}

// A guard runs code that may block forever. Its capacity limits the goroutines that blocked calls
// can hold.
type guard chan struct{}

// call runs fn in a new goroutine and converts a panic to an error. It returns when fn
// does, ctx is done or timeout has passed.
func call[T any](ctx context.Context, g guard, timeout time.Duration, fn func(context.Context) (T, error)) (zero T, _ error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case g <- struct{}{}:
	case <-ctx.Done():
		return zero, fmt.Errorf("earlier calls have not returned: %w", ctx.Err())
	}
	var value T
	done := make(chan error, 1)
	go func() {
		err := errors.New("call exited its goroutine")
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("panic: %v", p)
			}
			<-g
			done <- err
		}()
		value, err = fn(ctx)
		_ = errors.Is(err, context.Canceled) // if err holds a nil pointer, panic here instead of in a caller
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return zero, fmt.Errorf("call did not return: %w", ctx.Err())
	}
}

// guardedSigner keeps a private key, which may be in a remote key store, from blocking
// its caller after ctx is done.
type guardedSigner struct {
	ctx    context.Context
	guard  guard
	key    crypto.Signer
	public crypto.PublicKey
}

// Public implements crypto.Signer.
func (s guardedSigner) Public() crypto.PublicKey { return s.public }

// Sign implements crypto.Signer.
func (s guardedSigner) Sign(rand io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	return call(s.ctx, s.guard, handshakeCallTimeout, func(context.Context) ([]byte, error) {
		return s.key.Sign(rand, digest, opts)
	})
}
