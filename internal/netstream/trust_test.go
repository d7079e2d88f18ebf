package netstream_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

const (
	// lifetime is that of the certificates that expire during a test.
	lifetime = 2 * time.Minute

	untrustedMessage = "closed a stream whose certificate is no longer trusted"
)

// streamEnd is one end of a stream that a goroutine reads.
type streamEnd struct {
	testEndpoint
	stream *netstream.Stream
	ended  chan error // the error of Receive
}

// read receives the stream's frames until it ends.
func (e *streamEnd) read() {
	for {
		if _, err := e.stream.Receive(1, nil); err != nil {
			e.ended <- err
			return
		}
	}
}

// trustTest is a stream between a verifier, whose checks are tested, and a peer.
type trustTest struct {
	*testNetwork
	verifierID, peerID transport.Identity
	verifier, peer     *streamEnd
}

// withBothDirections runs f with the verifier as the listener, and as the dialer.
func withBothDirections(t *testing.T, f func(*testing.T, *trustTest)) {
	for name, ids := range map[string][2]transport.Identity{"listener": {listenerID, dialerID}, "dialer": {dialerID, listenerID}} {
		t.Run(name, func(t *testing.T) {
			withMutualTLS(t, func(t *testing.T, n *testNetwork) {
				f(t, &trustTest{testNetwork: n, verifierID: ids[0], peerID: ids[1]})
			})
		})
	}
}

// connect opens the stream, and reads both of its ends.
func (c *trustTest) connect(verifier, peer transport.TLS) {
	configs := map[transport.Identity]transport.TLS{c.verifierID: verifier, c.peerID: peer}
	listener := &streamEnd{ended: make(chan error, 1)}
	dialer := &streamEnd{ended: make(chan error, 1)}
	listener.testEndpoint = c.listener(func(r *netstream.Request) {
		var err error
		if listener.stream, err = r.Accept(nil); err == nil {
			listener.read()
		}
	}, usingTLS(configs[listenerID]))
	dialer.testEndpoint = c.dialer(usingTLS(configs[dialerID]))
	dialer.stream = dialer.mustDial(c.t, listenerAddress)
	go dialer.read()
	synctest.Wait()
	ends := map[transport.Identity]*streamEnd{listenerID: listener, dialerID: dialer}
	c.verifier = ends[c.verifierID]
	c.peer = ends[c.peerID]
}

func (c *trustTest) requireOpenFor(d time.Duration) {
	c.t.Helper()
	select {
	case err := <-c.verifier.ended:
		c.t.Fatalf("stream has ended: %v\n%s\n%s", err, c.verifier.log, c.peer.log)
	case <-time.After(d):
	}
}

// requireClosedWithin checks that the verifier closes the stream, for the given reason.
func (c *trustTest) requireClosedWithin(d time.Duration, reason string) {
	c.t.Helper()
	start := time.Now()
	select {
	case err := <-c.verifier.ended:
		require.ErrorContains(c.t, err, reason)
	case <-time.After(d):
		c.t.Fatalf("stream is still open after %v", d)
	}
	c.t.Logf("closed after %v", time.Since(start))
	require.ErrorIs(c.t, <-c.peer.ended, io.EOF)
	synctest.Wait()
	require.Equal(c.t, 1, c.verifier.logged(untrustedMessage))
}

// expiring returns the specification of a certificate for id that expires after lifetime.
func expiring(id transport.Identity) tlstest.CertSpec {
	spec := certSpecOf(id)
	spec.NotAfter = time.Now().Add(lifetime)
	return spec
}

// A store holds the credentials of one process. Each call replaces them and returns their
// configuration.
type store func(ca *tlstest.CA, spec tlstest.CertSpec, trusted ...*tlstest.CA) transport.TLS

func newFileStore(t *testing.T) store {
	dir := t.TempDir()
	return func(ca *tlstest.CA, spec tlstest.CertSpec, trusted ...*tlstest.CA) transport.TLS {
		return ca.Issue(t, dir, spec, trusted...)
	}
}

func newSourceStore(t *testing.T) store {
	source := &changingSource{}
	return func(ca *tlstest.CA, spec tlstest.CertSpec, trusted ...*tlstest.CA) transport.TLS {
		source.set(issueCredentials(t, ca, spec, trusted...))
		return transport.TLS{Source: source}
	}
}

// withBothStores runs f in both directions, with files and with a Source.
func withBothStores(t *testing.T, f func(t *testing.T, c *trustTest, verifier, peer store)) {
	for name, newStore := range map[string]func(*testing.T) store{"files": newFileStore, "Source": newSourceStore} {
		t.Run(name, func(t *testing.T) {
			withBothDirections(t, func(t *testing.T, c *trustTest) { f(t, c, newStore(t), newStore(t)) })
		})
	}
}

