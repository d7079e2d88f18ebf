package admin

// A Warning describes a condition that would make a later failure worse. A warning of the kind
// [WarningSecondCluster] is more urgent; see [Unsafe].
type Warning struct {
	Kind WarningKind

	// The wording of these texts may change.
	Problem  string // what is wrong
	Effect   string // what follows from that
	NextStep string // what to do
}

// WarningKind identifies the condition of a [Warning]. The values do not change, but later versions
// may add others. The [runbook] says what to do about each.
//
// [runbook]: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/cluster.md#warnings
type WarningKind string

// The kinds of warnings that concern the running cluster.
const (
	WarningSecondCluster          WarningKind = "second_cluster"           // another cluster has the same name; see Unsafe
	WarningSharedZone             WarningKind = "shared_zone"              // too many members are in one zone
	WarningMissingZone            WarningKind = "missing_zone"             // some members have no zone
	WarningSettingNotApplied      WarningKind = "setting_not_applied"      // a configured setting is not the one in effect
	WarningSoleMember             WarningKind = "sole_member"              // Size is 1, so no spare can replace the member
	WarningTooFewMembers          WarningKind = "too_few_members"          // the cluster has fewer members than Size
	WarningLowDisk                WarningKind = "low_disk"                 // a process is low on disk space
	WarningStarved                WarningKind = "starved"                  // a process is starved of CPU time
	WarningElectionTimeoutsDiffer WarningKind = "election_timeouts_differ" // the processes have different election timeouts
	WarningBadPolicyFile          WarningKind = "bad_policy_file"          // a process cannot load its policy file
	WarningPoliciesDiffer         WarningKind = "policies_differ"          // the processes have different policy files
	WarningTokenCounterAhead      WarningKind = "token_counter_ahead"      // the tokens are ahead of the clocks
)

// The kinds of warnings that concern a future recovery.
const (
	WarningSilentAddress   WarningKind = "silent_address"    // an address of the seeds does not answer
	WarningUnlistedProcess WarningKind = "unlisted_process"  // the seeds do not lead to a process
	WarningUnresolvedSeed  WarningKind = "unresolved_seed"   // a process cannot resolve a seed
	WarningFailedStore     WarningKind = "failed_store"      // the storage of a process has failed
	WarningSettingsDiffer  WarningKind = "settings_differ"   // the processes disagree on the settings of a new cluster
	WarningTooFewProcesses WarningKind = "too_few_processes" // too few processes run to form a new cluster
	WarningManualRecovery  WarningKind = "manual_recovery"   // a recovery would need an operator
)
