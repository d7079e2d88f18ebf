package expiry

import (
	"cmp"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/statemachine"
)

// maxPoll is the longest interval between calls to Due on a leader.
const maxPoll = time.Second

// minPollTTL is the smallest TTL that affects the polling interval. Valid TTLs
// are longer; the bound keeps a faulty node from making the leader spin.
const minPollTTL = 16 * time.Millisecond

// batchInterval is the pause after a full batch of timers, or one of Resume commands, has been
// applied. It is about what a full batch takes to apply and save. Without it, the replicas would be
// busy until the last batch, and every other entry would wait behind one.
const batchInterval = 10 * time.Millisecond

// minExpireKeys is the least that an Expire counts for, because each takes a log entry of its own.
const minExpireKeys = 8

// maxResumes is the most Resume commands in a batch. Each may visit a request with
// statemachine.MaxClaims keys, even after the entry has reached its limit.
const maxResumes = 128

// Intervals, as divisors of the group's smallest TTL.
const (
	pollDivisor  = 16 // between calls to Due
	pauseDivisor = 4  // a longer gap between two calls means that the leader was paused
)

// Proposer tracks lease deadlines for one replica. Use New to create one.
type Proposer struct {
	retry    time.Duration
	sessions map[statemachine.SessionID]*session
	timers   timerSet

	resumeAt   clock.Instant // earliest time of the next Resume commands; zero if no key was deferred
	resumeFrom string        // the next Resume commands start at this key

	leader   bool          // Promote was called, and Demote has not been since
	promoted clock.Instant // last call to Promote
	last     clock.Instant // last call to Due or Promote
	wake     clock.Instant // Plan.Wake of the last Due
}

// session tracks the deadlines of one session.
type session struct {
	batch   statemachine.BatchNumber
	renewed clock.Instant // when this replica applied that batch

	// expire is the Expire in flight, or zero. It is repeated at retryAt.
	expire  statemachine.Expire
	retryAt clock.Instant
	keys    int // what expire counts toward its tenant's limit; see planExpiries
}

// Plan tells the leader what to do next.
type Plan struct {
	// Batches holds the commands to propose. Each element must be a separate log
	// entry, which bounds the work per entry.
	Batches [][]statemachine.Command
	// Wake is the latest time for the next call to Due. It is in the future.
	Wake clock.Instant
	// Barrier is set if the Proposer demoted itself after a pause. The other fields are then
	// unset. The caller must pass a read barrier and call Promote again. A read barrier is a
	// linearizable read, which proves that the replica has applied every committed entry.
	Barrier bool
}

// New returns a Proposer that repeats a command after retry if it is still
// needed. Call Reset before any other method.
func New(retry time.Duration) *Proposer {
	return &Proposer{retry: retry, sessions: make(map[statemachine.SessionID]*session), timers: newTimerSet()}
}

// Reset rebuilds the Proposer from m after the replica is opened or installs a
// snapshot. It restarts all deadlines at now and demotes the Proposer. It takes
// O(leases) time.
func (p *Proposer) Reset(now clock.Instant, m *statemachine.Machine) {
	p.Demote()
	clear(p.sessions)
	for _, state := range m.ActiveSessions() {
		p.renew(now, state.ID, state.LastBatch)
	}
	p.timers = newTimerSet()
	for _, t := range m.Timers() {
		p.timers.start(now, m.TimerTenant(t.Timer), t)
	}
}

