package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/raftpb"
	sm "github.com/lni/dragonboat/v4/statemachine"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/member/expiry"
	"github.com/palisade-go/palisade/coordinator/internal/member/leadership/failover"
	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wait/watchdog"
	"github.com/palisade-go/palisade/statemachine"
)

// replica is the local member of one group. It implements Dragonboat's on-disk
// state machine with an in-memory state machine that it saves to the store.
type replica struct {
	*groupSlot
	id        catalog.ReplicaID
	owner     statemachine.Owner
	bootstrap statemachine.Bootstrap
	clock     clock.Clock
	log       *slog.Logger
	store     *pebblestore.Store
	state     *pebblestore.ReplicaState
	onChange  func()
	session   *client.Session              // Dragonboat's no-op session
	raftLog   dragonboat.ReadonlyLogReader // covers only durable entries; valid once running is set

	running   atomic.Bool
	receiving closeGuard // held while a snapshot chunk is being stored
	// ctx ends when Dragonboat has closed the replica or the Node closes.
	ctx    context.Context
	cancel context.CancelFunc

	counters counters
	watchers wait.Keyed // notified when the holders of a key change
	// digestMu serializes the checks of WaitKey. Each can copy thousands of holders, and the
	// apply loop would otherwise wait for thousands of checks at once.
	digestMu sync.Mutex

	// proposed is set by Propose and cleared by watchGroups.
	proposed atomic.Bool
	// readHeartbeatTerm is set by observeHeartbeat and cleared by sendLearnerHeartbeats.
	readHeartbeatTerm atomic.Uint64
	// quiesceAt is the time of the last accepted Quiesce message, or nil.
	quiesceAt atomic.Pointer[time.Time]
	// saved is the term and commit index in the log store, or nil if it has none.
	saved atomic.Pointer[raftpb.State]

	// applying detects a stalled apply loop. Update and Sync can share it because
	// Dragonboat serializes them.
	applying watchdog.Watchdog

	// verified is closed once the log and the store are known to be consistent.
	// Dragonboat must wait for that, because it panics if they are not.
	verified chan struct{}

	// wakeup signals the leader loop.
	wakeup chan struct{}

	// mu guards the state machine. The proposer is updated under mu as well, so both
	// always reflect the same batches. The proposer also needs proposerMu, because
	// the leader loop modifies it while holding mu only for reading.
	mu         sync.RWMutex
	machine    *statemachine.Machine
	unsaved    int // bytes of the entries that were applied since the last save
	proposerMu sync.Mutex
	proposer   *expiry.Proposer

	// saveMu is held from Machine.TakeChanges until the changes are committed to the
	// store. After a failed commit the store lacks those changes, so saveErr is
	// permanent.
	saveMu  sync.Mutex
	saveErr error

	transfer         atomic.Pointer[transfer] // nil unless a leadership transfer is running
	transferAttempts atomic.Uint32
	proposalsPaused  atomic.Bool // set while a slow leader transfers

	firstCommit firstCommit

	leaderMu       sync.Mutex
	leader         protocol.LeaderInfo
	leads          bool
	elected        chan struct{} // closed and replaced when a leader becomes known
	lastLeader     failover.Leader
	detector       *failover.Detector
	resigned       bool
	timeoutNowTerm uint64 // term of the last accepted TimeoutNow
	timeoutNowAt   time.Time
	firstPreVote   time.Time // see withholdsPreVote
}

// openReplica loads a group's state machine from the store.
func openReplica(ctx context.Context, cfg Config, slot *groupSlot, id catalog.ReplicaID, retry time.Duration) (*replica, error) {
	group := slot.group
	state, err := cfg.Store.ReplicaState(uint64(group), uint64(id))
	if err != nil {
		return nil, fmt.Errorf("raftnode: open state of group %d: %w", group, err)
	}
	r := &replica{
		groupSlot: slot,
		id:        id,
		owner:     cfg.Owner,
		bootstrap: cfg.bootstrap(group),
		clock:     cfg.Clock,
		log:       cfg.Logger,
		store:     cfg.Store,
		state:     state,
		onChange:  cfg.OnChange,
		elected:   make(chan struct{}),
		detector:  failover.New(id, cfg.ElectionTimeout),
		verified:  make(chan struct{}),
		wakeup:    make(chan struct{}, 1),
		proposer:  expiry.New(retry),
	}
	machine, err := r.load()
	if err != nil {
		return nil, err
	}
	r.setMachine(machine)
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r, nil
}

