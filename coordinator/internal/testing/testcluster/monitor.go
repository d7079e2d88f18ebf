package testcluster

import (
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
)

// Monitor checks the messages between replicas against the safety properties of Raft (figure
// 3 of the Raft paper). Package raftnode edits, drops and creates such messages. If it broke one
// of the properties, the history would show that only if a lock depended on the affected entry.
// It also checks that nothing precedes the sync on which it depends; see syncedLogs.
//
// It is safe for concurrent use.
type Monitor struct {
	report func(violation string)

	mu             sync.Mutex
	failed         bool      // later messages would repeat the first violation
	split          bool      // see SetSplit
	responsiveFrom time.Time // see ExpectResponses
	groups         map[raftGroupID]*raftGroup
	owners         map[string][]coordinator.NodeID  // the nodes that have ever had an address
	downAt         map[coordinator.NodeID]time.Time // when one of its addresses last refused a connection, or its process exited
	snapshots      map[[2]coordinator.NodeID]int    // by sender and recipient; see checkAcknowledgment
	takeovers      map[coordinator.NodeID]int       // see TakeoverRequests
	withoutKey     []PreviousEntry                  // see SentWithoutKey
}

// PreviousEntry names the entry that precedes the entries of a Replicate message.
type PreviousEntry struct {
	To          coordinator.NodeID
	Group       int
	Index, Term uint64
}

// raftGroupID distinguishes the groups of different clusters, such as those before and after
// a recovery.
type raftGroupID struct{ deployment, group uint64 }

// raftGroup is what the messages have shown of one group.
type raftGroup struct {
	leaders   map[uint64]uint64     // by term
	elections map[uint64][]election // by the winner
	votes     map[ballot]uint64     // the candidate
	checksums map[entryID]uint32
	committed map[uint64]uint64 // the entry's term, by index
}

// election records when a message first showed the leader of a term.
type election struct {
	term uint64
	at   time.Time
}

type ballot struct{ voter, term uint64 }

type entryID struct{ index, term uint64 }

func newMonitor(report func(string)) *Monitor {
	return &Monitor{
		report:    report,
		groups:    map[raftGroupID]*raftGroup{},
		owners:    map[string][]coordinator.NodeID{},
		downAt:    map[coordinator.NodeID]time.Time{},
		snapshots: map[[2]coordinator.NodeID]int{},
		takeovers: map[coordinator.NodeID]int{},
	}
}

// NodeOf returns the node of a replica ID in a Raft message.
func NodeOf(replica uint64) coordinator.NodeID {
	return coordinator.NodeID(catalog.ReplicaID(replica).Node())
}

// observe checks a Raft message that a running process has sent.
func (o *Monitor) observe(deployment uint64, m raftpb.Message) {
	if m.Type == raftpb.Replicate && m.HintHigh != m.LogIndex { // see raftnode.addPreviousKey
		o.observeMissingKey(m)
	}
	o.checkGroup(raftGroupID{deployment, m.ShardID}, func(g *raftGroup) error {
		if err := o.check(g, m); err != nil {
			return fmt.Errorf("%v from node %d to node %d in term %d: %w", m.Type, NodeOf(m.From), NodeOf(m.To), m.Term, err)
		}
		return nil
	})
}

func (o *Monitor) observeMissingKey(m raftpb.Message) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.split {
		entry := PreviousEntry{To: NodeOf(m.To), Group: int(m.ShardID), Index: m.LogIndex, Term: m.LogTerm}
		o.withoutKey = append(o.withoutKey, entry)
	}
}

// SentWithoutKey returns the previous entries that leaders have named only by index and term during
// the present split. The usual cause is that a snapshot has replaced the leader's entry, but the
// monitor does not verify that.
func (o *Monitor) SentWithoutKey() []PreviousEntry {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.withoutKey)
}

// observeHeartbeat checks an extra heartbeat like any other.
func (o *Monitor) observeHeartbeat(deployment uint64, m raftnode.HeartbeatMessage) {
	o.observe(deployment, asRaftMessage(m))
}

func (o *Monitor) observeCommit(deployment uint64, m raftnode.CommitMessage) {
	o.checkGroup(raftGroupID{deployment, uint64(m.Group)}, func(g *raftGroup) error {
		if err := g.checkCommitted(entryID{m.Index, m.EntryTerm}); err != nil {
			return fmt.Errorf("commit announcement %+v: %w", m, err)
		}
		return nil
	})
}

// observeSuspicion checks a suspicion while every running member can send pings. At other times
// its leader may really be silent.
func (o *Monitor) observeSuspicion(deployment uint64, m raftnode.SuspicionMessage) {
	o.checkGroup(raftGroupID{deployment, uint64(m.Group)}, func(g *raftGroup) error {
		mayBeSilent := o.responsiveFrom.IsZero() || time.Now().Before(o.responsiveFrom)
		if mayBeSilent {
			return nil
		}
		if err := o.checkDown(g, uint64(m.Leader), m.Term); err != nil {
			return fmt.Errorf("suspicion %+v: %w", m, err)
		}
		return nil
	})
}

// ExpectResponses records that every running member can send pings from the given time on, so
// that none may be suspected of silence. The zero time ends that.
func (o *Monitor) ExpectResponses(from time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.responsiveFrom = from
}

// SetSplit suspends the checks while the groups have two histories. It forgets the earlier
// messages.
func (o *Monitor) SetSplit(split bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.split = split
	clear(o.groups)
	o.withoutKey = nil
}

// checkGroup calls check with the lock held, and reports the first violation.
func (o *Monitor) checkGroup(id raftGroupID, check func(*raftGroup) error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.split {
		return
	}
	if o.groups[id] == nil {
		o.groups[id] = &raftGroup{
			leaders:   map[uint64]uint64{},
			elections: map[uint64][]election{},
			votes:     map[ballot]uint64{},
			checksums: map[entryID]uint32{},
			committed: map[uint64]uint64{},
		}
	}
	if err := check(o.groups[id]); err != nil {
		o.failLocked(id.group, err)
	}
}

