package transport_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

// attacker opens random hostile connections.
type attacker struct {
	t         *testing.T
	random    *rand.Rand
	addr      string
	untrusted *tls.Config // certificate from an untrusted CA
	trusted   *tls.Config // valid certificate of node 3
	tlsHello  []byte      // encoded TLS ClientHello
	clients   *transporttest.HostileClients
	opened    *atomic.Int64 // connections opened by all attackers
}

// attack makes one connection.
func (a *attacker) attack() {
	conn := a.clients.Dial(a.addr)
	if conn == nil {
		return
	}
	a.opened.Add(1)
	switch n := a.random.IntN(20); {
	case n < 4: // random bytes
		noise := make([]byte, 1+a.random.IntN(2000))
		for at := range noise {
			noise[at] = byte(a.random.Uint32())
		}
		a.clients.Send(conn, noise)
	case n < 6: // wrong protocol
		a.clients.Send(conn, []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
	case n < 8: // plaintext with a huge length
		a.clients.Send(conn, append(preface(transport.KindSnapshot), bytes.Repeat([]byte{0xff}, 8)...))
	case n < 9: // TLS with a huge length
		a.clients.Send(conn, []byte{0x16, 3, 1, 0xff, 0xff})
	case n < 12: // partial ClientHello, then idle
		_, _ = conn.Write(a.tlsHello[:1+a.random.IntN(len(a.tlsHello)-1)])
		a.clients.Stay(conn)
	case n < 14: // complete ClientHello, then idle
		_, _ = conn.Write(a.tlsHello)
		a.clients.Stay(conn)
	case n < 15: // idle
		a.clients.Stay(conn)
	case n < 17: // untrusted certificate
		a.clients.Send(tls.Client(conn, a.untrusted), helloFrame(hello(3)))
	case n < 18: // hello does not match the certificate
		a.clients.Send(tls.Client(conn, a.trusted), helloFrame(hello(1)))
	case n < 19: // valid handshake, then an oversized frame
		a.clients.Send(tls.Client(conn, a.trusted), helloFrame(hello(3)), acceptFrame(), binary.BigEndian.AppendUint64(nil, 1<<63-1))
	default: // port probe
		conn.Close()
	}
}

// clientHello returns the first record that a TLS client sends.
func clientHello(t *testing.T, tlsConfig *tls.Config) []byte {
	t.Helper()
	near, far := net.Pipe()
	done := make(chan error, 1)
	go func() { done <- tls.Client(near, tlsConfig).Handshake() }()
	header := make([]byte, 5)
	_, err := io.ReadFull(far, header)
	require.NoError(t, err)
	body := make([]byte, binary.BigEndian.Uint16(header[3:]))
	_, err = io.ReadFull(far, body)
	require.NoError(t, err)
	require.NoError(t, far.Close())
	require.Error(t, <-done)
	return append(header, body...)
}

func clientTLSConfig(t *testing.T, files transport.TLS) *tls.Config {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(files.CertFile, files.KeyFile)
	require.NoError(t, err)
	return &tls.Config{
		Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true, NextProtos: []string{"palisade-messages/1"},
	}
}

// pingPong passes an incrementing counter between two nodes until stopped.
type pingPong struct {
	t       *testing.T
	rounds  atomic.Uint64
	stopped atomic.Bool
	ended   chan struct{}
}

// player is one node's handler in a pingPong.
type player struct {
	*pingPong
	back *transport.Conn // to the other node; set before the first frame
}

func (p player) Receive(from transport.Peer, _ transport.Kind, frame []byte) error {
	if from.Address == probeAddress {
		return nil
	}
	number := binary.BigEndian.Uint64(frame)
	if want := p.rounds.Add(1); number != want {
		p.t.Errorf("got frame %d, want %d", number, want)
	}
	if p.stopped.Load() {
		close(p.ended)
		return nil
	}
	return (*p.back).Send(binary.BigEndian.AppendUint64(nil, number+1))
}

// probeAddress marks connections that are not part of the pingPong.
const probeAddress = "visitor:1"

// During a flood of hostile connections, established connections must lose no
// frames, most legitimate dials must succeed, and memory must stay bounded.
func TestTCP_HostileClients(t *testing.T) {
	testutil.Integration(t)
	attacks := testutil.ByTier(0, 2_000, 10_000)
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	ca := transporttest.NewCA(t)
	newNode := func(id uint64) *transport.TCP {
		cfg := secure(t, ca, id)
		cfg.HandshakeTimeout = transport.DefaultHandshakeTimeout
		return newTCP(t, cfg).ShrinkBacklog()
	}
	a, b := newNode(1), newNode(2)
	game := &pingPong{t: t, ended: make(chan struct{})}
	var ab, ba transport.Conn
	addrA, addrB := serve(t, a, "127.0.0.1", player{game, &ab}), serve(t, b, "127.0.0.1", player{game, &ba})
	var err error
	ab, err = dialTCP(t, a, addrB)
	require.NoError(t, err)
	ba, err = dialTCP(t, b, addrA)
	require.NoError(t, err)

	heap := testutil.HeapBytes()
	goroutines := runtime.NumGoroutine()
	require.NoError(t, ab.Send(binary.BigEndian.AppendUint64(nil, 1)))

	clients := transporttest.NewHostileClients(t, 3*transport.MaxBacklog)
	defer clients.Close()
	trusted := clientTLSConfig(t, secure(t, ca, 3).TLS)
	tlsHello := clientHello(t, trusted)
	untrusted := clientTLSConfig(t, secure(t, transporttest.NewCA(t), 3).TLS)
	var opened, peak atomic.Int64
	left := make(chan struct{}, attacks)
	for range attacks {
		left <- struct{}{}
	}
	close(left)
	var workers sync.WaitGroup
	for worker := range uint64(48) {
		a := &attacker{
			t: t, random: rand.New(rand.NewPCG(seed, worker)), addr: []string{addrA, addrB}[worker%2],
			untrusted: untrusted, trusted: trusted, tlsHello: tlsHello, clients: clients, opened: &opened,
		}
		workers.Go(func() {
			for range left {
				a.attack()
				if a.opened.Load()%1000 == 0 {
					peak.Store(max(peak.Load(), testutil.HeapBytes()))
				}
			}
		})
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		workers.Wait()
	}()
	succeeded, failed := dialUntil(t, a, addrB, done)

	require.EqualValues(t, attacks, opened.Load())
	rounds := game.rounds.Load()
	game.stopped.Store(true)
	select {
	case <-game.ended:
	case <-time.After(maxWait):
		require.FailNow(t, "a frame was lost", "after %d rounds", game.rounds.Load())
	}
	t.Logf("%d frames exchanged, %d dials succeeded, %d failed; heap %d KiB before, %d KiB peak",
		rounds, succeeded, failed, heap>>10, peak.Load()>>10)
	require.Greater(t, rounds, uint64(attacks/100), "established connections stalled")
	require.Positive(t, succeeded)
	require.Less(t, failed, 1+succeeded/2, "too many dials failed")
	clients.Close()
	// Eventually runs the condition in one extra goroutine.
	eventually(t, func() bool { return runtime.NumGoroutine() <= goroutines+1 }, "goroutines should exit")
	require.Less(t, peak.Load(), heap+64<<20)
	require.Less(t, testutil.HeapBytes(), heap+8<<20)
}

// dialUntil dials repeatedly until end is closed and counts the results.
func dialUntil(t *testing.T, network *transport.TCP, addr string, end <-chan struct{}) (succeeded, failed int) {
	t.Helper()
	for {
		select {
		case <-end:
			return succeeded, failed
		default:
		}
		ctx, cancel := context.WithTimeout(context.Background(), maxWait)
		conn, err := network.Dial(ctx, probeAddress, addr, transport.KindRaft)
		cancel()
		if err != nil {
			require.ErrorIs(t, err, transport.ErrUnreachable)
			failed++
			continue
		}
		succeeded++
		require.NoError(t, conn.Send([]byte("probe")))
		require.NoError(t, conn.Close())
	}
}
