package transport_test

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"io"
	"math"
	"math/big"
	"net"
	"net/url"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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

// signCert returns a certificate for key, or for a new P-256 key if it is nil. If issuer is nil, the
// certificate is self-signed.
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

// requireConnects connects two endpoints that present a new certificate for key, followed by issuers.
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

// hugeRSAKey is the most expensive key that crypto/tls accepts. Its signatures are invalid.
type hugeRSAKey struct{}

const hugeRSABytes = 8192 / 8

func (hugeRSAKey) Public() crypto.PublicKey {
	return &rsa.PublicKey{N: new(big.Int).SetBytes(bytes.Repeat([]byte{0xfb}, hugeRSABytes)), E: math.MaxInt32}
}

func (hugeRSAKey) Sign(io.Reader, []byte, crypto.SignerOpts) ([]byte, error) {
	return bytes.Repeat([]byte{0x7b}, hugeRSABytes), nil
}

// withHugeSignature replaces the signature of cert, which must be an RSA signature.
func withHugeSignature(t *testing.T, cert *keyedCert) *keyedCert {
	var fields struct {
		Signed, Algorithm asn1.RawValue
		Signature         asn1.BitString
	}
	_, err := asn1.Unmarshal(cert.Raw, &fields)
	require.NoError(t, err)
	signature, _ := hugeRSAKey{}.Sign(nil, nil, nil)
	fields.Signature = asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}
	der, err := asn1.Marshal(fields)
	require.NoError(t, err)
	changed, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return &keyedCert{changed, cert.key}
}

// hostileChain is what a peer without a valid key can present.
type hostileChain struct {
	name   string
	chain  []*keyedCert
	reason string
}

// hostileChains returns chains for a victim that trusts root. genuine is a valid chain, which any
// attacker can obtain by connecting to a member.
func hostileChains(t *testing.T, root *keyedCert, genuine []*keyedCert) []hostileChain {
	const unknown = "unknown authority"
	// candidates returns a leaf and count certificates that all have the name and key of its issuer.
	candidates := func(count int, name string, issuerKey, candidateKey crypto.Signer) []*keyedCert {
		issuer := signCert(t, nil, issuerTemplate(name), issuerKey)
		chain := []*keyedCert{signCert(t, issuer, processTemplate(t, dialerID), nil)}
		// Short names and signatures let 70 certificates fit into a handshake.
		_, signerKey, err := ed25519.GenerateKey(rand.Reader)
		require.NoError(t, err)
		signer := &keyedCert{issuerTemplate("s"), signerKey}
		template := issuerTemplate(name)
		template.SubjectKeyId = []byte{1}
		for range count {
			chain = append(chain, signCert(t, signer, template, candidateKey))
		}
		return chain
	}
	p521 := newCurveKey(t, elliptic.P521())
	rsaKey, err := rsa.GenerateKey(rand.Reader, 1024)
	require.NoError(t, err)
	hugeIssuers := candidates(6, "root", rsaKey, hugeRSAKey{})
	hugeIssuers[0] = withHugeSignature(t, hugeIssuers[0])

	forged := forgedIssuer(t, root)
	forgedIssuers := []*keyedCert{signCert(t, forged, processTemplate(t, dialerID), nil)}
	for range 9 {
		forgedIssuers = append(forgedIssuers, signCert(t, forged, issuerTemplate("issuer"), nil))
	}

	manyNames := processTemplate(t, dialerID)
	manyNames.URIs = slices.Repeat([]*url.URL{{Path: "a"}}, 9000)
	constrained := issuerTemplate("constrained")
	constrained.ExcludedDNSDomains = slices.Repeat([]string{"b"}, 2500)
	constrainedIssuer := signCert(t, forged, constrained, nil)
	constrainedLeaf := processTemplate(t, dialerID)
	constrainedLeaf.DNSNames = slices.Repeat([]string{"a"}, 4000)

	stolen := &keyedCert{genuine[0].Certificate, newCurveKey(t, elliptic.P256())}
	return []hostileChain{
		{"70 issuers", candidates(70, "i", p521, p521), "71 certificates exceeds limit 10"},
		{"200 issuers", candidates(200, "i", p521, p521), "TLS handshake exceeds"},
		{"9 P-521 issuers", candidates(9, "root", p521, p521), unknown},
		{"RSA 8192 issuers", hugeIssuers, unknown},
		{"RSA 8192 leaf", []*keyedCert{signCert(t, forged, processTemplate(t, dialerID), hugeRSAKey{})}, unknown},
		{"forged signatures of the root", forgedIssuers, unknown},
		{"9,000 names", []*keyedCert{signCert(t, forged, manyNames, nil)}, unknown},
		{"name constraints", []*keyedCert{signCert(t, constrainedIssuer, constrainedLeaf, nil), constrainedIssuer}, unknown},
		{"copied chain", append([]*keyedCert{stolen}, genuine[1:]...), "invalid signature"},
		{"copied chain and 9,000 names", slices.Concat([]*keyedCert{stolen}, genuine[1:], []*keyedCert{signCert(t, forged, manyNames, nil)}), "do not lead to a trusted CA"},
	}
}

