package raftnode

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"sync"
	"sync/atomic"

	sm "github.com/lni/dragonboat/v4/statemachine"

	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wait/watchdog"
	"github.com/palisade-go/palisade/statemachine"
)

// stateMachine implements Dragonboat's on-disk state machine with an in-memory state
// machine that it saves to the store.
//
// Locks are acquired in this order: notifier.mu, stored.mu or watchers.checkMu first, then
// mu, then proposer.mu.
type stateMachine struct {
	group    statemachine.GroupID
	log      *slog.Logger
	stored   *storedState
	notifier *notifier
	counters *counters
	watchers keyWatchers
	// tokenCounter is a copy of Meta.Counter that can be read without mu.
	tokenCounter atomic.Uint64

	onChange       func() // see Config.OnChange
	onApply        func() // may be nil
	onClose        func()
	wakeLeaderLoop func()
	// checkLogLength is called with the last index of each Update.
	checkLogLength func(index uint64)

	// applying times Update, Sync and PrepareSnapshot, to detect a slow or stalled apply
	// loop. They can share it because Dragonboat serializes them.
	applying watchdog.Watchdog
	// installing is set during RecoverFromSnapshot.
	installing atomic.Bool

	// verified is closed by startReplica once the log and the store are known to be
	// consistent. Open waits for that, because Dragonboat panics if they are not.
	verified chan struct{}

	// The proposer is updated under mu as well as its own lock, so that it and the
	// machine always reflect the same batches.
	mu       sync.RWMutex
	machine  *statemachine.Machine
	unsaved  int // bytes of the entries that were applied since the last save
	proposer *lockedProposer
}

// keyWatchers serves the calls of Node.WaitKey on one replica.
type keyWatchers struct {
	changed wait.Keyed // notified when the holders of a key change
	// checkMu serializes the checks of WaitKey. Each can copy thousands of holders, and the
	// apply loop would otherwise wait for thousands of checks at once.
	checkMu sync.Mutex
}

// setMachine installs a loaded state machine and restarts all lease deadlines.
func (s *stateMachine) setMachine(machine *statemachine.Machine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.proposer.mu.Lock()
	defer s.proposer.mu.Unlock()
	s.machine = machine
	machine.OnHoldersChange(s.watchers.changed.Broadcast)
	s.watchers.changed.BroadcastAll()
	s.proposer.expiry.Reset(s.proposer.clock.Now(), machine)
	s.counters.applied.Store(uint64(machine.Meta().Applied))
	s.tokenCounter.Store(machine.Meta().Counter)
}

// notifyInstalled sends each subscriber the state of that subscriber's session. It is called
// after a machine was loaded, because there are no events for the entries that produced it.
func (s *stateMachine) notifyInstalled() {
	s.notifier.do(func() { s.view(s.notifier.subscribers.Reset) })
}

// Open implements sm.IOnDiskStateMachine. The state was loaded before Dragonboat
// started, because an error here would cause a panic.
func (s *stateMachine) Open(stop <-chan struct{}) (uint64, error) {
	select {
	case <-s.verified:
	case <-stop:
		return 0, sm.ErrOpenStopped
	}
	s.notifyInstalled()
	return s.counters.applied.Load(), nil
}

// entry is one log entry with its events.
type entry struct {
	index  statemachine.Index
	events []statemachine.Event
}

// Update saves once this many records have changed or this many bytes have been
// applied. The limits bound the size and duration of a write to the store.
const (
	maxUnsaved      = 2048
	maxUnsavedBytes = 4 << 20
)

// Update implements sm.IOnDiskStateMachine. It saves only occasionally, so most
// short leases never reach the store. This is safe because Dragonboat retains all
// log entries after the last Sync. Update fails only if the store fails, and
// Dragonboat then panics.
func (s *stateMachine) Update(entries []sm.Entry) ([]sm.Entry, error) {
	s.applying.Begin()
	defer s.applying.End()
	batches := make([]*statemachine.Batch, len(entries)) // nil for a malformed entry
	for i := range entries {
		entries[i].Result = sm.Result{Value: 1}
		batch, err := statemachine.DecodeBatch(entries[i].Cmd)
		if err != nil {
			s.counters.entriesSkipped.Add(1)
			s.log.Warn("skipped malformed log entry",
				"group", s.group, "index", entries[i].Index, "cause", err)
			continue
		}
		batches[i] = &batch
	}
	applied, due, sooner := s.apply(entries, batches)
	if due {
		if err := s.save(); err != nil {
			return nil, err
		}
	}
	s.counters.applied.Store(entries[len(entries)-1].Index)
	for _, e := range applied {
		s.notifier.applied(e.index, e.events)
	}
	s.checkLogLength(entries[len(entries)-1].Index)
	if s.onApply != nil {
		s.onApply()
	}
	if sooner {
		s.wakeLeaderLoop()
	}
	return entries, nil
}

// apply applies decoded entries. It returns those that produced events, whether a
// save is due, and whether the leader loop must run sooner than planned.
//
// All entries share one timestamp. Lease deadlines only require it to be later
// than the time at which the entries were appended.
func (s *stateMachine) apply(entries []sm.Entry, batches []*statemachine.Batch) (applied []entry, due, sooner bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.proposer.mu.Lock()
	defer s.proposer.mu.Unlock()
	now := s.proposer.clock.Now()
	version := s.machine.Catalog().Version
	for i, batch := range batches {
		index := statemachine.Index(entries[i].Index)
		s.unsaved += len(entries[i].Cmd)
		if batch == nil {
			s.machine.Skip(index)
			continue
		}
		events := s.machine.Apply(index, *batch)
		sooner = s.proposer.expiry.Observe(now, s.machine, events) || sooner
		if len(events) > 0 {
			applied = append(applied, entry{index, events})
		}
	}
	s.tokenCounter.Store(s.machine.Meta().Counter)
	if s.machine.Catalog().Version != version {
		s.onChange()
	}
	due = s.machine.Changed() >= maxUnsaved || s.unsaved >= maxUnsavedBytes
	return applied, due, sooner
}

