package catalog

import (
	"fmt"
	"maps"
	"slices"
)

// A Warning describes a condition that needs an operator, although the cluster grants locks.
type Warning struct {
	Kind string `cbor:"1,keyasint,omitzero"` // one of WarningKinds
	// The other fields are as in Diagnosis.
	Problem  string `cbor:"2,keyasint,omitzero"`
	Effect   string `cbor:"3,keyasint,omitzero"`
	NextStep string `cbor:"4,keyasint,omitzero"`
}

// LogAttrs returns w as the attributes of a log record.
func (w Warning) LogAttrs() []any {
	return []any{"kind", w.Kind, "cause", w.Problem, "effect", w.Effect, "next_step", w.NextStep}
}

// The kinds of warnings. Scripts and alerts depend on the values, so they must not change.
const (
	WarnSecondCluster          = "second_cluster"
	WarnSharedZone             = "shared_zone"
	WarnMissingZone            = "missing_zone"
	WarnSettingNotApplied      = "setting_not_applied"
	WarnSoleMember             = "sole_member"
	WarnTooFewMembers          = "too_few_members"
	WarnLowDisk                = "low_disk"
	WarnStarved                = "starved"
	WarnElectionTimeoutsDiffer = "election_timeouts_differ"
	WarnBadPolicyFile          = "bad_policy_file"
	WarnPoliciesDiffer         = "policies_differ"
	WarnTokenCounterAhead      = "token_counter_ahead"
	WarnSilentAddress          = "silent_address"
	WarnUnlistedProcess        = "unlisted_process"
	WarnUnresolvedSeed         = "unresolved_seed"
	WarnFailedStore            = "failed_store"
	WarnSettingsDiffer         = "settings_differ"
	WarnTooFewProcesses        = "too_few_processes"
	WarnManualRecovery         = "manual_recovery"
)

// WarningKinds lists every kind of warning. docs/runbooks/cluster.md describes them.
var WarningKinds = []string{
	WarnSecondCluster, WarnSharedZone, WarnMissingZone, WarnSettingNotApplied,
	WarnSoleMember, WarnTooFewMembers, WarnLowDisk, WarnStarved,
	WarnElectionTimeoutsDiffer, WarnBadPolicyFile, WarnPoliciesDiffer, WarnTokenCounterAhead,
	WarnSilentAddress, WarnUnlistedProcess, WarnUnresolvedSeed, WarnFailedStore,
	WarnSettingsDiffer, WarnTooFewProcesses, WarnManualRecovery,
}

// secondClusterWarnings warns if any process reports another cluster of this name. Possibly only
// one process has seeds that lead there, and an operator may ask any other.
func (c *Catalog) secondClusterWarnings(reports Reports) []Warning {
	for _, node := range slices.Sorted(maps.Keys(reports)) {
		if r := reports[node]; r.Cluster == c.ID && r.SecondCluster != nil {
			return []Warning{*r.SecondCluster}
		}
	}
	return nil
}

// settingWarnings warns of each setting whose value in all processes is not the one in effect.
//
// It cannot know which of the two values the operator wants, so it gives the step for each:
//
//  1. An operator resizes a cluster from 3 to 5 members, and has yet to update Size.
//  2. Another operator has set Size to 3 in a cluster of 5 members, and has yet to resize it.
//  3. Both clusters look the same. A resize to 3 is right only for the second.
func (c *Catalog) settingWarnings(reports Reports) (warnings []Warning) {
	configured, ok := c.commonConfig(reports)
	if !ok {
		return nil
	}
	effective := c.config()
	effective.MaxTTL = min(effective.MaxTTL, configured.MaxTTL) // each member enforces its own limit too

	// A recovery can apply any setting, but a resize ends no lease.
	resized := *c
	canResize := resized.resize(configured.Size) == nil
	for _, d := range configured.differences(effective) {
		command := "`palisadectl recover --replace`, which ends all leases"
		if d.field == "Size" && canResize {
			command = fmt.Sprintf("`palisadectl member resize %[1]d` while at least %[1]d processes run", configured.Size)
		}
		warnings = append(warnings, Warning{
			Kind:     WarnSettingNotApplied,
			Problem:  fmt.Sprintf("%s is %v in all processes, but %v in the cluster", d.field, d.ours, d.theirs),
			Effect:   fmt.Sprintf("the cluster still uses %v, and a recovery would use %v", d.theirs, d.ours),
			NextStep: fmt.Sprintf("if you want %[1]v, set %[2]s=%[1]v in all processes; if you want %[3]v, run %[4]s", d.theirs, d.variable, d.ours, command),
		})
	}
	return warnings
}

// commonConfig returns the configuration of all members and spares. It returns false if they
// disagree, or if a member is not running, because a rollout may then be changing the values. A
// RecoveryCheck warns if a disagreement lasts.
func (c *Catalog) commonConfig(reports Reports) (config Bootstrap, ok bool) {
	config = reports[c.Members[0].ID].Config
	for _, m := range slices.Concat(c.Members, c.spares(reports)) {
		if !reports.Running(m) || reports[m.ID].Config != config {
			return Bootstrap{}, false
		}
	}
	return config, config != Bootstrap{}
}
