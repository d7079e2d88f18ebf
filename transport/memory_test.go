package transport_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	testutil.LimitMemory()
	goleak.VerifyTestMain(m)
}

func TestMemory_Conformance(t *testing.T) {
	t.Parallel()
	transporttest.Run(t, func(t *testing.T) (transport.Network, func() string) {
		return join(t, newMemory(t, 1), transport.Endpoint{Self: hello(1)}), numberedAddresses()
	})
}

// numberedAddresses returns a generator of unique addresses.
func numberedAddresses() func() string {
	addresses := 0
	return func() string {
		addresses++
		return fmt.Sprintf("node-%d", addresses)
	}
}

// maxWait is the timeout for expected events.
const maxWait = 2 * time.Minute

func newMemory(t *testing.T, seed int64) *transport.Memory {
	t.Helper()
	network := transport.NewMemory(seed)
	t.Cleanup(func() { require.NoError(t, network.Close()) })
	return network
}

// handler adapts a function to transport.Handler.
type handler func(frame []byte) error

func (h handler) Receive(_ transport.Peer, _ transport.Kind, frame []byte) error { return h(frame) }

// inbox is a handler that sends each frame to a channel.
type inbox chan string

func (in inbox) Receive(_ transport.Peer, _ transport.Kind, frame []byte) error {
	in <- string(frame)
	return nil
}

// next waits for the next frame.
func (in inbox) next(t *testing.T) string {
	t.Helper()
	return await(t, in, "a frame")
}

// listen opens an inbox at addr.
func listen(t *testing.T, network *transport.Memory, addr string) inbox {
	t.Helper()
	in := make(inbox, 8192)
	_, err := network.Listen(addr, in)
	require.NoError(t, err)
	return in
}

func dial(t *testing.T, network *transport.Memory, from, to string) transport.Conn {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), maxWait)
	defer cancel()
	conn, err := network.Dial(ctx, from, to, transport.KindRaft)
	require.NoError(t, err)
	return conn
}

func send(t *testing.T, conn transport.Conn, texts ...string) {
	t.Helper()
	for _, text := range texts {
		require.NoError(t, conn.Send([]byte(text)))
	}
}

func eventually(t *testing.T, holds func() bool, what string) {
	t.Helper()
	require.Eventually(t, holds, maxWait, time.Millisecond, what)
}

// awaitDrained waits until every frame in one direction has been delivered or
// dropped.
func awaitDrained(t *testing.T, network *transport.Memory, from, to string) transport.Stats {
	t.Helper()
	var stats transport.Stats
	eventually(t, func() bool {
		stats = network.Stats(from, to)
		return stats.Sent+stats.Duplicated == stats.Delivered+stats.Dropped
	}, "Sent + Duplicated = Delivered + Dropped")
	return stats
}

func TestMemory_Close(t *testing.T) {
	t.Run("fails connections and dials", func(t *testing.T) {
		network := transport.NewMemory(1)
		inA := listen(t, network, "a")
		listen(t, network, "b")
		conn := dial(t, network, "b", "a")
		send(t, conn, "before")
		require.Equal(t, "before", inA.next(t))
		network.BlackHole("a", "b")
		dialed := make(chan error)
		go func() {
			_, err := network.Dial(context.Background(), "a", "b", transport.KindRaft)
			dialed <- err
		}()
		eventually(t, func() bool { return network.Stats("a", "b").DialsHeld == 1 }, "dial should block")

		require.NoError(t, network.Close())
		require.ErrorIs(t, <-dialed, transport.ErrClosed)
		require.ErrorIs(t, conn.Send([]byte("after")), transport.ErrBroken)
		_, err := network.Listen("c", make(inbox))
		require.ErrorIs(t, err, transport.ErrClosed)
		_, err = network.Dial(context.Background(), "b", "a", transport.KindRaft)
		require.ErrorIs(t, err, transport.ErrClosed)
		require.NoError(t, network.Close())
	})
	t.Run("unblocks handlers sending to each other", func(t *testing.T) {
		// Each handler blocks in Send until the other listener shuts down, so closing
		// the listeners sequentially would deadlock.
		network := newMemory(t, 1)
		network.Delay("a", "b", time.Hour, time.Hour)
		network.Delay("b", "a", time.Hour, time.Hour)
		ended := make(chan error, 2)
		for _, dir := range [][2]string{{"a", "b"}, {"b", "a"}} {
			_, err := network.Listen(dir[0], handler(func([]byte) error {
				conn, err := network.Dial(context.Background(), dir[0], dir[1], transport.KindRaft)
				for err == nil {
					err = conn.Send(nil)
				}
				ended <- err
				return nil
			}))
			require.NoError(t, err)
		}
		send(t, dial(t, network, "c", "a"), "go")
		send(t, dial(t, network, "c", "b"), "go")
		full := func(from, to string) bool { return network.Stats(from, to).Sent == 1024 }
		eventually(t, func() bool { return full("a", "b") && full("b", "a") }, "queues should fill")
		require.NoError(t, network.Close())
		require.ErrorIs(t, <-ended, transport.ErrBroken)
		require.ErrorIs(t, <-ended, transport.ErrBroken)
	})
	t.Run("waits for Receive", func(t *testing.T) {
		network := transport.NewMemory(1)
		entered, unblock := make(chan struct{}), make(chan struct{})
		left := false
		listener, err := network.Listen("a", handler(func([]byte) error {
			close(entered)
			<-unblock
			left = true
			return nil
		}))
		require.NoError(t, err)
		send(t, dial(t, network, "b", "a"), "held")
		<-entered
		closed := make(chan error)
		go func() { closed <- network.Close() }()
		select {
		case <-closed:
			t.Error("Close returned while Receive ran")
		case <-time.After(50 * time.Millisecond):
		}
		close(unblock)
		require.NoError(t, <-closed)
		require.True(t, left)
		require.NoError(t, listener.Close())
	})
}

