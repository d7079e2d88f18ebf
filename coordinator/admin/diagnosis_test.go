package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
)

// DescribeLocal returns the zero Cluster on a client, also during an outage.
func TestDiagnose_WithoutMembers(t *testing.T) {
	require.Equal(t, Unknown, Cluster{}.Diagnose().Health)
	require.Equal(t, Unavailable, Cluster{Outage: coordinator.Outage{Problem: "no process has the data"}}.Diagnose().Health)
}

func TestDiagnose_WaitOfNewCluster(t *testing.T) {
	c := Cluster{Pending: []PendingStep{{Blocked: "locks are granted in 1s"}}}
	require.Regexp(t, "^starting", c.Diagnose().Problem)
	require.Equal(t, "locks are granted in 1s", c.Diagnose().Effect)
	c.Generation = 1
	require.Regexp(t, "^recovering", c.Diagnose().Problem)
}

func TestDiagnose_SaysWhetherAnotherMemberMayFail(t *testing.T) {
	for running, want := range map[int]string{3: "can stop the locks", 4: "would keep it"} {
		c := Cluster{Groups: []Group{{Voters: []coordinator.NodeID{1, 2, 3, 4, 5}, Running: running}}}
		require.Contains(t, c.Diagnose().Effect, want)
	}
}
