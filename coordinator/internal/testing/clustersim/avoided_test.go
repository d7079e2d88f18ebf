package clustersim

import (
	"slices"
	"time"
)

// This file lists the histories that the simulation avoids. A passing run says nothing about them.
//
// No fault produces these:
//
//   - A recovery while a fault lasts, such as behind a partition, and two recoveries at once.
//   - A fault of the kind healthyCluster that begins while another lasts.
//   - Any fault during a loss of acknowledged state, and a split history with spares or more than three members.
//   - A member whose storage has failed, and that nobody restarts.
//   - A member that never catches up: every fault ends with its round.
//   - A backup from before a loss of acknowledged state is restored after it.
//   - A misconfigured start before a member is admitted, and an old binary that joins during another fault.
//   - A fault of the admin client, which runs the membership changes and the recoveries.
//   - A clone of a running process, a running copy of a spare, and concurrent workers with one request ID.
//   - A crash or a new fault of a process that is already terminating.
//   - A sole member that is terminated without its disk, and two concurrent calls of admin.Resize.
//
// The faults could produce the histories below, but ask run.avoids first. The flag -allow lets them.

// An avoidedHistory names a history that can fail a check.
type avoidedHistory string

const (
	// Half of a group's voters may have lost their data. Repair needs a quorum, so the cluster waits
	// for a recovery. Only the faults "recovery" and "lost majority" run one.
	// If other faults have kept a terminated member from handing over, it restarts with its disk; see finishTermination.
	lostQuorum avoidedHistory = "lost-quorum"
	// The membership changes, or another disk is lost, after the operator has chosen the options of a recovery.
	changeBeforeRecovery avoidedHistory = "change-before-recovery"
	// A member is restored from a backup before the others have replicated the entries that it had
	// acknowledged. It can look as if it had only crashed, and a committed entry can be lost.
	promptRestore avoidedHistory = "prompt-restore"
	// The same with a write-ahead log that is damaged after a power loss. pebbleutil.SyncedFile is then
	// behind, so the damage can look like a write that never finished. The damage is omitted if no
	// healthy members remain to replicate the entries.
	promptLogDamage avoidedHistory = "prompt-log-damage"
	// A sole member is restored from a backup, or a backup from when it was one. It grants locks by itself.
	soleMemberRestored avoidedHistory = "sole-member-restored"
	// A copy of a sole member advertises the original's address. It has no peer that could refuse it.
	soleMemberCopied avoidedHistory = "sole-member-copied"
	// A request of a copy reaches a peer while the original restarts. The peer takes the copy for that
	// restart, and the original is replaced.
	copyMeetsRestart avoidedHistory = "copy-meets-restart"
	// An unknown node sends a sole member a catalog. The member must believe that its cluster has grown.
	soleMemberForgery avoidedHistory = "sole-member-forgery"
	// The storage fails on a member that may have no other to continue through. Its coordinator stops.
	soleStorageFailure avoidedHistory = "sole-storage-failure"
	// Another cluster takes a member's address before a client has ever connected. The client accepts either.
	otherClusterFirst avoidedHistory = "other-cluster-first"
	// DNS fails before a process has resolved its peers once. It has no addresses to fall back on.
	noFirstLookup avoidedHistory = "no-first-lookup"
	// Acknowledged state is lost while a counter is ahead of a member's wall clock. Tokens can repeat.
	lossWithCounterAhead avoidedHistory = "loss-with-counter-ahead"
	// A client outlives a split history. It stops when it finds committed entries missing.
	clientOutlivesSplit avoidedHistory = "client-outlives-split"
	// In a split history, the lost log has a term that is not below the new one. Its snapshot can
	// replace the new history before any replica sees a conflict.
	splitWithLaterTerm avoidedHistory = "split-with-later-term"
	// Two DNS answers for the seeds have no process in common. Each set of empty processes can start a cluster.
	disjointAnswers avoidedHistory = "disjoint-answers"
)

var avoidedHistories = []avoidedHistory{
	lostQuorum, changeBeforeRecovery, promptRestore, promptLogDamage, copyMeetsRestart,
	soleMemberRestored, soleMemberCopied, soleMemberForgery, soleStorageFailure,
	otherClusterFirst, noFirstLookup, disjointAnswers,
	lossWithCounterAhead, clientOutlivesSplit, splitWithLaterTerm,
}

// avoids reports whether the run must avoid h.
func (r *run) avoids(h avoidedHistory) bool { return !slices.Contains(r.Allowed, h) }

// awaitReplication follows the crash of one member of a healthy cluster. It gives the others time to
// elect leaders, and to replicate every entry that the member had acknowledged.
func (r *run) awaitReplication() {
	const elections = 10
	time.Sleep(elections * r.ElectionTimeout)
}

// avoidsFault reports whether a fault of kind k on n would lead to an avoided history.
func (r *run) avoidsFault(k faultKind, n *node) bool {
	if !k.changesMembership() {
		return false
	}
	if r.recovery != nil && r.avoids(changeBeforeRecovery) {
		return true
	}
	// A sole member gets its disk back after it has refused a damaged one.
	return k.target == memberData && r.size > 1 && r.avoidsDeletion(n)
}

// avoidsDeletion reports whether n must keep its store.
func (r *run) avoidsDeletion(n *node) bool { return r.avoids(lostQuorum) && r.needsStore(n) }

// avoidsReuse reports whether an empty process must not take over an address. Only the first DNS record is in
// every answer. If that is stale and leads to an empty process, an answer may have no process of the cluster.
func (r *run) avoidsReuse(address string) bool {
	inEveryAnswer := address == (*r.hosts.Load())[0]+portSuffix
	return r.avoids(disjointAnswers) && r.staleDNS && inEveryAnswer
}
