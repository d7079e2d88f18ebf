// Package locktable drives the lock table of one replica. It applies committed entries to a
// statemachine.Machine, reports each session's events to its subscriber, and, on the leader,
// proposes the commands that package expiry schedules.
//
//	Raft.Propose -> Raft log -> Table.Apply -> Sink.Applied
//	     ^                           |
//	     +---- Table.RunLeaderLoop <-+
//
// The package knows no Raft library and does no I/O. Package raftnode calls [Table.Apply], stores
// the snapshots and implements [Raft].
//
// # Invariants
//
//  1. A Sink receives batches in log order, and its calls never overlap.
//  2. Every replica skips a malformed entry in the same way.
//  3. The leader loop proposes only after a barrier in the current term.
//  4. Once Config.Failure is set, the machine is neither changed, read nor encoded. It may be in
//     the middle of an entry, and it lacks the entries that Apply has ignored since.
package locktable

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/expiry"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/statemachine"
)

// ErrApply marks a panic of the state machine.
var ErrApply = errors.New("cannot apply entries")

// Config configures a Table. Fields are required unless they say otherwise.
type Config struct {
	Bootstrap statemachine.Bootstrap
	// ElectionTimeout is Raft's. The time limits of the leader loop derive from it.
	ElectionTimeout time.Duration
	// Clock measures lease deadlines.
	Clock  clock.Clock
	Logger *slog.Logger
	// Subscribers receives the events.
	Subscribers *Subscribers
	// Failure holds the error that has stopped the node. The Table sets it if the machine panics.
	Failure *pebbleutil.Latch
	// OnCatalog is called when the machine's catalog may have changed. It must not block.
	OnCatalog func()
	// BeforeEntry, if set, injects panics; see hooks.Env.
	BeforeEntry func()
}

// Table is the lock table of one replica. It is safe for concurrent use, except that the calls of
// Apply and Restore must not overlap.
//
// Locks are acquired in this order: Subscribers.mu or a lock of watchers, then mu, then
// proposer.mu.
type Table struct {
	cfg      Config
	watchers keyWatchers
	wakeup   chan struct{} // signals the leader loop

	// These can be read without mu; see Stats.
	applied, tokenCounter      atomic.Uint64
	promotions, expireProposed atomic.Uint64
	entriesSkipped             atomic.Uint64

	// The proposer is updated under mu as well as its own lock, so that it and the
	// machine always reflect the same batches.
	mu       sync.RWMutex
	machine  *statemachine.Machine
	proposer lockedProposer

	// These are guarded by mu too. They are not replicated, and Restore keeps them.
	hotKeys   *protocol.HotKeyTracker
	appliedAt time.Time // of the batch that is being applied
	sentAt    time.Time // of that batch, by its sender's clock
}

// New returns a Table to which no entry has been applied.
func New(cfg Config) *Table {
	t := &Table{
		cfg:      cfg,
		hotKeys:  protocol.NewHotKeyTracker(),
		wakeup:   make(chan struct{}, 1),
		proposer: lockedProposer{clock: cfg.Clock, expiry: expiry.New(cfg.repeatInterval())},
	}
	t.setMachine(statemachine.New(cfg.Bootstrap))
	return t
}

// setMachine replaces the state machine and restarts all lease deadlines.
func (t *Table) setMachine(machine *statemachine.Machine) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.proposer.mu.Lock()
	defer t.proposer.mu.Unlock()
	t.machine = machine
	machine.OnHoldersChange(t.watchers.changed.Broadcast)
	machine.OnAcquire(t.countAcquire)
	t.watchers.changed.BroadcastAll()
	t.proposer.expiry.Reset(t.cfg.Clock.Now(), machine)
	t.applied.Store(uint64(machine.Meta().Applied))
	t.tokenCounter.Store(machine.Meta().Counter)
}

// Restore replaces the state with a result of statemachine.Machine.Snapshot. Errors are those of
// statemachine.Load, and leave the state unchanged.
func (t *Table) Restore(snapshot []byte) error {
	machine, err := statemachine.Load(t.cfg.Bootstrap, snapshot)
	if err != nil {
		return fmt.Errorf("load snapshot of group %d: %w", t.cfg.Bootstrap.Group, err)
	}
	t.setMachine(machine)
	t.cfg.Subscribers.sendStates()
	t.WakeLeaderLoop()
	t.cfg.OnCatalog()
	return nil
}

// View calls fn with the machine under the read lock, which blocks Apply. After a failure it
// returns that error instead.
func (t *Table) View(fn func(*statemachine.Machine)) error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if err := t.cfg.Failure.Err(); err != nil {
		return err
	}
	fn(t.machine)
	return nil
}

// Entry is a committed log entry.
type Entry struct {
	Index statemachine.Index
	Data  []byte // an encoded statemachine.Batch

	batch  *statemachine.Batch // nil if Data is malformed
	events []statemachine.Event
}

