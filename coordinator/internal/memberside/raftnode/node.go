package raftnode

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/locktable"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Node is a Dragonboat NodeHost with at most one replica of each group. It is safe for
// concurrent use.
//
// Package host has a nil Node until Raft starts. Propose, Commit, Read, View, WaitKey,
// Transfer, TransferSlack, StepDown, SetPeerDown and the status methods accept one, and act
// as on a Node without replicas.
type Node struct {
	cfg        Config
	groups     groupTable
	health     *health
	engine     *engine
	senders    *senders
	manager    *replicaManager
	transfers  *transferrer
	failover   *failoverLoop
	disk       *diskMonitor
	steps      *stepWorkerMonitor
	writes     *writeMonitor
	starvation *starvationMonitor

	workers      sync.WaitGroup // goroutines that end with engine.ctx
	removeLogger func()
	closeOnce    sync.Once
	closeErr     error
}

// Open starts this node's replicas from their latest snapshots. It waits neither for them to apply
// the rest of their logs nor for other nodes. If it fails, nothing is left running.
//
// The error wraps one of this package's errors, or an error from raftdir or
// statemachine if a state machine cannot be loaded.
func Open(cfg Config) (*Node, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Label == nil {
		cfg.Label = func(node statemachine.NodeID) string { return fmt.Sprint(node) }
	}
	if cfg.Gauge == nil {
		cfg.Gauge = datadir.FreeBytes
	}
	if cfg.Unreachable == nil {
		cfg.Unreachable = func(statemachine.NodeID) bool { return false }
	}
	if cfg.PeerSlow == nil {
		cfg.PeerSlow = func(statemachine.NodeID) bool { return false }
	}
	if cfg.PeerDraining == nil {
		cfg.PeerDraining = func(statemachine.NodeID) bool { return false }
	}
	if err := raftdir.Preflight(); err != nil {
		return nil, err
	}
	if cfg.dragonboat == "" {
		cfg.dragonboat = linkedDragonboat()
	}
	if cfg.dragonboat != auditedDragonboat {
		cfg.Logger.Warn("this version of Dragonboat has not been audited, so the Raft log is written directly, which is slower on slow disks",
			"version", cfg.dragonboat, "fix", "remove any replace directive for it, and run go get "+dragonboatPath+"@"+auditedDragonboat)
	}
	cfg.workers = engineWorkers(runtime.GOMAXPROCS(0), len(cfg.Catalog.Groups))
	cfg.failure = newFailure()
	n := &Node{
		cfg:          cfg,
		groups:       newGroupTable(cfg),
		health:       newHealth(cfg),
		starvation:   &starvationMonitor{cfg: cfg},
		removeLogger: addLogger(cfg.Logger),
	}
	if err := n.open(); err != nil {
		n.stopSubscribers()
		n.removeLogger()
		return nil, err
	}
	return n, nil
}

