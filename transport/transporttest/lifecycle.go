package transporttest

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

func testNoListener(t *testing.T, f fixture) {
	from, to := f.newAddr(), f.newAddr()
	dial := func(when string) {
		ctx, cancel := context.WithTimeout(context.Background(), maxWait)
		defer cancel()
		conn, err := f.Dial(ctx, from, to, transport.KindRaft)
		require.ErrorIs(t, err, transport.ErrUnreachable, when)
		require.ErrorIs(t, err, transport.ErrRefused, when)
		require.ErrorContains(t, err, to)
		require.Nil(t, conn, when)
	}
	dial("never listened on")
	listener := f.listen(t, to, newInbox())
	require.NoError(t, listener.Close())
	dial("closed")
}

func testCanceledDial(t *testing.T, f fixture) {
	to := f.newAddr()
	f.listen(t, to, newInbox())
	canceled, cancel := context.WithCancel(context.Background())
	cancel()
	conn, err := f.Dial(canceled, f.newAddr(), to, transport.KindRaft)
	require.ErrorIs(t, err, context.Canceled)
	require.Nil(t, conn)

	late, cancel := context.WithDeadline(context.Background(), time.Unix(0, 0))
	defer cancel()
	conn, err = f.Dial(late, f.newAddr(), to, transport.KindRaft)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.Nil(t, conn)
}

func testInvalidDial(t *testing.T, f fixture) {
	from, to := f.newAddr(), f.newAddr()
	f.listen(t, to, newInbox())
	for _, args := range []struct {
		from, to string
		kind     transport.Kind
	}{
		{"", to, transport.KindRaft},
		{from, "", transport.KindRaft},
		{from, to, 0},
		{from, to, transport.KindSnapshot + 1},
		{from, to, 255},
	} {
		conn, err := f.Dial(context.Background(), args.from, args.to, args.kind)
		require.ErrorIs(t, err, transport.ErrInvalid, fmt.Sprint(args))
		require.Nil(t, conn)
	}
}

func testConnOutlivesContext(t *testing.T, f fixture) {
	in := newInbox()
	to := f.newAddr()
	f.listen(t, to, in)
	ctx, cancel := context.WithTimeout(context.Background(), maxWait)
	conn, err := f.Dial(ctx, f.newAddr(), to, transport.KindRaft)
	require.NoError(t, err)
	defer conn.Close()
	cancel()
	require.NoError(t, conn.Send([]byte("after")))
	require.Equal(t, "after", string(in.next(t).frame))
}

func testIndependentDirections(t *testing.T, f fixture) {
	a, b := f.newAddr(), f.newAddr()
	inA, inB := newInbox(), newInbox()
	f.listen(t, a, inA)
	f.listen(t, b, inB)
	ab, ba := f.dial(t, a, b, transport.KindRaft), f.dial(t, b, a, transport.KindRaft)
	require.NoError(t, ab.Send([]byte("to b")))
	require.NoError(t, ba.Send([]byte("to a")))
	require.Equal(t, summary{a, transport.KindRaft, "to b"}, inB.next(t).summary())
	require.Equal(t, summary{b, transport.KindRaft, "to a"}, inA.next(t).summary())
	require.NoError(t, ab.Close())
	require.NoError(t, ba.Send([]byte("still")))
	require.Equal(t, "still", string(inA.next(t).frame))
}

func testCloseDrainsQueue(t *testing.T, f fixture) {
	const frames = 300
	g := newGate()
	in := newInbox()
	conn := f.pair(t, handler(func(from transport.Peer, kind transport.Kind, frame []byte) error {
		g.wait()
		return in.Receive(from, kind, frame)
	}))
	t.Cleanup(g.open)
	for number := range frames {
		require.NoError(t, conn.Send(numbered(0, number)))
	}
	await(t, g.entered, "Receive")
	require.NoError(t, await(t, inBackground(conn.Close), "Close while Receive is blocked"))
	g.open()
	for number := range frames {
		require.Equal(t, numbered(0, number), in.next(t).frame)
	}
}

func testSendAfterClose(t *testing.T, f fixture) {
	in := newInbox()
	conn := f.pair(t, in)
	require.NoError(t, conn.Send([]byte("before")))
	require.NoError(t, conn.Close())
	require.ErrorIs(t, conn.Send([]byte("after")), transport.ErrClosed)
	require.Equal(t, "before", string(in.next(t).frame))
	never(t, in, "frame sent after Close")
}

func testDoubleClose(t *testing.T, f fixture) {
	failing := handler(func(transport.Peer, transport.Kind, []byte) error { return errors.New("no") })
	conn := f.pair(t, failing)
	require.NoError(t, conn.Close())
	require.NoError(t, conn.Close())

	broken := f.pair(t, failing)
	require.ErrorIs(t, sendUntilError(t, broken, nil), transport.ErrBroken)
	require.NoError(t, broken.Close())
	require.NoError(t, broken.Close())
	require.ErrorIs(t, broken.Send(nil), transport.ErrClosed)
}

