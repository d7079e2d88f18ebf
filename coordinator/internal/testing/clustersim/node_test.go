package clustersim

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const clusterName = "clustersim"

// node is a member, a spare or a client. A machine that loses its data directory continues as
// another node; see run.replaceDisk. Only the run's main goroutine uses the fields, except for the
// clock and the faults.
type node struct {
	*testcluster.Node
	id      coordinator.NodeID
	client  bool
	address string
	zone    string
	process *process // nil while the node is down
	backup  *backup  // nil if the node has none

	outdated    bool // a rollout has yet to terminate the node
	keepsVolume bool // it restarts after its termination
	deleted     bool

	release
	backoff   time.Duration // between the next panic and the restart
	restartAt time.Time     // after the last panic
}

func (n *node) running() bool { return n.process != nil && !n.Faults().Paused }

func (n *node) String() string {
	if n.client {
		return n.address
	}
	return fmt.Sprint("member", n.id)
}

// process is one start of a node.
type process struct {
	*history.Process
	*instance
	// Coordinator is that of both embedded types.
	Coordinator      *coordinator.Coordinator
	maxCloseDuration time.Duration
	layout           layout
	startedAt        time.Time
	exiting          chan struct{} // closed when a crash or close begins
	closeFailed      bool          // Close timed out, and the stop continues in the background
	exited           atomic.Bool   // after run.terminate, Shutdown has returned or the grace period has ended

	cancelWorkers context.CancelFunc // nil unless workers are running
	workers       sync.WaitGroup
}

// instance lets process embed two types that are named Process.
type instance = testcluster.Process

// lowDiskBytes is too little free space for new requests.
const lowDiskBytes = 200 << 20

// link is one direction between two addresses.
type link struct{ from, to string }

// newMachine returns a node whose clocks differ from those of the others.
func (r *run) newMachine(disk testcluster.Disk) *testcluster.Node {
	n := testcluster.NewNode(r.network, disk)
	n.WallSkew = rand.N(maxWallSkew)
	n.AdvanceClock(rand.N(time.Hour))
	return n
}

// maxNodeID keeps the IDs in the logs short.
const maxNodeID = 999

// newID returns an unused ID. As in production, the order of the IDs is not that of the starts.
func (r *run) newID() coordinator.NodeID {
	for {
		if id := coordinator.NodeID(1 + r.rng.IntN(maxNodeID)); r.nodeByID(id) == nil {
			return id
		}
	}
}

// nodeByID returns nil if no node has had the ID.
func (r *run) nodeByID(id coordinator.NodeID) *node {
	for _, n := range r.allNodes {
		if n.id == id {
			return n
		}
	}
	return nil
}

func (r *run) newNode(client bool) *node {
	n := &node{Node: r.newMachine(testcluster.Disk{}), id: r.newID(), client: client}
	n.address = fmt.Sprintf("host%d:7400", n.id)
	if client {
		n.address = fmt.Sprint("client", n.id)
	} else {
		n.Dir = filepath.Join(r.dir, fmt.Sprint(n.id))
		n.Stores = vfs.NewCrashableMem()
		n.zone = r.pickZone()
	}
	r.allNodes = append(r.allNodes, n)
	r.healMachine(n)
	r.resetLinks(n)
	return n
}

// start starts a process on n. It does not wait for the cluster.
func (r *run) start(n *node) { require.NoError(r.t, r.tryStart(n), "start %v", n) }

// tryStart is like start, but applies changes to a member's configuration and returns the
// error of Open or Connect.
func (r *run) tryStart(n *node, changes ...func(*member.Config)) error {
	r.starts++
	p := &process{instance: n.NewProcess(n.address), layout: r.layout(), startedAt: time.Now(), exiting: make(chan struct{})}
	p.Process = &history.Process{
		Name: fmt.Sprintf("%v/%d", n, r.starts), Counters: &r.counters, WaitRunning: p.WaitResumed, Report: r.report,
		TTL: r.TTL, MinTTL: protocol.MinTTL(r.ElectionTimeout), MaxTTL: r.maxTTL(), Pace: r.Pace, AllFeatures: true, LongHolds: true, Admin: true,
		CertificateExpires: !n.Faults().CertificateExpires.IsZero(),
	}
	env := &p.Env
	env.SnapshotEntries = r.SnapshotEntries
	env.Lose = func(kind hooks.FlowMessage) bool {
		lose := r.lose.Load()
		return lose != nil && lose.Message(kind)
	}
	waitUnblocked := env.OnStep
	env.OnStep = func(step string) {
		r.announceStep(memberStep{node: n, action: step})
		waitUnblocked(step)
	}
	env.AfterStep = func(step string) {
		r.reached.add("membership: "+step, 1)
		r.announceStep(memberStep{node: n, action: step, done: true})
	}
	// The cluster runs a version that exists only in tests, so that there is an older one.
	env.MachineVersion = statemachine.CurrentVersion + 1
	env.ProtocolVersion = protocol.Version + uint16(r.rng.IntN(2)) // the second exists only in tests
	expires := func() time.Time { return n.Faults().CertificateExpires }
	logger := slog.New(slog.NewTextHandler(nodeLog{r, n}, nil))
	seeds := []string{serviceHost + portSuffix}
	if n.misspelledSeed {
		seeds = []string{misspelledHost + portSuffix}
	}
	var err error
	if n.client {
		cfg := coordinator.ClientConfig{Cluster: clusterName, Name: n.address, Seeds: seeds, TTL: r.TTL, Logger: logger}
		cfg.TLS = r.authority.tlsFor(transport.Identity{Cluster: clusterName, Client: n.address, Admin: true}, expires)
		err = p.Connect(cfg)
	} else {
		cfg := member.Config{
			Name: n.podName(), Dir: n.Dir, Storage: member.Persistent, Cluster: clusterName, Seeds: seeds, Size: r.size,
			Groups: p.layout.groups, Replicas: r.Replicas, MaxTTL: r.maxTTL(),
			TTL: r.TTL, ElectionTimeout: r.ElectionTimeout, Logger: logger,
		}
		if r.Ephemeral {
			cfg.Storage = member.Ephemeral
		}
		cfg.Zone = n.zone
		cfg.PolicyFile = r.policyFile()
		cfg.ClientLimits.MaxWatches = clientWatches
		cfg.ClientLimits.MaxBytes = r.Groups * clientBytes
		cfg.ClientLimits.MaxSessions = clientSessions
		for _, change := range changes {
			change(&cfg)
		}
		cfg.TLS = cmp.Or(n.otherCA, r.authority).tlsFor(transport.Identity{Cluster: cfg.Cluster, Node: uint64(n.id)}, expires)
		p.maxCloseDuration = cfg.MaxCloseDuration()
		err = p.Open(n.id, cfg)
	}
	if err == nil {
		p.Coordinator = p.instance.Coordinator
		p.Process.Coordinator = p.Coordinator
		n.process = p
		r.directories.Store(p, n.Dir)
	}
	return err
}

