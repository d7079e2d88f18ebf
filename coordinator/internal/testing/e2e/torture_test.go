//go:build unix

package e2e

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
)

var (
	tortureTime      = flag.Duration("time", 0, "how long TestTorture injects random faults; 0 injects each fault once")
	tortureTTL       = flag.Duration("ttl", 4*time.Second, "lease TTL in TestTorture; the election timeout is a quarter of it")
	tortureEphemeral = flag.Bool("ephemeral", false, "use ephemeral storage in TestTorture, instead of persistent storage")
)

func TestTorture(t *testing.T) {
	ctx := t.Context()
	if *tortureTime == 0 {
		integration(t)
	} else {
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, os.Interrupt)
		defer stop()
	}
	c := newCluster(t)
	c.config.Groups, c.config.SnapshotEntries, c.config.LongHolds, c.config.AllFeatures = member.DefaultGroups, 150, true, true
	c.config.TTL, c.config.ElectionTimeout = *tortureTTL, *tortureTTL/4
	c.addClient()
	c.addClient()
	c.config.Workers = 3
	c.config.ReplaceAfter = catalog.ReplaceElections * c.config.ElectionTimeout // so that long faults cause exchanges
	c.config.Ephemeral = *tortureEphemeral
	c.config.MaxTTL = 3 * c.config.TTL // each new cluster waits for this long
	c.newNode()
	c.addProxies()
	n := newNemesis(ctx, c)
	defer n.report()
	nodeFaults := slices.Concat(processFaults, storageFaults, n.diskFaults())

	c.start(c.all()...)
	c.startWorkers(c.all()...)
	c.startAdmin()
	c.checkLiveness()
	c.resumeWorkers()
	if *tortureTime == 0 {
		n.runEachFault(nodeFaults)
	} else {
		n.runRandomFaults(nodeFaults)
	}
	n.count(c.finish())
	require.NotZero(t, n.operations["client acquire: done"])
	require.NotZero(t, n.counters()[watchStates])
	// A short run may miss a rare event by chance.
	if *tortureTime > 0 && time.Since(n.started) > 5*time.Minute {
		for name, count := range n.features {
			require.NotZero(t, count, name)
		}
		require.NotZero(t, n.counters()[earlyCampaigns])
		require.NotZero(t, n.counters()[nestedGranted])
		require.NotZero(t, n.counters()[deadlocksDetected])
	}
}

// nemesis injects faults into a cluster and heals them.
type nemesis struct {
	*cluster
	ctx       context.Context // done when the run should end early
	started   time.Time
	targets   []nodeID // the members and spares, or the clients, depending on the fault being injected
	restarted []nodeID // running, but without workers yet
	paused    map[nodeID]bool
	// neverRestarted are not targets of the faults that restart a process.
	neverRestarted []nodeID

	faults          map[string]uint64             // faults that had an effect, by name
	operations      map[string]uint64             // checked operations, by role, kind and outcome
	features        map[string]uint64             // checked operations, by the lock feature that they use
	repairs         map[admin.RepairAction]uint64 // as of the last round
	slowestRecovery time.Duration
}

func newNemesis(ctx context.Context, c *cluster) *nemesis {
	return &nemesis{
		cluster: c, ctx: ctx, started: time.Now(), paused: map[nodeID]bool{},
		faults: map[string]uint64{}, operations: map[string]uint64{}, features: map[string]uint64{},
	}
}

// runEachFault injects each fault once in random order, combining node, network
// and client faults with membership changes.
func (n *nemesis) runEachFault(nodeFaults []faultKind) {
	rounds := make([][]faultKind, max(len(nodeFaults), len(networkFaults), len(clientFaults)))
	for _, kinds := range [][]faultKind{nodeFaults, membershipChanges, networkFaults, clientFaults} {
		for i, k := range history.Shuffled(n.rng, kinds) {
			rounds[i] = append(rounds[i], k)
		}
	}
	for _, kinds := range rounds {
		n.runRound(n.randomTTLs(0.1, 0.4), kinds...)
	}
	// Retry the faults that had no effect, such as a partition of an idle link.
	for _, k := range slices.Concat(nodeFaults, membershipChanges, networkFaults, clientFaults) {
		for retry := 0; n.faults[k.name] == 0; retry++ {
			require.Less(n.t, retry, 3, "fault %q had no effect", k.name)
			n.runRound(n.randomTTLs(0.1, 0.4), k)
		}
	}
}

// runRandomFaults injects overlapping faults until the time is up.
func (n *nemesis) runRandomFaults(nodeFaults []faultKind) {
	for n.ctx.Err() == nil && time.Since(n.started) < *tortureTime {
		outage := n.randomTTLs(0.2, 0.7)
		if n.rng.IntN(10) == 0 {
			outage = n.randomTTLs(0.7, 4)
		}
		var kinds []faultKind
		if n.rng.IntN(5) > 0 {
			kinds = n.pickFaults(nodeFaults)
		}
		if len(kinds) == 0 || n.rng.IntN(3) > 0 {
			kinds = append(kinds, history.Pick(n.rng, clientFaults...))
		}
		if n.rng.IntN(2) == 0 {
			at := n.rng.IntN(len(kinds) + 1)
			if kinds[0].needsHealthy {
				at = max(at, 1)
			}
			kinds = slices.Insert(kinds, at, history.Pick(n.rng, membershipChanges...))
		}
		n.runRound(outage, kinds...)
	}
}

