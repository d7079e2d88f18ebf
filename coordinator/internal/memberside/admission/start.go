package admission

import (
	"fmt"
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
)

// This file decides whether a start that is not on record is a restart or a copy.

// An Introduction describes a process. It is the data of each side in the handshake of a Raft or
// snapshot stream. The keys are part of the wire format.
type Introduction struct {
	Store       catalog.StoreID `cbor:"1,keyasint,omitzero"`
	Incarnation uint64          `cbor:"2,keyasint,omitzero"`
	BootID      [16]byte        `cbor:"3,keyasint,omitzero"`
	Earlier     []uuid.UUID     `cbor:"4,keyasint,omitzero"` // see datadir.Identity.Earlier
	// Clock is also in each message, but a node can win an election before its first exchange.
	// It then knows the clocks of its voters only from here.
	Clock clock.TokenReading `cbor:"5,keyasint,omitzero"`
}

// Start returns the start of the process.
func (in Introduction) Start() datadir.Start {
	return datadir.Start{Incarnation: in.Incarnation, BootID: in.BootID}
}

// includes reports whether s is the start of the process, or one of the earlier starts that it
// lists.
func (in Introduction) includes(s datadir.Start) bool {
	if s.Incarnation >= in.Incarnation {
		return s == in.Start()
	}
	age := in.Incarnation - s.Incarnation
	return age <= uint64(len(in.Earlier)) && in.Earlier[age-1] == s.BootID
}

// follows reports whether the process can have everything that its store stored during s. It
// assumes so if s is too old to be listed, or is the zero value.
func (in Introduction) follows(s datadir.Start) bool {
	unlisted := s.Incarnation < in.Incarnation && in.Incarnation-s.Incarnation > uint64(len(in.Earlier))
	return s.Incarnation == 0 || unlisted || in.includes(s)
}

// A Record is an entry of datadir.State.Peers.
type Record struct {
	Store catalog.StoreID `cbor:"1,keyasint,omitzero"`
	Start datadir.Start   `cbor:"2,keyasint,omitzero"`
}

// A Candidate is a process that asks to be admitted.
type Candidate struct {
	Node catalog.NodeID
	Introduction
	// Expected is set if the seeds lead to the address that the process advertises, or the catalog
	// has it for Node.
	Expected bool
	// Records holds the starts that the process has on record. It is nil if they were not sent.
	Records []Record
}

// contradicts reports whether c has on record a start of in's store that in does not follow.
func (c Candidate) contradicts(in Introduction) bool {
	conflicts := func(r Record) bool { return r.Store == in.Store && !in.follows(r.Start) }
	return slices.ContainsFunc(c.Records, conflicts)
}

// A View is what a node knows when it decides.
type View struct {
	State datadir.State
	Self  Introduction
	// Reports holds the report of this node, and those of the peers that respond as nodes of its
	// cluster.
	Reports catalog.Reports
	Peers   map[catalog.NodeID]Peer
}

// A Peer is what the exchanges with another node have shown.
type Peer struct {
	// Address is where the peer last responded.
	Address string
	// Admitted is the last admitted process of the peer that has accepted a request of this node,
	// if any has.
	Admitted Introduction
	// Duplicate is a start that this node has refused, if the peer has responded to a request made
	// since.
	Duplicate datadir.Start
}

// A Decision is the result of [View.CheckStart].
type Decision struct {
	// Rejected is nil if the start is to be recorded.
	Rejected *netstream.RejectedError
	// Probe asks for an exchange with the recorded process. If that responds, the start becomes its
	// Peer.Duplicate.
	Probe bool
}

// IsNewStart reports whether c runs from an admitted store, and its start is not on record. Only
// such a start needs [View.CheckStart]. A store that the catalog does not admit may still exchange
// reports.
func IsNewStart(s datadir.State, c Candidate) bool {
	return s.Peers[c.Store] != c.Start() && s.Catalog.Admits(c.Node, c.Store)
}

