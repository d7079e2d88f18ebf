package netstream_test

import (
	"bytes"
	"context"
	"io"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// receiveError discards frames until the stream ends.
func receiveError(stream *netstream.Stream) <-chan error {
	return goError(func() error {
		for {
			if _, err := stream.Receive(netstream.MaxFrameBytes, nil); err != nil {
				return err
			}
		}
	})
}

// sendError sends frames until the stream ends.
func sendError(stream *netstream.Stream) <-chan error {
	return goError(func() error {
		for {
			if err := stream.Send(make([]byte, 32<<10)); err != nil {
				return err
			}
		}
	})
}

func TestStream_DeliversFrames(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		dialed, accepted := n.streamPair()
		const write = 64 << 10
		sizes := []int{0, 1, write - 10, write - 9, write - 8, write, 2*write - 9, 1 << 20}
		pattern := make([]byte, 1<<20)
		for i := range pattern {
			pattern[i] = byte(i % 251)
		}
		go func() {
			defer dialed.Close() // the frames still arrive
			for _, size := range sizes {
				frame := bytes.Clone(pattern[:size])
				assert.NoError(t, dialed.Send(frame))
				clear(frame)
			}
		}()
		var frames [][]byte
		for _, size := range sizes {
			frame, err := accepted.Receive(size, nil)
			require.NoError(t, err)
			frames = append(frames, frame)
		}
		for i, size := range sizes {
			require.True(t, bytes.Equal(pattern[:size], frames[i]), "%d bytes", size)
		}
		_, err := accepted.Receive(0, nil)
		require.ErrorIs(t, err, io.EOF)
	})
}

func TestStream_ConcurrentSenders(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		const senders, frames = 4, 10
		dialed, accepted := n.streamPair()
		n.Limit(dialerAddress, listenerAddress, 200<<10) // empty frames fall due during the frames
		var sending sync.WaitGroup
		defer sending.Wait()
		for sender := range byte(senders) {
			sending.Go(func() {
				for number := range byte(frames) {
					assert.NoError(t, dialed.Send(bytes.Repeat([]byte{sender, number}, 40<<10)))
				}
			})
		}
		var next [senders]byte
		for range senders * frames {
			frame, err := accepted.Receive(netstream.MaxFrameBytes, nil)
			require.NoError(t, err)
			require.Equal(t, next[frame[0]], frame[1])
			next[frame[0]]++
		}
	})
}

func TestStream_OversizedFrame(t *testing.T) {
	t.Run("Send", func(t *testing.T) {
		withPlaintext(t, func(t *testing.T, n *testNetwork) {
			dialed, accepted := n.streamPair()
			require.ErrorIs(t, dialed.Send(make([]byte, netstream.MaxFrameBytes+1)), transport.ErrInvalid)
			require.Error(t, dialed.Send(nil))
			require.ErrorIs(t, <-receiveError(accepted), io.EOF)
		})
	})
	t.Run("Receive", func(t *testing.T) {
		withPlaintext(t, func(t *testing.T, n *testNetwork) {
			dialed, accepted := n.streamPair()
			require.NoError(t, dialed.Send(make([]byte, 101)))
			_, err := accepted.Receive(100, nil)
			require.ErrorContains(t, err, "size 101 exceeds limit 100")
			require.ErrorIs(t, <-receiveError(dialed), io.EOF)
		})
	})
}

func TestStream_MalformedInput(t *testing.T) {
	frame := netstream.AppendFrame(nil, netstream.FrameData, []byte("data"))
	for want, data := range map[string][]byte{
		"unexpected type 1": encodedHello(dialerID),
		"checksum mismatch": bytes.Replace(frame, []byte("data"), []byte("date"), 1),
		"nothing received":  frame[:len(frame)-1],
	} {
		withPlaintext(t, func(t *testing.T, n *testNetwork) {
			ended := make(chan error, 1)
			n.listener(func(r *netstream.Request) {
				stream, err := r.Accept(nil)
				assert.NoError(t, err)
				_, err = stream.Receive(100, nil)
				ended <- err
			})
			mustWrite(t, n.rawDial(dialerAddress), []byte(netstream.ProtocolName), encodedHello(dialerID), data)
			require.ErrorContains(t, <-ended, want)
		})
	}
}

func TestStream_CloseUnblocks(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		dialed, _ := n.streamPair()
		blocked := []<-chan error{sendError(dialed), sendError(dialed), receiveError(dialed)}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		dialed.CloseOnDone(ctx)
		start := time.Now()
		for _, result := range blocked {
			require.ErrorIs(t, <-result, netstream.ErrClosed)
		}
		require.Equal(t, time.Second, time.Since(start))
		dialed.Close()
		require.ErrorIs(t, dialed.Send(nil), netstream.ErrClosed)
	})
}

func TestStream_ReceivesLastFramesAfterSendFails(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		dialed, accepted := n.streamPair()
		require.NoError(t, accepted.Send([]byte("goodbye")))
		accepted.Close()
		require.NotErrorIs(t, <-sendError(dialed), netstream.ErrClosed)
		frame, err := dialed.Receive(100, nil)
		require.NoError(t, err)
		require.Equal(t, "goodbye", string(frame))
	})
}

