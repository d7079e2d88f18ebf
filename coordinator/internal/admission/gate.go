package admission

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/identity"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Handshake rejection codes, in addition to those of package transport. They are
// part of the wire format and must not be renumbered.
const (
	// CodeDirectory means that the node previously used a different data directory.
	CodeDirectory transport.Code = 257
	// CodeStaleDataDir means that the node runs from an outdated copy of its data
	// directory.
	CodeStaleDataDir transport.Code = 258
	// CodeDuplicateNode means that another process runs from a copy of the data
	// directory.
	CodeDuplicateNode transport.Code = 259
	// CodeAddress means that a member's address leads to a different node.
	CodeAddress transport.Code = 260
	// CodeUnknownPeer means that the node is not a member.
	CodeUnknownPeer transport.Code = 261
	// CodeStorage means that the rejecting node could not persist its peer record.
	CodeStorage transport.Code = 262
	// CodeFailed means that the rejecting node has stopped or is closing.
	CodeFailed transport.Code = 263
)

// isPermanent reports whether a rejection with this code stops the rejected node.
func isPermanent(code transport.Code) bool {
	return code == CodeDirectory || code == CodeStaleDataDir || code == CodeDuplicateNode
}

// Config configures a Gate. All fields are required.
type Config struct {
	// Self identifies this node in handshakes.
	Self transport.Hello
	// Addresses holds the distinct addresses of all members, including this node.
	Addresses map[statemachine.NodeID]string
	// Peers persists the peer records.
	Peers *identity.Peers
	// RetryInterval is the delay after a failed probe, and ProbeInterval the delay
	// after a successful one.
	RetryInterval, ProbeInterval time.Duration
	// Explain converts a rejection into an error for the log.
	Explain func(*transport.RejectedError) error
	// Logger receives changes in peer connectivity. It must not block.
	Logger *slog.Logger
	// Fail is called at most once, when a peer rejects this node permanently.
	Fail func(*transport.RejectedError)
}

// Gate enforces admission for one node. It is safe for concurrent use.
type Gate struct {
	cfg    Config
	nodeAt map[string]statemachine.NodeID // by address

	admitted chan struct{} // closed once every peer has accepted this node
	stopped  chan struct{} // closed by Stop
	stop     sync.Once

	mu    sync.Mutex
	peers map[statemachine.NodeID]*peer // all but this node
}

// peer is the connectivity state of another member.
type peer struct {
	accepted   bool      // the last dial succeeded
	err        error     // error of the last dial
	since      time.Time // when dials began to fail, or zero
	logged     bool      // the failure has been logged
	advertised string    // address that the peer last advertised
	address    string    // configured address
}

// annotate adds the peer's advertised address to a dial error if it differs from
// the configured one. The caller holds Gate.mu.
func (p *peer) annotate(err error) error {
	if err == nil || p.advertised == "" || p.advertised == p.address {
		return err
	}
	return fmt.Errorf("%w (peer advertises address %s)", err, p.advertised)
}

// New returns a Gate. It allows Raft traffic immediately if the data directory
// was admitted in an earlier run.
func New(cfg Config) *Gate {
	g := &Gate{
		cfg: cfg, nodeAt: map[string]statemachine.NodeID{}, admitted: make(chan struct{}), stopped: make(chan struct{}),
		peers: map[statemachine.NodeID]*peer{},
	}
	for node, address := range cfg.Addresses {
		g.nodeAt[address] = node
		if uint64(node) != cfg.Self.Node {
			g.peers[node] = &peer{address: address}
		}
	}
	if cfg.Peers.Admitted() {
		close(g.admitted)
	}
	return g
}

// Endpoint returns this node's transport endpoint, which checks peers during the
// handshake.
func (g *Gate) Endpoint() transport.Endpoint {
	return transport.Endpoint{Self: g.cfg.Self, Admit: g.admit}
}

// Admitted reports whether every peer has accepted this node's directory.
func (g *Gate) Admitted() bool { return isClosed(g.admitted) }

