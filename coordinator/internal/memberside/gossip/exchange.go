package gossip

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/admission"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

// This file dials each peer, and exchanges reports with it.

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
)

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
	var r *netstream.RejectedError
	stopped := errors.As(err, &r) && r.ByPeer && (r.Code == protocol.CodeFailed || r.Code == protocol.CodeStorageFailed)
	if stopped || errors.Is(err, netstream.ErrRefused) {
		return peerDown
	}
	return peerUnreachable
}

// dial tries each known address of p. If all fail, it returns the first rejection, or else
// the error from the address at which p last responded. Any other address that leads to another
// node is just outdated, and does not count as a rejection. If p.moveTo interrupts dial, it returns
// neither a stream nor an error.
func (g *Gate) dial(ctx context.Context, p *peer) (_ *netstream.Stream, address string, failure error) {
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
			err = about(reached, address, admission.Reject(protocol.CodeAddress, "address %s of %s leads to another process", address, g.Label(p.node)))
		}
		if !errors.Is(failure, netstream.ErrRejected) && (address == p.address || errors.Is(err, netstream.ErrRejected)) {
			failure = err
		}
	}
	if ctx.Err() != nil {
		return nil, "", nil
	}
	return nil, "", failure
}

// about sets the peer of a rejection, and returns the rejection.
func about(node uint64, address string, r *netstream.RejectedError) error {
	r.Peer = transport.Identity{Node: node}
	r.Address = address
	return r
}

// exchangeLoop exchanges reports until the stream fails. If the stream is expiring, it returns the
// replacement. It returns neither that nor an error if p.redial asks for a new stream.
//
// An exchange has no time limit, because a large catalog on a slow link can take any time. The
// transport ends the stream if the peer becomes silent.
func (g *Gate) exchangeLoop(ctx context.Context, p *peer, stream *netstream.Stream, address string) (*netstream.Stream, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	stream.CloseOnDone(ctx)
	g.observeStream(stream)
	responses := make(chan message)
	g.wg.Go(func() { fail(g.receiveLoop(ctx, stream, responses)) })
	replacement := make(chan *netstream.Stream)
	g.wg.Go(func() { g.dialReplacement(ctx, stream, address, replacement) })

	request := message{Peers: g.recordedStarts()}
	var sent *catalog.Catalog
	// A new stream always gets one exchange. Suppose that p.report is still that of another store,
	// so each request of the listed one sets p.redial. If this node closed the stream at once, the
	// peer would react with another request, which arrives during the next dial, and so on.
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
		// If the response shows that the peer lacks this node's catalog, each request carries it.
		// Only the first is sent at once. A peer in another cluster never adopts it, and the two
		// nodes would otherwise exchange reports without pause.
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

// dialReplacement sends a new stream to the same node before the certificates of old expire. The
// peer would otherwise count as unreachable from the expiry until the next exchange.
func (g *Gate) dialReplacement(ctx context.Context, old *netstream.Stream, address string, replacement chan<- *netstream.Stream) {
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
func (g *Gate) receiveLoop(ctx context.Context, stream *netstream.Stream, responses chan<- message) error {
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
// A spare polls only while the cluster needs one, or p cannot dial it. If it is chosen, the members
// dial it. If a member goes, the spare's own report changes, which starts an exchange with the
// others.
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
	rejection := &netstream.RejectedError{ByPeer: true, Code: m.Code, Reason: m.Reason}
	if m.Code == protocol.CodeFailed || m.Code == protocol.CodeStorageFailed {
		return about(node, address, rejection) // it may be a refused copy, so record nothing
	}
	// Check the peer's start before believing its catalog or its rejection, which can stop this
	// node. If the peer runs from a copy of its store, they may come from a different history. One
	// restored member could then stop every healthy member that it talks to.
	sender := g.sender(p.node, m)
	r := g.checkStart(sender)
	// With CodeDiverged, each side takes the other for a copy. The one that has just started stops.
	// One that has worked together with p does not.
	if r != nil && m.Code == protocol.CodeDiverged && g.isFirstContact(p, address) {
		g.Stop()
		g.cfg.OnRejected(rejection)
		return about(node, address, rejection)
	}
	if r != nil {
		return about(node, address, r)
	}
	admitted := admission.IsAdmitted(g.cfg.Identity.State(), sender)
	if m.Code != 0 {
		err := about(node, address, rejection)
		if admitted && g.view().MustStop(p.node, m.Code) {
			g.Stop()
			g.cfg.OnRejected(rejection)
		} else {
			g.offerCatalog(p.node, m)
		}
		return err
	}
	g.cfg.Clocks.Observe(p.node, m.Clock)
	g.mu.Lock()
	if p.dialError != m.DialError {
		p.dialError = m.DialError
		g.cfg.OnChange()
	}
	if admitted {
		p.admitted = sender.Introduction
	}
	g.mu.Unlock()
	g.offerCatalog(p.node, m)
	report := g.trustedReport(p.node, m)
	view := g.view()
	if r := view.CheckCluster(m.Report); r != nil {
		g.record(p, peerForeign, p.address, report, about(node, address, r))
	} else if r := view.CheckStore(p.node, m.Report); r != nil {
		g.record(p, peerUnadmitted, address, report, about(node, address, r))
	} else {
		g.record(p, peerConnected, address, report, nil)
	}
	return nil
}