// startWorkers starts the workload in p, unless it is running.
func (r *run) startWorkers(p *process) {
	if p.cancelWorkers != nil {
		return
	}
	var ctx context.Context
	ctx, p.cancelWorkers = context.WithCancel(context.Background())
	for range r.Workers {
		w := &history.Worker{
			Process: p.Process, Rand: r.newRand(),
			Keys: r.keys, Client: r.recorder.Client(p.Coordinator), Register: &r.register,
		}
		p.workers.Go(func() {
			for ctx.Err() == nil && !p.Stopping.Load() {
				_ = w.Step(ctx) // it reports unexpected errors itself
			}
		})
	}
	watched := history.Pick(r.rng, r.keys.Watched...)
	p.workers.Go(func() { p.Watch(ctx, watched) })
}

func (r *run) beginExit(p *process) {
	if !p.Stopping.Swap(true) {
		close(p.exiting)
	}
}

func (p *process) stopWorkers() {
	if p.cancelWorkers != nil {
		p.cancelWorkers()
		p.workers.Wait()
		p.cancelWorkers = nil
	}
}

// Percentages of the unsynced data that survive a crash.
const (
	afterKill      = 100
	afterPowerLoss = 0
)

// crash ends the process on n at once.
func (r *run) crash(n *node, unsyncedPercent int) { r.crashTogether([]*node{n}, unsyncedPercent) }

// crashTogether ends the processes on nodes at the same instant, and returns how many were writing
// entries. It copies the disks while no goroutine runs, and restores the copies afterwards; see
// testcluster.Process.Kill.
func (r *run) crashTogether(nodes []*node, unsyncedPercent int) (writing int) {
	synctest.Wait()
	disks := make([]testcluster.Disk, len(nodes))
	for i, n := range nodes {
		if !n.client {
			disks[i] = r.copyDisk(n, unsyncedPercent)
		}
		if n.process.Writing() {
			writing++
		}
		n.process.Crashed.Store(true)
		n.process.Mute()
	}
	errs := make([]error, len(nodes))
	var kills sync.WaitGroup
	for i, n := range nodes {
		r.beginExit(n.process)
		kills.Go(func() { errs[i] = n.process.Kill() })
	}
	kills.Wait()
	for i, n := range nodes {
		if n.process.closeFailed {
			time.Sleep(r.ElectionTimeout) // the stop continues in the background
		} else {
			require.NoError(r.t, errs[i], "kill %v", n)
		}
		r.stopped(n)
		if !n.client {
			r.mount(n, disks[i])
		}
	}
	return writing
}

// close stops the process on n gracefully.
func (r *run) close(n *node) {
	p := n.process
	r.beginExit(p)
	p.stopWorkers()
	start := time.Now()
	err := p.Close()
	if !n.Faults().DiskFull {
		require.NoError(r.t, err, "close %v", n)
	}
	if !n.client {
		require.LessOrEqual(r.t, time.Since(start), p.maxCloseDuration, "duration of Close on %v", n)
	}
	if err != nil {
		r.reached.add("Close gave up on a full disk", 1)
		p.closeFailed = true
		r.crash(n, afterKill) // the process exits
		return
	}
	r.stopped(n)
}

func (r *run) stopped(n *node) {
	r.directories.Delete(n.process)
	n.process.stopWorkers()
	r.reached.addProcess(n.process)
	n.process = nil
}

// podName returns the name of a member or a spare. It counts from 0 like a StatefulSet, so that the
// first nodes are preferred members.
func (n *node) podName() string { return fmt.Sprint("ledger-", n.id-1) }
