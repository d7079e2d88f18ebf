package raftnode

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// pinger sends a ping to each peer at regular intervals, however many groups they share. Unlike a
// heartbeat, a ping waits neither for the disk nor for Dragonboat. Pings have three purposes:
//
//   - A peer from which nothing arrives is silent; see protocol.PeerSilence. If it leads,
//     failoverLoop replaces it. Otherwise failoverLoop does not wait for its suspicion.
//   - They carry the samples and round-trip times for latencyMonitor, and the scheduling delays.
//   - They keep the streams between followers open. A dial takes three round trips, and an election
//     only two. Suppose that B campaigns and dials C, and that C then dials B to answer. With 280
//     ms between them, the answer arrives after two seconds, by which time both have campaigned
//     again.
//
// Pings between all members would take half the CPU time of an idle cluster. So a node that leads
// no group, writes no entries and hears from a peer that is not idle becomes idle. It pings rarely,
// and is never found silent. A write ends that state. No timer is needed to notice one, because the
// pinger still runs to check that peer.
//
// It is safe for concurrent use.
type pinger struct {
	groups     groupTable
	senders    *senders
	election   time.Duration
	scheduling *clock.SchedulingMonitor
	silent     chan<- struct{} // wakes failoverLoop
	elected    chan struct{}   // wakes run, because a new leader must not remain idle
	start      time.Time       // origin of the timestamps in pings

	mu    sync.Mutex
	peers map[statemachine.NodeID]*pingedPeer
}

const (
	// idlePingIntervals makes an idle node ping about once per election timeout; see
	// protocol.PingInterval.
	idlePingIntervals = 14
	// A node with more than maxIdlePeers is never idle. In a group of five, leader A and follower B
	// can freeze together. If B were not found silent, the others would wait for its suspicion.
	maxIdlePeers = 2
)

// pingedPeer is what has arrived from one peer.
type pingedPeer struct {
	silence *protocol.PeerSilence
	stream  *netstream.Stream // of the last frame; may be nil
	reads   uint64            // stream.Reads when data last arrived from the peer

	ping         PingMessage // the last one
	arrived      time.Time   // of ping; zero once it has been echoed
	delayExpires time.Time   // when ping.SchedulingDelay stops counting

	lastRoundTrip time.Duration // see pinger.roundTripLocked
}

func newPinger(cfg Config, groups groupTable, senders *senders, silent chan<- struct{}) *pinger {
	return &pinger{
		groups:     groups,
		senders:    senders,
		election:   cfg.ElectionTimeout,
		scheduling: cfg.Scheduling,
		silent:     silent,
		elected:    make(chan struct{}, 1),
		start:      time.Now(),
		peers:      map[statemachine.NodeID]*pingedPeer{},
	}
}

// run sends pings, finds silent peers and drives the two monitors until ctx ends.
func (p *pinger) run(ctx context.Context, latency *latencyMonitor, starvation *starvationMonitor) {
	interval := protocol.PingInterval(p.election)
	nextPing := time.Now()
	nextCleanup := nextPing
	due := nextPing
	wasIdle := false // at the last ping
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-p.elected:
		}
		now := time.Now()
		late := now.Sub(due)
		peers := p.groups.peers()
		withSelf, withoutSelf := p.peerDelays(now)
		if len(peers) > 0 { // a spare learns the delay from responses
			p.scheduling.SetPeerDelay(withSelf)
		}
		latency.detector.Tolerate(clock.CommitTime(withoutSelf))
		latency.step(now, late)
		starvation.step(now, p.scheduling.Delay())
		nextCheck := p.findSilent(peers, now, late)
		hearsActivePeer := !nextCheck.IsZero()
		idle := len(peers) <= maxIdlePeers && hearsActivePeer && !latency.measuring && !p.groups.leadsAny()
		if wasIdle && !idle {
			nextPing = now
		}
		if overdue := now.Sub(nextPing); overdue >= 0 {
			p.send(peers, latency, idle)
			wasIdle = idle
			if now.After(nextCleanup) { // the senders of all peers have just been used
				p.senders.stopUnused()
				nextCleanup = now.Add(p.election)
			}
			// Keep the phase. A timer that started whenever a CPU quota resumed the process would
			// measure only the end of each pause.
			nextPing = now.Add(interval - overdue%interval)
			if idle {
				nextPing = now.Add(idlePingIntervals * interval)
			}
		}
		due = nextPing
		if hearsActivePeer && nextCheck.Before(due) {
			due = nextCheck
		}
		timer.Reset(time.Until(due))
	}
}

// send pings the peers, and passes the pings that they have sent since the last call to latency.
func (p *pinger) send(peers map[statemachine.NodeID]bool, latency *latencyMonitor, idle bool) {
	out := outbox[PingMessage]{}
	p.mu.Lock()
	for node := range peers {
		ping := PingMessage{To: node, Sent: time.Since(p.start), Idle: idle, SchedulingDelay: p.scheduling.Delay()}
		latency.addSample(&ping)
		if peer := p.peerLocked(node); !peer.arrived.IsZero() {
			ping.Echo = peer.ping.Sent + time.Since(peer.arrived)
			latency.receive(node, peer.ping, peer.arrived.Sub(p.start))
			peer.arrived = time.Time{}
		}
		out.add(node, ping)
	}
	p.mu.Unlock()
	out.send(p.senders)
}

