package transport_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

// dialInBackground starts a dial and returns a channel for its result.
func dialInBackground(ctx context.Context, network *transport.Memory, from, to string) <-chan error {
	dialed := make(chan error, 1)
	go func() {
		conn, err := network.Dial(ctx, from, to, transport.KindRaft)
		if err == nil {
			err = conn.Close()
		}
		dialed <- err
	}()
	return dialed
}

// requireHeld waits until Stats.DialsHeld equals dials.
func requireHeld(t *testing.T, network *transport.Memory, from, to string, dials uint64) {
	t.Helper()
	eventually(t, func() bool { return network.Stats(from, to).DialsHeld == dials }, "dial should block")
}

func requireDialed(t *testing.T, dialed <-chan error) {
	t.Helper()
	require.NoError(t, await(t, dialed, "Dial"))
}

func TestMemory_Partition(t *testing.T) {
	t.Run("breaks one direction", func(t *testing.T) {
		network := newMemory(t, 1)
		inA, inB := listen(t, network, "a"), listen(t, network, "b")
		ab, ba, cb := dial(t, network, "a", "b"), dial(t, network, "b", "a"), dial(t, network, "c", "b")
		abToo := dial(t, network, "a", "b")
		network.Partition("a", "b")
		require.ErrorIs(t, ab.Send([]byte("x")), transport.ErrBroken)
		require.EqualError(t, ab.Send(nil), `transport: connection broken: from "a" to "b" (messages): partitioned`)
		require.ErrorIs(t, abToo.Send([]byte("x")), transport.ErrBroken)
		send(t, ba, "back")
		require.Equal(t, "back", inA.next(t))
		send(t, cb, "beside")
		require.Equal(t, "beside", inB.next(t))
		require.Equal(t, transport.Stats{ConnsBroken: 2}, network.Stats("a", "b"))
		require.Zero(t, network.Stats("b", "a").ConnsBroken)
	})
	t.Run("fails dials until healed", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "a")
		inB := listen(t, network, "b")
		old := dial(t, network, "a", "b")
		network.Partition("a", "b")
		_, err := network.Dial(context.Background(), "a", "b", transport.KindRaft)
		require.ErrorIs(t, err, transport.ErrUnreachable)
		require.EqualValues(t, 1, network.Stats("a", "b").DialsRefused)
		dial(t, network, "b", "a")

		network.Heal("a", "b")
		send(t, dial(t, network, "a", "b"), "again")
		require.Equal(t, "again", inB.next(t))
		require.ErrorIs(t, old.Send(nil), transport.ErrBroken)
	})
	t.Run("drops frames of a draining connection", func(t *testing.T) {
		network := newMemory(t, 1)
		in := listen(t, network, "b")
		conn := dial(t, network, "a", "b")
		network.Delay("a", "b", time.Hour, time.Hour)
		send(t, conn, "1", "2", "3")
		require.NoError(t, conn.Close())
		network.Partition("a", "b")
		require.Equal(t, transport.Stats{Sent: 3, Delayed: 3, Dropped: 3, ConnsBroken: 1}, network.Stats("a", "b"))
		require.Empty(t, in)
	})
	t.Run("unblocks Send", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "b")
		conn := dial(t, network, "a", "b")
		network.Delay("a", "b", time.Hour, time.Hour)
		for range 1024 {
			send(t, conn, "fills the queue")
		}
		ended := make(chan error)
		go func() { ended <- conn.Send([]byte("one more")) }()
		network.Partition("a", "b")
		require.ErrorIs(t, <-ended, transport.ErrBroken)
		require.EqualValues(t, 1024, network.Stats("a", "b").Dropped)
	})
	t.Run("unblocks Dial", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "b")
		network.BlackHole("a", "b")
		dialed := dialInBackground(context.Background(), network, "a", "b")
		requireHeld(t, network, "a", "b", 1)
		network.Partition("a", "b")
		require.ErrorIs(t, <-dialed, transport.ErrUnreachable)
	})
}

