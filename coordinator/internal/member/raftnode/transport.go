package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const dialTimeout = 5 * time.Second

// transportFactory connects Dragonboat to a transport.Network.
type transportFactory struct {
	network    transport.Network
	address    string // advertised to peers
	node       statemachine.NodeID
	resolve    func(statemachine.NodeID) (string, error) // see Config
	groups     groupTable
	election   time.Duration
	failover   *failoverLoop
	onRollback func(error)
}

var _ config.TransportFactory = (*transportFactory)(nil)

// Create implements config.TransportFactory.
func (f *transportFactory) Create(host config.NodeHostConfig, messages raftio.MessageHandler, chunks raftio.ChunkHandler) raftio.ITransport {
	t := &raftTransport{
		factory: f,
		inbound: &inbound{
			node: f.node, deployment: host.GetDeploymentID(), groups: f.groups, onRollback: f.onRollback,
			messages: messages, chunks: chunks, failover: f.failover, election: f.election,
			tieBreaker: newTieBreaker(f.node, f.election/electionTicks, messages),
		},
		pool: newStreamPool(f.isMemberAddress),
	}
	f.failover.transport = t
	return t
}

func (f *transportFactory) isMemberAddress(address string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(f.groups.peers())), func(member statemachine.NodeID) bool {
		current, err := f.resolve(member)
		return err == nil && current == address
	})
}

// Validate implements config.TransportFactory.
func (f *transportFactory) Validate(address string) bool { return validAddress(address) }

// raftTransport implements Dragonboat's transport on a transport.Network.
type raftTransport struct {
	factory  *transportFactory
	inbound  *inbound
	pool     *streamPool
	listener io.Closer // nil before Start and after Close
}

var _ raftio.ITransport = (*raftTransport)(nil)

func (t *raftTransport) Name() string { return "palisade" }

