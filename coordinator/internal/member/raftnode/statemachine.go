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
// Dragonboat panics on any error from a state machine. So an error or a panic fails the Node
// instead, and from then on the methods do nothing and report success. The machine may be in the
// middle of an entry then, and must be neither read nor saved.
//
// Locks are acquired in this order: notifier.mu, stored.mu or a lock of watchers first, then
// mu, then proposer.mu.
type stateMachine struct {
	group    statemachine.GroupID
	log      *slog.Logger
	stored   *storedState
	failure  *failure
	notifier *notifier
	counters *counters
	watchers keyWatchers
	// tokenCounter is a copy of Meta.Counter that can be read without mu.
	tokenCounter atomic.Uint64

	onChange       func()                          // see Config.OnChange
	onCommands     func(statemachine.Process, int) // see Config.OnCommands; may be nil
	onApply        func()                          // may be nil
	beforeEntry    func()                          // may be nil
	afterCopyStep  func()                          // set only by tests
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
	// checkMu serializes the checks of WaitKey, or the apply loop would wait for thousands of them
	// at once. largeCheckMu does the same for keys with many holders. Those checks are slow, and with
	// a single lock, one client's watches would delay everyone else's.
	checkMu      sync.Mutex
	largeCheckMu sync.Mutex
}

// notify wakes the watchers of a key, which may be statemachine.AllKeys.
func (w *keyWatchers) notify(key string) {
	if key == statemachine.AllKeys {
		w.changed.BroadcastAll()
	} else {
		w.changed.Broadcast(key)
	}
}

// setMachine installs a loaded state machine and restarts all lease deadlines.
func (s *stateMachine) setMachine(machine *statemachine.Machine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.proposer.mu.Lock()
	defer s.proposer.mu.Unlock()
	s.machine = machine
	machine.OnHoldersChange(s.watchers.notify)
	s.watchers.changed.BroadcastAll()
	s.proposer.expiry.Reset(s.proposer.clock.Now(), machine)
	s.counters.applied.Store(uint64(machine.Meta().Applied))
	s.tokenCounter.Store(machine.Meta().Counter)
}

// notifyInstalled sends each subscriber the state of that subscriber's session. It is called
// after a machine was loaded, because there are no events for the entries that produced it.
func (s *stateMachine) notifyInstalled() {
	s.notifier.do(func() { _ = s.view(s.notifier.subscribers.Reset) })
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
	maxUnsaved      = 512
	maxUnsavedBytes = 4 << 20
)

// Update implements sm.IOnDiskStateMachine. It saves only occasionally, so most
// short leases never reach the store. This is safe because Dragonboat retains all
// log entries after the last Sync.
func (s *stateMachine) Update(entries []sm.Entry) ([]sm.Entry, error) {
	s.try(func() error { return s.update(entries) })
	return entries, nil
}

// try calls fn unless the Node has failed, and fails the Node if fn returns an error or panics. It
// reports whether the Node still works.
func (s *stateMachine) try(fn func() error) (ok bool) {
	if s.failure.err() != nil {
		return false
	}
	err := catchPanic(fn)
	if err != nil {
		err = fmt.Errorf("state machine of group %d: %w", s.group, err)
	}
	return !s.failure.set(err)
}

func (s *stateMachine) update(entries []sm.Entry) error {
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
	// Dragonboat passes any number of entries at once. They are applied in runs, so that reads, saves
	// and the events of the first entries do not wait for all of them.
	for done := 0; done < len(entries); {
		var run appliedRun
		if !s.modify(func() { run = s.apply(entries[done:], batches[done:]) }) {
			return nil
		}
		done += run.count
		if run.saveDue {
			if err := s.save(); err != nil {
				return err
			}
		}
		s.counters.applied.Store(entries[done-1].Index)
		for _, e := range run.entries {
			s.notifier.applied(e.index, e.events)
		}
		if run.sooner {
			s.wakeLeaderLoop()
		}
	}
	s.checkLogLength(entries[len(entries)-1].Index)
	if s.onApply != nil {
		s.onApply()
	}
	return nil
}

// errApply marks a panic of the in-memory state machine.
var errApply = errors.New("cannot apply entries")

// modify is like try, but holds mu. If fn panics, the Node has failed before a reader gets the lock.
func (s *stateMachine) modify(fn func()) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.try(func() error {
		err := catchPanic(func() error {
			fn()
			return nil
		})
		if err != nil {
			return fmt.Errorf("%w: %w", errApply, err)
		}
		return nil
	})
}

// appliedRun is the result of stateMachine.apply.
type appliedRun struct {
	count   int     // entries applied; at least one
	entries []entry // those that produced events
	saveDue bool
	sooner  bool // the leader loop must run sooner than planned
}

