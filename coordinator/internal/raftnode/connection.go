package raftnode

import (
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/statemachine"
)

// connection is what the engine gets of a stream, which outlives it: see keptStreams.
type connection struct {
	*stream
	target string
	links  *links
}

// SendMessageBatch implements raftio.IConnection.
func (c *connection) SendMessageBatch(batch raftpb.MessageBatch) error {
	c.links.inbound.crossings.sending(batch)
	replicas := c.links.inbound.replicas
	for i := range batch.Requests {
		m := &batch.Requests[i]
		if t := transferFor(replicas, m); t != nil && t.observeSend(m) {
			batch.Requests = append(batch.Requests, raftpb.Message{
				Type: raftpb.TimeoutNow, ShardID: m.ShardID, From: m.From, To: m.To, Term: m.Term,
			})
		}
	}
	err := c.stream.SendMessageBatch(batch)
	if c.out.link == nil && c.dialling == nil { // the last dial failed
		for i := range batch.Requests {
			m := &batch.Requests[i]
			if t := transferFor(replicas, m); t != nil {
				t.setReachable(statemachine.NodeID(m.To), false)
			}
		}
	}
	return err
}

// Close implements raftio.IConnection. A stream without a link is not kept: it would
// count the failures of long ago.
func (c *connection) Close() {
	if c.stream.out.link == nil {
		c.stream.Close()
		return
	}
	c.links.kept.put(c.target, c.stream)
}
