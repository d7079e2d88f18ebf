package netstream_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/transport"
)

// nameServer gives the same answer for every name.
type nameServer struct {
	mu        sync.Mutex
	delay     time.Duration
	addresses []string
	err       error
	lookups   int
}

// silence is a delay after which nobody waits for the answer.
const silence = time.Hour

func (n *testNetwork) nameServer(delay time.Duration, addresses ...string) *nameServer {
	s := &nameServer{delay: delay, addresses: addresses}
	n.SetLookup(s.lookup)
	return s
}

func (s *nameServer) set(delay time.Duration, err error, addresses ...string) {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.delay = delay
	s.err = err
	s.addresses = addresses
}

func (s *nameServer) lookup(ctx context.Context, _, _ string) ([]string, error) {
	s.mu.Lock()
	s.lookups++
	delay, addresses, err := s.delay, s.addresses, s.err
	s.mu.Unlock()
	select {
	case <-time.After(delay):
		return addresses, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *nameServer) count() int {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lookups
}

// timedDial dials node:7400.
func (e testEndpoint) timedDial(t *testing.T) (time.Duration, error) {
	start := time.Now()
	err := e.dialError(t, "node:7400")
	return time.Since(start), err
}

func (e testEndpoint) requireDialTakes(t *testing.T, want time.Duration) {
	t.Helper()
	took, err := e.timedDial(t)
	require.NoError(t, err)
	require.Equal(t, want, took)
}

func TestDial_TriesAllAddresses(t *testing.T) {
	const accepts, rejects, refuses, silent, unroutable = "10.0.0.1", "10.0.1.2", "10.0.1.3", "10.0.1.4", "10.0.1.5"
	for _, c := range []struct {
		addresses []string
		took      time.Duration
		want      error
		text      string
	}{
		{[]string{accepts, silent}, 0, nil, ""},
		{[]string{refuses, rejects, accepts}, 0, nil, ""},
		{[]string{silent, accepts}, netstream.DialStagger, nil, ""},
		{[]string{unroutable, silent, refuses, accepts}, 2 * netstream.DialStagger, nil, ""},
		{[]string{refuses, rejects}, 0, netstream.ErrRejected, "denied"},
		{[]string{refuses}, 0, netstream.ErrRefused, refuses},
		{[]string{silent, unroutable}, netstream.DialStagger + netstream.HandshakeTimeout, netstream.ErrUnreachable, silent + ":7400: handshake timed out; dial memory " + unroutable},
		{nil, 0, netstream.ErrUnreachable, "no addresses"},
	} {
		t.Run(fmt.Sprint(c.addresses), func(t *testing.T) {
			withMutualTLS(t, func(t *testing.T, n *testNetwork) {
				n.listener(echoHandler)
				n.listenerAt(rejects+":7400", listenerID, func(r *netstream.Request) { r.Reject(300, "denied") })
				n.rawListener(silent+":7400", func(net.Conn) {})
				n.Isolate(unroutable + ":7400")
				n.nameServer(0, c.addresses...)
				took, err := n.dialer().timedDial(t)
				require.Equal(t, c.took, took)
				require.ErrorIs(t, err, c.want)
				if c.want != nil {
					require.ErrorContains(t, err, c.text)
					require.Equal(t, errors.Is(c.want, netstream.ErrRefused), errors.Is(err, netstream.ErrRefused))
				}
			})
		})
	}
}

func TestDial_ClosesLosingAttempts(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		ended := make(chan struct{})
		n.rawListener("10.0.1.1:7400", func(conn net.Conn) {
			for err := error(nil); err == nil; {
				_, err = conn.Read(make([]byte, 100))
			}
			close(ended)
		})
		n.listener(echoHandler)
		n.nameServer(0, "10.0.1.1", "10.0.0.1")
		start := time.Now()
		stream := n.dialer().mustDial(t, "node:7400")
		<-ended
		require.Equal(t, netstream.DialStagger, time.Since(start))
		requireEchoes(t, stream)
	})
}

func TestDial_InvalidAddress(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		for _, address := range []string{"host", ":7400", "host:", "a:b:7400", "[::1]"} {
			err := n.dialer().dialError(t, address)
			require.ErrorIs(t, err, transport.ErrInvalid)
			require.ErrorContains(t, err, address)
		}
	})
}

// A dial can be interrupted during the lookup, the connection and the handshake.
func TestDial_Interrupted(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		n.nameServer(silence)
		n.Isolate("10.0.1.1:7400")
		n.rawListener(listenerAddress, func(net.Conn) {})
		for _, address := range []string{"node:7400", "10.0.1.1:7400", listenerAddress} {
			dialer := n.dialer()
			start := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, _, err := dialer.Dial(ctx, address, "", nil)
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.NotErrorIs(t, err, netstream.ErrUnreachable)

			time.AfterFunc(time.Second, dialer.Close)
			require.ErrorIs(t, dialer.dialError(t, address), netstream.ErrClosed)
			require.ErrorIs(t, dialer.dialError(t, address), netstream.ErrClosed)
			dialer.Close()
			require.Equal(t, 2*time.Second, time.Since(start))
		}
	})
}

func TestDial_StreamOutlivesContext(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		n.listener(echoHandler)
		ctx, cancel := context.WithCancel(t.Context())
		stream, _, err := n.dialer().Dial(ctx, listenerAddress, "", nil)
		require.NoError(t, err)
		cancel()
		time.Sleep(2 * netstream.HandshakeTimeout)
		requireEchoes(t, stream)
	})
}

func TestResolver_SlowLookupIsNotPartOfHandshake(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		n.listener(echoHandler)
		n.nameServer(2*netstream.HandshakeTimeout, "10.0.0.1")
		n.dialer().requireDialTakes(t, 2*netstream.HandshakeTimeout)
	})
}

