package transport_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/transporttest"
)

func join(t *testing.T, network *transport.Memory, endpoint transport.Endpoint) transport.Network {
	t.Helper()
	view, err := network.Join(endpoint)
	require.NoError(t, err)
	return view
}

func TestMemory_HandshakeConformance(t *testing.T) {
	transporttest.RunEndpoints(t, func(t *testing.T) (func(transport.Endpoint) transport.Network, func() string) {
		network := newMemory(t, 1)
		return func(endpoint transport.Endpoint) transport.Network { return join(t, network, endpoint) }, numberedAddresses()
	})
}

func TestJoin_InvalidEndpoint(t *testing.T) {
	view, err := newMemory(t, 1).Join(transport.Endpoint{})
	require.Nil(t, view)
	require.ErrorIs(t, err, transport.ErrInvalid)
	for _, wantErr := range []string{
		"Self: ClusterID is zero", "Node is zero", "Directory is zero", "Incarnation is zero", "BootID is zero",
		"Protocol range 0 to 0",
	} {
		require.ErrorContains(t, err, wantErr)
	}
}

// steppedHandshake is a network in which node 2 at "b" dials node 1 at "a". Each
// Admit call blocks until the test releases it.
type steppedHandshake struct {
	*transport.Memory
	t          *testing.T
	client     transport.Network
	admitting  chan uint64 // receives the ID of the node running Admit
	release    chan struct{}
	rejections rejectChan
}

// newSteppedHandshake takes the errors that each side's Admit returns.
func newSteppedHandshake(t *testing.T, server, client error) *steppedHandshake {
	t.Helper()
	h := &steppedHandshake{
		Memory: newMemory(t, 1), t: t, admitting: make(chan uint64, 4), release: make(chan struct{}, 4), rejections: make(rejectChan, 4),
	}
	admit := func(node uint64, result error) func(transport.Peer) error {
		return func(transport.Peer) error {
			h.admitting <- node
			<-h.release
			return result
		}
	}
	view := join(t, h.Memory, transport.Endpoint{Self: hello(1), Admit: admit(1, server), OnReject: h.rejections.hook})
	_, err := view.Listen("a", make(inbox, 4))
	require.NoError(t, err)
	h.client = join(t, h.Memory, transport.Endpoint{Self: hello(2), Admit: admit(2, client)})
	// Unblock Admit if the test fails, so that Close can return.
	t.Cleanup(func() { close(h.release) })
	return h
}

// dial dials in the background.
func (h *steppedHandshake) dial() <-chan error {
	ctx, cancel := context.WithTimeout(context.Background(), maxWait)
	h.t.Cleanup(cancel)
	done := make(chan error, 1)
	go func() {
		_, err := h.client.Dial(ctx, "b", "a", transport.KindRaft)
		done <- err
	}()
	return done
}

// await receives from c, or fails the test after maxWait.
func await[T any](t *testing.T, c <-chan T, what string) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(maxWait):
		require.FailNow(t, "timed out waiting for "+what)
	}
	return value
}

// awaitAdmit waits until node calls Admit.
func (h *steppedHandshake) awaitAdmit(node uint64) {
	h.t.Helper()
	require.Equal(h.t, node, await(h.t, h.admitting, "Admit"))
}

// held waits until Stats.DialsHeld equals dials.
func (h *steppedHandshake) held(dials uint64) {
	h.t.Helper()
	requireHeld(h.t, h.Memory, "b", "a", dials)
}

