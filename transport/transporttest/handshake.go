package transporttest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

// requirePeer compares peers, ignoring the implementation-specific Remote field.
func requirePeer(t *testing.T, want, got transport.Peer) {
	t.Helper()
	got.Remote = nil
	require.Equal(t, want, got)
}

func testHelloExchange(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	server.Self.Protocol, client.Self.Protocol = transport.Versions{Lowest: 1, Highest: 5}, transport.Versions{Lowest: 3, Highest: 7}
	p := f.setup(t, server, client)
	_, err := p.dial(t)
	require.NoError(t, err)
	requirePeer(t, transport.Peer{Hello: client.Self, Address: p.from, Accepted: true, Version: 5},
		await(t, server.admits, "server Admit"))
	requirePeer(t, transport.Peer{Hello: server.Self, Address: p.to, Version: 5},
		await(t, client.admits, "client Admit"))
	require.Empty(t, server.rejections)
}

func testReceivePeer(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	p := f.setup(t, server, client)
	conn, err := p.dial(t)
	require.NoError(t, err)
	admitted := await(t, server.admits, "server Admit")
	for i := range 3 {
		require.NoError(t, conn.Send([]byte{byte(i)}))
		got := p.in.next(t)
		require.Equal(t, admitted, got.peer)
		require.Equal(t, transport.KindSnapshot, got.kind)
	}
	requirePeer(t, transport.Peer{Hello: client.Self, Address: p.from, Accepted: true, Version: 1}, admitted)
}

func testAdmitPerConn(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	var conns atomic.Int32
	server.admit = func(transport.Peer) error {
		if conn := conns.Add(1); conn > 2 {
			return fmt.Errorf("connection %d denied", conn)
		}
		return nil
	}
	p := f.setup(t, server, client)
	first, err := p.dial(t)
	require.NoError(t, err)
	_, err = p.dial(t)
	require.NoError(t, err)
	clientErr, _ := p.rejected(t, server)
	require.Equal(t, "connection 3 denied", clientErr.Reason)
	require.NoError(t, first.Send([]byte("still")))
	require.Equal(t, "still", string(p.in.next(t).frame))
}

func testServerAdmitsFirst(t *testing.T, f handshakeFixture) {
	g := newGate()
	server, client := newEndpoint(1), newEndpoint(2)
	server.admit = func(transport.Peer) error { g.wait(); return nil }
	p := f.setup(t, server, client)
	t.Cleanup(g.open)
	done := p.dialInBackground(testContext(t), t)
	await(t, g.entered, "server Admit")
	never(t, client.admits, "Admit call on the client before the server accepted")
	require.Empty(t, done, "Dial returned before the server accepted")
	g.open()
	await(t, client.admits, "client Admit")
	result := await(t, done, "the dial")
	require.NoError(t, result.err)
	require.NoError(t, result.conn.Send([]byte("after")))
	require.Equal(t, "after", string(p.in.next(t).frame))
}

func testCancelDuringServerAdmit(t *testing.T, f handshakeFixture) {
	g := newGate()
	server, client := newEndpoint(1), newEndpoint(2)
	server.admit = func(transport.Peer) error { g.wait(); return nil }
	p := f.setup(t, server, client)
	t.Cleanup(g.open)
	cancelDuringAdmit(t, p, g)
	require.Empty(t, client.admits)
}

func testCancelDuringClientAdmit(t *testing.T, f handshakeFixture) {
	g := newGate()
	server, client := newEndpoint(1), newEndpoint(2)
	client.admit = func(transport.Peer) error { g.wait(); return nil }
	p := f.setup(t, server, client)
	t.Cleanup(g.open)
	cancelDuringAdmit(t, p, g)
	require.Len(t, server.admits, 1)
}

// cancelDuringAdmit cancels a dial while an Admit call is blocked on g.
func cancelDuringAdmit(t *testing.T, p *endpointPair, g *gate) {
	t.Helper()
	ctx, cancel := context.WithCancel(testContext(t))
	done := p.dialInBackground(ctx, t)
	await(t, g.entered, "Admit")
	cancel()
	require.ErrorIs(t, await(t, done, "the dial").err, context.Canceled)
	g.open()
}

