package clustersim

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/goutils/random"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/internal/testutil"
)

// run is the simulation of one seed. Its methods run on the bubble's main goroutine, except
// for report, logf and closeExtraClient.
type run struct {
	plan
	deployment

	t         *testing.T      // of the bubble
	ctx       context.Context // canceled when the run ends
	rng       *rand.Rand
	clockRand *rand.Rand // for the rates of the clocks
	dir       string
	network   *testcluster.Network

	allNodes []*node // including deleted ones
	members  []*node // including spares
	clients  []*node
	admin    *node // a client that has no faults and no workers
	starts   int   // processes started so far

	// checkProgress resets these fields.
	healthy       bool                  // no fault has been injected since
	cluster       coordinator.ClusterID // at that time
	mayLoseQuorum bool                  // a fault stops members that cannot hand over
	soleMember    *node                 // the only member at that time, or nil if there were more
	damaged       []*node               // members that may have lost their data, and are not known to be repaired

	lose atomic.Pointer[hooks.LoseFunc] // nil except during the fault of loseFlowMessages

	steps chan memberStep // unbuffered; a step that nobody waits for is not sent

	singleFault    bool           // the round has only one fault
	healedAt       time.Time      // of the last call of heal
	needsRecovery  bool           // an operator recovers the cluster after the next heal
	doubledGroups  int            // if not 0, a recovery has changed the number of groups to this
	changes        sync.WaitGroup // the goroutines of run.change
	pendingChanges atomic.Int64   // membership requests that the cluster has not recorded
	stopResizing   atomic.Bool    // a pending resize is not repeated; see overruleResize

	keys      history.Keys
	freeTags  []string // hash tags that no worker uses, one in each group
	recorder  *history.Recorder
	register  register
	counters  history.Counters
	losses    []history.Instant // when the cluster lost acknowledged state; see loseData
	split     atomic.Bool       // logs may conflict; see splitHistory
	conflicts int               // log records of conflicts that split histories explain

	directories   sync.Map // the data directory of each running *process; empty for a client
	otherClusters sync.Map // the IDs of the clusters that startAsOtherCluster has formed

	scenarios  sync.Map      // the running *scenario values
	faulty     *faultyClient // nil until its first use
	restricted *faultyClient // see changePolicy
	extra      *node         // see startExtraClient
	policies   string        // see policyFile

	slowestHealing time.Duration // see checkHeals
	reached        *coverage
	authority      *authority // nil without TLS

	faults testutil.Buffer // the lines from logf
	log    testutil.Buffer // the same lines, interleaved with the nodes' logs
}

// maxWorkloadGroups limits the groups that workers use, so that they contend.
const maxWorkloadGroups = 4

// simulate runs a plan in a bubble, with its files in dir. It fills in res even if the run fails.
func simulate(t *testing.T, in input, dir string, res *result) {
	p, err := newPlan(in)
	require.NoError(t, err)
	rng := newRand(in.seed, 1)
	r := &run{plan: p, rng: rng, clockRand: newRand(in.seed, 2), dir: dir, reached: newCoverage()}
	tags := history.Shuffled(rng, history.KeyPerGroup("key", r.Groups))
	r.keys = history.NewKeys(tags[:min(len(tags), maxWorkloadGroups)], 0)
	r.freeTags = history.KeyPerGroup("free", 2*r.Groups)[:r.Groups] // they keep their groups if a recovery doubles the number
	defer r.finish(t, res)

	seedCrypto(t, in.runtimeSeed())
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		defer func() { res.Simulated = time.Since(start) }()
		r.t = t
		go printProgress(t.Context())
		// Dragonboat draws election timeouts from a generator that it has seeded with the real
		// time. Replace it with one that is seeded with a random virtual time.
		time.Sleep(rand.N(time.Second))
		random.LockGuardedRand = random.NewLockedRand()
		r.network = testcluster.NewNetwork(in.seed, r.report)
		if r.TLS {
			r.authority = r.newAuthority()
		}
		r.steps = make(chan memberStep)
		r.recorder = history.NewRecorder()
		r.runRounds()
	})
	r.checkHistory(t)
}

