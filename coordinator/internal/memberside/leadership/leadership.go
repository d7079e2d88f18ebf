// Package leadership decides when a member gives away the leadership of a group. It performs
// no I/O and reads no clock.
//
// Raft replaces a leader only when its heartbeats stop. It keeps one that is about to close,
// is about to fill its disk, delays every request, or shares its followers with another leader.
// Each member therefore runs a Planner for the groups that it leads. The first Reason that
// holds applies:
//
//	Reason     Groups                     When              Retry, in election timeouts
//	Closing    all                        at once           never
//	LowDisk    all                        at once           2
//	Slow       those with a faster voter  at once           2
//	Imbalance  those that should move     after two checks  30
//
// A check calls catalog.Catalog.BalanceLeaders, which gives the groups of each replica set one
// leader, and spreads those leaders over the members. It runs every few election timeouts, and two
// in a row must find the same transfer.
//
// Only a transfer for Imbalance names its target. For the other reasons, the best target
// depends on which voters respond and have the whole log at that moment. The Raft node finds
// that out as part of the transfer, and uses a draining or leaving voter only if no other is
// ready. The groups of a replica set try the voters in the same order, and so stay together.
// A leader whose replica must be removed steps down in the same way, but as a step of the
// membership change; see catalog.StepDown.
//
// Two more types detect failures. [OutlierDetector] decides whether this member is slow, which
// includes a stalled log or apply loop. [Failover] decides who campaigns when a leader's
// process has exited, or the leader is silent as protocol.PeerSilence defines it.
package leadership

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
)

// Reason is why a member gives away a leadership.
type Reason string

const (
	// Closing means that the member is about to stop. Its groups would have no leader until
	// the next election.
	Closing Reason = "closing"
	// LowDisk means that the member is low on disk space. It would stall on the first write
	// that fails, and its groups would then wait for an election.
	LowDisk Reason = "low disk space"
	// Slow means that the member is persistently much slower than its peers.
	Slow Reason = "slow"
	// Imbalance means that another member leads more groups of the same replica set.
	Imbalance Reason = "imbalance"
)

// A leader drops proposals during a transfer, so a failed attempt can pause its group for an
// election timeout. A group whose leader is unfit, meaning slow or low on disk space, gains
// enough from a transfer to risk that often. A group that is moved only for balance is healthy,
// so its attempts are much further apart.
const (
	// unfitRetryElections is the first backoff for LowDisk and Slow, in election timeouts.
	unfitRetryElections = 2
	// imbalanceRetryElections is the backoff for Imbalance, in election timeouts.
	imbalanceRetryElections = 30
	// maxBackoff limits the doubling of a backoff.
	maxBackoff = time.Minute

	// balanceElections is the minimum time between checks of the balance, in election timeouts.
	balanceElections = 3
	// balanceJitter is the largest fraction by which that time is extended.
	balanceJitter = 0.5
)

// Config configures a Planner.
type Config struct {
	Node            statemachine.NodeID
	ElectionTimeout time.Duration
	// Balance enables transfers for Imbalance.
	Balance bool
}

// Input is what a member knows at one moment.
type Input struct {
	Now     time.Time
	Catalog *catalog.Catalog
	Reports catalog.Reports // of this member and its reachable peers

	Leads        map[statemachine.GroupID]bool // the groups that this member leads
	Transferring map[statemachine.GroupID]bool // the groups whose last Transfer has not ended

	Closing, LowDisk, Slow bool
	// Slack is the additional time that each phase of a transfer takes because this member is slow.
	Slack time.Duration
	// Random is a random number in [0, 1).
	Random float64
}

// Transfer is one attempt to give away the leadership of a group.
type Transfer struct {
	Group  statemachine.GroupID
	Reason Reason
	// To is the only acceptable target, or 0 if any voter will do.
	To statemachine.NodeID
	// Rotation selects among equally good targets, modulo their number. It differs between
	// replica sets, so that they do not all go to one member. It also differs between attempts, in
	// case a target passes the leadership back.
	Rotation int
}

// Plan is what a member should do next.
type Plan struct {
	// Transfers are to be started now.
	Transfers []Transfer
	// Next is when to plan again if the Input does not change. It is zero if there is no need.
	Next time.Time
}

// wakeBy lowers p.Next to t.
func (p *Plan) wakeBy(t time.Time) {
	if p.Next.IsZero() || t.Before(p.Next) {
		p.Next = t
	}
}

// Planner holds the state of one member. It is not safe for concurrent use.
type Planner struct {
	cfg      Config
	backoffs map[statemachine.GroupID]backoff

	nextBalanceCheck time.Time          // zero before the first call of Plan
	lastCheck        []catalog.Transfer // the result of the last check of the balance
}

// backoff delays the next attempt for one group.
type backoff struct {
	reason   Reason // of the last attempt
	attempts int
	delay    time.Duration
	until    time.Time
	moved    bool // this member has lost the leadership since the last attempt
}

// New returns a Planner that has made no attempts.
func New(cfg Config) *Planner {
	return &Planner{cfg: cfg, backoffs: map[statemachine.GroupID]backoff{}}
}

