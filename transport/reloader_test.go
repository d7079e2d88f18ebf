package transport_test

import (
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
	"github.com/palisade-go/palisade/transport/transporttest"
)

const (
	day             = 24 * time.Hour
	expiringMessage = "transport: certificate or CA expires soon; renew it"
)

func readCredentials(t *testing.T, files transport.TLS) transport.Credentials {
	read := func(path string) []byte {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		return text
	}
	c, err := transport.ParseCredentials(read(files.CAFile), read(files.CertFile), read(files.KeyFile))
	require.NoError(t, err)
	return c
}

// newChain returns credentials for id from a new root and intermediate. Each lifetime starts now.
func newChain(t *testing.T, id transport.Identity, root, intermediate, leaf time.Duration) transport.Credentials {
	var chain []certs.CA
	for i, lifetime := range []time.Duration{root, intermediate, leaf} {
		template, err := certs.Template(id, lifetime)
		require.NoError(t, err)
		template.NotBefore = time.Now()
		if i < 2 {
			template.Subject.CommonName, template.URIs = []string{"root", "intermediate"}[i], nil
			template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign
		}
		key, _, err := certs.NewKey()
		require.NoError(t, err)
		issuer := certs.CA{Certificate: template, Key: key}
		if i > 0 {
			issuer = chain[i-1]
		}
		cert, err := issuer.Sign(template, key.Public())
		require.NoError(t, err)
		chain = append(chain, certs.CA{Certificate: cert, Key: key})
	}
	return transport.Credentials{
		Certificate: tls.Certificate{Certificate: [][]byte{chain[2].Certificate.Raw, chain[1].Certificate.Raw}, PrivateKey: chain[2].Key},
		Roots:       []*x509.Certificate{chain[0].Certificate},
	}
}

func TestTLS_Intermediates(t *testing.T) {
	server, client := newChain(t, member1, day, day, day), newChain(t, worker, day, day, day)
	server.Roots, client.Roots = client.Roots, server.Roots
	_, addr := listenWith(t, transport.TLS{Source: server}, nil)
	require.NoError(t, dialAs(t, worker, transport.TLS{Source: client}, addr))
}