// Observe records the events of the batch that was just applied to m. Leaders and
// followers must call it after every batch. It reports whether Due should be
// called before the last Plan.Wake.
//
// It takes O(log n) time per event, for n running timers.
func (p *Proposer) Observe(now clock.Instant, m *statemachine.Machine, events []statemachine.Event) (sooner bool) {
	for _, event := range events {
		switch e := event.(type) {
		case statemachine.Applied:
			sooner = p.applied(now, m, e) || sooner
		case statemachine.Granted:
			sooner = p.needsEarlierPoll(now, m, e.Lease) || sooner
		case statemachine.Queued:
			sooner = p.needsEarlierPoll(now, m, e.Lease) || sooner
		case statemachine.TimerStarted:
			sooner = p.timers.applied(now, e.Timer) || sooner
			sooner = p.timers.start(now, m.TimerTenant(e.Timer), e) < p.wake || sooner
		case statemachine.TimerStopped:
			sooner = p.timers.applied(now, e.Timer) || sooner
			p.timers.stop(e.Timer)
		case statemachine.Ended:
			sooner = p.ended(e) || sooner
		case statemachine.SessionDeleted:
			delete(p.sessions, e.Session)
		case statemachine.Resumed:
			p.resumeAt = now.Add(batchInterval)
			sooner = true
		}
	}
	sooner = sooner || p.resumeAt == 0 && m.HasDeferredKeys()
	return sooner && p.leader
}

// applied renews a session and reports whether it was closed with requests left.
func (p *Proposer) applied(now clock.Instant, m *statemachine.Machine, e statemachine.Applied) bool {
	p.renew(now, e.Session, e.Number)
	state, _ := m.Session(e.Session)
	return state.Closed
}

// ended reports whether e results from the Expire in flight for its session.
//
// One Expire ends a limited number of requests, so more may be due. ended therefore
// forgets the command, which lets Due propose it again without waiting for the retry interval.
// The repetition terminates because each round ends at least one request.
func (p *Proposer) ended(e statemachine.Ended) bool {
	if e.Reason != statemachine.EndExpired && e.Reason != statemachine.EndClosed {
		return false
	}
	s := p.sessions[e.Lease.Session]
	if s == nil || s.expire == (statemachine.Expire{}) {
		return false
	}
	s.expire = statemachine.Expire{}
	return true
}

// needsEarlierPoll reports whether a request's TTL requires Due to be called earlier
// than planned.
func (p *Proposer) needsEarlierPoll(now clock.Instant, m *statemachine.Machine, id statemachine.LeaseID) bool {
	return p.leader && now.Add(pollInterval(m.TTL(id))) < p.wake
}

// Promote records that this replica leads and has passed a read barrier; see Plan.Barrier. It
// starts the grace period, in which each session has TTL/2 to renew; see deadline.
func (p *Proposer) Promote(now clock.Instant) {
	p.leader = true
	p.promoted = now
	p.last = now
	p.wake = now
	p.resumeAt = 0
	for _, s := range p.sessions {
		s.expire = statemachine.Expire{}
	}
	for _, q := range p.timers.queues {
		q.pending = pendingTimers{}
	}
}

// Demote records that this replica may no longer be the leader.
func (p *Proposer) Demote() { p.leader = false }

// IsLeader reports whether this replica may propose.
func (p *Proposer) IsLeader() bool { return p.leader }

// Due returns the commands to propose now and marks them as pending. It returns
// the zero Plan unless the Proposer is promoted.
//
// It takes O(log n) time for each active session, for each tenant that has timers, and for each
// request that its commands end.
func (p *Proposer) Due(now clock.Instant, m *statemachine.Machine) Plan {
	if !p.leader {
		return Plan{}
	}
	states := m.ActiveSessions()
	minTTL := time.Duration(0)
	for _, state := range states {
		_, shortest := m.SearchTTLs(state.ID, func(time.Duration) bool { return true })
		if minTTL == 0 || shortest < minTTL {
			minTTL = shortest
		}
	}
	// A long gap since the last call means that this process was paused. Live sessions could
	// not renew through it in that time, so their deadlines may have passed through no fault
	// of theirs. The group may also have elected another leader. Treat the pause like an
	// election: the next Promote starts a new grace period.
	if minTTL > 0 && now.Sub(p.last) > max(minTTL, minPollTTL)/pauseDivisor {
		p.Demote()
		return Plan{Barrier: true}
	}
	p.last = now

	plan := Plan{Wake: now.Add(pollInterval(minTTL))}
	p.planExpiries(now, m, states, &plan)
	p.planTimers(now, m, &plan)
	p.planResume(now, m, &plan)
	p.wake = plan.Wake
	return plan
}

