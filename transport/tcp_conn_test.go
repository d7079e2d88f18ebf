package transport_test

import (
	"bytes"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

// acceptRaw accepts a connection and completes the listener's handshake.
func acceptRaw(t *testing.T, listener net.Listener) rawPeer {
	t.Helper()
	conn, err := listener.Accept()
	require.NoError(t, err)
	s := newRawPeer(t, conn)
	_, err = io.ReadFull(s, make([]byte, len(preface(transport.KindRaft))))
	require.NoError(t, err)
	s.readFrame()
	s.send(helloFrame(hello(9)), acceptFrame())
	require.Nil(t, s.readReply())
	return s
}

// dialRawPeer returns a connection and the rawPeer at its other end.
func dialRawPeer(t *testing.T, cfg transport.TCPConfig) (transport.Conn, rawPeer) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	network := newTCP(t, cfg)
	conns := make(chan transport.Conn, 1)
	go func() {
		conn, err := dialTCP(t, network, listener.Addr().String())
		if err != nil {
			t.Error(err)
		}
		conns <- conn
	}()
	s := acceptRaw(t, listener)
	return <-conns, s
}

func TestConn_WriteTimeout(t *testing.T) {
	cfg := plain(1)
	cfg.IOTimeout = 300 * time.Millisecond
	conn, _ := dialRawPeer(t, cfg)
	sent := 0
	var err error
	for frame := make([]byte, 1<<20); err == nil; sent++ {
		require.LessOrEqual(t, sent<<20, 2*transport.MaxFrameBytes, "buffer limit exceeded")
		err = conn.Send(frame)
	}
	require.ErrorIs(t, err, transport.ErrBroken)
}

// A transfer may take longer than IOTimeout as long as it makes progress.
func TestConn_SlowReader(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	const pieces, pieceBytes = 16, 1 << 20
	cfg := plain(1)
	cfg.IOTimeout = 4 * time.Second // tolerates scheduling delays
	conn, s := dialRawPeer(t, cfg)
	require.NoError(t, s.Conn.(*net.TCPConn).SetReadBuffer(64<<10))
	require.NoError(t, conn.Send(make([]byte, pieces*pieceBytes)))
	require.NoError(t, conn.Close())
	ticker := time.NewTicker(cfg.IOTimeout / 10)
	defer ticker.Stop()
	total := 0
	for buffer := make([]byte, pieceBytes); ; {
		n, err := io.ReadFull(s, buffer)
		total += n
		if err != nil {
			break
		}
		<-ticker.C
	}
	require.Equal(t, pieces*pieceBytes+8, total)
}

func TestConn_PartialFrameTimeout(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	cfg := plain(1)
	cfg.IOTimeout, cfg.HandshakeTimeout = 2*time.Second, maxWait
	in := make(inbox, 4)
	addr := serve(t, newTCP(t, cfg), "127.0.0.1", in)
	idle, quiet, partialHeader, partialBody := dialRaw(t, addr), dialRaw(t, addr), dialRaw(t, addr), dialRaw(t, addr)
	for node, s := range []rawPeer{idle, quiet, partialHeader, partialBody} {
		s.join(uint64(node) + 2)
		s.send(transport.AppendFrame(nil, []byte("whole")))
		require.Equal(t, "whole", in.next(t))
	}
	begin := time.Now()
	split := transport.AppendFrame(nil, bytes.Repeat([]byte("x"), 100_000))
	idle.send(split[:50_000])
	partialHeader.send([]byte{0, 0})
	partialBody.send(transport.AppendFrame(nil, make([]byte, 1000))[:500])
	idle.send(split[50_000:])
	require.Len(t, in.next(t), 100_000)
	partialHeader.awaitClose()
	partialBody.awaitClose()
	require.GreaterOrEqual(t, time.Since(begin), cfg.IOTimeout)
	for _, s := range []rawPeer{idle, quiet} {
		s.send(transport.AppendFrame(nil, []byte("still there")))
		require.Equal(t, "still there", in.next(t), "idle connections must not time out")
	}
}