func testConcurrentAdmit(t *testing.T, f handshakeFixture) {
	g := newGate()
	server, slow, quick := newEndpoint(1), newEndpoint(2), newEndpoint(3)
	server.admit = func(peer transport.Peer) error {
		if peer.Node == 2 {
			g.wait()
		}
		return nil
	}
	p := f.setup(t, server, slow)
	t.Cleanup(g.open)
	done := p.dialInBackground(testContext(t), t)
	await(t, g.entered, "Admit")
	conn := fixture{Network: f.join(quick.Endpoint)}.dial(t, f.newAddr(), p.to, transport.KindRaft)
	require.NoError(t, conn.Send([]byte("past it")))
	require.Equal(t, "past it", string(p.in.next(t).frame))
	require.Empty(t, done)
	g.open()
	require.NoError(t, await(t, done, "the dial").err)
}

func testDialFromAdmit(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	other := f.setup(t, newEndpoint(3), newEndpoint(4))
	dialOther := func(transport.Peer) error {
		ctx, cancel := context.WithTimeout(context.Background(), maxWait)
		defer cancel()
		conn, err := other.client.Dial(ctx, other.from, other.to, transport.KindRaft)
		if err != nil {
			return err
		}
		return conn.Close()
	}
	server.admit, client.admit = dialOther, dialOther
	_, err := f.setup(t, server, client).dial(t)
	require.NoError(t, err)
}

func testCloseDuringAdmit(t *testing.T, f handshakeFixture) {
	g := newGate()
	server, client := newEndpoint(1), newEndpoint(2)
	server.admit = func(transport.Peer) error { g.wait(); return nil }
	p := f.setup(t, server, client)
	t.Cleanup(g.open)
	done := p.dialInBackground(testContext(t), t)
	await(t, g.entered, "Admit")
	closed := inBackground(p.listener.Close)
	require.ErrorIs(t, await(t, done, "the dial").err, transport.ErrUnreachable)
	require.Empty(t, closed, "Close returned while Admit was running")
	g.open()
	require.NoError(t, await(t, closed, "Close"))
	require.Empty(t, client.admits)
}

// requireServerRejects dials and checks the rejection as reported on both sides.
func requireServerRejects(t *testing.T, p *endpointPair, server, client *testEndpoint, code transport.Code, reason string) {
	t.Helper()
	clientErr, serverErr := p.rejected(t, server)
	require.True(t, clientErr.ByPeer)
	require.Equal(t, code, clientErr.Code)
	require.Equal(t, reason, clientErr.Reason)
	require.NoError(t, clientErr.Err)
	requirePeer(t, transport.Peer{Hello: server.Self, Address: p.to}, clientErr.Peer)

	require.False(t, serverErr.ByPeer)
	require.Equal(t, code, serverErr.Code)
	require.Equal(t, reason, serverErr.Reason)
	require.Error(t, serverErr.Err)
	require.Equal(t, client.Self, serverErr.Peer.Hello)
	require.Equal(t, p.from, serverErr.Peer.Address)
	require.True(t, serverErr.Peer.Accepted)

	require.Empty(t, client.admits)
	require.Empty(t, client.rejections)
	require.Empty(t, server.rejections, "OnReject called twice")
}

func testClusterMismatch(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	client.Self.ClusterID[0]++
	p := f.setup(t, server, client)
	requireServerRejects(t, p, server, client, transport.CodeCluster,
		"cluster ID mismatch: node 2 has 0202030000000000, node 1 has 0102030000000000")
	require.Empty(t, server.admits)
}

func testVersionMismatch(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	client.Self.Protocol = transport.Versions{Lowest: 2, Highest: 4}
	requireServerRejects(t, f.setup(t, server, client), server, client, transport.CodeProtocol,
		"no common protocol version: node 2 supports 2 to 4, node 1 supports 1 to 1")
	require.Empty(t, server.admits)
}

