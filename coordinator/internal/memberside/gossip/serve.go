package gossip

import (
	"errors"
	"net"
	"reflect"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
)

// This file answers the requests of other nodes.

// ServeReports responds to a node's requests until the stream fails. It holds one message at a
// time.
func (g *Gate) ServeReports(request *netstream.Request) {
	stream, err := request.Accept(nil)
	if err != nil {
		return
	}
	node := catalog.NodeID(stream.Peer().Node)
	// When a member stores a catalog that removes this node, it stops treating the node as a peer
	// and closes this stream without sending that catalog. The node would learn of its removal
	// only at its next exchange. So it asks the member whenever the stream ends.
	defer g.wake(node)
	defer g.forgetApplicant(node, stream)
	g.observeStream(stream)
	// When this node stops, closing the stream tells the peer at once. If it has already stopped,
	// the stream stays open, so that checkStart answers with CodeFailed; see failedState.
	if g.ctx.Err() == nil {
		stream.CloseOnDone(g.ctx)
	}
	var reached string
	for first := true; ; first = false {
		frame, err := stream.Receive(maxMessageBytes, nil)
		if err != nil {
			return
		}
		// Responding needs a large stack, which this goroutine would keep while it waits. Each
		// spare has one.
		done := make(chan error)
		go func() { done <- g.respond(node, stream, frame, first, &reached) }()
		if <-done != nil {
			return
		}
	}
}

// respond answers the request in frame. first reports whether it is the first on the stream.
// reached is the address at which dialBack has last succeeded for the stream.
func (g *Gate) respond(node catalog.NodeID, stream *netstream.Stream, frame []byte, first bool, reached *string) error {
	request, err := decodeMessage(frame)
	if err != nil {
		return err
	}
	response := message{Catalog: g.catalogFor(request.Report)}
	if first {
		response.Peers = g.recordedStarts()
	}
	// A removed node gets the catalog, which tells it of its removal.
	if r := g.checkStart(g.sender(node, request)); r != nil {
		response.Code = r.Code
		response.Reason = r.Reason
	} else {
		g.offerCatalog(node, request)
		host, _, _ := net.SplitHostPort(request.Report.Address) // checked by receive
		stream.SetPeerHost(host)
		if r := &request.Report; !r.WasAdmitted && r.Address != *reached {
			if err := g.dialBack(node, r.Address); err != nil {
				r.Undialable = true
				response.DialError = strings.ToValidUTF8(err.Error(), "?")
			} else {
				*reached = r.Address
			}
		}
		g.observeRequest(node, stream, g.trustedReport(node, request))
	}
	return g.send(stream, response)
}

// dialBack checks that a spare can be reached at the address that it advertises. Otherwise:
//
//  1. A firewall or a wrong Advertise keeps the members from dialing the processes of a new
//     release.
//  2. Those dial the members, take locks, and count as ready.
//  3. The rollout stops the members, which cannot send their data to any successor.
func (g *Gate) dialBack(node catalog.NodeID, address string) error {
	stream, _, err := g.cfg.Endpoint.Dial(g.ctx, address, protocol.ServiceReports, nil)
	if err != nil {
		return err
	}
	defer stream.Close()
	if stream.Peer().Node != uint64(node) {
		return errors.New("another process answers there")
	}
	return nil
}

// observeRequest schedules an exchange if the report in a node's request differs from its last
// response.
//
// The request may come from another process than the one that this node dials. Suppose that a
// process was started from a copy of a member's store, and has continued with an empty store. Both
// have the same node ID, but this node keeps one stream per ID. It prefers the store that the
// catalog lists.
func (g *Gate) observeRequest(node catalog.NodeID, stream *netstream.Stream, theirs catalog.Report) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.peers[node]
	previous := g.applicants[node]
	g.applicants[node] = applicant{report: theirs, stream: stream}
	if p == nil {
		if !reflect.DeepEqual(previous.report, theirs) {
			g.cfg.OnChange()
		}
		return
	}
	if reflect.DeepEqual(p.report, theirs) {
		return
	}
	m, _ := g.cfg.Identity.State().Catalog.Member(node)
	listed := theirs.Store == m.Store
	if listed && theirs.Address != m.Address {
		p.moveTo(theirs.Address)
	}
	if !p.responds() || listed && p.report.Store != m.Store {
		p.advertised = theirs.Address
		p.redial = p.responds()
	}
	wait.Notify(p.wakeup)
}

// forgetApplicant is called when a stream from node ends. Its replacement may already be in use.
func (g *Gate) forgetApplicant(node catalog.NodeID, stream *netstream.Stream) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.applicants[node].stream == stream {
		delete(g.applicants, node)
		g.cfg.OnChange()
	}
}
