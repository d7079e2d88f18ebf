package transporttest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

func testDelivery(t *testing.T, f fixture) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	in := newInbox()
	conn := f.pair(t, in)
	var sent [][]byte
	for range 1000 {
		frame := make([]byte, random.IntN(1<<random.IntN(14)))
		for at := range frame {
			frame[at] = byte(random.Uint32())
		}
		require.NoError(t, conn.Send(frame))
		sent = append(sent, frame)
	}
	for i, want := range sent {
		require.True(t, bytes.Equal(want, in.next(t).frame), "seed %d: frame %d of %d bytes", seed, i, len(want))
	}
}

func testFrameSizes(t *testing.T, f fixture) {
	in := newInbox()
	conn := f.pair(t, in)
	for _, size := range []int{0, 1, 2, 255, 256, 65535, 65536, 1 << 20, transport.MaxFrameBytes} {
		frame := bytes.Repeat([]byte{0xa5}, size)
		if size > 0 {
			frame[0], frame[size-1] = 1, 2
		}
		require.NoError(t, conn.Send(frame), "%d bytes", size)
		require.True(t, bytes.Equal(frame, in.next(t).frame), "%d bytes", size)
	}
}

func testOversizedFrame(t *testing.T, f fixture) {
	in := newInbox()
	from, to := f.newAddr(), f.newAddr()
	f.listen(t, to, in)
	conn := f.dial(t, from, to, transport.KindRaft)
	require.ErrorIs(t, conn.Send(make([]byte, transport.MaxFrameBytes+1)), transport.ErrInvalid)
	require.ErrorIs(t, conn.Send([]byte("after")), transport.ErrBroken)

	again := f.dial(t, from, to, transport.KindRaft)
	require.NoError(t, again.Send([]byte("again")))
	require.Equal(t, "again", string(in.next(t).frame))
}

func testSenderAndKind(t *testing.T, f fixture) {
	in := newInbox()
	a, b, to := f.newAddr(), f.newAddr(), f.newAddr()
	f.listen(t, to, in)
	for _, from := range []string{a, b} {
		for _, kind := range []transport.Kind{transport.KindRaft, transport.KindSnapshot} {
			text := from + kind.String()
			require.NoError(t, f.dial(t, from, to, kind).Send([]byte(text)))
			require.Equal(t, summary{from, kind, text}, in.next(t).summary())
		}
	}
}

func testSendCopiesFrame(t *testing.T, f fixture) {
	in := newInbox()
	conn := f.pair(t, in)
	frame := make([]byte, 512)
	for i := range byte(200) {
		for at := range frame {
			frame[at] = i
		}
		require.NoError(t, conn.Send(frame))
	}
	for i := range byte(200) {
		require.Equal(t, bytes.Repeat([]byte{i}, 512), in.next(t).frame)
	}
}

func testHandlerOwnsFrame(t *testing.T, f fixture) {
	const frames = 200
	kept := make([][]byte, 0, frames)
	done := make(chan struct{})
	conn := f.pair(t, handler(func(_ transport.Peer, _ transport.Kind, frame []byte) error {
		if len(kept) > 0 { // overwrite the previous frame to detect shared buffers
			last := kept[len(kept)-1]
			copy(last, bytes.Repeat([]byte{0xff}, len(last)))
		}
		kept = append(kept, frame)
		if len(kept) == frames {
			close(done)
		}
		if !bytes.Equal(frame, bytes.Repeat([]byte{byte(len(kept))}, 300)) {
			t.Errorf("frame %d shares memory with the previous frame", len(kept))
		}
		return nil
	}))
	for i := range frames {
		require.NoError(t, conn.Send(bytes.Repeat([]byte{byte(i + 1)}, 300)))
	}
	await(t, done, "the last frame")
	for i, frame := range kept[:frames-1] {
		require.Equal(t, bytes.Repeat([]byte{0xff}, 300), frame, "buffer of frame %d was reused", i)
	}
}

// numbered returns a frame containing a sender ID and a sequence number.
func numbered(sender, number int) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, uint32(sender)), uint32(number))
}

