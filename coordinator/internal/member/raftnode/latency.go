package raftnode

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/leadership/outlier"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftlog"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wait/watchdog"
	"github.com/palisade-go/palisade/statemachine"
)

// Slow reports whether this node is persistently much slower than its peers; see package
// outlier. A slow node lets others campaign first. Slow never blocks.
func (n *Node) Slow() bool { return n != nil && n.latency.slow.Load() != nil }

// defersLeadership reports whether this node is slow and r's group has a better leader.
func (n *Node) defersLeadership(r *replica) bool {
	return n.Slow() && slices.ContainsFunc(r.otherVoters(), func(id catalog.ReplicaID) bool {
		return !n.unreachable(id) && !n.cfg.PeerSlow(id.Node())
	})
}

// withholdsPreVote reports whether to drop an outgoing message so that another voter can
// campaign first. The delay is limited, because only this replica may have the whole log.
func (n *Node) withholdsPreVote(m raftpb.Message) bool {
	r := n.groups.find(m.ShardID, m.From)
	if m.Type != raftpb.RequestPreVote || r == nil || !n.defersLeadership(r) {
		return false
	}
	r.leaderMu.Lock()
	defer r.leaderMu.Unlock()
	if !r.firstPreVote.After(r.lastLeader.Since) {
		r.firstPreVote = time.Now()
	}
	return time.Since(r.firstPreVote) < 2*n.cfg.ElectionTimeout
}

// latencyMonitor drives the node's outlier.Detector. A write to the log starts a round, so
// a healthy, idle node uses no timer and sends nothing.
type latencyMonitor struct {
	node    *Node
	written chan struct{} // a write to the log has begun
	delayed chan struct{} // a slow write has ended
	writers sync.Map      // Dragonboat's worker ID to *watchdog.Watchdog
	pings   chan raftpb.Message
	slow    atomic.Pointer[outlier.Report] // nil unless the node is slow

	// Only run uses these fields.
	detector *outlier.Detector
	start    time.Time                        // origin of the timestamps in pings
	queues   map[string]chan []raftpb.Message // by address
	overrun  time.Duration                    // of the last round; pauses must not delay their own detection
}

const (
	// pingQueue has room for a request and a response from every member.
	pingQueue = 2 * catalog.MaxMembers
	// idleProbeElections is the time between the probes of a slow, idle node, in election
	// timeouts. It lets the group quiesce in between.
	idleProbeElections = 60
)

func newLatencyMonitor(n *Node) *latencyMonitor {
	return &latencyMonitor{
		node: n, written: make(chan struct{}, 1), delayed: make(chan struct{}, 1), pings: make(chan raftpb.Message, pingQueue),
		detector: outlier.New(n.cfg.ElectionTimeout), start: time.Now(),
		queues: map[string]chan []raftpb.Message{},
	}
}

func (l *latencyMonitor) run(ctx context.Context) {
	defer l.closeQueues(nil)
	for busy := false; ctx.Err() == nil; busy = l.round(ctx) {
		if !busy {
			l.awaitWrite(ctx)
		}
	}
}

// awaitWrite blocks until the log is written. If the detector needs another round, it
// proposes an empty batch, which every replica of the group must write and apply.
func (l *latencyMonitor) awaitWrite(ctx context.Context) {
	n := l.node
	if !n.Slow() && !l.detector.Undecided() {
		l.serve(ctx, nil, l.written)
		return
	}
	idle := idleProbeElections * n.cfg.ElectionTimeout
	delay := idle
	if l.detector.Undecided() {
		delay = n.cfg.tick()
	}
	for ; l.serve(ctx, time.After(delay), l.written) && len(n.groups.peers()) > 0; delay = idle {
		replicas := slices.Collect(n.groups.replicas)
		if i := slices.IndexFunc(replicas, n.leaderAvailable); i >= 0 {
			probe, _ := statemachine.AppendBatch(nil, statemachine.Batch{}) // an empty batch is valid
			n.Propose(replicas[i].group, probe, n.retryInterval(), func(error) {})
		}
	}
}

