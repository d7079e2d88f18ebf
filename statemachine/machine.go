package statemachine

import "fmt"

// Machine holds the sessions, leases and waiters of one group in memory. Its
// methods never block.
//
// Apply, Skip and TakeChanges require exclusive access. The other methods are
// read-only and may run concurrently with each other.
type Machine struct {
	group   GroupID
	meta    Meta
	members []*member                  // sorted by node ID
	keys    table[string, *queueEntry] // front of each key's queue
	lengths queueLengths
	leases  int
	waiters int
	changes changes

	// ready is empty between commands, and events is empty between batches.
	ready  []*request
	events []Event
}

// New returns the initial state of a group: machine version 1, no requests, and a
// session with incarnation 0 for each member. The first call to TakeChanges
// returns all of this state.
func New(g Bootstrap) *Machine {
	m := &Machine{group: g.Group, meta: Meta{Epoch: g.Epoch, Version: 1}}
	for _, node := range g.Members {
		p, added := m.addMember(node)
		if added {
			m.changes.session(p)
		}
	}
	m.changes.meta = true
	return m
}

// Apply applies the batch at the given log index and returns the resulting events
// in order. The caller owns the result. Duplicate batches and batches from
// non-members produce no events.
//
// Apply panics without changing state if index is not greater than
// Meta().Applied, or if an Upgrade has raised Meta().Version above
// [CurrentVersion]. In the second case the panic value wraps
// [ErrUnsupportedVersion]. Any other panic is a bug that leaves the machine
// inconsistent, and must not be recovered.
//
// The cost of a command depends on the requests it adds, ends and grants, but not
// on queue length. The exception is the one-time upgrade to version 2, which
// visits every request.
func (m *Machine) Apply(index Index, b Batch) []Event {
	m.advance(index)
	if b.Node == 0 {
		m.applyLeaderBatch(&b)
	} else {
		m.applyNodeBatch(&b)
	}
	if checkInvariants {
		if err := m.Check(); err != nil {
			panicf("after index %d: %w", m.meta.Applied, err)
		}
	}
	events := m.events
	m.events = nil
	return events
}

// Skip advances the applied index past a log entry that has no batch. It panics
// under the same conditions as Apply.
func (m *Machine) Skip(index Index) { m.advance(index) }

// Meta returns the group's version and counters.
func (m *Machine) Meta() Meta { return m.meta }

func (m *Machine) advance(index Index) {
	if index <= m.meta.Applied {
		panicf("index %d applied after index %d", index, m.meta.Applied)
	}
	if m.meta.Version > CurrentVersion {
		panic(fmt.Errorf("%w: the group has machine version %d, this binary supports %d", ErrUnsupportedVersion, m.meta.Version, CurrentVersion))
	}
	m.meta.Applied = index
	m.changes.meta = true
}

func (m *Machine) applyNodeBatch(b *Batch) {
	p := m.member(b.Node)
	if p == nil || !m.admit(p, b) {
		return
	}
	m.emit(Applied{Node: b.Node, Incarnation: b.Incarnation, Number: b.Number})
	for i, c := range b.Commands {
		m.applyNodeCommand(p, c, commandInfo{
			node: b.Node, incarnation: b.Incarnation, number: b.Number, ordinal: i, seq: seqOf(c),
		})
	}
}

func (m *Machine) applyNodeCommand(p *member, c Command, info commandInfo) {
	if !m.checkCommand(c, info) {
		return
	}
	if p.session.Closed {
		m.rejectCommand(info, RejectedInvalid)
		return
	}
	switch c := c.(type) {
	case Acquire:
		m.acquire(p, c, info)
	case Cancel:
		m.cancel(p, c)
	case Release:
		m.release(p, c)
	case CloseSession:
		m.closeSession(p)
	default:
		m.rejectCommand(info, RejectedInvalid)
	}
}

// applyLeaderBatch applies a leader batch. All commands after a successful
// Upgrade are rejected, whatever their content. A binary that does not support
// the new version therefore reaches the same state at this index, and panics at
// the next.
func (m *Machine) applyLeaderBatch(b *Batch) {
	version := m.meta.Version
	for i, c := range b.Commands {
		if m.meta.Version != version {
			m.rejectCommand(commandInfo{ordinal: i}, RejectedInvalid)
			continue
		}
		m.applyLeaderCommand(c, commandInfo{ordinal: i, seq: seqOf(c)})
	}
}

func (m *Machine) applyLeaderCommand(c Command, info commandInfo) {
	if !m.checkCommand(c, info) {
		return
	}
	switch c := c.(type) {
	case Expire:
		m.expire(c)
	case ExpireMaxHold:
		m.expireMaxHold(c)
	case Sweep:
		m.sweep(c)
	case Upgrade:
		m.upgrade(c)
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
	node        NodeID
	incarnation Incarnation
	number      BatchNumber
	ordinal     int
	seq         Seq
	holders     []Holder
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
		Node: info.node, Incarnation: info.incarnation, Number: info.number, Ordinal: info.ordinal,
		Seq: info.seq, Reason: reason, Holders: info.holders,
	})
}

func (m *Machine) emit(e Event) { m.events = append(m.events, e) }

// panicf reports a bug in the machine or its caller. Continuing could make
// replicas diverge.
func panicf(format string, args ...any) {
	panic(fmt.Errorf("statemachine: "+format, args...))
}