func TestTrust_Expiry(t *testing.T) {
	for name, lifetimes := range map[string][3]time.Duration{
		"root":         {lifetime, day, day},
		"intermediate": {day, lifetime, day},
		"leaf":         {day, day, lifetime},
	} {
		t.Run(name, func(t *testing.T) {
			withBothDirections(t, func(t *testing.T, c *trustTest) {
				verifier := newChain(t, c.verifierID, day, day, day)
				peer := newChain(t, c.peerID, lifetimes[0], lifetimes[1], lifetimes[2])
				verifier.Roots, peer.Roots = peer.Roots, verifier.Roots
				c.connect(transport.TLS{Source: verifier}, transport.TLS{Source: peer})
				c.requireOpenFor(lifetime)
				c.requireClosedWithin(netstream.CheckInterval+time.Second, "expired")
			})
		})
	}
}

func TestTrust_CARemoved(t *testing.T) {
	withBothStores(t, func(t *testing.T, c *trustTest, verifier, peer store) {
		removed := tlstest.NewCA(t)
		c.connect(verifier(c.ca, certSpecOf(c.verifierID), c.ca, removed), peer(removed, certSpecOf(c.peerID), c.ca))
		c.requireOpenFor(time.Minute + time.Second) // just after a reload
		verifier(c.ca, certSpecOf(c.verifierID))
		c.requireClosedWithin(time.Minute, "unknown authority")
	})
}

// Roots that change all the time must not extend the grace period of a removed CA.
func TestTrust_CARemovedWhileRootsChange(t *testing.T) {
	withBothDirections(t, func(t *testing.T, c *trustTest) {
		removed := tlstest.NewCA(t)
		verifier := newFileStore(t)
		c.connect(verifier(c.ca, certSpecOf(c.verifierID), removed), newFileStore(t)(removed, certSpecOf(c.peerID), c.ca))
		for range 12 {
			verifier(c.ca, certSpecOf(c.verifierID), tlstest.NewCA(t))
			time.Sleep(5 * time.Second)
		}
		c.requireClosedWithin(time.Nanosecond, "unknown authority")
	})
}

func TestTrust_IncompleteCAFile(t *testing.T) {
	for name, damage := range map[string]func(path string, text []byte) error{
		"missing":      func(path string, _ []byte) error { return os.Remove(path) },
		"empty":        func(path string, _ []byte) error { return os.WriteFile(path, nil, 0o600) },
		"partial line": func(path string, text []byte) error { return os.WriteFile(path, text[:len(text)-100], 0o600) },
		"first CA only": func(path string, text []byte) error {
			_, rest := pem.Decode(text)
			return os.WriteFile(path, text[:len(text)-len(rest)], 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withBothDirections(t, func(t *testing.T, c *trustTest) {
				files := c.ca.Issue(t, t.TempDir(), certSpecOf(c.verifierID), tlstest.NewCA(t), c.ca)
				c.connect(files, transport.TLS{Source: c.credentials(c.peerID)})
				text, err := os.ReadFile(files.CAFile)
				require.NoError(t, err)
				// The 15-second reloads see the damaged file twice, with a good one between.
				for range 2 {
					c.requireOpenFor(29 * time.Second)
					require.NoError(t, damage(files.CAFile, text))
					c.requireOpenFor(9 * time.Second)
					require.NoError(t, os.WriteFile(files.CAFile, text, 0o600))
					c.requireOpenFor(22 * time.Second)
				}
				require.GreaterOrEqual(t, c.verifier.logged("reload"), 2, "the damage must have been seen")
			})
		})
	}
}

// One side never rotates its certificate. The dialer tries until the last minute, but not in a
// loop.
func TestWaitExpiring_SameCertificate(t *testing.T) {
	withBothDirections(t, func(t *testing.T, c *trustTest) {
		spec := expiring(c.peerID)
		credentials := map[transport.Identity]transport.Credentials{
			c.verifierID: c.credentials(c.verifierID),
			c.peerID:     issueCredentials(t, c.ca, spec),
		}
		c.listener(echoHandler, usingCredentials(credentials[listenerID]))
		dialer := c.dialer(usingCredentials(credentials[dialerID]))
		var left []time.Duration
		for replace := true; replace; {
			left = append(left, time.Until(spec.NotAfter))
			end := streamEnd{stream: dialer.mustDial(t, listenerAddress), ended: make(chan error, 1)}
			go end.read()
			replace = end.stream.WaitExpiring()
			end.stream.Close()
		}
		require.LessOrEqual(t, len(left), 5)
		require.Less(t, left[len(left)-1], 10*time.Second)
		require.WithinRange(t, time.Now(), spec.NotAfter, spec.NotAfter.Add(netstream.CheckInterval))
	})
}

// The dialer does not replace the stream, as if its dials failed.
func TestWaitExpiring_RepeatsAfterRotation(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		c := &trustTest{testNetwork: n, verifierID: listenerID, peerID: dialerID}
		source := newChangingSource(n.credentials(dialerID))
		c.connect(transport.TLS{Source: n.credentials(listenerID)}, transport.TLS{Source: source})
		var attempts atomic.Int32
		go func() {
			for c.peer.stream.WaitExpiring() {
				attempts.Add(1)
			}
		}()
		c.requireOpenFor(time.Minute)
		require.Zero(t, attempts.Load())
		source.set(n.credentials(dialerID))
		c.requireOpenFor(time.Minute)
		require.Greater(t, attempts.Load(), int32(1))
	})
}

