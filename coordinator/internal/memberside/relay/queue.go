package relay

import (
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// This file bounds the entries that a member has proposed but not yet applied. Without a bound:
//
//  1. Callers request twice what a group can commit, so its queue grows by a second in every
//     second.
//  2. Batches time out, and their copies join the queue. Callers give up, and their Cancels join it
//     too.
//  3. Renewals wait in the same queue, and every holder loses its lease.
//
// Each tenant has a window in each group; see windowSizer. The window applies separately to the
// entries with acquires and to all others, so that no renewal or release waits for room that
// acquires have taken.
//
// Acquires never wait for room. Their batch also renews its session, and the group would ignore it
// if a later one passed it. The member instead truncates the batch; see statemachine.Drop. The
// session then keeps its acquires in its own process, where they can be withdrawn at no cost, and
// sends them as it receives credit. A process that ignores this gains nothing, because its batches
// are truncated again.
//
// The other entries do wait if they exceed the window, and so do any behind them. The tenant's
// processes then take turns.
//
// Only the renewals of holders are outside the window. Suppose that a disk turns slow while the
// window is small. It takes several commits to grow, and thousands of holders would lose their
// leases meanwhile. Each holder therefore has room of its own, which no other entry can use.

const (
	// acquirePercent is the part of its window that a tenant's acquires may fill. Credit is given
	// up to 100. The rest is for sessions that send without it, such as one that rarely locks.
	acquirePercent = 150
	// maxRenewalBytes is the size up to which a holder's entry without acquires counts as a
	// renewal. Every batch renews its session, so a holder that has just sent a release sends no
	// empty batch. If that release waited for the window, the holder would lose its other leases.
	maxRenewalBytes = 128
	// maxRenewals is the number of renewals that a holder may have in progress outside the window.
	maxRenewals = 2
	// copyCommits is how long a proposed entry is taken to be slow and not lost, in base latencies.
	copyCommits = 3

	// minCredit keeps the header of a batch small in comparison with its commands.
	minCredit = 2 << 10
	// reservationDivisor sets how long room is reserved for a credit, as a divisor of the election
	// timeout.
	reservationDivisor = 4
	// minReservation limits the number of credits that are outstanding at once.
	minReservation = 32
	// averagedCredits is about the number of credits in queue.creditUse.
	averagedCredits = 8
)

// A scheduler decides when a member proposes the entries of sessions. It is safe for concurrent
// use, and never blocks.
type scheduler struct {
	logBytes func() uint64 // see protocol.Replicas.LogBytes

	mu     sync.Mutex // also guards the queues and senders
	sizer  windowSizer
	load   int // the sum of queue.load
	queues map[queueKey]*queue
}

type queueKey struct {
	tenant fair.Tenant
	group  statemachine.GroupID
}

// A queue holds the entries of one tenant for one group, so a group without a quorum holds up no
// other. It exists while it has senders or entries, so reconnecting gains no room.
type queue struct {
	sched   *scheduler
	key     queueKey
	senders int

	acquireBytes int // of the entries with acquires that wait or have no outcome yet
	renewalBytes int // of the renewals that were proposed outside the window and have no outcome yet
	otherBytes   int // of the other entries that have been proposed and have no outcome yet

	renewing  []*sender // those whose first waiting entry needs no room in the window
	turns     []*sender // the others with waiting entries, in the order of service
	asking    []*sender // those that wait for credit, likewise
	reserved  int       // the sum of sender.reserved
	creditUse float64   // a moving average of the part of a credit that was used
	serving   bool      // see serveAndUnlock
}

// A sender submits the entries of one process to one group, in order.
type sender struct {
	q *queue

	waiting  []entry
	proposed []proposedEntry // those without an outcome

	onCredit     func(protocol.Credit) // set while the sender is in queue.asking
	waitingSince time.Time             // zero if its request for credit need not wait
	credit       int                   // the bytes of its last credit
	reserved     int                   // the room that is still reserved for that
	expiry       *time.Timer           // ends that reservation
}

type proposedEntry struct {
	id uint64
	at time.Time
}

// An entry is a log entry that has not been proposed yet.
type entry struct {
	id       uint64 // set by submit
	bytes    int
	acquires bool
	holder   bool // its session may have a request that needs renewals
	offered  int  // the size of its batch before any truncation, or 0 if that had no acquires
	// propose must not block, and must call done once.
	propose func(done func(error))
}

func (e entry) isRenewal() bool { return e.holder && !e.acquires && e.bytes <= maxRenewalBytes }

func newScheduler(electionTimeout time.Duration, logBytes func() uint64) *scheduler {
	return &scheduler{logBytes: logBytes, sizer: windowSizer{electionTimeout: electionTimeout}, queues: map[queueKey]*queue{}}
}

// newSender returns a sender, which the caller must close.
func (sched *scheduler) newSender(tenant fair.Tenant, group statemachine.GroupID) *sender {
	sched.mu.Lock()
	defer sched.mu.Unlock()
	key := queueKey{tenant, group}
	q := sched.queues[key]
	if q == nil {
		q = &queue{sched: sched, key: key, creditUse: 1}
		sched.queues[key] = q
	}
	q.senders++
	return &sender{q: q}
}

// close discards the waiting entries and the request for credit.
func (s *sender) close() {
	q := s.q
	q.sched.mu.Lock()
	defer q.serveAndUnlock()
	for _, e := range s.waiting {
		if e.acquires {
			q.count(&q.acquireBytes, -e.bytes)
		}
	}
	isSender := func(other *sender) bool { return other == s }
	q.renewing = slices.DeleteFunc(q.renewing, isSender)
	q.turns = slices.DeleteFunc(q.turns, isSender)
	q.asking = slices.DeleteFunc(q.asking, isSender)
	s.endReservation(0)
	q.senders--
}

// submit calls build with the present room for acquires, and proposes the result in its turn. It
// returns false instead if the sender has too many entries, or if one with the same id is still on
// its way. A process resends whatever takes long, and the copies would make its later entries take
// longer still.
func (s *sender) submit(id uint64, build func(room int) entry) bool {
	q := s.q
	q.sched.mu.Lock()
	defer q.serveAndUnlock()
	if len(s.waiting)+len(s.proposed) >= wire.MaxProposals || s.isCopy(id) {
		return false
	}
	e := build(q.window()*acquirePercent/100 - q.acquireBytes)
	e.id = id
	if e.offered > 0 {
		s.endReservation(e.offered)
	}
	if e.acquires {
		q.count(&q.acquireBytes, e.bytes)
	}
	s.waiting = append(s.waiting, e)
	if len(s.waiting) == 1 {
		s.enqueue()
	}
	return true
}

// enqueue adds a sender that has waiting entries to queue.renewing or queue.turns.
func (s *sender) enqueue() {
	if s.mayRenew() {
		s.q.renewing = append(s.q.renewing, s)
	} else {
		s.q.turns = append(s.q.turns, s)
	}
}

// mayRenew reports whether the sender's next entry needs no room in the window.
func (s *sender) mayRenew() bool {
	return len(s.waiting) > 0 && s.waiting[0].isRenewal() && len(s.proposed) < maxRenewals
}

// promote moves a sender from queue.turns to queue.renewing, if an outcome has made room for its
// renewal. Otherwise one renewal that came too early would make all later ones wait for the window.
func (s *sender) promote() {
	if !s.mayRenew() {
		return
	}
	if i := slices.Index(s.q.turns, s); i >= 0 {
		s.q.turns = slices.Delete(s.q.turns, i, i+1)
		s.enqueue()
	}
}

func (s *sender) isCopy(id uint64) bool {
	isWaiting := func(e entry) bool { return e.id == id }
	isRecent := func(p proposedEntry) bool { return p.id == id && time.Since(p.at) < copyCommits*s.q.sched.sizer.base }
	return slices.ContainsFunc(s.waiting, isWaiting) || slices.ContainsFunc(s.proposed, isRecent)
}

// requestCredit implements protocol.Member.RequestCredit. A repeated request keeps its position.
func (s *sender) requestCredit(onCredit func(protocol.Credit)) {
	q := s.q
	q.sched.mu.Lock()
	defer q.serveAndUnlock()
	s.endReservation(0)
	if s.onCredit == nil {
		s.waitingSince = time.Time{}
		if len(q.asking) > 0 || q.freeCredit() <= 0 {
			s.waitingSince = time.Now()
		}
		q.asking = append(q.asking, s)
	}
	s.onCredit = onCredit
}

// serveAndUnlock proposes the entries and gives the credit that the window allows. It calls other
// code without the lock, because that may call back. To keep the entries in order, it then leaves
// the work to the call that is already running.
func (q *queue) serveAndUnlock() {
	sched := q.sched
	defer sched.mu.Unlock()
	if q.serving {
		return
	}
	q.serving = true
	for action := q.next(); action != nil; action = q.next() {
		sched.mu.Unlock()
		action()
		sched.mu.Lock()
	}
	q.serving = false
	if q.senders == 0 && q.load() == 0 && sched.queues[q.key] == q {
		delete(sched.queues, q.key)
	}
}

// next returns the next action of serveAndUnlock, or nil.
func (q *queue) next() func() {
	switch {
	case len(q.renewing) > 0:
		return q.nextProposal(&q.renewing, &q.renewalBytes)
	case len(q.turns) > 0 && q.otherBytes < q.window():
		return q.nextProposal(&q.turns, &q.otherBytes)
	case len(q.asking) > 0 && q.freeCredit() > 0:
		return q.nextCredit()
	}
	return nil
}

// nextProposal takes an entry from the first of senders, and returns the action that proposes it.
// Unless the entry has acquires, it counts in counter until it has an outcome.
func (q *queue) nextProposal(senders *[]*sender, counter *int) func() {
	sched := q.sched
	s := (*senders)[0]
	*senders = (*senders)[1:]
	e := s.waiting[0]
	s.waiting = slices.Delete(s.waiting, 0, 1)
	start := time.Now()
	s.proposed = append(s.proposed, proposedEntry{e.id, start})
	if len(s.waiting) > 0 {
		s.enqueue()
	}
	if e.acquires {
		counter = &q.acquireBytes // submit has counted it
	} else {
		q.count(counter, e.bytes)
	}
	written := sched.logBytes()
	load := sched.load
	sample := sched.sizer.begin(start, q.load(), load-q.load())
	done := func(err error) {
		sample.applied = err == nil
		sample.latency = time.Since(start)
		// If the replica is slow to apply entries, it has written those ahead of this one before
		// start.
		sample.backlog = max(load, int(sched.logBytes()-written))
		sched.mu.Lock()
		defer q.serveAndUnlock()
		sample.load = max(load, sched.load)
		sched.sizer.end(time.Now(), sample)
		i := slices.Index(s.proposed, proposedEntry{e.id, start})
		s.proposed = slices.Delete(s.proposed, i, i+1)
		q.count(counter, -e.bytes)
		s.promote()
	}
	return func() { e.propose(done) }
}

// nextCredit reserves room for the sender that has asked first, and returns the action that tells
// it.
//
// It reserves only as much as recent credits were used for. Suppose that a thousand processes wait
// for credit, and then their callers give up. If each unused credit kept all its room until it
// expired, the process behind them would wait for a minute while the group was idle.
func (q *queue) nextCredit() func() {
	s := q.asking[0]
	share := min(q.freeCredit(), q.window()/len(q.asking))
	q.asking = q.asking[1:]
	sizer := &q.sched.sizer
	credit := protocol.Credit{Bytes: max(share, minCredit), Latency: sizer.slowest}
	if !s.waitingSince.IsZero() {
		credit.Waited = time.Since(s.waitingSince)
	}
	s.credit = credit.Bytes
	s.reserved = max(int(q.creditUse*float64(s.credit)), minReservation)
	q.reserved += s.reserved
	s.expiry = time.AfterFunc(sizer.electionTimeout/reservationDivisor, func() {
		q.sched.mu.Lock()
		defer q.serveAndUnlock()
		s.endReservation(0)
	})
	onCredit := s.onCredit
	s.onCredit = nil
	return func() { onCredit(credit) }
}

// endReservation records the number of bytes that were sent for the last credit, if it is still
// reserved.
func (s *sender) endReservation(used int) {
	if s.reserved == 0 {
		return
	}
	s.expiry.Stop()
	use := min(1, float64(used)/float64(s.credit))
	s.q.creditUse += (use - s.q.creditUse) / averagedCredits
	s.q.reserved -= s.reserved
	s.reserved = 0
}

// count adds bytes to acquireBytes, renewalBytes or otherBytes.
func (q *queue) count(counter *int, bytes int) {
	q.sched.load -= q.load()
	*counter += bytes
	q.sched.load += q.load()
}

// load returns how much of its window the tenant uses.
func (q *queue) load() int { return max(q.acquireBytes, q.renewalBytes+q.otherBytes) }

func (q *queue) window() int { return q.sched.sizer.window(time.Now(), q.sched.load-q.load()) }

func (q *queue) freeCredit() int { return q.window() - q.acquireBytes - q.reserved }