func TestMemory_QueueLimits(t *testing.T) {
	for _, c := range []struct{ frameBytes, frames uint64 }{{1, 1024}, {8 << 20, 8}} {
		synctest.Test(t, func(t *testing.T) {
			network := newMemory(t, 1)
			unblock := make(chan struct{})
			_, err := network.Listen("a", handler(func([]byte) error { <-unblock; return nil }))
			require.NoError(t, err)
			conn := dial(t, network, "b", "a")
			go func() {
				frame := make([]byte, c.frameBytes)
				for range c.frames + 2 {
					assert.NoError(t, conn.Send(frame))
				}
			}()
			synctest.Wait()
			assert.Equal(t, c.frames+1, network.Stats("b", "a").Sent, "a full queue plus the frame in Receive")
			close(unblock)
			synctest.Wait()
			assert.Equal(t, c.frames+2, network.Stats("b", "a").Delivered)
		})
	}
}

func TestMemory_HandlerErrorDropsQueue(t *testing.T) {
	network := newMemory(t, 1)
	release := make(chan struct{})
	_, err := network.Listen("a", handler(func([]byte) error { <-release; return errors.New("no") }))
	require.NoError(t, err)
	conn := dial(t, network, "b", "a")
	send(t, conn, "bad", "lost", "lost")
	close(release)
	require.Equal(t, transport.Stats{Sent: 3, Delivered: 1, Dropped: 2}, awaitDrained(t, network, "b", "a"))
	require.ErrorIs(t, conn.Send(nil), transport.ErrBroken)
}

const (
	stressNodes = 4
	// stressFaults is the minimum number of fault changes. The test continues until
	// every kind of fault has had an effect.
	stressFaults = 400
)

// Nodes send, redial and restart their listeners under random faults. Frames must
// stay ordered per connection, and the counters must account for all of them.
func TestMemory_RandomFaults(t *testing.T) {
	testutil.Integration(t)
	seed := rand.Int64()
	t.Logf("seed %d", seed)
	s := newStress(t, seed)
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for id, dir := range s.dirs {
		running.Go(func() { s.keepSending(ctx, dir, uint64(id)) })
	}
	random := rand.New(rand.NewPCG(uint64(seed), 1))
	ticker := time.NewTicker(500 * time.Microsecond)
	defer ticker.Stop()
	deadline := time.Now().Add(maxWait)
	for faults := 0; faults < stressFaults || !s.allFaultsObserved(); faults++ {
		require.True(t, time.Now().Before(deadline), "seed %d: a fault had no effect: %+v", seed, s.total())
		s.change(t, random)
		<-ticker.C
	}
	s.network.HealAll()
	before := s.count()
	eventually(t, func() bool { return s.count() > before+100 }, "traffic should resume after healing")
	stop()
	running.Wait()
	for _, dir := range s.dirs {
		awaitDrained(t, s.network, dir[0], dir[1])
	}
	require.NoError(t, s.network.Close()) // also waits for the last Receive
	t.Logf("%+v", s.total())
	require.Equal(t, s.total().Delivered, s.count(), "seed %d", seed)
}

// stress holds the test's network and is the handler for all its addresses.
type stress struct {
	network   *transport.Memory
	addresses []string
	dirs      [][2]string // all ordered pairs of addresses
	listeners []io.Closer
	failed    func(format string, arguments ...any)

	mu       sync.Mutex
	last     map[uint64]uint64 // last sequence number, by connection
	received uint64
}

