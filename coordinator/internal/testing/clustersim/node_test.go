package clustersim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/member/host"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const clusterName = "clustersim"

// node is a member or a client. Only the run's main goroutine uses its fields, except for
// the machine.
type node struct {
	*machine
	id      coordinator.NodeID
	client  bool
	address string
	zone    string
	dir     string     // has the identity and Dragonboat's snapshots
	stores  *vfs.MemFS // has the Raft log and the replicas' states
	process *process   // nil while the node is down
	backup  *backup    // nil if the node has none
}

func (n *node) String() string {
	if n.client {
		return n.address
	}
	return fmt.Sprint("member", n.id)
}

// process is one start of a node.
type process struct {
	*workload.Process
	machine          *machine
	monitor          *raftMonitor
	address          string
	controls         hooks.Controls
	maxCloseDuration time.Duration
	host             *memnet.Host
	exiting          chan struct{} // closed when a crash or close begins
	closeFailed      bool          // Close timed out, and the stop continues in the background

	storageFault atomic.Pointer[storageFault] // nil if there is none

	cancelWorkers context.CancelFunc // nil unless workers are running
	workers       sync.WaitGroup
}

// waitRunning implements workload.Process.WaitRunning.
func (p *process) waitRunning() {
	p.machine.waitWhile(func(f machineFaults) bool { return f.paused && !p.Crashed.Load() })
}

// onLogWrite implements hooks.Env.OnLogWrite. A write to a full disk blocks, as it does in
// package shortage.
func (p *process) onLogWrite(entries bool) {
	if entries {
		longest := p.machine.get().writeDelay
		time.Sleep(longest/2 + rand.N(longest/2))
	}
	p.machine.waitWhile(func(f machineFaults) bool {
		return (f.paused || f.diskFull && entries) && !p.Crashed.Load()
	})
}