func testConcurrentSenders(t *testing.T, f fixture) {
	const senders, frames = 8, 300
	in := newInbox()
	conn := f.pair(t, in)
	sendAll(t, senders, frames, func(int) transport.Conn { return conn }, in)
}

func testConcurrentConns(t *testing.T, f fixture) {
	const conns, frames = 12, 300
	in := newInbox()
	nodes := []string{f.newAddr(), f.newAddr(), f.newAddr()}
	for _, addr := range nodes {
		f.listen(t, addr, in)
	}
	sendAll(t, conns, frames, func(i int) transport.Conn {
		return f.dial(t, nodes[i%3], nodes[(i+1)%3], transport.KindRaft+transport.Kind(i/3%2))
	}, in)
}

// sendAll runs concurrent senders and checks that each sender's frames arrive in
// order.
func sendAll(t *testing.T, senders, frames int, conn func(sender int) transport.Conn, in inbox) {
	t.Helper()
	var running []<-chan error
	for sender := range senders {
		c := conn(sender)
		running = append(running, inBackground(func() error {
			for number := range frames {
				if err := c.Send(numbered(sender, number)); err != nil {
					return fmt.Errorf("sender %d, frame %d: %w", sender, number, err)
				}
			}
			return nil
		}))
	}
	next := make([]int, senders)
	for range senders * frames {
		frame := in.next(t).frame
		require.Len(t, frame, 8)
		sender := int(binary.BigEndian.Uint32(frame))
		require.Equal(t, next[sender], int(binary.BigEndian.Uint32(frame[4:])), "order of sender %d", sender)
		next[sender]++
	}
	for _, done := range running {
		require.NoError(t, await(t, done, "a sender"))
	}
}

// maxBufferedBytes is the documented buffer limit of a connection.
const maxBufferedBytes = 2 * transport.MaxFrameBytes

// floodFrames is the number of 1 MiB frames that flood sends. They exceed the buffer limit
// by more than the one frame that a blocked handler holds.
const floodFrames = maxBufferedBytes>>20 + 8

// flood sends floodFrames frames in the background. It signals accepted after each
// frame and sends its result on ended.
func flood(conn transport.Conn) (accepted <-chan struct{}, ended <-chan error) {
	const frameBytes = 1 << 20
	sent := make(chan struct{}, floodFrames)
	return sent, inBackground(func() error {
		frame := make([]byte, frameBytes)
		for range floodFrames {
			if err := conn.Send(frame); err != nil {
				return err
			}
			sent <- struct{}{}
		}
		return nil
	})
}

// awaitBlocked waits until flood stops making progress. It fails the test if the
// connection exceeds its buffer limit first.
func awaitBlocked(t *testing.T, accepted <-chan struct{}, ended <-chan error) {
	t.Helper()
	await(t, accepted, "the first Send")
	for mebibytes := 1; ; mebibytes++ {
		require.LessOrEqual(t, mebibytes<<20, maxBufferedBytes+1<<20, "buffer limit exceeded")
		select {
		case <-accepted:
		case err := <-ended:
			require.FailNow(t, "Send did not block", "%v", err)
		case <-time.After(5 * quiet):
			return
		}
	}
}

func testBackpressure(t *testing.T, f fixture) {
	g := newGate()
	var received atomic.Int64
	conn := f.pair(t, handler(func(transport.Peer, transport.Kind, []byte) error {
		g.wait()
		received.Add(1)
		return nil
	}))
	t.Cleanup(g.open)
	accepted, ended := flood(conn)
	await(t, g.entered, "Receive")
	awaitBlocked(t, accepted, ended)
	g.open()
	require.NoError(t, await(t, ended, "the remaining sends"))
	require.Eventually(t, func() bool { return received.Load() == floodFrames }, maxWait, time.Millisecond)
}

