//go:build unix

package e2e

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/rpc"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// A long election timeout separates the pauses that timeouts cause from those of a busy machine.
var electionFlag = flag.Duration("election", member.DefaultElectionTimeout, "election timeout in TestMembership, except with kills")

// A cluster grows from 1 to 3 members, replaces each of them, grows to 5, shrinks to 3 and removes a leader.
// Every process runs workers and holds a lease in every group for as long as it lives,
// including while it is a spare.
func TestMembership(t *testing.T) {
	integration(t)
	for i, v := range []variant{
		{name: "planned"},
		{name: "snapshot", snapshot: true},
		{name: "old disk", oldDisk: true},
		{name: "kill leader before", crash: true},
		{name: "kill leader after", crash: true, after: true},
		{name: "kill member before", crash: true, member: true},
		{name: "kill member after", crash: true, member: true, after: true},
	} {
		for _, replicas := range []int{0, 3} {
			t.Run(fmt.Sprintf("%s/replicas=%d", v.name, replicas), func(t *testing.T) {
				if i > 0 || replicas == 0 {
					testutil.Nightly(t)
				}
				t.Parallel()
				newScenario(t, v, replicas).run()
			})
		}
	}
}

// variant selects the conditions of TestMembership.
type variant struct {
	name     string
	snapshot bool // new replicas need a snapshot
	oldDisk  bool // a second process starts with each replaced directory

	crash  bool // send SIGKILL at each kind of step
	member bool // to the member being changed instead of the leader
	after  bool // after the step instead of before it
}

const updateCatalog = "update catalog"

type scenario struct {
	*cluster
	variant
	onStep   func(step Step, resume func()) // needs NodeConfig.ReportSteps
	subjects []nodeID                       // the members being changed
	pending  map[string]int                 // how many more steps of each kind until the next kill
	kills    map[string]int                 // by kind of step
}

func newScenario(t *testing.T, v variant, replicas int) *scenario {
	c := newCluster(t)
	s := &scenario{cluster: c, variant: v, kills: map[string]int{}}
	c.ids = c.ids[:1]
	c.size = 1
	c.config.Size = 1
	c.addClient()
	c.config.Workers = 2
	c.config.Replicas, c.config.FixedTTL, c.config.ReportSteps = replicas, true, v.crash || v.oldDisk
	c.config.TTL, c.config.ElectionTimeout = max(coordinator.DefaultTTL, 4*(*electionFlag)), *electionFlag
	switch {
	case v.oldDisk:
		s.onStep = func(Step, func()) {} // see replace
	case v.snapshot:
		c.config.SnapshotEntries = 32
	case v.crash:
		c.config.ElectionTimeout, s.onStep = 400*time.Millisecond, s.killAtStep
	}
	return s
}

func (s *scenario) run() {
	s.launch(s.all()...)
	s.startAdmin()
	s.running[1].call("SetAutoRepair", false, nil) // so that each change starts when its phase is ready
	for range 2 * s.config.SnapshotEntries {       // compacts every log
		s.running[1].call("RenewSessions", nil, nil)
	}
	s.armKills()
	s.grow(2)
	s.armKills()
	s.replace(1, catalog.AddLearner)
	s.replace(2, catalog.Remove)
	s.replace(3, "")
	s.armKills()
	s.grow(2)
	s.armKills()
	s.shrink(2)
	s.removeLeader()
	// An earlier kill can make a leadership transfer unnecessary.
	for retry := 0; s.crash && len(s.kills) < len(s.pending); retry++ {
		require.Less(s.t, retry, 5, "only these steps were interrupted: %v", s.kills)
		s.removeLeader()
	}
	s.finish()
	for _, sample := range s.samples {
		require.Zero(s.t, sample.Counters[lostToTimeout])
	}
}

// launch starts nodes and their load.
func (s *scenario) launch(ids ...nodeID) {
	for _, id := range ids {
		if s.start(id); s.running[id] == nil {
			continue
		}
		s.startWorkers(id)
		s.running[id].call("HoldInEveryGroup", nil, nil)
	}
}

// grow starts spares and makes them members.
func (s *scenario) grow(count int) {
	s.phase(fmt.Sprintf("%d -> %d", s.size, s.size+count), func() {
		s.subjects = nil
		for range count {
			s.subjects = append(s.subjects, s.newNode())
		}
		s.launch(s.subjects...)
	}, func() *rpc.Call { return s.resize(s.size + count) })
	s.checkSnapshots()
}

