package transport_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

var (
	worker  = transport.Identity{Cluster: "billing", Client: "worker"}
	admin   = transport.Identity{Cluster: "billing", Client: "worker", Admin: true}
	member1 = transport.Identity{Cluster: "billing", Node: 1}
	member2 = transport.Identity{Cluster: "billing", Node: 2}
)

// streamServer is member1 listening on a "Memory", "TCP" or "TLS" network.
type streamServer struct {
	t        *testing.T
	addr     string
	listener io.Closer
	memory   *transport.Memory // nil over TCP
	ca       *transporttest.CA // nil without TLS
}

func newStreamServer(t *testing.T, mode string, serve func(transport.Stream)) *streamServer {
	s := &streamServer{t: t, addr: "server"}
	cfg := plain(1)
	if mode == "TLS" {
		s.ca = transporttest.NewCA(t)
		cfg = secure(t, s.ca, 1)
	}
	cfg.Cluster, cfg.Serve = "billing", serve
	cfg.Admit = func(transport.Peer) error { t.Error("unexpected Admit call"); return nil }
	cfg.OnReject = func(err *transport.RejectedError) { t.Error("unexpected OnReject call:", err) }
	var network transport.Network
	if mode == "Memory" {
		s.memory = newMemory(t, 1)
		network = join(t, s.memory, cfg.Endpoint)
	} else {
		s.addr, network = freeAddress(t), newTCP(t, cfg)
	}
	var err error
	s.listener, err = network.Listen(s.addr, make(inbox))
	require.NoError(t, err)
	return s
}

func (s *streamServer) dialer(self transport.Identity) transport.StreamDialer {
	if s.memory != nil {
		return s.memory.Dialer(self, "client")
	}
	return newDialer(s.t, s.ca, self)
}

func (s *streamServer) dial(self transport.Identity) (transport.Stream, error) {
	return s.dialer(self).DialStream(s.t.Context(), s.addr)
}

// streamPair is a stream whose Serve call lasts until endServe or the end of the test.
type streamPair struct {
	*streamServer
	client, server transport.Stream
	endServe       func()
}

func newStreamPair(t *testing.T, mode string, self transport.Identity) streamPair {
	ctx, cancel := context.WithCancel(t.Context())
	accepted := make(chan transport.Stream, 1)
	s := newStreamServer(t, mode, func(s transport.Stream) { accepted <- s; <-ctx.Done() })
	client, err := s.dial(self)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	return streamPair{s, client, await(t, accepted, "Serve"), cancel}
}

func requireFrames(t *testing.T, s transport.Stream, texts ...string) {
	t.Helper()
	for _, text := range texts {
		frame, err := s.Receive(len(text))
		require.NoError(t, err)
		require.Equal(t, text, string(frame))
	}
}

func requireRejected(t *testing.T, err error, code transport.Code, reason string) {
	t.Helper()
	var rejected *transport.RejectedError
	require.ErrorAs(t, err, &rejected)
	require.NotNil(t, rejected, "handshake was accepted")
	require.Equal(t, code, rejected.Code, "%v", err)
	require.Contains(t, rejected.Reason, reason)
}

func async(f func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	return done
}

// receiving returns the result of one Receive call with a limit of 10 bytes.
func receiving(s transport.Stream) <-chan error {
	return async(func() error { _, err := s.Receive(10); return err })
}

// flooding sends until Send fails.
func flooding(s transport.Stream) <-chan error {
	return async(func() (err error) {
		for frame := make([]byte, 32<<10); err == nil; {
			err = s.Send(frame)
		}
		return err
	})
}

func echo(s transport.Stream) {
	for {
		if frame, err := s.Receive(transport.MaxFrameBytes); err != nil || s.Send(frame) != nil {
			return
		}
	}
}