// The peer has sent a request before its certificate expired, and does not read. Neither the
// request nor a blocked response may outlive the certificate.
func TestTrust_EndsCallsInProgress(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		results := make(chan error, 2)
		n.listener(func(r *netstream.Request) {
			stream, err := r.Accept(nil)
			if err != nil {
				return
			}
			results <- stream.Send(make([]byte, 1<<20))
			_, err = stream.Receive(netstream.MaxFrameBytes, nil)
			results <- err
		})
		const shortLifetime = 20 * time.Second // less than the send timeout
		spec := certSpecOf(dialerID)
		spec.NotAfter = time.Now().Add(shortLifetime)
		stream := n.dialer(usingCredentials(issueCredentials(t, n.ca, spec))).mustDial(t, listenerAddress)
		require.NoError(t, stream.Send([]byte("request")))

		require.ErrorContains(t, <-results, "expired", "Send")
		require.ErrorContains(t, <-results, "expired", "Receive")
		require.LessOrEqual(t, time.Since(spec.NotAfter), netstream.CheckInterval)
	})
}

// peerMapper is a Mapper for the verifier, whose answer about the peer a test can change.
type peerMapper struct {
	own    []byte // the verifier's certificate
	answer atomic.Pointer[mapperAnswer]
	calls  atomic.Int64
}

type mapperAnswer func(peer *x509.Certificate) (transport.Identity, error)

func (m *peerMapper) set(answer mapperAnswer) { m.answer.Store(&answer) }

func (m *peerMapper) Identify(chains [][]*x509.Certificate) (transport.Identity, error) {
	leaf := chains[0][0]
	if bytes.Equal(leaf.Raw, m.own) {
		return memberID, nil
	}
	m.calls.Add(1)
	if answer := m.answer.Load(); answer != nil {
		return (*answer)(leaf)
	}
	return memberID, nil
}

// connectWithMapper connects a verifier that has a peerMapper.
func (c *trustTest) connectWithMapper(peer transport.Source) *peerMapper {
	own := c.credentials(c.verifierID)
	m := &peerMapper{own: own.Certificate.Certificate[0]}
	c.connect(transport.TLS{Source: own, Mapper: m}, transport.TLS{Source: peer})
	return m
}

func deny(*x509.Certificate) (transport.Identity, error) {
	return transport.Identity{}, errors.New("on the deny list")
}

func TestTrust_MapperChanges(t *testing.T) {
	for reason, answer := range map[string]mapperAnswer{
		"on the deny list":          deny,
		"certificate is for client": func(*x509.Certificate) (transport.Identity, error) { return clientID, nil },
		"panic":                     func(*x509.Certificate) (transport.Identity, error) { panic("bug") },
	} {
		t.Run(reason, func(t *testing.T) {
			withBothDirections(t, func(t *testing.T, c *trustTest) {
				m := c.connectWithMapper(c.credentials(c.peerID))
				c.requireOpenFor(time.Minute + time.Second)
				require.EqualValues(t, 3, m.calls.Load(), "the handshake, and one call every 30 seconds")
				m.set(answer)
				c.requireClosedWithin(time.Minute, reason)
			})
		})
	}
}

func TestTrust_MapperTimesOut(t *testing.T) {
	for _, blocks := range []bool{false, true} {
		withBothDirections(t, func(t *testing.T, c *trustTest) {
			m := c.connectWithMapper(c.credentials(c.peerID))
			m.set(func(*x509.Certificate) (transport.Identity, error) {
				if blocks {
					<-t.Context().Done()
				}
				return transport.Identity{}, context.DeadlineExceeded
			})
			c.requireOpenFor(5 * time.Minute)
			require.Positive(t, c.verifier.logged("keeping the stream"))
			m.set(deny)
			c.requireClosedWithin(time.Minute, "on the deny list")
		})
	}
}

func TestSource_BlockedKeyDoesNotPreventReload(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		source := newChangingSource(withFailingKey(n.credentials(listenerID), func() { <-t.Context().Done() }))
		mapper := transport.MapperFunc(func([][]*x509.Certificate) (transport.Identity, error) { return memberID, nil })
		listener := n.listener(echoHandler, usingTLS(transport.TLS{Source: source, Mapper: mapper}))
		hello := tlstest.ClientHello(t, rawTLS(tls.Certificate{}))
		for range netstream.MaxGuardedCalls {
			n.replay(attackerAddress, 1, hello)
			time.Sleep(3 * time.Second)
		}
		source.set(n.credentials(listenerID))
		time.Sleep(time.Minute)
		require.Equal(t, 1, listener.logged("reloaded TLS credentials"))
	})
}
