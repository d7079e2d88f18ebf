package clustersim

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
)

// coverage counts how often the runs reached each rare path. It is safe for concurrent use.
type coverage struct {
	mu sync.Mutex
	// counts has the paths that were passed to add. A path can be reported as missed only if
	// it was added with a count of zero.
	counts map[string]uint64
}

// loggedPaths are rare paths that show only in the log.
var loggedPaths = []string{
	"node is much slower than its peers",
	"low disk space; transferring leadership",
	"the wait has ended",
	"sent snapshot",
	conflictMessage,
}

const (
	automaticRecoveries = "automatic recoveries"
	operationsChecked   = "operations checked"
	faultPrefix         = "fault: " // precedes the name of a kind of fault
)

// conditionalPaths are the other paths that a run counts only when it reaches them.
var conditionalPaths = []string{
	"proposals during a recovery wait",
	"quota of sessions reached",
	"quota of bytes reached",
	"commands dropped",
	"watches caught up",
	"requests looked up",
	"policies checked",
	"requests denied by a policy",
	"lock-delays checked",
	"revoked waiters checked",
	"waiting calls granted",
	"corruption: store replaced",
	"corruption: harmless",
	"shared leaders checked",
	"data loss: rebuilt cluster",
	"data loss: split history",
	"conflicts recovered",
	"terminated nodes deleted",
	"recovery waits checked",
	"recoveries interrupted",
	automaticRecoveries,
	"automatic retirements checked",
	"needless recoveries refused",
	"old binaries refused",
	"silent leaders replaced early",
	"outages without a silent leader checked",
	"power losses of a sole voter with learners",
	"faults during a membership step",
	"membership faults during a repair",
}

// rarestPaths are the conditional paths that ordinary seeds reach less than once in five simulated
// hours. Each has a value of the flag -fault with which a few seeds reach it.
var rarestPaths = map[string]string{
	"backup: caught up":                    "restored-backup",
	"backup: rolled back":                  "restored-backup,power-loss-everywhere",
	"backup: removed":                      "restored-backup,lost-files",
	"Close gave up on a full disk":         "full-disk",
	"corruption: refused by a sole member": "lost-files",
	"expired certificates checked":         "expired-certificate",
	"isolated members checked":             "isolation",
	"leases kept after a storage failure":  "storage-failure",
	"other clusters superseded":            "other-cluster",
	"misconfigured processes checked":      "misconfigured-release",
	"exits during a wait":                  "impatient-program",
	"overloads checked":                    "overload",
	"floods checked":                       "flood",
	"lost: request for credit":             "lost-flow-control",
	"lost: credit":                         "lost-flow-control",
	"lost: report of a truncation":         "lost-flow-control",
	"bursts with lost messages":            "lost-flow-control",
	"bursts on slow disks":                 "slow-disks-everywhere",
	"replacements withheld":                "unmounted-volumes",
	"slow members checked":                 "slow-disk",
	"stalled members checked":              "stalled-connections",
	"starved members checked":              "starved-members",
	"storage failures checked":             "storage-failure",
	"unreachable members exchanged":        "long-outage",
	"unreachable members without a spare":  "long-outage",
	"unsynced writes lost together":        "power-loss-during-syncs",
	"zone failures survived":               "failed-zone",
}

// faultsFor returns a value of the flag -fault that makes a path likely, or "" if ordinary seeds
// do.
func faultsFor(path string) string {
	for _, k := range faultKinds {
		if path == faultPrefix+k.name {
			return strings.ReplaceAll(k.name, " ", "-")
		}
	}
	return rarestPaths[path]
}

func newCoverage() *coverage {
	c := &coverage{counts: map[string]uint64{}}
	for _, k := range append(slices.Concat(faultKinds, deploymentFaults), growth, earlyHeal) {
		c.add(faultPrefix+k.name, 0)
	}
	for _, step := range []catalog.Action{catalog.AddLearner, catalog.Promote, catalog.StepDown} {
		c.add("membership: "+string(step), 0)
	}
	for _, k := range scenarioKinds {
		c.add("scenario: "+k.name, 0)
	}
	c.add("scenario: "+slowHolderScenario, 0)
	for _, m := range misuses {
		c.add("misuse: "+m.name, 0)
	}
	for _, path := range conditionalPaths {
		c.add(path, 0)
	}
	for path := range rarestPaths {
		c.add(path, 0)
	}
	return c
}

func (c *coverage) add(path string, n uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[path] += n
}

// addProcess adds the counters of a stopped process.
func (c *coverage) addProcess(p *process) {
	s := p.Coordinator.Status()
	counters := bridge.AdminOf(p.Coordinator).Counters()
	c.add("leases lost to a renewal timeout", counters.LostRenewalTimeout)
	c.add("leases lost to their max hold", counters.LostMaxHold)
	c.add("waiters requeued", s.Requeues)
	c.add("member switches", s.MemberSwitches)
	c.add("proposals repeated", counters.Retries)
	c.add("deadlocks detected", counters.Deadlocks)
	for group := 1; p.Controls.Stats != nil && group <= p.Controls.Groups(); group++ {
		stats := p.Controls.Stats(group)
		c.add("early campaigns", stats.EarlyCampaigns)
		c.add("expiries proposed", stats.ExpiriesProposed)
		c.add("snapshots installed", stats.SnapshotsInstalled)
	}
}

func (c *coverage) addLog(log string) {
	for _, message := range loggedPaths {
		c.add("log: "+message, uint64(strings.Count(log, message)))
	}
}

func (c *coverage) addHistory(records []history.Record, counters *history.Counters) {
	c.add(operationsChecked, uint64(len(records)))
	c.add("watch states checked", counters.Watched.Load())
	c.add("nested acquires granted", counters.Nested.Load())
	c.add("invalid requests refused", counters.Invalid.Load())
	var stale uint64
	for _, r := range records {
		if r.Kind == history.Write && r.Outcome == history.Stale {
			stale++
		}
	}
	c.add("stale writes rejected", stale)
	c.mu.Lock()
	defer c.mu.Unlock()
	history.CountFeatures(c.counts, records)
}

// missed returns the paths that no run reached.
func (c *coverage) missed() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.counts)), func(path string) bool { return c.counts[path] > 0 })
}

func (c *coverage) String() string {
	var b strings.Builder
	for _, path := range slices.Sorted(maps.Keys(c.counts)) {
		fmt.Fprintf(&b, "%10d %s\n", c.counts[path], path)
	}
	return b.String()
}