func TestMemory_BlackHole(t *testing.T) {
	t.Run("drops frames in one direction", func(t *testing.T) {
		network := newMemory(t, 1)
		inA, inB := listen(t, network, "a"), listen(t, network, "b")
		ab, ba := dial(t, network, "a", "b"), dial(t, network, "b", "a")
		network.BlackHole("a", "b")
		for range 5000 { // exceeds the queue size, but must not block
			send(t, ab, "lost")
		}
		send(t, ba, "back")
		require.Equal(t, "back", inA.next(t))
		require.Equal(t, transport.Stats{Sent: 5000, Dropped: 5000}, network.Stats("a", "b"))

		network.Heal("a", "b")
		send(t, ab, "after")
		require.Equal(t, "after", inB.next(t))
		require.Equal(t, transport.Stats{Sent: 5001, Dropped: 5000, Delivered: 1}, network.Stats("a", "b"))
	})
	t.Run("keeps queued frames", func(t *testing.T) {
		network := newMemory(t, 1)
		in := listen(t, network, "b")
		conn := dial(t, network, "a", "b")
		network.Delay("a", "b", 10*time.Millisecond, 10*time.Millisecond)
		send(t, conn, "before")
		network.BlackHole("a", "b")
		send(t, conn, "lost")
		require.Equal(t, "before", in.next(t))
		require.EqualValues(t, 1, awaitDrained(t, network, "a", "b").Dropped)
	})
	t.Run("blocks dials in both directions", func(t *testing.T) {
		for _, dir := range [][2]string{{"a", "b"}, {"b", "a"}} {
			network := newMemory(t, 1)
			listen(t, network, "a")
			listen(t, network, "b")
			network.BlackHole("a", "b")
			dialed := dialInBackground(context.Background(), network, dir[0], dir[1])
			requireHeld(t, network, dir[0], dir[1], 1)
			network.Delay("c", "d", 0, 0) // wakes the dial
			select {
			case err := <-dialed:
				t.Errorf("dial from %s to %s ended: %v", dir[0], dir[1], err)
			case <-time.After(20 * time.Millisecond):
			}
			require.EqualValues(t, 1, network.Stats(dir[0], dir[1]).DialsHeld)
			network.Heal("a", "b")
			requireDialed(t, dialed)
		}
	})
	t.Run("hides a missing listener", func(t *testing.T) {
		network := newMemory(t, 1)
		network.BlackHole("a", "b")
		dialed := dialInBackground(context.Background(), network, "a", "b")
		requireHeld(t, network, "a", "b", 1)
		network.Heal("a", "b")
		require.ErrorIs(t, <-dialed, transport.ErrUnreachable)
	})
	t.Run("dial honors context", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "b")
		network.BlackHole("b", "a")
		ctx, cancel := context.WithCancel(context.Background())
		dialed := dialInBackground(ctx, network, "a", "b")
		requireHeld(t, network, "a", "b", 1)
		cancel()
		require.ErrorIs(t, <-dialed, context.Canceled)

		late, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		require.ErrorIs(t, <-dialInBackground(late, network, "a", "b"), context.DeadlineExceeded)
	})
	t.Run("broken connection still fails", func(t *testing.T) {
		network := newMemory(t, 1)
		_, err := network.Listen("b", handler(func([]byte) error { return errors.New("no") }))
		require.NoError(t, err)
		conn := dial(t, network, "a", "b")
		send(t, conn, "bad")
		eventually(t, func() bool { return conn.Send(nil) != nil }, "connection should break")
		network.BlackHole("a", "b")
		require.ErrorIs(t, conn.Send(nil), transport.ErrBroken)
	})
}

