package netstream_test

import (
	"cmp"
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

const (
	day             = 24 * time.Hour
	expiringMessage = "transport: certificate or CA expires soon; rotate it"
)

// testReloader is a reloader and its log.
type testReloader struct {
	*netstream.Reloader
	log *testutil.Buffer
}

func newReloader(t *testing.T, config transport.TLS) testReloader {
	t.Helper()
	return newReloaderOf(t, dialerID, config)
}

func newReloaderOf(t *testing.T, id transport.Identity, config transport.TLS) testReloader {
	t.Helper()
	log := &testutil.Buffer{}
	r, err := netstream.LoadCredentials(t.Context(), config, id, slog.New(slog.NewTextHandler(log, nil)))
	require.NoError(t, err)
	return testReloader{r, log}
}

func (r testReloader) logged(text string) int { return strings.Count(r.log.String(), text) }

// newChain returns credentials for id from a new root and intermediate. Each lifetime starts now.
func newChain(t *testing.T, id transport.Identity, root, intermediate, leaf time.Duration) transport.Credentials {
	return newEditedChain(t, id, [3]time.Duration{root, intermediate, leaf}, func(int, *certs.CA) {})
}

// newEditedChain is like newChain, but lets edit change each template and key, starting with the
// root's.
func newEditedChain(t *testing.T, id transport.Identity, lifetimes [3]time.Duration, edit func(int, *certs.CA)) transport.Credentials {
	var chain []certs.CA
	for i, lifetime := range lifetimes {
		template, err := certs.Template(id, lifetime)
		require.NoError(t, err)
		template.NotBefore = time.Now()
		if i < 2 {
			template.Subject.CommonName = []string{"root", "intermediate"}[i]
			template.URIs = nil
			template.IsCA = true
			template.BasicConstraintsValid = true
			template.KeyUsage = x509.KeyUsageCertSign
		}
		key, _, err := certs.NewKey()
		require.NoError(t, err)
		issuer := certs.CA{Certificate: template, Key: key}
		edit(i, &issuer)
		signer := issuer.Key
		if i > 0 {
			issuer = chain[i-1]
		}
		cert, err := issuer.Sign(template, signer.Public())
		require.NoError(t, err)
		chain = append(chain, certs.CA{Certificate: cert, Key: signer})
	}
	return transport.Credentials{
		Certificate: tls.Certificate{Certificate: [][]byte{chain[2].Certificate.Raw, chain[1].Certificate.Raw}, PrivateKey: chain[2].Key},
		Roots:       []*x509.Certificate{chain[0].Certificate},
	}
}

func TestSource_Invalid(t *testing.T) {
	valid, other := newChain(t, dialerID, day, day, day), newChain(t, clientID, day, day, day)
	wrongKey := valid
	wrongKey.Certificate.PrivateKey = other.Certificate.PrivateKey
	for want, source := range map[string]transport.Source{
		"Roots is empty":         transport.Credentials{Certificate: valid.Certificate},
		"contains nil":           transport.Credentials{Certificate: valid.Certificate, Roots: []*x509.Certificate{nil}},
		"no certificate":         transport.Credentials{Roots: valid.Roots},
		"does not match":         wrongKey,
		"wrong certificate role": other,
		"agent is down":          transport.SourceFunc(func(context.Context) (transport.Credentials, error) { return valid, errors.New("agent is down") }),
		"panic":                  transport.SourceFunc(nil),
		"did not return": transport.SourceFunc(func(context.Context) (transport.Credentials, error) {
			time.Sleep(time.Hour)
			return valid, nil
		}),
	} {
		synctest.Test(t, func(t *testing.T) {
			defer time.Sleep(2 * time.Hour) // lets blocked calls return
			_, err := netstream.LoadCredentials(t.Context(), transport.TLS{Source: source}, dialerID, nil)
			require.ErrorContains(t, err, want)

			// After startup, the previous credentials stay in use.
			var started atomic.Bool
			r := newReloader(t, transport.TLS{Source: transport.SourceFunc(func(ctx context.Context) (transport.Credentials, error) {
				if started.Swap(true) {
					return source.Credentials(ctx)
				}
				return valid, nil
			})})
			before := r.Serial()
			time.Sleep(time.Second)
			start := time.Now()
			for range 3 {
				require.Equal(t, before, r.Serial())
			}
			require.LessOrEqual(t, time.Since(start), 100*time.Millisecond)
			time.Sleep(time.Minute)
			require.Equal(t, 1, r.logged(reloadFailedMessage), want)
			require.Equal(t, before, r.Serial())
		})
	}
}

// blockedKey is a private key whose Sign calls block.
type blockedKey struct {
	crypto.Signer
	block func()
}

func (k blockedKey) Sign(io.Reader, []byte, crypto.SignerOpts) ([]byte, error) {
	k.block()
	return nil, errors.New("key store is down")
}

func TestReloader_Expiry(t *testing.T) {
	for name, c := range map[string]struct{ root, intermediate, leaf, certificate, roots, rotateBy time.Duration }{
		"one year":           {3650 * day, 1000 * day, 365 * day, 365 * day, 2 * day, 335 * day},
		"one hour":           {day, day, time.Hour, time.Hour, day, 45 * time.Minute},
		"intermediate first": {3650 * day, 10 * day, 365 * day, 10 * day, 2 * day, 9 * day},
		"root first":         {10 * day, 1000 * day, 365 * day, 10 * day, 2 * day, 9 * day},
	} {
		synctest.Test(t, func(t *testing.T) {
			creds, now := newChain(t, dialerID, c.root, c.intermediate, c.leaf), time.Now().UTC()
			creds.Roots = append(creds.Roots, newChain(t, dialerID, 2*day, day, day).Roots...) // unused
			want := transport.Expiry{Certificate: now.Add(c.certificate), Roots: now.Add(c.roots), RotateBy: now.Add(c.rotateBy)}
			require.Equal(t, want, newReloader(t, transport.TLS{Source: creds}).Expiry(), name)
		})
	}
}

func TestReloader_WarnsUntilRotated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newChangingSource(newChain(t, dialerID, day, day, time.Hour))
		r := newReloader(t, transport.TLS{Source: source})
		go r.Run(t.Context())
		after := func(d time.Duration) int {
			synctest.Sleep(d)
			return r.logged(expiringMessage)
		}
		require.Equal(t, 0, after(44*time.Minute))
		require.Equal(t, 1, after(2*time.Minute))
		require.Equal(t, 2, after(4*time.Minute))

		source.set(newChain(t, dialerID, day, day, time.Hour))
		rotated := time.Now().Add(time.Hour)
		require.Equal(t, 2, after(time.Minute))
		require.WithinDuration(t, rotated, r.Expiry().Certificate, 0)
		require.Equal(t, 2, after(40*time.Minute))
		after(time.Until(rotated) + 20*time.Second)
		require.Positive(t, r.logged(expiredMessage))
	})
}

