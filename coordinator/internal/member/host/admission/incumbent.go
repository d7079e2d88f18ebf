package admission

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/transport"
)

// This file decides whether a start that is not on record is a restart or a copy.

const (
	// identifyTimeout is how long a new start waits for an address of its member that does not answer.
	identifyTimeout = time.Second
	// connectedIdentifyTimeout replaces identifyTimeout while this node has a working stream to the member,
	// which is then more likely to be slow than gone. If it has lost power, the stream takes longer
	// than this to fail, and this node sends nothing to a new address until then.
	connectedIdentifyTimeout = 4 * time.Second
	// absenceRetries is how long a member must be absent, in multiples of Config.RetryInterval, before
	// a copy that was refused for its sake must discard its data.
	absenceRetries = 80
)

// candidate is a process that asks to be admitted.
type candidate struct {
	node catalog.NodeID
	introduction
	// address is where this node has reached the process. It is empty if the process has dialed.
	address string
	// advertised is the address in the process's report. It is empty in the handshake of a Raft stream.
	advertised string
	// peers holds the starts that the process has on record. It is nil if they were not sent.
	peers []recordedStart
	// ping waits for the process to answer on the stream of its request. It is nil unless the
	// process has sent a request to the reports service.
	ping func() error
}

// checkStart durably records a start of an admitted directory, or rejects it. It ignores a
// directory that the catalog does not admit, because such a node may still exchange reports. For a
// start that is not on record, it blocks for up to connectedIdentifyTimeout, or until caller is done.
// If c.ping is set, it may then block for up to pingTimeout, regardless of caller.
//
// The record must be durable before the peer is accepted. Suppose that this node accepts start 8
// of a peer, counts its acknowledgments, and crashes without the record. The peer is then
// restored from a copy that was made before start 8. This node would accept it, although it has
// forgotten those acknowledgments.
func (g *Gate) checkStart(caller context.Context, c candidate) *transport.RejectedError {
	ctx, cancel := context.WithCancel(g.ctx)
	defer cancel()
	defer context.AfterFunc(caller, cancel)()
	for ctx.Err() == nil {
		s := g.cfg.Identity.State()
		recorded := s.Peers[c.Directory]
		if recorded == c.start() || !s.Catalog.Admits(c.node, c.Directory) {
			return nil
		}
		rejected := g.checkNewStart(ctx, c, recorded)
		if ctx.Err() != nil {
			break // the dials were canceled, and prove nothing
		}
		if rejected != nil && g.cfg.Identity.State().Peers[c.Directory] == recorded {
			return rejected
		}
		if rejected == nil {
			g.expectAt(c.node, c.advertised)
		}
		// If another stream has changed the record meanwhile, the next iteration decides again.
		err := g.cfg.Identity.Update(func(s *datadir.State) bool {
			if rejected != nil || s.Peers[c.Directory] != recorded {
				return false
			}
			s.SetPeer(c.Directory, c.start())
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

// expectAt notes the address of a start that is about to be recorded, for findProcesses.
func (g *Gate) expectAt(node catalog.NodeID, address string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if p := g.peers[node]; p != nil {
		p.expectedAt = address
	}
}

// checkNewStart decides whether c may replace the start that is on record for its directory.
//
// A copy of a running member's directory starts with the next incarnation, just as the member would
// after a restart. Suppose that this node recorded it. The member would then have an old start, and
// would discard its data. So this node first looks for the member where it last ran.
func (g *Gate) checkNewStart(ctx context.Context, c candidate, recorded datadir.Start) *transport.RejectedError {
	found := map[string]introduction{}
	if g.cfg.Identity.State().Catalog.Bootstrapped() {
		found = g.findProcesses(ctx, c)
	}
	s := g.cfg.Identity.State()
	member, _ := s.Catalog.Member(c.node)
	for address, other := range found {
		// If the member has restarted too, neither start is on record. The one that has not moved wins.
		restarted := address == member.Address && other.follows(recorded)
		if other.start() != c.start() && (other.start() == recorded || restarted) {
			g.observeIncumbent(c, other, address)
			return duplicateError(c.node, address)
		}
	}
	// c has stayed if this node has reached it at an address where its member is expected.
	stayed := c.address == member.Address || c.address != "" && c.address == g.cfg.Addresses[c.node]
	for _, other := range found {
		stayed = stayed || other.start() == c.start()
	}
	if !stayed {
		if rejected := c.checkRunning(); rejected != nil {
			return rejected
		}
	}
	// This follows the ping, during which this node may have refused c on another stream.
	if rejected := g.checkRefused(c); rejected != nil {
		return rejected
	}
	if !c.follows(recorded) {
		return reject(protocol.CodeStaleDataDir, "node %d runs from an old copy of its data directory: it has incarnation %d, and another process has run as incarnation %d",
			c.node, c.Incarnation, recorded.Incarnation)
	}
	switch {
	case recorded == (datadir.Start{}):
		return nil
	case !stayed:
		return g.checkRecords(c)
	case g.hasQuorumWithout(c.node):
		return g.checkRestored(ctx, c)
	}
	return nil
}

// checkRunning rejects c unless it answers a ping or cannot be pinged. The search for its member
// takes time, so its request may be seconds old:
//
//  1. A copy sends a request to this node, which starts to look for the original.
//  2. The copy finds the original itself, or another member refuses it. It stops.
//  3. This node's search fails, because a link is down or the original restarts.
//  4. This node records the copy, and the original discards its data for a process that never voted.
//
// A dial could not replace the ping. A copy with an unchanged configuration advertises the address
// of its original. And during a DNS outage, this node can dial a member that has really moved only
// after it has accepted a request; see transport.Stream.SetPeerHost.
func (c candidate) checkRunning() *transport.RejectedError {
	if c.ping == nil {
		return nil
	}
	if err := c.ping(); err != nil {
		return reject(protocol.CodeUnconfirmed, "node %d did not answer a ping: %w", c.node, err)
	}
	return nil
}

// hasQuorumWithout reports whether a process of node has accepted this one, which now has a quorum
// that does not include node.
func (g *Gate) hasQuorumWithout(node catalog.NodeID) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.peers[node]
	others := g.reportsLocked()
	delete(others, node)
	return p != nil && p.admittedAt != "" && g.cfg.Identity.State().Catalog.HasQuorum(others)
}

// checkRestored rejects a process at its member's usual address if it has run together with copies of
// other members. An earlier process of the member has accepted this node, which has a quorum.
//
// Suppose that copies of all directories run in a test environment, and that one of them is later
// used to restore its member. It looks like a restart. But it has the starts of the other copies on
// record, and so takes every running member for an old copy. If they admitted it, they would believe
// it, and all discard their data.
//
// If the record is that of this node, the directory of c must go; see isFirstContact. The record of
// another member may be that of a restart that this node has yet to see.
func (g *Gate) checkRestored(ctx context.Context, c candidate) *transport.RejectedError {
	if c.advertised == "" {
		// The handshake of a Raft stream has no records, and a refusal would delay an ordinary
		// restart. An exchange records the start, and checkStart then ignores the result below.
		g.Refresh(ctx, identifyTimeout, func(node catalog.NodeID) bool { return node == c.node })
	}
	if c.contradicts(g.introduction()) {
		return reject(protocol.CodeDiverged, "the data directory of node %d has run together with a copy of node %d", c.node, g.node)
	}
	return g.checkRecords(c)
}

// contradicts reports whether c has on record a start of in's directory that in does not follow.
func (c candidate) contradicts(in introduction) bool {
	conflicts := func(r recordedStart) bool { return r.Directory == in.Directory && !in.follows(r.Start) }
	return slices.ContainsFunc(c.peers, conflicts)
}

func duplicateError(node catalog.NodeID, address string) *transport.RejectedError {
	return reject(protocol.CodeDuplicateNode, "node %d is already running at %s, with a copy of the same data directory", node, address)
}

// findProcesses returns the processes that run c's directory at the addresses where its member is
// expected. It dials even if it has a stream, which a power loss may have left open. After an
// ordinary restart the dial reaches c itself, or is refused, so it takes no timeout.
func (g *Gate) findProcesses(ctx context.Context, c candidate) map[string]introduction {
	member, _ := g.cfg.Identity.State().Catalog.Member(c.node)
	addresses := []string{member.Address, g.cfg.Addresses[c.node]}
	timeout := identifyTimeout
	g.mu.RLock()
	if p := g.peers[c.node]; p != nil {
		if p.admitted.Directory == c.Directory {
			addresses = []string{p.admittedAt}
			if p.report != nil {
				timeout = connectedIdentifyTimeout
			}
		}
		if p.expectedAt != "" && !slices.Contains(addresses, p.expectedAt) {
			addresses = append(addresses, p.expectedAt)
		}
	}
	g.mu.RUnlock()
	addresses = slices.Compact(addresses)

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	type result struct {
		address string
		introduction
	}
	results := make(chan result)
	for _, address := range addresses {
		go func() {
			r := result{address: address, introduction: c.introduction}
			if address == "" || address != c.address {
				r.introduction = g.identify(ctx, c.node, address)
			}
			results <- r
		}()
	}
	found := map[string]introduction{}
	for range addresses {
		if r := <-results; r.Directory == c.Directory {
			found[r.address] = r.introduction
		}
	}
	return found
}

// identify returns the introduction of the process at address, or the zero value unless that process
// has the given node ID and has not stopped.
func (g *Gate) identify(ctx context.Context, node catalog.NodeID, address string) introduction {
	if address == "" {
		return introduction{}
	}
	stream, reply, err := g.cfg.Endpoint.Dial(ctx, address, protocol.ServiceReports, nil)
	if err != nil {
		return introduction{}
	}
	defer stream.Close()
	var in introduction
	if stream.Peer().Node != uint64(node) || wire.Decode(reply, &in) != nil {
		return introduction{}
	}
	return in
}

// observeIncumbent notes that c was refused because incumbent runs at address.
func (g *Gate) observeIncumbent(c candidate, incumbent introduction, address string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.peers[c.node]
	if p == nil || incumbent.follows(c.start()) {
		return // c is no copy, but a late message from before a restart
	}
	p.refused = c.introduction
	if p.report == nil {
		// The configured address may lead to c, so try the other one first.
		p.advertised = address
		p.redial = true
	}
	if g.logLimit.Allow() {
		g.cfg.Logger.Warn("refused a second process with a member's data directory", "peer", c.node, "running_at", address)
	}
}

// checkRefused rejects c if its directory has been refused before. The member does not respond now.
//
// Suppose that a supervisor restarts a refused copy again and again. One of these starts falls into
// a restart of the member, and would take its place. The copy must not even discard its data then,
// because its empty directory would replace the member. It does so once the member stays away.
func (g *Gate) checkRefused(c candidate) *transport.RejectedError {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.peers[c.node]
	if p == nil || p.refused.Directory != c.Directory || !c.includes(p.refused.start()) {
		return nil
	}
	p.refused = c.introduction // an introduction lists only the latest starts
	reason := fmt.Sprintf("node %d runs from a copy of its data directory that was refused while the original ran", c.node)
	if p.err == nil || time.Since(p.failing) < absenceRetries*g.cfg.RetryInterval {
		return reject(protocol.CodeUnconfirmed, "%s, and the original may return", reason)
	}
	return reject(protocol.CodeStaleDataDir, "%s", reason)
}

// checkRecords rejects a process that has run together with copies of other members.
//
// Suppose that copies of several directories start where they cannot reach the originals. They admit
// each other, and commit entries and catalogs of their own. Later one of them reaches this node while
// its original restarts. Only its records tell it from that restart: they have a start that a running
// member has never made. A member that has really moved can have such a record too, of a restart that
// this node has yet to see, so the rejection is not permanent.
func (g *Gate) checkRecords(c candidate) *transport.RejectedError {
	if c.peers == nil {
		return reject(protocol.CodeUnconfirmed, "node %d has restarted, and has not sent a report yet", c.node)
	}
	running := map[catalog.NodeID]introduction{g.node: g.introduction()}
	g.mu.RLock()
	defer g.mu.RUnlock()
	for node, p := range g.peers {
		if p.report != nil && p.report.Directory == p.admitted.Directory {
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

// checkPreviousAddress stops this node if its directory still runs at the address from which the node
// has moved. Copies that are configured with each other's addresses may never contact a member that
// could tell them so, and the copy of a sole member has no peer at all.
func (g *Gate) checkPreviousAddress(address string) {
	self := g.introduction()
	other := g.identify(g.ctx, g.node, address)
	if other.Directory == self.Directory && other.start() != self.start() {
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
