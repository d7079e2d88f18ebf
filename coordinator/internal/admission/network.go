package admission

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

type gatedNetwork struct {
	transport.Network
	gate *Gate
}

// Network wraps inner, the network created with g.Endpoint, for use by Raft.
// Until this node is admitted, dials block and incoming frames are dropped.
// Frames from a peer's earlier incarnations are rejected, as is all traffic after
// Stop.
func (g *Gate) Network(inner transport.Network) transport.Network {
	return &gatedNetwork{Network: inner, gate: g}
}

// Listen implements transport.Network.
func (n *gatedNetwork) Listen(address string, h transport.Handler) (io.Closer, error) {
	return n.Network.Listen(address, &gatedHandler{gate: n.gate, handler: h})
}

// Dial implements transport.Network.
func (n *gatedNetwork) Dial(ctx context.Context, from, to string, kind transport.Kind) (transport.Conn, error) {
	select {
	case <-n.gate.admitted:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if n.gate.isStopped() {
		return nil, errStopped
	}
	conn, err := n.Network.Dial(ctx, from, to, kind)
	n.gate.recordDial(to, err)
	if err != nil {
		return nil, err
	}
	return &gatedConn{Conn: conn, gate: n.gate}, nil
}

// gatedConn fails sends after Gate.Stop.
type gatedConn struct {
	transport.Conn
	gate *Gate
}

// Send implements transport.Conn.
func (l *gatedConn) Send(frame []byte) error {
	if l.gate.isStopped() {
		return errStopped
	}
	return l.Conn.Send(frame)
}

var errStopped = errors.New("admission: node stopped")

// gatedHandler filters incoming frames.
type gatedHandler struct {
	gate    *Gate
	handler transport.Handler
}

var errNotAdmitted = errors.New("admission: this node has not been admitted")

// Receive implements transport.Handler.
func (d *gatedHandler) Receive(from transport.Peer, kind transport.Kind, frame []byte) error {
	if d.gate.isStopped() {
		return errStopped
	}
	if err := d.gate.checkCurrent(from); err != nil {
		return err
	}
	switch {
	case d.gate.Admitted():
		return d.handler.Receive(from, kind, frame)
	case kind == transport.KindSnapshot:
		// If the chunk were dropped silently, the sender would wait for the snapshot to
		// complete.
		return errNotAdmitted
	}
	return nil
}

const probeTimeout = 5 * time.Second

// Run probes all peers over inner, the network created with g.Endpoint, and opens
// the gate once all of them have accepted this node. It blocks until ctx ends or
// the gate stops.
//
// Probing continues after admission. This keeps PeerStates current and reveals a
// permanent rejection even without Raft traffic. Other rejections are retried,
// since causes such as a wrong address can be fixed.
func (g *Gate) Run(ctx context.Context, inner transport.Network) {
	var first, probes sync.WaitGroup
	for node := range g.peers {
		first.Add(1)
		probes.Go(func() {
			accepted := sync.OnceFunc(first.Done)
			defer accepted() // unblock Run on shutdown
			g.probe(ctx, inner, node, accepted)
		})
	}
	first.Wait()
	if ctx.Err() == nil && !g.isStopped() && !g.Admitted() {
		g.open(ctx)
	}
	probes.Wait()
}

// open persists the admission, retrying on errors, and then opens the gate.
func (g *Gate) open(ctx context.Context) {
	for {
		err := g.cfg.Peers.Admit()
		if err == nil {
			g.cfg.Logger.Info("node admitted by all peers")
			close(g.admitted)
			return
		}
		g.cfg.Logger.Error("cannot persist admission", "err", err)
		if !g.sleep(ctx, g.cfg.RetryInterval) {
			return
		}
	}
}

// probe dials a peer periodically and calls accepted after each successful
// handshake.
func (g *Gate) probe(ctx context.Context, inner transport.Network, node statemachine.NodeID, accepted func()) {
	self, to := g.cfg.Addresses[statemachine.NodeID(g.cfg.Self.Node)], g.cfg.Addresses[node]
	for {
		bounded, cancel := context.WithTimeout(ctx, probeTimeout)
		conn, err := inner.Dial(bounded, self, to, transport.KindRaft)
		cancel()
		g.recordDial(to, err)
		pause := g.cfg.RetryInterval
		if err == nil {
			// Only the handshake is needed.
			_ = conn.Close()
			accepted()
			pause = g.cfg.ProbeInterval
		}
		if !g.sleep(ctx, pause) {
			return
		}
	}
}

// sleep waits for d. It returns false if ctx ends or the gate stops first.
func (g *Gate) sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-g.stopped:
	case <-ctx.Done():
	}
	return false
}
