package admission

import (
	"fmt"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/budget"
	"github.com/palisade-go/palisade/transport"
)

// A node must be able to exchange reports before it is a member. A removed node can thus open
// streams too, and so can the holder of a member certificate under any number of node IDs.
const (
	// maxInboundBytes limits the memory for all inbound streams of the reports service.
	maxInboundBytes = 32 << 20
	// streamBytes is charged for each stream, which limits their number to 256.
	streamBytes = 128 << 10
	// smallBytes is the size of the largest request that does not wait for others to be decoded.
	smallBytes = 4 << 10
)

// inbound is the state that the inbound streams of the reports service share.
type inbound struct {
	budget   *budget.Budget
	decoding sync.Mutex // see decode
}

// decode decodes a request. That can take many times its size, so large ones take turns.
func (in *inbound) decode(frame []byte) (message, error) {
	if len(frame) > smallBytes {
		in.decoding.Lock()
		defer in.decoding.Unlock()
	}
	return decodeMessage(frame)
}

// inboundStream is a stream of the reports service whose frames count against the budget.
type inboundStream struct {
	gate   *Gate
	stream *transport.Stream
	buffer *budget.Buffer
}

// newInboundStream opens a buffer for stream. The caller must close the buffer.
func (g *Gate) newInboundStream(stream *transport.Stream) inboundStream {
	node := catalog.NodeID(stream.Peer().Node)
	// All unknown nodes count as one tenant, so that together they cannot displace a peer.
	tenant := "unknown"
	if _, member := g.cfg.Identity.State().Catalog.Member(node); member {
		tenant = fmt.Sprint(node)
	}
	s := inboundStream{gate: g, stream: stream}
	s.buffer = g.inbound.budget.Open(tenant, func() {
		stream.Close()
		if g.logLimit.Allow() {
			g.cfg.Logger.Warn("closed a node's stream: the buffers for reports are full", "peer", node)
		}
	})
	return s
}

// hold records that the stream holds a frame of the given size.
func (s inboundStream) hold(frameBytes int) { s.buffer.Set(streamBytes + frameBytes) }

// receive reads a request.
func (s inboundStream) receive() (message, error) {
	s.hold(0)
	frame, err := s.stream.Receive(maxMessageBytes, s.hold)
	if err != nil {
		return message{}, err
	}
	return s.gate.inbound.decode(frame)
}

// send adds this node's report to a response and writes it.
func (s inboundStream) send(response message) error {
	frame := s.gate.encode(response)
	s.hold(len(frame))
	return s.stream.Send(frame)
}
