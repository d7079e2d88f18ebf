package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const dialTimeout = 5 * time.Second

// raftTransport implements Dragonboat's transport on a transport.Network. It is also its own
// factory, so that it exists before the NodeHost does.
type raftTransport struct {
	network  transport.Network
	address  string // advertised to peers
	election time.Duration
	rules    *messageRules
	pool     *linkPool
	inbound  *inbound  // set by Create
	listener io.Closer // nil before Start and after Close
}

func newRaftTransport(cfg Config, groups groupTable, rules *messageRules) *raftTransport {
	isMemberAddress := func(address string) bool {
		for member := range groups.peers() {
			current, err := cfg.Resolve(member)
			if err == nil && current == address {
				return true
			}
		}
		return false
	}
	return &raftTransport{
		network:  cfg.Network,
		address:  cfg.Address,
		election: cfg.ElectionTimeout,
		rules:    rules,
		pool:     newLinkPool(isMemberAddress),
	}
}

var (
	_ config.TransportFactory = (*raftTransport)(nil)
	_ raftio.ITransport       = (*raftTransport)(nil)
)

// Create implements config.TransportFactory. Dragonboat calls it once, before Start.
func (t *raftTransport) Create(host config.NodeHostConfig, messages raftio.MessageHandler, chunks raftio.ChunkHandler) raftio.ITransport {
	*t.rules.local = localDelivery{deployment: host.GetDeploymentID(), handler: messages}
	t.inbound = &inbound{rules: t.rules, chunks: chunks}
	return t
}

// Validate implements config.TransportFactory.
func (t *raftTransport) Validate(address string) bool { return validAddress(address) }

func (t *raftTransport) Name() string { return "palisade" }

// Start begins listening. Dragonboat calls Close even if Start fails.
func (t *raftTransport) Start() error {
	listener, err := t.network.Listen(t.address, t.inbound)
	if err != nil {
		return fmt.Errorf("raftnode: listen on %s: %w", t.address, err)
	}
	t.listener = listener
	return nil
}

// Close waits until no more messages are being received. Dragonboat has already
// closed all connections.
func (t *raftTransport) Close() error {
	t.pool.close()
	if t.listener == nil {
		return nil
	}
	err := t.listener.Close()
	t.listener = nil
	t.rules.tieBreaker.close()
	return err
}

func (t *raftTransport) dial(ctx context.Context, target string, kind transport.Kind) (transport.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := t.network.Dial(ctx, t.address, target, kind)
	if err != nil {
		return nil, fmt.Errorf("raftnode: dial %s: %w", target, err)
	}
	return conn, nil
}

// GetConnection implements raftio.ITransport. The connection dials lazily.
// Connections to one target share a link, so ctx must last until shutdown.
func (t *raftTransport) GetConnection(ctx context.Context, target string) (raftio.IConnection, error) {
	s := t.pool.acquire(target, func() *link {
		return newLink(ctx, t.election, func(ctx context.Context) (transport.Conn, error) {
			return t.dial(ctx, target, transport.KindRaft)
		}, t.rules.reportUnreachable)
	})
	return &connection{sharedLink: s, pool: t.pool, rules: t.rules}, nil
}

// GetSnapshotConnection implements raftio.ITransport. On shutdown Dragonboat
// cancels ctx and waits for sends in progress. The connection closes with ctx so
// that a slow peer cannot block the shutdown.
func (t *raftTransport) GetSnapshotConnection(ctx context.Context, target string) (raftio.ISnapshotConnection, error) {
	conn, err := t.dial(ctx, target, transport.KindSnapshot)
	if err != nil {
		return nil, err
	}
	return &outbound{conn: closeWithContext(ctx, conn)}, nil
}

// contextConn is a connection that closes when a context ends.
type contextConn struct {
	transport.Conn
	stop func() bool
}

func closeWithContext(ctx context.Context, conn transport.Conn) contextConn {
	return contextConn{conn, context.AfterFunc(ctx, func() { _ = conn.Close() })}
}

// Close implements transport.Conn.
func (l contextConn) Close() error {
	l.stop()
	return l.Conn.Close()
}

// inbound decodes the frames from peers and passes them to the rules. An error closes the
// connection.
type inbound struct {
	rules  *messageRules
	chunks raftio.ChunkHandler
}

var _ transport.Handler = (*inbound)(nil)

