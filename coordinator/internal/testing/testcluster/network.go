package testcluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/osutil"
)

// Network adds to the faults of package memnet the loss and repetition of single Raft messages,
// which a stream cannot cause but Raft must tolerate. It also shows all of them to the monitor.
type Network struct {
	*memnet.Network // nil if the processes use TCP
	Monitor         *Monitor

	mu    sync.Mutex
	rng   *rand.Rand
	lost  []func(raftpb.Message) bool // each selects messages to drop
	lossy map[link]LossRates
}

// link is one direction between two addresses.
type link struct{ from, to string }

// LossRates are the probabilities that a frame of Raft messages is dropped, or else sent twice.
type LossRates struct{ Drop, Duplicate float64 }

// NewNetwork returns a network without faults. Its monitor may call report on any goroutine.
// If report is nil, Raft messages are neither checked nor lost.
func NewNetwork(seed uint64, report func(violation string)) *Network {
	return &Network{
		Network: memnet.New(int64(seed)),
		Monitor: newMonitor(report),
		rng:     rand.New(rand.NewPCG(seed, 1)),
		lossy:   map[link]LossRates{},
	}
}

// Lose drops the Raft messages for which lost returns true.
func (n *Network) Lose(lost func(raftpb.Message) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lost = append(n.lost, lost)
}

// SetLossRates sets the rates of one direction between two addresses.
func (n *Network) SetLossRates(from, to string, rates LossRates) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lossy[link{from, to}] = rates
}

// copies draws how often a frame is sent.
func (n *Network) copies(l link) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	rates, ok := n.lossy[l]
	switch {
	case !ok:
		return 1
	case n.rng.Float64() < rates.Drop:
		return 0
	case n.rng.Float64() < rates.Duplicate:
		return 2
	}
	return 1
}

// interceptRaft implements hooks.Env.InterceptRaft.
func (p *Process) interceptRaft(address, service string, frame []byte, send func([]byte) error) error {
	n := p.Node.network
	l := link{from: p.Address, to: address}
	switch {
	case p.killed.Load():
		return nil
	case service == protocol.ServiceSnapshot:
		n.Monitor.observeSnapshot(l)
		return send(frame)
	}
	frame = n.inspect(frame, p.synced)
	for range n.copies(l) {
		if err := send(frame); err != nil {
			return err
		}
	}
	return nil
}

// inspect shows the messages in a frame to the monitor, and returns it without the lost ones.
func (n *Network) inspect(frame []byte, sender *syncedLogs) []byte {
	payload := frame[1:]
	switch raftnode.FrameType(frame[0]) {
	case raftnode.FrameRaft:
		var batch raftpb.MessageBatch
		raftpb.MustUnmarshal(&batch, payload)
		for _, m := range batch.Requests {
			n.Monitor.observe(batch.DeploymentId, m)
			sender.checkSent(m)
		}
		batch.Requests = slices.DeleteFunc(batch.Requests, n.isLost)
		return append([]byte{frame[0]}, raftpb.MustMarshal(&batch)...)
	case raftnode.FramePing:
		return frame
	case raftnode.FrameSuspicion:
		return inspectSide(n, payload, n.Monitor.observeSuspicion)
	case raftnode.FrameCommit:
		return inspectSide(n, payload, n.Monitor.observeCommit)
	case raftnode.FrameHeartbeat:
		return inspectSide(n, payload, n.Monitor.observeHeartbeat)
	}
	panic(fmt.Sprint("unknown frame type ", frame[0]))
}

// inspectSide is inspect for a frame of side messages.
func inspectSide[M raftnode.RoutedMessage](n *Network, payload []byte, observe func(deployment uint64, m M)) []byte {
	batch, err := raftnode.DecodeSideBatch[M](payload)
	if err != nil {
		panic(err)
	}
	for _, m := range batch.Messages {
		observe(batch.Deployment, m)
	}
	batch.Messages = slices.DeleteFunc(batch.Messages, func(m M) bool { return n.isLost(asRaftMessage(m)) })
	return raftnode.EncodeSideBatch(batch)
}

// asRaftMessage returns a message with the route of a side message. Its type is the one that the
// recipient passes to Dragonboat, for heartbeats, and otherwise NoOP.
func asRaftMessage(side raftnode.RoutedMessage) raftpb.Message {
	route := side.Routing()
	m := raftpb.Message{Type: raftpb.NoOP, ShardID: uint64(route.Group), From: uint64(route.From), To: uint64(route.To)}
	if side, ok := side.(raftnode.HeartbeatMessage); ok {
		m.Type = raftpb.Heartbeat
		m.Term = side.Term
		if side.Response {
			m.Type = raftpb.HeartbeatResp
		}
	}
	return m
}

func (n *Network) isLost(m raftpb.Message) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.lost, func(selected func(raftpb.Message) bool) bool { return selected(m) })
}

// HealAll removes all faults. Stalled connections stay so, and the transport must replace them.
func (n *Network) HealAll() {
	n.Network.HealAll()
	n.SetLookup(nil)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lost = nil
	clear(n.lossy)
}

// monitoredHost is the network as one process sees it. It tells the monitor about refused dials.
type monitoredHost struct {
	*memnet.Host
	monitor *Monitor
}

func (h monitoredHost) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := h.Host.Dial(ctx, address)
	if errors.Is(err, osutil.ErrConnRefused) {
		h.monitor.observeDown(address)
	}
	return conn, err
}
