package statemachine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Timer identifies a duration that does not depend on renewals. The machine has no
// clock, so it reports each timer with [TimerStarted] and [TimerStopped], and the leader
// proposes [Timer.Command] when one elapses.
type Timer struct {
	Lease LeaseID
	Token token.Token
	Kind  TimerKind
}

// TimerKind is the purpose of a Timer.
type TimerKind uint8

// The timer kinds. The values are part of the log format.
const (
	TimerMaxHold   TimerKind = 1 // starts at the grant and ends the lease
	TimerRevoke    TimerKind = 2 // starts at Revoke and ends the request
	TimerMinHold   TimerKind = 3 // starts at the grant and may outlast the lease
	TimerLockDelay TimerKind = 4 // starts when the lease ends uncleanly, or its detached lock elapses
	TimerDetached  TimerKind = 5 // starts when a lease ends after Detach
)

// HasCheckpoints reports whether AdvanceTimer can record the progress of such a timer.
func (k TimerKind) HasCheckpoints() bool { return k == TimerMinHold || k == TimerDetached }

// String returns a short description of the kind.
func (k TimerKind) String() string {
	if k < TimerMaxHold || k > TimerDetached {
		return fmt.Sprintf("TimerKind(%d)", uint8(k))
	}
	return [...]string{"max hold", "revocation", "minimum hold", "lock-delay", "detached lock"}[k-1]
}

// Command returns the command that tells the machine that t has elapsed. extensions is that of its
// last [TimerStarted].
func (t Timer) Command(extensions uint64) Command {
	if t.Kind == TimerMaxHold {
		return ExpireMaxHold{t.Lease}
	}
	return AdvanceTimer{Timer: t, Extensions: extensions}
}

// Timers returns the running timers, ordered by token and kind. It scans all requests.
func (m *Machine) Timers() (timers []TimerStarted) {
	add := func(r *request) {
		for kind := TimerMaxHold; kind <= TimerDetached; kind++ {
			if d := r.timer(kind); d > 0 {
				timers = append(timers, TimerStarted{m.timerOf(r, kind), d, r.extensions(kind)})
			}
		}
	}
	for _, s := range sortedSessions(m.active) {
		for r := range s.all() {
			add(r)
		}
	}
	for _, r := range m.sortedDelays() {
		add(r)
	}
	slices.SortStableFunc(timers, func(a, b TimerStarted) int { return cmp.Compare(a.Token, b.Token) })
	return timers
}

// TimerKeys returns the number of keys of the request that t belongs to, or 0 if there is none.
func (m *Machine) TimerKeys(t Timer) int {
	if r := m.findTimer(t); r != nil {
		return len(r.claims())
	}
	return 0
}

// TimerTenant returns the tenant of the request that t belongs to, or the zero Process if there
// is none.
func (m *Machine) TimerTenant(t Timer) Process {
	if r := m.findTimer(t); r != nil {
		return r.bucket.session.Process.Tenant()
	}
	return Process{}
}

// findTimer returns the delay with t's token, or else the request with t's ID, or nil.
func (m *Machine) findTimer(t Timer) *request {
	if r, ok := m.delays.get(t.Token); ok {
		return r
	}
	return m.find(t.Lease)
}

// timer returns the duration of one of r's timers, or 0 if it is not running.
func (r *request) timer(kind TimerKind) time.Duration {
	switch {
	case r.extra == nil:
	case kind == TimerMaxHold && r.phase == held:
		return r.extra.maxHold
	case kind == TimerRevoke && r.phase != delayed && r.ext().revoked != nil:
		return r.ttl()
	case kind == TimerMinHold && r.phase != waiting:
		return r.ext().MinHold
	case kind == TimerLockDelay && r.phase == delayed && !r.hasDetachment():
		return r.ext().LockDelay
	case kind == TimerDetached && r.phase == delayed:
		return r.ext().detachment.Remaining
	}
	return 0
}

// extensions returns how often one of r's timers has been extended.
func (r *request) extensions(kind TimerKind) uint64 {
	if kind != TimerDetached {
		return 0
	}
	return r.ext().detachment.Extensions
}

func (m *Machine) timerOf(r *request, kind TimerKind) Timer {
	return Timer{r.id(), token.Token(r.ticket), kind}
}

func (m *Machine) startTimers(r *request, kinds ...TimerKind) {
	for _, kind := range kinds {
		if d := r.timer(kind); d > 0 {
			m.emit(TimerStarted{m.timerOf(r, kind), d, r.extensions(kind)})
		}
	}
}

func (m *Machine) stopTimers(r *request, kinds ...TimerKind) {
	for _, kind := range kinds {
		if r.timer(kind) > 0 {
			m.emit(TimerStopped{m.timerOf(r, kind)})
		}
	}
}

