package clustersim

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"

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

// inspect shows a frame of Raft messages to the monitor, and returns it without the lost ones.
func (n *network) inspect(frame []byte) []byte {
	var batch raftpb.MessageBatch
	raftpb.MustUnmarshal(&batch, frame)
	n.monitor.observe(batch)
	n.mu.Lock()
	lost := n.lost
	n.mu.Unlock()
	if len(lost) == 0 {
		return frame
	}
	for _, selected := range lost {
		batch.Requests = slices.DeleteFunc(batch.Requests, selected)
	}
	return raftpb.MustMarshal(&batch)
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