func TestTLS_Intermediates(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		server, client := newChain(t, listenerID, day, day, day), newChain(t, dialerID, day, day, day)
		server.Roots, client.Roots = client.Roots, server.Roots
		n.listener(echoHandler, usingCredentials(server))
		require.NoError(t, n.dialer(usingCredentials(client)).dialError(t, listenerAddress))
	})
}

func TestReloader_KeepsCertificateUntilNewOneIsValid(t *testing.T) {
	const delay = 2 * time.Minute
	for late, name := range []string{"root", "intermediate", "leaf"} {
		for _, sameRootKey := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, same root key %v", name, sameRootKey), func(t *testing.T) {
				withMutualTLS(t, func(t *testing.T, n *testNetwork) {
					var rootKey crypto.Signer
					issue := func(id transport.Identity, lifetime, delay time.Duration) transport.Credentials {
						return newEditedChain(t, id, [3]time.Duration{lifetime, lifetime, lifetime}, func(i int, ca *certs.CA) {
							if i == 0 {
								rootKey = cmp.Or(rootKey, ca.Key)
								ca.Key = rootKey
							}
							if i == late {
								ca.Certificate.NotBefore = time.Now().Add(delay)
							}
						})
					}
					server := newChangingSource(issue(listenerID, day, 0))
					client := newChangingSource(issue(dialerID, day, 0))
					n.listener(echoHandler, usingCredentials(server))
					dialer := n.dialer(usingCredentials(client))
					r := newReloader(t, transport.TLS{Source: client})

					if !sameRootKey {
						rootKey = nil
					}
					rotatedUntil := time.Now().Add(2 * day)
					server.set(issue(listenerID, 2*day, delay))
					client.set(issue(dialerID, 2*day, delay))
					for range 3 {
						time.Sleep(delay / 3)
						require.NoError(t, dialer.dialError(t, listenerAddress))
						r.Serial()
					}
					require.WithinDuration(t, rotatedUntil, r.Expiry().Certificate, time.Second)
				})
			})
		}
	}
}

