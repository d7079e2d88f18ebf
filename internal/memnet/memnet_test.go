package memnet_test

import (
	"context"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/osutil"
)

const a, b, c = "a:1", "b:1", "c:1"

// fixture is a network in which a, b and c listen.
type fixture struct {
	*memnet.Network
	t         *testing.T
	listeners map[string]net.Listener
}

func run(t *testing.T, seed int64, f func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		n := &fixture{Network: memnet.New(seed), t: t, listeners: map[string]net.Listener{}}
		for _, address := range []string{a, b, c} {
			listener, err := n.Host(address).Listen(t.Context(), "")
			require.NoError(t, err)
			n.listeners[address] = listener
		}
		f(t, n)
	})
}

func (n *fixture) connect(from, to string) (dialed, accepted net.Conn) {
	n.t.Helper()
	dialed, err := n.Host(from).Dial(n.t.Context(), to)
	require.NoError(n.t, err)
	accepted, err = n.listeners[to].Accept()
	require.NoError(n.t, err)
	n.t.Cleanup(func() {
		dialed.Close()
		accepted.Close()
	})
	return dialed, accepted
}

func (n *fixture) dialError(from, to string) error {
	ctx, cancel := context.WithTimeout(n.t.Context(), time.Minute)
	defer cancel()
	_, err := n.Host(from).Dial(ctx, to)
	return err
}

func write(t *testing.T, conn net.Conn, text string) {
	t.Helper()
	_, err := io.WriteString(conn, text)
	require.NoError(t, err)
}

func requireRead(t *testing.T, conn net.Conn, want string) {
	t.Helper()
	got := make([]byte, len(want))
	_, err := io.ReadFull(conn, got)
	require.NoError(t, err)
	require.Equal(t, want, string(got))
}

func requireCarries(t *testing.T, from, to net.Conn) {
	t.Helper()
	write(t, from, "ping")
	requireRead(t, to, "ping")
}

// readError waits up to a minute for a byte.
func readError(conn net.Conn) error {
	_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
	defer func() { _ = conn.SetReadDeadline(time.Time{}) }()
	_, err := conn.Read(make([]byte, 1))
	return err
}

func TestConn_Close(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		dialed, accepted := n.connect(a, b)
		require.Equal(t, b, dialed.RemoteAddr().String())
		require.Equal(t, a, accepted.RemoteAddr().String())

		write(t, dialed, "last")
		require.NoError(t, dialed.(interface{ CloseWrite() error }).CloseWrite())
		requireRead(t, accepted, "last")
		require.Equal(t, io.EOF, readError(accepted))
		requireCarries(t, accepted, dialed)

		time.AfterFunc(time.Second, func() { dialed.Close() })
		require.ErrorIs(t, readError(dialed), net.ErrClosed)
		_, err := accepted.Write([]byte("x"))
		require.ErrorContains(t, err, "reset")
	})
}

func TestConn_WriteBlocksWhileBufferIsFull(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		n.SetBuffer(4)
		dialed, accepted := n.connect(a, b)
		write(t, dialed, "full")
		require.NoError(t, dialed.SetDeadline(time.Now().Add(time.Second)))
		_, err := dialed.Write([]byte("x"))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.NoError(t, dialed.SetDeadline(time.Time{}))

		start := time.Now()
		time.AfterFunc(time.Second, func() { _, _ = accepted.Read(make([]byte, 4)) })
		write(t, dialed, "next")
		require.Equal(t, time.Second, time.Since(start))

		// A blocked writer learns that the reader has gone, also over a link with a delay.
		n.Delay(b, a, time.Second, time.Second)
		time.AfterFunc(time.Second, func() { accepted.Close() })
		for err = nil; err == nil; time.Sleep(100 * time.Millisecond) {
			_, err = dialed.Write([]byte("more"))
		}
		require.ErrorContains(t, err, "reset")
	})
}

