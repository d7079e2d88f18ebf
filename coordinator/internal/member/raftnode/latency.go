package raftnode

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/leadership/outlier"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftnode/raftwire"
	"github.com/palisade-go/palisade/statemachine"
)

// Slow reports whether this node is persistently much slower than its peers; see package
// outlier. A slow node lets others campaign first. Slow never blocks.
func (n *Node) Slow() bool { return n != nil && n.health.isSlow() }

// latencyMonitor drives the node's outlier.Detector. It measures in rounds of one election
// timeout. In each round it pings the peers and finds the longest log write, apply and timer
// delay. A write to the log starts a round, so a healthy, idle node uses no timer and sends
// nothing.
type latencyMonitor struct {
	groups   groupTable
	engine   *engine
	health   *health
	timing   timing
	log      *slog.Logger
	onChange func()
	writes   *writeMonitor
	pings    <-chan receivedPing
	senders  *senders

	detector *outlier.Detector
	start    time.Time // origin of the timestamps in pings
	// overrun is the time by which the last round ended late. The next round is shorter by
	// that much. Otherwise a process that is often paused would complete fewer rounds, and
	// the pauses would delay their own detection.
	overrun time.Duration
}

const (
	// pingQueue has room for a request and a response from every member.
	pingQueue = 2 * catalog.MaxMembers
	// idleProbeElections is the time between the empty batches that a slow, idle node
	// proposes to measure itself, in election timeouts.
	idleProbeElections = 60
)

func newLatencyMonitor(n *Node, writes *writeMonitor, pings <-chan receivedPing) *latencyMonitor {
	return &latencyMonitor{
		groups:   n.groups,
		engine:   n.engine,
		health:   n.health,
		timing:   n.cfg.timing(),
		log:      n.cfg.Logger,
		onChange: n.cfg.OnChange,
		writes:   writes,
		pings:    pings,
		senders:  n.senders,
		detector: outlier.New(n.cfg.ElectionTimeout),
		start:    time.Now(),
	}
}

func (l *latencyMonitor) run(ctx context.Context) {
	busy := false
	for ctx.Err() == nil {
		if !busy {
			l.awaitWrite(ctx)
		}
		busy = l.round(ctx)
	}
}

// awaitWrite blocks until a write to the log begins.
//
// A node that is slow, or whose detector is undecided, needs further rounds even if the
// cluster is idle. If no write begins in time, such a node causes one: it proposes an empty
// batch, which every replica of the group must write and apply. If it has no peers, it
// returns instead, and round resets the detector.
func (l *latencyMonitor) awaitWrite(ctx context.Context) {
	if !l.health.isSlow() && !l.detector.Undecided() {
		l.serve(ctx, nil, l.writes.begun)
		return
	}
	idle := idleProbeElections * l.timing.election
	delay := idle
	if l.detector.Undecided() {
		delay = l.timing.tick()
	}
	for {
		timedOut := l.serve(ctx, time.After(delay), l.writes.begun)
		if !timedOut || len(l.groups.peers()) == 0 {
			return
		}
		replicas := slices.Collect(l.groups.replicas)
		if i := slices.IndexFunc(replicas, l.health.leaderAvailable); i >= 0 {
			probe, _ := statemachine.AppendBatch(nil, statemachine.Batch{}) // an empty batch is valid
			l.engine.propose(replicas[i].group, probe, l.timing.requestTimeout(), func(error) {})
		}
		delay = idle
	}
}

