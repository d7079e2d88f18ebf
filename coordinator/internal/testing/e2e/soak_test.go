//go:build unix

package e2e

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
)

var soakTime = flag.Duration("soak", 0, "how long TestSoak runs; 0 skips it")

// soakFaultInterval is how long the workers run undisturbed between two rounds of faults.
const soakFaultInterval = 10 * time.Second

// TestSoak checks that a cluster under load and periodic faults uses no more resources at the end
// of a long run than in its middle. The first third of the run is left for caches and the Raft log
// to fill.
func TestSoak(t *testing.T) {
	if *soakTime == 0 {
		t.Skip("set -soak to run this test")
	}
	c := newCluster(t)
	c.config.Groups = member.DefaultGroups
	c.config.ElectionTimeout = c.config.TTL / 4
	c.config.AllFeatures = true
	c.config.Observed = true
	c.config.FreshKeys = true
	c.addClient()
	c.addClient()
	c.addProxies()
	n := newNemesis(t.Context(), c)
	defer n.report()
	// A restart would hide a leak, so one member and one client see only the restarts of the
	// others.
	n.neverRestarted = []nodeID{c.ids[0], c.clients[0]}
	kinds := slices.Concat(processFaults, storageFaults, networkFaults, clientFaults, []faultKind{wipeAndReplace})
	kinds = slices.DeleteFunc(kinds, func(k faultKind) bool { return k.killsLeader })

	c.start(c.all()...)
	c.startWorkers(c.all()...)
	c.startAdmin()
	var samples []usage
	for time.Since(n.started) < *soakTime {
		for _, k := range history.Shuffled(n.rng, kinds) {
			if time.Since(n.started) >= *soakTime {
				break
			}
			wait.Sleep(n.ctx, soakFaultInterval)
			for _, id := range c.all() {
				samples = append(samples, n.measureUsage(id))
			}
			n.runRound(n.randomTTLs(0.2, 1.5), k)
		}
	}
	n.count(c.finish())

	require.NotZero(t, n.counters()[freshKeysLocked])
	for _, id := range n.neverRestarted {
		for _, r := range processResources {
			checkFlat(t, r, samples, id)
		}
	}
	// The members count together, because one that was wiped fills its log anew.
	checkFlat(t, diskResource, samples, c.ids...)
}

// usage is what one node used at one time.
type usage struct {
	node    nodeID
	elapsed time.Duration // since the start of the run
	diskKiB int
	ProcessUsage
}

func (n *nemesis) measureUsage(id nodeID) usage {
	u := usage{node: id, elapsed: time.Since(n.started)}
	n.running[id].call("Usage", nil, &u.ProcessUsage)
	var diskBytes int64
	err := filepath.Walk(n.dataDir(id), func(_ string, info fs.FileInfo, err error) error {
		if os.IsNotExist(err) { // a client has no directory, and a member deletes files concurrently
			return nil
		}
		if err == nil && info.Mode().IsRegular() {
			diskBytes += info.Size()
		}
		return err
	})
	require.NoError(n.t, err)
	u.diskKiB = int(diskBytes >> 10)
	n.logf("node %d: %d KiB of heap, %d goroutines, %d descriptors, %d KiB on disk", id, u.HeapKiB, u.Goroutines, u.Descriptors, u.diskKiB)
	return u
}

// A resource is a quantity that must not grow.
type resource struct {
	name    string
	value   func(usage) int
	summary func([]int) int
	// tolerance is the growth that still counts as flat, as a fraction of the earlier summary.
	tolerance float64
}

var processResources = []resource{
	{"median heap in KiB", func(u usage) int { return u.HeapKiB }, median, 0.1},
	{"median goroutines", func(u usage) int { return u.Goroutines }, median, 0.1},
	{"median descriptors", func(u usage) int { return u.Descriptors }, median, 0.15},
}

// Disk use rises and falls with each compaction, so only its peaks are comparable.
var diskResource = resource{"peak disk use in KiB", func(u usage) int { return u.diskKiB }, slices.Max[[]int], 0.2}

func median(values []int) int { return slices.Sorted(slices.Values(values))[len(values)/2] }

// checkFlat compares the nodes' use of r in the last third of the run with that in the second.
func checkFlat(t *testing.T, r resource, samples []usage, ids ...nodeID) {
	t.Helper()
	var thirds [3][]int
	for _, u := range samples {
		if slices.Contains(ids, u.node) {
			third := min(3*u.elapsed / *soakTime, 2)
			thirds[third] = append(thirds[third], r.value(u))
		}
	}
	var summaries [3]int
	for i, values := range thirds {
		require.NotEmpty(t, values, "the run is too short")
		summaries[i] = r.summary(values)
	}
	result := fmt.Sprintf("nodes %v: %s in each third of the run: %v", ids, r.name, summaries)
	t.Log(result)
	limit := float64(summaries[1]) * (1 + r.tolerance)
	assert.LessOrEqual(t, float64(summaries[2]), limit, result)
}