func (r *run) runRounds() {
	var cancel context.CancelFunc
	r.ctx, cancel = context.WithCancel(context.Background())
	defer r.stopAll()
	defer cancel()

	r.bootstrap()
	for i, planned := range r.rounds {
		if r.t.Failed() {
			return
		}
		last := i == len(r.rounds)-1
		r.rng = newRand(planned.seed, 0)
		r.round(planned)
		require.Equal(r.t, r.conflicts, r.countConflicts(), "conflicts between logs")
		if r.rng.IntN(6) == 0 || planned.loss != 0 || last {
			r.checkSettled()
		}
		if planned.loss != 0 {
			r.logf("fault %d, loss of acknowledged state", planned.loss)
			r.loseData()
		}
	}
}

func (r *run) bootstrap() {
	for range r.Members + r.Spares {
		r.members = append(r.members, r.newNode(false))
	}
	for range r.Clients {
		r.clients = append(r.clients, r.newNode(true))
	}
	r.admin = r.newNode(true)
	r.startDeployment()
	r.heal()
	r.start(r.admin)
	r.checkProgress()
}

// round injects faults, heals them and checks that the cluster works again.
func (r *run) round(planned plannedRound) {
	policy := r.changePolicy()
	canaries := r.startCanaries()
	watches := r.startWatches()
	defer watches.stop()
	stopFaultyClient := r.startFaultyClient()
	defer stopFaultyClient()
	r.startScenarios()
	for _, n := range r.nodes() {
		r.startWorkers(n.process)
	}
	time.Sleep(r.upTo(r.TTL))
	r.takeBackups()

	r.singleFault = len(planned.faults) == 1
	effect := r.injectAll(planned)
	if r.soleMember != nil && r.soleMember.deleted {
		r.mayLoseQuorum = true
	}
	before := r.nodes()
	end := time.Now().Add(r.outage())
	if r.singleFault && effect.responsive {
		r.expectResponses(end)
	}
	r.sleep(time.Until(end) / 3)
	r.changeWatchedKey(watches)
	r.revokeCanaries(canaries, end)
	r.sleep(time.Until(end))
	r.network.Monitor.ExpectResponses(time.Time{})

	// One fault must not stop the processes that it does not touch.
	var unaffected []*node
	isAffected := func(n *node) bool { return slices.Contains(effect.affected, n) }
	// An effect that lists all nodes also stands for those that were created after the fault.
	noQuorum := r.mayLoseQuorum || isAffected(r.soleMember) || len(filter(before, isAffected)) == len(before)
	if r.singleFault && !noQuorum {
		unaffected = slices.DeleteFunc(r.nodes(), isAffected)
	}
	if len(unaffected) > 0 {
		if effect.checkReaction != nil {
			effect.checkReaction()
		}
		r.checkAcquires(history.Pick(r.rng, unaffected...))
		r.checkWatches(watches, unaffected)
	}

	unaffected = r.stopFailedMembers(canaries, unaffected)
	r.logf("heal")
	r.heal()
	r.checkProgress()
	r.checkWatches(watches, r.nodes())
	r.checkCanaries(canaries, unaffected)
	r.checkPolicy(policy)
}

// busy reports whether workers are running.
func (r *run) busy() bool {
	return slices.ContainsFunc(r.nodes(), func(n *node) bool { return n.process.cancelWorkers != nil })
}

// nodes returns the nodes that run the workload.
func (r *run) nodes() []*node { return slices.Concat(r.members, r.clients) }

// upTo returns a random duration in [0, d).
func (r *run) upTo(d time.Duration) time.Duration { return history.UpTo(r.rng, d) }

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

// finish completes res, and prints the faults and the logs if the run has failed.
func (r *run) finish(t *testing.T, res *result) {
	log := r.log.String()
	r.reached.addLog(log)
	res.SlowestHealing = r.slowestHealing
	res.Reached = r.reached.counts
	if exact {
		var records []string
		for _, record := range r.recorder.Records() {
			records = append(records, fmt.Sprintf("%#v", record))
		}
		slices.Sort(records) // the leases that were never released are in no particular order
		switches, order := goroutineSwitches()
		res.Hash = fmt.Sprintf("%.8x after %d goroutine switches", sha256.Sum256(fmt.Append(nil, order, log, records)), switches)
	}
	if t.Failed() {
		t.Logf("end of the logs:\n%s\nsettings: %+v\nfaults:\n%s", log[len(log)-min(len(log), int(*logBytes)):], r.settings, r.faults.String())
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
	r.network.HealAll()
	time.Sleep(r.TTL) // for writes and frames that are being delayed
}
