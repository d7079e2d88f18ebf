package clustersim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/coordinator/locktest/history"
	"github.com/palisade-go/palisade/internal/testutil"
)

// run is the simulation of one seed. Its methods run on the bubble's main goroutine, except
// for report and logf.
type run struct {
	plan
	t       *testing.T
	ctx     context.Context // canceled when the run ends
	rng     *rand.Rand
	dir     string
	network *network

	allNodes []*node // including removed ones
	members  []*node
	leaving  []*node // members whose removal has been requested
	clients  []*node
	admin    *node // a client that has no faults and no workers
	starts   int   // processes started so far

	bootstrapped   bool                  // the cluster has formed, so members start with Config.Join
	epoch          uint64                // Config.Epoch; each recovery increments it
	recovery       *coordinator.Recovery // nil unless one is in progress
	changes        sync.WaitGroup        // the goroutines of run.change
	pendingChanges atomic.Int64          // membership requests that the cluster has not recorded

	keys     workload.Keys
	freeKeys []string // hash tags that no worker uses, one in each group
	recorder *history.Recorder
	register register
	counters workload.Counters

	scenarios sync.Map      // the running *scenario values
	faulty    *faultyClient // nil until its first use
	extra     *node         // see startExtraClient

	reached *coverage
	faults  testutil.Buffer // the lines from logf
	log     testutil.Buffer // the same lines, interleaved with the nodes' logs
}

// maxWorkloadGroups limits the groups that workers use, so that they contend.
const maxWorkloadGroups = 4

// simulate runs the plan of a seed. It must be called in a bubble.
func simulate(t *testing.T, seed uint64, reached *coverage) {
	rng := rand.New(rand.NewPCG(seed, 0))
	ctx, cancel := context.WithCancel(context.Background())
	r := &run{
		plan: newPlan(rng), t: t, ctx: ctx, rng: rng, dir: t.TempDir(), network: newNetwork(seed),
		recorder: history.NewRecorder(), reached: reached,
	}
	tags := workload.Shuffled(rng, workload.KeyPerGroup("key", r.Groups))
	r.keys = workload.NewKeys(tags[:min(len(tags), maxWorkloadGroups)], 0)
	r.freeKeys = workload.KeyPerGroup("free", r.Groups)
	defer r.printFailure(seed)
	defer r.stopAll()
	defer cancel()

	r.bootstrap()
	for round := 1; round <= r.Rounds && !t.Failed(); round++ {
		r.round()
		if round == r.Rounds || rng.IntN(4) == 0 {
			r.checkSettled()
		}
		if !r.busy() && round < r.Rounds && rng.IntN(2) == 0 {
			r.idle()
		}
	}
	r.checkHistory()
}

func (r *run) bootstrap() {
	for range r.Members {
		r.members = append(r.members, r.newNode(false))
	}
	for range r.Clients {
		r.clients = append(r.clients, r.newNode(true))
	}
	r.admin = r.newNode(true)
	r.heal()
	r.start(r.admin)
	r.checkProgress()
}

// round injects faults, heals them and checks that the cluster works again.
func (r *run) round() {
	// A quiet round starts no probes or workers. Any lock call wakes its group, so the faults
	// would otherwise never reach a quiesced group.
	quiet := !r.busy() && r.rng.IntN(2) == 0
	var probes []*probe
	var watches *watches
	if !quiet {
		probes = r.startProbes()
		watches = r.startWatches()
		defer watches.stop()
		stopFaultyClient := r.startFaultyClient()
		defer stopFaultyClient()
		r.startScenarios()
		for _, n := range r.nodes() {
			r.startWorkers(n.process)
		}
		time.Sleep(r.upTo(r.TTL))
	}

	soleMember := len(r.members) == 1
	faults := r.pickFaults()
	var affected []*node
	for _, k := range faults {
		affected = append(affected, r.inject(k)...)
		if len(faults) > 1 {
			// Short gaps let a fault interrupt what the previous one has started.
			time.Sleep(r.upTo(workload.Pick(r.rng, 20*r.LinkDelay, 3*r.ElectionTimeout)))
		}
	}
	end := time.Now().Add(r.outage())
	time.Sleep(time.Until(end) / 3)
	r.changeWatchedKey(watches)
	r.revokeProbes(probes, end)
	time.Sleep(time.Until(end))

	// One fault must not stop the processes that it does not touch.
	var unaffected []*node
	lostQuorum := soleMember && slices.Contains(affected, r.members[0])
	if len(faults) == 1 && !lostQuorum {
		unaffected = slices.DeleteFunc(r.nodes(), func(n *node) bool { return slices.Contains(affected, n) })
	}
	if len(unaffected) > 0 {
		r.checkAcquires(workload.Pick(r.rng, unaffected...))
		r.checkWatches(watches, unaffected)
	}

	r.logf("heal")
	r.heal()
	r.checkProgress()
	r.checkWatches(watches, r.nodes())
	r.checkProbes(probes, unaffected)
	for _, n := range r.leaving {
		r.close(n)
	}
	r.leaving = nil
}

// idle makes no calls for long enough that the groups can quiesce.
func (r *run) idle() {
	const quiesceElections = 25 // Dragonboat needs 20
	r.logf("idle")
	time.Sleep(quiesceElections*r.ElectionTimeout + r.upTo(10*r.TTL))
	before := r.framesSent()
	time.Sleep(r.ElectionTimeout / 2)
	if len(r.members) > 1 && r.framesSent() == before {
		r.reached.add("all groups quiesced", 1)
	}
}

func (r *run) framesSent() (frames uint64) {
	for _, from := range r.members {
		for _, to := range r.members {
			frames += r.network.Stats(from.address, to.address).Sent
		}
	}
	return frames
}

// busy reports whether workers are running.
func (r *run) busy() bool {
	return slices.ContainsFunc(r.nodes(), func(n *node) bool { return n.process.cancelWorkers != nil })
}

// nodes returns the nodes that run the workload.
func (r *run) nodes() []*node { return slices.Concat(r.members, r.leaving, r.clients) }

// upTo returns a random duration in [0, d).
func (r *run) upTo(d time.Duration) time.Duration { return upTo(r.rng, d) }

func (r *run) logf(format string, args ...any) {
	line := time.Now().UTC().Format("15:04:05.000 ") + fmt.Sprintf(format, args...)
	fmt.Fprintln(&r.faults, line)
	fmt.Fprintln(&r.log, "=====", line)
}

// report fails the run. It may be called on any goroutine.
func (r *run) report(violation string) {
	r.logf("violation: %s", violation)
	r.t.Error(violation)
}

func (r *run) printFailure(seed uint64) {
	log := r.log.String()
	r.reached.addLog(log)
	if r.t.Failed() {
		r.t.Logf("replay with -seed %d\nplan: %+v\nfaults:\n%s\nend of the logs:\n%s", seed, r.plan, r.faults.String(), log[max(0, len(log)-*logBytes):])
	}
}

// stopAll ends every goroutine, as a bubble requires.
func (r *run) stopAll() {
	r.changes.Wait()
	for _, n := range r.allNodes {
		if n.process != nil {
			r.crash(n, afterKill)
		}
	}
	require.NoError(r.t, r.network.Close())
	time.Sleep(r.TTL) // for writes and frames that are being delayed
}
