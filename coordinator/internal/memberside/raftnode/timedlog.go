package raftnode

import (
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// logFactory creates the node's log store, wrapped in a timedLog and a logWriter.
type logFactory struct {
	config.LogDBFactory
	log   *logWriter     // completed by Create
	store *raftlog.Store // set by Create
}

func newLogFactory(cfg Config, factory config.LogDBFactory, rules *messageRules) *logFactory {
	timed := timedLog{
		writes:   newWriteMonitor(cfg),
		groups:   rules.groups,
		dir:      cfg.dir(),
		failure:  cfg.failure,
		steps:    &stepWorkerMonitor{workers: make([]stepWorker, cfg.workers)},
		onWrite:  cfg.OnLogWrite,
		onSynced: cfg.OnLogSynced,
	}
	writer := &logWriter{timedLog: timed, rules: rules, direct: cfg.dragonboat != auditedDragonboat}
	return &logFactory{LogDBFactory: factory, log: writer}
}

// Create implements config.LogDBFactory.
func (f *logFactory) Create(cfg config.NodeHostConfig, busy config.LogDBCallback, dirs, walDirs []string) (raftio.ILogDB, error) {
	store, err := f.LogDBFactory.Create(cfg, busy, dirs, walDirs)
	if err != nil {
		return nil, err
	}
	f.store = store.(*raftlog.Store)
	f.log.ILogDB = store
	return f.log, nil
}

// timedLog measures the writes to the log store.
// An error from the store fails the Node, and nothing is written after the Node has failed.
// It also edits what Dragonboat reads; see GetSnapshot and IterateEntries.
type timedLog struct {
	raftio.ILogDB
	writes   *writeMonitor
	groups   groupTable
	dir      raftdir.Dir
	failure  *failure
	steps    *stepWorkerMonitor
	onWrite  func(entryBytes int, syncs bool)        // see Config.OnLogWrite
	onSynced func(group, replica, term, last uint64) // see Config.OnLogSynced
}

// SaveRaftState implements raftio.ILogDB. It waits for the sync.
func (t timedLog) SaveRaftState(updates []raftpb.Update, worker uint64) error {
	defer t.writes.reportIfSlow(time.Now(), t.groups)
	bytes := entryBytes(updates)
	if bytes > 0 {
		w := t.writes.begin(worker)
		defer t.writes.end(w)
	}
	if t.onWrite != nil {
		t.onWrite(bytes, slices.ContainsFunc(updates, t.needsSync))
	}
	if err := t.write(func() error { return t.ILogDB.SaveRaftState(updates, worker) }); err != nil {
		return err
	}
	t.writes.bytes.Add(uint64(bytes))
	if t.onSynced == nil {
		return nil
	}
	for _, u := range updates {
		last, _ := lastOf(&u)
		t.onSynced(u.ShardID, u.ReplicaID, u.Term, last.index)
	}
	return nil
}

// needsSync reports whether the store will sync u; see raftlog.Store.SaveRaftState.
func (t timedLog) needsSync(u raftpb.Update) bool {
	if len(u.EntriesToSave) > 0 || !raftpb.IsEmptySnapshot(u.Snapshot) {
		return true
	}
	if raftpb.IsEmptyState(u.State) {
		return false
	}
	saved := t.groups.get(u.ShardID).saved.Load()
	return saved == nil || u.Term != saved.Term || u.Vote != saved.Vote
}

// write calls the store unless the Node has failed, and returns the Node's failure.
func (t timedLog) write(call func() error) error {
	if t.failure.err() == nil {
		t.failure.set(pebbleutil.CatchPanic(call))
	}
	return t.failure.err()
}

// RemoveEntriesTo implements raftio.ILogDB. After a failure, Dragonboat may believe that the log
// records a snapshot which it does not, and must not remove the entries.
func (t timedLog) RemoveEntriesTo(group, replica, index uint64) error {
	t.steps.otherCalls.Add(1)
	defer t.steps.otherCalls.Add(-1)
	return t.write(func() error { return t.ILogDB.RemoveEntriesTo(group, replica, index) })
}

// SaveSnapshots implements raftio.ILogDB. It runs on a snapshot worker, which must get no error.
func (t timedLog) SaveSnapshots(updates []raftpb.Update) error {
	_ = t.write(func() error { return t.ILogDB.SaveSnapshots(updates) })
	return nil
}

// GetSnapshot implements raftio.ILogDB. It corrects the path of the file, which Dragonboat uses to
// send the snapshot.
//
// Before Dragonboat removes a snapshot, it asserts that the recorded one is newer. It does so on a
// snapshot worker or a sending goroutine, which must not panic. So GetSnapshot describes a snapshot
// that is newer than any other if the Node has failed, and also if the replica is gone:
//
//  1. Leader A begins to send snapshot 100, and then takes snapshot 200.
//  2. A's replica is removed from the group and deleted, with its record.
//  3. The sending goroutine ends. It is the last user of snapshot 100, and removes it.
func (t timedLog) GetSnapshot(group, replica uint64) (raftpb.Snapshot, error) {
	snapshot, err := t.ILogDB.GetSnapshot(group, replica)
	if t.failure.set(err) || t.groups.find(group, replica) == nil {
		return raftpb.Snapshot{Index: math.MaxUint64}, nil
	}
	if snapshot.Index > 0 {
		snapshot.Filepath = t.dir.SnapshotPath(snapshot)
	}
	return snapshot, nil
}

// ReadRaftState implements raftio.ILogDB. After a failure it keeps a replica from starting with the
// result of GetSnapshot.
func (t timedLog) ReadRaftState(group, replica, snapshot uint64) (raftio.RaftState, error) {
	if err := t.failure.err(); err != nil {
		return raftio.RaftState{}, err
	}
	return t.ILogDB.ReadRaftState(group, replica, snapshot)
}

// IterateEntries implements raftio.ILogDB. It stops after catchUpBytes, where Dragonboat would read
// up to 64 MiB for one message.
func (t timedLog) IterateEntries(entries []raftpb.Entry, size, group, replica, low, high, maxSize uint64) ([]raftpb.Entry, uint64, error) {
	t.steps.otherCalls.Add(1)
	defer t.steps.otherCalls.Add(-1)
	limit := maxSize
	if maxSize != math.MaxUint64 { // that value asks for all entries
		limit = min(maxSize, catchUpBytes)
	}
	entries, size, err := t.ILogDB.IterateEntries(entries, size, group, replica, low, high, limit)
	t.failure.set(err)
	if size > limit && uint64(len(entries)) < high-low {
		// Dragonboat takes missing entries for a gap in the log unless the size exceeds its own
		// limit.
		size = max(size, maxSize+1)
	}
	return entries, size, err
}

// slowWriteTicks is the duration above which a log write stops the step workers, and is followed by
// extra heartbeats; see logWriter.enqueue and groupWatcher.sendExtraHeartbeats.
const slowWriteTicks = electionTicks / 3

// syncsPerElection is the number of syncs that must fit into an election timeout. A candidate and
// then a voter each finish the write in progress, and sync their vote.
const syncsPerElection = 4

// writeMonitor passes the timing of log writes to latencyMonitor and groupWatcher. It is safe for
// concurrent use.
type writeMonitor struct {
	log      *slog.Logger
	warnings rate.Sometimes
	timing   timing
	bytes    atomic.Uint64 // of all entries that have been written
	begun    atomic.Bool   // a write of entries has begun
	fastFor  atomic.Int64  // the number of further writes of entries for which the disk counts as fast
	delayed  chan struct{} // a slow write has ended
	writers  sync.Map      // worker ID to *wait.Watchdog

	mu       sync.Mutex
	lastSlow struct{ start, end time.Time } // see recordSlow
}

func newWriteMonitor(cfg Config) *writeMonitor {
	return &writeMonitor{
		log:      cfg.Logger,
		warnings: rate.Sometimes{Interval: time.Minute},
		timing:   cfg.timing(),
		delayed:  make(chan struct{}, 1),
	}
}

// isSlow reports whether a write that has taken so long shows a slow disk.
//
// A write also waits for a CPU: before Pebble's goroutine starts it, after the sync, and before the
// caller continues. Those waits are not the disk's fault.
func (m *writeMonitor) isSlow(elapsed time.Duration) bool {
	const waitsPerWrite = 3
	excess := elapsed - slowWriteTicks*m.timing.tick()
	return excess > 0 && excess > waitsPerWrite*m.timing.scheduling.Delay()
}

// begin records that a worker begins to write entries. The caller must pass the result to end.
func (m *writeMonitor) begin(worker uint64) *wait.Watchdog {
	stored, ok := m.writers.Load(worker)
	if !ok {
		stored, _ = m.writers.LoadOrStore(worker, new(wait.Watchdog))
	}
	w := stored.(*wait.Watchdog)
	w.Begin()
	m.begun.Store(true)
	return w
}

func (m *writeMonitor) end(w *wait.Watchdog) {
	if start, _ := w.Since(); time.Since(start) < fastWrite {
		m.fastFor.Store(recentWrites)
	} else {
		m.fastFor.Add(-1)
	}
	w.End()
}

// A disk is fast if one of its last recentWrites writes took less than fastWrite. An average would
// not do, because it also rises when the process is short of CPU time.
const (
	fastWrite    = 750 * time.Microsecond
	recentWrites = 16
)

// isFast reports whether a sync is too short to be worth a background write, which costs each
// replica another step. With syncs of 0.15 ms, that lowered the throughput by up to 7%.
func (m *writeMonitor) isFast() bool { return m.fastFor.Load() > 0 }

// reportIfSlow is called at the end of every write, with or without entries. Its warning covers the
// case that all disks are slow, in which latencyMonitor finds no outlier.
func (m *writeMonitor) reportIfSlow(start time.Time, groups groupTable) {
	elapsed := time.Since(start)
	if !m.isSlow(elapsed) {
		return
	}
	wait.Notify(m.delayed)
	shorter, repeated := m.recordSlow(start, elapsed)
	if repeated && len(groups.peers()) > 0 { // a sole member cannot lose an election
		needed := (syncsPerElection * shorter).Truncate(time.Second) + time.Second
		m.warnings.Do(func() {
			m.log.Warn("slow disk: elections can fail; use a faster disk, or raise TTL and then ElectionTimeout",
				"log_write", shorter.Round(time.Millisecond), "needed_election_timeout", needed, "min_ttl", protocol.MinTTL(needed))
		})
	}
}

// slowWriteMemory is the longest time between two slow writes that show a slow disk.
const slowWriteMemory = 10 * time.Minute

// recordSlow records a slow write, and reports whether it began after another recent one had ended.
// If so, it returns the duration of the shorter one.
//
// Suppose that the process is stopped for 40 s, by a signal or with its virtual machine. Every
// write in progress then takes 40 s, although the disk is fast. Advice that rested on those writes
// would be to use an election timeout of minutes.
func (m *writeMonitor) recordSlow(start time.Time, elapsed time.Duration) (shorter time.Duration, repeated bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	previous := m.lastSlow
	gap := start.Sub(previous.end)
	if gap < 0 {
		return 0, false // keep the earlier write, because on a busy disk each overlaps the next
	}
	m.lastSlow.start = start
	m.lastSlow.end = start.Add(elapsed)
	return min(elapsed, previous.end.Sub(previous.start)), gap < slowWriteMemory
}

// oldestRunning returns the start of the oldest write of entries that is still running, or zero.
func (m *writeMonitor) oldestRunning() (oldest time.Time) {
	for _, w := range m.writers.Range {
		since, busy := w.(*wait.Watchdog).Since()
		if busy && (oldest.IsZero() || since.Before(oldest)) {
			oldest = since
		}
	}
	return oldest
}

// takeLongest returns the longest write of entries since the last call, and reports whether
// one is still running.
func (m *writeMonitor) takeLongest() (longest time.Duration, running bool) {
	for _, w := range m.writers.Range {
		duration, busy := w.(*wait.Watchdog).TakeLongest()
		longest = max(longest, duration)
		running = running || busy
	}
	return longest, running
}