// isStopped reports whether Stop has been called.
func (g *Gate) isStopped() bool { return isClosed(g.stopped) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// admit checks a peer whose certificate and cluster ID the transport has
// verified. It persists the peer's record before accepting it.
func (g *Gate) admit(p transport.Peer) error {
	node := statemachine.NodeID(p.Node)
	if expected, known := g.nodeAt[p.Address]; !p.Accepted && known && expected != node {
		return reject(CodeAddress, "address %s of node %d leads to node %d", p.Address, expected, node)
	}
	if g.peers[node] == nil {
		if p.Node == g.cfg.Self.Node {
			return g.rejectOwnID(p)
		}
		return reject(CodeUnknownPeer, "node %d is not a member", node)
	}
	if g.isStopped() {
		return reject(CodeFailed, "node %d has stopped permanently", g.cfg.Self.Node)
	}
	if p.Accepted {
		g.mu.Lock()
		g.peers[node].advertised = p.Address
		g.mu.Unlock()
	}
	record := peerRecord(p)
	err := g.cfg.Peers.Record(node, record, func(before identity.PeerRecord, known bool) error {
		if !known {
			return nil
		}
		return checkRecord(node, before, record)
	})
	var rejected *transport.RejectedError
	switch {
	case errors.Is(err, identity.ErrClosed):
		return reject(CodeFailed, "node %d is closing", g.cfg.Self.Node)
	case err != nil && !errors.As(err, &rejected):
		g.cfg.Logger.Error("cannot persist peer record", "peer", node, "err", err)
		return reject(CodeStorage, "cannot persist peer record: %w", err)
	}
	return err
}

// rejectOwnID rejects a peer that has this node's ID. It may be this process,
// reached through a peer's address.
func (g *Gate) rejectOwnID(p transport.Peer) error {
	self := g.cfg.Self
	switch {
	case p.BootID == self.BootID:
		return reject(CodeAddress, "node %d connected to itself", self.Node)
	case p.Directory != self.Directory:
		return reject(CodeAddress, "node %d is already running here with a different data directory", self.Node)
	}
	return reject(CodeDuplicateNode, "node %d is already running here from a copy of the same data directory", self.Node)
}

// checkRecord verifies that a peer's current identity is consistent with its
// stored record.
func checkRecord(node statemachine.NodeID, before, now identity.PeerRecord) error {
	switch {
	case now.Directory != before.Directory:
		return reject(CodeDirectory, "node %d changed its data directory from %s to %s", node, before.Directory, now.Directory)
	case now.Incarnation < before.Incarnation:
		return reject(CodeStaleDataDir, "node %d runs from an old copy of its data directory: incarnation %d is older than %d",
			node, now.Incarnation, before.Incarnation)
	case now.Incarnation == before.Incarnation && now.BootID != before.BootID:
		return reject(CodeDuplicateNode, "incarnation %d of node %d was used by another process with a copy of the same data directory",
			before.Incarnation, node)
	}
	return nil
}

func reject(code transport.Code, format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	return &transport.RejectedError{Code: code, Reason: err.Error(), Err: err}
}

// checkCurrent returns an error unless from is the peer's latest incarnation.
func (g *Gate) checkCurrent(from transport.Peer) error {
	record, known := g.cfg.Peers.Lookup(statemachine.NodeID(from.Node))
	if !known || record.BootID != from.BootID || record.Directory != from.Directory {
		return fmt.Errorf("admission: %s superseded by a newer incarnation", from)
	}
	return nil
}

// recordDial records the result of a dial and logs changes. It ignores a canceled
// dial, which says nothing about the peer.
func (g *Gate) recordDial(address string, err error) {
	if errors.Is(err, context.Canceled) {
		return
	}
	g.mu.Lock()
	p := g.peers[g.nodeAt[address]]
	if p == nil {
		g.mu.Unlock()
		return
	}
	before := *p
	p.accepted, p.err = err == nil, err
	switch {
	case err == nil:
		p.since, p.logged = time.Time{}, false
	case before.err == nil:
		p.since = time.Now()
	}
	var was, rejected *transport.RejectedError
	wasRejected, isRejected := errors.As(before.err, &was), errors.As(err, &rejected)
	unreachable := err != nil && !isRejected && !p.logged && time.Since(p.since) >= unreachableLogDelay
	p.logged = p.logged || unreachable || isRejected
	reason := p.annotate(err)
	g.mu.Unlock()

	log := g.cfg.Logger.With("peer", g.nodeAt[address], "address", address)
	switch {
	case isRejected && (!wasRejected || was.Code != rejected.Code || was.ByPeer != rejected.ByPeer):
		log.Warn("peer handshake rejected", "err", g.cfg.Explain(rejected))
	case unreachable:
		if !g.cfg.Peers.Admitted() {
			reason = fmt.Errorf("%w; a new node must reach all peers before it can start", reason)
		}
		log.Warn("peer unreachable", "err", reason)
	case err == nil && before.logged:
		log.Info("peer connection restored")
	}
	if isRejected && rejected.ByPeer && isPermanent(rejected.Code) && g.trusts(rejected.Peer) && g.Stop() {
		g.cfg.Fail(rejected)
	}
}

// Stop permanently blocks all Raft traffic to and from this node. Open
// connections fail on their next frame. Stop reports whether this was the first
// call.
func (g *Gate) Stop() (first bool) {
	g.stop.Do(func() {
		close(g.stopped)
		first = true
	})
	return first
}

// unreachableLogDelay keeps a normal restart of a peer from being logged.
const unreachableLogDelay = 10 * time.Second

// trusts reports whether a permanent rejection by p should stop this node. A peer
// at the wrong address, or with a lost or outdated directory, has unreliable
// records and must not stop a healthy node.
func (g *Gate) trusts(p transport.Peer) bool {
	node := statemachine.NodeID(p.Node)
	if node != g.nodeAt[p.Address] {
		return false
	}
	before, known := g.cfg.Peers.Lookup(node)
	return !known || checkRecord(node, before, peerRecord(p)) == nil
}

func peerRecord(p transport.Peer) identity.PeerRecord {
	return identity.PeerRecord{Directory: p.Directory, Incarnation: statemachine.Incarnation(p.Incarnation), BootID: p.BootID}
}

// Unreachable reports whether the last dial to a peer failed.
func (g *Gate) Unreachable(node statemachine.NodeID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.peers[node]
	return p != nil && p.err != nil
}

// PeerState is the result of the last dial to a peer.
type PeerState struct {
	Node statemachine.NodeID
	// Accepted is true if the last dial succeeded.
	Accepted bool
	// Err is the error of the last dial. It is nil before the first dial.
	Err error
}

// PeerStates returns the state of every peer, ordered by node ID.
func (g *Gate) PeerStates() []PeerState {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := make([]PeerState, 0, len(g.peers))
	for _, node := range slices.Sorted(maps.Keys(g.peers)) {
		p := g.peers[node]
		all = append(all, PeerState{node, p.accepted, p.annotate(p.err)})
	}
	return all
}