func TestMemory_Isolate(t *testing.T) {
	t.Run("drops both directions", func(t *testing.T) {
		network := newMemory(t, 1)
		in := map[string]inbox{}
		for _, addr := range []string{"a", "b", "c"} {
			in[addr] = listen(t, network, addr)
		}
		ab, ba, bc := dial(t, network, "a", "b"), dial(t, network, "b", "a"), dial(t, network, "b", "c")
		network.Isolate("a")
		send(t, ab, "lost")
		send(t, ba, "lost")
		send(t, bc, "arrives")
		require.Equal(t, "arrives", in["c"].next(t))
		require.EqualValues(t, 1, network.Stats("a", "b").Dropped)
		require.EqualValues(t, 1, network.Stats("b", "a").Dropped)

		network.Rejoin("a")
		send(t, ab, "to b")
		send(t, ba, "to a")
		require.Equal(t, "to b", in["b"].next(t))
		require.Equal(t, "to a", in["a"].next(t))
	})
	t.Run("applies to new addresses", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "a")
		network.Isolate("a")
		listen(t, network, "later")
		to := dialInBackground(context.Background(), network, "later", "a")
		from := dialInBackground(context.Background(), network, "a", "later")
		requireHeld(t, network, "later", "a", 1)
		requireHeld(t, network, "a", "later", 1)
		network.Rejoin("a")
		requireDialed(t, to)
		requireDialed(t, from)
	})
	t.Run("exempts loopback", func(t *testing.T) {
		network := newMemory(t, 1)
		in := listen(t, network, "a")
		network.Isolate("a")
		send(t, dial(t, network, "a", "a"), "me")
		require.Equal(t, "me", in.next(t))
	})
	t.Run("Rejoin keeps other faults", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "b")
		fromA, fromC, fromD := dial(t, network, "a", "b"), dial(t, network, "c", "b"), dial(t, network, "d", "b")
		network.BlackHole("a", "b")
		network.Isolate("a")
		network.Isolate("c")
		network.Isolate("d")
		network.Rejoin("a")
		network.Rejoin("d")
		network.Rejoin("e")
		send(t, fromA, "black-holed")
		send(t, fromC, "isolated")
		send(t, fromD, "arrives")
		require.EqualValues(t, 1, network.Stats("a", "b").Dropped)
		require.EqualValues(t, 1, network.Stats("c", "b").Dropped)
		require.Zero(t, network.Stats("d", "b").Dropped)
	})
	t.Run("survives Heal", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "b")
		conn := dial(t, network, "a", "b")
		network.Isolate("a")
		network.Heal("a", "b")
		send(t, conn, "lost")
		require.EqualValues(t, 1, network.Stats("a", "b").Dropped)
	})
}

func TestMemory_HealAll(t *testing.T) {
	network := newMemory(t, 1)
	in := listen(t, network, "b")
	fromA, fromC, fromD, fromE := dial(t, network, "a", "b"), dial(t, network, "c", "b"), dial(t, network, "d", "b"), dial(t, network, "e", "b")
	network.Isolate("a")
	network.BlackHole("c", "b")
	network.Drop("d", "b", 1)
	network.Duplicate("e", "b", 1)
	network.Delay("e", "b", time.Hour, time.Hour)
	network.Partition("f", "b")
	network.Isolate("g")
	waiting := dialInBackground(context.Background(), network, "g", "b")
	requireHeld(t, network, "g", "b", 1)
	network.HealAll()
	requireDialed(t, waiting)
	for _, conn := range []transport.Conn{fromA, fromC, fromD, fromE, dial(t, network, "f", "b"), dial(t, network, "later", "b")} {
		send(t, conn, "arrives")
		require.Equal(t, "arrives", in.next(t))
	}
	require.Empty(t, in)

	inLater := listen(t, network, "later") // a path created after HealAll
	send(t, dial(t, network, "a", "later"), "arrives")
	require.Equal(t, "arrives", inLater.next(t))
}