func (o *Monitor) failLocked(group uint64, violation error) {
	if !o.failed && o.report != nil {
		o.failed = true
		o.report(fmt.Sprintf("group %d: %v", group, violation))
	}
}

func (o *Monitor) check(g *raftGroup, m raftpb.Message) error {
	switch {
	case m.Type == raftpb.Replicate:
		if err := o.checkLeader(g, m.From, m.Term); err != nil {
			return err
		}
		return g.checkEntries(m)
	case m.Type == raftpb.Heartbeat:
		return o.checkLeader(g, m.From, m.Term)
	case m.Type == raftpb.ReplicateResp && !m.Reject:
		return o.checkAcknowledgment(g, m)
	case m.Type == raftpb.RequestVote:
		if m.Hint != 0 { // the sender has received TimeoutNow
			o.takeovers[NodeOf(m.From)]++
		}
		return g.checkVote(ballot{m.From, m.Term}, m.From)
	case m.Type == raftpb.RequestVoteResp && !m.Reject:
		return g.checkVote(ballot{m.From, m.Term}, m.To)
	}
	return nil
}

// checkLeader checks that a term has one leader.
func (o *Monitor) checkLeader(g *raftGroup, leader, term uint64) error {
	if known, ok := g.leaders[term]; ok {
		if known != leader {
			return fmt.Errorf("node %d leads that term, not node %d", NodeOf(known), NodeOf(leader))
		}
		return nil
	}
	g.leaders[term] = leader
	g.elections[leader] = append(g.elections[leader], election{term, time.Now()})
	return nil
}

// checkAcknowledgment checks that entries are acknowledged only to the leader of the term.
//
// Snapshots are an exception, because Dragonboat sends them without a term. If one arrives after
// its sender was deposed, the recipient installs it and answers in the new term. That is harmless:
// the snapshot is committed, and the old leader does not count a response from another term. Each
// frame of a snapshot excuses at most one such answer.
func (o *Monitor) checkAcknowledgment(g *raftGroup, m raftpb.Message) error {
	transfer := [2]coordinator.NodeID{NodeOf(m.To), NodeOf(m.From)}
	if g.leaders[m.Term] != m.To && o.snapshots[transfer] > 0 {
		o.snapshots[transfer]--
		return nil
	}
	return o.checkLeader(g, m.To, m.Term)
}

// observeSnapshot records that a member is about to send a snapshot.
func (o *Monitor) observeSnapshot(l link) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, from := range o.owners[l.from] {
		for _, to := range o.owners[l.to] {
			o.snapshots[[2]coordinator.NodeID{from, to}]++
		}
	}
}

// checkVote checks that a replica votes for one candidate in a term.
func (g *raftGroup) checkVote(b ballot, candidate uint64) error {
	if known, ok := g.votes[b]; ok && known != candidate {
		return fmt.Errorf("the sender has already voted for node %d", NodeOf(known))
	}
	g.votes[b] = candidate
	return nil
}

// checkEntries checks that an index and a term identify one entry, and that the message does
// not commit an entry in place of another.
func (g *raftGroup) checkEntries(m raftpb.Message) error {
	if m.LogIndex != 0 && m.LogIndex <= m.Commit {
		if err := g.checkCommitted(entryID{m.LogIndex, m.LogTerm}); err != nil {
			return err
		}
	}
	for _, e := range m.Entries {
		id := entryID{e.Index, e.Term}
		checksum := crc32.ChecksumIEEE(e.Cmd)
		if known, ok := g.checksums[id]; ok && known != checksum {
			return fmt.Errorf("another entry had index %d and term %d", e.Index, e.Term)
		}
		g.checksums[id] = checksum
		if e.Index > m.Commit {
			continue
		}
		if err := g.checkCommitted(id); err != nil {
			return err
		}
	}
	return nil
}

// checkCommitted checks that one entry is committed at an index.
func (g *raftGroup) checkCommitted(id entryID) error {
	if known, ok := g.committed[id.index]; ok && known != id.term {
		return fmt.Errorf("index %d was committed with term %d, and now with term %d", id.index, known, id.term)
	}
	g.committed[id.index] = id.term
	return nil
}

// checkDown checks that a leader that is reported as down has exited or refused a connection
// since its election. Reports bypass PreVote, so they would depose a leader that is only slow.
//
// A report from a later term does not say in which term its sender knew that leader. It may be
// the first one that the leader won.
func (o *Monitor) checkDown(g *raftGroup, leader, term uint64) error {
	won := g.elections[leader]
	if len(won) == 0 {
		return nil
	}
	i := max(0, slices.IndexFunc(won, func(e election) bool { return e.term == term }))
	node := NodeOf(leader)
	if o.downAt[node].Before(won[i].at) {
		return fmt.Errorf("node %d is reported as down, but has refused no connection", node)
	}
	return nil
}

// observeDown records that an address has refused a connection, or that its process has exited.
func (o *Monitor) observeDown(address string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, node := range o.owners[address] {
		o.downAt[node] = time.Now()
	}
}

// observeStart records that a node has an address. Its peers may still dial the earlier ones.
func (o *Monitor) observeStart(node coordinator.NodeID, address string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !slices.Contains(o.owners[address], node) {
		o.owners[address] = append(o.owners[address], node)
	}
}

// TakeoverRequests returns how many votes a node has requested after a leadership transfer or
// an early failover, in all groups.
func (o *Monitor) TakeoverRequests(node coordinator.NodeID) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.takeovers[node]
}