func TestListener(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		_, err := n.Host(b).Listen(t.Context(), "")
		require.ErrorIs(t, err, osutil.ErrAddrInUse)
		pending, err := n.Host(a).Dial(t.Context(), b)
		require.NoError(t, err)
		require.NoError(t, n.listeners[b].Close())
		require.Equal(t, io.EOF, readError(pending))
		require.ErrorIs(t, n.dialError(a, b), osutil.ErrConnRefused)

		next, err := n.Host(b).Listen(t.Context(), "")
		require.NoError(t, err)
		require.NoError(t, n.listeners[b].Close())
		require.NoError(t, n.dialError(a, b), "a second Close does not affect the successor")
		_, err = next.Accept()
		require.NoError(t, err)
		time.AfterFunc(time.Second, func() { next.Close() })
		_, err = next.Accept()
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

func TestPartition(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		dialed, accepted := n.connect(a, b)
		atB, atA := n.connect(b, a)
		write(t, dialed, "lost")
		n.Partition(a, b)
		require.ErrorContains(t, readError(dialed), "reset")
		require.ErrorContains(t, readError(accepted), "reset")
		require.ErrorIs(t, n.dialError(a, b), osutil.ErrConnRefused)
		requireCarries(t, atA, atB)
		require.EqualValues(t, 1, n.Stats(a, b).Resets)
		n.Heal(a, b)
		require.NoError(t, n.dialError(a, b))
	})
}

func TestBlackHole(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		dialed, accepted := n.connect(a, b)
		closed, abandoned := n.connect(a, b)
		n.BlackHole(a, b)
		write(t, dialed, "held")
		requireCarries(t, accepted, dialed)
		write(t, closed, "lost")
		require.NoError(t, closed.Close())
		require.ErrorIs(t, readError(accepted), os.ErrDeadlineExceeded)
		require.ErrorIs(t, readError(abandoned), os.ErrDeadlineExceeded)
		require.ErrorIs(t, n.dialError(a, b), context.DeadlineExceeded)
		require.ErrorIs(t, n.dialError(b, a), context.DeadlineExceeded)

		time.AfterFunc(time.Second, func() { n.Heal(a, b) })
		require.NoError(t, n.dialError(a, b))
		requireRead(t, accepted, "held")
		require.Equal(t, io.EOF, readError(abandoned))
		require.Equal(t, memnet.Stats{Sent: 2, Bytes: 8, Dropped: 2, Dials: 3}, n.Stats(a, b))
	})
}

func TestIsolate(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		for _, heal := range []func(){func() { n.Rejoin(a) }, n.HealAll} {
			dialed, accepted := n.connect(a, b)
			n.Isolate(a)
			n.Heal(a, b)
			write(t, dialed, "out")
			write(t, accepted, "in")
			require.ErrorIs(t, readError(dialed), os.ErrDeadlineExceeded)
			require.ErrorIs(t, readError(accepted), os.ErrDeadlineExceeded)
			require.ErrorIs(t, n.dialError("later:1", a), context.DeadlineExceeded)
			n.connect(a, a)
			n.connect(b, c)
			heal()
			requireRead(t, accepted, "out")
			requireRead(t, dialed, "in")
		}
	})
}

func TestDelay(t *testing.T) {
	const text = "in order"
	arrivals := func(seed int64) (times []time.Duration) {
		run(t, seed, func(t *testing.T, n *fixture) {
			dialed, accepted := n.connect(a, b)
			n.Delay(a, b, time.Second, 2*time.Second)
			start := time.Now()
			for _, letter := range text {
				write(t, dialed, string(letter))
			}
			for _, letter := range text {
				requireRead(t, accepted, string(letter))
				require.InDelta(t, 1.5, time.Since(start).Seconds(), 0.5)
				times = append(times, time.Since(start))
			}
			require.EqualValues(t, len(text), n.Stats(a, b).Delayed)

			n.Delay(a, b, time.Second, time.Second)
			n.Delay(b, a, 2*time.Second, 2*time.Second)
			start = time.Now()
			n.connect(a, b)
			require.Equal(t, 3*time.Second, time.Since(start))
		})
		return times
	}
	first := arrivals(1)
	require.Equal(t, first, arrivals(1))
	require.NotEqual(t, first, arrivals(2))
}