// maxDecodedBytes is the size of the entries at which Apply stops decoding ahead. A replica that
// has fallen behind gets up to 64 MiB in one call, and the commands and events of an entry can take
// 24 times its size.
const maxDecodedBytes = 64 << 10

// Apply applies entries, which it modifies, and delivers their events. It does nothing after a
// failure.
func (t *Table) Apply(entries []Entry) {
	for len(entries) > 0 {
		count := 0
		for size := 0; count < len(entries) && size < maxDecodedBytes; count++ {
			size += len(entries[count].Data)
		}
		t.decodeAndApply(entries[:count])
		clear(entries[:count])
		entries = entries[count:]
	}
}

func (t *Table) decodeAndApply(entries []Entry) {
	for i := range entries {
		batch, err := statemachine.DecodeBatch(entries[i].Data)
		if err != nil {
			t.entriesSkipped.Add(1)
			t.cfg.Logger.Warn("skipped malformed log entry", "group", t.cfg.Bootstrap.Group, "index", entries[i].Index, "cause", err)
			continue
		}
		entries[i].batch = &batch
	}
	// There can be any number of entries. They are applied in runs, so that reads and the events of
	// the first entries do not wait for all of them.
	for len(entries) > 0 {
		var count int
		if !t.modify(func() { count = t.applyRun(entries) }) {
			return
		}
		t.applied.Store(uint64(entries[count-1].Index))
		for _, e := range entries[:count] {
			if len(e.events) > 0 {
				t.cfg.Subscribers.publish(e.Index, e.events)
			}
		}
		entries = entries[count:]
	}
}

// modify calls fn while holding mu, and reports whether there has been no failure. If fn panics,
// the failure is set before a reader gets the lock.
func (t *Table) modify(fn func()) (ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.cfg.Failure.Err() != nil {
		return false
	}
	err := pebbleutil.CatchPanic(func() error {
		fn()
		return nil
	})
	if err != nil {
		t.cfg.Failure.Set(fmt.Errorf("state machine of group %d: %w: %w", t.cfg.Bootstrap.Group, ErrApply, err))
	}
	return t.cfg.Failure.Err() == nil
}

// applyRun applies the first of the decoded entries, until their work reaches that of one full
// entry. It sets their events and returns their number, which is at least one. The caller holds mu.
//
// All entries share one timestamp. Lease deadlines only require it to be later
// than the time at which the entries were appended.
func (t *Table) applyRun(entries []Entry) (count int) {
	t.proposer.mu.Lock()
	defer t.proposer.mu.Unlock()
	now := t.cfg.Clock.Now()
	t.appliedAt = time.Now()
	version := t.machine.Catalog().Version
	workLimit := t.machine.Work() + statemachine.MaxEntryKeys
	for ; count < len(entries) && t.machine.Work() < workLimit; count++ {
		e := &entries[count]
		if e.batch == nil {
			t.machine.Skip(e.Index)
			continue
		}
		if t.cfg.BeforeEntry != nil {
			t.cfg.BeforeEntry()
		}
		t.sentAt = time.Unix(0, e.batch.WallTime)
		e.events = t.machine.Apply(e.Index, *e.batch)
		if dueSooner := t.proposer.expiry.Observe(now, t.machine, e.events); dueSooner {
			t.WakeLeaderLoop()
		}
	}
	t.tokenCounter.Store(t.machine.Meta().Counter)
	if t.machine.Catalog().Version != version {
		t.cfg.OnCatalog()
	}
	return count
}

// countAcquire adds a request for key to the hot keys. The caller holds mu.
func (t *Table) countAcquire(key string, busy bool) {
	// A replica that restarts or catches up applies entries that can be days old. Their keys would
	// look hot now.
	if t.appliedAt.Sub(t.sentAt) > protocol.HotKeyPeriod {
		return
	}
	t.hotKeys.Add(t.appliedAt, key, 1, busy)
}

// HotKeys returns the keys that were requested or found busy most, as input for protocol.Hottest.
// Each request has a weight of one.
func (t *Table) HotKeys() []protocol.HotKey {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.hotKeys.Keys(time.Now())
}

// Stats holds the counters of a Table.
type Stats struct {
	Promotions     uint64 // activations of the leader loop
	ExpireProposed uint64 // Expire and timer commands
	EntriesSkipped uint64 // malformed entries
	TokenCounter   uint64 // statemachine.Meta.Counter
	AppliedIndex   statemachine.Index
}

// Stats returns the counters. It never blocks.
func (t *Table) Stats() Stats {
	return Stats{
		Promotions:     t.promotions.Load(),
		ExpireProposed: t.expireProposed.Load(),
		EntriesSkipped: t.entriesSkipped.Load(),
		TokenCounter:   t.tokenCounter.Load(),
		AppliedIndex:   statemachine.Index(t.applied.Load()),
	}
}
