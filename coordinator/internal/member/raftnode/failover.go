package raftnode

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/leadership/failover"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// SetPeerDown records that the connection to a member closed at the given time and that
// the member refuses new ones. The zero time withdraws this. If a majority of a group's
// voters find its leader down, they elect another at once; see package failover.
// SetPeerDown does not block.
func (n *Node) SetPeerDown(member statemachine.NodeID, closed time.Time) {
	if n != nil {
		n.failover.closed.Store(member, closed)
		wait.Notify(n.failover.wakeup)
	}
}

// failoverLoop drives the failover.Detector of every replica. It uses no timer and sends
// nothing unless a replica suspects its leader.
type failoverLoop struct {
	node      *Node
	transport *raftTransport // set while the NodeHost is created
	wakeup    chan struct{}
	closed    sync.Map // statemachine.NodeID to time.Time
}

// reportMessage carries a failover.Report. Dragonboat never sends this type and ignores it
// if the term is zero, so versions without fast failover ignore reports.
const reportMessage = raftpb.Pong

func encodeReport(r failover.Report) raftpb.Message {
	return raftpb.Message{Type: reportMessage, Hint: uint64(r.Leader), HintHigh: r.Term, LogTerm: r.Log.Term, LogIndex: r.Log.Index, Reject: r.Slow}
}

// receive handles a reportMessage for r.
func (l *failoverLoop) receive(r *replica, m raftpb.Message) {
	if from := catalog.ReplicaID(m.From); slices.Contains(r.otherVoters(), from) {
		r.leaderMu.Lock()
		defer r.leaderMu.Unlock()
		r.detector.Receive(time.Now(), from, failover.Report{
			Leader: catalog.ReplicaID(m.Hint), Term: m.HintHigh, Log: failover.Position{Term: m.LogTerm, Index: m.LogIndex}, Slow: m.Reject,
		})
		wait.Notify(l.wakeup)
	}
}

func (l *failoverLoop) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wakeup:
			l.runWhileSuspecting(ctx)
		}
	}
}

// reportQueue is the number of batches of reports that can wait for a connection.
const reportQueue = 4

func (l *failoverLoop) runWhileSuspecting(ctx context.Context) {
	queues := map[statemachine.NodeID]chan []raftpb.Message{}
	for active := true; active; active = active && wait.For(ctx, l.wakeup, failover.StepInterval(l.node.cfg.ElectionTimeout)) {
		out := outbox{}
		active = false
		for r := range l.node.groups.replicas {
			active = l.step(r, out) || active
		}
		for member, reports := range out {
			queue := queues[member]
			if queue == nil {
				queue = make(chan []raftpb.Message, reportQueue)
				queues[member] = queue
				l.node.workers.Go(func() { l.sendReports(ctx, member, queue) })
			}
			select {
			case queue <- reports:
			default: // reports are repeated
			}
		}
	}
	for _, queue := range queues {
		close(queue)
	}
}

// sendReports uses Raft's own connection. Followers normally have none to each other,
// so this also opens the connections that the election needs.
func (l *failoverLoop) sendReports(ctx context.Context, member statemachine.NodeID, queue <-chan []raftpb.Message) {
	address, err := l.node.cfg.Resolve(member)
	if err != nil {
		return
	}
	conn, _ := l.transport.GetConnection(ctx, address) // neither call fails
	defer conn.Close()
	for reports := range queue {
		_ = conn.SendMessageBatch(l.transport.inbound.batch(reports...))
	}
}

// step advances r's detector and reports whether r suspects its leader.
func (l *failoverLoop) step(r *replica, out outbox) bool {
	s, suspects := l.state(r)
	if !suspects {
		return false
	}
	var err error
	_, s.Log.Index = r.raftLog.GetRange()
	if s.Log.Term, err = r.raftLog.Term(s.Log.Index); err != nil {
		return true // the log has just been truncated
	}
	r.leaderMu.Lock()
	a := r.detector.Step(time.Now(), s)
	r.leaderMu.Unlock()
	for _, to := range a.SendTo {
		out.add(r, to, encodeReport(a.Report))
	}
	// An ignored TimeoutNow restarts the election timer, so a replica with a stalled apply
	// loop would keep rejecting the PreVote requests of the others.
	if _, applying := r.applying.Since(); a.Campaign && !applying {
		l.campaign(r, a.Report)
	}
	return true
}

// state returns r's view of its group, without the log, if r suspects its leader.
func (l *failoverLoop) state(r *replica) (s failover.State, suspects bool) {
	r.leaderMu.Lock()
	s.Leader, s.Term = r.lastLeader, r.leader.Term
	closed, _ := l.closed.Load(s.Leader.ID.Node())
	s.Closed, _ = closed.(time.Time)
	suspects = !r.resigned && r.detector.Suspects(time.Now(), s)
	r.leaderMu.Unlock()
	if !suspects {
		return s, false
	}
	s.Slow = l.node.Slow()
	for _, peer := range r.layout().Replicas {
		if peer.Voter {
			s.Voters = append(s.Voters, peer.ID)
		}
		if peer.ID != r.id && l.node.unreachable(peer.ID) {
			s.Unreachable = append(s.Unreachable, peer.ID)
		}
	}
	return s, true
}

// campaign delivers a TimeoutNow on behalf of the dead leader, which also wakes a quiesced
// replica. Without a term, Dragonboat would obey it even after another replica has won.
func (l *failoverLoop) campaign(r *replica, report failover.Report) {
	if r.acceptTimeoutNow(report.Term) {
		r.counters.earlyCampaigns.Add(1)
		l.transport.inbound.messages(l.transport.inbound.batch(raftpb.Message{
			Type: raftpb.TimeoutNow, ShardID: uint64(r.group), From: uint64(report.Leader), To: uint64(r.id), Term: report.Term,
		}))
	}
}

// firstCommit detects when a leader has committed an entry of its own term. It drops reads
// until then. That entry is empty, so the state machine never sees it.
type firstCommit struct {
	changed wait.Signal

	mu          sync.Mutex
	term, index uint64 // first entry seen of the latest leader's term
	committed   uint64 // latest term known to have a committed entry
}

// observe inspects a message that the replica sends or receives.
func (f *firstCommit) observe(m *raftpb.Message) {
	if m.Type != raftpb.Replicate {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := 0; f.term < m.Term && i < len(m.Entries); i++ {
		if e := &m.Entries[i]; e.Term == m.Term {
			f.term, f.index = e.Term, e.Index
		}
	}
	if f.committed < m.Term && f.term == m.Term && m.Commit >= f.index {
		f.committed = m.Term
		f.changed.Broadcast()
	}
}

// seen reports whether an entry of term is known to be committed.
func (f *firstCommit) seen(term uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.committed >= term
}