func TestLimit(t *testing.T) {
	const rate = 64 << 10
	transfer := func(from, to net.Conn, size int) {
		go func() {
			for range size / 1024 {
				_, _ = from.Write(make([]byte, 1024))
			}
		}()
		_, err := io.CopyN(io.Discard, to, int64(size))
		assert.NoError(t, err)
	}
	run(t, 1, func(t *testing.T, n *fixture) {
		n.SetBuffer(8 << 10)
		n.Limit(a, b, rate)
		dialed, accepted := n.connect(a, b)
		start := time.Now()
		transfer(accepted, dialed, 10*rate)
		transfer(dialed, accepted, 10*rate)
		require.InDelta(t, 10, time.Since(start).Seconds(), 0.01)

		secondDialed, secondAccepted := n.connect(a, b)
		start = time.Now()
		go transfer(secondDialed, secondAccepted, 10*rate)
		transfer(dialed, accepted, 10*rate)
		require.InDelta(t, 20, time.Since(start).Seconds(), 0.5, "two connections share the link")
		time.Sleep(time.Second)

		write(t, dialed, string(make([]byte, 100*rate)))
		n.Heal(a, b)
		start = time.Now()
		requireRead(t, accepted, string(make([]byte, 100*rate)))
		require.LessOrEqual(t, time.Since(start), 1400*time.Second/rate, "only the packet in transit is slow")

		// The healed transfer does not count against a new limit.
		start = time.Now()
		n.Limit(a, b, rate)
		transfer(dialed, accepted, rate)
		require.InDelta(t, 1, time.Since(start).Seconds(), 0.01)
	})
}

func TestDrop(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		const count = 400
		n.Drop(a, b, 0.25)
		broken := 0
		for range count {
			dialed, accepted := n.connect(a, b)
			write(t, dialed, "x")
			if readError(accepted) != nil {
				require.ErrorContains(t, readError(dialed), "reset")
				broken++
			}
		}
		require.InDelta(t, count/4, broken, 30)
		require.EqualValues(t, broken, n.Stats(a, b).Resets)
	})
}

func TestStall(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		n.SetBuffer(1)
		dialed, accepted := n.connect(a, b)
		write(t, dialed, "earlier")
		time.AfterFunc(time.Second, func() { n.Stall(a, b) })
		write(t, dialed, "blocked, and then lost")
		requireRead(t, accepted, "earlier")
		requireCarries(t, accepted, dialed)
		newDialed, newAccepted := n.connect(a, b)
		requireCarries(t, newDialed, newAccepted)

		n.HealAll()
		write(t, dialed, "lost")
		require.NoError(t, dialed.Close())
		require.ErrorIs(t, readError(accepted), os.ErrDeadlineExceeded)
	})
}

func TestMute(t *testing.T) {
	run(t, 1, func(t *testing.T, n *fixture) {
		host := n.Host(a)
		dialed, err := host.Dial(t.Context(), b)
		require.NoError(t, err)
		accepted, err := n.listeners[b].Accept()
		require.NoError(t, err)
		host.Mute()
		write(t, dialed, "lost")
		require.NoError(t, dialed.Close())
		require.Equal(t, io.EOF, readError(accepted))

		dialed, accepted = n.connect(a, b) // from another host with that address
		requireCarries(t, dialed, accepted)
	})
}

func TestLookupHost(t *testing.T) {
	n := memnet.New(1)
	n.SetLookup(func(_ context.Context, from, host string) ([]string, error) { return []string{from, host}, nil })
	addresses, err := n.Host(a).LookupHost(t.Context(), "name")
	require.NoError(t, err)
	require.Equal(t, []string{a, "name"}, addresses)
	n.SetLookup(nil)
	addresses, err = n.Host(a).LookupHost(t.Context(), "name")
	require.NoError(t, err)
	require.Equal(t, []string{"name"}, addresses)
}