func (r *run) newNode(client bool) *node {
	n := &node{machine: newMachine(), id: coordinator.NodeID(len(r.allNodes) + 1), client: client}
	n.address = fmt.Sprintf("host%d:7400", n.id)
	if client {
		n.address = fmt.Sprint("client", n.id)
	} else {
		n.dir = filepath.Join(r.dir, fmt.Sprint(n.id))
		n.stores = vfs.NewCrashableMem()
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
	r.network.monitor.observeStart(n.id, n.address)
	p := &process{machine: n.machine, monitor: r.network.monitor, address: n.address, host: r.network.Host(n.address), exiting: make(chan struct{})}
	p.Process = &workload.Process{
		Name: fmt.Sprintf("%v/%d", n, r.starts), Counters: &r.counters, WaitRunning: p.waitRunning, Report: r.report,
		TTL: r.TTL, MinTTL: protocol.MinTTL(r.ElectionTimeout), MaxTTL: r.maxTTL(), Pace: r.Pace, AllFeatures: true, LongHolds: true, Admin: true,
		CertificateExpires: !n.get().certificateExpires.IsZero(),
	}
	env := hooks.Env{
		Clock:           n.machine,
		TokenClock:      n.wall,
		Gauge:           n.freeBytes,
		OnLogWrite:      p.onLogWrite,
		SnapshotEntries: r.SnapshotEntries,
		Network:         monitoredHost{p.host, r.network.monitor},
		InterceptRaft: func(address, service string, frame []byte, send func([]byte) error) error {
			return r.network.intercept(p, address, service, frame, send)
		},
		OnStep: func(step string) {
			r.announceStep(memberStep{node: n, action: step})
			n.waitWhile(func(f machineFaults) bool {
				return f.promotionsBlocked && step == string(catalog.Promote) && !p.Crashed.Load()
			})
		},
		AfterStep: func(step string) {
			r.reached.add("membership: "+step, 1)
			r.announceStep(memberStep{node: n, action: step, done: true})
		},
		OnOpen: func(c hooks.Controls) { p.controls = c },
	}
	// The cluster runs a version that exists only in tests, so that there is an older one.
	env.MachineVersion = statemachine.CurrentVersion + 1
	if n.get().oldBinary {
		env.MachineVersion = statemachine.CurrentVersion
	}
	env.ProtocolVersion = protocol.Version + uint16(r.rng.IntN(2)) // the second exists only in tests
	expires := func() time.Time { return n.get().certificateExpires }
	logger := slog.New(slog.NewTextHandler(&r.log, nil))
	peers := map[coordinator.NodeID]string{}
	var seeds []string
	for _, m := range r.members {
		peers[m.id] = m.address
		seeds = append(seeds, m.address)
	}
	var err error
	if n.client {
		cfg := coordinator.ClientConfig{Cluster: clusterName, Name: n.address, Seeds: seeds, TTL: r.TTL, Logger: logger}
		cfg.TLS = r.tlsFor(transport.Identity{Cluster: clusterName, Client: n.address, Admin: n != r.evictable}, expires)
		p.Coordinator, err = coordinator.Connect(hooks.With(context.Background(), env), cfg)
	} else {
		env.FileSystems = host.FileSystems{Log: p.faultyFS(n.stores), Store: p.faultyFS(n.stores)}
		env.BeforeEntry = p.beforeEntry
		stores := n.stores
		env.OnArchive = func() { r.emptyStores(n.dir, stores) }
		cfg := member.Config{
			Dir: n.dir, Cluster: clusterName, NodeID: n.id, Peers: peers, Join: r.bootstrapped,
			Groups: r.Groups, Replicas: r.Replicas, MaxTTL: r.maxTTL(),
			TTL: r.TTL, ElectionTimeout: r.ElectionTimeout, Logger: logger,
		}
		cfg.Zone = n.zone
		cfg.ClientLimits.MaxWatches = clientWatches
		cfg.ClientLimits.MaxBytes = r.Groups * clientBytes
		cfg.ClientLimits.MaxSessions = clientSessions
		for _, change := range changes {
			change(&cfg)
		}
		cfg.TLS = r.tlsFor(transport.Identity{Cluster: cfg.Cluster, Node: uint64(cfg.NodeID)}, expires)
		p.maxCloseDuration = cfg.MaxCloseDuration()
		p.Coordinator, err = member.Open(hooks.With(context.Background(), env), cfg)
	}
	if err == nil {
		n.process = p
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
		w := &workload.Worker{
			Process: p.Process, Rand: r.newRand(),
			Keys: r.keys, Client: r.recorder.Client(p.Coordinator), Register: &r.register,
		}
		p.workers.Go(func() {
			for ctx.Err() == nil && !p.Stopping.Load() {
				_ = w.Step(ctx) // it reports unexpected errors itself
			}
		})
	}
	watched := workload.Pick(r.rng, r.keys.Watched...)
	p.workers.Go(func() { p.Watch(ctx, watched) })
}

func (r *run) beginExit(p *process) {
	r.network.monitor.observeDown(p.address)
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
//
// Goroutines cannot be killed. Controls.Kill only asks them to stop, and they may write and
// send more while they do, which a crashed process could not. So crash copies the disk while
// no goroutine runs, discards what the process sends from then on, and restores the copy
// afterwards.
func (r *run) crash(n *node, unsyncedPercent int) {
	p := n.process
	synctest.Wait()
	r.beginExit(p)
	p.Crashed.Store(true)
	p.host.Mute()
	var disk diskImage
	if !n.client {
		disk = r.copyDisk(n, unsyncedPercent)
	}
	go func() {
		<-p.Coordinator.Done()
		n.changed.Broadcast() // blocked writes may now finish
	}()
	if p.closeFailed {
		time.Sleep(r.ElectionTimeout) // the stop continues in the background
	} else {
		require.NoError(r.t, p.ignoreStorageFault(p.controls.Kill()), "kill %v", n)
	}
	r.stopped(n)
	if !n.client {
		r.mount(n, disk)
	}
}

// close stops the process on n gracefully.
func (r *run) close(n *node) {
	p := n.process
	r.beginExit(p)
	p.stopWorkers()
	start := time.Now()
	err := p.ignoreStorageFault(p.Coordinator.Close())
	if !n.get().diskFull {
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

// ignoreStorageFault filters the result of Close, which may be the first to meet a storage fault.
func (p *process) ignoreStorageFault(err error) error {
	if p.storageFault.Load() != nil && errors.Is(err, syscall.EIO) {
		return nil
	}
	return err
}

func (r *run) stopped(n *node) {
	n.process.stopWorkers()
	r.reached.addProcess(n.process)
	n.process = nil
}