// open starts Dragonboat, connects the parts of the Node and starts their goroutines.
func (n *Node) open() error {
	cfg := n.cfg
	if err := cfg.dir().Prepare(cfg.workers); err != nil {
		return err
	}

	rules := newMessageRules(cfg, n.groups)
	raft := newRaftTransport(cfg, rules)
	ticker := newRaftTicker(cfg, n.groups, rules.local)
	events := newListener(n.groups, ticker, rules.pinger.elected)
	hostConfig := cfg.hostConfig(events, raft)
	logs := newLogFactory(cfg, hostConfig.Expert.LogDBFactory, rules)
	hostConfig.Expert.LogDBFactory = logs
	engine, err := startEngine(hostConfig, n.groups, cfg.timing(), cfg.failure)
	if err != nil && logs.store != nil {
		// Dragonboat has closed the log. If the disk fails there too, it panics, closes itself
		// again and panics about that instead, so err does not name the cause. Close repeats its
		// first result.
		return errors.Join(err, logs.store.Close())
	}
	if err != nil {
		return err
	}

	n.senders = raft.senders
	n.engine = engine
	n.steps = logs.log.steps
	n.writes = logs.log.writes
	n.manager = &replicaManager{cfg: cfg, groups: n.groups, engine: engine, events: events, logStore: logs.store, logWriter: logs.log, workers: &n.workers}
	n.transfers = &transferrer{engine: engine, health: n.health, senders: n.senders, timing: cfg.timing()}
	n.failover = &failoverLoop{
		groups:  n.groups,
		health:  n.health,
		timing:  cfg.timing(),
		senders: n.senders,
		pinger:  rules.pinger,
		local:   rules.local,
		wakeup:  rules.suspected,
	}
	n.disk = newDiskMonitor(n)
	watcher := &groupWatcher{
		writes:         n.writes,
		groups:         n.groups,
		health:         n.health,
		timing:         cfg.timing(),
		senders:        n.senders,
		catchUpSenders: raft.catchUp.senders,
	}
	limiter := &logLimiter{groups: n.groups, engine: engine, store: logs.store, cfg: cfg}
	latency := newLatencyMonitor(n, n.writes)
	ctx := engine.ctx
	n.workers.Go(func() { ticker.run(ctx) })
	// The first replicas replay their logs while the others start. A panic during that replay is
	// left to watchFailure, so that the result of Open does not depend on its timing.
	if err := n.Update(cfg.Catalog); err != nil && !errors.Is(err, locktable.ErrApply) {
		return errors.Join(err, n.Close())
	}

	n.workers.Go(func() { n.watchFailure(ctx) })
	n.workers.Go(func() { events.notifyLoop(ctx.Done()) })
	n.workers.Go(func() { n.disk.run(ctx) })
	n.workers.Go(func() { watcher.run(ctx) })
	n.workers.Go(func() { n.failover.run(ctx) })
	n.workers.Go(func() { limiter.run(ctx) })
	n.workers.Go(func() { rules.pinger.run(ctx, latency, n.starvation) })
	return nil
}

// replica returns the replica of a group, or nil. A Node that has failed has no replicas.
func (n *Node) replica(group statemachine.GroupID) *replica {
	if n == nil || n.cfg.failure.err() != nil {
		return nil
	}
	return n.groups.get(uint64(group))
}

// Leader returns the group's leader as known to the local replica. The leader ID
// is zero if there is no leader or the group is unknown. It never blocks.
func (n *Node) Leader(group statemachine.GroupID) protocol.LeaderInfo {
	r := n.replica(group)
	if r == nil {
		return protocol.LeaderInfo{}
	}
	leader, _ := r.leader.get()
	return leader
}

// DiskIsFast reports whether a recent write to the log took less than fastWrite. It does not block.
func (n *Node) DiskIsFast() bool { return n.writes.isFast() }

// Close stops the Node without transferring leadership; see StepDown. Pending calls
// fail with ErrClosed. When Close returns, every Propose
// callback has run and no further Sink call starts. Later calls to Close wait for
// the first and return its result.
//
// Close has no time limit: it waits for snapshots, log writes and Sink calls in progress. It
// returns ErrEngine if Dragonboat stopped but failed to close a file, unless the Node had already
// failed. It returns ErrAbandoned and the cause of the failure, without waiting, if a worker of
// Dragonboat is blocked forever. The directory must then not be used again in this process.
func (n *Node) Close() error {
	n.closeOnce.Do(func() {
		failed := n.cfg.failure.err() != nil
		stopped := make(chan error, 1)
		go func() { stopped <- n.stop() }()
		select {
		case err := <-stopped:
			if !failed {
				n.closeErr = err
			}
			n.stopSubscribers()
			for _, g := range n.groups {
				g.subscribers.Wait()
			}
		case <-n.cfg.failure.abandoned.Done():
			n.closeErr = fmt.Errorf("%w: %w", ErrAbandoned, n.cfg.failure.err())
			n.stopSubscribers()
		}
		n.removeLogger()
	})
	return n.closeErr
}

func (n *Node) stopSubscribers() {
	for _, g := range n.groups {
		g.subscribers.Stop()
	}
}

// stop stops the goroutines of the Node and of Dragonboat.
func (n *Node) stop() error {
	n.engine.drain()
	n.workers.Wait()
	return n.engine.stop(n.cfg.Dir)
}
