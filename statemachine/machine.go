package statemachine

import (
	"cmp"
	"fmt"

	"github.com/google/btree"

	"github.com/palisade-go/palisade/token"
)

// Machine holds the sessions, leases and waiters of one group in memory. Its
// methods never block.
//
// Apply and Skip require exclusive access. The other methods are
// read-only and may run concurrently with each other.
type Machine struct {
	group   GroupID
	meta    Meta
	catalog SetCatalog
	traffic Traffic

	maxVersion   Version // see Bootstrap.MaxVersion
	maxEntryKeys int     // see Bootstrap.MaxEntryKeys

	sessions map[SessionID]*session
	active   map[SessionID]*session // sessions that have requests
	owners   map[Owner]*session
	accounts *btree.BTreeG[*account] // in the order of CompareTenants
	pools    [roles]*pool

	keys       table[string, *queueEntry] // front of each key's queue
	holderSets table[string, holderSet]   // of the keys that are held, but not exclusively
	index      keyIndex
	lengths    queueLengths
	leases     int
	waiters    int
	delays     table[token.Token, *request]
	delaysByID table[LeaseID, *request] // the latest; see linkDelay

	uncontended *btree.BTreeG[*queueEntry] // see newUncontendedIndex
	deferred    keyIndex                   // see DeferredKeys
	totalWork   uint64                     // see Work

	onChange  func(key string)
	onAcquire func(key string, busy bool)

	// ready is empty between commands, and events is empty between batches.
	ready  requestHeap
	events []Event
	listed int // holders in events
	work   entryWork
}

// New returns the initial state of a group, which has no sessions.
func New(g Bootstrap) *Machine {
	return &Machine{
		group:        g.Group,
		meta:         Meta{Counter: g.Counter, Version: cmp.Or(g.Version, CurrentVersion)},
		maxVersion:   g.maxVersion(),
		maxEntryKeys: cmp.Or(g.MaxEntryKeys, MaxEntryKeys),
		sessions:     map[SessionID]*session{},
		active:       map[SessionID]*session{},
		owners:       map[Owner]*session{},
		accounts:     newAccounts(),
		pools:        [roles]*pool{newPool(), newPool(), newPool()},
		index:        newKeyIndex(nil),
		uncontended:  newUncontendedIndex(),
		deferred:     newKeyIndex(nil),
	}
}

func (g Bootstrap) maxVersion() Version { return cmp.Or(g.MaxVersion, CurrentVersion) }

// Apply applies the batch at the given log index and returns the resulting events
// in order. The caller owns the result. A batch produces no events if it is a
// duplicate, or if its session is unknown, is closed, has another owner or was
// continued by a clone.
//
// Apply panics without changing state if index is not greater than
// Meta().Applied, or if an Upgrade has raised Meta().Version above
// Bootstrap.MaxVersion. In the second case the panic value wraps
// [ErrUnsupportedVersion]. Any other panic is a bug that leaves the machine
// inconsistent, and must not be recovered.
//
// The cost of a command depends on the requests it adds, ends, grants and marks as
// contended, which [MaxEntryKeys] limits. It does not depend on queue length, except that Revoke
// searches a queue.
func (m *Machine) Apply(index Index, b Batch) []Event {
	m.advance(index)
	if b.RaiseCounter <= MaxRaiseCounter {
		m.meta.Counter = max(m.meta.Counter, b.RaiseCounter)
	}
	if b.Session == 0 {
		m.applyControlBatch(&b)
	} else {
		m.applySessionBatch(&b)
	}
	if checkInvariants {
		if err := m.Check(); err != nil {
			panicf("after index %d: %w", m.meta.Applied, err)
		}
	}
	events := m.events
	m.events = nil
	m.listed = 0
	m.totalWork += uint64(m.work.commands + m.work.effects)
	m.work = entryWork{}
	return events
}

// Skip advances the applied index past a log entry that has no batch. It panics
// under the same conditions as Apply.
func (m *Machine) Skip(index Index) { m.advance(index) }

// Meta returns the group's version and counters.
func (m *Machine) Meta() Meta { return m.meta }

// Traffic returns the group's totals.
func (m *Machine) Traffic() Traffic { return m.traffic }

// OnAcquire makes Apply call fn for each key of a valid Acquire, whether that is granted, queued or
// rejected. It omits the tentative requests that their sender withdraws or repeats. busy reports
// whether another request was in the way. fn must not use the machine.
func (m *Machine) OnAcquire(fn func(key string, busy bool)) { m.onAcquire = fn }

// Catalog returns the last SetCatalog that took effect, or the zero value.
func (m *Machine) Catalog() SetCatalog { return m.catalog }

// OnHoldersChange makes Apply call fn whenever a key's KeySummary.Holders changes, and
// occasionally when it does not. fn must not use the machine.
func (m *Machine) OnHoldersChange(fn func(key string)) { m.onChange = fn }

// changed reports a change to r to the function of OnHoldersChange.
func (m *Machine) changed(r *request) {
	if m.onChange != nil && r.token != 0 {
		for _, e := range r.claims() {
			m.onChange(e.name)
		}
	}
}

func (m *Machine) advance(index Index) {
	if index <= m.meta.Applied {
		panicf("index %d applied after index %d", index, m.meta.Applied)
	}
	if m.meta.Version > m.maxVersion {
		panic(fmt.Errorf("%w: the group has machine version %d, this binary supports %d", ErrUnsupportedVersion, m.meta.Version, m.maxVersion))
	}
	m.meta.Applied = index
}

