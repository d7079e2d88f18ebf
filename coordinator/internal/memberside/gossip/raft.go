package gossip

import (
	"context"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/admission"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

// introduction describes this process.
func (g *Gate) introduction() admission.Introduction {
	id := g.cfg.Identity
	return admission.Introduction{Store: id.State().Store, Incarnation: id.Incarnation, BootID: id.BootID, Earlier: id.Earlier}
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
func (g *Gate) admit(peer transport.Identity, data []byte) (admission.Introduction, *netstream.RejectedError) {
	var in admission.Introduction
	if err := wire.Decode(data, &in); err != nil || in.Incarnation == 0 || !datadir.ValidStoreID(in.Store) {
		return in, admission.Reject(netstream.CodeHandshake, "malformed introduction from %s", peer)
	}
	node := catalog.NodeID(peer.Node)
	if node == g.node || !g.cfg.Identity.State().Catalog.Admits(node, in.Store) {
		return in, admission.Reject(protocol.CodeDirectory, "data directory %s is not in the catalog", in.Store)
	}
	if rejected := g.checkStart(admission.Candidate{Node: node, Introduction: in}); rejected != nil {
		return in, rejected
	}
	g.cfg.Clocks.Observe(node, in.Clock)
	return in, nil
}

// DialRaft opens a stream to the Raft or snapshot service of a member. Each side admits the other
// before it returns. The stream closes when the Gate stops.
//
// address must be a result of Resolve. DialRaft fails if it reaches any member but the one that
// resolves to address, as it can after members have exchanged addresses.
func (g *Gate) DialRaft(ctx context.Context, address, service string) (_ *netstream.Stream, err error) {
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
		rejected = admission.Reject(protocol.CodeAddress, "address %s now leads to %s", address, g.Label(reached))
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
func (g *Gate) HandleRaft(receive func(stream *netstream.Stream, service string, frame []byte) error) {
	g.receiving.Lock()
	defer g.receiving.Unlock()
	g.raft = receive
}

// ServeRaft answers a request for the Raft or snapshot service, and delivers the stream's frames
// until it ends.
func (g *Gate) ServeRaft(request *netstream.Request) {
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
		frame, err := stream.Receive(netstream.MaxFrameBytes, nil)
		if err != nil {
			return
		}
		if err := g.deliver(from, stream, request.Service, frame); err != nil {
			if !errors.Is(err, netstream.ErrClosed) && g.logLimit.Allow() {
				g.cfg.Logger.Warn("closed a peer's stream", "peer", g.Label(catalog.NodeID(request.Peer.Node)), "service", request.Service, "err", err)
			}
			return
		}
	}
}

// These errors are routine. They wrap ErrClosed, so ServeRaft does not log them.
var (
	errStopped    = fmt.Errorf("%w: node stopped", netstream.ErrClosed)
	errNotStarted = fmt.Errorf("%w: Raft is not running", netstream.ErrClosed)
	errOldStart   = fmt.Errorf("%w: peer has restarted or was removed", netstream.ErrClosed)
)

// deliver passes a frame to Raft, unless the sender or this node may no longer take part.
func (g *Gate) deliver(from admission.Introduction, stream *netstream.Stream, service string, frame []byte) error {
	g.receiving.RLock()
	defer g.receiving.RUnlock()
	s := g.cfg.Identity.State()
	switch {
	case g.ctx.Err() != nil:
		return errStopped
	case s.Peers[from.Store] != from.Start():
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