// Start begins listening. Dragonboat calls Close even if Start fails.
func (t *raftTransport) Start() error {
	listener, err := t.factory.network.Listen(t.factory.address, t.inbound)
	if err != nil {
		return fmt.Errorf("raftnode: listen on %s: %w", t.factory.address, err)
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
	t.inbound.tieBreaker.close()
	return err
}

func (t *raftTransport) dial(ctx context.Context, target string, kind transport.Kind) (transport.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := t.factory.network.Dial(ctx, t.factory.address, target, kind)
	if err != nil {
		return nil, fmt.Errorf("raftnode: dial %s: %w", target, err)
	}
	return conn, nil
}

// GetConnection implements raftio.ITransport. The connection dials lazily.
// Connections to one target share a stream, so ctx must last until shutdown.
func (t *raftTransport) GetConnection(ctx context.Context, target string) (raftio.IConnection, error) {
	s := t.pool.acquire(target, func() *stream {
		return newStream(ctx, t.factory.election, func(ctx context.Context) (transport.Conn, error) {
			return t.dial(ctx, target, transport.KindRaft)
		}, t.unreachable)
	})
	return &connection{sharedStream: s, transport: t}, nil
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

// unreachable reports a failed send to Raft, as Dragonboat's own transport does.
func (t *raftTransport) unreachable(group, replica uint64) {
	r := t.inbound.groups.get(group)
	if r == nil {
		return
	}
	t.inbound.messages(t.inbound.batch(raftpb.Message{Type: raftpb.Unreachable, ShardID: group, From: replica, To: uint64(r.id)}))
}

// inbound validates messages from peers. Dragonboat panics on an invalid message;
// inbound closes the connection instead.
type inbound struct {
	node     statemachine.NodeID
	groups   groupTable
	messages raftio.MessageHandler
	chunks   raftio.ChunkHandler

	tieBreaker *tieBreaker
	failover   *failoverLoop
	deployment uint64
	election   time.Duration
	onRollback func(error)
	rolledBack atomic.Bool
}

var _ transport.Handler = (*inbound)(nil)

func (i *inbound) batch(messages ...raftpb.Message) raftpb.MessageBatch {
	return raftpb.MessageBatch{DeploymentId: i.deployment, BinVer: raftio.TransportBinVersion, Requests: messages}
}

var errInvalidMessage = errors.New("raftnode: invalid message")

// peerMessageTypes are the message types that a peer may send. The other types
// are local to Dragonboat, and InstallSnapshot even names a local file.
var peerMessageTypes = map[raftpb.MessageType]bool{
	raftpb.NoOP:               true,
	raftpb.Ping:               true,
	raftpb.Pong:               true,
	raftpb.Propose:            true,
	raftpb.Replicate:          true,
	raftpb.ReplicateResp:      true,
	raftpb.RequestVote:        true,
	raftpb.RequestVoteResp:    true,
	raftpb.RequestPreVote:     true,
	raftpb.RequestPreVoteResp: true,
	raftpb.Heartbeat:          true,
	raftpb.HeartbeatResp:      true,
	raftpb.ReadIndex:          true,
	raftpb.Quiesce:            true,
	raftpb.ReadIndexResp:      true,
	raftpb.SnapshotReceived:   true,
	raftpb.LeaderTransfer:     true,
	raftpb.TimeoutNow:         true,
	raftpb.RateLimit:          true,
}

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
	if batch.DeploymentId != i.deployment {
		return fmt.Errorf("%w: from %s: belongs to another cluster", errInvalidMessage, from)
	}
	for _, m := range batch.Requests {
		if !peerMessageTypes[m.Type] {
			return fmt.Errorf("%w: from %s: unexpected message type %v", errInvalidMessage, from, m.Type)
		}
		if err := i.check(from, m.ShardID, m.From, m.To); err != nil {
			return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
		}
		if t := i.groups.transferFor(&m); t != nil {
			t.setReachable(catalog.ReplicaID(m.From), true)
		}
	}
	batch.Requests = slices.DeleteFunc(batch.Requests, func(m raftpb.Message) bool {
		return i.shouldDrop(m) || i.tieBreaker.delay(batch, m)
	})
	if !i.rolledBack.Load() {
		i.messages(batch)
	}
	return nil
}

// shouldDrop reports whether a valid message must be withheld from Dragonboat.
func (i *inbound) shouldDrop(m raftpb.Message) bool {
	r := i.groups.find(m.ShardID, m.To)
	switch {
	case m.Type == raftpb.Ping && r == nil:
		i.failover.node.latency.receive(m)
		return true
	case r == nil || !r.running.Load():
		return true // other groups share the connection, so it stays open
	case m.Type == reportMessage:
		i.failover.receive(r, m)
		return true
	case isCommitAnnouncement(m):
		if commit, ok := r.learnCommit(m); ok && !i.rolledBack.Load() {
			i.messages(i.batch(commit))
		}
		return true
	case m.Type == raftpb.Propose:
		return r.proposalsPaused.Load()
	case m.Type == raftpb.Replicate:
		r.firstCommit.observe(&m)
	case m.Type == raftpb.Heartbeat:
		return i.provesRollback(r, m)
	case m.Type == raftpb.TimeoutNow:
		return !r.acceptTimeoutNow(m.Term)
	case m.Type == raftpb.Quiesce:
		return !r.acceptQuiesce()
	case m.Type == raftpb.RateLimit:
		return r.justQuiesced(i.election)
	}
	return false
}

// provesRollback reports whether a heartbeat commits entries that r lacks, which would
// make Dragonboat panic. A leader caps that index at what r has acknowledged. Lowering
// it would not repair r, because the leader never resends acknowledged entries.
func (i *inbound) provesRollback(r *replica, heartbeat raftpb.Message) bool {
	_, last := r.raftLog.GetRange()
	if heartbeat.Commit <= last {
		return false
	}
	if !i.rolledBack.Swap(true) {
		i.onRollback(fmt.Errorf("%w: the log of group %d ends at index %d, but this node has acknowledged %d", ErrRolledBack, r.group, last, heartbeat.Commit))
	}
	return true
}

func (i *inbound) receiveChunk(from transport.Peer, frame []byte) error {
	var chunk raftpb.Chunk
	if err := catchPanic(func() error { return chunk.Unmarshal(frame) }); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	if err := i.check(from, chunk.ShardID, chunk.From, chunk.ReplicaID); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	r := i.groups.find(chunk.ShardID, chunk.ReplicaID)
	if r == nil || !r.running.Load() || i.rolledBack.Load() || !r.receiving.enter() {
		return fmt.Errorf("%w %d for the snapshot from %s", ErrUnknownGroup, chunk.ShardID, from)
	}
	defer r.receiving.leave()
	if !i.chunks(chunk) {
		return fmt.Errorf("raftnode: from %s: snapshot chunk rejected", from)
	}
	return nil
}

// check verifies a message's group, sender and recipient.
func (i *inbound) check(peer transport.Peer, group, from, to uint64) error {
	switch {
	case uint64(catalog.ReplicaID(from).Node()) != peer.Node:
		return fmt.Errorf("sender claims to be node %d", catalog.ReplicaID(from).Node())
	case group < 1 || group > uint64(len(i.groups)):
		return fmt.Errorf("group %d is out of range 1 to %d", group, len(i.groups))
	case catalog.ReplicaID(to).Node() != i.node:
		return fmt.Errorf("addressed to node %d, but this is node %d", catalog.ReplicaID(to).Node(), i.node)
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
		return "", "", errors.New("raftnode: message has no recipient") // see learnCommit
	}
	address, err = r.resolve(catalog.ReplicaID(replica).Node())
	return address, address, err
}

func (r *registry) Add(uint64, uint64, string) {}
func (r *registry) Remove(uint64, uint64)      {}
func (r *registry) RemoveShard(uint64)         {}
func (r *registry) Close() error               { return nil }
