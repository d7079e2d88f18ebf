package testcluster

import (
	"cmp"
	"fmt"

	"github.com/lni/dragonboat/v4/raftpb"
)

// syncedLogs is the part of the Monitor that follows the disk of one process. It checks that no
// vote, acknowledgment, commit index or applied entry precedes its sync. It is safe for concurrent
// use.
type syncedLogs struct {
	monitor *Monitor
	logs    map[logID]syncedLog // guarded by monitor.mu
}

type logID struct{ group, replica uint64 }

type syncedLog struct{ term, last uint64 }

func newSyncedLogs(monitor *Monitor) *syncedLogs {
	return &syncedLogs{monitor: monitor, logs: map[logID]syncedLog{}}
}

// observe implements hooks.Env.OnLogSynced.
func (s *syncedLogs) observe(group, replica, term, last uint64) {
	s.monitor.mu.Lock()
	defer s.monitor.mu.Unlock()
	id := logID{group, replica}
	s.logs[id] = syncedLog{term: cmp.Or(term, s.logs[id].term), last: cmp.Or(last, s.logs[id].last)}
}

func (s *syncedLogs) checkApplied(group, replica, last uint64) {
	s.check(logID{group, replica}, "applied", syncedLog{last: last})
}

func (s *syncedLogs) checkSent(m raftpb.Message) {
	id := logID{m.ShardID, m.From}
	switch {
	case m.Type == raftpb.Replicate, m.Type == raftpb.Heartbeat:
		s.check(id, "committed", syncedLog{last: m.Commit})
	case m.Type == raftpb.ReplicateResp && !m.Reject:
		s.check(id, "acknowledged", syncedLog{term: m.Term, last: m.LogIndex})
	case m.Type == raftpb.RequestVote, m.Type == raftpb.RequestVoteResp && !m.Reject:
		s.check(id, "voted with", syncedLog{term: m.Term})
	}
}

// check reports a violation if less than needed has been synced. A message of an earlier term is
// exempt: it has waited in a queue, and the next leader may have shortened the log since.
func (s *syncedLogs) check(id logID, action string, needed syncedLog) {
	s.monitor.mu.Lock()
	defer s.monitor.mu.Unlock()
	synced := s.logs[id]
	if needed.term != 0 && needed.term < synced.term {
		return
	}
	if needed.term > synced.term || needed.last > synced.last {
		s.monitor.failLocked(id.group, fmt.Errorf("node %d has %s %+v, but has synced only %+v", NodeOf(id.replica), action, needed, synced))
	}
}