// findSilent wakes failoverLoop if a peer has become silent. It returns the time of the next check,
// or zero if no peer can become silent. late is as in protocol.PeerSilence.Check.
func (p *pinger) findSilent(peers map[statemachine.NodeID]bool, now time.Time, late time.Duration) (next time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for node, peer := range p.peers {
		if !peers[node] {
			delete(p.peers, node)
			continue
		}
		if peer.ping.Idle {
			continue
		}
		// Part of a large frame has arrived, or the stream's empty frame. Use the time of that
		// read. Suppose that the peer sends an empty frame and freezes, and this check runs 170 ms
		// later. With the time of the check, the limit would start 170 ms late, and would also
		// grow, as after a false alarm.
		if peer.stream != nil && peer.stream.Reads() != peer.reads {
			peer.reads = peer.stream.Reads()
			peer.silence.Heard(peer.stream.LastRead())
		}
		peer.silence.SetSchedulingDelay(now, p.scheduling.QuorumDelay())
		deadline, becameSilent := peer.silence.Check(now, late, p.roundTripLocked(node))
		if becameSilent {
			wait.Notify(p.silent)
		}
		if !deadline.IsZero() && (next.IsZero() || deadline.Before(next)) {
			next = deadline
		}
	}
	return next
}

// roundTripLocked returns the round-trip time to a peer, as measured by the handshake of the stream
// to it. If that stream has broken, so may the peer's, and its pings must first wait for a dial.
func (p *pinger) roundTripLocked(node statemachine.NodeID) time.Duration {
	const dialRoundTrips = 3
	peer := p.peers[node]
	if address, err := p.senders.cfg.Resolve(node); err == nil {
		if roundTrip := p.senders.get(address).roundTrip.Load(); roundTrip > 0 {
			peer.lastRoundTrip = time.Duration(roundTrip)
			return peer.lastRoundTrip
		}
	}
	return (dialRoundTrips + 1) * peer.lastRoundTrip
}

// peerLocked returns the record of a peer, and creates it if necessary.
func (p *pinger) peerLocked(node statemachine.NodeID) *pingedPeer {
	if p.peers[node] == nil {
		p.peers[node] = &pingedPeer{silence: protocol.NewPeerSilence(p.election)}
	}
	return p.peers[node]
}

// recordFrame records that a frame of protocol.ServiceRaft has arrived on a stream.
func (p *pinger) recordFrame(stream *netstream.Stream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	peer := p.peerLocked(statemachine.NodeID(stream.Peer().Node))
	if stream != peer.stream || peer.ping.Idle { // the peer has been idle or may have restarted, which was no pause
		peer.silence.Restart(time.Now())
		peer.stream = stream
	}
	peer.reads = stream.Reads()
	peer.silence.Heard(time.Now())
}

// receive records a ping from a peer.
func (p *pinger) receive(from statemachine.NodeID, ping PingMessage) {
	p.mu.Lock()
	defer p.mu.Unlock()
	peer := p.peerLocked(from)
	peer.ping = ping
	peer.arrived = time.Now()
	peer.ping.SchedulingDelay = min(ping.SchedulingDelay, clock.MaxSchedulingDelay)
	peer.delayExpires = peer.arrived.Add(p.delayLifetime(peer.ping))
}

// delayLifetime returns how long the scheduling delay in a ping counts. That is twice the time
// until the next ping. For a leader that is not starved, it must be well below the election
// timeout:
//
//  1. Leader A and follower B are not starved, but C is. A fails.
//  2. A's delay still counts, so B's election timer expires, and C refuses B's PreVote request.
//  3. C suspects A too, but Dragonboat ignores the early campaign of a replica in PreVote. The
//     group waits for B's next timeout, which C's delay has extended by then.
func (p *pinger) delayLifetime(ping PingMessage) time.Duration {
	interval := protocol.PingInterval(p.election)
	if ping.Idle {
		interval *= idlePingIntervals
	}
	return 2 * (interval + clock.CommitTime(ping.SchedulingDelay))
}

// peerDelays returns the scheduling delay of the slowest peer in the fastest quorum with this node,
// and in the fastest one without it. Those are the lower and upper medians of the peers that still
// send pings.
//
// The first extends the election timeout. The node's own delay would not suffice: if leader A is
// idle, and B and C are starved, A would step down for lack of responses. The longest delay would
// be too much: if only A is starved and then fails, B and C must not wait longer to replace it.
func (p *pinger) peerDelays(now time.Time) (withSelf, withoutSelf time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var delays []time.Duration
	for _, peer := range p.peers {
		if now.Before(peer.delayExpires) {
			delays = append(delays, peer.ping.SchedulingDelay)
		}
	}
	if len(delays) == 0 {
		return 0, 0
	}
	slices.Sort(delays)
	return delays[(len(delays)-1)/2], delays[len(delays)/2]
}

// silentSince returns when a peer was found silent, or the zero time if it is not silent.
func (p *pinger) silentSince(node statemachine.NodeID) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.peerLocked(node).silence.SilentSince()
}