func testServerRejects(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	cause := errors.New("data directory was wiped")
	server.admit = func(transport.Peer) error { return cause }
	p := f.setup(t, server, client)
	requireServerRejects(t, p, server, client, transport.CodeAdmit, cause.Error())
	_, serverErr := p.rejected(t, server)
	require.ErrorIs(t, serverErr, cause)
	require.Equal(t, uint16(1), serverErr.Peer.Version)
}

func testClientRejects(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	cause := errors.New("duplicate node")
	client.admit = func(transport.Peer) error { return cause }
	p := f.setup(t, server, client)
	clientErr, serverErr := p.rejected(t, server)
	require.False(t, clientErr.ByPeer)
	require.Equal(t, transport.CodeAdmit, clientErr.Code)
	require.Equal(t, cause.Error(), clientErr.Reason)
	require.ErrorIs(t, clientErr, cause)
	requirePeer(t, transport.Peer{Hello: server.Self, Address: p.to, Version: 1}, clientErr.Peer)

	require.True(t, serverErr.ByPeer)
	require.Equal(t, transport.CodeAdmit, serverErr.Code)
	require.Equal(t, cause.Error(), serverErr.Reason)
	require.NoError(t, serverErr.Err)
	requirePeer(t, transport.Peer{Hello: client.Self, Address: p.from, Accepted: true, Version: 1}, serverErr.Peer)
	require.Empty(t, client.rejections)
	require.Empty(t, p.in)
}

func testCheckOrder(t *testing.T, f handshakeFixture) {
	deny := func(transport.Peer) error { return errors.New("no") }
	server, client := newEndpoint(1), newEndpoint(2)
	server.admit, client.admit = deny, deny
	client.Self.ClusterID[0]++
	client.Self.Protocol = transport.Versions{Lowest: 2, Highest: 4}
	clientErr, _ := f.setup(t, server, client).rejected(t, server)
	require.Equal(t, transport.CodeProtocol, clientErr.Code)
	client.Self.Protocol = server.Self.Protocol
	clientErr, _ = f.setup(t, server, client).rejected(t, server)
	require.Equal(t, transport.CodeCluster, clientErr.Code)
	require.Empty(t, server.admits)
	client.Self.ClusterID = server.Self.ClusterID
	clientErr, _ = f.setup(t, server, client).rejected(t, server)
	require.Equal(t, transport.CodeAdmit, clientErr.Code)
	require.True(t, clientErr.ByPeer)
	require.Empty(t, client.admits)
}

func testCustomCode(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	server.admit = func(transport.Peer) error { return &transport.RejectedError{Code: 300, Reason: "chosen"} }
	requireServerRejects(t, f.setup(t, server, client), server, client, 300, "chosen")
}

func testReservedCode(t *testing.T, f handshakeFixture) {
	server, client := newEndpoint(1), newEndpoint(2)
	server.admit = func(transport.Peer) error {
		return &transport.RejectedError{Code: transport.CodeCluster, Reason: "chosen"}
	}
	requireServerRejects(t, f.setup(t, server, client), server, client, transport.CodeAdmit, "chosen")
}

func testSanitizedReason(t *testing.T, f handshakeFixture) {
	long := "a\nb\x1b[2J" + strings.Repeat("x", 2*transport.MaxReasonBytes)
	sanitized := ("a b [2J" + long[len("a\nb\x1b[2J"):])[:transport.MaxReasonBytes]
	deny := func(transport.Peer) error { return errors.New(long) }
	server, client := newEndpoint(1), newEndpoint(2)
	server.admit = deny
	clientErr, serverErr := f.setup(t, server, client).rejected(t, server)
	require.Equal(t, long, serverErr.Reason)
	require.Equal(t, sanitized, clientErr.Reason)

	server, client = newEndpoint(1), newEndpoint(2)
	client.admit = deny
	clientErr, serverErr = f.setup(t, server, client).rejected(t, server)
	require.Equal(t, long, clientErr.Reason)
	require.Equal(t, sanitized, serverErr.Reason)
}