// pickFaults picks up to two network faults and up to two node faults.
func (n *nemesis) pickFaults(nodeFaults []faultKind) (kinds []faultKind) {
	for range n.rng.IntN(3) {
		kinds = append(kinds, history.Pick(n.rng, networkFaults...))
	}
	if len(kinds) > 0 && n.rng.IntN(3) == 0 {
		return kinds
	}
	first, second := history.Pick(n.rng, nodeFaults...), history.Pick(n.rng, nodeFaults...)
	if first.needsHealthy {
		return slices.Insert(kinds, 0, first)
	}
	if !second.needsHealthy && n.rng.IntN(2) == 0 {
		kinds = append(kinds, second)
	}
	return history.Shuffled(n.rng, append(kinds, first))
}

// runRound injects faults in order, waits for the outage to pass and heals them
// in random order. It then checks liveness and the round's history.
func (n *nemesis) runRound(outage time.Duration, kinds ...faultKind) {
	var active []fault
	for _, k := range kinds {
		n.targets = n.ids
		if k.client {
			n.targets = n.clients
		}
		if k.restarts {
			n.targets = slices.DeleteFunc(slices.Clone(n.targets), func(id nodeID) bool { return slices.Contains(n.neverRestarted, id) })
		}
		if len(n.healthy()) == 0 {
			active = append(active, noFault)
			continue
		}
		n.logf("inject: %s", k.name)
		active = append(active, k.inject(n))
	}
	wait.Sleep(n.ctx, outage)
	healed := time.Now()
	for _, i := range n.rng.Perm(len(active)) {
		if active[i].heal != nil {
			n.logf("heal: %s", kinds[i].name)
			healed = time.Now()
			active[i].heal()
		}
	}
	for _, f := range active {
		if f.settle != nil {
			f.settle()
		}
	}
	n.startWorkers(slices.DeleteFunc(n.all(), func(id nodeID) bool { return !slices.Contains(n.restarted, id) })...)
	n.restarted = nil
	n.checkLiveness()
	recovery := time.Since(healed).Round(time.Millisecond)
	n.slowestRecovery = max(n.slowestRecovery, recovery)
	n.logf("recovered in %v", recovery)
	n.admin.call("WaitAvailable", nil, nil) // a call fails if the admin changes clusters during it
	// A recovery gives the cluster its configured size.
	require.NoError(n.t, awaitCall(n.resize(n.size), waitTimeout))
	n.repairs = n.waitSettled().AutoRepair.Totals
	n.waitReady(n.ids...)
	n.resumeWorkers()

	for i, f := range active {
		if f.verify != nil {
			f.verify()
		}
		if f.hadEffect == nil || f.hadEffect() {
			n.faults[kinds[i].name]++
			n.faults["all"]++
			if kinds[i].client {
				n.faults["all on clients"]++
			}
		}
	}
	n.nextRound()
	n.count(n.checkRound(n.round - 1))
}

// healthy returns the targets that are running and not paused.
func (n *nemesis) healthy() []nodeID {
	return slices.DeleteFunc(slices.Clone(n.targets), func(id nodeID) bool { return n.running[id] == nil || n.paused[id] })
}

// randomTTLs returns a random duration between low and high times the TTL.
func (n *nemesis) randomTTLs(low, high float64) time.Duration {
	return time.Duration((low + n.rng.Float64()*(high-low)) * float64(n.config.TTL))
}

// termSum adds up the highest sampled term of each group of each cluster. Every election
// increases it.
func (n *nemesis) termSum() (sum uint64) {
	for group := range n.config.Groups {
		highest := map[coordinator.ClusterID]uint64{}
		for _, s := range n.samples {
			if s.Terms != nil {
				highest[s.ClusterID] = max(highest[s.ClusterID], s.Terms[group])
			}
		}
		for _, term := range highest {
			sum += term
		}
	}
	return sum
}

func (n *nemesis) count(records []history.Record) {
	history.CountFeatures(n.features, records)
	for _, r := range records {
		kind := string(r.Kind)
		if len(r.Keys) > 1 {
			kind += " (multi-key)"
		}
		role := r.Client[:strings.IndexFunc(r.Client, unicode.IsDigit)]
		n.operations[fmt.Sprintf("%s %s: %s", role, kind, r.Outcome)]++
		n.operations["all on "+role+"s"]++
		n.operations["all"]++
	}
}

func (n *nemesis) counters() map[string]uint64 {
	counters := map[string]uint64{"elections": n.termSum(), "node starts": uint64(len(n.samples))}
	for action, count := range n.repairs {
		counters["repairs: "+string(action)] = count
	}
	for _, s := range n.samples {
		for name, value := range s.Counters {
			if s.Client {
				name = "client: " + name
			}
			counters[name] += value
		}
	}
	return counters
}

func (n *nemesis) report() {
	table := func(m map[string]uint64) (text string) {
		for _, name := range slices.Sorted(maps.Keys(m)) {
			text += fmt.Sprintf("%10d %s\n", m[name], name)
		}
		return text
	}
	n.t.Logf("%d members and %d spares at the end, %d clients, %d groups of %d replicas, %d workers per node, TTL %v: %d rounds in %v, slowest recovery %v\n"+
		"checked operations:\n%sfeatures:\n%sfaults:\n%scounters:\n%s",
		n.size, len(n.ids)-n.size, len(n.clients), n.config.Groups, n.replicas(), n.config.Workers, n.config.TTL, n.round, time.Since(n.started).Round(time.Second),
		n.slowestRecovery, table(n.operations), table(n.features), table(n.faults), table(n.counters()))
}