// leastCPU returns the least CPU time that the process needs for one of several calls of f.
func leastCPU(f func()) time.Duration {
	least := time.Duration(math.MaxInt64)
	for range 5 {
		before := testutil.CPUTime()
		f()
		least = min(least, testutil.CPUTime()-before)
	}
	return least
}

// The times include the hostile side. Without the limits, the first case takes over 50 times as
// long as a valid handshake.
func TestChain_HostileChainsAreCheap(t *testing.T) {
	const maxRatio = 8
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		root := signCert(t, nil, issuerTemplate("root"), nil)
		genuine := issuedBelow(t, root, 1, transport.Identity{Cluster: "billing", Member: true})
		victim := n.listener(echoHandler, usingCredentials(transport.Credentials{Certificate: presentedChain(genuine...), Roots: []*x509.Certificate{root.Certificate}}))
		valid := leastCPU(func() { require.NoError(t, victim.dialError(t, listenerAddress)) })
		t.Logf("valid handshake: %v", valid)

		for i, c := range hostileChains(t, root, genuine) {
			config := rawTLS(presentedChain(c.chain...))
			time.Sleep(transport.LogInterval + time.Second)
			before := len(victim.log.String())
			asListener := leastCPU(func() {
				conn := tls.Client(n.rawDial(attackerAddress), config)
				_, err := conn.Read(make([]byte, 1))
				require.Error(t, err, c.name)
				synctest.Wait()
			})
			require.Contains(t, victim.log.String()[before:], c.reason, c.name)

			address := fmt.Sprintf("10.0.1.%d:7400", i)
			n.rawListener(address, func(conn net.Conn) { _ = tls.Server(conn, config).Handshake() })
			asDialer := leastCPU(func() {
				err := victim.dialError(t, address)
				require.ErrorIs(t, err, transport.ErrRejected, c.name)
				require.ErrorContains(t, err, c.reason, c.name)
			})

			t.Logf("%s: %v as listener, %v as dialer", c.name, asListener, asDialer)
			if valid > 0 { // the clock is coarse on some systems
				require.Less(t, max(asListener, asDialer), maxRatio*valid, c.name)
			}
		}
	})
}

// The number of signature checks is limited, and none uses a key that the peer has made up.
func TestChain_ChecksFewSignatures(t *testing.T) {
	root := signCert(t, nil, issuerTemplate("root"), nil)
	genuine := issuedBelow(t, root, 2, dialerID)
	cases := append(hostileChains(t, root, genuine),
		hostileChain{name: "repeated intermediate", chain: slices.Concat(genuine, slices.Repeat(genuine[1:2], 7))})
	for _, c := range cases {
		valid := 0
		invalid := 0
		_, _ = transport.TrustedIntermediates(plainCerts(c.chain), []*x509.Certificate{root.Certificate}, func(cert, issuer *x509.Certificate) error {
			require.True(t, issuer.Equal(root.Certificate) || slices.ContainsFunc(plainCerts(genuine[1:]), issuer.Equal), c.name)
			err := cert.CheckSignatureFrom(issuer)
			if err == nil {
				valid++
			} else {
				invalid++
			}
			return err
		})
		require.LessOrEqual(t, valid, len(genuine), c.name)
		require.LessOrEqual(t, invalid, 4, c.name)
	}
}

func TestHandshake_RefusesExpensiveKeyExchanges(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		victim := n.listener(forbiddenHandler(t))
		config := rawTLS(n.credentials(dialerID).Certificate)
		config.CurvePreferences = []tls.CurveID{tls.CurveP384, tls.CurveP521}
		require.ErrorContains(t, tls.Client(n.rawDial(attackerAddress), config).Handshake(), "handshake failure")
		n.rawListener(attackerAddress, func(conn net.Conn) { _ = tls.Server(conn, config).Handshake() })
		requireRejectedError(t, victim.dialError(t, attackerAddress), transport.CodeHandshake, "handshake failure")
	})
}