// CheckStart decides whether the new start of c may replace the one that is on record for its
// store.
//
// A copy of a running member's store starts with the next incarnation, just as the member would
// after a restart. Suppose that this node recorded it. The member would then have an old start, and
// would give up its store. So c is rejected while this node has a stream to the recorded start.
//
// But a power loss leaves the stream open for some seconds, so c may be that restart. It is
// therefore told to try again, and this node starts an exchange. Only an answer to that proves that
// two processes run.
func (v View) CheckStart(c Candidate) Decision {
	recorded := v.State.Peers[c.Store]
	if recorded == (datadir.Start{}) {
		return Decision{}
	}
	p := v.Peers[c.Node]
	hasStreamToRecorded := v.Reports[c.Node].Store == c.Store && p.Admitted.Start() == recorded
	if !hasStreamToRecorded {
		return Decision{Rejected: v.checkHistory(c, recorded)}
	}
	if p.Duplicate != c.Start() {
		rejected := Reject(protocol.CodeUnconfirmed, "%s has started again, but the stream to its previous process is still open", v.label(c.Node))
		return Decision{Rejected: rejected, Probe: true}
	}
	return Decision{Rejected: RejectDuplicate(v.label(c.Node), p.Address)}
}

// checkHistory rejects c unless it descends from the recorded start, and has not run together with
// copies.
func (v View) checkHistory(c Candidate, recorded datadir.Start) *netstream.RejectedError {
	if !c.follows(recorded) {
		return Reject(protocol.CodeStaleDataDir, "%s runs from an old copy of its data directory: it has incarnation %d, and another process has run as incarnation %d",
			v.label(c.Node), c.Incarnation, recorded.Incarnation)
	}
	if c.Records == nil {
		return Reject(protocol.CodeUnconfirmed, "%s has restarted, and has not sent a report yet", v.label(c.Node))
	}
	// The rest concerns a store that has run together with copies of other stores:
	//
	//  1. Copies of the stores of A, B and C run in a test environment, and record each other's
	//     starts.
	//  2. An operator restores C from its copy there. To A and B, that looks like a restart.
	//  3. C has later starts of A and B on record, and so rejects both as old copies.
	//  4. If A and B had admitted C, they would believe it, and give up their stores.
	//
	// A process at an unexpected address is no restored member, and can wait until the records
	// agree.
	if !c.Expected {
		return v.checkRecords(c)
	}
	// One at the member's address will stay, so one side must give up its store. This node is sure
	// not to be the copy only if it has worked with that member before, and has a quorum without
	// it.
	if !v.prevailsOver(c.Node) {
		return nil
	}
	if c.contradicts(v.Self) {
		return Reject(protocol.CodeDiverged, "the data directory of %s has run together with a copy of %s", v.label(c.Node), v.label(v.State.Node))
	}
	return v.checkRecords(c)
}

// checkRecords rejects a process that has run together with copies of other members.
//
// Suppose that copies of several stores start where they cannot reach the originals. They admit
// each other, and commit entries and catalogs of their own. Later one of them reaches this node
// while its original restarts. Only its records tell it from that restart: they have a start that a
// running member has never made. A member that has really moved can have such a record too, of a
// restart that this node has yet to see, so the rejection is not permanent.
func (v View) checkRecords(c Candidate) *netstream.RejectedError {
	running := map[catalog.NodeID]Introduction{v.State.Node: v.Self}
	for node, p := range v.Peers {
		if report, responds := v.Reports[node]; responds && report.Store == p.Admitted.Store {
			running[node] = p.Admitted
		}
	}
	for _, node := range slices.Sorted(maps.Keys(running)) {
		if c.contradicts(running[node]) {
			return Reject(protocol.CodeUnconfirmed, "%s has run together with another process of %s", v.label(c.Node), v.label(node))
		}
	}
	return nil
}

func (v View) label(node catalog.NodeID) string { return v.State.Catalog.Label(node) }

// prevailsOver reports whether this node may disregard a claim of node that it runs from a copy. It
// may if an earlier process of node has accepted it, and it has a quorum that does not include
// node.
func (v View) prevailsOver(node catalog.NodeID) bool {
	others := maps.Clone(v.Reports)
	delete(others, node)
	hasAccepted := v.Peers[node].Admitted.Incarnation != 0
	return hasAccepted && v.State.Catalog.HasQuorum(others)
}

// Reject returns a rejection whose reason is formatted as by fmt.Errorf, which also makes its Err.
func Reject(code netstream.Code, format string, args ...any) *netstream.RejectedError {
	err := fmt.Errorf(format, args...)
	return &netstream.RejectedError{Code: code, Reason: err.Error(), Err: err}
}

// RejectDuplicate returns the rejection of a second process of the named member. The first runs at
// address.
func RejectDuplicate(name, address string) *netstream.RejectedError {
	return Reject(protocol.CodeDuplicateNode, "%s is already running at %s, with a copy of the same data directory", name, address)
}
