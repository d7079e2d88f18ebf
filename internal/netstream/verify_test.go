package netstream_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"net"
	"net/url"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// keyedCert is a certificate and its private key.
type keyedCert struct {
	*x509.Certificate
	key crypto.Signer
}

func newCurveKey(t *testing.T, curve elliptic.Curve) crypto.Signer {
	key, err := ecdsa.GenerateKey(curve, rand.Reader)
	require.NoError(t, err)
	return key
}

func issuerTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().AddDate(1, 0, 0),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
}

func processTemplate(t *testing.T, id transport.Identity) *x509.Certificate {
	template, err := certs.Template(id, certs.DefaultValidity)
	require.NoError(t, err)
	return template
}

// signCert returns a certificate for key, or for a new P-256 key if it is nil. If issuer is nil,
// the certificate is self-signed.
func signCert(t *testing.T, issuer *keyedCert, template *x509.Certificate, key crypto.Signer) *keyedCert {
	t.Helper()
	if key == nil {
		key = newCurveKey(t, elliptic.P256())
	}
	if issuer == nil {
		issuer = &keyedCert{template, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Certificate, key.Public(), issuer.key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return &keyedCert{cert, key}
}

// forgedIssuer returns an issuer with the name and key ID of ca, but another key.
func forgedIssuer(t *testing.T, ca *keyedCert) *keyedCert {
	template := issuerTemplate(ca.Subject.CommonName)
	template.SubjectKeyId = ca.SubjectKeyId
	return signCert(t, nil, template, nil)
}

func presentedChain(chain ...*keyedCert) tls.Certificate {
	presented := tls.Certificate{PrivateKey: chain[0].key}
	for _, cert := range chain {
		presented.Certificate = append(presented.Certificate, cert.Raw)
	}
	return presented
}

func plainCerts(keyed []*keyedCert) (plain []*x509.Certificate) {
	for _, cert := range keyed {
		plain = append(plain, cert.Certificate)
	}
	return plain
}

// issuedBelow returns a chain for id, with the given number of new intermediates below root.
func issuedBelow(t *testing.T, root *keyedCert, intermediates int, id transport.Identity) []*keyedCert {
	var chain []*keyedCert
	issuer := root
	for i := range intermediates {
		issuer = signCert(t, issuer, issuerTemplate(fmt.Sprint("intermediate ", i)), nil)
		chain = append(chain, issuer)
	}
	chain = append(chain, signCert(t, issuer, processTemplate(t, id), nil))
	slices.Reverse(chain)
	return chain
}

func TestChain_AcceptsLegitimateChains(t *testing.T) {
	// Each case returns the roots, and an issuer followed by the other certificates to present.
	type pki = func(t *testing.T) (roots, issuers []*keyedCert)
	newRoot := func(t *testing.T, name string) *keyedCert { return signCert(t, nil, issuerTemplate(name), nil) }
	for name, build := range map[string]pki{
		"most intermediates, unordered": func(t *testing.T) (roots, issuers []*keyedCert) {
			root := newRoot(t, "root")
			issuers = issuedBelow(t, root, 9, dialerID)[1:]
			slices.Reverse(issuers[2:])
			return []*keyedCert{root}, issuers
		},
		"root and a duplicate included": func(t *testing.T) (roots, issuers []*keyedCert) {
			root := newRoot(t, "root")
			issuer := signCert(t, root, issuerTemplate("issuer"), nil)
			return []*keyedCert{root}, []*keyedCert{issuer, issuer, root}
		},
		"trusted intermediate": func(t *testing.T) (roots, issuers []*keyedCert) {
			root := newRoot(t, "root")
			issuer := signCert(t, root, issuerTemplate("issuer"), nil)
			return []*keyedCert{issuer}, []*keyedCert{issuer, root}
		},
		"cross-signed, with an expired and an untrusted path": func(t *testing.T) (roots, issuers []*keyedCert) {
			root := newRoot(t, "root")
			untrusted := signCert(t, newRoot(t, "other"), issuerTemplate("issuer"), nil)
			template := issuerTemplate("issuer")
			template.NotAfter = time.Now().Add(-time.Minute)
			expired := signCert(t, root, template, untrusted.key)
			bridge := signCert(t, root, issuerTemplate("bridge"), nil)
			valid := signCert(t, bridge, issuerTemplate("issuer"), untrusted.key)
			return []*keyedCert{root}, []*keyedCert{untrusted, expired, valid, bridge}
		},
		"many roots with one name": func(t *testing.T) (roots, issuers []*keyedCert) {
			for range 20 {
				roots = append(roots, newRoot(t, "root"))
			}
			return roots, []*keyedCert{signCert(t, roots[19], issuerTemplate("issuer"), nil)}
		},
		"new root signed by the old one": func(t *testing.T) (roots, issuers []*keyedCert) {
			old, next := newRoot(t, "root"), newRoot(t, "root")
			link := signCert(t, old, issuerTemplate("root"), next.key)
			return []*keyedCert{old}, []*keyedCert{signCert(t, next, issuerTemplate("issuer"), nil), next, link}
		},
		"root reissued with another key ID": func(t *testing.T) (roots, issuers []*keyedCert) {
			root := newRoot(t, "root")
			template := issuerTemplate("root")
			template.SubjectKeyId = []byte("other")
			return []*keyedCert{signCert(t, nil, template, root.key)}, []*keyedCert{signCert(t, root, issuerTemplate("issuer"), nil)}
		},
		"P-384 and P-521": func(t *testing.T) (roots, issuers []*keyedCert) {
			root := signCert(t, nil, issuerTemplate("root"), newCurveKey(t, elliptic.P521()))
			return []*keyedCert{root}, []*keyedCert{signCert(t, root, issuerTemplate("issuer"), newCurveKey(t, elliptic.P384()))}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPlaintext(t, func(t *testing.T, n *testNetwork) {
				roots, issuers := build(t)
				requireConnects(t, n, roots, issuers, nil)
			})
		})
	}
}

// requireConnects connects two endpoints that present a new certificate for key, followed by
// issuers.
func requireConnects(t *testing.T, n *testNetwork, roots, issuers []*keyedCert, key crypto.Signer) {
	credentials := func(id transport.Identity) configOption {
		leaf := signCert(t, issuers[0], processTemplate(t, id), key)
		chain := append([]*keyedCert{leaf}, issuers...)
		return usingCredentials(transport.Credentials{Certificate: presentedChain(chain...), Roots: plainCerts(roots)})
	}
	n.listener(echoHandler, credentials(listenerID))
	requireEchoes(t, n.dialer(credentials(dialerID)).mustDial(t, listenerAddress))
}

func TestChain_AcceptsRSA4096(t *testing.T) {
	testutil.Integration(t) // generating the key takes seconds
	key, err := rsa.GenerateKey(rand.Reader, 4096)
	require.NoError(t, err)
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		chain := []*keyedCert{signCert(t, nil, issuerTemplate("root"), key)}
		for i := range 8 {
			chain = slices.Insert(chain, 0, signCert(t, chain[0], issuerTemplate(fmt.Sprint("intermediate ", i)), key))
		}
		requireConnects(t, n, chain[len(chain)-1:], chain, key)
	})
}

