package admission

import (
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/transport"
)

// This file decides whether a start that is not on record is a restart or a copy.

// candidate is a process that asks to be admitted.
type candidate struct {
	node catalog.NodeID
	introduction
	// advertised is the address in the process's report. It is empty in the handshake of a Raft stream.
	advertised string
	// peers holds the starts that the process has on record. It is nil if they were not sent.
	peers []recordedStart
}

// checkStart durably records a start of an admitted store, or rejects it. It ignores a
// store that the catalog does not admit, because such a node may still exchange reports.
//
// The record must be durable before the peer is accepted. Suppose that this node accepts start 8
// of a peer, counts its acknowledgments, and crashes without the record. The peer is then
// restored from a copy that was made before start 8. This node would accept it, although it has
// forgotten those acknowledgments.
func (g *Gate) checkStart(c candidate) *transport.RejectedError {
	for g.ctx.Err() == nil {
		s := g.cfg.Identity.State()
		recorded := s.Peers[c.Store]
		if recorded == c.start() || !s.Catalog.Admits(c.node, c.Store) {
			return nil
		}
		rejected := g.checkNewStart(c, recorded)
		if rejected != nil && g.cfg.Identity.State().Peers[c.Store] == recorded {
			return rejected
		}
		// If another stream has changed the record meanwhile, the next iteration decides again.
		err := g.cfg.Identity.Update(func(s *datadir.State) bool {
			if rejected != nil || s.Peers[c.Store] != recorded {
				return false
			}
			s.SetPeer(c.Store, c.start())
			return true
		})
		if err != nil {
			g.cfg.Logger.Error("cannot persist peer record", "peer", c.node, "err", err)
			return reject(protocol.CodeStorage, "cannot persist peer record: %w", err)
		}
	}
	if failure := g.failure.Load(); failure != nil {
		rejected := *failure // the caller may modify it
		return &rejected
	}
	return reject(protocol.CodeFailed, "node %d has stopped", g.node)
}

// checkNewStart decides whether c may replace the start that is on record for its store.
func (g *Gate) checkNewStart(c candidate, recorded datadir.Start) *transport.RejectedError {
	if recorded == (datadir.Start{}) {
		return nil
	}
	if rejected := g.checkSecondStart(c, recorded); rejected != nil {
		return rejected
	}
	if !c.follows(recorded) {
		return reject(protocol.CodeStaleDataDir, "node %d runs from an old copy of its data directory: it has incarnation %d, and another process has run as incarnation %d",
			c.node, c.Incarnation, recorded.Incarnation)
	}
	if c.peers == nil {
		return reject(protocol.CodeUnconfirmed, "node %d has restarted, and has not sent a report yet", c.node)
	}
	if !g.isExpectedAt(c.node, c.advertised) {
		return g.checkRecords(c)
	}
	if !g.hasQuorumWithout(c.node) {
		return nil // if the records differ, this node may be the copy, and must believe c
	}
	// Suppose that copies of all stores run in a test environment, and that one of them is later
	// used to restore its member. It looks like a restart. But it has the starts of the other copies on
	// record, and so takes every running member for an old copy. If they admitted it, they would believe
	// it, and all give up their stores. The store of c must go instead; see isFirstContact.
	if c.contradicts(g.introduction()) {
		return reject(protocol.CodeDiverged, "the data directory of node %d has run together with a copy of node %d", c.node, g.node)
	}
	return g.checkRecords(c)
}