// serve handles pings and sends extra heartbeats until timeout or stop is ready, or ctx
// ends. Either channel may be nil. It reports whether timeout was the cause.
func (l *latencyMonitor) serve(ctx context.Context, timeout <-chan time.Time, stop <-chan struct{}) bool {
	for {
		select {
		case p := <-l.pings:
			l.handlePing(p)
		case <-l.writes.delayed:
			l.sendExtraHeartbeats()
		case <-timeout:
			return true
		case <-stop:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// round measures for one election timeout, passes the result to the detector and updates
// health.slow. It reports whether a log write or an apply is still running, in which case
// the next round starts at once.
func (l *latencyMonitor) round(ctx context.Context) (busy bool) {
	l.pingPeers()
	var scheduling, apply time.Duration
	end := time.Now().Add(l.timing.election - l.overrun)
	for time.Now().Before(end) {
		// A fixed interval could stay in phase with the period of a CPU quota.
		interval := rand.N(2 * l.timing.tick())
		due := time.Now().Add(min(interval, time.Until(end)))
		if !l.serve(ctx, time.After(time.Until(due)), nil) {
			return false
		}
		scheduling = max(scheduling, time.Since(due))
	}
	maxOverrun := l.timing.election / 2
	l.overrun = min(time.Since(end), maxOverrun)
	select {
	case <-l.writes.begun: // a write that began in this round must not start another
	default:
	}
	write, busy := l.writes.takeLongest()
	for r := range l.groups.replicas {
		longest, running := r.machine.applying.TakeLongest()
		apply = max(apply, longest)
		busy = busy || running
	}
	network := l.detector.EndRound(max(scheduling, write, apply))
	if len(l.groups.peers()) == 0 {
		l.detector = outlier.New(l.timing.election)
	}

	if sample := l.detector.Sample(); sample.Slow {
		if l.health.slow.Swap(&sample) == nil {
			l.log.Warn("node is much slower than its peers; avoiding leadership",
				"log_write", write, "apply", apply, "scheduling", scheduling, "round_trip", network)
			l.onChange()
		}
	} else if l.health.slow.Swap(nil) != nil {
		l.log.Info("node is no longer slower than its peers")
		l.onChange()
	}
	return busy
}

// receivedPing is a ping and its authenticated sender.
type receivedPing struct {
	raftwire.Ping
	from statemachine.NodeID
}

func (l *latencyMonitor) handlePing(p receivedPing) {
	if p.Response {
		elapsed := time.Since(l.start) - p.Sent
		l.detector.SetRoundTrip(p.from, elapsed)
		l.engine.leaders.get(p.from).Answered(elapsed)
		return
	}
	l.detector.Receive(p.from, outlier.Sample{Latency: p.Latency, Slow: p.Slow})
	out := outbox[raftwire.Ping]{}
	if !l.health.peerUnreachable(p.from) {
		out.add(p.from, raftwire.Ping{To: p.from, Response: true, Sent: p.Sent})
	}
	out.send(l.senders)
}

// pingPeers sends a request to every reachable peer.
func (l *latencyMonitor) pingPeers() {
	sample := l.detector.Sample()
	out := outbox[raftwire.Ping]{}
	for member := range l.groups.peers() {
		if !l.health.peerUnreachable(member) {
			out.add(member, raftwire.Ping{To: member, Sent: time.Since(l.start), Latency: sample.Latency, Slow: sample.Slow})
		}
	}
	out.send(l.senders)
}

// sendExtraHeartbeats sends a heartbeat or a heartbeat response for every replica. It is
// called after a slow log write.
//
// Dragonboat sends those messages from the step worker, which also writes the log. A
// heartbeat that becomes due waits for the write in progress, and is sent after the next
// one. If most members are slow, followers would therefore campaign against a live leader.
// Their votes would be delayed in the same way, so the elections would fail too.
//
// Extra heartbeats confirm neither an entry nor a read. A node with a stalled disk completes
// no write, so it sends none and is replaced as the leader.
func (l *latencyMonitor) sendExtraHeartbeats() {
	out := outbox[raftwire.Heartbeat]{}
	for r := range l.groups.replicas {
		leader, leads := r.leader.get()
		electing := leader.Leader == 0 && leader.Term > 0 // any voter may have just won
		for _, id := range r.otherVoters() {
			expected := leads || electing || id.Node() == leader.Leader
			if expected && !l.health.unreachable(id) {
				out.add(id.Node(), raftwire.Heartbeat{Route: r.routeTo(id), Term: leader.Term, Response: !leads})
			}
		}
	}
	out.send(l.senders)
}
