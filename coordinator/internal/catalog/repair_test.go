package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTimers_Observe(t *testing.T) {
	c := newCluster(t, 1, 5, 1, 0)
	var timers Timers
	waitsAt := func(now time.Duration) bool {
		_, waiting := timers.Observe(c.Catalog, c.reports(), now)
		return waiting
	}
	require.False(t, waitsAt(0), "a healthy cluster needs no timer")

	delete(c.up, 5)
	require.True(t, waitsAt(0))
	require.True(t, waitsAt(DefaultReplaceAfter-1))
	require.False(t, waitsAt(DefaultReplaceAfter), "a repair that is due but blocked needs no timer")

	c.up[5] = c.disk(5, "5a")
	require.False(t, waitsAt(time.Hour))
	delete(c.up, 5)
	require.True(t, waitsAt(time.Hour), "a new outage starts a new delay")

	_, waiting := timers.Observe(c.Catalog, Reports{1: c.reports()[1]}, time.Hour+time.Second)
	require.False(t, waiting, "an isolated member measures nothing")
	require.True(t, waitsAt(2*time.Hour))
}

func TestAutoRepair_KeepsLatestAndCountsAll(t *testing.T) {
	const repairs = maxRepairs + 3
	c := newCluster(t, 1, 3, 1, 0)
	for range repairs {
		c.startEmpty(3)
		c.wait(5 * time.Second)
		c.settle()
	}
	require.Len(t, c.AutoRepair.Recent, maxRepairs)
	require.Equal(t, c.Groups[0].Replicas[2].ID.Version(), c.AutoRepair.Recent[maxRepairs-1].Version)
	require.Equal(t, map[RepairKind]uint64{RepairReplace: repairs}, c.AutoRepair.Totals)
}