// advanceTimer ends a timer or records its progress. The leader repeats the command until it
// sees the result, so a copy can arrive after the timer has ended. The command must
// therefore match a running timer in lease, token and kind, and can only shorten it.
func (m *Machine) advanceTimer(c AdvanceTimer) {
	r := m.findTimer(c.Timer)
	if r == nil || m.timerOf(r, c.Kind) != c.Timer || c.Remaining < 0 || c.Remaining >= r.timer(c.Kind) {
		return
	}
	switch {
	case c.Extensions != r.extensions(c.Kind):
		// The leader had not seen the last extension.
	case c.Remaining > 0 && c.Kind == TimerMinHold:
		r.mutableExt().MinHold = c.Remaining
		m.startTimers(r, TimerMinHold)
	case c.Remaining > 0 && c.Kind == TimerDetached:
		r.mutableExt().detachment.Remaining = c.Remaining
		m.startTimers(r, TimerDetached)
	case c.Remaining > 0:
		// The other kinds have no checkpoints.
	case c.Kind == TimerMaxHold:
		m.endByTimer(r, EndMaxHold)
	case c.Kind == TimerRevoke:
		m.endByTimer(r, EndRevoked)
	case c.Kind == TimerDetached:
		m.traffic.Expiries++
		m.endDelay(r, TimerDetached)
	default:
		m.endDelay(r, c.Kind)
	}
}

func (m *Machine) endByTimer(r *request, reason EndReason) {
	s := r.bucket.session // end detaches a delay from its session
	m.end(r, reason)
	m.grantReady()
	m.deleteIfDone(s)
}

// endDelay ends r's minimum hold, lock-delay or detached lock. It removes r if nothing else keeps
// its claims in place.
func (m *Machine) endDelay(r *request, kind TimerKind) {
	m.stopTimers(r, kind)
	oldSize := r.size()
	switch kind {
	case TimerMinHold:
		r.mutableExt().MinHold = 0
	case TimerLockDelay:
		r.mutableExt().LockDelay = 0
	case TimerDetached:
		r.mutableExt().detachment = Detachment{}
		m.startTimers(r, TimerLockDelay)
	}
	r.recharge(oldSize)
	m.changed(r)
	if r.phase == delayed && !r.hasDelay() {
		m.unlinkDelay(r)
		m.remove(r)
		m.grantReady()
	}
}

// cancelDelay removes the latest delay with the given ID, if there is one. Several delays
// have the same ID only if a faulty session reused a seq. A detached lock stays, because
// another process may have extended it.
func (m *Machine) cancelDelay(id LeaseID) {
	r, ok := m.delaysByID.get(id)
	if !ok || r.hasDetachment() {
		return
	}
	m.removeDelay(r)
	m.grantReady()
}

// removeDelay ends the delay r before its timers have elapsed. The caller must call grantReady.
func (m *Machine) removeDelay(r *request) {
	m.stopTimers(r, TimerMinHold, TimerLockDelay, TimerDetached)
	m.unlinkDelay(r)
	m.remove(r)
}

// clearDelays removes the minimum hold, lock-delay and detachment of a lease or waiter, so that it
// will leave no delay.
func (m *Machine) clearDelays(r *request) {
	if !r.hasDelay() {
		return
	}
	oldSize := r.size()
	m.stopTimers(r, TimerMinHold)
	r.mutableExt().MinHold = 0
	r.mutableExt().LockDelay = 0
	r.mutableExt().detachment = Detachment{}
	r.recharge(oldSize)
}

// delayBucket returns the bucket of a delay. A request finds its session ID, process and
// TTL through its bucket, but a delay must outlive its session. So it gets a private bucket
// with a copy of those fields, which no session lists.
func delayBucket(s Session, ttl time.Duration) *bucket {
	return &bucket{session: &session{Session: Session{ID: s.ID, Process: s.Process}}, ttl: ttl}
}

// linkDelay registers a delay. It counts toward its tenant's quota even after its session is
// gone. Otherwise a process could exhaust the members' memory by acquiring and releasing keys,
// in one session after another.
func (m *Machine) linkDelay(r *request) {
	m.delays.put(r.token, r)
	// A faulty session can leave any number of delays with the same ID. They form a list in ticket
	// order, so that each can be removed in constant time.
	if earlier, ok := m.delaysByID.get(r.id()); ok {
		earlier.next = r
		r.prev = earlier
	}
	m.delaysByID.put(r.id(), r)
	s := r.bucket.session
	s.account = m.openAccount(s.Process)
	s.account.delays++
	s.account.charge(ResourceBytes, r.size())
}

func (m *Machine) unlinkDelay(r *request) {
	m.delays.remove(r.token)
	m.work.commands += len(r.claims())
	if r.prev != nil {
		r.prev.next = r.next
	}
	switch {
	case r.next != nil:
		r.next.prev = r.prev
	case r.prev != nil:
		m.delaysByID.put(r.id(), r.prev)
	default:
		m.delaysByID.remove(r.id())
	}
	r.prev = nil
	r.next = nil
	a := r.bucket.session.account
	a.delays--
	a.refund(ResourceBytes, r.size())
	m.closeAccountIfEmpty(a)
}

// sortedDelays returns the delays sorted by session and ticket.
func (m *Machine) sortedDelays() []*request {
	return slices.SortedFunc(maps.Values(m.delays.entries), func(a, b *request) int {
		return cmp.Or(cmp.Compare(a.id().Session, b.id().Session), byTicket(a, b))
	})
}