// save commits all changes to the store atomically, without syncing. After one
// failure it always fails.
func (s *stateMachine) save() error { return s.stored.commit(s.takeChanges) }

func (s *stateMachine) takeChanges() []statemachine.Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsaved = 0
	return s.machine.TakeChanges()
}

// Lookup implements sm.IOnDiskStateMachine and is never called: reads go
// through View.
func (s *stateMachine) Lookup(any) (any, error) {
	return nil, errors.New("raftnode: Lookup is not supported; use View")
}

// Sync implements sm.IOnDiskStateMachine. Groups that sync at the same time
// share one flush.
func (s *stateMachine) Sync() error {
	s.applying.Begin()
	defer s.applying.End()
	if err := s.save(); err != nil {
		return err
	}
	return s.stored.store.Flush()
}

// PrepareSnapshot implements sm.IOnDiskStateMachine. No Update runs meanwhile.
func (s *stateMachine) PrepareSnapshot() (any, error) {
	s.applying.Begin()
	defer s.applying.End()
	if err := s.save(); err != nil {
		return nil, err
	}
	return s.stored.state.Snapshot(), nil
}

// SaveSnapshot implements sm.IOnDiskStateMachine. Dragonboat calls it once after
// each PrepareSnapshot.
func (s *stateMachine) SaveSnapshot(prepared any, w io.Writer, stop <-chan struct{}) error {
	snapshot := prepared.(*pebblestore.Snapshot)
	defer snapshot.Close()
	err := snapshot.WriteTo(w, stop)
	if errors.Is(err, pebblestore.ErrStopped) {
		return sm.ErrSnapshotStopped
	}
	return err
}

// RecoverFromSnapshot implements sm.IOnDiskStateMachine. It replaces the stored
// state atomically and durably, and then reloads the state machine.
func (s *stateMachine) RecoverFromSnapshot(from io.Reader, stop <-chan struct{}) error {
	s.installing.Store(true)
	defer s.installing.Store(false)
	err := s.stored.state.Restore(from, stop)
	if errors.Is(err, pebblestore.ErrStopped) {
		return sm.ErrSnapshotStopped
	}
	if err != nil {
		return fmt.Errorf("raftnode: install snapshot of group %d: %w", s.group, err)
	}
	machine, err := s.stored.load()
	if err != nil {
		return err
	}
	s.setMachine(machine)
	s.counters.snapshotsInstalled.Add(1)
	s.notifyInstalled()
	s.wakeLeaderLoop()
	s.onChange()
	return nil
}

// Close implements sm.IOnDiskStateMachine. Saving only shortens the log replay at
// the next start, so an error is ignored. The store stays open.
func (s *stateMachine) Close() error {
	_ = s.save()
	s.onClose()
	s.onChange()
	return nil
}

// view calls fn with the machine under the read lock.
func (s *stateMachine) view(fn func(*statemachine.Machine)) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	fn(s.machine)
}

// inUse reports whether the group has keys in use, or is applying entries. It does not wait
// for mu, because a stalled group must not block the transport or groupWatcher.
func (s *stateMachine) inUse() bool {
	if !s.mu.TryRLock() {
		return true
	}
	defer s.mu.RUnlock()
	return s.machine.Stats().Keys > 0
}

// storedState is the copy of one state machine in the store.
type storedState struct {
	bootstrap statemachine.Bootstrap
	store     *pebblestore.Store
	state     *pebblestore.ReplicaState

	// mu is held from taking changes until they are committed, so that they reach the store
	// in order. After a failed commit the store lacks those changes, so err is permanent.
	mu  sync.Mutex
	err error
}

// load reads the stored state machine, or creates one if nothing is stored.
func (s *storedState) load() (*statemachine.Machine, error) {
	if s.state.Empty() {
		return statemachine.New(s.bootstrap), nil
	}
	var failed error
	machine, err := statemachine.Load(s.bootstrap, records(s.state, &failed))
	if err = errors.Join(failed, err); err != nil {
		return nil, fmt.Errorf("raftnode: load group %d: %w", s.bootstrap.Group, err)
	}
	return machine, nil
}

// commit commits the changes that take returns.
func (s *storedState) commit(take func() []statemachine.Record) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return s.err
	}
	if err := s.state.Commit(take()); err != nil {
		s.err = fmt.Errorf("raftnode: commit group %d: %w", s.bootstrap.Group, err)
	}
	return s.err
}

// records iterates over the stored records. On a read error it stops and sets
// *failed.
func records(state *pebblestore.ReplicaState, failed *error) iter.Seq2[[]byte, []byte] {
	errStop := errors.New("stop iteration")
	return func(yield func([]byte, []byte) bool) {
		err := state.ForEach(func(key, value []byte) error {
			if !yield(key, value) {
				return errStop
			}
			return nil
		})
		if err != nil && !errors.Is(err, errStop) {
			*failed = err
		}
	}
}