// load reads the stored state machine, or creates one if nothing is stored.
func (r *replica) load() (*statemachine.Machine, error) {
	if r.state.Empty() {
		return statemachine.New(r.bootstrap), nil
	}
	var failed error
	machine, err := statemachine.Load(r.bootstrap, records(r.state, &failed))
	if err = errors.Join(failed, err); err != nil {
		return nil, fmt.Errorf("raftnode: load group %d: %w", r.group, err)
	}
	return machine, nil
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

// setMachine installs a loaded state machine and restarts all lease deadlines.
func (r *replica) setMachine(machine *statemachine.Machine) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.proposerMu.Lock()
	defer r.proposerMu.Unlock()
	r.machine = machine
	machine.OnHoldersChange(r.watchers.Broadcast)
	r.watchers.BroadcastAll()
	r.proposer.Reset(r.clock.Now(), machine)
	r.counters.applied.Store(uint64(machine.Meta().Applied))
}

// notifyInstalled reports the state of its session to each Sink.
func (r *replica) notifyInstalled() {
	r.notifier.do(func() {
		var state statemachine.SessionState
		r.view(func(m *statemachine.Machine) {
			state = m.SessionState(r.owner)
			r.notifier.subscribers.Reset(m)
		})
		r.notifier.local.Installed(state)
	})
}

// Open implements sm.IOnDiskStateMachine. The state was loaded before Dragonboat
// started, because an error here would cause a panic.
func (r *replica) Open(stop <-chan struct{}) (uint64, error) {
	select {
	case <-r.verified:
	case <-stop:
		return 0, sm.ErrOpenStopped
	}
	r.notifyInstalled()
	return r.counters.applied.Load(), nil
}

// entry is one log entry with its events.
type entry struct {
	index  statemachine.Index
	events []statemachine.Event
}

// Update saves once this many records have changed or this many bytes have been
// applied. The limits bound the size and duration of a commit.
const (
	maxUnsaved      = 2048
	maxUnsavedBytes = 4 << 20
)

// Update implements sm.IOnDiskStateMachine. It saves only occasionally, so most
// short leases never reach the store. This is safe because Dragonboat retains all
// log entries after the last Sync. Update fails only if the store fails, and
// Dragonboat then panics.
func (r *replica) Update(entries []sm.Entry) ([]sm.Entry, error) {
	r.applying.Begin()
	defer r.applying.End()
	batches := make([]*statemachine.Batch, len(entries)) // nil for a malformed entry
	for i := range entries {
		entries[i].Result = sm.Result{Value: 1}
		batch, err := statemachine.DecodeBatch(entries[i].Cmd)
		if err != nil {
			r.counters.entriesSkipped.Add(1)
			r.log.Warn("skipped malformed log entry",
				"group", r.group, "index", entries[i].Index, "cause", err)
			continue
		}
		batches[i] = &batch
	}
	applied, due, sooner := r.apply(entries, batches)
	if due {
		if err := r.save(); err != nil {
			return nil, err
		}
	}
	r.counters.applied.Store(entries[len(entries)-1].Index)
	for _, e := range applied {
		r.notifier.applied(e.index, e.events)
	}
	if sooner {
		r.wakeLeaderLoop()
	}
	return entries, nil
}

// apply applies decoded entries. It returns those that produced events, whether a
// save is due, and whether the leader loop must run sooner than planned.
//
// All entries share one timestamp. Lease deadlines only require it to be later
// than the time at which the entries were appended.
func (r *replica) apply(entries []sm.Entry, batches []*statemachine.Batch) (applied []entry, due, sooner bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.proposerMu.Lock()
	defer r.proposerMu.Unlock()
	now, version := r.clock.Now(), r.machine.Catalog().Version
	for i, batch := range batches {
		index := statemachine.Index(entries[i].Index)
		r.unsaved += len(entries[i].Cmd)
		if batch == nil {
			r.machine.Skip(index)
			continue
		}
		events := r.machine.Apply(index, *batch)
		sooner = r.proposer.Observe(now, r.machine, events) || sooner
		if len(events) > 0 {
			applied = append(applied, entry{index, events})
		}
	}
	if r.machine.Catalog().Version != version {
		r.onChange()
	}
	return applied, r.machine.Changed() >= maxUnsaved || r.unsaved >= maxUnsavedBytes, sooner
}