// apply applies the first of the decoded entries, until their work reaches that of one full
// entry. The caller holds mu.
//
// All entries share one timestamp. Lease deadlines only require it to be later
// than the time at which the entries were appended.
func (s *stateMachine) apply(entries []sm.Entry, batches []*statemachine.Batch) (run appliedRun) {
	s.proposer.mu.Lock()
	defer s.proposer.mu.Unlock()
	now := s.proposer.clock.Now()
	version := s.machine.Catalog().Version
	workLimit := s.machine.Work() + statemachine.MaxEntryKeys
	for i, batch := range batches {
		if s.machine.Work() >= workLimit {
			break
		}
		run.count++
		index := statemachine.Index(entries[i].Index)
		s.unsaved += len(entries[i].Cmd)
		if batch == nil {
			s.machine.Skip(index)
			continue
		}
		if s.beforeEntry != nil {
			s.beforeEntry()
		}
		events := s.applyBatch(index, batch)
		run.sooner = s.proposer.expiry.Observe(now, s.machine, events) || run.sooner
		if len(events) > 0 {
			run.entries = append(run.entries, entry{index, events})
		}
	}
	s.tokenCounter.Store(s.machine.Meta().Counter)
	if s.machine.Catalog().Version != version {
		s.onChange()
	}
	run.saveDue = s.machine.Changed() >= maxUnsaved || s.unsaved >= maxUnsavedBytes
	return run
}

// keysPerCommand is the number of keys whose work is reported to Config.OnCommands as one command.
const keysPerCommand = 8

// applyBatch applies one batch and calls Config.OnCommands. The caller holds mu.
func (s *stateMachine) applyBatch(index statemachine.Index, batch *statemachine.Batch) []statemachine.Event {
	if s.onCommands == nil || len(batch.Commands) == 0 {
		return s.machine.Apply(index, *batch)
	}
	session, ok := s.machine.Session(batch.Session) // the batch may delete it
	before := s.machine.Work()
	events := s.machine.Apply(index, *batch)
	// The owner is checked so that a client cannot have its commands charged to another.
	if ok && session.Owner == batch.Owner {
		keys := int(s.machine.Work() - before)
		s.onCommands(session.Process, max(len(batch.Commands), keys/keysPerCommand))
	}
	return events
}

// save commits all changes to the store atomically, without syncing. After one
// failure it always fails.
func (s *stateMachine) save() error { return s.stored.commit(s.takeChanges) }

func (s *stateMachine) takeChanges() (changes []statemachine.Record) {
	s.modify(func() {
		s.unsaved = 0
		changes = s.machine.TakeChanges()
	})
	return changes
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
	s.try(s.save)
	s.try(s.stored.store.Flush)
	return nil
}

// PrepareSnapshot implements sm.IOnDiskStateMachine. No Update runs meanwhile.
func (s *stateMachine) PrepareSnapshot() (any, error) {
	s.applying.Begin()
	defer s.applying.End()
	s.try(s.save)
	return s.stored.state.Snapshot(), nil
}

// SaveSnapshot implements sm.IOnDiskStateMachine. Dragonboat calls it once after
// each PrepareSnapshot.
func (s *stateMachine) SaveSnapshot(prepared any, w io.Writer, stop <-chan struct{}) error {
	snapshot := prepared.(*pebblestore.Snapshot)
	defer snapshot.Close()
	var interrupted error
	ok := s.try(func() error {
		err := snapshot.WriteTo(w, stop)
		switch {
		case errors.Is(err, pebblestore.ErrStopped), errors.Is(err, sm.ErrSnapshotStopped):
			interrupted = sm.ErrSnapshotStopped
		case errors.Is(err, sm.ErrSnapshotStreaming):
			interrupted = sm.ErrSnapshotStreaming
		default:
			return err
		}
		return nil
	})
	if !ok {
		return sm.ErrSnapshotStopped
	}
	return interrupted
}

// RecoverFromSnapshot implements sm.IOnDiskStateMachine. It replaces the stored
// state atomically and durably, and then reloads the state machine.
func (s *stateMachine) RecoverFromSnapshot(from io.Reader, stop <-chan struct{}) error {
	s.installing.Store(true)
	defer s.installing.Store(false)
	stopped := false
	ok := s.try(func() error {
		err := s.install(from, stop)
		stopped = errors.Is(err, pebblestore.ErrStopped)
		if stopped {
			return nil
		}
		return err
	})
	if ok && !stopped {
		return nil
	}
	// Dragonboat accepts this error only from a replica that has stopped. It would otherwise apply the
	// entries that follow the snapshot, and panic on the gap.
	<-stop
	return sm.ErrSnapshotStopped
}

func (s *stateMachine) install(from io.Reader, stop <-chan struct{}) error {
	err := s.stored.state.Restore(from, stop)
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
	_ = catchPanic(s.save)
	s.onClose()
	s.onChange()
	return nil
}

// view calls fn with the machine under the read lock. If the Node has failed, it returns
// ErrClosed instead. Dragonboat then still completes read barriers, but the machine is stale.
func (s *stateMachine) view(fn func(*statemachine.Machine)) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.failure.err() != nil {
		return ErrClosed
	}
	fn(s.machine)
	return nil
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
