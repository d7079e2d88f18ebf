package catalog

import (
	"errors"
	"slices"
	"time"
)

// This file tells an operator what stands in the way of a recovery, before the cluster needs one.

// A Diagnosis describes an outage to an operator. The zero value means that there is none.
type Diagnosis struct {
	Problem  string `cbor:"1,keyasint,omitzero"` // what is wrong
	Effect   string `cbor:"2,keyasint,omitzero"` // what follows from that
	NextStep string `cbor:"3,keyasint,omitzero"` // what to do
}

// IsZero reports whether d describes no outage.
func (d Diagnosis) IsZero() bool { return d == Diagnosis{} }

// String returns d as one line, or "" if d is zero.
func (d Diagnosis) String() string {
	if d.IsZero() {
		return ""
	}
	return d.Problem + "; effect: " + d.Effect + "; next step: " + d.NextStep
}

// LogAttrs returns d as the attributes of a log record.
func (d Diagnosis) LogAttrs() []any {
	return []any{"cause", d.Problem, "effect", d.Effect, "next_step", d.NextStep}
}

// An obstacle is a reason why the processes in a round cannot form a new cluster.
type obstacle struct {
	kind            string // of the resulting Warning
	problem, remedy string
	// subject tells obstacles apart whose problems read the same; see RecoveryCheck.
	subject string
}

func (o obstacle) Error() string { return o.problem + ": " + o.remedy }

// SilentRemedy says what to do about a listed address that does not answer. The machine must be
// off first, because a process that is only cut off can go on granting locks when it is unlisted.
const SilentRemedy = "start or reconnect the process at each silent address; if you cannot, make sure that its machine is off; " +
	"only once it is off, remove the address from the seeds (in Kubernetes, `kubectl delete pod --force`)"

// obstacle returns the first reason why the processes in r could not form a cluster once they have
// retired. silent is r.Silent, or the part of it that the caller counts.
func (r Round) obstacle(silent []string) (o obstacle, found bool) {
	if len(silent) == 0 {
		found = errors.As(r.checkParticipants(), &o)
		return o, found
	}
	o = obstacle{kind: WarnSilentAddress, problem: r.describeSilent(silent), remedy: SilentRemedy}
	unresolved := r.listed().Unresolved
	if slices.ContainsFunc(silent, func(seed string) bool { return slices.Contains(unresolved, seed) }) {
		o.kind = WarnUnresolvedSeed
		o.remedy = "correct Seeds or the DNS records, so that every process can resolve all of its seeds"
	}
	return o, true
}

const (
	// CheckInterval is the time between the rounds of a RecoveryCheck.
	CheckInterval = time.Minute
	// lastingRounds is the number of consecutive rounds that must find an obstacle before it causes
	// a warning. They span two minutes, which outlasts a restart and a stale DNS answer.
	lastingRounds = 3
)

// A RecoveryCheck finds what would block the recovery of a cluster that still works. It applies
// the checks of a recovery to a round, and decides nothing. The zero value is ready for use.
//
// It counts the rounds for each obstacle, and for each silent address, separately. Otherwise:
//
//  1. A rollout deletes a process every 20 seconds, and DNS lists each for another 30.
//  2. No round is complete for as long as the rollout lasts.
//  3. The cluster warns, although each address leaves the seeds without anybody's help.
type RecoveryCheck struct {
	rounds map[obstacle]int // the consecutive rounds that have found each obstacle of the last one
}

// ChecksRecovery reports whether node runs a RecoveryCheck. Only the voters of StorageGroup do, so
// that the cost is linear in the number of processes. The others read Report.RecoveryWarnings.
func (c *Catalog) ChecksRecovery(node NodeID, reports Reports) bool {
	replica, _ := c.Groups[StorageGroup-1].In(reports[node].Store)
	return replica.Voter && c.HasQuorum(reports)
}

// Observe takes the next round, and returns the value for Report.RecoveryWarnings.
func (k *RecoveryCheck) Observe(r Round) (warnings []Warning) {
	previous := k.rounds
	k.rounds = map[obstacle]int{}
	lasts := func(o obstacle) bool {
		k.rounds[o] = previous[o] + 1
		return k.rounds[o] >= lastingRounds
	}

	// A stopping process may finish its job for minutes, and its replacement may start only then.
	r.Answers = slices.Clone(r.Answers)
	for i := range r.Answers {
		r.Answers[i].Report.Stopping = false
	}

	var silent []string
	for _, address := range r.Silent() {
		if lasts(obstacle{subject: address}) {
			silent = append(silent, address)
		}
	}
	if o, found := r.obstacle(silent); found && (len(silent) > 0 || lasts(o)) {
		warnings = append(warnings, Warning{
			Kind:     o.kind,
			Problem:  o.problem,
			Effect:   "if the cluster loses a majority of its data, this blocks the recovery, and locks stop until someone acts",
			NextStep: o.remedy,
		})
	}

	for _, a := range r.unlisted() {
		if lasts(obstacle{subject: string(a.Report.Store)}) {
			warnings = append(warnings, Warning{
				Kind:     WarnUnlistedProcess,
				Problem:  "the seeds do not list " + a.label(),
				Effect:   "during a partition, the listed processes can start a second cluster, and a key can have two holders",
				NextStep: "make the seeds list every process (in Kubernetes, check the pod's labels and publishNotReadyAddresses)",
			})
		}
	}

	// If all storage is persistent, the operator has chosen to recover by command.
	expectsAutomatic := r.any(func(a Answer) bool { return a.Report.Ephemeral })
	if reason := r.manualReason(); expectsAutomatic && reason != "" && lasts(obstacle{subject: reason}) {
		warnings = append(warnings, describeManual(reason))
	}
	return warnings
}

// unlisted returns the processes on ephemeral storage that r has found only through a catalog. It
// returns none if r is incomplete, because the seeds may list them at a silent address.
func (r Round) unlisted() []Answer {
	if len(r.Silent()) > 0 {
		return nil
	}
	addresses := r.listed().Addresses
	return slices.DeleteFunc(r.Processes(), func(process Answer) bool {
		listed := r.any(func(a Answer) bool { return a.Node == process.Node && slices.Contains(addresses, a.At) })
		return listed || !process.Report.Ephemeral
	})
}

// describeManual describes a result of Round.manualReason in a cluster with ephemeral storage.
func describeManual(reason string) Warning {
	w := Warning{
		Kind:    WarnManualRecovery,
		Problem: reason,
		Effect:  "if the cluster loses a majority of its data, locks stop until someone runs `palisadectl recover`",
	}
	switch reason {
	case reasonPersistent:
		w.Problem = "some processes have ephemeral storage, and others persistent"
		w.NextStep = "give all processes the same kind of storage"
	case reasonRepairOff:
		w.NextStep = "run `palisadectl auto-repair on`"
	case reasonSizeOne:
		w.NextStep = "set Size to the number of members in all processes"
	}
	return w
}

// recoveryWarnings returns the warnings of the first member that reports any. The members normally
// find the same obstacles. Without a quorum, Decider.Outage has newer information.
func (c *Catalog) recoveryWarnings(reports Reports) []Warning {
	m, found := find(c.Members, func(m Member) bool { return len(reports[m.ID].RecoveryWarnings) > 0 })
	if !found || !c.HasQuorum(reports) {
		return nil
	}
	return reports[m.ID].RecoveryWarnings
}
