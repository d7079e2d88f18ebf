package admission

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/google/uuid"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const (
	// pollRetries is the time between the exchanges of a node that is not a member, in
	// multiples of Config.RetryInterval.
	pollRetries = 4
	// firstRedialDelay follows the loss of a stream. It doubles up to Config.RetryInterval.
	firstRedialDelay = 500 * time.Microsecond
	// exchangeSpacing combines the changes that occur in a burst. It grows with the size of
	// the reports, which would otherwise saturate a CPU while all groups change.
	exchangeSpacing   = 5 * time.Millisecond
	spacingPerReplica = 500 * time.Microsecond
	// unreachableLogDelay keeps a normal restart of a peer from being logged.
	unreachableLogDelay = 10 * time.Second
	maxMessageBytes     = 2 * statemachine.MaxCatalogBytes
)

// message is a request or a response. It follows the rules of package wire, and unknown
// fields are ignored.
type message struct {
	Start   datadir.Start    `cbor:"1,keyasint,omitzero"`
	Report  catalog.Report   `cbor:"2,keyasint,omitzero"`
	Catalog *catalog.Catalog `cbor:"3,keyasint,omitzero"` // only if the receiver has reported another

	// A response sets these fields to reject the request.
	Code   transport.Code `cbor:"4,keyasint,omitzero"`
	Reason string         `cbor:"5,keyasint,omitzero"`

	// Clock is the sender's wall clock. It is not part of the report, because each change of a
	// report causes an exchange.
	Clock clock.TokenReading `cbor:"6,keyasint,omitzero"`

	Earlier []uuid.UUID `cbor:"7,keyasint,omitzero"` // see datadir.Identity.Earlier
	// Peers holds the starts that the sender has on record. Only the first request and the first
	// response of a stream have it; see Gate.checkRecords.
	Peers []recordedStart `cbor:"8,keyasint,omitzero"`
	// DialError is set in a response if Gate.dialBack has failed.
	DialError string `cbor:"9,keyasint,omitzero"`
}

// sender describes the process that has sent m.
func (m message) sender(node catalog.NodeID) candidate {
	in := introduction{Store: m.Report.Store, Incarnation: m.Start.Incarnation, BootID: m.Start.BootID, Earlier: m.Earlier}
	return candidate{node: node, introduction: in, advertised: m.Report.Address, peers: m.Peers}
}

// recordedStart is an entry of datadir.State.Peers.
type recordedStart struct {
	Store catalog.StoreID `cbor:"1,keyasint,omitzero"`
	Start datadir.Start   `cbor:"2,keyasint,omitzero"`
}

// recordedStarts returns the value of message.Peers, which is not nil.
func (g *Gate) recordedStarts() []recordedStart {
	starts := []recordedStart{}
	for store, start := range g.cfg.Identity.State().Peers {
		starts = append(starts, recordedStart{Store: store, Start: start})
	}
	return starts
}