// shrink turns members into spares. The cluster chooses which.
func (s *scenario) shrink(count int) {
	s.phase(fmt.Sprintf("%d -> %d", s.size, s.size-count),
		func() { s.subjects = s.ids },
		func() *rpc.Call { return s.resize(s.size - count) })
}

// removeLeader exchanges the member that leads the most groups for a spare.
func (s *scenario) removeLeader() {
	id := slices.MaxFunc(s.withReplicas(s.ids), func(a, b nodeID) int { return s.sample(a).GroupsLed - s.sample(b).GroupsLed })
	s.phase(fmt.Sprint("remove ", id),
		func() { s.subjects = []nodeID{id} },
		func() *rpc.Call { return s.admin.send("RemoveMember", s.sample(id).NodeID, nil) })
	s.running[id].waitSpare()
}

// checkSnapshots checks that the new members have needed a snapshot, if the variant asks for that.
func (s *scenario) checkSnapshots() {
	if !s.snapshot {
		return
	}
	for _, id := range s.subjects {
		require.NotZero(s.t, s.sample(id).Counters[snapshotsInstalled], "node %d", id)
	}
}

// replace gives a member an empty directory. With oldDisk, the previous one returns at
// another address: before the given step, or else after the replacement.
func (s *scenario) replace(id nodeID, returnAt catalog.Action) {
	cfg := s.nodeConfig(id)
	cfg.Dir += "-old"
	startOld := sync.OnceValue(func() *process {
		cfg.Address = testutil.ReserveAddrs(s.t, 1)[0]
		p := startProcess(s.t, s.nodeDir(id)+"-old.log", s.register, s.startCmd)
		p.call("Open", cfg, nil)
		time.Sleep(2 * cfg.ElectionTimeout) // long enough to campaign
		return p
	})
	if s.oldDisk {
		s.onStep = func(step Step, _ func()) {
			if step.Name == string(returnAt) {
				startOld()
			}
		}
	}
	old := s.sample(id).NodeID
	s.phase(fmt.Sprint("replace ", id), func() {
		s.running[id].call("Drain", nil, nil)
		s.kill(id) // after a Shutdown, the exchange would not wait for RemoveMember
		require.NoError(s.t, os.Rename(s.dataDir(id), cfg.Dir))
		s.subjects = []nodeID{id}
		s.launch(id)
	}, func() *rpc.Call { return s.admin.send("RemoveMember", old, nil) })
	s.checkSnapshots()
	if s.oldDisk {
		p := startOld()
		p.waitSpare()
		s.checkLeases()
		p.call("Close", nil, nil)
		p.call("Open", cfg, nil)
		p.waitSpare()
		p.kill()
	}
}

// phase calls prepare, which sets s.subjects. It then makes a change, and checks the leases and the history.
func (s *scenario) phase(name string, prepare func(), change func() *rpc.Call) {
	sampling := maps.Clone(s.running)
	if testutil.Race { // limits the load
		maps.DeleteFunc(sampling, func(id nodeID, _ *process) bool { return id != s.clients[0] })
	}
	for _, p := range sampling {
		p.call("StartSamplers", nil, nil)
	}
	prepare()
	s.waitForWrites(s.subjects...)

	start := time.Now()
	s.reconcile(change)
	took := time.Since(start).Round(time.Millisecond)
	s.waitForWrites(slices.Collect(maps.Keys(s.running))...)
	s.checkLeases()
	longest := make([]time.Duration, s.config.Groups)
	for id, p := range sampling {
		var pauses []time.Duration
		if s.running[id] == p {
			p.call("StopSamplers", nil, &pauses)
		}
		for i, d := range pauses {
			longest[i] = max(longest[i], d.Round(time.Millisecond))
		}
	}
	s.logf("%s took %v", name, took)
	s.logf("%s: longest pause in grants by group %v, election timeout %v", name, longest, s.config.ElectionTimeout)
	s.waitSettled()
	s.nextRound()
	s.checkRound(s.round - 1)
}

func (s *scenario) checkLeases() {
	for _, p := range s.running {
		p.call("CheckLeases", nil, nil)
	}
}

// reconcile makes a change and waits for it. Each step waits for its turn in s.onStep.
func (s *scenario) reconcile(change func() *rpc.Call) {
	s.register.holdSteps.Store(true)
	defer s.register.holdSteps.Store(false)
	for call := change(); ; {
		select {
		case step := <-s.register.steps:
			resume := sync.OnceFunc(func() { close(step.resume) })
			func() {
				defer resume() // even if the test fails
				s.onStep(step, resume)
			}()
		case <-call.Done:
			require.NoError(s.t, call.Error)
			return
		case <-time.After(2 * waitTimeout):
			s.t.Fatal("the admin client does not respond")
		}
	}
}

