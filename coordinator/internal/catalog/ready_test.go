package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestReadyProblem(t *testing.T) {
	c := newCluster(t, 1, 3, 2, 0)
	require.Empty(t, c.ReadyProblem(3, "3a"))
	c.startEmpty(3)
	require.Contains(t, c.ReadyProblem(3, "3b"), "accept this data directory")
	c.wait(5 * time.Second)
	require.Contains(t, c.ReadyProblem(3, "3a"), "accept this data directory", "admitted, but no longer bound")
	require.Contains(t, c.ReadyProblem(3, "3b"), "become voters (2 left)")

	promotedFirst := c.next()
	for _, r := range promotedFirst.replicasOn(3) {
		r.Voter = true
	}
	require.Contains(t, promotedFirst.ReadyProblem(3, "3b"), "to be removed (2 left)")
	c.settle()
	require.Empty(t, c.ReadyProblem(3, "3b"))
}

// The replica of a store that was listed again leaves its group before it is added again.
func TestReadyProblem_BoundAgain(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	c.startEmpty(3)
	c.wait(5 * time.Second)
	c.round() // marks the exchange
	c.up[3] = c.disk(3, "3a")
	c.wait(5 * time.Second)
	require.EqualValues(t, 2, c.AutoRepair.Totals[RepairReplace])
	for !c.Groups[0].Stable() {
		require.NotEmpty(t, c.ReadyProblem(3, "3a"), "%+v", c.Groups[0])
		c.round()
	}
	require.Empty(t, c.ReadyProblem(3, "3a"))
}

// The second member gets no replica until there is a third, which may start only once it is ready.
func TestReadyProblem_NoReplicas(t *testing.T) {
	c := newCluster(t, 1, 1, 1, 0)
	c.join(2)
	c.settle()
	require.Empty(t, c.ReadyProblem(2, "2a"))
}

func TestVoterProblem(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	c.startEmpty(4)
	delete(c.up, 3)
	c.wait(DefaultReplaceAfter)
	require.Contains(t, c.VoterProblem("", c.reports()), "to get a new voter")
	require.Empty(t, c.VoterProblem("2a", c.reports()), "a voter that has restarted")

	promotedFirst := c.next()
	for _, r := range promotedFirst.replicasOn(3) {
		r.Leaving = true
	}
	for _, r := range promotedFirst.replicasOn(4) {
		r.Voter = true
	}
	for _, store := range []StoreID{"", "2a", "4a"} {
		require.Contains(t, promotedFirst.VoterProblem(store, c.reports()), "to remove a voter that is down")
	}
	c.up[3] = c.disk(3, "3a")
	require.Empty(t, promotedFirst.VoterProblem("", c.reports()), "all four voters run")
}

func TestIsCurrent(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	stale := c.Catalog
	c.join(4)
	c.sync()
	require.False(t, stale.IsCurrent(c.reports()))
	delete(c.up, 3)
	require.True(t, c.IsCurrent(c.reports()))
	delete(c.up, 2)
	require.False(t, c.IsCurrent(c.reports()), "nodes 2 and 3 may have committed another version")
}

func TestSpareProblem_AnotherSpareReplacesLostMember(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	c.startEmpty(4)
	c.startEmpty(5)
	delete(c.up, 3)
	c.wait(DefaultReplaceAfter)
	require.False(t, c.Groups[0].Stable())
	for !c.Groups[0].Stable() {
		require.NotEmpty(t, c.SpareProblem(c.reports()), "%+v", c.Groups[0])
		c.round()
	}
	require.Empty(t, c.SpareProblem(c.reports()))
}
