package gossip

import (
	"errors"
	"fmt"
	"slices"

	"github.com/fxamacker/cbor/v2"
	"github.com/google/uuid"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/admission"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

const maxMessageBytes = 2 * statemachine.MaxCatalogBytes

// message is a request or a response. It follows the rules of package wire, and unknown
// fields are ignored.
type message struct {
	Start   datadir.Start    `cbor:"1,keyasint,omitzero"`
	Report  catalog.Report   `cbor:"2,keyasint,omitzero"`
	Catalog *catalog.Catalog `cbor:"3,keyasint,omitzero"` // only if the receiver has reported another

	// A response sets these fields to reject the request.
	Code   netstream.Code `cbor:"4,keyasint,omitzero"`
	Reason string         `cbor:"5,keyasint,omitzero"`

	// Clock is the sender's wall clock. It is not part of the report, because each change of a
	// report causes an exchange.
	Clock clock.TokenReading `cbor:"6,keyasint,omitzero"`

	Earlier []uuid.UUID `cbor:"7,keyasint,omitzero"` // see datadir.Identity.Earlier
	// Peers holds the starts that the sender has on record. Only the first request and the first
	// response of a stream have it; see admission.Candidate.Records.
	Peers []admission.Record `cbor:"8,keyasint,omitzero"`
	// DialError is set in a response if Gate.dialBack has failed.
	DialError string `cbor:"9,keyasint,omitzero"`
}

// sender describes the process that has sent m.
func (g *Gate) sender(node catalog.NodeID, m message) admission.Candidate {
	in := admission.Introduction{Store: m.Report.Store, Incarnation: m.Start.Incarnation, BootID: m.Start.BootID, Earlier: m.Earlier}
	return admission.Candidate{Node: node, Introduction: in, Expected: g.isExpectedAt(node, m.Report.Address), Records: m.Peers}
}

// recordedStarts returns the value of message.Peers, which is not nil.
func (g *Gate) recordedStarts() []admission.Record {
	starts := []admission.Record{}
	for store, start := range g.cfg.Identity.State().Peers {
		starts = append(starts, admission.Record{Store: store, Start: start})
	}
	return starts
}

// send adds this node's report to m and writes it.
func (g *Gate) send(stream *netstream.Stream, m message) error {
	g.mu.RLock()
	m.Start = g.cfg.Identity.Start
	m.Earlier = g.cfg.Identity.Earlier
	m.Report = g.self
	g.mu.RUnlock()
	m.Report.Address = g.cfg.Address.String() // it may be newer than the report
	m.Clock = g.cfg.Clocks.Own()
	frame, _ := cbor.Marshal(m) // every field can be encoded
	return stream.Send(frame)
}

// receive reads a message.
func (g *Gate) receive(stream *netstream.Stream) (message, error) {
	frame, err := stream.Receive(maxMessageBytes, nil)
	if err != nil {
		return message{}, err
	}
	return decodeMessage(frame)
}

// decodeMessage parses and checks a frame.
func decodeMessage(frame []byte) (m message, err error) {
	if err := wire.DecodeUTF8(frame, &m); err != nil {
		return m, err
	}
	return m, m.check()
}

// check validates the fields that may end up in the catalog or the identity file.
func (m message) check() error {
	if _, err := seeds.ParsePeerAddress(m.Report.Address); err != nil {
		return fmt.Errorf("malformed report: address: %w", err)
	}
	if !datadir.ValidStoreID(m.Report.Store) || m.Start.Incarnation == 0 {
		return errors.New("malformed report: invalid store ID or incarnation")
	}
	if len(m.Earlier) > datadir.MaxEarlierStarts {
		return errors.New("malformed report: too many earlier starts")
	}
	if err := catalog.CheckZone(m.Report.Zone); err != nil {
		return fmt.Errorf("malformed report: zone %w", err)
	}
	if err := catalog.CheckName(m.Report.Name); err != nil {
		return fmt.Errorf("malformed report: name %w", err)
	}
	if m.Catalog != nil {
		return m.Catalog.Check()
	}
	return nil
}

// catalogFor returns this node's catalog unless the peer already has it.
func (g *Gate) catalogFor(theirs catalog.Report) *catalog.Catalog {
	c := g.cfg.Identity.State().Catalog
	if c == nil {
		return nil
	}
	// A peer that does not know of its admission may have a higher version from another history.
	unaware := !theirs.WasAdmitted && slices.ContainsFunc(c.Members, func(m catalog.Member) bool { return m.Store == theirs.Store })
	if c.ID != theirs.Cluster || c.Version > theirs.Version || unaware {
		return c
	}
	return nil
}
