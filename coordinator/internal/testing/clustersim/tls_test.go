package clustersim

import (
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// authority issues the certificates of a run that uses TLS.
type authority struct {
	ca  certs.CA
	key crypto.Signer // of every process
}

func (r *run) newAuthority() *authority {
	caKey, _, err := certs.NewKey()
	require.NoError(r.t, err)
	ca, err := certs.NewCA(clusterName, caKey)
	require.NoError(r.t, err)
	key, _, err := certs.NewKey()
	require.NoError(r.t, err)
	return &authority{ca: ca, key: key}
}

// issue returns credentials for id that expire at the given time, or in a year if that is zero.
func (a *authority) issue(id transport.Identity, expires time.Time) (transport.Credentials, error) {
	template, err := certs.Template(id, certs.DefaultValidity)
	if err != nil {
		return transport.Credentials{}, err
	}
	if !expires.IsZero() {
		template.NotAfter = expires
	}
	cert, err := a.ca.Sign(template, a.key.Public())
	if err != nil {
		return transport.Credentials{}, err
	}
	return transport.Credentials{
		Certificate: tls.Certificate{Certificate: [][]byte{cert.Raw}, PrivateKey: a.key},
		Roots:       []*x509.Certificate{a.ca.Certificate},
	}, nil
}

// tlsFor returns the TLS configuration of a process. It gets a new certificate whenever the result
// of expires changes. a is nil in a run without TLS.
func (a *authority) tlsFor(id transport.Identity, expires func() time.Time) transport.TLS {
	if a == nil {
		return transport.Insecure
	}
	var current transport.Credentials
	var issuedFor time.Time
	// The transport makes one call at a time.
	source := func(context.Context) (_ transport.Credentials, err error) {
		if wanted := expires(); current.Roots == nil || wanted != issuedFor {
			issuedFor = wanted
			current, err = a.issue(id, wanted)
		}
		return current, err
	}
	return transport.TLS{Source: transport.SourceFunc(source)}
}

// expireCertificate restarts n with a certificate that expires soon, and is renewed only when the
// fault heals. The members must close its open streams.
func (r *run) expireCertificate(n *node) effect {
	// Certificates have a resolution of a second, and streams are checked every two.
	const closedWithin = 3 * time.Second
	if r.authority == nil {
		return skipped
	}
	expires := time.Now().Add(time.Second + r.upTo(r.TTL/2))
	r.crash(n, afterKill)
	r.healMachine(n)
	n.SetFaults(func(f *testcluster.Faults) { f.CertificateExpires = expires })
	r.start(n)
	r.startWorkers(n.process)
	return effect{affected: []*node{n}, checkReaction: func() {
		time.Sleep(time.Until(expires.Add(closedWithin)))
		_, err := n.process.Coordinator.TryAcquire(r.ctx, r.pickFreeKeys(n)[0]+"/expired")
		require.Error(r.t, err, "TryAcquire on %v, whose certificate has expired", n)
		r.reached.add("expired certificates checked", 1)
	}}
}
