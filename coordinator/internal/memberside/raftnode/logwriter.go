package raftnode

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

const (
	// maxQueuedBytes is the size of the entries that may wait for the running write before the step
	// workers do.
	maxQueuedBytes = 4 << 20
	// backgroundWorker is the worker ID of background writes. Those of Dragonboat start at 1.
	backgroundWorker = 0
)

// logWriter is the log store that Dragonboat uses. It writes ordinary entries in the background,
// because a step worker handles no message while it waits for a sync. Under load, a commit would
// take four syncs:
//
//  1. A proposal waits until the leader has synced earlier entries.
//  2. The entry waits until a follower has done the same.
//  3. The follower syncs the entry.
//  4. The acknowledgment waits until the leader has synced later entries.
//
// logTail and messageRules.clampAcknowledgment keep an entry from being acknowledged or applied
// before it is synced. docs/internals/dragonboat.md lists all the rules.
type logWriter struct {
	timedLog
	rules *messageRules
	// direct turns background writes off, for a version of Dragonboat that we have not audited.
	//
	// SAFETY. Background writes need Dragonboat to see our changes to the argument of
	// SaveRaftState, which its interface does not promise:
	//
	//  1. A program upgrades Dragonboat to a version that passes a copy of the updates.
	//  2. hideUnsynced removes an unsynced entry from the copy. Dragonboat acknowledges and applies
	//     the original, and a caller gets its lock.
	//  3. The members lose power, restart without the entry, and grant the key again.
	direct bool

	mu      sync.Mutex
	running *logWrite // nil if there is no background write
	started time.Time // of running
	next    *logWrite // collects the updates that arrive meanwhile; may be nil
}

// A logWrite is a series of updates that share one sync.
type logWrite struct {
	updates []raftpb.Update
	bytes   int
	done    chan struct{} // closed when they are synced, or the Node has failed
}

// SaveRaftState implements raftio.ILogDB. It modifies updates. Dragonboat also calls it on every
// tick.
func (w *logWriter) SaveRaftState(updates []raftpb.Update, worker uint64) error {
	step := &w.steps.workers[worker-1]
	step.saves.Add(1)
	defer step.saves.Add(1)

	unwritten := step.buffer[:0]
	mustWait := w.direct || w.writes.isFast() // a fast write costs less than another step
	for i := range updates {
		r := w.groups.get(updates[i].ShardID) // it is not deleted while a step worker has it
		u, ordinary := r.tail.take(&updates[i])
		if u.HasUpdate() {
			r.recent.observe(&u, len(updates[i].EntriesToSave))
			unwritten = append(unwritten, u)
		}
		mustWait = mustWait || !ordinary
	}
	if blocking, queued := w.enqueue(unwritten, mustWait); !queued {
		w.save(unwritten, worker)
	} else if blocking != nil {
		<-blocking.done
	}
	clear(unwritten) // let the entries be collected
	step.buffer = unwritten
	if err := w.failure.err(); err != nil {
		return err
	}
	for i := range updates {
		u := &updates[i]
		r := w.groups.get(u.ShardID)
		r.tail.hideUnsynced(u)
		r.trimmer.step(u)
		r.observeCommitted(u.CommittedEntries)
	}
	return nil
}

// enqueue adds updates to the next background write, and returns the write that the caller must
// wait for, if any. It returns false instead if the caller should write them itself: nothing
// precedes them, and they must be waited for or need no sync.
func (w *logWriter) enqueue(updates []raftpb.Update, mustWait bool) (blocking *logWrite, queued bool) {
	bytes := entryBytes(updates)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running == nil && (mustWait || bytes == 0) {
		return nil, false
	}
	if w.next == nil {
		w.next = &logWrite{done: make(chan struct{})}
	}
	for _, u := range updates {
		u.EntriesToSave = slices.Clone(u.EntriesToSave) // the array belongs to Dragonboat
		w.next.updates = append(w.next.updates, u)
	}
	w.next.bytes += bytes
	switch {
	case w.running == nil:
		first := w.advanceLocked()
		go w.run(first)
	case mustWait:
		blocking = w.next
	case w.next.bytes > maxQueuedBytes, w.writes.isSlow(time.Since(w.started)):
		// A leader whose disk hangs can commit nothing. If its step workers kept sending
		// heartbeats, it would never be replaced.
		blocking = w.running
	}
	return blocking, true
}

// advanceLocked makes the next write the running one, and returns it. It may be nil.
func (w *logWriter) advanceLocked() *logWrite {
	w.running = w.next
	w.started = time.Now()
	w.next = nil
	return w.running
}

// run performs background writes until none is left.
func (w *logWriter) run(current *logWrite) {
	for current != nil {
		w.save(current.updates, backgroundWorker)
		close(current.done)
		w.mu.Lock()
		current = w.advanceLocked()
		w.mu.Unlock()
	}
}

// save writes and syncs updates, and tells their replicas unless that fails the Node.
func (w *logWriter) save(updates []raftpb.Update, worker uint64) {
	if w.timedLog.SaveRaftState(updates, worker) != nil {
		return // SAFETY: the durable indexes must not rise
	}
	var messages []raftpb.Message
	for i := range updates {
		u := &updates[i]
		r := w.groups.get(u.ShardID)
		if state := u.State; !raftpb.IsEmptyState(state) {
			r.saved.Store(&state)
		}
		if last, ok := lastOf(u); ok {
			previous := r.tail.durable.Swap(last.index)
			messages = append(messages, newDeferredAcknowledgments(r, previous, last.index)...)
			if worker == backgroundWorker {
				messages = append(messages, newStepMessage(r))
			}
		}
	}
	w.rules.deliverAfterSync(messages)
}

// flush waits for the background writes that have been queued so far.
func (w *logWriter) flush() {
	w.mu.Lock()
	last := cmp.Or(w.next, w.running)
	w.mu.Unlock()
	if last != nil {
		<-last.done
	}
}

// Close implements raftio.ILogDB.
func (w *logWriter) Close() error {
	w.flush()
	return w.timedLog.Close()
}

func entryBytes(updates []raftpb.Update) (bytes int) {
	for i := range updates {
		for j := range updates[i].EntriesToSave {
			bytes += updates[i].EntriesToSave[j].Size()
		}
	}
	return bytes
}
