package raftnode

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/liveness"
	"github.com/palisade-go/palisade/coordinator/internal/liveness/silence"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftnode/raftwire"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// leaderMonitors finds the leaders that have become silent; see package silence. It has one monitor
// for each peer, however many groups that peer leads. It is safe for concurrent use.
//
// A monitor runs while a proposal or read of this node waits for its peer. That alone would not
// replace a leader:
//
//  1. Leader A freezes. Only follower B has requests, so only B finds A silent.
//  2. Follower C has no reason to ping A. B is a minority, and must wait for the election timeout.
//
// So while its ping is overdue, B asks the other voters to check A. Each of them pings A itself, and
// relies only on its own result.
//
// A suspicion counts as such a request too, because its sender may have made none. Suppose that A
// also leads a group with the voters C and D. C has found A silent because B asked, and pings no
// more. Only C's suspicion then tells D to check A. The same holds for C if B's request was
// canceled before the ping was overdue.
type leaderMonitors struct {
	groups  groupTable
	senders *senders
	timing  silence.Timing
	start   time.Time       // origin of the timestamps in pings
	silent  chan<- struct{} // wakes failoverLoop
	peers   sync.Map        // statemachine.NodeID to *leaderMonitor
}

// leaderMonitor watches one peer.
type leaderMonitor struct {
	*liveness.Monitor
	owner *leaderMonitors
	node  statemachine.NodeID

	requests atomic.Int64 // proposals and reads that wait for the peer
	asked    atomic.Bool  // another follower has asked for a check, and no ping has been sent since

	frames        atomic.Uint64                    // received from the peer
	stream        atomic.Pointer[transport.Stream] // of the last of them
	lastRoundTrip atomic.Int64                     // a time.Duration; see roundTrip
}

func newLeaderMonitors(cfg Config, groups groupTable, senders *senders, silent chan<- struct{}) *leaderMonitors {
	return &leaderMonitors{
		groups:  groups,
		senders: senders,
		timing:  silence.ForLeader(cfg.ElectionTimeout),
		start:   time.Now(),
		silent:  silent,
	}
}

// get returns the monitor of a peer, and creates it if necessary.
func (ms *leaderMonitors) get(node statemachine.NodeID) *leaderMonitor {
	if m, ok := ms.peers.Load(node); ok {
		return m.(*leaderMonitor)
	}
	m := &leaderMonitor{owner: ms, node: node}
	m.Monitor = liveness.NewMonitor(ms.senders.ctx, ms.timing, liveness.Peer{
		Waiting:   func() bool { return m.requests.Load() > 0 || m.asked.Load() },
		Received:  m.received,
		RoundTrip: m.roundTrip,
		Ping:      m.ping,
		OnSilent:  func() { wait.Notify(ms.silent) },
	})
	stored, _ := ms.peers.LoadOrStore(node, m)
	return stored.(*leaderMonitor)
}

// ofLeader returns the monitor of r's leader, or nil if r leads or knows no leader.
func (ms *leaderMonitors) ofLeader(r *replica) *leaderMonitor {
	leader, leads := r.leader.get()
	if leads || leader.Leader == 0 {
		return nil
	}
	return ms.get(leader.Leader)
}

// beginRequest records that a request waits for r's leader. The caller must call endRequest on the
// result, which may be nil.
func (ms *leaderMonitors) beginRequest(r *replica) *leaderMonitor {
	m := ms.ofLeader(r)
	if m != nil {
		m.requests.Add(1)
		m.Wake()
	}
	return m
}

func (m *leaderMonitor) endRequest() {
	if m != nil {
		m.requests.Add(-1)
	}
}

// recordFrame records that a frame of protocol.ServiceRaft has arrived on a stream.
func (ms *leaderMonitors) recordFrame(stream *transport.Stream) {
	m := ms.get(statemachine.NodeID(stream.Peer().Node))
	m.frames.Add(1)
	m.stream.Store(stream)
}

// receive handles a message that another node's leaderMonitors has sent. It runs on the goroutine
// that reads the stream, so an answer waits neither for the disk nor for Dragonboat.
func (ms *leaderMonitors) receive(from statemachine.NodeID, p raftwire.Ping) {
	switch {
	case p.Check != 0:
		ms.check(p.Check)
	case p.Response:
		ms.get(from).Answered(time.Since(ms.start) - p.Sent)
	default:
		out := outbox[raftwire.Ping]{}
		out.add(from, raftwire.Ping{To: from, Liveness: true, Response: true, Sent: p.Sent})
		out.send(ms.senders)
	}
}

// check pings a peer as soon as it is quiet, if it leads one of this node's groups.
func (ms *leaderMonitors) check(node statemachine.NodeID) {
	for r := range ms.groups.replicas {
		if ms.checkLeaderOf(r, node) {
			return
		}
	}
}

// checkLeaderOf pings a peer as soon as it is quiet, if it is r's leader. It reports whether it is.
func (ms *leaderMonitors) checkLeaderOf(r *replica, node statemachine.NodeID) bool {
	m := ms.ofLeader(r)
	if m == nil || m.node != node {
		return false
	}
	m.asked.Store(true)
	m.Wake()
	return true
}

// received implements liveness.Peer.Received. It also changes while a large frame is arriving.
func (m *leaderMonitor) received() uint64 {
	count := m.frames.Load()
	if stream := m.stream.Load(); stream != nil {
		count += stream.Reads()
	}
	return count
}

// roundTrip implements liveness.Peer.RoundTrip. Without a stream, a ping must first wait for a dial.
func (m *leaderMonitor) roundTrip() time.Duration {
	const dialRoundTrips = 3
	senders := m.owner.senders
	if address, err := senders.cfg.Resolve(m.node); err == nil {
		if roundTrip := senders.get(address).roundTrip.Load(); roundTrip > 0 {
			m.lastRoundTrip.Store(roundTrip)
			return time.Duration(roundTrip)
		}
	}
	return (dialRoundTrips + 1) * time.Duration(m.lastRoundTrip.Load())
}

// ping implements liveness.Peer.Ping.
//
// Only a node that has requests asks others for a check. If a node that was asked did so too, two
// followers of a slow leader could keep each other pinging after the last request.
func (m *leaderMonitor) ping(overdue bool) {
	ms := m.owner
	m.asked.Store(false)
	out := outbox[raftwire.Ping]{}
	out.add(m.node, raftwire.Ping{To: m.node, Liveness: true, Sent: time.Since(ms.start)})
	if overdue && m.requests.Load() > 0 {
		for r := range ms.groups.replicas {
			if leader, _ := r.leader.get(); leader.Leader != m.node {
				continue
			}
			for _, voter := range r.otherVoters() {
				if to := voter.Node(); out[to] == nil {
					out.add(to, raftwire.Ping{To: to, Liveness: true, Check: m.node})
				}
			}
		}
	}
	out.send(ms.senders)
}