var errInvalidMessage = errors.New("raftnode: invalid message")

// Receive implements transport.Handler.
func (i *inbound) Receive(from transport.Peer, kind transport.Kind, frame []byte) error {
	switch kind {
	case transport.KindRaft:
		return i.receiveMessages(from, frame)
	case transport.KindSnapshot:
		return i.receiveChunk(from, frame)
	}
	return fmt.Errorf("%w: from %s: unexpected frame kind %d", errInvalidMessage, from, kind)
}

func (i *inbound) receiveMessages(from transport.Peer, frame []byte) error {
	var batch raftpb.MessageBatch
	if err := catchPanic(func() error { return batch.Unmarshal(frame) }); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	if err := i.rules.incoming(from, batch); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	return nil
}

func (i *inbound) receiveChunk(from transport.Peer, frame []byte) error {
	var chunk raftpb.Chunk
	if err := catchPanic(func() error { return chunk.Unmarshal(frame) }); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	r, err := i.rules.incomingChunk(from, &chunk)
	if err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	if r == nil || !r.receiving.enter() {
		return fmt.Errorf("%w %d for the snapshot from %s", ErrUnknownGroup, chunk.ShardID, from)
	}
	defer r.receiving.leave()
	if !i.chunks(chunk) {
		return fmt.Errorf("raftnode: from %s: snapshot chunk rejected", from)
	}
	return nil
}

// outbound encodes messages into the frames of one connection. It is not safe for
// concurrent use.
type outbound struct {
	conn   transport.Conn
	buffer []byte
}

var _ raftio.ISnapshotConnection = (*outbound)(nil)

// Close implements raftio.ISnapshotConnection.
func (o *outbound) Close() {
	_ = o.conn.Close()
}

// maxBuffer is the size of the largest buffer that is kept for reuse.
const maxBuffer = 1 << 20

type marshaler interface {
	Size() int
	MarshalTo([]byte) (int, error)
}

func (o *outbound) send(message marshaler) error {
	size := message.Size()
	if size > transport.MaxFrameBytes {
		return fmt.Errorf("raftnode: message of %d bytes exceeds frame limit of %d", size, transport.MaxFrameBytes)
	}
	if cap(o.buffer) < size {
		o.buffer = make([]byte, size)
	}
	written, err := message.MarshalTo(o.buffer[:size])
	if err != nil {
		return fmt.Errorf("raftnode: encode message: %w", err)
	}
	err = o.conn.Send(o.buffer[:written])
	if cap(o.buffer) > maxBuffer {
		o.buffer = nil
	}
	return err
}

// sendBatch sends messages in order, splitting a batch that exceeds one frame.
// Dragonboat has the same size limit but does not count the envelope.
func (o *outbound) sendBatch(batch raftpb.MessageBatch) error {
	requests := batch.Requests
	if len(requests) <= 1 || batch.Size() <= transport.MaxFrameBytes {
		return o.send(&batch)
	}
	half := len(requests) / 2
	batch.Requests = requests[:half]
	if err := o.sendBatch(batch); err != nil {
		return err
	}
	batch.Requests = requests[half:]
	return o.sendBatch(batch)
}

// SendChunk implements raftio.ISnapshotConnection.
func (o *outbound) SendChunk(chunk raftpb.Chunk) error { return o.send(&chunk) }

// registry maps replicas to addresses. Replica IDs contain node IDs, so it ignores
// the addresses that Dragonboat learns from messages.
//
// Resolve runs on a Raft worker for every message. The address is also the
// connection key, so a node that moves gets a new connection immediately.
type registry struct {
	resolve func(statemachine.NodeID) (string, error)
}

// Create implements config.NodeRegistryFactory.
func (r *registry) Create(string, uint64, config.TargetValidator) (raftio.INodeRegistry, error) {
	return r, nil
}

func (r *registry) Resolve(_, replica uint64) (address, key string, err error) {
	if replica == 0 {
		return "", "", errors.New("raftnode: message has no recipient") // the response to a message from learnCommit
	}
	address, err = r.resolve(catalog.ReplicaID(replica).Node())
	return address, address, err
}

func (r *registry) Add(uint64, uint64, string) {}
func (r *registry) Remove(uint64, uint64)      {}
func (r *registry) RemoveShard(uint64)         {}
func (r *registry) Close() error               { return nil }