func TestMemory_Delay(t *testing.T) {
	t.Run("bounds", func(t *testing.T) {
		for _, c := range []struct{ shortest, longest, wantMin, wantMax time.Duration }{
			{time.Second, time.Second, time.Second, time.Second},
			{time.Second, 2 * time.Second, time.Second, 2 * time.Second},
			{time.Second, 0, time.Second, time.Second},
			{-time.Hour, -time.Minute, 0, 0},
		} {
			synctest.Test(t, func(t *testing.T) {
				network := newMemory(t, 1)
				in := listen(t, network, "b")
				conn := dial(t, network, "a", "b")
				network.Delay("a", "b", c.shortest, c.longest)
				var delays []time.Duration
				for range 200 {
					start := time.Now()
					send(t, conn, "x")
					in.next(t)
					delays = append(delays, time.Since(start))
				}
				require.GreaterOrEqual(t, slices.Min(delays), c.wantMin)
				require.LessOrEqual(t, slices.Max(delays), c.wantMax)
				require.GreaterOrEqual(t, slices.Max(delays)-slices.Min(delays), (c.wantMax-c.wantMin)/2)
				require.Equal(t, c.wantMax > 0, network.Stats("a", "b").Delayed > 0)
			})
		}
	})
	t.Run("preserves order", func(t *testing.T) {
		seed := rand.Int64()
		t.Logf("seed %d", seed)
		network := newMemory(t, seed)
		in := listen(t, network, "b")
		conn := dial(t, network, "a", "b")
		for i := range 300 {
			// Decreasing delays make later frames due sooner.
			network.Delay("a", "b", 0, time.Duration(300-i)*20*time.Microsecond)
			send(t, conn, strconv.Itoa(i))
		}
		network.Heal("a", "b")
		send(t, conn, "last")
		for i := range 300 {
			require.Equal(t, strconv.Itoa(i), in.next(t), "seed %d", seed)
		}
		require.Equal(t, "last", in.next(t))
	})
	t.Run("one direction only", func(t *testing.T) {
		network := newMemory(t, 1)
		inA := listen(t, network, "a")
		inB := listen(t, network, "b")
		ab, ba, cb := dial(t, network, "a", "b"), dial(t, network, "b", "a"), dial(t, network, "c", "b")
		network.Delay("a", "b", time.Hour, time.Hour)
		send(t, ab, "late")
		send(t, ba, "back")
		send(t, cb, "beside")
		require.Equal(t, "back", inA.next(t))
		require.Equal(t, "beside", inB.next(t))
		require.NoError(t, network.Close())
		require.EqualValues(t, 1, network.Stats("a", "b").Dropped)
	})
}

// arrivals applies set to a new network, sends numbered frames and returns those
// that arrive.
func arrivals(t *testing.T, seed int64, from, to string, frames int, set func(*transport.Memory)) []string {
	t.Helper()
	network := newMemory(t, seed)
	in := listen(t, network, to)
	conn := dial(t, network, from, to)
	set(network)
	for i := range frames {
		send(t, conn, strconv.Itoa(i))
	}
	network.HealAll()
	send(t, conn, "end")
	var arrived []string
	for {
		text := in.next(t)
		if text == "end" {
			return arrived
		}
		arrived = append(arrived, text)
	}
}

func TestMemory_Drop(t *testing.T) {
	t.Run("probability", func(t *testing.T) {
		seed := rand.Int64()
		t.Logf("seed %d", seed)
		const frames = 4000
		for _, probability := range []float64{0, 0.1, 0.5, 0.9, 1, -1, 2, math.NaN(), math.Inf(1), math.Inf(-1)} {
			arrived := arrivals(t, seed, "a", "b", frames, func(n *transport.Memory) { n.Drop("a", "b", probability) })
			clamped := probability
			if math.IsNaN(probability) || probability < 0 {
				clamped = 0
			}
			clamped = min(clamped, 1)
			// Allow ten standard deviations.
			margin := 10 * math.Sqrt(frames*clamped*(1-clamped))
			require.InDelta(t, frames*(1-clamped), len(arrived), margin, "seed %d, probability %v", seed, probability)
		}
	})
	t.Run("overrides other faults", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "b")
		conn := dial(t, network, "a", "b")
		network.Drop("a", "b", 1)
		network.Duplicate("a", "b", 1)
		network.Delay("a", "b", time.Hour, time.Hour)
		send(t, conn, "1", "2")
		require.Equal(t, transport.Stats{Sent: 2, Dropped: 2}, network.Stats("a", "b"))
	})
}

