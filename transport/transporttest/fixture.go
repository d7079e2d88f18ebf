package transporttest

import (
	"context"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

const (
	// maxWait is the timeout for expected events.
	maxWait = 30 * time.Second
	// quiet is how long a test waits to check that an event does not occur. A slow
	// machine can cause a missed bug but not a false failure.
	quiet = 100 * time.Millisecond
)

// fixture wraps the network under test with helpers that fail the test on error.
type fixture struct {
	transport.Network
	newAddr func() string
}

// listen listens at addr until the test ends.
func (f fixture) listen(t *testing.T, addr string, h transport.Handler) io.Closer {
	t.Helper()
	listener, err := f.Listen(addr, h)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, listener.Close()) })
	return listener
}

// dial opens a connection that is closed when the test ends.
func (f fixture) dial(t *testing.T, from, to string, kind transport.Kind) transport.Conn {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), maxWait)
	defer cancel()
	conn, err := f.Dial(ctx, from, to, kind)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	return conn
}

// pair listens at a new address and dials it from another.
func (f fixture) pair(t *testing.T, h transport.Handler) transport.Conn {
	t.Helper()
	from, to := f.newAddr(), f.newAddr()
	f.listen(t, to, h)
	return f.dial(t, from, to, transport.KindRaft)
}

// handler adapts a function to transport.Handler.
type handler func(from transport.Peer, kind transport.Kind, frame []byte) error

func (h handler) Receive(from transport.Peer, kind transport.Kind, frame []byte) error {
	return h(from, kind, frame)
}

// arrival holds the arguments of a Receive call.
type arrival struct {
	peer  transport.Peer
	kind  transport.Kind
	frame []byte
}

// inbox is a handler that sends arrivals to a channel.
type inbox chan arrival

func newInbox() inbox { return make(inbox, 4096) }

func (in inbox) Receive(from transport.Peer, kind transport.Kind, frame []byte) error {
	in <- arrival{from, kind, frame}
	return nil
}

// summary is an arrival reduced to the fields that most tests compare.
type summary struct {
	from  string
	kind  transport.Kind
	frame string
}

func (a arrival) summary() summary { return summary{a.peer.Address, a.kind, string(a.frame)} }

// next waits for the next arrival.
func (in inbox) next(t *testing.T) arrival {
	t.Helper()
	return await(t, in, "a frame")
}

// await receives from c, or fails the test after maxWait.
func await[T any](t *testing.T, c <-chan T, what string) T {
	t.Helper()
	select {
	case value := <-c:
		return value
	case <-time.After(maxWait):
		require.FailNow(t, "timed out waiting for "+what)
	}
	var none T
	return none
}

// never fails the test if c yields a value within the quiet period.
func never[T any](t *testing.T, c <-chan T, what string) {
	t.Helper()
	select {
	case <-c:
		require.FailNow(t, "unexpected "+what)
	case <-time.After(quiet):
	}
}

// gate blocks callbacks until it is opened. Call t.Cleanup(g.open) after creating
// the listeners, so that their Close does not wait forever.
type gate struct {
	entered chan struct{} // signaled by each call of wait
	opened  chan struct{}
	open    func()
}

func newGate() *gate {
	g := &gate{entered: make(chan struct{}, 1024), opened: make(chan struct{})}
	g.open = sync.OnceFunc(func() { close(g.opened) })
	return g
}

// wait blocks until the gate is open.
func (g *gate) wait() {
	select {
	case g.entered <- struct{}{}:
	default:
	}
	<-g.opened
}

// sendUntilError sends frame repeatedly and returns the first error. A network
// may take time to detect a broken connection.
func sendUntilError(t *testing.T, conn transport.Conn, frame []byte) error {
	t.Helper()
	pause := time.NewTicker(time.Millisecond)
	defer pause.Stop()
	deadline := time.After(maxWait)
	for {
		if err := conn.Send(frame); err != nil {
			return err
		}
		select {
		case <-pause.C:
		case <-deadline:
			require.FailNow(t, "connection did not break")
		}
	}
}

// inBackground runs f and returns a channel with its error.
func inBackground(f func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	return done
}

// handshakeFixture creates endpoints on the network under test.
type handshakeFixture struct {
	join    func(transport.Endpoint) transport.Network
	newAddr func() string
}

// testEndpoint is an Endpoint that records its callbacks.
type testEndpoint struct {
	transport.Endpoint
	admits     chan transport.Peer           // arguments of Admit
	rejections chan *transport.RejectedError // arguments of OnReject
	admit      func(transport.Peer) error    // determines the result of Admit
}

// newEndpoint returns an endpoint that admits every peer.
func newEndpoint(node uint64) *testEndpoint {
	p := &testEndpoint{
		admits: make(chan transport.Peer, 16), rejections: make(chan *transport.RejectedError, 16),
		admit: func(transport.Peer) error { return nil },
	}
	p.Endpoint = transport.Endpoint{
		Self:     Hello(node),
		Admit:    func(peer transport.Peer) error { p.admits <- peer; return p.admit(peer) },
		OnReject: func(rejected *transport.RejectedError) { p.rejections <- rejected },
	}
	return p
}

// endpointPair is a listening server and a client that can dial it.
type endpointPair struct {
	client   transport.Network
	from, to string
	listener io.Closer
	in       inbox
}

// setup adds both endpoints to the network and starts the server's listener.
func (f handshakeFixture) setup(t *testing.T, server, client *testEndpoint) *endpointPair {
	t.Helper()
	p := &endpointPair{client: f.join(client.Endpoint), from: f.newAddr(), to: f.newAddr(), in: newInbox()}
	p.listener = fixture{Network: f.join(server.Endpoint)}.listen(t, p.to, p.in)
	return p
}

// dial opens a connection that is closed when the test ends.
func (p *endpointPair) dial(t *testing.T) (transport.Conn, error) {
	t.Helper()
	ctx := testContext(t)
	conn, err := p.client.Dial(ctx, p.from, p.to, transport.KindSnapshot)
	if err != nil {
		require.Nil(t, conn)
		return nil, err
	}
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	return conn, nil
}

type dialResult struct {
	conn transport.Conn
	err  error
}

func (p *endpointPair) dialInBackground(ctx context.Context, t *testing.T) <-chan dialResult {
	done := make(chan dialResult, 1)
	go func() {
		conn, err := p.client.Dial(ctx, p.from, p.to, transport.KindSnapshot)
		if err == nil {
			t.Cleanup(func() { conn.Close() })
		}
		done <- dialResult{conn, err}
	}()
	return done
}

// rejected dials, requires a rejection and returns it as seen by each side.
func (p *endpointPair) rejected(t *testing.T, server *testEndpoint) (clientErr, serverErr *transport.RejectedError) {
	t.Helper()
	conn, err := p.dial(t)
	require.Nil(t, conn)
	require.ErrorIs(t, err, transport.ErrRejected)
	require.NotErrorIs(t, err, transport.ErrUnreachable)
	require.ErrorAs(t, err, &clientErr)
	return clientErr, await(t, server.rejections, "OnReject")
}

// testContext returns a context that expires after maxWait.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), maxWait)
	t.Cleanup(cancel)
	return ctx
}
