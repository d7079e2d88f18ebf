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

func notYetValid(cert *x509.Certificate) bool { return time.Now().Before(cert.NotBefore) }

// trusts reports whether chain is valid now under the roots of c.
func (c *credentials) trusts(chain []*x509.Certificate) bool {
	_, err := c.verify(chain, x509.ExtKeyUsageAny)
	return err == nil
}

// postdated reports whether c's own chain needs a certificate that is not valid yet.
func (c *credentials) postdated() bool {
	return slices.ContainsFunc(chainInUse(c.chain, c.rootList), notYetValid) && !c.trusts(c.chain)
}

// replaceWith returns the credentials to use when c is in use and next has been read. That is next,
// except that a part which is not valid yet does not replace one that is.
//
// Suppose that the clock of a CA is two minutes ahead. If the process used a rotated certificate at
// once, its peers would reject it for that long. Other changes of the roots take effect regardless,
// so that a CA can be added or withdrawn meanwhile. A result other than next has no file
// timestamps, so each later check reads the files and decides again.
func (c *credentials) replaceWith(next *credentials) (*credentials, error) {
	use := transport.Credentials{Certificate: next.pair, Roots: slices.Clone(next.rootList)}
	keepChain := next.postdated() && !c.postdated() && time.Now().Before(c.expiry.Certificate)
	var needed []*x509.Certificate
	if keepChain {
		use.Certificate = c.pair
		if !next.trusts(c.chain) { // the CA changes too, and the peers also keep their old certificates
			needed = chainInUse(c.chain, c.rootList)
		}
	}
	for _, root := range c.rootList {
		awaitsRotation := slices.ContainsFunc(next.rootList, func(rotated *x509.Certificate) bool {
			return notYetValid(rotated) && bytes.Equal(rotated.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo)
		})
		if (awaitsRotation || slices.Contains(needed, root)) && !slices.ContainsFunc(use.Roots, root.Equal) {
			use.Roots = append(use.Roots, root)
		}
	}
	if !keepChain && len(use.Roots) == len(next.rootList) {
		return next, nil
	}
	return newCredentials(use)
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