func (m *Machine) applySessionBatch(b *Batch) {
	s := m.sessions[b.Session]
	if s == nil || s.Owner != b.Owner || s.Closed {
		return
	}
	if b.Number <= s.LastBatch {
		return // a duplicate, or overtaken by a later batch
	}
	// The list reaches back to LastBatch, unless the group has lost entries that the sender has
	// seen.
	if nonce, ok := b.nonceOf(s.LastBatch); ok && nonce != s.LastNonce {
		return // a clone of the sender has continued the session
	}
	s.LastNonce, _ = b.nonceOf(b.Number)
	s.LastBatch = b.Number
	s.LastUsed = m.meta.Applied
	s.WallTime = b.WallTime
	if s.empty() {
		s.account.updateIdle(s)
	}
	commands, dropped := b.withoutDrop()
	applied := Applied{Session: s.ID, Number: b.Number, Nonce: s.LastNonce, Dropped: dropped}
	m.emit(applied)
	for i, c := range commands {
		if m.work.commands >= m.maxEntryKeys {
			applied.Dropped += len(commands) - i
			m.events[0] = applied
			return
		}
		m.applySessionCommand(s, c, commandInfo{session: s.ID, number: b.Number, ordinal: i, seq: seqOf(c)})
	}
}

func (m *Machine) applySessionCommand(s *session, c Command, info commandInfo) {
	if !m.checkCommand(c, info) {
		return
	}
	if s.Closed {
		m.rejectCommand(info, RejectedInvalid)
		return
	}
	switch c := c.(type) {
	case Acquire:
		m.acquire(s, c, info)
	case Cancel:
		m.cancel(s, c)
	case Release:
		m.release(s, c)
	case ConfirmUse:
		m.confirmUse(s, c)
	case CloseSession:
		m.closeSession(s)
	case Deny:
		m.emit(CommandRejected{Session: s.ID, Number: info.number, Ordinal: info.ordinal, Seq: c.Seq, Reason: RejectedDenied, Denial: c.Denial})
	default:
		m.rejectCommand(info, RejectedInvalid)
	}
}

// applyControlBatch applies a control batch.
//
// All commands after a successful Upgrade are rejected, whatever their content. A binary
// that does not support the new version could not apply them as a newer binary does, and
// might store a different state for this index. With the rule, both reach the same state,
// and the old binary panics at the next entry before it changes anything.
func (m *Machine) applyControlBatch(b *Batch) {
	version := m.meta.Version
	for i, c := range b.Commands {
		// A session's ID is its log index, so one entry cannot open two sessions.
		_, open := c.(OpenSession)
		if m.meta.Version != version || open && len(b.Commands) > 1 {
			m.rejectCommand(commandInfo{ordinal: i}, RejectedInvalid)
			continue
		}
		m.applyControlCommand(c, commandInfo{ordinal: i, seq: seqOf(c)})
	}
}

func (m *Machine) applyControlCommand(c Command, info commandInfo) {
	if !m.checkCommand(c, info) {
		return
	}
	switch c := c.(type) {
	case Expire:
		m.expire(c)
	case ExpireMaxHold:
		m.expireMaxHold(c)
	case AdvanceTimer:
		m.advanceTimer(c)
	case Resume:
		m.resume(c)
	case Revoke:
		m.revoke(c)
	case Detach:
		m.detach(c)
	case ExtendDetached:
		m.extendDetached(c)
	case ReleaseDetached:
		m.releaseDetached(c)
	case OpenSession:
		m.openSession(c, info)
	case SetCatalog:
		if c.Version > m.catalog.Version && len(c.Data) <= MaxCatalogBytes {
			m.catalog = c
		}
	case Upgrade:
		m.meta.Version = max(m.meta.Version, c.Version)
	default:
		m.rejectCommand(info, RejectedInvalid)
	}
}

// checkCommand reports whether c is valid in the group's machine version, and
// rejects it if not.
//
// An older binary decodes a new command as Unknown. Until the group is upgraded,
// a newer binary must emit an identical rejection, so the event includes nothing
// from the command's body.
func (m *Machine) checkCommand(c Command, info commandInfo) bool {
	header, ok := headerOf(c)
	_, unknown := c.(Unknown)
	switch {
	case unknown, ok && header.since > m.meta.Version:
		info.seq = 0
		m.rejectCommand(info, RejectedVersion)
		return false
	case !ok:
		m.rejectCommand(info, RejectedInvalid)
		return false
	}
	return true
}

// commandInfo holds the details of a possible CommandRejected event.
type commandInfo struct {
	session  SessionID
	number   BatchNumber
	ordinal  int
	seq      Seq
	holders  []Holder
	mismatch *Mismatch
	quota    *QuotaExceeded
}

// seqOf returns the seq of an Acquire, or 0 for any other command.
func seqOf(c Command) Seq {
	if a, ok := c.(Acquire); ok {
		return a.Seq
	}
	return 0
}

func (m *Machine) rejectCommand(info commandInfo, reason CommandRejectReason) {
	m.emit(CommandRejected{
		Session: info.session, Number: info.number, Ordinal: info.ordinal,
		Seq: info.seq, Reason: reason, Holders: info.holders, Mismatch: info.mismatch, Quota: info.quota,
	})
}

func (m *Machine) emit(e Event) { m.events = append(m.events, e) }

// panicf reports a bug in the machine or its caller. Continuing could make
// replicas diverge.
func panicf(format string, args ...any) {
	panic(fmt.Errorf("statemachine: "+format, args...))
}