// planExpiries adds an Expire for the sessions that are due, until those in flight for a tenant
// amount to a full entry.
//
// Suppose that a service with a thousand sessions of a thousand leases dies. If all their commands
// were proposed at once, every later entry would wait for seconds until they had been applied,
// including the renewals and expiries of other tenants.
//
// The smallest sessions of a tenant go first, so that a few leases do not wait for 65,536. That
// matters without TLS, where all clients are one tenant.
func (p *Proposer) planExpiries(now clock.Instant, m *statemachine.Machine, states []statemachine.Session, plan *Plan) {
	type candidate struct {
		expire   statemachine.Expire
		tenant   statemachine.Process
		requests int
	}
	var candidates []candidate
	inFlight := map[statemachine.Process]int{} // keys, by tenant
	for _, state := range states {
		expire, due := p.dueExpire(now, m, state, plan)
		if !due {
			continue
		}
		s := p.sessions[state.ID]
		tenant := state.Process.Tenant()
		if s.expire != expire || now >= s.retryAt {
			candidates = append(candidates, candidate{expire, tenant, m.RequestCount(state.Owner)})
		} else {
			inFlight[tenant] += s.keys
			plan.wakeBy(s.retryAt)
		}
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(a.requests, b.requests) })
	for _, c := range candidates {
		if inFlight[c.tenant] >= statemachine.MaxEntryKeys {
			continue // Observe asks for another plan when a command in flight has been applied
		}
		s := p.sessions[c.expire.Session]
		s.expire = c.expire
		s.retryAt = now.Add(p.retry)
		s.keys = max(minExpireKeys, m.ExpireKeys(c.expire))
		inFlight[c.tenant] += s.keys
		plan.Batches = append(plan.Batches, []statemachine.Command{c.expire})
		plan.wakeBy(s.retryAt)
	}
}

// dueExpire returns the Expire for a session, or false if none is due. It makes plan wake at the
// session's next deadline.
func (p *Proposer) dueExpire(now clock.Instant, m *statemachine.Machine, state statemachine.Session, plan *Plan) (statemachine.Expire, bool) {
	s := p.sessions[state.ID]
	if s == nil || s.batch != state.LastBatch {
		// The Proposer has not observed the session's last batch, so any recorded time
		// belongs to an older one. An Expire that named the new batch but was timed from the
		// old one would end leases that were just renewed. Counting from now can only make
		// them expire later.
		s = p.renew(now, state.ID, state.LastBatch)
	}
	// A longer TTL never has an earlier deadline.
	due, next := m.SearchTTLs(state.ID, func(ttl time.Duration) bool {
		return deadline(s.renewed, p.promoted, ttl) > now && !state.Closed
	})
	if next != 0 {
		plan.wakeBy(deadline(s.renewed, p.promoted, next))
	}
	return statemachine.Expire{Session: state.ID, LastBatch: s.batch, TTL: due}, due != 0
}

// planTimers adds one batch for each tenant that has timers that are due.
func (p *Proposer) planTimers(now clock.Instant, m *statemachine.Machine, plan *Plan) {
	var due []*timerQueue
	for _, q := range p.timers.queues {
		if q.due() <= now {
			due = append(due, q)
		} else {
			plan.wakeBy(q.due())
		}
	}
	slices.SortFunc(due, func(a, b *timerQueue) int { return statemachine.CompareTenants(a.tenant, b.tenant) })
	for _, q := range due {
		plan.Batches = append(plan.Batches, p.timerCommands(now, m, q))
		plan.wakeBy(q.due())
	}
}