func testCloseUnblocksSend(t *testing.T, f fixture) {
	g := newGate()
	conn := f.pair(t, handler(func(transport.Peer, transport.Kind, []byte) error { g.wait(); return nil }))
	t.Cleanup(g.open)
	accepted, ended := flood(conn)
	awaitBlocked(t, accepted, ended)
	require.NoError(t, conn.Close())
	require.ErrorIs(t, await(t, ended, "the blocked Send"), transport.ErrClosed)
}

func testListenerCloseUnblocksSend(t *testing.T, f fixture) {
	g := newGate()
	from, to := f.newAddr(), f.newAddr()
	listener := f.listen(t, to, handler(func(transport.Peer, transport.Kind, []byte) error { g.wait(); return nil }))
	t.Cleanup(g.open)
	accepted, ended := flood(f.dial(t, from, to, transport.KindSnapshot))
	awaitBlocked(t, accepted, ended)
	closed := inBackground(listener.Close)
	require.ErrorIs(t, await(t, ended, "the blocked Send"), transport.ErrBroken)
	g.open()
	require.NoError(t, await(t, closed, "the listener's Close"))
}

func testSequentialReceive(t *testing.T, f fixture) {
	const senders, frames = 4, 200
	var inside atomic.Int32
	var received int // unsynchronized, so the race detector also catches overlapping calls
	done := make(chan struct{})
	conn := f.pair(t, handler(func(transport.Peer, transport.Kind, []byte) error {
		if inside.Add(1) != 1 {
			t.Error("concurrent Receive calls for one connection")
		}
		runtime.Gosched()
		inside.Add(-1)
		received++
		if received == senders*frames {
			close(done)
		}
		return nil
	}))
	for sender := range senders {
		go func() {
			for number := range frames {
				if err := conn.Send(numbered(sender, number)); err != nil {
					t.Errorf("sender %d: %v", sender, err)
					return
				}
			}
		}()
	}
	await(t, done, "all frames")
}

func testBlockedHandler(t *testing.T, f fixture) {
	g := newGate()
	in := newInbox()
	a, b, to, other := f.newAddr(), f.newAddr(), f.newAddr(), f.newAddr()
	blocking := handler(func(from transport.Peer, kind transport.Kind, frame []byte) error {
		if string(frame) == "block" {
			g.wait()
			return nil
		}
		return in.Receive(from, kind, frame)
	})
	f.listen(t, to, blocking)
	f.listen(t, other, blocking)
	t.Cleanup(g.open)
	blocked := f.dial(t, a, to, transport.KindRaft)
	require.NoError(t, blocked.Send([]byte("block")))
	await(t, g.entered, "Receive")
	require.NoError(t, blocked.Send([]byte("behind")))

	for i, conn := range []transport.Conn{
		f.dial(t, a, to, transport.KindSnapshot),
		f.dial(t, a, to, transport.KindRaft),
		f.dial(t, b, to, transport.KindRaft),
		f.dial(t, a, other, transport.KindRaft),
		f.dial(t, to, other, transport.KindRaft),
	} {
		text := fmt.Sprint("conn ", i)
		require.NoError(t, conn.Send([]byte(text)))
		require.Equal(t, text, string(in.next(t).frame))
	}
	never(t, in, "frame from the blocked connection")
	g.open()
	require.Equal(t, "behind", string(in.next(t).frame))
}

func testDialFromReceive(t *testing.T, f fixture) {
	in := newInbox()
	a, b := f.newAddr(), f.newAddr()
	f.listen(t, a, in)
	f.listen(t, b, handler(func(from transport.Peer, kind transport.Kind, frame []byte) error {
		ctx, cancel := context.WithTimeout(context.Background(), maxWait)
		defer cancel()
		conn, err := f.Dial(ctx, b, from.Address, kind)
		if err != nil {
			t.Errorf("dial from Receive: %v", err)
			return err
		}
		return errors.Join(conn.Send(append(frame, " answered"...)), conn.Close())
	}))
	require.NoError(t, f.dial(t, a, b, transport.KindRaft).Send([]byte("question")))
	require.Equal(t, summary{b, transport.KindRaft, "question answered"}, in.next(t).summary())
}