func TestMemory_FaultDuringHandshake(t *testing.T) {
	for _, hole := range [][2]string{{"b", "a"}, {"a", "b"}} {
		t.Run("black hole from "+hole[0]+" delays hello", func(t *testing.T) {
			h := newSteppedHandshake(t, nil, nil)
			h.BlackHole(hole[0], hole[1])
			done := h.dial()
			h.held(1)
			require.Empty(t, h.admitting)
			h.Heal(hole[0], hole[1])
			h.awaitAdmit(1)
			h.release <- struct{}{}
			h.awaitAdmit(2)
			h.release <- struct{}{}
			require.NoError(t, await(t, done, "the dial"))
		})
	}
	t.Run("black hole delays server rejection", func(t *testing.T) {
		h := newSteppedHandshake(t, errors.New("no"), nil)
		done := h.dial()
		h.awaitAdmit(1)
		h.Isolate("a")
		h.release <- struct{}{}
		require.False(t, h.rejections.next(t).ByPeer)
		h.held(1)
		require.Empty(t, done)
		h.Rejoin("a")
		require.ErrorIs(t, await(t, done, "the dial"), transport.ErrRejected)
		require.Empty(t, h.admitting)
		require.Empty(t, h.rejections)
	})
	t.Run("black hole delays server acceptance", func(t *testing.T) {
		h := newSteppedHandshake(t, nil, nil)
		done := h.dial()
		h.awaitAdmit(1)
		h.BlackHole("a", "b")
		h.release <- struct{}{}
		h.held(1)
		require.Empty(t, h.admitting)
		h.HealAll()
		h.awaitAdmit(2)
		h.release <- struct{}{}
		require.NoError(t, await(t, done, "the dial"))
	})
	t.Run("black hole delays client rejection", func(t *testing.T) {
		h := newSteppedHandshake(t, nil, errors.New("no"))
		done := h.dial()
		h.awaitAdmit(1)
		h.release <- struct{}{}
		h.awaitAdmit(2)
		h.BlackHole("b", "a")
		h.release <- struct{}{}
		h.held(1)
		require.Empty(t, h.rejections)
		h.HealAll()
		require.ErrorIs(t, await(t, done, "the dial"), transport.ErrRejected)
		require.True(t, h.rejections.next(t).ByPeer)
	})
	t.Run("partition fails dial", func(t *testing.T) {
		h := newSteppedHandshake(t, nil, nil)
		done := h.dial()
		h.awaitAdmit(1)
		h.Partition("b", "a")
		require.ErrorIs(t, await(t, done, "the dial"), transport.ErrUnreachable)
		require.EqualValues(t, 1, h.Stats("b", "a").DialsRefused)
		h.release <- struct{}{}
	})
	t.Run("Close fails dial and waits for Admit", func(t *testing.T) {
		for _, admitting := range []uint64{1, 2} {
			h := newSteppedHandshake(t, nil, nil)
			done := h.dial()
			h.awaitAdmit(1)
			if admitting == 2 {
				h.release <- struct{}{}
				h.awaitAdmit(2)
			}
			closed := make(chan error, 1)
			go func() { closed <- h.Close() }()
			require.ErrorIs(t, await(t, done, "the dial"), transport.ErrClosed)
			require.Empty(t, closed, "Close returned while Admit was running")
			h.release <- struct{}{}
			require.NoError(t, await(t, closed, "Close"))
			require.Empty(t, h.admitting)
		}
	})
	t.Run("new listener does not inherit handshake", func(t *testing.T) {
		network := newMemory(t, 1)
		admitting, result := make(chan struct{}, 1), make(chan struct{})
		release := sync.OnceFunc(func() { close(result) })
		t.Cleanup(release) // unblock Close if the test fails
		server := join(t, network, transport.Endpoint{Self: hello(1), Admit: func(transport.Peer) error { return nil }})
		first, err := server.Listen("a", make(inbox))
		require.NoError(t, err)
		client := join(t, network, transport.Endpoint{
			Self: hello(2), Admit: func(transport.Peer) error { admitting <- struct{}{}; <-result; return nil },
		})
		done := make(chan error, 1)
		go func() {
			_, err := client.Dial(context.Background(), "b", "a", transport.KindRaft)
			done <- err
		}()
		await(t, admitting, "client Admit")
		network.BlackHole("b", "a") // hide the gap between the listeners from the dial
		require.NoError(t, first.Close())
		_, err = server.Listen("a", make(inbox))
		require.NoError(t, err)
		release()
		network.Heal("b", "a")
		require.ErrorIs(t, await(t, done, "the dial"), transport.ErrUnreachable)
	})
}

func TestJoin_RejectsAnonymousPeers(t *testing.T) {
	t.Run("anonymous dialer", func(t *testing.T) {
		network := newMemory(t, 1)
		rejections := make(rejectChan, 1)
		_, err := join(t, network, transport.Endpoint{Self: hello(1), OnReject: rejections.hook}).Listen("a", make(inbox))
		require.NoError(t, err)
		_, err = network.Dial(context.Background(), "b", "a", transport.KindRaft)
		require.EqualError(t, err, `transport: rejected by node 1 at "a": peer sent no hello (handshake)`)
		require.EqualError(t, rejections.next(t), `transport: rejected unknown node at "b": peer sent no hello (handshake)`)
	})
	t.Run("anonymous listener", func(t *testing.T) {
		network := newMemory(t, 1)
		listen(t, network, "a")
		_, err := join(t, network, transport.Endpoint{Self: hello(2)}).Dial(context.Background(), "b", "a", transport.KindRaft)
		require.EqualError(t, err, `transport: rejected unknown node at "a": peer sent no hello (handshake)`)
	})
}
