package raftnode

import (
	"context"
	"errors"
	"fmt"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Network carries the frames of Raft between admitted members. gossip.Gate implements it.
type Network interface {
	// DialRaft opens a stream to protocol.ServiceRaft or protocol.ServiceSnapshot of a member.
	DialRaft(ctx context.Context, address, service string) (*netstream.Stream, error)
	// HandleRaft sets the function that receives the frames of inbound streams, which may be nil.
	// It waits for the running calls of the previous one.
	HandleRaft(receive func(stream *netstream.Stream, service string, frame []byte) error)
}

// sendFrame sends a frame on a stream that DialRaft has opened to a service at address.
//
// A Node that has failed sends nothing. Its state machines no longer apply entries, so as a leader
// it would keep the others from electing one that does.
func (c Config) sendFrame(stream *netstream.Stream, address, service string, frame []byte) error {
	if err := c.failure.err(); err != nil {
		return err
	}
	if c.Intercept != nil {
		return c.Intercept(address, service, frame, stream.Send)
	}
	return stream.Send(frame)
}

// shouldPoll reports whether to poll the streams from peers; see netstream.Stream.PollWhile. A
// commit takes up to four messages, and each would otherwise wait for a whole scheduling delay.
// A limit of 2 ms did not shorten an acquire in applications that were 50% or 70% busy.
func (c Config) shouldPoll() bool { return c.Scheduling.Saturated() }

// raftTransport implements Dragonboat's transport on a Network. It is also its own
// factory, so that it exists before the NodeHost does.
type raftTransport struct {
	network   Network
	failure   *failure
	rules     *messageRules
	senders   *senders
	snapshots *snapshotSender
	catchUp   *catchUpSender
	inbound   *inbound // set by Create
}

func newRaftTransport(cfg Config, rules *messageRules) *raftTransport {
	onLoss := func(address string) {
		for member := range rules.groups.peers() {
			if current, err := cfg.Resolve(member); err == nil && current == address {
				rules.reportUnreachable(member)
			}
		}
	}
	t := &raftTransport{
		network:   cfg.Network,
		failure:   cfg.failure,
		rules:     rules,
		senders:   newSenders(cfg, onLoss),
		snapshots: newSnapshotSender(cfg, rules.groups),
		catchUp:   newCatchUpSender(cfg),
	}
	rules.startCatchUp = t.catchUp.start
	rules.pinger = newPinger(cfg, rules.groups, t.senders, rules.suspected)
	return t
}

var (
	_ config.TransportFactory = (*raftTransport)(nil)
	_ raftio.ITransport       = (*raftTransport)(nil)
)

// Create implements config.TransportFactory. Dragonboat calls it once, before Start.
func (t *raftTransport) Create(host config.NodeHostConfig, messages raftio.MessageHandler, chunks raftio.ChunkHandler) raftio.ITransport {
	*t.rules.local = localDelivery{deployment: host.GetDeploymentID(), handler: messages}
	t.inbound = &inbound{rules: t.rules, chunks: chunks, failure: t.failure, shouldPoll: t.senders.cfg.shouldPoll}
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

// Close waits until no more messages are being sent or received.
func (t *raftTransport) Close() error {
	t.rules.afterSync.close()
	t.senders.close()
	t.catchUp.close()
	t.network.HandleRaft(nil)
	return nil
}

// GetConnection implements raftio.ITransport. On shutdown Dragonboat cancels ctx and waits for
// sends in progress, so the senders stop with ctx.
func (t *raftTransport) GetConnection(ctx context.Context, target string) (raftio.IConnection, error) {
	stop := context.AfterFunc(ctx, t.senders.cancel)
	return &connection{transport: t, address: target, stop: stop}, nil
}

// connection is Dragonboat's handle on the sender for an address. It is not safe for concurrent
// use.
type connection struct {
	transport *raftTransport
	address   string
	stop      func() bool
	encoder   batchEncoder
}

// SendMessageBatch implements raftio.IConnection. It applies the rules for outgoing messages.
//
// It never returns an error. After one, Dragonboat would wait 0.25 to 1.5 s before it sent again.
// That can exceed the election timeout, so a restarted node would campaign before it received a
// heartbeat.
func (c *connection) SendMessageBatch(batch raftpb.MessageBatch) error {
	rules := c.transport.rules
	sender := c.transport.senders.get(c.address)
	batch.Requests = rules.outgoing(batch.Requests)
	c.encoder.encode(batch, func(frame []byte) {
		if !sender.send(frame) {
			rules.recordDialFailure(batch.Requests)
		}
	})
	return nil
}

// Close implements raftio.IConnection. Dragonboat calls it after a minute without traffic. The
// stream stays open, because it also carries pings.
func (c *connection) Close() { c.stop() }

// maxBuffer is the size of the largest buffer that is kept for reuse.
const maxBuffer = 1 << 20

// batchEncoder encodes Raft messages into frames. It is not safe for concurrent use.
type batchEncoder struct{ buffer []byte }

// encode passes the frames of a batch to send, in order. send must not retain them.
//
// A batch that exceeds one frame is split. Dragonboat has the same size limit, but does not count
// the envelope. A single message of that size is passed on, and breaks the stream.
func (e *batchEncoder) encode(batch raftpb.MessageBatch, send func(frame []byte)) {
	size := 1 + batch.Size()
	if requests := batch.Requests; size > netstream.MaxFrameBytes && len(requests) > 1 {
		half := len(requests) / 2
		batch.Requests = requests[:half]
		e.encode(batch, send)
		batch.Requests = requests[half:]
		e.encode(batch, send)
		return
	}
	if cap(e.buffer) < size {
		e.buffer = make([]byte, size)
	}
	frame := e.buffer[:size]
	frame[0] = byte(FrameRaft)
	written, _ := batch.MarshalTo(frame[1:]) // every field can be encoded
	send(frame[:1+written])
	if cap(e.buffer) > maxBuffer {
		e.buffer = nil
	}
}

// inbound decodes the frames from peers and passes them to the rules. An error closes the
// connection.
type inbound struct {
	rules      *messageRules
	chunks     raftio.ChunkHandler
	failure    *failure
	shouldPoll func() bool // see Config.shouldPoll
}

var errInvalidMessage = errors.New("raftnode: invalid message")

func (i *inbound) receive(stream *netstream.Stream, service string, frame []byte) error {
	if i.failure.err() != nil {
		return netstream.ErrClosed
	}
	if service == protocol.ServiceSnapshot {
		return i.receiveChunk(stream.Peer(), frame, stream.Send)
	}
	stream.PollWhile(i.shouldPoll)
	i.rules.pinger.recordFrame(stream)
	return i.receiveMessages(stream.Peer(), frame)
}

// receiveMessages handles a frame of protocol.ServiceRaft.
func (i *inbound) receiveMessages(from transport.Identity, frame []byte) error {
	if err := i.dispatch(from, frame); err != nil {
		return fmt.Errorf("%w: from %s: %w", errInvalidMessage, from, err)
	}
	return nil
}

func (i *inbound) dispatch(from transport.Identity, frame []byte) error {
	if len(frame) == 0 {
		return errors.New("empty frame")
	}
	mr := i.rules
	payload := frame[1:]
	switch FrameType(frame[0]) {
	case FrameRaft:
		var batch raftpb.MessageBatch
		if err := pebbleutil.CatchPanic(func() error { return batch.Unmarshal(payload) }); err != nil {
			return err
		}
		return mr.incoming(from, batch)
	case FramePing:
		return mr.incomingPings(from, payload)
	case FrameSuspicion:
		return incomingSide(mr, from, payload, mr.receiveSuspicion)
	case FrameCommit:
		return incomingSide(mr, from, payload, mr.learnCommit) // SAFETY
	case FrameHeartbeat:
		return incomingSide(mr, from, payload, mr.receiveExtraHeartbeat)
	}
	return fmt.Errorf("unknown frame type %d", frame[0])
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
