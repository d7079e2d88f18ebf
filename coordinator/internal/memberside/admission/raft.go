package admission

import (
	"context"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"
	"github.com/google/uuid"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/transport"
)

// introduction is the data of each side in the handshake of a Raft or snapshot stream.
// It describes a process. The keys are part of the wire format.
type introduction struct {
	Store       catalog.StoreID `cbor:"1,keyasint,omitzero"`
	Incarnation uint64          `cbor:"2,keyasint,omitzero"`
	BootID      [16]byte        `cbor:"3,keyasint,omitzero"`
	Earlier     []uuid.UUID     `cbor:"4,keyasint,omitzero"` // see datadir.Identity.Earlier
	// Clock is also in each message, but a node can win an election before its first exchange.
	// It then knows the clocks of its voters only from here.
	Clock clock.TokenReading `cbor:"5,keyasint,omitzero"`
}

func (in introduction) start() datadir.Start {
	return datadir.Start{Incarnation: in.Incarnation, BootID: in.BootID}
}

// includes reports whether s is the start of the process, or one of the earlier starts that it lists.
func (in introduction) includes(s datadir.Start) bool {
	if s.Incarnation >= in.Incarnation {
		return s == in.start()
	}
	age := in.Incarnation - s.Incarnation
	return age <= uint64(len(in.Earlier)) && in.Earlier[age-1] == s.BootID
}

// follows reports whether the process can have everything that its store stored during s. It
// assumes so if s is too old to be listed, or is the zero value.
func (in introduction) follows(s datadir.Start) bool {
	unlisted := s.Incarnation < in.Incarnation && in.Incarnation-s.Incarnation > uint64(len(in.Earlier))
	return s.Incarnation == 0 || unlisted || in.includes(s)
}

// introduction describes this process.
func (g *Gate) introduction() introduction {
	id := g.cfg.Identity
	return introduction{Store: id.State().Store, Incarnation: id.Incarnation, BootID: id.BootID, Earlier: id.Earlier}
}

func (g *Gate) introduce() []byte {
	in := g.introduction()
	in.Clock = g.cfg.Clocks.Own()
	data, _ := cbor.Marshal(in) // every field can be encoded
	return data
}

// admit decides whether to exchange Raft frames with a peer that has sent data in its handshake. If
// so, the peer's start is durably recorded. Store IDs are random, so admit also rejects the
// members of other clusters.
func (g *Gate) admit(peer transport.Identity, data []byte) (introduction, *transport.RejectedError) {
	var in introduction
	if err := wire.Decode(data, &in); err != nil || in.Incarnation == 0 || !datadir.ValidStoreID(in.Store) {
		return in, reject(transport.CodeHandshake, "malformed introduction from %s", peer)
	}
	node := catalog.NodeID(peer.Node)
	if node == g.node || !g.cfg.Identity.State().Catalog.Admits(node, in.Store) {
		return in, reject(protocol.CodeDirectory, "data directory %s of node %d is not in the catalog", in.Store, node)
	}
	if rejected := g.checkStart(candidate{node: node, introduction: in}); rejected != nil {
		return in, rejected
	}
	g.cfg.Clocks.Observe(node, in.BootID, in.Clock)
	return in, nil
}

// DialRaft opens a stream to the Raft or snapshot service of a member. Each side admits the other
// before it returns. The stream closes when the Gate stops.
//
// address must be a result of Resolve. DialRaft fails if it reaches any member but the one that
// resolves to address, as it can after members have exchanged addresses.
func (g *Gate) DialRaft(ctx context.Context, address, service string) (_ *transport.Stream, err error) {
	if g.ctx.Err() != nil {
		return nil, errStopped
	}
	defer func() { g.observeDial(address, err) }()
	stream, reply, err := g.cfg.Endpoint.Dial(ctx, address, service, g.introduce())
	if err != nil {
		return nil, err
	}
	reached := catalog.NodeID(stream.Peer().Node)
	_, rejected := g.admit(stream.Peer(), reply)
	if expected, _ := g.Resolve(reached); rejected == nil && expected != address {
		rejected = reject(protocol.CodeAddress, "address %s now leads to node %d", address, reached)
	}
	if rejected != nil {
		stream.Close()
		return nil, about(uint64(reached), address, rejected)
	}
	stream.CloseOnDone(g.ctx)
	return stream, nil
}

// HandleRaft sets the function that receives the frames of inbound Raft and snapshot streams. An
// error from it closes the stream. While it is nil, frames are dropped. HandleRaft waits for the
// running calls of the previous function.
func (g *Gate) HandleRaft(receive func(stream *transport.Stream, service string, frame []byte) error) {
	g.receiving.Lock()
	defer g.receiving.Unlock()
	g.raft = receive
}

// ServeRaft answers a request for the Raft or snapshot service, and delivers the stream's frames
// until it ends.
func (g *Gate) ServeRaft(request *transport.Request) {
	from, rejected := g.admit(request.Peer, request.Data)
	if rejected != nil {
		request.Reject(rejected.Code, rejected.Reason)
		return
	}
	stream, err := request.Accept(g.introduce())
	if err != nil {
		return
	}
	for {
		frame, err := stream.Receive(transport.MaxFrameBytes, nil)
		if err != nil {
			return
		}
		if err := g.deliver(from, stream, request.Service, frame); err != nil {
			if !errors.Is(err, transport.ErrClosed) && g.logLimit.Allow() {
				g.cfg.Logger.Warn("closed a peer's stream", "peer", request.Peer.Node, "service", request.Service, "err", err)
			}
			return
		}
	}
}

// These errors are routine. They wrap ErrClosed, so ServeRaft does not log them.
var (
	errStopped    = fmt.Errorf("%w: node stopped", transport.ErrClosed)
	errNotStarted = fmt.Errorf("%w: Raft is not running", transport.ErrClosed)
	errOldStart   = fmt.Errorf("%w: peer has restarted or was removed", transport.ErrClosed)
)

// deliver passes a frame to Raft, unless the sender or this node may no longer take part.
func (g *Gate) deliver(from introduction, stream *transport.Stream, service string, frame []byte) error {
	g.receiving.RLock()
	defer g.receiving.RUnlock()
	s := g.cfg.Identity.State()
	switch {
	case g.ctx.Err() != nil:
		return errStopped
	case s.Peers[from.Store] != from.start():
		return errOldStart
	case g.raft == nil || s.Started == 0:
		// Started is 0 until package host has recorded that the replicas have a log. Suppose that
		// a replica voted before that, and the node then crashed and lost the log. The next start
		// would take the replica for a new one, which could vote a second time in the same term.
		if service == protocol.ServiceRaft {
			// Drop the frame but keep the stream. After an error the sender would wait before
			// it dials again, which takes longer than Raft needs to repeat a lost message.
			return nil
		}
		return errNotStarted
	}
	return g.raft(stream, service, frame)
}