func TestListener_HandshakeTimeout(t *testing.T) {
	hello2, reply := helloFrame(hello(2)), acceptFrame()
	for _, c := range []struct {
		name string
		data []byte
	}{
		{"no data", nil},
		{"partial preface", preface(transport.KindRaft)[:4]},
		{"no hello", preface(transport.KindRaft)},
		{"partial hello", append(preface(transport.KindRaft), hello2[:20]...)},
		{"no reply", append(preface(transport.KindRaft), hello2...)},
		{"partial reply", append(append(preface(transport.KindRaft), hello2...), reply[:9]...)},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg := plain(1)
			cfg.HandshakeTimeout = 100 * time.Millisecond
			cfg.OnReject = func(rejected *transport.RejectedError) { t.Errorf("timeout reported as a rejection: %v", rejected) }
			in := make(inbox, 1)
			network := newTCP(t, cfg)
			addr := serve(t, network, "127.0.0.1", in)
			s := dialRaw(t, addr)
			s.send(c.data)
			s.awaitClose()
			require.Empty(t, in)
		})
	}
}

func TestListener_IdleClientsCannotBlockPeers(t *testing.T) {
	for _, c := range []struct {
		name string
		data []byte
	}{
		{"no data", nil},
		{"no reply", append(preface(transport.KindRaft), helloFrame(hello(2))...)},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg := plain(1)
			cfg.HandshakeTimeout = time.Hour // only eviction closes the idle clients
			logger, log := newLogger()
			cfg.Logger = logger
			in := make(inbox, 1)
			network := newTCP(t, cfg).ShrinkBacklog()
			addr := serve(t, network, "127.0.0.1", in)
			began := time.Now()
			var clients []rawPeer
			for range 2 * transport.MaxBacklog {
				s := dialRaw(t, addr)
				s.send(c.data)
				clients = append(clients, s)
			}
			requireConn(t, network, addr, in, "hello")
			clients[0].awaitClose()
			warnings := log.count("transport: handshake backlog full; evicted a connection")
			require.Positive(t, warnings)
			require.LessOrEqual(t, warnings, 1+int(time.Since(began)/transport.LogInterval))
		})
	}
}

func TestConn_BreaksOnUnexpectedData(t *testing.T) {
	conn, s := dialRawPeer(t, plain(1))
	s.send([]byte{0})
	eventually(t, func() bool { return conn.Send(nil) != nil }, "connection should break")
	require.ErrorIs(t, conn.Send(nil), transport.ErrBroken)
	require.ErrorContains(t, conn.Send(nil), "unexpected data from peer")
}

func TestConn_DetectsDisconnectWhileIdle(t *testing.T) {
	conn, s := dialRawPeer(t, plain(1))
	require.NoError(t, s.Close())
	// Do not poll with Send, which could detect the disconnect itself.
	eventually(t, func() bool { return transport.RawConn(conn).SetDeadline(time.Time{}) != nil }, "socket should close")
	require.ErrorIs(t, conn.Send(nil), transport.ErrBroken)
	require.ErrorContains(t, conn.Send(nil), "read: EOF")
}

func TestDeadlineWriter_TimesOutOnlyWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const chunk, chunks = 64 << 10, 10
		near, far := net.Pipe()
		defer near.Close()
		defer far.Close()
		go func() {
			// Read slowly for five times the timeout, then stop midway through a chunk.
			for range chunks {
				time.Sleep(time.Second / 2)
				_, _ = io.CopyN(io.Discard, far, chunk)
			}
			_, _ = io.CopyN(io.Discard, far, 3)
		}()
		n, err := transport.NewDeadlineWriter(near, time.Second).Write(make([]byte, 2*chunks*chunk))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.Equal(t, chunks*chunk+3, n)
	})
}
