package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStatus_OmitsSilentAddressOfHealthyProcess(t *testing.T) {
	const member, spare = 3, 4
	c := clusterOf(t, 1, 2, member)
	round := roundOf(c, 1, 2)
	round.Lookup.Addresses = append(round.Lookup.Addresses, address(member), address(spare))
	var check RecoveryCheck
	checker := emptyAnswer(1).Report
	for range lastingRounds {
		checker.RecoveryWarnings = check.Observe(round)
	}

	var uptime time.Duration
	// silent returns the warnings about silent addresses once some processes have returned.
	silent := func(returned ...NodeID) (problems []string) {
		reports := Reports{1: checker, 2: emptyAnswer(2).Report}
		for _, node := range returned {
			report := emptyAnswer(node).Report
			report.Cluster = c.ID
			report.Uptime = uptime
			report.MachineVersion = c.MachineVersion
			reports[node] = report
		}
		for _, w := range c.Status(reports, 0).Warnings {
			if w.Kind == WarnSilentAddress {
				problems = append(problems, w.Problem)
			}
		}
		return problems
	}
	require.Empty(t, silent(member, spare))
	require.Equal(t, []string{"no answer from n4:1"}, silent(member))
	require.Equal(t, []string{"no answer from n3:1 (last known as node 3)"}, silent(spare))
	require.Equal(t, []string{"no answer from n3:1 (last known as node 3), n4:1"}, silent())

	uptime = time.Hour
	require.Equal(t, []string{"no answer from n4:1"}, silent(member, spare), "the spare runs, but cannot be dialed")

	checker.RecoveryWarnings[0].Problem = "no answer from n3:1, and 2 more"
	require.Equal(t, []string{"no answer from n3:1, and 2 more"}, silent(member))
}