func TestMemory_Duplicate(t *testing.T) {
	t.Run("delivers twice", func(t *testing.T) {
		network := newMemory(t, 1)
		in := listen(t, network, "b")
		conn := dial(t, network, "a", "b")
		network.Duplicate("a", "b", 1)
		send(t, conn, "1", "2")
		for _, want := range []string{"1", "1", "2", "2"} {
			require.Equal(t, want, in.next(t))
		}
		require.Equal(t, transport.Stats{Sent: 2, Duplicated: 2, Delivered: 4}, network.Stats("a", "b"))
	})
	t.Run("copies do not share memory", func(t *testing.T) {
		network := newMemory(t, 1)
		in := make(inbox, 4)
		_, err := network.Listen("b", handler(func(frame []byte) error {
			in <- string(frame)
			clear(frame)
			return nil
		}))
		require.NoError(t, err)
		network.Duplicate("a", "b", 1)
		send(t, dial(t, network, "a", "b"), "twice")
		require.Equal(t, "twice", in.next(t))
		require.Equal(t, "twice", in.next(t))
	})
	t.Run("partition drops queued copy", func(t *testing.T) {
		network := newMemory(t, 1)
		entered, unblock := make(chan struct{}), make(chan struct{})
		_, err := network.Listen("b", handler(func([]byte) error { entered <- struct{}{}; <-unblock; return nil }))
		require.NoError(t, err)
		network.Duplicate("a", "b", 1)
		send(t, dial(t, network, "a", "b"), "1")
		<-entered
		network.Partition("a", "b")
		close(unblock)
		require.Equal(t, transport.Stats{Sent: 1, Duplicated: 1, Delivered: 1, Dropped: 1, ConnsBroken: 1},
			awaitDrained(t, network, "a", "b"))
	})
	t.Run("probability", func(t *testing.T) {
		seed := rand.Int64()
		t.Logf("seed %d", seed)
		const frames = 4000
		arrived := arrivals(t, seed, "a", "b", frames, func(n *transport.Memory) { n.Duplicate("a", "b", 0.25) })
		require.InDelta(t, frames*1.25, len(arrived), 10*math.Sqrt(frames*0.25*0.75), "seed %d", seed)
	})
}

func TestMemory_Deterministic(t *testing.T) {
	seed := rand.Int64()
	t.Logf("seed %d", seed)
	const frames = 400
	half := func(from, to string) func(*transport.Memory) {
		return func(n *transport.Memory) { n.Drop(from, to, 0.5) }
	}
	first := arrivals(t, seed, "a", "b", frames, half("a", "b"))

	t.Run("same seed", func(t *testing.T) {
		require.Equal(t, first, arrivals(t, seed, "a", "b", frames, half("a", "b")), "seed %d", seed)
	})
	t.Run("different seed", func(t *testing.T) {
		require.NotEqual(t, first, arrivals(t, seed+1, "a", "b", frames, half("a", "b")), "seed %d", seed)
	})
	t.Run("different direction", func(t *testing.T) {
		for _, other := range [][2]string{{"b", "a"}, {"a", "c"}, {"c", "b"}} {
			require.NotEqual(t, first, arrivals(t, seed, other[0], other[1], frames, half(other[0], other[1])), "seed %d", seed)
		}
		require.NotEqual(t, arrivals(t, seed, "ab", "c", frames, half("ab", "c")),
			arrivals(t, seed, "a", "bc", frames, half("a", "bc")), "seed %d", seed)
	})
	t.Run("unrelated traffic", func(t *testing.T) {
		require.Equal(t, first, arrivals(t, seed, "a", "b", frames, func(n *transport.Memory) {
			half("a", "b")(n)
			listen(t, n, "c")
			conn := dial(t, n, "a", "c")
			for i := range 50 {
				send(t, conn, fmt.Sprint(i))
			}
		}), "seed %d", seed)
	})
	t.Run("additional faults", func(t *testing.T) {
		mixed := arrivals(t, seed, "a", "b", frames, func(n *transport.Memory) {
			half("a", "b")(n)
			n.Duplicate("a", "b", 0.5)
			n.Delay("a", "b", 0, 10*time.Microsecond)
		})
		distinct := slices.Compact(slices.Clone(mixed))
		require.Equal(t, first, distinct, "seed %d", seed)
		require.Greater(t, len(mixed), len(distinct))
	})
}