func TestLiveness_IdleStreamStaysOpen(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		dialed, accepted := n.streamPair()
		n.Delay(dialerAddress, listenerAddress, 0, 3*time.Second)
		ends := []<-chan error{receiveError(dialed), receiveError(accepted)}
		time.Sleep(5 * time.Minute)
		require.Empty(t, ends[0])
		require.Empty(t, ends[1])
	})
}

// A proxy stops forwarding in one direction. The side that hears nothing closes the stream, which
// the other side then learns, even if it is busy sending.
func TestLiveness_Stall(t *testing.T) {
	for _, direction := range []string{"to listener", "to dialer", "both"} {
		t.Run(direction, func(t *testing.T) {
			withBothModes(t, func(t *testing.T, n *testNetwork) {
				dialed, accepted := n.streamPair()
				atDialer := receiveError(dialed)
				atListener := receiveError(accepted)
				time.Sleep(time.Second)
				wantAtDialer, wantAtListener := io.EOF, io.EOF
				if direction != "to dialer" {
					n.Stall(dialerAddress, listenerAddress)
					wantAtListener = netstream.ErrUnreachable
				}
				if direction != "to listener" {
					n.Stall(listenerAddress, dialerAddress)
					wantAtDialer = netstream.ErrUnreachable
				}
				start := time.Now()
				require.NoError(t, dialed.Send([]byte("lost")))
				require.ErrorIs(t, <-atDialer, wantAtDialer)
				require.ErrorIs(t, <-atListener, wantAtListener)
				require.GreaterOrEqual(t, time.Since(start), netstream.ReceiveTimeout-time.Second)
				require.LessOrEqual(t, time.Since(start), netstream.ReceiveTimeout+netstream.CheckInterval)
				require.Error(t, dialed.Send(nil))
			})
		})
	}
}

func TestLiveness_Client(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		ended := make(chan error, 1)
		n.listener(func(r *netstream.Request) {
			stream, _ := r.Accept(nil)
			ended <- <-receiveError(stream)
		})
		client := n.endpoint(dialerAddress, transport.Identity{Cluster: dialerID.Cluster, Client: "app"})
		receiveError(client.mustDial(t, listenerAddress))
		time.Sleep(time.Minute + time.Second)
		n.Stall(dialerAddress, listenerAddress)
		start := time.Now()
		require.ErrorIs(t, <-ended, netstream.ErrUnreachable)
		require.InDelta(t, 30, time.Since(start).Seconds(), 2)
	})
}

func TestLiveness_SlowLinkIsNotAStall(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		const size, rate = 1 << 20, 4 << 10
		dialed, accepted := n.streamPair()
		n.Limit(dialerAddress, listenerAddress, rate)
		ended := receiveError(dialed)
		sent := goError(func() error { return dialed.Send(make([]byte, size)) })
		start := time.Now()
		frame, err := accepted.Receive(size, nil)
		require.NoError(t, err)
		require.Len(t, frame, size)
		require.Greater(t, time.Since(start), 4*netstream.SendTimeout)
		require.NoError(t, <-sent)
		require.Empty(t, ended)
	})
}

// The peer's empty frames continue, so only Send can notice.
func TestLiveness_PeerNeverReads(t *testing.T) {
	withBothModes(t, func(t *testing.T, n *testNetwork) {
		dialed, _ := n.streamPair()
		received := receiveError(dialed)
		start := time.Now()
		err := <-sendError(dialed)
		require.ErrorIs(t, err, netstream.ErrUnreachable)
		require.ErrorContains(t, err, "nothing could be sent")
		require.Equal(t, netstream.SendTimeout+netstream.CheckInterval, time.Since(start))
		require.ErrorIs(t, <-received, netstream.ErrUnreachable)
	})
}

// Time that the owner spends between calls of Receive is not silence of the peer.
func TestLiveness_BusyReceiver(t *testing.T) {
	withPlaintext(t, func(t *testing.T, n *testNetwork) {
		n.listener(echoHandler)
		stream := n.dialer().mustDial(t, listenerAddress)
		time.Sleep(time.Minute)
		requireEchoes(t, stream)
	})
}

func TestStream_IsCheapWhenIdle(t *testing.T) {
	withMutualTLS(t, func(t *testing.T, n *testNetwork) {
		const count = 100
		n.listener(echoHandler)
		dialer := n.dialer()
		heap := testutil.HeapBytes()
		goroutines := runtime.NumGoroutine()
		for range count {
			requireEchoes(t, dialer.mustDial(t, listenerAddress))
		}
		synctest.Wait()
		perStream := (testutil.HeapBytes() - heap) / count
		t.Logf("%d heap bytes per stream, for both ends", perStream)
		require.Less(t, perStream, int64(48<<10))
		require.Less(t, runtime.NumGoroutine()-goroutines, count+count/10, "only the handler has a goroutine")
	})
}