func TestResolver_LookupSurvivesCanceledDial(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		n.listener(echoHandler)
		names := n.nameServer(5*time.Second, "10.0.0.1")
		dialer := n.dialer()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		_, _, err := dialer.Dial(ctx, "node:7400", "", nil)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		dialer.requireDialTakes(t, 2*time.Second)
		require.Equal(t, 1, names.count())
	})
}

func TestResolver_KeepsLastAnswer(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		n.listener(echoHandler)
		names := n.nameServer(0, "10.0.0.1")
		dialer := n.dialer()
		dialer.requireDialTakes(t, 0)
		for _, failure := range []func(){
			func() { names.set(0, errors.New("no such host")) },
			func() { names.set(0, nil) },
			func() { names.set(silence, nil) },
		} {
			failure()
			for range 2 {
				dialer.requireDialTakes(t, 0)
				start := time.Now()
				addresses, err := dialer.LookupHost(t.Context(), "node")
				require.NoError(t, err)
				require.Equal(t, []string{"10.0.0.1"}, addresses)
				require.LessOrEqual(t, time.Since(start), netstream.DialStagger)
				time.Sleep(netstream.LookupTimeout)
			}
		}

		// A silent name server does not delay the news that the process has exited.
		n.Partition(dialerAddress, listenerAddress)
		took, err := dialer.timedDial(t)
		require.ErrorIs(t, err, netstream.ErrRefused)
		require.Zero(t, took)
	})
}

func TestResolver_FirstLookupFails(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		names := n.nameServer(silence)
		dialer := n.dialer()
		took, err := dialer.timedDial(t)
		require.ErrorIs(t, err, netstream.ErrUnreachable)
		require.Equal(t, netstream.LookupTimeout, took)

		names.set(0, osutil.ErrConnRefused)
		_, err = dialer.timedDial(t)
		require.ErrorIs(t, err, netstream.ErrUnreachable)
		require.NotErrorIs(t, err, netstream.ErrRefused, "it was the name server that refused")
		_, err = dialer.LookupHost(t.Context(), "node")
		require.Error(t, err)

		require.ErrorIs(t, dialer.dialError(t, listenerAddress), netstream.ErrRefused)
		require.Equal(t, 3, names.count(), "an IP address needs no lookup")
	})
}

func TestResolver_ChangedAddress(t *testing.T) {
	const old = "10.0.1.1"
	moved := func(t *testing.T, n *testNetwork) testEndpoint {
		previous := n.listenerAt(old+":7400", listenerID, echoHandler)
		names := n.nameServer(0, old)
		dialer := n.dialer()
		dialer.requireDialTakes(t, 0)
		previous.Close()
		n.listener(echoHandler)
		names.set(time.Second, nil, "10.0.0.1")
		return dialer
	}
	t.Run("joins a running dial", func(t *testing.T) {
		withPlaintext(t, func(t *testing.T, n *testNetwork) {
			dialer := moved(t, n)
			n.Isolate(old + ":7400")
			dialer.requireDialTakes(t, time.Second)
			dialer.requireDialTakes(t, 0)
		})
	})
	t.Run("is used after a refusal", func(t *testing.T) {
		withPlaintext(t, func(t *testing.T, n *testNetwork) {
			dialer := moved(t, n)
			require.ErrorIs(t, dialer.dialError(t, "node:7400"), netstream.ErrRefused)
			synctest.Sleep(time.Second)
			dialer.requireDialTakes(t, 0)
		})
	})
}

// The old address now belongs to another cluster.
func TestResolver_RejectionWaitsForLookup(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		const old = "10.0.1.1"
		const lookupTime = 20 * time.Millisecond
		previous := n.listenerAt(old+":7400", listenerID, echoHandler)
		names := n.nameServer(0, old)
		dialer := n.dialer()
		dialer.requireDialTakes(t, 0)
		previous.Close()
		n.listenerAt(old+":7400", transport.Identity{Cluster: "search", Node: 1}, forbiddenHandler(t))
		n.listener(echoHandler)

		names.set(silence, nil)
		took, err := dialer.timedDial(t)
		require.ErrorIs(t, err, netstream.ErrRejected)
		require.Equal(t, netstream.DialStagger, took)

		time.Sleep(netstream.LookupTimeout)
		names.set(lookupTime, nil, "10.0.0.1")
		dialer.requireDialTakes(t, lookupTime)
	})
}

func TestResolver_FallbackFollowsPeer(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		n.nameServer(silence)
		member := n.listener(func(r *netstream.Request) {
			if stream, err := r.Accept(nil); err == nil {
				stream.SetPeerHost("node")
			}
		})
		wait := netstream.LookupTimeout // only until a lookup has failed
		for _, address := range []string{"10.0.0.2:7400", "10.0.0.3:7400"} {
			peer := n.listenerAt(address, dialerID, echoHandler)
			peer.mustDial(t, listenerAddress)
			synctest.Wait()
			member.requireDialTakes(t, wait)
			wait = 0
			peer.Close()
		}
	})
}

func TestDial_StarvedProcessesGetMoreTime(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		const delay = 10 * time.Second // more than the limits of a handshake and of a quiet stream
		starved := func(cfg *netstream.Config) { cfg.SchedulingDelay = func() time.Duration { return delay } }
		n.listener(echoHandler, starved)
		n.Delay(dialerAddress, listenerAddress, delay, delay)
		n.Delay(listenerAddress, dialerAddress, delay, delay)
		requireEchoes(t, n.dialer(starved).mustDial(t, listenerAddress))
	})
}
