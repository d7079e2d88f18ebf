package raftnode

import (
	"fmt"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"
)

// maxSilentChecks is the number of consecutive checks after which a silent step worker is taken to
// have ended. That is between 15 and 60 seconds. Counting checks excludes the time in which the
// whole process was paused.
const maxSilentChecks = 60

// stepWorkerMonitor notices that a step worker has ended with a bare panic. Dragonboat recovers
// from one and tells nobody; see newEngineFS. A worker that has a replica calls SaveRaftState five
// times a second, even while its groups are idle.
type stepWorkerMonitor struct {
	workers []stepWorker // indexed by Dragonboat's worker ID - 1
	// otherCalls counts the other running calls of the log store. A worker may be waiting for one
	// of them on a stalled disk, which is not a failure.
	otherCalls atomic.Int32
}

type stepWorker struct {
	saves  atomic.Uint64   // incremented before and after each SaveRaftState, so odd during one
	buffer []raftpb.Update // reused by each SaveRaftState

	// Used only by check.
	lastSaves    uint64
	silentChecks int
}

// check returns an error if the worker of a running replica has been silent for too long. Calls
// must not overlap.
func (m *stepWorkerMonitor) check(groups groupTable) error {
	hasReplica := make([]bool, len(m.workers))
	for r := range groups.replicas {
		hasReplica[int(r.group)%len(m.workers)] = true // as Dragonboat assigns them
	}
	for i := range m.workers {
		w := &m.workers[i]
		saves := w.saves.Load()
		waiting := saves%2 == 1 || m.otherCalls.Load() > 0
		if !hasReplica[i] || saves != w.lastSaves {
			w.silentChecks = 0
		} else if !waiting {
			w.silentChecks++
		}
		w.lastSaves = saves
		if w.silentChecks >= maxSilentChecks {
			return fmt.Errorf("%w: step worker %d has stopped, probably after a panic", ErrEngine, i+1)
		}
	}
	return nil
}
