package netstream_test

import (
	"crypto"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/tlstest"
)

const throttledWarning = "TLS handshakes are being throttled"

// largeBacklog holds all connections of a flood that must not fill the backlog. The default size
// depends on the machine's limit of open files.
const largeBacklog = 4096

// signingTime is the virtual time that a slowKey takes.
const signingTime = 10 * time.Millisecond

// slowKey gives handshakes a cost in a bubble, where computation takes no time.
type slowKey struct {
	crypto.Signer
	signatures atomic.Int64
}

func (k *slowKey) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	k.signatures.Add(1)
	time.Sleep(signingTime)
	return k.Signer.Sign(random, digest, opts)
}

// InMemory makes the transport treat the key like one of the standard library.
func (*slowKey) InMemory() {}

func (k *slowKey) busy() time.Duration { return time.Duration(k.signatures.Load()) * signingTime }

// slowListener returns a listener whose handshakes take signingTime each.
func (n *testNetwork) slowListener() (testEndpoint, *slowKey) {
	credentials := n.credentials(listenerID)
	key := &slowKey{Signer: credentials.Certificate.PrivateKey.(crypto.Signer)}
	credentials.Certificate.PrivateKey = key
	return n.listener(echoHandler, usingCredentials(credentials)), key
}

// replay sends data on new connections, and leaves them open.
func (n *testNetwork) replay(from string, count int, data []byte) {
	for range count {
		mustWrite(n.t, n.rawDial(from), data)
	}
}

// retriedClientHellos returns a ClientHello that gets a HelloRetryRequest, and the ClientHello that
// follows it. An attacker can send both at once.
func retriedClientHellos(t *testing.T) []byte {
	config := rawTLS(tls.Certificate{})
	config.CurvePreferences = []tls.CurveID{tls.X25519}
	second := tlstest.ClientHello(t, config)
	// Give the only key share an unknown group.
	keyShare := []byte{0, 51, 0, 38, 0, 36, 0, 29}
	for at := range len(second) - len(keyShare) {
		if slices.Equal(second[at:at+len(keyShare)], keyShare) {
			first := slices.Clone(second)
			first[at+len(keyShare)-1] = 0xff
			second[2] = 3 // only the first record has the version of TLS 1.0
			return slices.Concat(first, second)
		}
	}
	require.FailNow(t, "no key share")
	return nil
}

// Whatever a flood sends, it gets half of the processors. Other sources connect at once.
func TestFlood_HasBoundedShare(t *testing.T) {
	plain := tlstest.ClientHello(t, rawTLS(tls.Certificate{}))
	for _, c := range []struct {
		name       string
		processors int
		slots      int
		data       []byte
	}{
		{"one processor", 1, 1, plain},
		{"two processors", 2, 1, plain},
		{"eight processors", 8, 4, plain},
		{"HelloRetryRequest", 2, 1, retriedClientHellos(t)},
	} {
		t.Run(c.name, func(t *testing.T) {
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(c.processors))
			withMutualTLS(t, func(t *testing.T, n *testNetwork) {
				netstream.SetBacklogLimit(t, largeBacklog)
				listener, key := n.slowListener()
				dialer := n.dialer()
				established := dialer.mustDial(t, listenerAddress)
				start := time.Now()
				for range 30 {
					n.replay(attackerAddress, 25*c.slots, c.data) // more than the listener can answer
					time.Sleep(100 * time.Millisecond)
					requireEchoes(t, established)
				}
				share := float64(key.busy()) / float64(time.Since(start))
				require.InDelta(t, c.slots, share, 0.05)

				start = time.Now()
				requireEchoes(t, dialer.mustDial(t, listenerAddress))
				require.Less(t, time.Since(start), 10*signingTime)

				time.Sleep(netstream.HandshakeTimeout)
				require.Equal(t, 1, listener.logged(throttledWarning))
				require.Equal(t, 1, listener.logged("level=WARN"))
			})
		})
	}
}

// The second step of a handshake, which verifies the certificate, waits for its turn too.
func TestFlood_LaterStepsAreThrottled(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		n.slowListener()
		n.Delay(listenerAddress, dialerAddress, time.Second, time.Second)
		attacker := rawTLS(issueCredentials(t, tlstest.NewCA(t), certSpecOf(dialerID)).Certificate)
		raw := n.rawDial(dialerAddress)
		conn := tls.Client(raw, attacker)
		handshake := goError(conn.Handshake)
		time.Sleep(signingTime + 3*time.Millisecond)
		n.replay(attackerAddress, 100, tlstest.ClientHello(t, attacker))
		n.Heal(listenerAddress, dialerAddress)
		require.NoError(t, <-handshake)
		sent := time.Now()
		_, err := conn.Read(make([]byte, 1))
		require.ErrorContains(t, err, "bad certificate")
		require.Positive(t, time.Since(sent))
	})
}

