package catalog

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// withLag returns the reports of a cluster whose replica of group 1 on a node reports a lag.
func (c *cluster) withLag(node NodeID, cause LagCause) Reports {
	reports := c.reports()
	replica := reports[node].Replicas[1]
	replica.Lags = []Lag{{Replica: replica.ID, Cause: cause}}
	reports[node].Replicas[1] = replica
	return reports
}

// Automatic repairs wait for canCommit.
func TestCanCommit_DoesNotCountStalledVoter(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	delete(c.up, 3)
	c.sync()
	require.True(t, c.canCommit(1, c.withLag(2, LagCatchingUp)))
	require.False(t, c.canCommit(1, c.withLag(2, LagNotApplying)))
}

func TestStatus_StalledLearner(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	c.join(4)
	c.plan()
	c.sync()
	s := c.Status(c.withLag(4, LagNotApplying), 0)
	require.Contains(t, s.Members[3].Problem, "applies no entries")
	require.Equal(t, []Pending{{4, 1, "add replica", "node 4 is stalled in group 1"}}, s.Pending)
}

// Nodes 1 and 3 ignore each other, and the copy on node 2 was found out.
func TestStatus_Conflict(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	c.startEmpty(2)
	c.sync()
	reports := c.reports()
	replica := reports[1].Replicas[1]
	replica.Conflicts = []ReplicaID{3}
	reports[1].Replicas[1] = replica
	for _, m := range c.Status(reports, 0).Members {
		require.Regexp(t, "node 1,node 3 conflict in group 1.*`palisadectl help recover`", m.Problem)
	}
	require.False(t, c.canCommit(1, reports), "a repair would make the command outdated")

	for i := range c.Members {
		c.Members[i].Ephemeral = true
	}
	require.Regexp(t, "conflict in group 1.*: the cluster recovers once Size processes run", c.Status(reports, 0).Members[0].Problem)
}