// timerCommands returns the commands for the timers of q that are due, until those in flight amount
// to a full entry. If it proposed them faster than the replicas apply them, every other entry would
// wait behind a growing backlog.
func (p *Proposer) timerCommands(now clock.Instant, m *statemachine.Machine, q *timerQueue) (commands []statemachine.Command) {
	if now >= q.pending.until {
		q.pending = pendingTimers{}
	}
	q.pending.until = now.Add(p.retry)
	for q.due() <= now {
		e := q.entries[0]
		q.pending.commands++
		q.pending.keys += m.TimerKeys(e.Timer)
		q.pending.last = e.Timer
		if now < e.end { // a checkpoint is due
			commands = append(commands, statemachine.AdvanceTimer{Timer: e.Timer, Remaining: e.remaining(now), Extensions: e.extensions})
			e.schedule(e.next(now))
		} else {
			commands = append(commands, e.Command(e.extensions))
			e.schedule(now.Add(p.retry))
		}
	}
	return commands
}

// planResume adds one batch of Resume commands for the deferred keys, unless one is in flight or
// was just applied.
//
// The first key of a batch can use up the work of the whole entry. If each batch began with the
// least key, a client could keep that one deferred, and the waiters of other keys would never be
// granted. So each batch begins after the first key of the previous one.
func (p *Proposer) planResume(now clock.Instant, m *statemachine.Machine, plan *Plan) {
	if !m.HasDeferredKeys() {
		p.resumeAt = 0
		return
	}
	if now >= p.resumeAt || p.resumeAt == 0 {
		commands := resumeCommands(m, p.resumeFrom)
		if len(commands) == 0 {
			commands = resumeCommands(m, "")
		}
		p.resumeFrom = commands[0].(statemachine.Resume).Key + "\x00"
		p.resumeAt = now.Add(p.retry)
		plan.Batches = append(plan.Batches, commands)
	}
	plan.wakeBy(p.resumeAt)
}

// resumeCommands returns a Resume for each of the first deferred keys that are not less than from.
func resumeCommands(m *statemachine.Machine, from string) (commands []statemachine.Command) {
	for key := range m.DeferredKeys(from) {
		commands = append(commands, statemachine.Resume{Key: key})
		if len(commands) == maxResumes {
			break
		}
	}
	return commands
}

// renew records that a session's batch was applied at now.
func (p *Proposer) renew(now clock.Instant, id statemachine.SessionID, batch statemachine.BatchNumber) *session {
	s := p.sessions[id]
	if s == nil {
		s = new(session)
		p.sessions[id] = s
	}
	s.batch = batch
	s.renewed = now
	return s
}

// LastRenewal returns when this replica applied the session's last batch, or false
// if the session is deleted or has been empty and idle since Reset.
func (p *Proposer) LastRenewal(id statemachine.SessionID) (clock.Instant, bool) {
	s := p.sessions[id]
	if s == nil {
		return 0, false
	}
	return s.renewed, true
}

// Remaining estimates the time until a detached lock ends, or a lease expires unless it is renewed.
// The result may be negative. Reset restarts both.
func (p *Proposer) Remaining(now clock.Instant, h statemachine.Holder) time.Duration {
	if h.Delay != 0 {
		if e := p.timers.byTimer[statemachine.Timer{Lease: h.Lease, Token: h.Token, Kind: h.Delay}]; e != nil {
			return e.remaining(now)
		}
		return 0
	}
	remaining := h.TTL
	if at, ok := p.LastRenewal(h.Lease.Session); ok {
		remaining -= now.Sub(at)
	}
	// The session of a revoked lease may still renew, but that does not extend this timer.
	if e := p.timers.byTimer[statemachine.Timer{Lease: h.Lease, Token: h.Token, Kind: statemachine.TimerRevoke}]; e != nil {
		return min(remaining, e.end.Sub(now))
	}
	return remaining
}

// wakeBy moves the next wake-up to at, if that is earlier.
func (plan *Plan) wakeBy(at clock.Instant) { plan.Wake = min(plan.Wake, at) }

// pollInterval returns the longest interval between calls to Due. The ttl
// argument is the group's smallest TTL, or 0 if the group has no requests.
func pollInterval(ttl time.Duration) time.Duration {
	if ttl <= 0 {
		return maxPoll
	}
	return min(max(ttl, minPollTTL)/pollDivisor, maxPoll)
}