func TestSource_Invalid(t *testing.T) {
	valid, other := newChain(t, member2, day, day, day), newChain(t, member1, day, day, day)
	wrongKey := valid
	wrongKey.Certificate.PrivateKey = other.Certificate.PrivateKey
	for want, source := range map[string]transport.Source{
		"Roots is empty":            transport.Credentials{Certificate: valid.Certificate},
		"contains nil":              transport.Credentials{Certificate: valid.Certificate, Roots: []*x509.Certificate{nil}},
		"no certificate":            transport.Credentials{Roots: valid.Roots},
		"does not match":            wrongKey,
		"want palisade://billing/2": other,
		"agent is down":             transport.SourceFunc(func(context.Context) (transport.Credentials, error) { return valid, errors.New("agent is down") }),
		"panic":                     transport.SourceFunc(nil),
		"did not return": transport.SourceFunc(func(context.Context) (transport.Credentials, error) {
			time.Sleep(time.Hour)
			return valid, nil
		}),
	} {
		synctest.Test(t, func(t *testing.T) {
			defer time.Sleep(2 * time.Hour) // lets blocked calls return
			_, err := transport.NewReloader(t.Context(), transport.TLS{Source: source}, member2, nil)
			require.ErrorContains(t, err, want)

			// After startup, the previous credentials stay in use.
			var started atomic.Bool
			logger, log := newLogger()
			r := newSource(t, transport.TLS{Source: transport.SourceFunc(func(ctx context.Context) (transport.Credentials, error) {
				if started.Swap(true) {
					return source.Credentials(ctx)
				}
				return valid, nil
			})}, logger)
			before := r.Serial()
			time.Sleep(time.Second)
			start := time.Now()
			for range 3 {
				require.Equal(t, before, r.Serial())
			}
			require.LessOrEqual(t, time.Since(start), 100*time.Millisecond)
			time.Sleep(time.Minute)
			require.Equal(t, 1, log.count(reloadFailedMessage), want)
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

func TestSource_BlockedKeyDoesNotBlockClose(t *testing.T) {
	ca, entered := transporttest.NewCA(t), make(chan struct{})
	c := readCredentials(t, issue(t, ca, member1))
	c.Certificate.PrivateKey = blockedKey{c.Certificate.PrivateKey.(crypto.Signer), func() { close(entered); <-t.Context().Done() }}
	network, addr := listenWith(t, transport.TLS{Source: c}, nil)
	client := issue(t, ca, worker)
	dialed := async(func() error { return dialAs(t, worker, client, addr) })
	<-entered
	require.NoError(t, network.Close())
	require.Error(t, <-dialed)
}

func TestReloader_Expiry(t *testing.T) {
	for name, c := range map[string]struct{ root, intermediate, leaf, certificate, roots, renewBy time.Duration }{
		"one year":           {3650 * day, 1000 * day, 365 * day, 365 * day, 2 * day, 335 * day},
		"one hour":           {day, day, time.Hour, time.Hour, day, 45 * time.Minute},
		"intermediate first": {3650 * day, 10 * day, 365 * day, 10 * day, 2 * day, 9 * day},
		"root first":         {10 * day, 1000 * day, 365 * day, 10 * day, 2 * day, 9 * day},
	} {
		synctest.Test(t, func(t *testing.T) {
			creds, now := newChain(t, member2, c.root, c.intermediate, c.leaf), time.Now().UTC()
			creds.Roots = append(creds.Roots, newChain(t, member2, 2*day, day, day).Roots...) // unused
			want := transport.Expiry{Certificate: now.Add(c.certificate), Roots: now.Add(c.roots), RenewBy: now.Add(c.renewBy)}
			require.Equal(t, want, newSource(t, transport.TLS{Source: creds}, nil).Expiry(), name)
		})
	}
}

func TestReloader_WarnsUntilRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var current atomic.Value
		current.Store(newChain(t, member2, day, day, time.Hour))
		logger, log := newLogger()
		r := newSource(t, transport.TLS{Source: transport.SourceFunc(func(context.Context) (transport.Credentials, error) {
			return current.Load().(transport.Credentials), nil
		})}, logger)
		go r.Run(t.Context())
		after := func(d time.Duration) int {
			time.Sleep(d)
			synctest.Wait()
			return log.count(expiringMessage)
		}
		require.Equal(t, 0, after(44*time.Minute))
		require.Equal(t, 1, after(2*time.Minute))
		require.Equal(t, 2, after(4*time.Minute))

		current.Store(newChain(t, member2, day, day, time.Hour))
		renewed := time.Now().Add(time.Hour)
		require.Equal(t, 2, after(time.Minute))
		require.WithinDuration(t, renewed, r.Expiry().Certificate, 0)
		require.Equal(t, 2, after(40*time.Minute))
		after(30 * time.Minute)
		require.Positive(t, log.count(expiredMessage))
	})
}

func TestSource_KeyFailureIsNotRejection(t *testing.T) {
	ca := transporttest.NewCA(t)
	for _, failing := range []transport.Identity{member1, worker} {
		config := func(id transport.Identity) transport.TLS {
			c := readCredentials(t, issue(t, ca, id))
			if id == failing {
				c.Certificate.PrivateKey = blockedKey{c.Certificate.PrivateKey.(crypto.Signer), func() {}}
			}
			return transport.TLS{Source: c}
		}
		_, addr := listenWith(t, config(member1), nil)
		require.ErrorIs(t, dialAs(t, worker, config(worker), addr), transport.ErrUnreachable)
	}
}

// A key store may replace the handle of a key without changing the certificate.
func TestSource_ReplacesSigner(t *testing.T) {
	ca := transporttest.NewCA(t)
	working := readCredentials(t, issue(t, ca, member1))
	closed := working
	closed.Certificate.PrivateKey = blockedKey{working.Certificate.PrivateKey.(crypto.Signer), func() {}}
	var started atomic.Bool
	_, addr := listenWith(t, transport.TLS{Source: transport.SourceFunc(func(context.Context) (transport.Credentials, error) {
		if started.Swap(true) {
			return working, nil
		}
		return closed, nil
	})}, nil)
	client := issue(t, ca, worker)
	require.Eventually(t, func() bool { return dialAs(t, worker, client, addr) == nil }, 10*time.Second, 100*time.Millisecond)
}

func TestCredentials_PrintingOmitsKey(t *testing.T) {
	c := transport.Credentials{Certificate: tls.Certificate{PrivateKey: struct{ D string }{"secret"}}}
	for _, cfg := range []transport.TLS{{Source: c}, {Source: &c}} {
		text, err := json.Marshal(cfg)
		require.NoError(t, err)
		require.NotContains(t, fmt.Sprintf("%s %v %+[2]v %#[2]v", text, cfg), "secret")
	}
}