func TestStream(t *testing.T) {
	oversized := make([]byte, transport.MaxFrameBytes+1)
	for name, test := range map[string]func(*testing.T, string){
		"identities": func(t *testing.T, mode string) {
			for _, self := range []transport.Identity{worker, admin, member2} {
				p := newStreamPair(t, mode, self)
				require.Equal(t, self, p.server.Peer())
				require.Equal(t, member1, p.client.Peer())
			}
		},
		"duplex delivery": func(t *testing.T, mode string) {
			p := newStreamPair(t, mode, worker)
			go echo(p.server)
			sizes := []int{0, 1, 2, 64<<10 - 8, 64 << 10, 1 << 20, 3}
			sent := async(func() (err error) {
				for i := 0; i < len(sizes) && err == nil; i++ {
					frame := bytes.Repeat([]byte{byte(i)}, sizes[i])
					err = p.client.Send(frame)
					clear(frame)
				}
				return err
			})
			for i, size := range sizes {
				requireFrames(t, p.client, string(bytes.Repeat([]byte{byte(i)}, size)))
			}
			require.NoError(t, <-sent)
		},
		"receive limit": func(t *testing.T, mode string) {
			p := newStreamPair(t, mode, worker)
			send(t, p.client, "12345678901", "next")
			require.ErrorContains(t, <-receiving(p.server), "size 11 exceeds limit 10")
			require.ErrorIs(t, <-receiving(p.server), transport.ErrBroken)
			require.ErrorIs(t, <-receiving(p.client), transport.ErrBroken)
		},
		"send limit": func(t *testing.T, mode string) {
			p := newStreamPair(t, mode, worker)
			require.ErrorIs(t, p.client.Send(oversized), transport.ErrInvalid)
			require.ErrorIs(t, p.client.Send(nil), transport.ErrBroken)
			require.ErrorIs(t, <-receiving(p.server), transport.ErrBroken)
		},
		"Close unblocks calls": func(t *testing.T, mode string) {
			p := newStreamPair(t, mode, worker)
			received, sent := receiving(p.client), flooding(p.client)
			_, err := p.server.Receive(1 << 20)
			require.NoError(t, err)
			require.NoError(t, p.client.Close())
			require.NoError(t, p.client.Close())
			require.ErrorIs(t, <-received, transport.ErrClosed)
			require.ErrorIs(t, <-sent, transport.ErrClosed)
		},
		"last frames arrive after Serve returns": func(t *testing.T, mode string) {
			p := newStreamPair(t, mode, worker)
			send(t, p.server, "a", "b")
			p.endServe()
			requireFrames(t, p.client, "a", "b")
			require.ErrorIs(t, <-receiving(p.client), transport.ErrBroken)
			require.ErrorIs(t, p.client.Send(nil), transport.ErrBroken)
		},
		"listener Close waits for Serve": func(t *testing.T, mode string) {
			p := newStreamPair(t, mode, worker)
			closed := async(p.listener.Close)
			require.ErrorIs(t, <-receiving(p.server), transport.ErrBroken)
			require.ErrorIs(t, <-receiving(p.client), transport.ErrBroken)
			_, err := p.dial(worker)
			require.ErrorIs(t, err, transport.ErrUnreachable)
			require.Empty(t, closed)
			p.endServe()
			require.NoError(t, <-closed)
		},
		"wrong cluster": func(t *testing.T, mode string) {
			s := newStreamServer(t, mode, func(transport.Stream) { t.Error("unexpected Serve call") })
			_, err := s.dial(transport.Identity{Cluster: "search", Client: "worker"})
			requireRejected(t, err, transport.CodeCluster, `client "worker" has "search", node 1 has "billing"`)
		},
		"nil Serve": func(t *testing.T, mode string) {
			_, err := newStreamServer(t, mode, nil).dial(worker)
			requireRejected(t, err, transport.CodeProtocol, "palisade-client/1")
		},
	} {
		for _, mode := range []string{"Memory", "TCP", "TLS"} {
			t.Run(name+"/"+mode, func(t *testing.T) { test(t, mode) })
		}
	}
}

// streamDirection is one direction of a Memory stream.
type streamDirection struct {
	streamPair
	from, to         string
	sender, receiver transport.Stream
}