func testHandlerError(t *testing.T, f fixture) {
	in := newInbox()
	from, to := f.newAddr(), f.newAddr()
	var rejected atomic.Bool
	f.listen(t, to, handler(func(from transport.Peer, kind transport.Kind, frame []byte) error {
		if string(frame) == "bad" {
			rejected.Store(true)
			return errors.New("no")
		}
		if string(frame) == "behind" {
			t.Error("Receive called after it returned an error")
		}
		return in.Receive(from, kind, frame)
	}))
	good := f.dial(t, from, to, transport.KindRaft)
	bad := f.dial(t, from, to, transport.KindRaft)
	require.NoError(t, good.Send([]byte("one")))
	require.NoError(t, bad.Send([]byte("bad")))
	err := sendUntilError(t, bad, []byte("behind"))
	require.ErrorIs(t, err, transport.ErrBroken)
	require.True(t, rejected.Load())
	require.NoError(t, good.Send([]byte("two")))
	require.Equal(t, "one", string(in.next(t).frame))
	require.Equal(t, "two", string(in.next(t).frame))
	// Redialing does not revive the broken connection.
	require.NoError(t, f.dial(t, from, to, transport.KindRaft).Send([]byte("redialed")))
	require.Equal(t, "redialed", string(in.next(t).frame))
	require.ErrorIs(t, bad.Send(nil), transport.ErrBroken)
}

func testAddressInUse(t *testing.T, f fixture) {
	in := newInbox()
	from, to := f.newAddr(), f.newAddr()
	f.listen(t, to, in)
	second, err := f.Listen(to, newInbox())
	require.ErrorIs(t, err, transport.ErrAddressInUse)
	require.ErrorContains(t, err, to)
	require.Nil(t, second)
	require.NoError(t, f.dial(t, from, to, transport.KindRaft).Send([]byte("first")))
	require.Equal(t, "first", string(in.next(t).frame))
}

func testInvalidListen(t *testing.T, f fixture) {
	for _, args := range []struct {
		addr string
		h    transport.Handler
	}{{"", newInbox()}, {f.newAddr(), nil}} {
		listener, err := f.Listen(args.addr, args.h)
		require.ErrorIs(t, err, transport.ErrInvalid)
		require.Nil(t, listener)
	}
}

func testListenerCloseWaits(t *testing.T, f fixture) {
	g := newGate()
	from, to := f.newAddr(), f.newAddr()
	var finished atomic.Bool
	listener := f.listen(t, to, handler(func(transport.Peer, transport.Kind, []byte) error {
		g.wait()
		finished.Store(true)
		return nil
	}))
	t.Cleanup(g.open)
	require.NoError(t, f.dial(t, from, to, transport.KindRaft).Send([]byte("held")))
	await(t, g.entered, "Receive")
	closes := []<-chan error{inBackground(listener.Close), inBackground(listener.Close)}
	for _, closed := range closes {
		never(t, closed, "return from Close during Receive")
	}
	g.open()
	for _, closed := range closes {
		require.NoError(t, await(t, closed, "Close"))
		require.True(t, finished.Load(), "Close returned before Receive")
	}
}

func testNoReceiveAfterClose(t *testing.T, f fixture) {
	const conns = 4
	from, to := f.newAddr(), f.newAddr()
	var closed atomic.Bool
	traffic := make(chan struct{}, 1)
	listener := f.listen(t, to, handler(func(transport.Peer, transport.Kind, []byte) error {
		if closed.Load() {
			t.Error("Receive was called after the listener had closed")
		}
		select {
		case traffic <- struct{}{}:
		default:
		}
		return nil
	}))
	var senders []<-chan error
	for range conns {
		conn := f.dial(t, from, to, transport.KindRaft)
		senders = append(senders, inBackground(func() error {
			for {
				if err := conn.Send([]byte("frame")); err != nil {
					return err
				}
			}
		}))
	}
	for range 20 {
		await(t, traffic, "traffic")
	}
	require.NoError(t, listener.Close())
	closed.Store(true)
	for _, ended := range senders {
		require.ErrorIs(t, await(t, ended, "a sender"), transport.ErrBroken)
	}
}

func testListenerDoubleClose(t *testing.T, f fixture) {
	to := f.newAddr()
	listener := f.listen(t, to, newInbox())
	require.NoError(t, listener.Close())
	require.NoError(t, listener.Close())

	in := newInbox()
	f.listen(t, to, in)
	require.NoError(t, listener.Close())
	require.NoError(t, f.dial(t, f.newAddr(), to, transport.KindRaft).Send([]byte("still there")))
	in.next(t)
}

func testAddressReuse(t *testing.T, f fixture) {
	from, to := f.newAddr(), f.newAddr()
	old := newInbox()
	listener := f.listen(t, to, old)
	oldConn := f.dial(t, from, to, transport.KindRaft)
	require.NoError(t, oldConn.Send([]byte("old")))
	old.next(t)
	require.NoError(t, listener.Close())

	in := newInbox()
	f.listen(t, to, in)
	require.ErrorIs(t, sendUntilError(t, oldConn, []byte("stale")), transport.ErrBroken)
	require.NoError(t, f.dial(t, from, to, transport.KindRaft).Send([]byte("new")))
	require.Equal(t, "new", string(in.next(t).frame))
	never(t, old, "call of the old handler")
}

func testIndependentListeners(t *testing.T, f fixture) {
	in := newInbox()
	from, a, b := f.newAddr(), f.newAddr(), f.newAddr()
	closing := f.listen(t, a, newInbox())
	f.listen(t, b, in)
	conn := f.dial(t, from, b, transport.KindRaft)
	fromClosing := f.dial(t, a, b, transport.KindRaft)
	require.NoError(t, closing.Close())
	require.NoError(t, conn.Send([]byte("one")))
	require.Equal(t, "one", string(in.next(t).frame))
	require.NoError(t, fromClosing.Send([]byte("two")))
	require.Equal(t, "two", string(in.next(t).frame), "outbound connections must outlive the listener")
}
