package netstream

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/transport"
)

// peerCertificate is the certificate of a connection's remote side.
type peerCertificate struct {
	presented []*x509.Certificate // the certificate and its intermediates
	usage     x509.ExtKeyUsage
	local     *credentials // what this side presented in the handshake

	// The result of the last successful verification.
	chains  [][]*x509.Certificate
	roots   *x509.CertPool
	expires time.Time // of the chain that expires first

	// certifies checks a claimed identity against the certificate.
	certifies func(claimed transport.Identity) error
}

// verify checks that the certificate chains to the roots in c.
func (p *peerCertificate) verify(c *credentials) error {
	if len(p.presented) == 0 {
		return &tls.CertificateVerificationError{Err: errors.New("no peer certificate")}
	}
	chains, err := c.verify(p.presented, p.usage)
	if err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: p.presented, Err: err}
	}
	p.chains = chains
	p.roots = c.roots
	p.expires = slices.MinFunc(slices.Concat(chains...), byExpiry).NotAfter
	return nil
}

// config returns the settings that listeners and dialers share, for one handshake.
func (r *reloader) config(ctx context.Context, c *credentials) *tls.Config {
	pair := c.pair
	if !isInMemory(pair.PrivateKey) {
		key := pair.PrivateKey.(crypto.Signer) // checked by newCredentials
		pair.PrivateKey = guardedSigner{ctx: ctx, guard: r.signerCalls, key: key, public: pair.Leaf.PublicKey}
	}
	return &tls.Config{
		Certificates:           []tls.Certificate{pair},
		MinVersion:             tls.VersionTLS13,
		CurvePreferences:       keyExchanges,
		NextProtos:             []string{protocolName},
		SessionTicketsDisabled: true, // a resumed session would bypass a CA rotation
	}
}

// isInMemory reports whether key is of a type of the standard library, which only computes. Any
// other key is application code, and may be in a remote key store. Tests replace the function.
var isInMemory = func(key crypto.PrivateKey) bool {
	switch key.(type) {
	case *ecdsa.PrivateKey, *rsa.PrivateKey, ed25519.PrivateKey:
		return true
	}
	return false
}

// serverConfig returns the listener's configuration for one handshake, which stores the dialer's
// certificate in peer.
func (r *reloader) serverConfig(ctx context.Context, peer *peerCertificate, steps *handshakeSteps) *tls.Config {
	c := r.get(ctx)
	config := r.config(ctx, c)
	pair := &config.Certificates[0]
	config.Certificates = nil
	// crypto/tls calls this after any HelloRetryRequest and the key exchange, just before it signs.
	config.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		steps.answered = true
		if !isInMemory(c.pair.PrivateKey) {
			// Suppose that a key store takes 30 ms, and that one step may run at a time. If the
			// wait were part of the step, the listener would complete 33 handshakes per second
			// while its processors are idle. The little work between the signature and the next
			// read needs no step.
			steps.end()
		}
		return pair, nil
	}
	config.ClientAuth = tls.RequireAnyClientCert
	config.VerifyConnection = func(state tls.ConnectionState) error {
		peer.presented = state.PeerCertificates
		peer.usage = x509.ExtKeyUsageClientAuth
		peer.local = c
		return peer.verify(c)
	}
	return config
}

// clientConfig returns the dialer's configuration for one handshake, which stores the listener's
// certificate in peer. Default verification requires a host name, but nodes are
// identified by their certificates, so VerifyConnection checks the chain instead.
func (r *reloader) clientConfig(ctx context.Context, peer *peerCertificate) *tls.Config {
	c := r.get(ctx)
	config := r.config(ctx, c)
	config.InsecureSkipVerify = true
	config.VerifyConnection = func(state tls.ConnectionState) error {
		peer.presented = state.PeerCertificates
		peer.usage = x509.ExtKeyUsageServerAuth
		peer.local = c
		if err := r.checkListenerRole(peer.presented); err != nil {
			return err
		}
		return peer.verify(c)
	}
	return config
}

// checkListenerRole reports a listener that has a client's certificate. Verification would report
// that only as a wrong key usage.
func (r *reloader) checkListenerRole(presented []*x509.Certificate) error {
	if r.cfg.Mapper != nil || len(presented) == 0 {
		return nil
	}
	uris := identityURIs(presented[0])
	if len(uris) != 1 {
		return nil
	}
	if id := parseURI(uris[0]); id.Client != "" {
		return fmt.Errorf("%w: listener has %s certificate %.160s, want a member certificate", errRole, roleOf(id), uris[0])
	}
	return nil
}