// serve handles pings until ctx ends or a channel is ready. It reports whether it timed out.
func (l *latencyMonitor) serve(ctx context.Context, timeout <-chan time.Time, stop <-chan struct{}) bool {
	for {
		select {
		case m := <-l.pings:
			l.handlePing(ctx, m)
		case <-l.delayed:
			l.sendKeepalives(ctx)
		case <-timeout:
			return true
		case <-stop:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// round measures for one election timeout. It reports whether an operation is still running.
func (l *latencyMonitor) round(ctx context.Context) (busy bool) {
	n := l.node
	l.pingPeers(ctx)
	var scheduling, write, apply time.Duration
	end := time.Now().Add(n.cfg.ElectionTimeout - l.overrun)
	for time.Now().Before(end) {
		// A fixed interval could stay in phase with the period of a CPU quota.
		due := time.Now().Add(min(rand.N(2*n.cfg.tick()), time.Until(end)))
		if !l.serve(ctx, time.After(time.Until(due)), nil) {
			return false
		}
		scheduling = max(scheduling, time.Since(due))
	}
	l.overrun = min(time.Since(end), n.cfg.ElectionTimeout/2)
	select {
	case <-l.written: // belongs to this round
	default:
	}
	for _, w := range l.writers.Range {
		longest, running := w.(*watchdog.Watchdog).TakeLongest()
		write, busy = max(write, longest), busy || running
	}
	for r := range n.groups.replicas {
		longest, running := r.applying.TakeLongest()
		apply, busy = max(apply, longest), busy || running
	}
	network := l.detector.EndRound(max(scheduling, write, apply))
	if len(n.groups.peers()) == 0 {
		l.detector = outlier.New(n.cfg.ElectionTimeout)
	}

	if report := l.detector.Report(); report.Slow {
		if l.slow.Swap(&report) == nil {
			n.log.Warn("node is much slower than its peers; avoiding leadership",
				"log_write", write, "apply", apply, "scheduling", scheduling, "round_trip", network)
			n.cfg.OnChange()
		}
	} else if l.slow.Swap(nil) != nil {
		n.log.Info("node is no longer slower than its peers")
		n.cfg.OnChange()
	}
	return busy
}

// transferSlack returns the additional time that each phase of a transfer needs on this node.
func (l *latencyMonitor) transferSlack() time.Duration {
	if report := l.slow.Load(); report != nil {
		return 3 * min(report.Latency, l.node.cfg.ElectionTimeout)
	}
	return 0
}

// A ping is a raftpb.Ping, which Dragonboat never sends. Commit is one of these kinds, and
// Hint is the requester's timestamp. HintHigh and Reject hold the requester's report.
const (
	pingRequest = iota
	pingResponse
)

// noSuchVersion holds the bits of a catalog.ReplicaID for a version that is never reached.
const noSuchVersion = ^uint64(catalog.MaxNodeID)

// receive queues a ping, or drops it if the queue is full.
func (l *latencyMonitor) receive(m raftpb.Message) {
	select {
	case l.pings <- m:
	default:
	}
}

func (l *latencyMonitor) handlePing(ctx context.Context, m raftpb.Message) {
	switch from := catalog.ReplicaID(m.From).Node(); m.Commit {
	case pingRequest:
		l.detector.Receive(from, outlier.Report{Latency: time.Duration(m.HintHigh), Slow: m.Reject})
		l.send(ctx, from, raftpb.Message{Commit: pingResponse, Hint: m.Hint})
	case pingResponse:
		l.detector.SetRoundTrip(from, time.Since(l.start)-time.Duration(m.Hint))
	}
}

func (l *latencyMonitor) pingPeers(ctx context.Context) {
	report, used := l.detector.Report(), map[string]bool{}
	m := raftpb.Message{Commit: pingRequest, Hint: uint64(time.Since(l.start)), HintHigh: uint64(report.Latency), Reject: report.Slow}
	for member := range l.node.groups.peers() {
		used[l.send(ctx, member, m)] = true
	}
	l.closeQueues(used)
}

// slowWriteTicks is the duration above which a log write is followed by keepalives.
const slowWriteTicks = electionTicks / 3

// sendKeepalives sends a heartbeat or a heartbeat response for every replica. Dragonboat's own
// can be two writes apart: a step waits for the previous write, and sends after the next. If
// most members are slow, groups would lose their leaders and then fail to elect new ones.
//
// Keepalives confirm neither an entry nor a read, and a stalled disk sends none. Reject, which
// Dragonboat ignores in these messages, marks them.
func (l *latencyMonitor) sendKeepalives(ctx context.Context) {
	out := outbox{}
	for r := range l.node.groups.replicas {
		leader, leads := r.leaderInfo()
		for _, id := range r.otherVoters() {
			if leads {
				out.add(r, id, raftpb.Message{Type: raftpb.Heartbeat, Term: leader.Term, Reject: true})
			} else if id.Node() == leader.Leader || leader.Leader == 0 && leader.Term > 0 { // any voter may have just won
				out.add(r, id, raftpb.Message{Type: raftpb.HeartbeatResp, Term: leader.Term, Reject: true})
			}
		}
	}
	for member, messages := range out {
		l.enqueue(ctx, member, messages...)
	}
}

// send queues a ping and returns the address, if any.
func (l *latencyMonitor) send(ctx context.Context, to statemachine.NodeID, m raftpb.Message) string {
	// The recipient replica does not exist, so older versions drop the ping without waking a group.
	m.Type, m.ShardID, m.From, m.To = raftpb.Ping, 1, uint64(l.node.cfg.Node), uint64(to)|noSuchVersion
	return l.enqueue(ctx, to, m)
}

// enqueue queues messages on Raft's own connection, and returns the address, if any.
func (l *latencyMonitor) enqueue(ctx context.Context, to statemachine.NodeID, messages ...raftpb.Message) string {
	n := l.node
	address, err := n.cfg.Resolve(to)
	if err != nil || n.cfg.Unreachable(to) {
		return ""
	}
	queue := l.queues[address]
	if queue == nil {
		queue = make(chan []raftpb.Message, reportQueue)
		l.queues[address] = queue
		n.workers.Go(func() { n.failover.sendReports(ctx, to, queue) })
	}
	select {
	case queue <- messages:
	default:
	}
	return address
}

func (l *latencyMonitor) closeQueues(keep map[string]bool) {
	for address, queue := range l.queues {
		if !keep[address] {
			close(queue)
			delete(l.queues, address)
		}
	}
}

// timedLogFactory creates the node's log, whose writes its latencyMonitor measures.
type timedLogFactory struct {
	config.LogDBFactory
	node *Node
}

// Create implements config.LogDBFactory.
func (f timedLogFactory) Create(cfg config.NodeHostConfig, busy config.LogDBCallback, dirs, walDirs []string) (raftio.ILogDB, error) {
	log, err := f.LogDBFactory.Create(cfg, busy, dirs, walDirs)
	if err != nil {
		return nil, err
	}
	f.node.logStore = log.(*raftlog.Store)
	return timedLog{log, f.node.latency}, nil
}

type timedLog struct {
	raftio.ILogDB
	monitor *latencyMonitor
}

// SaveRaftState implements raftio.ILogDB. Dragonboat also calls it on every tick.
func (t timedLog) SaveRaftState(updates []raftpb.Update, worker uint64) error {
	defer func(start time.Time) {
		if time.Since(start) > slowWriteTicks*t.monitor.node.cfg.tick() {
			wait.Notify(t.monitor.delayed)
		}
	}(time.Now())
	hasEntries := slices.ContainsFunc(updates, func(u raftpb.Update) bool { return len(u.EntriesToSave) > 0 })
	if hasEntries {
		stored, ok := t.monitor.writers.Load(worker)
		if !ok {
			stored, _ = t.monitor.writers.LoadOrStore(worker, new(watchdog.Watchdog))
		}
		w := stored.(*watchdog.Watchdog)
		w.Begin()
		defer w.End()
		wait.Notify(t.monitor.written)
	}
	if onLogWrite := t.monitor.node.cfg.OnLogWrite; onLogWrite != nil {
		onLogWrite(hasEntries)
	}
	if err := t.ILogDB.SaveRaftState(updates, worker); err != nil {
		return err
	}
	t.monitor.node.groups.observeSaved(updates)
	return nil
}
