package raftnode

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Network carries the frames of Raft between admitted members. admission.Gate implements it.
type Network interface {
	// DialRaft opens a stream to protocol.ServiceRaft or protocol.ServiceSnapshot of a member.
	DialRaft(ctx context.Context, address, service string) (*transport.Stream, error)
	// HandleRaft sets the function that receives the frames of inbound streams, which may be nil.
	// It waits for the running calls of the previous one.
	HandleRaft(receive func(stream *transport.Stream, service string, frame []byte) error)
}

// raftTransport implements Dragonboat's transport on a Network. It is also its own
// factory, so that it exists before the NodeHost does.
type raftTransport struct {
	network   Network
	intercept func(address, service string, frame []byte, send func([]byte) error) error
	election  time.Duration
	rules     *messageRules
	pool      *linkPool
	snapshots *snapshotSender
	catchUp   *catchUpSender
	inbound   *inbound // set by Create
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
	t := &raftTransport{
		network:   cfg.Network,
		intercept: cfg.Intercept,
		election:  cfg.ElectionTimeout,
		rules:     rules,
		pool:      newLinkPool(isMemberAddress),
		snapshots: newSnapshotSender(cfg, groups),
	}
	t.catchUp = &catchUpSender{transport: t, resolve: cfg.Resolve, timing: cfg.timing(), log: cfg.Logger}
	rules.startCatchUp = t.catchUp.start
	return t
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

// Start begins to receive messages.
func (t *raftTransport) Start() error {
	t.network.HandleRaft(t.inbound.receive)
	return nil
}

// Close waits until no more messages are being received. Dragonboat has already
// closed all connections.
func (t *raftTransport) Close() error {
	t.catchUp.running.Wait()
	t.pool.close()
	t.network.HandleRaft(nil)
	t.rules.tieBreaker.close()
	return nil
}

// dial opens a stream to a service of the member at address. On shutdown Dragonboat
// cancels ctx and waits for sends in progress. The stream closes with ctx, so
// that a slow peer cannot block the shutdown.
func (t *raftTransport) dial(ctx context.Context, address, service string) (*outbound, error) {
	stream, err := t.network.DialRaft(ctx, address, service)
	if err != nil {
		return nil, fmt.Errorf("raftnode: dial %s: %w", address, err)
	}
	stream.CloseOnDone(ctx)
	out := &outbound{stream: stream, sendFrame: stream.Send}
	if t.intercept != nil {
		out.sendFrame = func(frame []byte) error { return t.intercept(address, service, frame, stream.Send) }
	}
	// The peer sends only heartbeats. Receive closes the stream when they stop.
	go func() { _, _ = stream.Receive(0) }()
	return out, nil
}

// GetConnection implements raftio.ITransport. The connection dials lazily.
// Connections to one target share a link, so ctx must last until shutdown.
func (t *raftTransport) GetConnection(ctx context.Context, target string) (raftio.IConnection, error) {
	s := t.pool.acquire(target, func() *link {
		return newLink(ctx, t.election, func(ctx context.Context) (*outbound, error) {
			return t.dial(ctx, target, protocol.ServiceRaft)
		}, t.rules.reportUnreachable)
	})
	return &connection{sharedLink: s, pool: t.pool, rules: t.rules}, nil
}

// inbound decodes the frames from peers and passes them to the rules. An error closes the
// connection.
type inbound struct {
	rules  *messageRules
	chunks raftio.ChunkHandler
}

var errInvalidMessage = errors.New("raftnode: invalid message")

func (i *inbound) receive(stream *transport.Stream, service string, frame []byte) error {
	if service == protocol.ServiceSnapshot {
		return i.receiveChunk(stream.Peer(), frame, stream.Send)
	}
	return i.receiveMessages(stream.Peer(), frame)
}

func (i *inbound) receiveMessages(from transport.Identity, frame []byte) error {
	var batch raftpb.MessageBatch
	if err := catchPanic(func() error { return batch.Unmarshal(frame) }); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	if err := i.rules.incoming(from, batch); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	return nil
}

// outbound encodes messages into the frames of one connection. It is not safe for
// concurrent use.
type outbound struct {
	stream    *transport.Stream
	sendFrame func([]byte) error // stream.Send, unless a test intercepts it
	buffer    []byte
}

// Close closes the stream.
func (o *outbound) Close() { o.stream.Close() }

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
	err = o.sendFrame(o.buffer[:written])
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