// The process has its own certificate from another CA than its peers.
func TestReloader_KeepsPeersCAUntilRenewalIsValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key, _, err := certs.NewKey()
		require.NoError(t, err)
		own := newChain(t, dialerID, day, day, day)
		withRootValidIn := func(delay time.Duration) transport.Credentials {
			peer := newEditedChain(t, listenerID, [3]time.Duration{day, day, day}, func(_ int, ca *certs.CA) {
				ca.Key = key
				ca.Certificate.NotBefore = time.Now().Add(delay)
			})
			return transport.Credentials{Certificate: own.Certificate, Roots: peer.Roots}
		}
		source := newChangingSource(withRootValidIn(0))
		r := newReloader(t, transport.TLS{Source: source})
		source.set(withRootValidIn(2 * time.Minute))
		for _, want := range []int{0, 1} {
			time.Sleep(time.Minute)
			r.Serial()
			require.Equal(t, want, r.logged(reloadedMessage))
		}
	})
}

// withFailingKey returns c with a key that calls block and then fails.
func withFailingKey(c transport.Credentials, block func()) transport.Credentials {
	c.Certificate.PrivateKey = blockedKey{c.Certificate.PrivateKey.(crypto.Signer), block}
	return c
}

func TestSource_BlockedKeyDoesNotBlockClose(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		entered := make(chan struct{})
		listener := n.listener(echoHandler, usingCredentials(withFailingKey(n.credentials(listenerID), func() {
			close(entered)
			<-t.Context().Done()
		})))
		dialer := n.dialer()
		dialed := goError(func() error { return dialer.dialError(t, listenerAddress) })
		<-entered
		start := time.Now()
		listener.Close()
		require.Zero(t, time.Since(start))
		require.ErrorIs(t, <-dialed, netstream.ErrUnreachable)
	})
}

func TestSource_KeyFailureIsNotRejection(t *testing.T) {
	for _, failing := range []transport.Identity{listenerID, dialerID} {
		withMutualTLS(t, func(t *testing.T, n *testNetwork) {
			credentials := map[transport.Identity]transport.Credentials{listenerID: n.credentials(listenerID), dialerID: n.credentials(dialerID)}
			credentials[failing] = withFailingKey(credentials[failing], func() {})
			n.listener(echoHandler, usingCredentials(credentials[listenerID]))
			dialer := n.dialer(usingCredentials(credentials[dialerID]))
			require.ErrorIs(t, dialer.dialError(t, listenerAddress), netstream.ErrUnreachable)
		})
	}
}

// A key store may replace the handle of a key without changing the certificate.
func TestSource_ReplacesSigner(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		working := n.credentials(listenerID)
		source := newChangingSource(withFailingKey(working, func() {}))
		n.listener(echoHandler, usingTLS(transport.TLS{Source: source}))
		dialer := n.dialer()
		require.Error(t, dialer.dialError(t, listenerAddress))
		source.set(working)
		time.Sleep(time.Second)
		require.NoError(t, dialer.dialError(t, listenerAddress))
	})
}

// changingSource is a Source whose credentials a test replaces.
type changingSource struct {
	current atomic.Pointer[transport.Credentials]
}

func newChangingSource(c transport.Credentials) *changingSource {
	s := &changingSource{}
	s.set(c)
	return s
}

func (s *changingSource) set(c transport.Credentials) { s.current.Store(&c) }

func (s *changingSource) Credentials(context.Context) (transport.Credentials, error) {
	return *s.current.Load(), nil
}
