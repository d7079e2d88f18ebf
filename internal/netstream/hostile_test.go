package netstream_test

import (
	"bytes"
	"crypto/tls"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
)

// attacker opens random hostile connections.
type attacker struct {
	*tlstest.HostileClients
	address     string
	untrusted   *tls.Config // with a certificate from another CA
	trusted     *tls.Config // with the certificate of clientID
	clientHello []byte
}

// attack makes one connection.
func (a *attacker) attack(random *rand.Rand) {
	conn := a.Dial(a.address)
	if conn == nil {
		return
	}
	hugeLength := bytes.Repeat([]byte{0xff}, 9)
	switch random.IntN(11) {
	case 0:
		noise := make([]byte, 5+random.IntN(2000))
		for at := range noise {
			noise[at] = byte(random.Uint32())
		}
		a.Send(conn, noise)
	case 1:
		a.Send(conn, []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
	case 2:
		a.Send(conn, []byte(netstream.ProtocolName), hugeLength)
	case 3:
		a.Send(conn, []byte{0x16, 3, 1}, hugeLength)
	case 4:
		_, _ = conn.Write(a.clientHello[:random.IntN(len(a.clientHello))])
		a.Stay(conn)
	case 5:
		_, _ = conn.Write(a.clientHello)
		a.Stay(conn)
	case 6:
		a.Stay(conn)
	case 7:
		a.Send(tls.Client(conn, a.untrusted), encodedHello(clientID))
	case 8:
		a.Send(tls.Client(conn, a.trusted), encodedHello(adminID))
	case 9:
		a.Send(tls.Client(conn, a.trusted), encodedHello(clientID), hugeLength)
	default: // a port scan
		conn.Close()
	}
}

// During a flood over real sockets from the members' own address, an established stream loses no
// frames, most dials succeed, and memory and the log stay bounded.
func TestTCP_HostileClients(t *testing.T) {
	testutil.Integration(t)
	const backlog, workers = 128, 24
	attacks := testutil.ByTier[int64](0, 2_000, 10_000)
	seed := testutil.Seed(t)
	netstream.SetBacklogLimit(t, backlog)
	n := &testNetwork{Network: memnet.New(1), t: t, ca: tlstest.NewCA(t)}
	address := testutil.ReserveAddrs(t, 1)[0]
	listener := n.listenerAt(address, listenerID, echoHandler, usingTCP)
	dialer := n.dialer(usingTCP)
	established := dialer.mustDial(t, address)
	a := &attacker{
		HostileClients: tlstest.NewHostileClients(t, 3*backlog),
		address:        address,
		untrusted:      rawTLS(issueCredentials(t, tlstest.NewCA(t), certSpecOf(clientID)).Certificate),
		trusted:        rawTLS(n.credentials(clientID).Certificate),
		clientHello:    tlstest.ClientHello(t, rawTLS(tls.Certificate{})),
	}
	defer a.Close()

	heap := testutil.HeapBytes()
	goroutines := runtime.NumGoroutine()
	start := time.Now()
	var started, peak atomic.Int64
	var attacking sync.WaitGroup
	defer attacking.Wait()
	for worker := range uint64(workers) {
		random := rand.New(rand.NewPCG(seed, worker))
		attacking.Go(func() {
			for i := started.Add(1); i <= attacks; i = started.Add(1) {
				a.attack(random)
				if i%500 == 0 {
					peak.Store(max(peak.Load(), testutil.HeapBytes()))
				}
			}
		})
	}
	succeeded := 0
	failed := 0
	for started.Load() < attacks {
		dialed := goError(func() error { return dialer.dialError(t, address) })
		for len(dialed) == 0 {
			requireEchoes(t, established)
			time.Sleep(time.Millisecond)
		}
		if err := <-dialed; err != nil {
			require.ErrorIs(t, err, netstream.ErrUnreachable)
			failed++
		} else {
			succeeded++
		}
	}
	attacking.Wait()
	t.Logf("%d dials succeeded, %d failed; heap %d KiB before, %d KiB at peak", succeeded, failed, heap>>10, peak.Load()>>10)
	require.Greater(t, succeeded, failed)
	require.Less(t, peak.Load(), heap+32<<20)
	const categories = 10
	intervals := 1 + int(time.Since(start)/netstream.LogInterval)
	require.LessOrEqual(t, listener.logged("level=WARN"), categories*intervals)

	a.Close()
	require.Eventually(t, func() bool {
		return runtime.NumGoroutine() <= goroutines+1 // one runs this function
	}, time.Minute, 10*time.Millisecond)
	require.Less(t, testutil.HeapBytes(), heap+8<<20)
}
