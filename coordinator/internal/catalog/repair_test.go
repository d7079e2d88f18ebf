package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTimers_Observe(t *testing.T) {
	c := newCluster(t, 1, 5, 1, 0)
	const replaceAfter = 5 * time.Minute
	c.up[1].ReplaceAfter = replaceAfter
	var timers Timers
	nextAt := func(now time.Duration) time.Duration {
		_, next := timers.Observe(c.Catalog, c.reports(), now)
		return next
	}
	require.Zero(t, nextAt(0), "a healthy cluster needs no timer")

	delete(c.up, 5)
	require.Equal(t, replaceAfter, nextAt(0))
	c.startEmpty(4)
	c.sync()
	require.Equal(t, 5*time.Second, nextAt(time.Minute))
	c.up[4] = c.disk(4, "4a")
	require.Equal(t, 3*time.Minute, nextAt(2*time.Minute))
	require.Zero(t, nextAt(replaceAfter), "a repair that is due but blocked needs no timer")

	c.up[5] = c.disk(5, "5a")
	require.Zero(t, nextAt(time.Hour))
	delete(c.up, 5)
	require.Equal(t, replaceAfter, nextAt(time.Hour), "a new outage starts a new delay")

	_, next := timers.Observe(c.Catalog, Reports{1: c.reports()[1]}, time.Hour+time.Minute)
	require.Zero(t, next, "an isolated member measures nothing")
	require.Equal(t, replaceAfter, nextAt(2*time.Hour))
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

func TestAutoRepair_StaysOffAfterRecovery(t *testing.T) {
	c := newCluster(t, 1, 3, 1, 0)
	require.NoError(t, c.change(Change{Op: OpDisableRepair}))
	recovery := &Recovery{Settings: Settings{Size: 3, Generation: 1, MaxTTL: time.Minute}, Groups: 1, Members: c.Members}
	b := recovery.Bootstrap()
	reports := Reports{}
	for _, m := range c.Members {
		reports[m.ID] = Report{Store: "new" + m.Store, Bootstrap: &b, Retired: c.Retire(m.Store, 0)}
	}
	next, err := recovery.Propose(reports, time.Unix(0, 0))
	require.NoError(t, err)
	require.True(t, next.AutoRepair.Disabled)
}
