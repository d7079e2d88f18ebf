package catalog

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Each case changes a round of the members 1, 2 and 3, and gets the number of that round.
func TestRecoveryCheck_WarnsOfLastingObstacles(t *testing.T) {
	const none = "^$"
	list := func(r *Round, node int) { r.Lookup.Addresses = append(r.Lookup.Addresses, address(NodeID(node))) }
	for name, tc := range map[string]struct {
		want   string
		change func(r *Round, c *Catalog, n int)
	}{
		"healthy":          {none, func(*Round, *Catalog, int) {}},
		"silent address":   {"silent_address: no answer from n9:1;.*machine is off", func(r *Round, _ *Catalog, _ int) { list(r, 9) }},
		"unresolved seed":  {"unresolved_seed: .*typo:1.*correct Seeds", func(r *Round, _ *Catalog, _ int) { r.Answers[1].Lookup.Unresolved = []string{"typo:1"} }},
		"unlisted member":  {"unlisted_process: the seeds do not list node 3;.*two holders", func(r *Round, _ *Catalog, _ int) { r.Lookup.Addresses = r.Lookup.Addresses[:2] }},
		"other size":       {"settings_differ: .*Size is 3 and 5", func(r *Round, _ *Catalog, _ int) { r.Answers[1].Config.Size = 5 }},
		"other MaxTTL":     {"MaxTTL is.*the same values", func(r *Round, _ *Catalog, _ int) { r.Answers[1].Config.MaxTTL = time.Hour }},
		"failed store":     {"failed_store: node 2 at n2:1 has stopped using", func(r *Round, _ *Catalog, _ int) { r.Answers[1].Report.Failed = true }},
		"too few":          {"too_few_processes: .*2 of the 3 processes", func(r *Round, c *Catalog, _ int) { *r = roundOf(c, 1, 2) }},
		"mixed storage":    {"the same kind of storage", func(r *Round, _ *Catalog, _ int) { r.Answers[1].Report.Ephemeral = false }},
		"repair is off":    {"manual_recovery: .*auto-repair on", func(_ *Round, c *Catalog, _ int) { c.AutoRepair.Disabled = true }},
		"rollout":          {none, func(r *Round, _ *Catalog, n int) { list(r, 10+n/2) }},
		"silent at times":  {none, func(r *Round, _ *Catalog, n int) { list(r, 10+n%2) }},
		"restarts in turn": {none, func(r *Round, c *Catalog, n int) { *r = roundOf(c, 1, NodeID(2+n%2)) }},
		"long last job":    {none, func(r *Round, _ *Catalog, _ int) { r.Answers[1].Report.Stopping = true }},
		"silent address in a rollout": {"no answer from n9:1;", func(r *Round, _ *Catalog, n int) {
			list(r, 9)
			list(r, 10+n)
		}},
		"other groups in a rollout": {"Groups is 2 and 5", func(r *Round, _ *Catalog, n int) {
			r.Answers[1].Config.Groups = 5
			list(r, 10+n)
		}},
		"member that may be listed at a silent address": {none, func(r *Round, _ *Catalog, n int) {
			r.Lookup.Addresses = r.Lookup.Addresses[:2]
			list(r, 10+n)
		}},
		"all have size 1": {"set Size to the number of members", func(r *Round, _ *Catalog, _ int) {
			for i := range r.Answers {
				r.Answers[i].Config.Size = 1
			}
		}},
		"all are persistent, and one is unlisted": {none, func(r *Round, _ *Catalog, _ int) {
			r.Lookup.Addresses = r.Lookup.Addresses[:2]
			for i := range r.Answers {
				r.Answers[i].Report.Ephemeral = false
			}
		}},
	} {
		var check RecoveryCheck
		for n := range 6 {
			c := clusterOf(t, 1, 2, 3)
			r := roundOf(c, 1, 2, 3)
			tc.change(&r, c, n)
			want := tc.want
			if n < 2 {
				want = none
			}
			var got strings.Builder
			for _, w := range check.Observe(r) {
				fmt.Fprintf(&got, "%s: %s; %s; %s\n", w.Kind, w.Problem, w.Effect, w.NextStep)
			}
			require.Regexp(t, want, got.String(), "%s, round %d", name, n)
		}
		require.Empty(t, check.Observe(roundOf(clusterOf(t, 1, 2, 3), 1, 2, 3)), "%s, once it has passed", name)
	}
}

func TestRoundUptime_ChangesRarely(t *testing.T) {
	var reported []time.Duration
	for uptime := time.Second; ; {
		rounded, validFor := RoundUptime(uptime)
		reported = append(reported, rounded)
		if validFor > 24*time.Hour {
			break
		}
		uptime += validFor
	}
	require.Equal(t, []time.Duration{0, time.Minute, 5 * time.Minute, 10 * time.Minute, time.Hour}, reported)
}

func TestChecksRecovery_NeedsVoteAndQuorum(t *testing.T) {
	c := clusterOf(t, 1, 2, 3)
	reports := Reports{1: {Store: c.Members[0].Store}, 4: {Store: "spare"}}
	require.False(t, c.ChecksRecovery(1, reports))
	reports[2] = Report{Store: c.Members[1].Store}
	require.True(t, c.ChecksRecovery(1, reports))
	require.False(t, c.ChecksRecovery(4, reports))
}
