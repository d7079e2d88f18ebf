package clustersim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/member/raftnode/raftwire"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/osutil"
)

// network adds to the faults of package memnet the loss and repetition of single Raft messages,
// which a stream cannot cause but Raft must tolerate. It also shows all of them to the monitor.
type network struct {
	*memnet.Network
	raftFrames atomic.Uint64 // sent so far
	monitor    *raftMonitor

	mu    sync.Mutex
	rng   *rand.Rand
	lost  []func(raftpb.Message) bool // each selects messages to drop
	lossy map[link]lossRates
}

// link is one direction between two addresses.
type link struct{ from, to string }

// lossRates are the probabilities that a frame of Raft messages is dropped, or else sent twice.
type lossRates struct{ drop, duplicate float64 }

func newNetwork(seed uint64, report func(violation string)) *network {
	return &network{
		Network: memnet.New(int64(seed)),
		monitor: newRaftMonitor(report),
		rng:     rand.New(rand.NewPCG(seed, 1)),
		lossy:   map[link]lossRates{},
	}
}

// lose drops the Raft messages for which lost returns true.
func (n *network) lose(lost func(raftpb.Message) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lost = append(n.lost, lost)
}

func (n *network) setLossRates(l link, rates lossRates) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lossy[l] = rates
}

// copies draws how often a frame is sent.
func (n *network) copies(l link) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	rates, ok := n.lossy[l]
	switch {
	case !ok:
		return 1
	case n.rng.Float64() < rates.drop:
		return 0
	case n.rng.Float64() < rates.duplicate:
		return 2
	}
	return 1
}

// intercept implements hooks.Env.InterceptRaft for p.
func (n *network) intercept(p *process, address, service string, frame []byte, send func([]byte) error) error {
	n.raftFrames.Add(1)
	l := link{from: p.address, to: address}
	switch {
	case p.Crashed.Load():
		return nil
	case service == protocol.ServiceSnapshot:
		n.monitor.observeSnapshot(l)
		return send(frame)
	}
	frame = n.inspect(frame)
	for range n.copies(l) {
		if err := send(frame); err != nil {
			return err
		}
	}
	return nil
}

// inspect shows the messages in a frame to the monitor, and returns it without the lost ones.
func (n *network) inspect(frame []byte) []byte {
	payload := frame[1:]
	switch raftwire.Type(frame[0]) {
	case raftwire.TypeRaft:
		var batch raftpb.MessageBatch
		raftpb.MustUnmarshal(&batch, payload)
		for _, m := range batch.Requests {
			n.monitor.observe(batch.DeploymentId, m)
		}
		batch.Requests = slices.DeleteFunc(batch.Requests, n.isLost)
		return append([]byte{frame[0]}, raftpb.MustMarshal(&batch)...)
	case raftwire.TypePing:
		return frame
	case raftwire.TypeSuspicion:
		return inspectSide(n, payload, n.monitor.observeSuspicion)
	case raftwire.TypeCommit:
		return inspectSide(n, payload, n.monitor.observeCommit)
	case raftwire.TypeHeartbeat:
		return inspectSide(n, payload, n.monitor.observeHeartbeat)
	case raftwire.TypeDiscovery:
		return inspectSide(n, payload, func(uint64, raftwire.Discovery) {})
	case raftwire.TypeConflict:
		return inspectSide(n, payload, n.monitor.observeConflict)
	}
	panic(fmt.Sprint("unknown frame type ", frame[0]))
}

// inspectSide is inspect for a frame of side messages.
func inspectSide[M raftwire.Routed](n *network, payload []byte, observe func(deployment uint64, m M)) []byte {
	batch, err := raftwire.Decode[M](payload)
	if err != nil {
		panic(err)
	}
	for _, m := range batch.Messages {
		observe(batch.Deployment, m)
	}
	batch.Messages = slices.DeleteFunc(batch.Messages, func(m M) bool { return n.isLost(asRaftMessage(m)) })
	return raftwire.Encode(batch)
}

// asRaftMessage returns a message with the route of a side message. Its type is the one that the
// recipient passes to Dragonboat, for heartbeats and leader discovery, and otherwise NoOP.
func asRaftMessage(side raftwire.Routed) raftpb.Message {
	route := side.Routing()
	m := raftpb.Message{Type: raftpb.NoOP, ShardID: uint64(route.Group), From: uint64(route.From), To: uint64(route.To)}
	switch side := side.(type) {
	case raftwire.Discovery:
		m.Type = raftpb.ReadIndex
	case raftwire.Heartbeat:
		m.Type = raftpb.Heartbeat
		m.Term = side.Term
		if side.Response {
			m.Type = raftpb.HeartbeatResp
		}
	}
	return m
}

func (n *network) isLost(m raftpb.Message) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.lost, func(selected func(raftpb.Message) bool) bool { return selected(m) })
}

// heal removes all faults. Stalled connections stay so, and the transport must replace them.
func (n *network) heal() {
	n.HealAll()
	n.SetLookup(nil)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lost = nil
	clear(n.lossy)
}

// monitoredHost is the network as one process sees it. It tells the monitor about refused dials.
type monitoredHost struct {
	*memnet.Host
	monitor *raftMonitor
}

func (h monitoredHost) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := h.Host.Dial(ctx, address)
	if errors.Is(err, osutil.ErrConnRefused) {
		h.monitor.observeDown(address)
	}
	return conn, err
}
