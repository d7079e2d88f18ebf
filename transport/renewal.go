package transport

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"github.com/fxamacker/cbor/v2"
)

// A renewal presents a new certificate on an open stream. It follows the exported authenticators
// of RFC 9261, which crypto/tls does not implement. The keys are part of the wire format.
//
// Without renewals, a stream would close when the certificate from its handshake expires, although
// the peer has had a new one for long. If the members share a certificate, all their streams close
// at that instant. A new stream takes three round trips, so between regions the followers would
// miss heartbeats for more than an election timeout, after every rotation.
type renewal struct {
	Certificates [][]byte `cbor:"1,keyasint"` // DER; the certificate and its intermediates
	Signature    []byte   `cbor:"2,keyasint"` // of signedMessage, with the certificate's key
}

const (
	// maxRenewalBytes is the maximum size of an encoded renewal.
	maxRenewalBytes = 16 << 10

	// The labels of the keying material that each side signs, and its size.
	dialerRenewalLabel   = "EXPORTER-palisade dialer renewal"
	listenerRenewalLabel = "EXPORTER-palisade listener renewal"
	renewalSecretBytes   = 32
)

// signedMessage returns what one side of conn signs to prove that it has a certificate's key: its
// label, the connection's keying material for that label (RFC 8446, section 7.5), and the
// certificate.
//
// Suppose that a thief has opened a stream with a stolen key, and its certificate is about to
// expire. Certificates are public, so the thief can get the new one, and must be asked for a
// signature. It can receive a renewal on another stream, so the signature must depend on the
// connection. If the members share a certificate, the renewal that it receives on this stream has
// the identity that it needs, so the signature must also depend on the side.
func signedMessage(conn *tls.Conn, byDialer bool, certificate []byte) ([]byte, error) {
	label := listenerRenewalLabel
	if byDialer {
		label = dialerRenewalLabel
	}
	state := conn.ConnectionState()
	secret, err := state.ExportKeyingMaterial(label, nil, renewalSecretBytes)
	if err != nil {
		return nil, err
	}
	return slices.Concat([]byte(label), secret, certificate), nil
}

// signatureScheme returns the algorithm with which a key signs renewals, and the options that
// select it. They are those that TLS 1.3 uses for the key, so any key store that works in a
// handshake supports them.
func signatureScheme(key crypto.PublicKey) (x509.SignatureAlgorithm, crypto.SignerOpts, error) {
	switch key := key.(type) {
	case ed25519.PublicKey:
		return x509.PureEd25519, crypto.Hash(0), nil
	case *rsa.PublicKey:
		return x509.SHA256WithRSAPSS, &rsa.PSSOptions{SaltLength: rsa.PSSSaltLengthEqualsHash, Hash: crypto.SHA256}, nil
	case *ecdsa.PublicKey:
		switch key.Curve {
		case elliptic.P256():
			return x509.ECDSAWithSHA256, crypto.SHA256, nil
		case elliptic.P384():
			return x509.ECDSAWithSHA384, crypto.SHA384, nil
		case elliptic.P521():
			return x509.ECDSAWithSHA512, crypto.SHA512, nil
		}
	}
	return 0, nil, fmt.Errorf("unsupported key of type %T", key)
}

// signRenewal returns the encoded renewal with which one side of conn presents chain.
func signRenewal(conn *tls.Conn, byDialer bool, chain [][]byte, key crypto.Signer) ([]byte, error) {
	message, err := signedMessage(conn, byDialer, chain[0])
	if err != nil {
		return nil, err
	}
	_, options, err := signatureScheme(key.Public())
	if err != nil {
		return nil, err
	}
	signature, err := crypto.SignMessage(key, rand.Reader, message, options)
	if err != nil {
		return nil, err
	}
	payload, err := cbor.Marshal(renewal{Certificates: chain, Signature: signature})
	if err != nil {
		return nil, err
	}
	if len(payload) > maxRenewalBytes {
		return nil, fmt.Errorf("certificate and intermediates exceed %d bytes", maxRenewalBytes)
	}
	return payload, nil
}

// parseRenewal decodes a renewal and its certificates, of which there is at least one.
func parseRenewal(payload []byte) (renewal, []*x509.Certificate, error) {
	var r renewal
	if err := decoder.Unmarshal(payload, &r); err != nil {
		return renewal{}, nil, fmt.Errorf("malformed renewal: %w", err)
	}
	if len(r.Certificates) == 0 {
		return renewal{}, nil, errors.New("malformed renewal: no certificate")
	}
	var chain []*x509.Certificate
	for _, der := range r.Certificates {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return renewal{}, nil, fmt.Errorf("malformed renewal: %w", err)
		}
		chain = append(chain, certificate)
	}
	return r, chain, nil
}

// checkSignature checks that one side of conn has signed r with the key of certificate.
func (r renewal) checkSignature(conn *tls.Conn, byDialer bool, certificate *x509.Certificate) error {
	message, err := signedMessage(conn, byDialer, certificate.Raw)
	if err != nil {
		return err
	}
	algorithm, _, err := signatureScheme(certificate.PublicKey)
	if err != nil {
		return err
	}
	if err := certificate.CheckSignature(algorithm, message, r.Signature); err != nil {
		return fmt.Errorf("renewal has an invalid signature: %w", err)
	}
	return nil
}
