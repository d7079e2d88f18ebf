package raftnode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"

	"github.com/palisade-go/palisade/coordinator/internal/member/datadir/diskspace"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftlog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Node is a Dragonboat NodeHost with at most one replica of each group. It is safe
// for concurrent use. For requests and status, a nil Node acts as one without replicas.
type Node struct {
	cfg      Config
	log      *slog.Logger
	host     *dragonboat.NodeHost
	guard    closeGuard
	groups   groupTable
	events   *listener
	logStore *raftlog.Store

	failover *failoverLoop
	latency  *latencyMonitor

	closing      chan struct{}  // closed when Close begins
	stopped      chan struct{}  // closed when Dragonboat has stopped
	waiters      sync.WaitGroup // goroutines that wait for proposal results
	workers      sync.WaitGroup // all other goroutines
	disk         *diskMonitor
	ctx          context.Context // canceled by stopWorkers
	stopWorkers  context.CancelFunc
	removeLogger func()
	closeOnce    sync.Once
	closeErr     error
}

// Open loads the state machines from the store and starts this node's
// replicas. It does not wait for other nodes. If it fails, nothing is left running.
//
// The error wraps one of this package's errors, or an error from pebblestore or
// statemachine if a state machine cannot be loaded.
func Open(cfg Config) (*Node, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Gauge == nil {
		cfg.Gauge = diskspace.Free
	}
	if cfg.Unreachable == nil {
		cfg.Unreachable = func(statemachine.NodeID) bool { return false }
	}
	if cfg.PeerSlow == nil {
		cfg.PeerSlow = func(statemachine.NodeID) bool { return false }
	}
	if err := Preflight(); err != nil {
		return nil, err
	}
	n := &Node{
		cfg:          cfg,
		log:          cfg.Logger,
		closing:      make(chan struct{}),
		stopped:      make(chan struct{}),
		removeLogger: addLogger(cfg.Logger),
	}
	if err := n.open(); err != nil {
		for _, g := range n.groups {
			g.notifier.stop()
		}
		n.removeLogger()
		return nil, err
	}
	return n, nil
}

func (n *Node) open() error {
	n.groups = newGroupTable(n.cfg)
	n.events = newListener(n.groups)
	n.failover = &failoverLoop{node: n, wakeup: make(chan struct{}, 1)}
	n.latency = newLatencyMonitor(n)
	if err := n.checkLog(); err != nil {
		return err
	}
	if err := prepareDirectory(n.cfg); err != nil {
		return err
	}
	if err := n.startHost(); err != nil {
		return err
	}
	n.ctx, n.stopWorkers = context.WithCancel(context.Background())
	n.disk = newDiskMonitor(n)
	if err := n.Update(n.cfg.Catalog); err != nil {
		return errors.Join(err, n.Close())
	}
	n.workers.Go(func() { n.events.notifyLoop(n.ctx.Done()) })
	n.workers.Go(func() { n.disk.run(n.ctx) })
	n.workers.Go(func() { n.watchGroups(n.ctx) })
	n.workers.Go(func() { n.failover.run(n.ctx) })
	n.workers.Go(func() { n.limitLog(n.ctx) })
	if n.cfg.DetectSlow {
		n.workers.Go(func() { n.latency.run(n.ctx) })
	}
	n.discoverLeaders(n.ctx)
	return nil
}

func (n *Node) startHost() error {
	cfg := n.cfg.hostConfig(n.groups, n.events, n.failover)
	cfg.Expert.LogDBFactory = timedLogFactory{cfg.Expert.LogDBFactory, n}
	if err := setStepWorkers(n.cfg.Dir, cfg.Expert.Engine.ExecShards); err != nil {
		return err
	}
	err := catchPanic(func() (err error) {
		n.host, err = dragonboat.NewNodeHost(cfg)
		return err
	})
	if err == nil && n.host == nil {
		// NewNodeHost swallows a panic whose value is not an error.
		err = errors.New("NewNodeHost failed without an error")
	}
	if err != nil {
		return startError(n.cfg.Dir, err)
	}
	return nil
}

// retryInterval returns the timeout and retry interval of the leader loop's
// proposals. It is longer than an election.
func (n *Node) retryInterval() time.Duration { return 2 * n.cfg.ElectionTimeout }

// replica returns the replica of a group, or nil.
func (n *Node) replica(group statemachine.GroupID) *replica {
	if n == nil {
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
	leader, _ := r.leaderInfo()
	return leader
}

// Close stops the Node without transferring leadership; see Resign. Pending calls
// fail with ErrClosed or ErrUnknownOutcome. When Close returns, every Propose
// callback has run and no further Sink call starts. Later calls to Close wait for
// the first and return its result.
//
// Close has no time limit: it waits for snapshots, log writes and Sink calls in
// progress. It returns ErrEngine if Dragonboat stopped but failed to close a file.
func (n *Node) Close() error {
	n.closeOnce.Do(func() { n.closeErr = n.close() })
	return n.closeErr
}

func (n *Node) close() error {
	close(n.closing)
	n.stopWorkers()
	n.guard.close()
	n.workers.Wait()
	err := n.stopHost()
	close(n.stopped)
	n.waiters.Wait()
	for _, g := range n.groups {
		g.notifier.stop()
	}
	for _, g := range n.groups {
		g.notifier.wait()
	}
	n.removeLogger()
	return err
}

// stopHost closes the NodeHost. It must be the last call into Dragonboat.
func (n *Node) stopHost() error {
	err := catchPanic(func() error {
		n.host.Close()
		return nil
	})
	if err != nil {
		return fmt.Errorf("%w: close log in %s: %w", ErrEngine, n.cfg.Dir, err)
	}
	return nil
}

// catchPanic runs call and converts a panic into an error.
func catchPanic(call func() error) (err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case error:
			err = p
		default:
			err = fmt.Errorf("%v", p)
		}
	}()
	return call()
}

// closeGuard keeps calls into Dragonboat from racing with NodeHost.Close, which
// frees resources without locking. A caller that holds the guard while it waits for
// a result must stop waiting when Node.ctx ends.
type closeGuard struct {
	mu     sync.RWMutex
	closed bool
}

// enter reports whether Dragonboat may be called. If so, the caller must call
// leave.
func (g *closeGuard) enter() bool {
	g.mu.RLock()
	if g.closed {
		g.mu.RUnlock()
		return false
	}
	return true
}

func (g *closeGuard) leave() { g.mu.RUnlock() }

// close rejects new calls and waits for those in progress.
func (g *closeGuard) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
}
