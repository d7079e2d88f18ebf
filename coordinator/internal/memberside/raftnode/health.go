package raftnode

import (
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/statemachine"
)

// health tells which members are fit to lead: whether this node is slow, and whether its
// peers are reachable or slow. It is safe for concurrent use.
type health struct {
	election        time.Duration
	peerUnreachable func(statemachine.NodeID) bool // see Config.Unreachable
	peerSlow        func(statemachine.NodeID) bool // see Config.PeerSlow
	peerDraining    func(statemachine.NodeID) bool // see Config.PeerDraining

	slow atomic.Pointer[leadership.LatencySample] // set by latencyMonitor; nil unless this node is slow
}

func newHealth(cfg Config) *health {
	return &health{election: cfg.ElectionTimeout, peerUnreachable: cfg.Unreachable, peerSlow: cfg.PeerSlow, peerDraining: cfg.PeerDraining}
}

func (h *health) isSlow() bool { return h.slow.Load() != nil }

func (h *health) unreachable(id catalog.ReplicaID) bool { return h.peerUnreachable(id.Node()) }

// unfit reports whether a peer would give away any leadership that it received.
func (h *health) unfit(id catalog.ReplicaID) bool {
	return h.peerSlow(id.Node()) || h.peerDraining(id.Node())
}

// slackLatencies is the result of transferSlack on a slow node, in multiples of the node's
// latency.
const slackLatencies = 3

// transferSlack returns the time by which this node extends each time limit of a leadership
// transfer. It is 0 unless the node is slow.
func (h *health) transferSlack() time.Duration {
	report := h.slow.Load()
	if report == nil {
		return 0
	}
	return slackLatencies * min(report.Latency, h.election)
}