// checkSecondStart rejects c while this node has a stream to the recorded start of its store.
//
// A copy of a running member's store starts with the next incarnation, just as the member would
// after a restart. Suppose that this node recorded it. The member would then have an old start, and
// would give up its store.
//
// But a power loss leaves the stream open for some seconds, so c may be that restart. It is therefore
// told to try again, and this node starts an exchange. Only an answer to that proves that two
// processes run.
func (g *Gate) checkSecondStart(c candidate, recorded datadir.Start) *transport.RejectedError {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.peers[c.node]
	if !p.inCluster() || p.report.Store != c.Store || p.admitted.start() != recorded {
		return nil
	}
	if p.refused != c.start() {
		p.refused = c.start()
		p.refusedAt = p.started
		wait.Notify(p.wakeup)
	}
	if p.finished <= p.refusedAt {
		return reject(protocol.CodeUnconfirmed, "node %d has started again, but the stream to its previous process is still open", c.node)
	}
	if g.logLimit.Allow() {
		g.cfg.Logger.Warn("refused a second process with a member's data directory", "peer", c.node, "running_at", p.address)
	}
	return duplicateError(c.node, p.address)
}

// hasQuorumWithout reports whether a process of node has accepted this one, which now has a quorum
// that does not include node.
func (g *Gate) hasQuorumWithout(node catalog.NodeID) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.peers[node]
	others := g.reportsLocked()
	delete(others, node)
	return p != nil && p.hasAccepted() && g.cfg.Identity.State().Catalog.HasQuorum(others)
}

// contradicts reports whether c has on record a start of in's store that in does not follow.
func (c candidate) contradicts(in introduction) bool {
	conflicts := func(r recordedStart) bool { return r.Store == in.Store && !in.follows(r.Start) }
	return slices.ContainsFunc(c.peers, conflicts)
}

func duplicateError(node catalog.NodeID, address string) *transport.RejectedError {
	return reject(protocol.CodeDuplicateNode, "node %d is already running at %s, with a copy of the same data directory", node, address)
}

// checkRecords rejects a process that has run together with copies of other members.
//
// Suppose that copies of several stores start where they cannot reach the originals. They admit
// each other, and commit entries and catalogs of their own. Later one of them reaches this node while
// its original restarts. Only its records tell it from that restart: they have a start that a running
// member has never made. A member that has really moved can have such a record too, of a restart that
// this node has yet to see, so the rejection is not permanent.
func (g *Gate) checkRecords(c candidate) *transport.RejectedError {
	running := map[catalog.NodeID]introduction{g.node: g.introduction()}
	g.mu.RLock()
	defer g.mu.RUnlock()
	for node, p := range g.peers {
		if p.inCluster() && p.report.Store == p.admitted.Store {
			running[node] = p.admitted
		}
	}
	for node, in := range running {
		if c.contradicts(in) {
			return reject(protocol.CodeUnconfirmed, "node %d has run together with another process of node %d", c.node, node)
		}
	}
	return nil
}

// checkPreviousAddress stops this node if its store still runs at the address from which the node has
// moved. Copies whose seeds lead only to each other may never contact a member that could tell them
// so, and the copy of a sole member has no peer at all.
func (g *Gate) checkPreviousAddress(address string) {
	other, err := seeds.Client{Endpoint: g.cfg.Endpoint}.Ask(g.ctx, address, seeds.Question{})
	running := err == nil && !other.Report.Failed
	if running && other.Report.Store == g.cfg.Identity.State().Store && other.BootID != g.cfg.Identity.BootID {
		rejected := duplicateError(g.node, address)
		rejected.ByPeer = true
		_ = about(uint64(g.node), address, rejected)
		g.Stop()
		g.cfg.OnRejected(rejected)
	}
}

// isVerdict reports whether this node must stop because p, an admitted process, has rejected it.
//
// Suppose that p could not reach this node for a while, and admitted a copy in its place. If this
// node still has a quorum, those members refuse the copy, which then stops. This node must not stop
// too. Once the copy is gone, p answers with CodeStaleDataDir, because the copy may have voted.
func (g *Gate) isVerdict(p *peer, code transport.Code) bool {
	if code != protocol.CodeDuplicateNode {
		return code == protocol.CodeStaleDataDir
	}
	return !g.hasQuorumWithout(p.node)
}