func TestChain_AcceptsCertificateThatIsARoot(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		issuer := signCert(t, nil, issuerTemplate("untrusted"), nil)
		leaf := signCert(t, issuer, processTemplate(t, transport.Identity{Cluster: "billing", Member: true}), nil)
		pinned := usingCredentials(transport.Credentials{Certificate: presentedChain(leaf, issuer), Roots: []*x509.Certificate{leaf.Certificate}})
		n.listener(echoHandler, pinned)
		requireEchoes(t, n.dialer(pinned).mustDial(t, listenerAddress))
	})
}

// Each case is what a peer without a valid key can present. Any attacker can obtain the genuine
// chain by connecting to a member.
func TestChain_RejectsHostileChains(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		root := signCert(t, nil, issuerTemplate("root"), nil)
		genuine := issuedBelow(t, root, 1, transport.Identity{Cluster: "billing", Member: true})
		victim := n.listener(echoHandler, usingCredentials(transport.Credentials{Certificate: presentedChain(genuine...), Roots: []*x509.Certificate{root.Certificate}}))
		copied := []*keyedCert{{genuine[0].Certificate, newCurveKey(t, elliptic.P256())}, genuine[1]}

		// withJunk adds a certificate that is smaller than 8 KiB, but many times as large when
		// parsed.
		withJunk := func(fill func(*x509.Certificate)) []*keyedCert {
			template := issuerTemplate("junk")
			fill(template)
			junk := signCert(t, nil, template, nil)
			require.Less(t, len(junk.Raw), 8<<10)
			return append(slices.Clone(copied), junk)
		}
		const tooLarge = "do not lead to a trusted CA"
		for i, c := range []struct {
			name   string
			chain  []*keyedCert
			reason string
		}{
			{"11 certificates", slices.Repeat(copied[:1], 11), "11 certificates exceeds limit 10"},
			{"200 certificates", slices.Repeat(copied[:1], 200), "TLS handshake exceeds"},
			{"forged issuer", issuedBelow(t, forgedIssuer(t, root), 1, dialerID), "unknown authority"},
			{"copied chain", copied, "invalid signature"},
			{"URIs", withJunk(func(c *x509.Certificate) { c.URIs = slices.Repeat([]*url.URL{{Scheme: "a", Opaque: "b"}}, 500) }), tooLarge},
			{"DNS names", withJunk(func(c *x509.Certificate) { c.DNSNames = slices.Repeat([]string{"a"}, 2000) }), tooLarge},
			{"constraints", withJunk(func(c *x509.Certificate) { c.ExcludedDNSDomains = slices.Repeat([]string{"a"}, 1500) }), tooLarge},
			{"subject", withJunk(func(c *x509.Certificate) { c.Subject.Country = slices.Repeat([]string{"a"}, 350) }), tooLarge},
			{"long OID", withJunk(func(c *x509.Certificate) {
				c.UnknownExtKeyUsage = []asn1.ObjectIdentifier{slices.Repeat([]int{1}, 7000)}
			}), tooLarge},
		} {
			config := rawTLS(presentedChain(c.chain...))
			time.Sleep(netstream.LogInterval + time.Second)
			before := len(victim.log.String())
			_, err := tls.Client(n.rawDial(attackerAddress), config).Read(make([]byte, 1))
			require.Error(t, err, c.name)
			synctest.Wait()
			require.Contains(t, victim.log.String()[before:], c.reason, c.name)

			address := fmt.Sprintf("10.0.1.%d:7400", i)
			n.rawListener(address, func(conn net.Conn) { _ = tls.Server(conn, config).Handshake() })
			err = victim.dialError(t, address)
			require.ErrorIs(t, err, netstream.ErrRejected, c.name)
			require.ErrorContains(t, err, c.reason, c.name)
		}
	})
}

func TestHandshake_RefusesExpensiveKeyExchanges(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		victim := n.listener(forbiddenHandler(t))
		config := rawTLS(n.credentials(dialerID).Certificate)
		config.CurvePreferences = []tls.CurveID{tls.CurveP384, tls.CurveP521}
		require.ErrorContains(t, tls.Client(n.rawDial(attackerAddress), config).Handshake(), "handshake failure")
		n.rawListener(attackerAddress, func(conn net.Conn) { _ = tls.Server(conn, config).Handshake() })
		requireRejectedError(t, victim.dialError(t, attackerAddress), netstream.CodeHandshake, "handshake failure")
	})
}