// Plan returns the transfers that are due, and assumes that the caller starts them. The caller
// must call it again when the Input changes, and at the Plan's Next.
func (p *Planner) Plan(in Input) Plan {
	if in.Closing {
		return planClosing(in)
	}
	var plan Plan
	var targets map[statemachine.GroupID]statemachine.NodeID
	if p.cfg.Balance {
		targets = p.checkBalance(in)
		plan.wakeBy(p.nextBalanceCheck)
	}
	for i, g := range in.Catalog.Groups {
		group := statemachine.GroupID(i + 1)
		p.updateBackoff(in, group)
		if !in.Leads[group] || in.Transferring[group] {
			continue
		}
		t := Transfer{Group: group}
		switch {
		case in.LowDisk:
			t.Reason = LowDisk
		case in.Slow && p.hasFasterVoter(in.Reports, group, g):
			t.Reason = Slow
		case targets[group] != 0:
			t.Reason = Imbalance
			t.To = targets[group]
		default:
			continue
		}
		if b := p.backoffs[group]; b.reason != t.Reason || !in.Now.Before(b.until) {
			t.Rotation = p.recordAttempt(in, t)
			plan.Transfers = append(plan.Transfers, t)
		}
		if t.Reason != Imbalance { // which is retried only at a check of the balance
			plan.wakeBy(p.backoffs[group].until)
		}
	}
	rotateBySet(in.Catalog, plan.Transfers)
	return plan
}

// rotateBySet adds the same number to the rotations of all transfers of one replica set, and the
// next number to those of the next set.
func rotateBySet(c *catalog.Catalog, transfers []Transfer) {
	if len(transfers) == 0 {
		return
	}
	offset := 0
	for _, set := range c.ReplicaSets() {
		found := false
		for i, t := range transfers {
			if slices.Contains(set.Groups, t.Group) {
				transfers[i].Rotation += offset
				found = true
			}
		}
		if found {
			offset++
		}
	}
}

// planClosing gives away every leadership. It ignores backoffs and running transfers, because
// the member has no later chance.
func planClosing(in Input) Plan {
	var plan Plan
	for i := range in.Catalog.Groups {
		if group := statemachine.GroupID(i + 1); in.Leads[group] {
			plan.Transfers = append(plan.Transfers, Transfer{Group: group, Reason: Closing})
		}
	}
	rotateBySet(in.Catalog, plan.Transfers)
	return plan
}

// hasFasterVoter reports whether another voter of the group is running and is not slow.
// Without one, a transfer would pause the group and leave it as slow as before.
func (p *Planner) hasFasterVoter(reports catalog.Reports, group statemachine.GroupID, g catalog.Group) bool {
	for _, r := range g.Replicas {
		report := reports[r.ID.Node()]
		running := report.Replicas[group].ID == r.ID
		if r.Voter && r.ID.Node() != p.cfg.Node && running && !report.Slow {
			return true
		}
	}
	return false
}

// checkBalance returns the target of each group that should move for balance, if a check is due and
// the previous one found the same target.
//
// One check is not enough, because reports lag. During an election or another member's transfer,
// a group can be missing from the count of its new leader, who then seems to have room for more.
// The checks have jitter for a similar reason: members that check at the same moment all find
// the same target, and together give it too many groups.
func (p *Planner) checkBalance(in Input) map[statemachine.GroupID]statemachine.NodeID {
	if in.Now.Before(p.nextBalanceCheck) {
		return nil
	}
	starting := p.nextBalanceCheck.IsZero()
	interval := balanceElections * p.cfg.ElectionTimeout
	jitter := time.Duration(in.Random * balanceJitter * float64(interval))
	p.nextBalanceCheck = in.Now.Add(interval + jitter)
	if starting {
		return nil
	}
	transfers := in.Catalog.BalanceLeaders(p.cfg.Node, in.Reports)
	targets := map[statemachine.GroupID]statemachine.NodeID{}
	for _, t := range transfers {
		if slices.Contains(p.lastCheck, t) {
			targets[t.Group] = t.To
		}
	}
	p.lastCheck = transfers
	return targets
}

// updateBackoff forgets a group's backoff once its reason has ended, and otherwise notes
// whether the leadership has moved.
func (p *Planner) updateBackoff(in Input, group statemachine.GroupID) {
	b, ok := p.backoffs[group]
	switch {
	case !ok:
		// The group has no backoff.
	case b.reason == LowDisk && !in.LowDisk,
		b.reason == Slow && !in.Slow,
		b.reason == Imbalance && !in.Leads[group]:
		delete(p.backoffs, group)
	case !in.Leads[group]:
		b.moved = true
		p.backoffs[group] = b
	}
}

// recordAttempt starts the backoff that follows t. It returns the number of consecutive attempts
// for t's group and reason, including t.
//
// The delay stays the same while attempts fail, so that the leadership moves soon after a
// target becomes available. It doubles when the leadership moved and came back. Suppose that
// all members are low on disk space: each passes the leadership to the next, and with a
// constant delay the group would spend much of its time in transfers.
func (p *Planner) recordAttempt(in Input, t Transfer) int {
	initial := unfitRetryElections*p.cfg.ElectionTimeout + in.Slack
	if t.Reason == Imbalance {
		initial = imbalanceRetryElections * p.cfg.ElectionTimeout
	}
	b := p.backoffs[t.Group]
	if b.reason != t.Reason {
		b = backoff{reason: t.Reason, delay: initial}
	} else if b.moved {
		b.delay = min(2*b.delay, max(maxBackoff, initial))
	}
	b.attempts++
	b.until = in.Now.Add(b.delay)
	b.moved = false
	p.backoffs[t.Group] = b
	return b.attempts
}
