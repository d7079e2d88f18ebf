package router

import (
	"cmp"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// state is what a route is doing about its member.
type state int

const (
	stateInactive  state = iota // the process has not needed the group
	stateSteady                 // nothing suggests a fault
	stateDeferred               // a search is needed, but nothing waits for it yet
	stateSearching              // members are checked until one passes
	stateReturning              // the current member works, and the preferred one is checked
)

// demand is the most urgent thing that a session waits for.
type demand int

const (
	demandNone demand = iota
	demandRenewal
	demandCall // a command, or a request that is queued or not sent yet
)

// rank orders the members that have passed a check. Higher is better.
type rank int

const (
	rankNone     rank = iota // no member has passed
	rankLowDisk              // refuses new requests, but can still renew and release leases
	rankChanging             // its replica is joining or leaving
	rankStable
)

func rankOf(stable, lowDisk bool) rank {
	switch {
	case lowDisk:
		return rankLowDisk
	case !stable:
		return rankChanging
	}
	return rankStable
}

// candidate is what the process knows about a member of the group.
type candidate struct {
	id          statemachine.NodeID
	stable      bool // its replica is neither joining nor leaving
	local       bool // it is this process, whose replicas are running
	connected   bool // a check needs no dial
	silent      bool // it has not answered a ping
	unreachable bool // a dial has just failed
	full        bool // it was recently at its limit of connections
}

// view is what the driver observes before a step.
type view struct {
	candidates []candidate // in a random order that all routes share, so that they dial the same one
	current    candidate   // not connected if the connection that the route uses has ended
	receiving  bool        // the current member is sending a session's state
	isMember   bool        // this process is a member
	roundTrip  time.Duration
}

// actions is the result of a step. The driver performs them in this order.
type actions struct {
	use         statemachine.NodeID   // switch to this member, which has passed or is a standby, unless it is 0
	unavailable bool                  // no member has passed for protocol.ResponseTimeout
	stopChecks  bool                  // cancel all checks, and drop their results
	check       []statemachine.NodeID // check each of these until it passes, and then call passed
	standbys    []statemachine.NodeID // dial these in turn, until one is connected
	dialSeeds   bool
	next        time.Time // when to step again; zero if only an input can change anything
}

// A selector chooses the member of one route; see the package documentation. It performs no I/O and
// reads no clock. The driver reports inputs, and then calls step. It is not safe for concurrent
// use.
type selector struct {
	election  time.Duration // the operator's statement of how long a healthy member can take to respond
	extension time.Duration // by which the effective election timeout exceeds that
	jitter    float64       // in [0, 1); random, but the same for all routes of a process

	// What waits for the member. The driver counts the reads and watches.
	demand         demand
	reads, watches int
	validUntil     time.Time // of the first lease to end, as of the last proposal; zero without one

	state  state
	since  time.Time // when the state was entered
	checks checkSet  // of this state
	view   view      // of the last step
	out    actions   // for the next step to return

	rank        rank                // of the current member when it last passed
	leader      statemachine.NodeID // as last reported by the current member
	leaderLost  bool                // it has reported none, and no search has ended since
	batches     int                 // proposed for callers since that report
	renewals    int                 // that were prompt
	promptUntil time.Time           // see confirmed
	busyUntil   time.Time           // see passed
	returnDelay time.Duration       // between the attempts to use a better member; 0 restarts them
	returnAt    time.Time           // of the next attempt
}

// checkSet holds the checks of one search, or of one attempt to return.
type checkSet struct {
	started       map[statemachine.NodeID]time.Time // the zero time once the member has passed
	best          statemachine.NodeID
	bestRank      rank
	endAt         time.Time // when to stop waiting for a member that is better than best
	late          bool      // a late proposal has started the search
	keepUntil     time.Time // the current member may take at least until then
	unavailableAt time.Time
	seedsAt       time.Time
}

// Durations, in election timeouts.
const (
	grace          = 0.1 // by which a healthy member may be later than another
	callPatience   = 0.5 // see selector.patience
	maxPatience    = 2.5
	maxDeferral    = 20 // the longest time in stateDeferred
	startupGrace   = 2  // a member's own replica must catch up first, and would always lose to the others
	watchInterval  = 2  // between the checks that are made because a key is watched
	returnMargin   = 0.5
	maxReturnDelay = 8
	prompt         = 0.25 // a renewal or check that takes longer suggests a busy group
	busyTime       = 10   // for which the group then counts as busy
)

const (
	// validityDivisor limits each wait to a part of the time for which the leases remain valid.
	validityDivisor = 3
	// dialRoundTrips is the duration of a check that needs a dial.
	dialRoundTrips = 4
	// A client proposes between minBatches and maxBatches before it dials the leader.
	minBatches, maxBatches = 16, 64
	// renewalsPerStandby spreads the dials of standbys over 1.25 TTL.
	renewalsPerStandby = 5
)

// setElectionTimeout sets the effective election timeout.
func (s *selector) setElectionTimeout(effective time.Duration) { s.extension = effective - s.election }

// elections returns n effective election timeouts.
func (s *selector) elections(n float64) time.Duration {
	return time.Duration(n * float64(s.election+s.extension))
}

func (s *selector) callWaits() bool { return s.demand == demandCall || s.reads > 0 }

// idle reports whether nothing waits for the route. A member's availability always does.
func (s *selector) idle() bool {
	return s.demand == demandNone && s.reads == 0 && s.watches == 0 && !s.view.isMember
}

// withinLease shortens a wait so that the leases outlast it and several more. It reserves the time
// for a dial, a check and a commit.
func (s *selector) withinLease(now time.Time, wait time.Duration) time.Duration {
	if s.demand == demandNone || !now.Before(s.validUntil) {
		return wait
	}
	slack := s.validUntil.Sub(now) - s.election - (dialRoundTrips+1)*s.view.roundTrip
	return min(wait, max(slack/validityDivisor, s.elections(grace)))
}

func (s *selector) enter(now time.Time, next state) {
	s.out.stopChecks = s.out.stopChecks || len(s.checks.started) > 0
	s.state = next
	s.since = now
	s.checks = checkSet{started: map[statemachine.NodeID]time.Time{}, unavailableAt: now.Add(protocol.ResponseTimeout(s.elections(1)))}
}

// activate reports that the process needs the group.
func (s *selector) activate(now time.Time) {
	if s.state == stateInactive {
		s.enter(now, stateSearching)
	}
}

// suspect reports that a request has failed or is late.
func (s *selector) suspect(now time.Time) {
	if s.state != stateSearching {
		s.enter(now, stateSearching)
	}
}

// propose reports an attempt of the session, and returns whether to send it.
//
// A client does not repeat a renewal while its leases can wait. Otherwise a member that is a second
// late would get a copy and a check from each client in every second, which is eight times the
// usual load. The same applies to calls while the group is busy.
func (s *selector) propose(now time.Time, send session.Send) bool {
	s.validUntil = time.Time{}
	if send.Validity > 0 {
		s.validUntil = now.Add(send.Validity)
	}
	s.demand = max(s.demand, demandRenewal)
	if !send.Renewal {
		s.demand = demandCall
		s.batches++
	}
	s.promptUntil = time.Time{}
	if send.Delay > 0 && send.Attempt == 1 && s.state == stateSteady { // a renewal that needs a copy is not prompt
		s.promptUntil = now.Add(send.Delay + s.view.roundTrip + s.elections(prompt))
	}
	if !send.Retry {
		return true
	}
	waited := time.Duration(send.Attempt-1) * send.Timeout
	canWait := send.Renewal || now.Before(s.busyUntil)
	if canWait && !s.view.isMember && waited < s.withinLease(now, s.elections(maxPatience)) {
		return false
	}
	// An attempt lasts at most an eighth of the TTL. In a starved cluster, a commit can take longer
	// through any member. If that made a member leave its own replica, each of its commits would
	// need two more messages.
	if s.extension > 0 && waited < s.withinLease(now, s.extension) {
		return true
	}
	s.suspect(now)
	s.checks.late = true
	return true
}

// confirmed reports that the session has no proposal in flight and no request that waits.
func (s *selector) confirmed(now time.Time) {
	s.demand = demandNone
	if now.Before(s.promptUntil) {
		s.keepStandby()
	}
	s.promptUntil = time.Time{}
}

// keepStandby dials a second member in advance. Without it, all clients of a member that exits
// would dial within one renewal interval. It follows only a prompt renewal, so the dials slow down
// as soon as they begin to overload the members.
func (s *selector) keepStandby() {
	hasTurn := s.renewals%renewalsPerStandby == int(s.jitter*renewalsPerStandby)
	s.renewals++
	if !hasTurn || s.view.isMember || s.standby() >= 0 {
		return
	}
	for _, c := range s.view.candidates {
		if s.cost(c) == costDial {
			s.out.standbys = append(s.out.standbys, c.id)
			s.batches = 0 // or idle holders would gather at the leader, because of calls that are long past
		}
	}
}

// setLeader reports the leader that the current member knows, or 0.
func (s *selector) setLeader(leader statemachine.NodeID) {
	s.leaderLost = leader == 0
	if leader != s.leader {
		s.leader = leader
		s.batches = 0
	}
}

// reconsider reports a change after which a better member may pass, although it has failed so far.
func (s *selector) reconsider(time.Time) { s.returnDelay = 0 }

// passed reports that a member has passed its check.
//
// The search then waits for a better member for as long again as this check took. After an
// election, or under load, any member can be somewhat later than another, and each switch adds
// copies of the batches.
//
// If a proposal was late and even the first member to pass is slow, the whole group is busy.
// Hundreds of clients would then keep searching, switching and returning, which is more work than
// their calls.
func (s *selector) passed(now time.Time, id statemachine.NodeID, r rank) {
	started, ok := s.checks.started[id]
	if !ok {
		return // an input has stopped the check
	}
	s.checks.started[id] = time.Time{}
	slow := now.Sub(started) > s.elections(prompt)+dialRoundTrips*s.view.roundTrip
	if s.checks.late && slow && s.checks.bestRank == rankNone && !s.view.isMember {
		s.busyUntil = now.Add(s.elections(busyTime))
	}
	wait := min(max(now.Sub(started), s.elections(grace)), s.elections(1))
	if r == rankLowDisk {
		wait = s.elections(1)
	}
	if r > s.checks.bestRank {
		s.checks.best = id
		s.checks.bestRank = r
		s.checks.endAt = now.Add(s.withinLease(now, wait))
	} else if r == s.checks.bestRank && id == s.view.current.id {
		s.checks.best = id
	}
}

// searchingSince returns the start of the search that is in progress, or nil if there is none.
func (s *selector) searchingSince() *time.Time {
	if s.state != stateSearching {
		return nil
	}
	since := s.since
	return &since
}

// atRest reports whether a call that begins or ends needs no step.
func (s *selector) atRest() bool {
	return s.state == stateSteady && s.preferred() == s.view.current.id && len(s.out.standbys) == 0
}

// step returns what to do now.
func (s *selector) step(now time.Time, v view) actions {
	s.view = v
	if s.state != stateInactive && s.state != stateSearching {
		s.stepFaults(now)
	}
	if s.state == stateSteady {
		s.stepSteady(now)
	}
	switch s.state {
	case stateSearching:
		s.stepSearching(now)
	case stateReturning:
		s.stepReturning(now)
	}
	out := s.out
	s.out = actions{}
	return out
}

// due reports whether the time at has come. If not, it asks for a step then.
func (s *selector) due(now, at time.Time) bool {
	if now.Before(at) {
		s.stepAt(at)
		return false
	}
	return true
}

// stepAt asks for a step no later than at.
func (s *selector) stepAt(at time.Time) {
	if s.out.next.IsZero() || at.Before(s.out.next) {
		s.out.next = at
	}
}

// stepFaults handles the faults that all clients of a member see at the same moment.
func (s *selector) stepFaults(now time.Time) {
	current := s.view.current
	leaving := !current.stable && s.rank == rankStable
	faulty := !current.connected || s.leaderLost || leaving || current.silent && s.callWaits()
	if !faulty {
		if s.state == stateDeferred {
			s.enter(now, stateSteady)
		}
		return
	}
	if s.state != stateDeferred {
		s.enter(now, stateDeferred)
	}
	if s.idle() && !s.due(now, s.since.Add(s.elections(s.jitter*maxDeferral))) {
		return
	}
	s.enter(now, stateSearching)
	// A check of the standby would double the work of all these clients, and a late renewal causes
	// one anyway.
	if i := s.standby(); i >= 0 && s.cost(current) == costUnlikely && !s.callWaits() && !s.view.isMember {
		s.checks.best = s.view.candidates[i].id
		s.checks.bestRank = rankStable
	}
}

// standby returns the index of another candidate that is connected, or -1.
func (s *selector) standby() int {
	return slices.IndexFunc(s.view.candidates, func(c candidate) bool { return s.cost(c) == costConnected && !c.silent })
}

func (s *selector) stepSteady(now time.Time) {
	// A watch gets no response until its key changes. If its member is cut off from the leader, the
	// replica sees no more changes, and the watch would wait forever without any timeout.
	if s.watches > 0 && s.due(now, s.since.Add(s.elections(watchInterval))) {
		s.enter(now, stateSearching)
		s.checks.keepUntil = now.Add(s.elections(1)) // nothing suggests a fault
		return
	}
	if s.rank == rankStable && s.preferred() == s.view.current.id {
		s.returnDelay = 0
		return
	}
	if s.returnDelay == 0 || s.view.receiving { // a second state would only delay the first
		s.returnDelay = s.elections(grace * (1 + s.jitter) / 2)
		s.returnAt = now.Add(s.returnDelay)
	}
	if !s.due(now, s.returnAt) || s.rank == rankStable && !s.due(now, s.busyUntil) {
		return
	}
	s.returnDelay = min(2*s.returnDelay, s.elections(maxReturnDelay))
	s.returnAt = now.Add(s.returnDelay)
	if s.rank != rankStable {
		s.enter(now, stateSearching)
		return
	}
	s.enter(now, stateReturning)
	s.check(now, s.preferred())
}

// preferred returns the member to use if it is healthy: this process, or else the leader if callers
// use the group, or else the current one. The leader is worth a dial only after a random number of
// batches, so the handshakes that follow an election are a small part of the load.
func (s *selector) preferred() statemachine.NodeID {
	id := s.view.current.id
	worthDial := s.view.isMember || s.batches > minBatches+int(s.jitter*(maxBatches-minBatches))
	for _, c := range s.view.candidates {
		switch {
		case c.stable && c.local:
			return c.id
		case c.stable && c.id == s.leader && s.batches > 0 && (c.connected || worthDial && !c.full):
			id = c.id
		}
	}
	return id
}

// stepReturning gives up if the preferred member takes returnMargin longer than the current one. A
// fixed limit would not do: on a wide network every check exceeds it, and the route would never
// return.
func (s *selector) stepReturning(now time.Time) {
	current := s.view.current.id
	switch {
	case s.checks.bestRank == rankStable && s.checks.best != current:
		s.useBest(now)
	case s.checks.bestRank != rankNone || s.due(now, s.checks.unavailableAt):
		s.enter(now, stateSteady)
		s.out.next = now
	case s.due(now, s.since.Add(s.elections(returnMargin))):
		s.check(now, current)
	}
}

func (s *selector) stepSearching(now time.Time) {
	if s.checks.bestRank != rankNone && s.mayEnd(now) {
		s.useBest(now)
		return
	}
	if s.due(now, s.checks.unavailableAt) { // repeats, because a read can make the route available meanwhile
		s.out.unavailable = true
		s.checks.unavailableAt = now.Add(protocol.ResponseTimeout(s.elections(1)))
		s.stepAt(s.checks.unavailableAt)
	}
	if s.checks.bestRank == rankStable {
		return
	}
	byCost := func(a, b candidate) int { return cmp.Compare(s.cost(a), s.cost(b)) }
	for _, c := range slices.SortedStableFunc(slices.Values(s.view.candidates), byCost) {
		if _, started := s.checks.started[c.id]; !started && !s.mayCheck(now, s.cost(c)) {
			return
		}
		s.check(now, c.id)
	}
	if s.mayCheck(now, costDial) && s.due(now, s.checks.seedsAt) {
		s.out.dialSeeds = true
		s.checks.seedsAt = now.Add(s.elections(callPatience))
		s.stepAt(s.checks.seedsAt)
	}
}

// mayEnd reports whether the search may end with the best member so far.
//
// A member that is sending a session's state is kept in any case. Suppose that a process with
// 60,000 leases attaches to member A over a slow link. The state takes seconds, and the answer to
// the check waits behind it, so B passes first. If the route switched, B would send the state too,
// and would lose to C for the same reason. Every member would keep copying the session, and no
// renewal would be confirmed in time.
func (s *selector) mayEnd(now time.Time) bool {
	current := s.view.current
	switch {
	case s.checks.bestRank == rankStable && s.checks.best == current.id:
		return true
	case s.view.receiving:
		s.stepAt(now.Add(s.elections(grace))) // no input reports the end
		return false
	case s.checks.bestRank != rankStable:
		return s.due(now, s.checks.endAt)
	case s.cost(current) != costCurrent || current.silent:
		return true
	case current.local && s.rank == rankNone:
		return s.due(now, s.checks.endAt.Add(s.elections(startupGrace)))
	}
	return s.due(now, s.checks.endAt) && s.due(now, s.checks.keepUntil)
}

// cost is the order in which a search checks the members.
type cost int

const (
	costCurrent cost = iota
	costConnected
	costDial
	costUnlikely // it is full, its replica is not stable, or the route has just lost its connection
)

func (s *selector) cost(c candidate) cost {
	isCurrent := c.id == s.view.current.id
	switch {
	case !c.stable || c.full || isCurrent && !c.connected:
		return costUnlikely
	case isCurrent:
		return costCurrent
	case c.connected:
		return costConnected
	}
	return costDial
}

// mayCheck reports whether the checks in progress have had their time, so that one of the given
// cost may start.
func (s *selector) mayCheck(now time.Time, next cost) bool {
	for _, c := range s.view.candidates {
		started := s.checks.started[c.id]
		if !started.IsZero() && !s.due(now, started.Add(s.withinLease(started, s.patience(c, next)))) {
			return false
		}
	}
	return true
}

// patience returns how long the check of c delays one of the given cost. It includes the round
// trips. Otherwise each distant client would dial all members of a healthy group.
func (s *selector) patience(c candidate, next cost) time.Duration {
	// The estimate comes from one handshake, and a pause during that must not delay every failover.
	roundTrip := min(s.view.roundTrip, s.election/2)
	switch {
	case c.unreachable, next < costDial && (c.silent || s.cost(c) != costCurrent):
		return 0
	case c.silent:
		return s.elections(grace)
	case s.idle() && s.rank != rankNone: // the start of the process waits for the first search
		return s.elections(maxPatience + s.jitter*maxDeferral)
	case !s.callWaits() && !s.view.isMember, s.since.Before(s.busyUntil):
		return s.elections(maxPatience)
	case next < costDial || s.view.isMember:
		return s.elections(grace) + roundTrip
	}
	return s.elections(callPatience) + dialRoundTrips*roundTrip
}

func (s *selector) check(now time.Time, id statemachine.NodeID) {
	if _, started := s.checks.started[id]; !started {
		s.checks.started[id] = now
		s.out.check = append(s.out.check, id)
	}
}

func (s *selector) useBest(now time.Time) {
	s.out.use = s.checks.best
	s.out.next = now // with a view of that member
	s.rank = s.checks.bestRank
	s.leaderLost = false
	s.enter(now, stateSteady)
}
