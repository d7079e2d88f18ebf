package clustersim

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/transport"
)

// network adds the faults that transport.Memory lacks: connections that stay open but
// carry nothing, limited bandwidth, and the loss of selected Raft messages.
type network struct {
	*transport.Memory
	raftFrames atomic.Uint64 // sent so far
	monitor    *raftMonitor

	mu     sync.Mutex
	conns  map[*conn]struct{}
	links  map[link]*bottleneck
	frames map[link]int                // sent so far
	lost   []func(raftpb.Message) bool // each selects messages to drop

	healed wait.Signal
}

// link is one direction between two addresses.
type link struct{ from, to string }

// bottleneck is the state of a link with limited bandwidth.
type bottleneck struct {
	bytesPerSecond int
	busyUntil      time.Time
}

// conn is the sending end of a connection or stream.
type conn struct {
	link
	owner   *process
	closer  io.Closer
	stalled bool // guarded by network.mu
}

func newNetwork(seed uint64, report func(violation string)) *network {
	return &network{
		Memory:  transport.NewMemory(int64(seed)),
		monitor: newRaftMonitor(report),
		conns:   map[*conn]struct{}{},
		links:   map[link]*bottleneck{},
		frames:  map[link]int{},
	}
}

// stall makes the open connections to and from an address discard all frames, as a broken
// proxy does. New connections work.
func (n *network) stall(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		c.stalled = c.stalled || c.from == address || c.to == address
	}
}

func (n *network) limit(l link, bytesPerSecond int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.links[l] = &bottleneck{bytesPerSecond: bytesPerSecond}
}

func (n *network) framesSent(l link) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.frames[l]
}

// lose drops the Raft messages for which lost returns true.
func (n *network) lose(lost func(raftpb.Message) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lost = append(n.lost, lost)
}

// inspect shows a frame of Raft messages to the monitor, and returns it without the lost ones.
func (n *network) inspect(frame []byte) []byte {
	var batch raftpb.MessageBatch
	raftpb.MustUnmarshal(&batch, frame)
	n.monitor.observe(batch)
	n.mu.Lock()
	lost := n.lost
	n.mu.Unlock()
	if len(lost) == 0 {
		return frame
	}
	for _, selected := range lost {
		batch.Requests = slices.DeleteFunc(batch.Requests, selected)
	}
	return raftpb.MustMarshal(&batch)
}

// heal removes all faults. It closes the stalled connections, which have lost frames.
func (n *network) heal() {
	n.HealAll()
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.links)
	n.lost = nil
	n.healed.Broadcast()
	for c := range n.conns {
		if c.stalled {
			_ = c.closer.Close()
			delete(n.conns, c)
		}
	}
}

func (n *network) open(owner *process, to string, closer io.Closer) *conn {
	c := &conn{link: link{owner.address, to}, owner: owner, closer: closer}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns[c] = struct{}{}
	return c
}

func (n *network) close(c *conn) error {
	n.mu.Lock()
	delete(n.conns, c)
	n.mu.Unlock()
	return c.closer.Close()
}

// send passes frame to deliver once the link has had time to carry it. It discards the frame if
// c is stalled or its owner has crashed.
//
// heal ends the wait, but closing c does not. A frame with much of a log can take minutes on a
// limited link, and the cluster would otherwise miss its progress timeout after the fault.
func (n *network) send(c *conn, frame []byte, deliver func([]byte) error) error {
	n.mu.Lock()
	n.frames[c.link]++
	_, open := n.conns[c]
	discard := c.stalled && open || c.owner.Crashed.Load()
	var delay time.Duration
	if b := n.links[c.link]; b != nil {
		delay = max(time.Until(b.busyUntil), 0) + time.Duration(len(frame))*time.Second/time.Duration(b.bytesPerSecond)
		b.busyUntil = time.Now().Add(delay)
	}
	healed := n.healed.Next()
	n.mu.Unlock()
	if discard {
		return nil
	}
	// Dragonboat holds a mutex while it waits for its senders to stop, so a sender that kept
	// sleeping would stop virtual time.
	if delay > 0 {
		select {
		case <-time.After(delay):
		case <-healed:
		case <-c.owner.exiting:
		}
	}
	return deliver(frame)
}

// endpoint is the network as one process sees it.
type endpoint struct {
	transport.Network
	dialer  transport.StreamDialer
	network *network
	owner   *process
}

// join implements hooks.Env.Network. addressOf returns the address of a stream's peer.
func (n *network) join(owner *process, e transport.Endpoint, addressOf func(transport.Identity) string) (transport.Network, error) {
	serve := e.Serve
	e.Serve = func(s transport.Stream) {
		wrapped := stream{s, n, n.open(owner, addressOf(s.Peer()), s)}
		defer wrapped.Close()
		serve(wrapped)
	}
	joined, err := n.Join(e)
	return endpoint{Network: joined, network: n, owner: owner}, err
}

func (e endpoint) Dial(ctx context.Context, from, to string, kind transport.Kind) (transport.Conn, error) {
	c, err := e.Network.Dial(ctx, from, to, kind)
	if err != nil {
		return nil, err
	}
	if kind == transport.KindSnapshot {
		e.network.monitor.observeSnapshot(link{e.owner.address, to})
	}
	return raftConn{c, e.network, e.network.open(e.owner, to, c), kind}, nil
}

func (e endpoint) DialStream(ctx context.Context, to string) (transport.Stream, error) {
	s, err := e.dialer.DialStream(ctx, to)
	if errors.Is(err, transport.ErrRefused) || errors.Is(err, transport.ErrRejected) {
		e.network.monitor.observeDown(to)
	}
	if err != nil {
		return nil, err
	}
	return stream{s, e.network, e.network.open(e.owner, to, s)}, nil
}

type raftConn struct {
	transport.Conn
	network *network
	conn    *conn
	kind    transport.Kind
}

func (c raftConn) Send(frame []byte) error {
	c.network.raftFrames.Add(1)
	if c.kind == transport.KindRaft && !c.conn.owner.Crashed.Load() {
		frame = c.network.inspect(frame)
	}
	return c.network.send(c.conn, frame, c.Conn.Send)
}

func (c raftConn) Close() error { return c.network.close(c.conn) }

type stream struct {
	transport.Stream
	network *network
	conn    *conn
}

func (s stream) Send(frame []byte) error { return s.network.send(s.conn, frame, s.Stream.Send) }
func (s stream) Close() error            { return s.network.close(s.conn) }