// Clients behind a proxy dial twice as fast as the listener can answer. It must not waste its time
// on handshakes that then time out.
func TestFlood_OverloadFromOneSourceMakesProgress(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		netstream.SetBacklogLimit(t, largeBacklog)
		_, key := n.slowListener()
		dialer := n.dialer()
		var dials sync.WaitGroup
		var connected atomic.Int64
		for start := time.Now(); time.Since(start) < netstream.HandshakeTimeout; time.Sleep(signingTime / 2) {
			dials.Go(func() {
				if dialer.dialError(t, listenerAddress) == nil {
					connected.Add(1)
				}
			})
		}
		dials.Wait()
		require.Greater(t, key.busy(), netstream.HandshakeTimeout)
		require.Equal(t, key.signatures.Load(), connected.Load())
	})
}

// A burst that the listener can answer in time is not reported.
func TestFlood_BurstOfValidHandshakes(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		const count = 100
		listener, _ := n.slowListener()
		dialer := n.dialer()
		start := time.Now()
		var dials sync.WaitGroup
		for range count {
			dials.Go(func() { assert.NoError(t, dialer.dialError(t, listenerAddress)) })
		}
		dials.Wait()
		require.LessOrEqual(t, time.Since(start), count*signingTime)
		require.Zero(t, listener.logged("level=WARN"))
	})
}

// A peer that stops reading or writing during its handshake does not hold up the others.
func TestFlood_StalledPeersHoldNoSlot(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		n.listener(echoHandler)
		n.SetBuffer(1) // the listener's second write blocks
		for _, data := range [][]byte{tlstest.ClientHello(t, rawTLS(tls.Certificate{})), retriedClientHellos(t), {0x16}} {
			n.replay(attackerAddress, runtime.GOMAXPROCS(0), data)
		}
		synctest.Wait()
		start := time.Now()
		n.dialer().mustDial(t, listenerAddress)
		require.Zero(t, time.Since(start))
	})
}

// A connection that the backlog has dropped also leaves the queue, which would otherwise grow with
// the rate of the flood.
func TestFlood_QueueIsBoundedByBacklog(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		const backlog = 20
		netstream.SetBacklogLimit(t, backlog)
		listener, key := n.slowListener()
		hello := tlstest.ClientHello(t, rawTLS(tls.Certificate{}))
		before := runtime.NumGoroutine()
		for range 20 {
			n.replay(attackerAddress, backlog, hello)
			synctest.Wait()
		}
		require.Less(t, runtime.NumGoroutine()-before, 5*backlog+2*runtime.GOMAXPROCS(0))
		require.LessOrEqual(t, int(key.signatures.Load()), runtime.GOMAXPROCS(0), "a drop does not end a step")
		require.Equal(t, 1, listener.logged("backlog full"))
	})
}

func TestFlood_IdleConnectionsCannotBlockPeers(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		const backlog = 20
		netstream.SetBacklogLimit(t, backlog)
		n.listener(echoHandler)
		dialer := n.dialer()
		n.Delay(dialerAddress, listenerAddress, time.Second, time.Second)
		dialed := goError(func() error { return dialer.dialError(t, listenerAddress) })
		time.Sleep(1500 * time.Millisecond)
		var idle []net.Conn
		for i := range 3 * backlog {
			idle = append(idle, n.rawDial(fmt.Sprint("10.0.0.66:", i)))
		}
		start := time.Now()
		for conn, want := range map[net.Conn]time.Duration{idle[0]: 0, idle[len(idle)-1]: netstream.HandshakeTimeout} {
			go func() {
				_, err := conn.Read(make([]byte, 1))
				assert.ErrorIs(t, err, io.EOF)
				assert.Equal(t, want, time.Since(start))
			}()
		}
		require.NoError(t, <-dialed)
		time.Sleep(netstream.HandshakeTimeout)
	})
}

// remoteKey is a private key in a key store.
type remoteKey struct{ crypto.Signer }

const keyStoreLatency = 100 * time.Millisecond

func (k *remoteKey) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	time.Sleep(keyStoreLatency)
	return k.Signer.Sign(random, digest, opts)
}

func (n *testNetwork) remoteKeyListener() {
	credentials := n.credentials(listenerID)
	key := &remoteKey{Signer: credentials.Certificate.PrivateKey.(crypto.Signer)}
	credentials.Certificate.PrivateKey = key
	n.t.Cleanup(func() { time.Sleep(keyStoreLatency) }) // Close does not wait for the key
	n.listener(echoHandler, usingCredentials(credentials))
}

func TestFlood_RemoteKeyHoldsNoSlot(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		n.remoteKeyListener()
		dialer := n.dialer()
		var dials sync.WaitGroup
		var failures atomic.Int64
		for range 100 {
			dials.Go(func() {
				if dialer.dialError(t, listenerAddress) != nil {
					failures.Add(1)
				}
			})
		}
		dials.Wait()
		require.Zero(t, failures.Load())
	})
}
