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

func TestDiagnose_NamesEveryMemberWithProblem(t *testing.T) {
	c := Cluster{Members: []Member{
		{ID: 1, State: MemberJoining, Problem: "d is unreachable"},
		{ID: 2, State: MemberActive},
		{ID: 3, State: MemberLeaving, Problem: "c is unreachable", Exchange: "d replaces c"},
	}}
	require.Equal(t, "d is unreachable; c is unreachable", c.Diagnose().Problem)

	c.Members = []Member{{Problem: "the logs of a,b conflict"}, {Problem: "the logs of a,b conflict"}}
	require.Equal(t, "the logs of a,b conflict", c.Diagnose().Problem)
}

func TestDiagnose_SaysWhoReplacesMember(t *testing.T) {
	down := Member{ID: 3, Name: "c", State: MemberDown, Problem: "c is unreachable"}
	outgoing := Member{ID: 2, State: MemberLeaving, Problem: "b is unreachable", Exchange: "d replaces b"}
	stalled := Member{ID: 3, State: MemberActive, Problem: "c is stalled"}
	spare := []Member{{ID: 4}}
	off := AutoRepair{Disabled: true}
	removal := []PendingStep{{Node: 3, Action: ActionRemoveMember}}
	for _, tt := range []struct {
		cluster Cluster
		want    string
	}{
		{Cluster{Members: []Member{down}}, "stays down, start another process to replace it"},
		{Cluster{Members: []Member{down}, Spares: spare}, "stays down, a spare will take over"},
		{Cluster{Members: []Member{down, down}, Spares: spare}, "stays down, start another process to replace it"},
		{Cluster{Members: []Member{outgoing}}, "stop no other member; a spare is taking over (d replaces b)"},
		{Cluster{Members: []Member{outgoing, down}}, "stays down, start another process to replace it"},
		{Cluster{Members: []Member{down}, Spares: spare, AutoRepair: off}, "stays down, run `palisadectl member remove c`"},
		{Cluster{Members: []Member{down}, AutoRepair: off}, "start another process, and run `palisadectl member remove c`"},
		{Cluster{Members: []Member{down}, AutoRepair: off, Pending: removal}, "stays down, start another process to replace it"},
		{Cluster{Members: []Member{stalled}, Spares: spare}, "restart each affected member; see"},
	} {
		require.Contains(t, tt.cluster.Diagnose().NextStep, tt.want)
	}
}