func requireBlocked(t *testing.T, done <-chan error) {
	t.Helper()
	time.Sleep(time.Second) // fake clock
	require.Empty(t, done)
}

func TestMemoryStream_Faults(t *testing.T) {
	for name, test := range map[string]func(*testing.T, streamDirection){
		"backpressure": func(t *testing.T, d streamDirection) {
			send(t, d.sender, string(make([]byte, 64<<10)))
			sent := async(func() error { return d.sender.Send(nil) })
			requireBlocked(t, sent)
			require.NoError(t, d.receiver.Close())
			require.ErrorIs(t, <-sent, transport.ErrBroken)
		},
		"Partition": func(t *testing.T, d streamDirection) {
			send(t, d.sender, "lost")
			d.memory.Partition(d.from, d.to)
			_, err := d.dial(worker)
			require.ErrorIs(t, err, transport.ErrUnreachable)
			d.memory.HealAll()
			require.ErrorIs(t, <-receiving(d.receiver), transport.ErrBroken)
			require.ErrorIs(t, d.sender.Send(nil), transport.ErrBroken)
		},
		"BlackHole holds frames and dials": func(t *testing.T, d streamDirection) {
			d.memory.BlackHole(d.from, d.to)
			send(t, d.sender, "a", "b")
			received, dialed := receiving(d.receiver), async(func() error { _, err := d.dial(worker); return err })
			requireBlocked(t, received)
			requireBlocked(t, dialed)
			send(t, d.receiver, "reverse")
			requireFrames(t, d.sender, "reverse")
			d.memory.Heal(d.from, d.to)
			require.NoError(t, <-received)
			require.NoError(t, <-dialed)
			time.Sleep(2 * transport.DefaultIOTimeout)
			send(t, d.sender, "c")
			requireFrames(t, d.receiver, "b", "c")
		},
		"Isolate hides Close until the timeout": func(t *testing.T, d streamDirection) {
			start := time.Now()
			d.memory.Isolate(d.from)
			require.NoError(t, d.sender.Close())
			require.ErrorIs(t, <-receiving(d.receiver), transport.ErrBroken)
			require.Equal(t, transport.DefaultIOTimeout, time.Since(start))
		},
		"Delay and Duplicate keep the sequence": func(t *testing.T, d streamDirection) {
			start := time.Now()
			d.memory.Delay(d.from, d.to, time.Second, time.Second)
			d.memory.Duplicate(d.from, d.to, 1)
			send(t, d.sender, "a")
			d.memory.HealAll()
			send(t, d.sender, "b")
			require.NoError(t, d.sender.Close())
			requireFrames(t, d.receiver, "a", "b")
			require.Equal(t, time.Second, time.Since(start))
			require.Equal(t, transport.Stats{Sent: 2, Delivered: 2, Delayed: 1}, d.memory.Stats(d.from, d.to))
		},
		"Drop leaves no gap": func(t *testing.T, d streamDirection) {
			d.memory.Drop(d.from, d.to, 1)
			send(t, d.sender, "lost")
			d.memory.HealAll()
			require.ErrorIs(t, d.sender.Send(nil), transport.ErrBroken)
			require.ErrorIs(t, <-receiving(d.receiver), transport.ErrBroken)
		},
	} {
		for _, inbound := range []bool{true, false} {
			t.Run(fmt.Sprint(name, "/inbound=", inbound), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					p := newStreamPair(t, "Memory", worker)
					if inbound {
						test(t, streamDirection{p, "client", "server", p.client, p.server})
					} else {
						test(t, streamDirection{p, "server", "client", p.server, p.client})
					}
				})
			})
		}
	}
}

func TestMemoryStream_LeavesNoState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStreamServer(t, "Memory", echo)
		for i := range 100 {
			stream, err := s.memory.Dialer(worker, strconv.Itoa(i)).DialStream(t.Context(), s.addr)
			require.NoError(t, err)
			send(t, stream, "a")
			requireFrames(t, stream, "a")
			require.NoError(t, stream.Close())
		}
		synctest.Wait()
		require.Zero(t, s.memory.Entries())
	})
}
