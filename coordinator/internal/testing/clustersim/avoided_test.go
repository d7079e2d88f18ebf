package clustersim

import (
	"slices"
	"strings"
	"time"
)

// This file lists the histories that the simulation avoids. A passing run says nothing about them.
//
// No fault produces these:
//
//   - A recovery by an operator while a fault lasts, such as behind a partition, and two of them at
//     once.
//   - A fault of the kind healthyCluster that begins while another lasts.
//   - Any fault during run.loseData, and a split history with spares or more than three members.
//   - A member whose storage has failed, and that nobody restarts.
//   - A member that never catches up: every fault ends with its round.
//   - A backup from before a loss of acknowledged state is restored after it.
//   - A misconfigured start before a member is admitted, and an old binary that joins during
//     another fault.
//   - A fault of the admin client, which runs the membership changes and the recoveries.
//   - A clone of a running process, a running copy of a spare, and concurrent workers with one
//     request ID.
//   - A crash or a new fault of a process that is already terminating.
//   - Two concurrent calls of admin.Resize.
//   - On ephemeral storage: DNS records that are more than a minute old, a deleted node that still
//     runs, and disks that return after a quorum has lost them. Automatic recovery assumes that
//     these do not occur.
//   - Processes keep different values of Config.Size after their cluster is lost. They would not
//     bootstrap.
//
// The faults could produce the histories below, but ask run.avoids first. The flag -allow lets
// them.

// An avoidedHistory names a history that can fail a check.
type avoidedHistory string

const (
	// On persistent storage, half of a group's voters may have lost their data. The cluster then
	// waits for an operator, so only the faults "recovery" and "lost majority", which run the
	// command, lose that much. A terminated member keeps its volume if a quorum needs it. On
	// ephemeral storage, this history is not avoided.
	lostQuorum avoidedHistory = "lost-quorum"
	// A member is restored from a backup before the others have replicated the entries that it had
	// acknowledged. It can look as if it had only crashed, and a committed entry can be lost.
	promptRestore avoidedHistory = "prompt-restore"
	// The same with a write-ahead log that is damaged after a power loss. pebbleutil.SyncedFile is
	// then behind, so the damage can look like a write that never finished. The damage is omitted
	// if no healthy members remain to replicate the entries.
	promptLogDamage avoidedHistory = "prompt-log-damage"
	// A sole member is restored from a backup, or a backup from when it was one. It grants locks by
	// itself.
	soleMemberRestored avoidedHistory = "sole-member-restored"
	// A copy of a sole member advertises the original's address. It has no peer that could refuse
	// it.
	soleMemberCopied avoidedHistory = "sole-member-copied"
	// A request of a copy reaches a peer while the original restarts. The peer takes the copy for
	// that restart, and the original is replaced.
	copyMeetsRestart avoidedHistory = "copy-meets-restart"
	// An unknown node sends a sole member a catalog. The member must believe that its cluster has
	// grown.
	soleMemberForgery avoidedHistory = "sole-member-forgery"
	// The storage fails on a member that may have no other to continue through. Its coordinator
	// stops.
	soleStorageFailure avoidedHistory = "sole-storage-failure"
	// Another cluster takes a member's address before a client has ever connected. The client
	// accepts either.
	otherClusterFirst avoidedHistory = "other-cluster-first"
	// DNS fails before a process has resolved its peers once. It has no addresses to fall back on.
	noFirstLookup avoidedHistory = "no-first-lookup"
	// Acknowledged state is lost while a counter is ahead of a member's wall clock. Tokens can
	// repeat. Ephemeral disks can be lost at any time, so there only one of several clocks jumps,
	// and during no other fault.
	lossWithCounterAhead avoidedHistory = "loss-with-counter-ahead"
	// A client outlives a split history. It stops when it finds committed entries missing.
	clientOutlivesSplit avoidedHistory = "client-outlives-split"
	// In a split history, the lost log has a term that is not below the new one. Its snapshot can
	// replace the new history before any replica sees a conflict.
	splitWithLaterTerm avoidedHistory = "split-with-later-term"
	// Two DNS answers for the seeds have no process in common. Each set of empty processes can
	// start a cluster.
	disjointAnswers avoidedHistory = "disjoint-answers"
)

var avoidedHistories = []avoidedHistory{
	lostQuorum, promptRestore, promptLogDamage, copyMeetsRestart,
	soleMemberRestored, soleMemberCopied, soleMemberForgery, soleStorageFailure,
	otherClusterFirst, noFirstLookup, disjointAnswers,
	lossWithCounterAhead, clientOutlivesSplit, splitWithLaterTerm,
}

// avoids reports whether the run must avoid h.
func (r *run) avoids(h avoidedHistory) bool { return !slices.Contains(r.Allowed, h) }

// awaitReplication follows the crash of one member of a healthy cluster. It gives the others time
// to elect leaders, and to replicate every entry that the member had acknowledged.
func (r *run) awaitReplication() {
	const elections = 10
	time.Sleep(elections * r.ElectionTimeout)
}

// avoidsFault reports whether a fault of kind k on n would lead to an avoided history.
func (r *run) avoidsFault(k faultKind, n *node) bool {
	// A sole member gets its disk back after it has refused a damaged one.
	return k.target == memberData && r.size > 1 && r.avoidsDeletion(n)
}

// avoidsDeletion reports whether n must keep its store.
func (r *run) avoidsDeletion(n *node) bool {
	return !r.Ephemeral && r.avoids(lostQuorum) && r.needsStore(n)
}

// avoidsReuse reports whether an empty process must not take over an address. Only the first DNS
// record is in every answer. If that is stale and leads to an empty process, an answer may have no
// process of the cluster.
func (r *run) avoidsReuse(address string) bool {
	stale := r.staleHosts.Load()
	return r.avoids(disjointAnswers) && stale != nil && slices.Index(*stale, strings.TrimSuffix(address, portSuffix)) == 0
}