func newStress(t *testing.T, seed int64) *stress {
	s := &stress{network: newMemory(t, seed), last: map[uint64]uint64{}}
	s.failed = func(format string, arguments ...any) {
		t.Errorf("seed %d: %s", seed, fmt.Sprintf(format, arguments...))
	}
	for node := range stressNodes {
		s.addresses = append(s.addresses, fmt.Sprint("node-", node))
		listener, err := s.network.Listen(s.addresses[node], s)
		require.NoError(t, err)
		s.listeners = append(s.listeners, listener)
	}
	for _, from := range s.addresses {
		for _, to := range s.addresses {
			if from != to {
				s.dirs = append(s.dirs, [2]string{from, to})
			}
		}
	}
	return s
}

// change injects or heals a random fault, or restarts a listener.
func (s *stress) change(t *testing.T, random *rand.Rand) {
	dir := s.dirs[random.IntN(len(s.dirs))]
	from, to := dir[0], dir[1]
	switch random.IntN(12) {
	case 0:
		s.network.Partition(from, to)
	case 1:
		s.network.BlackHole(from, to)
	case 2:
		s.network.Delay(from, to, 0, time.Duration(random.IntN(2000))*time.Microsecond)
	case 3:
		s.network.Drop(from, to, random.Float64())
	case 4:
		s.network.Duplicate(from, to, random.Float64())
	case 5:
		s.network.Isolate(from)
	case 6, 7:
		s.network.Rejoin(from)
	case 8:
		s.network.HealAll()
	case 9:
		node := random.IntN(stressNodes)
		require.NoError(t, s.listeners[node].Close())
		listener, err := s.network.Listen(s.addresses[node], s)
		require.NoError(t, err)
		s.listeners[node] = listener
	default:
		s.network.Heal(from, to)
	}
}

// total adds up the counters of all directions.
func (s *stress) total() transport.Stats {
	var total transport.Stats
	for _, dir := range s.dirs {
		stats := s.network.Stats(dir[0], dir[1])
		total.Sent += stats.Sent
		total.Delivered += stats.Delivered
		total.Dropped += stats.Dropped
		total.Duplicated += stats.Duplicated
		total.Delayed += stats.Delayed
		total.DialsHeld += stats.DialsHeld
		total.DialsRefused += stats.DialsRefused
		total.ConnsBroken += stats.ConnsBroken
	}
	return total
}

func (s *stress) allFaultsObserved() bool {
	total := s.total()
	return total.Dropped > 0 && total.Duplicated > 0 && total.Delayed > 0 &&
		total.DialsHeld > 0 && total.DialsRefused > 0 && total.ConnsBroken > 0
}

// Receive checks that sequence numbers never decrease on a connection.
func (s *stress) Receive(from transport.Peer, _ transport.Kind, frame []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received++
	if len(frame) != 16 {
		s.failed("frame of %d bytes", len(frame))
		return errors.New("malformed frame")
	}
	conn, number := binary.BigEndian.Uint64(frame), binary.BigEndian.Uint64(frame[8:])
	if number < s.last[conn] {
		s.failed("connection %x from %s: got %d after %d", conn, from, number, s.last[conn])
	}
	s.last[conn] = number
	if number%997 == 996 {
		return errors.New("injected handler error")
	}
	return nil
}

func (s *stress) count() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.received
}

// keepSending sends in one direction until ctx is done, redialing as needed.
func (s *stress) keepSending(ctx context.Context, dir [2]string, id uint64) {
	for conns := uint64(0); ctx.Err() == nil; conns++ {
		dialCtx, cancel := context.WithTimeout(ctx, time.Millisecond)
		conn, err := s.network.Dial(dialCtx, dir[0], dir[1], transport.KindRaft)
		if err != nil {
			<-dialCtx.Done()
			if !errors.Is(err, transport.ErrUnreachable) && !errors.Is(err, dialCtx.Err()) {
				s.failed("dial: %v", err)
			}
		} else {
			s.fill(ctx, conn, id<<32|conns)
		}
		cancel()
	}
}

// fill sends numbered frames until conn breaks or ctx is done.
func (s *stress) fill(ctx context.Context, conn transport.Conn, id uint64) {
	for number := uint64(1); ctx.Err() == nil; number++ {
		frame := binary.BigEndian.AppendUint64(nil, id)
		if err := conn.Send(binary.BigEndian.AppendUint64(frame, number)); err != nil {
			if !errors.Is(err, transport.ErrBroken) {
				s.failed("send: %v", err)
			}
			break
		}
		runtime.Gosched()
	}
	if err := conn.Close(); err != nil {
		s.failed("close: %v", err)
	}
}