// send adds this node's report to m and writes it.
func (g *Gate) send(stream *transport.Stream, m message) error {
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
func (g *Gate) receive(stream *transport.Stream) (message, error) {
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
	if err := catalog.CheckZone(m.Report.Name); err != nil {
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

// ServeReports responds to a node's requests until the stream fails. It holds one message at a time.
func (g *Gate) ServeReports(request *transport.Request) {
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
		// Responding needs a large stack, which this goroutine would keep while it waits. Each spare has one.
		done := make(chan error)
		go func() { done <- g.respond(node, stream, frame, first, &reached) }()
		if <-done != nil {
			return
		}
	}
}

// respond answers the request in frame. first reports whether it is the first on the stream. reached is
// the address at which dialBack has last succeeded for the stream.
func (g *Gate) respond(node catalog.NodeID, stream *transport.Stream, frame []byte, first bool, reached *string) error {
	request, err := decodeMessage(frame)
	if err != nil {
		return err
	}
	response := message{Catalog: g.catalogFor(request.Report)}
	if first {
		response.Peers = g.recordedStarts()
	}
	// A removed node gets the catalog, which tells it of its removal.
	if r := g.checkStart(request.sender(node)); r != nil {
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
//  1. A firewall or a wrong Advertise keeps the members from dialing the processes of a new release.
//  2. Those dial the members, take locks, and count as started.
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

// DialProblem explains why the members cannot dial this spare, or returns "" if most of those that
// respond can. One member with a broken network must not stop the rollout that would replace it.
func (g *Gate) DialProblem() string {
	g.mu.RLock()
	defer g.mu.RUnlock()
	var reached int
	var failures []string
	for _, p := range g.peers {
		if p.inCluster() && p.dialError == "" {
			reached++
		} else if p.inCluster() {
			failures = append(failures, p.dialError)
		}
	}
	if len(failures) == 0 || reached > len(failures) {
		return ""
	}
	return fmt.Sprintf("the members cannot dial this process at %s: %s; check Advertise and any firewall", g.cfg.Address, slices.Min(failures))
}

// peerState is the result of the latest dial or exchange with a peer. Only Gate.record sets it. Any state can
// follow any other, except that none leads back to peerUntried.
//
//	state            cause                                          stream  in Reports  in Raft
//	peerUntried      no dial has ended yet                          no      no          may be tried
//	peerUnreachable  the dial or stream failed, or was rejected     no      no          no
//	peerDown         it refused the dial, or said that it stopped   no      no          no; see Config.OnDown
//	peerForeign      it responds from another cluster               yes     no          no
//	peerUnadmitted   it responds from a store that is not admitted  yes     yes         no
//	peerConnected    it responds                                    yes     yes         yes
type peerState int

const (
	peerUntried peerState = iota
	peerUnreachable
	peerDown
	peerForeign
	peerUnadmitted
	peerConnected
)

// responds reports whether p has a stream, and so p.report is set.
func (p *peer) responds() bool { return p.state >= peerForeign }

// inCluster reports whether p, which may be nil, responds as a node of this cluster.
func (p *peer) inCluster() bool { return p != nil && p.state >= peerUnadmitted }

// hasAccepted reports whether an admitted process of p has ever accepted this one.
func (p *peer) hasAccepted() bool { return p.admitted.Incarnation != 0 }

// peer is the state of another node. Only responses update its report, which thus
// describes the process that this node can reach.
type peer struct {
	node    catalog.NodeID
	cancel  context.CancelFunc
	wakeup  chan struct{} // requests an exchange
	closed  time.Time     // when the last working stream closed; used only by Gate.run
	started uint64        // dials and exchanges begun; this and the later fields are guarded by Gate.mu

	finished   uint64             // value of started when the last exchange ended
	exchanged  wait.Signal        // broadcast when finished is set
	address    string             // where the peer last responded
	displaced  bool               // another peer has responded at address since; see Resolve
	advertised string             // address in the peer's last request
	listed     string             // address in the catalog, at the last Publish
	cancelDial context.CancelFunc // ends the latest call of Gate.dial; nil before the first
	redial     bool               // close the stream and dial again; see observeRequest
	state      peerState
	report     catalog.Report           // from the last response
	dialError  string                   // likewise; see message.DialError
	err        error                    // why the peer cannot take part in Raft
	rejected   *transport.RejectedError // the cause of err, if it is a rejection
	failing    time.Time                // when err became non-nil
	logged     string                   // the failure that was last logged

	admitted  introduction  // the last admitted process that has accepted a request of this node
	refused   datadir.Start // the last second start; see checkSecondStart
	refusedAt uint64        // value of started when it was first refused
}

// moveTo makes p dial a new address without waiting for the dial in progress. Gate.mu must be held.
// Otherwise:
//
//  1. A rolling update restarts B at a new address. The old one does not answer, so each dial of it
//     takes seconds.
//  2. B catches up through the leader C, while A is still in such a dial.
//  3. The update stops C. A and B both run, but have no quorum until A's dial has ended.
func (p *peer) moveTo(address string) {
	if p.advertised == address {
		return
	}
	p.advertised = address
	if p.cancelDial != nil {
		p.cancelDial()
	}
	wait.Notify(p.wakeup)
}

// Publish updates this node's report and sends it to all peers if it has changed. It
// also updates the set of peers from the catalog. It does not block.
func (g *Gate) Publish(self catalog.Report) {
	g.mu.Lock()
	defer g.mu.Unlock()
	addresses := g.wantedPeers()
	changed := !reflect.DeepEqual(g.self, self)
	g.self = self
	if s := g.cfg.Identity.State(); !g.published && s.Admitted() && g.cfg.Endpoint != nil {
		if m, _ := s.Catalog.Member(g.node); m.Address != g.cfg.Address.String() {
			g.wg.Go(func() { g.checkPreviousAddress(m.Address) })
		}
	}
	if !g.published && len(g.cfg.Seeds.names) > 0 {
		g.wg.Go(g.watchSeeds)
	}
	g.published = true
	for node, p := range g.peers {
		if addresses[node] == "" {
			p.cancel()
			delete(g.peers, node)
			g.cfg.Clocks.Forget(node)
		} else if changed {
			wait.Notify(p.wakeup)
		}
	}
	for node, address := range addresses {
		if node != g.node && g.peers[node] == nil {
			ctx, cancel := context.WithCancel(g.ctx)
			p := &peer{node: node, address: address, advertised: g.applicants[node].report.Address, cancel: cancel, wakeup: make(chan struct{}, 1)}
			g.peers[node] = p
			g.wg.Go(func() { g.run(ctx, p) })
		}
	}
	for node, p := range g.peers {
		m, _ := g.cfg.Identity.State().Catalog.Member(node)
		if p.listed != "" && p.listed != m.Address {
			p.moveTo(m.Address)
		}
		p.listed = m.Address
	}
	if changed {
		g.cfg.OnChange()
	}
}

// wantedPeers returns the nodes to contact, with their addresses.
func (g *Gate) wantedPeers() map[catalog.NodeID]string {
	s := g.cfg.Identity.State()
	addresses := map[catalog.NodeID]string{}
	if s.Catalog != nil {
		for _, m := range s.Catalog.Members {
			addresses[m.ID] = m.Address
		}
	}
	return addresses
}

// wake schedules an exchange with a node if it is a reachable peer.
func (g *Gate) wake(node catalog.NodeID) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if p := g.peers[node]; p.inCluster() {
		wait.Notify(p.wakeup)
	}
}

// observeRequest schedules an exchange if the report in a node's request differs from its last
// response.
//
// The request may come from another process than the one that this node dials. Suppose that a process was
// started from a copy of a member's store, and has continued with an empty store. Both have the
// same node ID, but this node keeps one stream per ID. It prefers the store that the catalog lists.
func (g *Gate) observeRequest(node catalog.NodeID, stream *transport.Stream, theirs catalog.Report) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.peers[node]
	previous, known := g.applicants[node]
	g.applicants[node] = applicant{report: theirs, stream: stream}
	if p == nil {
		if !known {
			g.cfg.Clocks.AddStart() // it may come from a cluster that has yielded to this one
		}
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
func (g *Gate) forgetApplicant(node catalog.NodeID, stream *transport.Stream) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.applicants[node].stream == stream {
		delete(g.applicants, node)
		g.cfg.OnChange()
	}
}

// AddSpares adds the latest reports of the spares of c to reports, which it returns.
func (g *Gate) AddSpares(c *catalog.Catalog, reports catalog.Reports) catalog.Reports {
	return g.AddApplicants(reports, c.IsSpare)
}

// AddApplicants is like AddSpares for the selected nodes of this cluster that have a stream to this one.
func (g *Gate) AddApplicants(reports catalog.Reports, selected func(catalog.NodeID) bool) catalog.Reports {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for node, a := range g.applicants {
		if selected(node) && node <= catalog.MaxNodeID && a.report.Cluster == g.self.Cluster {
			reports[node] = a.report
		}
	}
	return reports
}

// observeDial schedules an exchange with the peer at address if Raft's dial to it has failed
// although the last exchange succeeded, or the reverse.
func (g *Gate) observeDial(address string, err error) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, p := range g.peers {
		if p.address == address && (err == nil) != (p.err == nil) {
			wait.Notify(p.wakeup)
		}
	}
}

// run keeps a stream to p open until ctx ends. When a working stream fails, run redials after
// firstRedialDelay, because a refused dial is what shows that the peer has exited; see
// Config.OnDown. The delay doubles until a dial is refused or it reaches Config.RetryInterval.
func (g *Gate) run(ctx context.Context, p *peer) {
	delay := g.cfg.RetryInterval
	for {
		stream, address, err := g.dial(ctx, p)
		for stream != nil {
			stream, err = g.exchangeLoop(ctx, p, stream, address)
		}
		if ctx.Err() != nil {
			return
		}
		if err == nil { // p.redial or p.moveTo asks for another address
			wait.Sleep(ctx, exchangeSpacing)
			continue
		}
		if p.inCluster() { // the stream was working; only this goroutine writes p.state
			if time.Since(p.closed) >= g.cfg.RetryInterval { // a flapping peer must not cause a busy loop
				delay = firstRedialDelay
			}
			p.closed = time.Now()
		}
		g.record(p, failedState(err), p.address, catalog.Report{}, err)
		// An exiting process can close its listener after its connections, so the first
		// redials may fail in other ways.
		if p.state != peerDown && delay < g.cfg.RetryInterval {
			wait.Sleep(ctx, delay)
			delay *= 2
			continue
		}
		delay = g.cfg.RetryInterval
		wait.For(ctx, p.wakeup, delay)
		wait.Sleep(ctx, exchangeSpacing)
	}
}

// failedState returns the state of a peer after a dial or stream has failed with err.
func failedState(err error) peerState {
	var r *transport.RejectedError
	stopped := errors.As(err, &r) && r.ByPeer && (r.Code == protocol.CodeFailed || r.Code == protocol.CodeStorageFailed)
	if stopped || errors.Is(err, transport.ErrRefused) {
		return peerDown
	}
	return peerUnreachable
}

// dial tries each known address of p. If all fail, it returns the first rejection, or else
// the error from the address at which p last responded. Any other address that leads to another
// node is just outdated, and does not count as a rejection. If p.moveTo interrupts dial, it returns
// neither a stream nor an error.
func (g *Gate) dial(ctx context.Context, p *peer) (_ *transport.Stream, address string, failure error) {
	member, _ := g.cfg.Identity.State().Catalog.Member(p.node)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g.mu.Lock()
	p.cancelDial = cancel
	addresses := []string{p.advertised, member.Address, p.address}
	p.redial = false
	p.started++
	g.mu.Unlock()
	for i, address := range addresses {
		if address == "" || slices.Contains(addresses[:i], address) {
			continue
		}
		stream, _, err := g.cfg.Endpoint.Dial(ctx, address, protocol.ServiceReports, nil)
		if err == nil {
			reached := stream.Peer().Node
			if reached == uint64(p.node) {
				return stream, address, nil
			}
			stream.Close()
			if address != p.address {
				continue
			}
			err = about(reached, address, reject(protocol.CodeAddress, "address %s of node %d leads to node %d", address, p.node, reached))
		}
		if !errors.Is(failure, transport.ErrRejected) && (address == p.address || errors.Is(err, transport.ErrRejected)) {
			failure = err
		}
	}
	if ctx.Err() != nil {
		return nil, "", nil
	}
	return nil, "", failure
}

// about sets the peer of a rejection, and returns the rejection.
func about(node uint64, address string, r *transport.RejectedError) error {
	r.Peer = transport.Identity{Node: node}
	r.Address = address
	return r
}

// exchangeLoop exchanges reports until the stream fails. If the stream is expiring, it returns the
// replacement. It returns neither that nor an error if p.redial asks for a new stream.
//
// An exchange has no time limit, because a large catalog on a slow link can take any time. The
// transport ends the stream if the peer becomes silent.
func (g *Gate) exchangeLoop(ctx context.Context, p *peer, stream *transport.Stream, address string) (*transport.Stream, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	stream.CloseOnDone(ctx)
	g.observeStream(stream)
	responses := make(chan message)
	g.wg.Go(func() { fail(g.receiveLoop(ctx, stream, responses)) })
	replacement := make(chan *transport.Stream)
	g.wg.Go(func() { g.dialReplacement(ctx, stream, address, replacement) })

	request := message{Peers: g.recordedStarts()}
	var sent *catalog.Catalog
	// A new stream always gets one exchange. Suppose that p.report is still that of another
	// store, so each request of the listed one sets p.redial. If this node closed the stream at once,
	// the peer would react with another request, which arrives during the next dial, and so on.
	for first := true; g.beginExchange(p) || first; first = false {
		if err := g.send(stream, request); err != nil {
			fail(err)
		}
		var response message
		select {
		case response = <-responses:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		request.Peers = nil
		if err := g.handleResponse(p, address, response); err != nil {
			return nil, err
		}
		// If the response shows that the peer lacks this node's catalog, each request carries it. Only the
		// first is sent at once. A peer in another cluster never adopts it, and the two nodes would
		// otherwise exchange reports without pause.
		request.Catalog = g.catalogFor(response.Report)
		if request.Catalog != nil && request.Catalog != sent {
			sent = request.Catalog
			continue
		}
		spacing := exchangeSpacing + time.Duration(len(response.Report.Replicas))*spacingPerReplica
		wait.Sleep(ctx, spacing)
		select {
		case next := <-replacement:
			return next, nil
		case <-p.wakeup:
		case <-time.After(g.interval(p)):
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
	return nil, nil
}

// dialReplacement sends a new stream to the same node before the certificates of old expire. The peer
// would otherwise count as unreachable from the expiry until the next exchange.
func (g *Gate) dialReplacement(ctx context.Context, old *transport.Stream, address string, replacement chan<- *transport.Stream) {
	for old.WaitExpiring() {
		next, _, err := g.cfg.Endpoint.Dial(ctx, address, protocol.ServiceReports, nil)
		if err != nil {
			continue
		}
		if next.Peer() == old.Peer() {
			select {
			case replacement <- next:
				return
			case <-ctx.Done():
			}
		}
		next.Close()
	}
}

// receiveLoop passes on responses. It reads even between exchanges, to notice at
// once when the peer exits.
func (g *Gate) receiveLoop(ctx context.Context, stream *transport.Stream, responses chan<- message) error {
	for {
		m, err := g.receive(stream)
		if err != nil {
			return err
		}
		select {
		case responses <- m:
		case <-ctx.Done():
			return nil
		}
	}
}

// beginExchange counts an exchange and reports whether to keep using the stream.
func (g *Gate) beginExchange(p *peer) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	p.started++
	return !p.redial
}

// interval returns the time between exchanges. Members do not announce their changes
// to other nodes, so those must poll.
//
// A spare polls only while the cluster needs one, or p cannot dial it. If it is chosen, the members dial it. If a
// member goes, the spare's own report changes, which starts an exchange with the others.
func (g *Gate) interval(p *peer) time.Duration {
	s := g.cfg.Identity.State()
	idleSpare := s.Catalog.IsSpare(g.node) && p.dialError == "" && s.Catalog.SpareProblem(g.Reports()) == ""
	if s.Admitted() || idleSpare {
		return g.cfg.ExchangeInterval
	}
	return min(pollRetries*g.cfg.RetryInterval, g.cfg.ExchangeInterval)
}

// handleResponse checks a peer's response and records its report. It returns an error, which
// ends the stream, if either side has rejected the other in checkStart. If the peer is in another
// cluster or has the wrong store, it records that but keeps the stream.
func (g *Gate) handleResponse(p *peer, address string, m message) error {
	node := uint64(p.node)
	rejection := &transport.RejectedError{ByPeer: true, Code: m.Code, Reason: m.Reason}
	if m.Code == protocol.CodeFailed || m.Code == protocol.CodeStorageFailed {
		return about(node, address, rejection) // it may be a refused copy, so record nothing
	}
	// Check the peer's start before believing its catalog or its rejection, which can stop this node.
	// If the peer runs from a copy of its store, they may come from a different history. One
	// restored member could then stop every healthy member that it talks to.
	sender := m.sender(p.node)
	r := g.checkStart(sender)
	// With CodeDiverged, each side takes the other for a copy. The one that has just started stops.
	if r != nil && m.Code == protocol.CodeDiverged && g.isFirstContact(p, address) {
		g.Stop()
		g.cfg.OnRejected(rejection)
		return about(node, address, rejection)
	}
	if r != nil {
		return about(node, address, r)
	}
	admitted := g.isAdmitted(p.node, m)
	if m.Code != 0 {
		err := about(node, address, rejection)
		if admitted && g.isVerdict(p, m.Code) {
			g.Stop()
			g.cfg.OnRejected(rejection)
		} else {
			g.offerCatalog(p.node, m)
		}
		return err
	}
	g.cfg.Clocks.Observe(p.node, m.Start.BootID, m.Clock)
	g.mu.Lock()
	self := g.self
	if p.dialError != m.DialError {
		p.dialError = m.DialError
		g.cfg.OnChange()
	}
	if admitted {
		p.admitted = sender.introduction
	}
	g.mu.Unlock()
	g.offerCatalog(p.node, m)
	report := g.trustedReport(p.node, m)
	if r := checkCluster(self, m.Report); r != nil {
		g.record(p, peerForeign, p.address, report, about(node, address, r))
	} else if r := g.checkStore(p.node, m.Report); r != nil {
		g.record(p, peerUnadmitted, address, report, about(node, address, r))
	} else {
		g.record(p, peerConnected, address, report, nil)
	}
	return nil
}

// checkCluster rejects a peer that cannot be in the same cluster as this node.
func checkCluster(ours, theirs catalog.Report) *transport.RejectedError {
	if ours.Cluster != 0 && theirs.Cluster != 0 && ours.Cluster != theirs.Cluster {
		return reject(transport.CodeCluster, "cluster ID is %v (generation %d) here and %v (generation %d) there", ours.Cluster, ours.Generation, theirs.Cluster, theirs.Generation)
	}
	return nil
}

// checkStore rejects a member that reports a store that the catalog does not admit. It accepts one
// whose catalog is newer than this node's, because that catalog may admit the store.
func (g *Gate) checkStore(node catalog.NodeID, theirs catalog.Report) *transport.RejectedError {
	c := g.cfg.Identity.State().Catalog
	if _, listed := c.Member(node); !listed || theirs.Version > c.Version || c.Admits(node, theirs.Store) {
		return nil
	}
	reports := g.Reports()
	reports[node] = theirs
	return reject(protocol.CodeDirectory, "%s does not have its store: %s", c.Label(node), c.RepairAdvice(node, reports))
}

// record stores the result of an exchange or a failed dial, and logs a change in the peer's
// state. address is where the peer has last responded as a node of this cluster.
func (g *Gate) record(p *peer, state peerState, address string, report catalog.Report, err error) {
	switch {
	case state == peerDown && p.state != peerDown:
		g.cfg.OnDown(p.node, p.closed)
	case state != peerDown && p.state == peerDown:
		g.cfg.OnDown(p.node, time.Time{})
	}
	var rejected *transport.RejectedError
	if errors.As(err, &rejected) {
		err = g.cfg.Explain(rejected)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if state != p.state && g.cfg.Identity.State().Catalog.HasQuorum(g.reportsLocked()) {
		g.hadQuorum = time.Now()
	}
	if state != p.state || address != p.address || !reflect.DeepEqual(report, p.report) {
		g.cfg.OnChange()
	}
	if p.err == nil {
		p.failing = time.Now()
	}
	p.address = address
	p.state = state
	p.report = report
	p.err = err
	p.finished = p.started
	p.rejected = rejected
	p.exchanged.Broadcast()
	if p.inCluster() {
		for _, other := range g.peers {
			other.displaced = other != p && (other.displaced || other.address == address)
		}
	}

	// A node that is stopping rejects requests until it closes its listener. That is part of a normal
	// restart, so it is logged only if it lasts, like the refused dials that follow it. The same goes for
	// the refusal of the next start.
	needsAttention := rejected != nil && rejected.Code != protocol.CodeFailed && rejected.Code != protocol.CodeUnconfirmed
	log := g.cfg.Logger
	switch {
	case err == nil && p.logged != "":
		p.logged = ""
		log.Info("peer connection restored", "peer", p.node, "address", address)
	case needsAttention && p.logged != fmt.Sprint(rejected.Code, rejected.ByPeer):
		p.logged = fmt.Sprint(rejected.Code, rejected.ByPeer)
		log.Warn("peer handshake rejected", "peer", p.node, "address", address, "err", err)
	case err != nil && p.logged == "" && time.Since(p.failing) >= unreachableLogDelay:
		p.logged = "unreachable"
		log.Warn("peer unreachable", "peer", p.node, "address", address, "err", err)
	}
}

// Reports returns the latest reports of this node and of the reachable peers.
func (g *Gate) Reports() catalog.Reports {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.reportsLocked()
}

func (g *Gate) reportsLocked() catalog.Reports {
	reports := catalog.Reports{g.node: g.self}
	for node, p := range g.peers {
		if p.inCluster() {
			reports[node] = p.report
		}
	}
	return reports
}

// Connected returns the value for catalog.Report.Connected.
func (g *Gate) Connected() (stores []catalog.StoreID) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, node := range slices.Sorted(maps.Keys(g.peers)) {
		if p := g.peers[node]; p.inCluster() {
			stores = append(stores, p.report.Store)
		}
	}
	return stores
}

// Refresh returns the report of this node, and new reports from those of the selected
// peers that respond within the timeout.
func (g *Gate) Refresh(ctx context.Context, timeout time.Duration, selected func(catalog.NodeID) bool) catalog.Reports {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// An exchange that is already running may return a report from before this call. So note how
	// many each peer has begun, and wait for a later one to finish.
	before := map[*peer]uint64{}
	g.mu.RLock()
	defer g.mu.RUnlock()
	for node, p := range g.peers {
		if selected(node) {
			before[p] = p.started
			wait.Notify(p.wakeup)
		}
	}
	reports := catalog.Reports{}
	for p, started := range before {
		for p.finished <= started && ctx.Err() == nil {
			exchanged := p.exchanged.Next()
			g.mu.RUnlock()
			wait.For(ctx, exchanged, timeout)
			g.mu.RLock()
		}
		if p.finished > started && p.inCluster() {
			reports[p.node] = p.report
		}
	}
	reports[g.node] = g.self
	return reports
}

// Resolve returns the address at which a peer last responded, or else the first to try.
//
// It fails if another peer has responded at that address since. Raft keeps one stream per address.
// Suppose that B stops and C takes its address. The messages for both would share a stream, and C
// would close it at each message for B.
func (g *Gate) Resolve(node catalog.NodeID) (string, error) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.peers[node]
	switch {
	case p == nil:
		return "", fmt.Errorf("node %d is not a peer", node)
	case p.displaced:
		return "", fmt.Errorf("another member has taken the address %s of node %d", p.address, node)
	}
	return p.address, nil
}

// Unreachable reports whether a node is known to be unable to take part in Raft.
func (g *Gate) Unreachable(node catalog.NodeID) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.peers[node]
	return p == nil || p.err != nil
}

// Report returns the latest report of a reachable peer, or the zero value.
func (g *Gate) Report(node catalog.NodeID) catalog.Report {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if p := g.peers[node]; p.inCluster() {
		return p.report
	}
	return catalog.Report{}
}

// Rejection returns the rejection that ended the last exchange with a node, or nil.
func (g *Gate) Rejection(node catalog.NodeID) *transport.RejectedError {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if p := g.peers[node]; p != nil {
		return p.rejected
	}
	return nil
}

// Peers returns the result of the last exchange with each peer, sorted by node ID. While the node looks
// for a cluster, it lists the seeds that do not answer.
func (g *Gate) Peers() (all []protocol.Peer) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	s := g.cfg.Identity.State()
	if s.Catalog == nil {
		all = slices.Clone(g.found.unanswered)
	}
	for _, node := range slices.Sorted(maps.Keys(g.peers)) {
		p := g.peers[node]
		m, _ := s.Catalog.Member(node)
		all = append(all, protocol.Peer{Node: node, Name: m.Name, Address: p.address, Reachable: p.state == peerConnected, Listed: g.cfg.Seeds.leadTo(p.address), Err: p.err})
	}
	return all
}