// save commits all changes to the store atomically, without syncing. After one
// failure it always fails.
func (r *replica) save() error {
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	if r.saveErr != nil {
		return r.saveErr
	}
	r.mu.Lock()
	changes := r.machine.TakeChanges()
	r.unsaved = 0
	r.mu.Unlock()
	if err := r.state.Commit(changes); err != nil {
		r.saveErr = fmt.Errorf("raftnode: commit group %d: %w", r.group, err)
	}
	return r.saveErr
}

// Lookup implements sm.IOnDiskStateMachine and is never called: reads go
// through View.
func (r *replica) Lookup(any) (any, error) {
	return nil, errors.New("raftnode: Lookup is not supported; use View")
}

// Sync implements sm.IOnDiskStateMachine. Groups that sync at the same time
// share one flush.
func (r *replica) Sync() error {
	r.applying.Begin()
	defer r.applying.End()
	if err := r.save(); err != nil {
		return err
	}
	return r.store.Flush()
}

// PrepareSnapshot implements sm.IOnDiskStateMachine. No Update runs meanwhile.
func (r *replica) PrepareSnapshot() (any, error) {
	r.applying.Begin()
	defer r.applying.End()
	if err := r.save(); err != nil {
		return nil, err
	}
	return r.state.Snapshot(), nil
}

// SaveSnapshot implements sm.IOnDiskStateMachine. Dragonboat calls it once after
// each PrepareSnapshot.
func (r *replica) SaveSnapshot(prepared any, w io.Writer, stop <-chan struct{}) error {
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
func (r *replica) RecoverFromSnapshot(from io.Reader, stop <-chan struct{}) error {
	err := r.state.Restore(from, stop)
	if errors.Is(err, pebblestore.ErrStopped) {
		return sm.ErrSnapshotStopped
	}
	if err != nil {
		return fmt.Errorf("raftnode: install snapshot of group %d: %w", r.group, err)
	}
	machine, err := r.load()
	if err != nil {
		return err
	}
	r.setMachine(machine)
	r.counters.snapshotsInstalled.Add(1)
	r.notifyInstalled()
	r.wakeLeaderLoop()
	r.onChange()
	return nil
}

// Close implements sm.IOnDiskStateMachine. Saving only shortens the log replay at
// the next start, so an error is ignored. The store stays open.
func (r *replica) Close() error {
	_ = r.save()
	r.running.Store(false)
	r.cancel()
	r.onChange()
	return nil
}

// view calls fn with the machine under the read lock.
func (r *replica) view(fn func(*statemachine.Machine)) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	fn(r.machine)
}

func (r *replica) setLeader(leader catalog.ReplicaID, term uint64) {
	r.proposalsPaused.Store(false)
	r.leaderMu.Lock()
	r.leader, r.leads = protocol.LeaderInfo{Leader: leader.Node(), Term: term}, leader == r.id
	if leader != 0 {
		close(r.elected)
		r.elected, r.lastLeader = make(chan struct{}), failover.Leader{ID: leader, Term: term, Since: time.Now()}
	}
	r.leaderMu.Unlock()
	r.counters.leaderChanges.Add(1)
	r.onChange()
	r.wakeLeaderLoop()
}

// nextLeader returns a channel that is closed when a new leader becomes known.
func (r *replica) nextLeader() <-chan struct{} {
	r.leaderMu.Lock()
	defer r.leaderMu.Unlock()
	return r.elected
}

// leaderAge returns the time since a leader last became known.
func (r *replica) leaderAge() time.Duration {
	r.leaderMu.Lock()
	defer r.leaderMu.Unlock()
	return time.Since(r.lastLeader.Since)
}

// leaderInfo returns the known leader and reports whether it is this node.
func (r *replica) leaderInfo() (protocol.LeaderInfo, bool) {
	r.leaderMu.Lock()
	defer r.leaderMu.Unlock()
	return r.leader, r.leads
}

func (r *replica) wakeLeaderLoop() { wait.Notify(r.wakeup) }