// armKills schedules one kill for each kind of step. The first catalog update of a change
// chooses a spare and later ones record progress, so it picks either.
func (s *scenario) armKills() {
	s.pending = map[string]int{updateCatalog: 1 + s.rng.IntN(2)}
	for _, action := range []catalog.Action{catalog.AddLearner, catalog.Promote, catalog.Remove, catalog.StepDown} {
		s.pending[string(action)] = 1
	}
}

func (s *scenario) killAtStep(step Step, resume func()) {
	victim := step.Node
	if s.member {
		victim = workload.Pick(s.rng, s.subjects...)
	}
	if step.After != s.after || s.running[victim] == nil {
		return
	}
	if s.pending[step.Name]--; s.pending[step.Name] != 0 {
		return
	}
	s.logf("kill node %d at step %q of node %d", victim, step.Name, step.Node)
	s.kills[step.Name]++
	s.sample(victim)
	p := s.remove(victim)
	p.signal(syscall.SIGKILL)
	resume() // p.wait also waits for the call that reported the step
	require.True(s.t, wasKilled(p.wait()), p.output())
	time.Sleep(workload.Pick(s.rng, 0, 2*s.config.ElectionTimeout)) // restart before or after an election
	s.launch(victim)
	s.nextRound() // avoids waiting for the keys of the killed process
	s.checkRound(s.round - 1)
	for _, p := range s.running { // keeps successive outages from adding up to a TTL
		p.call("RenewSessions", nil, nil)
	}
}

// HoldInEveryGroup acquires a key in every group with the node's TTL, and holds it until Drain.
func (n *Node) HoldInEveryGroup(Empty, *Empty) (err error) {
	ctx, cancel := waitContext()
	defer cancel()
	for _, key := range workload.KeyPerGroup(fmt.Sprint("held", os.Getpid()), n.config.Groups) {
		if n.leases[key], err = n.coord.Acquire(ctx, key); err != nil {
			return err
		}
	}
	return nil
}

// CheckLeases checks that both this process and the groups consider its leases held.
func (n *Node) CheckLeases(Empty, *Empty) error {
	for key, lease := range n.leases {
		var tok token.Token
		if err := cmp.Or(n.Inspect(key, &tok), lease.Err()); err != nil {
			return err
		}
		if tok != lease.Token() {
			return fmt.Errorf("key %s has token %v, want %v", key, tok, lease.Token())
		}
	}
	return nil
}

// samplerInterval is the delay between a sampler's grants. It is part of each measured pause.
const samplerInterval = 50 * time.Millisecond

// samplers acquire and release an uncontended key in each group, to measure pauses in grants.
type samplers struct {
	stopping atomic.Bool
	wg       sync.WaitGroup
	longest  []time.Duration
	errs     []error
}

func (p *samplers) run(coord *coordinator.Coordinator, i int, key string) error {
	var previous token.Token
	for last := time.Now(); !p.stopping.Load(); time.Sleep(samplerInterval) {
		lease, err := coord.Acquire(context.Background(), key)
		if err != nil {
			return err
		}
		p.longest[i], last = max(p.longest[i], time.Since(last)), time.Now()
		if lease.Token() <= previous {
			return fmt.Errorf("key %s: token %v follows %v", key, lease.Token(), previous)
		}
		previous = lease.Token()
		if err := lease.Release(context.Background()); err != nil {
			return err
		}
		p.longest[i] = max(p.longest[i], time.Since(last))
	}
	return nil
}

// StartSamplers runs samplers until StopSamplers or Shutdown.
func (n *Node) StartSamplers(Empty, *Empty) error {
	p, coord := &samplers{longest: make([]time.Duration, n.config.Groups), errs: make([]error, n.config.Groups)}, n.coord
	for i, key := range workload.KeyPerGroup(fmt.Sprint("sampler", os.Getpid()), n.config.Groups) {
		p.wg.Go(func() { p.errs[i] = p.run(coord, i, key) })
	}
	n.samplers = p
	return nil
}

// StopSamplers returns the longest time between two grants in each group.
func (n *Node) StopSamplers(_ Empty, longest *[]time.Duration) error {
	n.samplers.stopping.Store(true)
	n.samplers.wg.Wait()
	*longest = n.samplers.longest
	return errors.Join(n.samplers.errs...)
}
