//go:build unix

package e2e

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// A member starts on an empty volume, and nobody runs a command.
func TestRepair_EmptyVolume(t *testing.T) {
	integration(t)
	c := newCluster(t)
	c.config.ElectionTimeout = testutil.ByTier(c.config.ElectionTimeout, c.config.ElectionTimeout, member.DefaultElectionTimeout)
	c.config.TTL = coordinator.DefaultTTL
	c.start(c.ids...)
	c.waitReady(c.ids...)
	c.startAdmin()
	held := c.token(1, "Acquire", "held")

	c.kill(3)
	require.NoError(t, os.RemoveAll(c.dataDir(3)))
	start := time.Now()
	c.start(3)
	info := c.waitSettled()
	c.logf("replaced after %v, with an election timeout of %v", time.Since(start).Round(time.Millisecond), c.config.ElectionTimeout)
	require.EqualValues(t, 1, info.AutoRepair.Totals[admin.RepairExchange])
	require.Regexp(t, `msg="automatic repair committed" .*action=exchange .*another store answers at its address`, c.running[1].output())

	c.kill(2) // the quorum needs the new replicas
	testutil.Poll(t, "a read through node 3", func() bool { return c.running[3].try("Inspect", "held", nil) == nil })
	require.Equal(t, held, c.token(3, "Inspect", "held"))
}

// Three members in three zones grow to six, and one zone fails.
func TestZones_SurviveLossOfOne(t *testing.T) {
	integration(t)
	const keys = 120
	c := newCluster(t)
	c.config.Groups = testutil.ByTier(6, 6, 12)
	c.config.Replicas = 3
	c.config.Zones = map[nodeID]string{1: "a", 2: "b", 3: "c", 4: "c", 5: "a", 6: "b"}
	c.start(c.ids...)
	c.waitReady(c.ids...)
	c.startAdmin()
	c.start(c.newNode(), c.newNode(), c.newNode())
	require.NoError(t, awaitCall(c.resize(6), waitTimeout))
	var info admin.Cluster
	testutil.Poll(t, "balanced members", func() bool {
		info = c.waitSettled()
		return !slices.ContainsFunc(info.Members, func(m admin.Member) bool { return m.Replicas != c.config.Groups/2 })
	})
	require.NotContains(t, fmt.Sprint(info.Warnings), "zone")

	c.kill(1)
	c.kill(5)
	start := time.Now()
	for i := range keys {
		c.token(2, "Acquire", fmt.Sprint("key", i))
	}
	c.logf("acquired all %d keys within %v of the failure", keys, time.Since(start).Round(time.Millisecond))
}
