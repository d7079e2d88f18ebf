package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/gossip"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/leadership"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/relay"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/statemachine"
)

// incarnation is one start of the store. It implements protocol.Replicas.
type incarnation struct {
	*replicas
	*administrator

	host     *Host
	cfg      *Config
	log      *slog.Logger
	id       *datadir.Identity
	shortage *raftdir.ShortageWaiter

	loops     *loops
	gate      *gossip.Gate
	catalogs  *catalogStore
	reporter  *reporter
	publisher *publisher
	leaders   *leaderMover
	readiness *readiness

	// Set by startRaft, once the node has the catalog of a running cluster.
	raft  *raftHandle
	relay atomic.Pointer[relay.Server]
	own   protocol.LocalReplicas // never nil; replaced before relay is set

	needsRestart chan struct{}         // asks Host.run for a new incarnation; notified by discard and postpone
	postponed    atomic.Pointer[error] // set by postpone
	lateFailure  *pebbleutil.Latch     // set by recordLateFailure
	close        func() error          // calls release once

	unstoredMark atomic.Pointer[func(*datadir.State)] // set by discard if Host.restart must store the mark
}

// newIncarnation prepares a start of id. It starts nothing. If it fails, it closes id.
func (h *Host) newIncarnation(id *datadir.Identity) (*incarnation, error) {
	cfg := h.cfg
	if id.Replaced != "" {
		h.logNewStore(id)
		h.storesReplaced.Add(1)
	}
	if err := cfg.checkState(id.State()); err != nil {
		return nil, errors.Join(err, id.Close())
	}
	in := &incarnation{host: h, cfg: cfg, log: h.log, id: id, shortage: h.shortage, needsRestart: make(chan struct{}, 1)}
	in.lateFailure = pebbleutil.NewLatch()
	in.close = sync.OnceValue(in.release)
	in.own = withoutRelay{in}
	in.createParts()
	id.OnFailure = in.fail
	if id.Postponed != nil {
		in.postpone(id.Postponed)
	}
	return in, nil
}

// createParts creates the parts of in, each after those that it uses. It starts nothing.
func (in *incarnation) createParts() {
	cfg := in.cfg
	in.loops = newLoops(in.host.ctx, in.id, cfg.ElectionTimeout)
	changed := &in.loops.changed
	in.raft = newRaftHandle(cfg.Env.Clock)
	inbox := &catalogInbox{id: in.id, changed: changed}
	in.reporter = &reporter{
		cfg: cfg, id: in.id, raft: in.raft, changed: changed, address: in.host.address, stopping: &in.host.stopping, policies: in.host.policies,
		seeds: in.host.seeds, opened: in.host.opened, progress: map[statemachine.GroupID]catalog.ReplicaReport{},
	}
	clocks := clock.NewPeerClocks(cfg.Env.TokenClock)
	raiser := &counterRaiser{log: in.log, id: in.id, raft: in.raft, clocks: clocks}
	in.gate = gossip.New(gossip.Config{
		Clocks:           clocks,
		Identity:         in.id,
		Seeds:            in.host.seeds,
		Bootstrap:        cfg.Bootstrap,
		Address:          in.host.address,
		Offered:          inbox.best,
		Endpoint:         cfg.Endpoint,
		RetryInterval:    cfg.ElectionTimeout / redialsPerElection,
		ExchangeInterval: exchangeInterval,
		OnCatalog:        inbox.offer,
		OnRetire:         in.retire,
		OnChange:         changed.Broadcast,
		OnDown:           func(node statemachine.NodeID, closed time.Time) { in.raft.node().SetPeerDown(node, closed) },
		OnRejected: func(r *netstream.RejectedError) {
			cause := protocol.ErrRolledBack
			if r.Code == protocol.CodeDuplicateNode {
				// The process may have taken locks among other copies, so it cannot continue
				// through the real members. Its data stays as it is.
				cause = protocol.ErrDuplicate
			}
			in.fail(fmt.Errorf("%w: %w", cause, cfg.WrapRejection(r)))
		},
		Explain: cfg.WrapRejection,
		Logger:  in.log,
	}, in.reporter.report())
	in.publisher = &publisher{cfg: cfg, id: in.id, gate: in.gate, reporter: in.reporter, server: &in.relay, changed: &in.host.changed}
	in.catalogs = &catalogStore{
		cfg: cfg, log: in.log, id: in.id, inbox: inbox, gate: in.gate, raft: in.raft,
		changed: changed, publish: in.publisher.publish, fail: in.fail, discard: in.discard, stopSoleVoter: in.stopSoleVoter,
	}
	in.replicas = &replicas{id: in.id, raiser: raiser, raft: in.raft, stopped: in.loops.ctx.Done()}
	in.administrator = &administrator{cfg: cfg, raiser: raiser, log: in.log, id: in.id, gate: in.gate, raft: in.raft, catalogs: in.catalogs, server: &in.relay}
	in.readiness = newReadiness(in.catalogs, in.host.policies)
	in.leaders = &leaderMover{
		log: in.log, id: in.id, gate: in.gate, raft: in.raft, loops: in.loops, pinned: cfg.Env.LeadersPinned,
		planner:      leadership.New(leadership.Config{Node: cfg.Node, ElectionTimeout: cfg.ElectionTimeout, Balance: !cfg.Env.DisableLeaderBalancing}),
		transferring: map[statemachine.GroupID]bool{},
	}
}

// start starts the loops. If the node needs no peer to obtain a catalog, start also starts the
// replicas, so that it can return their errors.
func (in *incarnation) start() error {
	if err := in.catalogs.update(in.loops.ctx); err != nil {
		return in.startFailed(err)
	}
	if c := in.id.State().Catalog; c != nil && in.loops.ctx.Err() == nil {
		if err := in.startRaft(c); err != nil {
			return in.startFailed(err)
		}
	}
	in.loops.startRetrying(in.catalogs.step)
	in.loops.start(in.replicaLoop())
	in.loops.start(func(context.Context) time.Duration {
		_, validFor := catalog.RoundUptime(time.Since(in.host.opened))
		in.publisher.publish()
		return validFor
	})
	return nil
}

// startRaft starts the replicas, the server for clients and the membership loops.
func (in *incarnation) startRaft(c *catalog.Catalog) error {
	in.log.Info("starting replicas", "cluster_id", c.ID.String(), "generation", c.Generation, "members", len(c.Members), "groups", len(c.Groups), "wait", c.Wait)
	if b := in.cfg.Bootstrap; b.Groups != len(c.Groups) || b.Replicas != c.Replicas || b.MaxTTL != c.MaxTTL {
		in.log.Warn("Groups, Replicas and MaxTTL are fixed at bootstrap, and only `palisadectl recover --replace` changes them; using the cluster's values", "groups", len(c.Groups), "replicas", c.Replicas, "max_ttl", c.MaxTTL)
	}
	server := relay.NewServer(in, in.publisher.describe(c), in.cfg.ClientLimits, in.log)
	server.MaxTTL = in.cfg.Bootstrap.MaxTTL
	server.Scheduling = in.cfg.Env.Scheduling
	server.Lose = in.cfg.Env.Lose
	in.own = server.Local(in.cfg.Node)
	in.relay.Store(server)
	in.publisher.publish()
	in.host.published.Store(true)
	// raftnode.Open also uses files outside the file systems that in.shortage wraps, so a
	// shortage can still make it fail. Repeat the whole call in that case.
	var node *raftnode.Node
	err := in.shortage.DoContext(in.host.ctx, func() (err error) {
		node, err = raftnode.Open(in.nodeConfig(c))
		return err
	})
	if err != nil {
		return err
	}
	in.raft.set(node)
	if node.Failure() != nil {
		return nil // OnFailure reports it; some replicas may have no log, and must not be recorded
	}
	in.loops.startRetrying(in.administrator.plan)
	for i := range c.Groups {
		r := &reconciler{
			group: statemachine.GroupID(i + 1),
			cfg:   in.cfg, log: in.log, id: in.id, gate: in.gate, node: node, reporter: in.reporter, changed: &in.loops.changed,
		}
		in.loops.startRetrying(r.step)
	}
	risks := &riskMonitor{admin: in.administrator, reporter: in.reporter, checked: time.Now()}
	in.loops.start(risks.step)
	in.loops.start(in.leaders.step)
	in.loops.startRetrying(in.readiness.step)
	return in.recordStarted(c)
}

func (in *incarnation) nodeConfig(c *catalog.Catalog) raftnode.Config {
	cfg := in.cfg
	s := in.id.State()
	systems := cfg.fileSystems(in.diskIsFast)
	return raftnode.Config{
		Node:            cfg.Node,
		Catalog:         c,
		Store:           s.Store,
		Conflicts:       s.Conflicts,
		Started:         s.Started,
		MachineVersion:  cfg.Env.MachineVersion,
		Dir:             filepath.Join(in.id.Path, datadir.RaftDir),
		Resolve:         in.gate.Resolve,
		Label:           in.gate.Label,
		Address:         cmp.Or(cfg.Advertise, cfg.Listen),
		Unreachable:     in.gate.Unreachable,
		DetectSlow:      !cfg.Env.DisableLeaderBalancing,
		PeerSlow:        func(node statemachine.NodeID) bool { return in.gate.Report(node).Slow },
		PeerDraining:    func(node statemachine.NodeID) bool { return in.gate.Report(node).Draining },
		Network:         in.gate,
		Intercept:       cfg.Env.InterceptRaft,
		ElectionTimeout: cfg.ElectionTimeout,
		Logger:          cfg.Logger,
		OnChange:        in.loops.changed.Broadcast,
		OnRollback:      in.fail,
		OnFailure:       in.fail,
		CheckDir:        in.id.CheckPresent,
		BeforeEntry:     cfg.Env.BeforeEntry,
		Clock:           cfg.Env.Clock,
		Scheduling:      cfg.Env.Scheduling,
		SnapshotEntries: cfg.Env.SnapshotEntries,
		Gauge:           cfg.Env.Gauge,
		OnApply:         cfg.Env.OnApply,
		OnLogSynced:     cfg.Env.OnLogSynced,
		OnLogWrite:      cfg.Env.OnLogWrite,
		LogFS:           in.shortage.PebbleFS(systems.Log),
		FS:              raftdir.NewFS(systems.Engine, in.shortage),
	}
}

// diskIsFast is false until Raft has started.
func (in *incarnation) diskIsFast() bool {
	node := in.raft.node()
	return node != nil && node.DiskIsFast()
}

// replicaLoop returns a step that starts and deletes replicas as the catalog changes.
func (in *incarnation) replicaLoop() func(context.Context) time.Duration {
	var applied *catalog.Catalog
	return func(context.Context) time.Duration {
		c := in.id.State().Catalog
		if c != nil && c != applied {
			applied = c
			if err := in.updateReplicas(c); err != nil {
				in.fail(err)
			}
		}
		return untilChange
	}
}

// updateReplicas makes the local replicas match c. It starts Raft if start could not, because
// the node had no catalog of a running cluster then.
func (in *incarnation) updateReplicas(c *catalog.Catalog) error {
	if err := in.cfg.checkMachineVersion(c); err != nil {
		return err
	}
	if in.raft.node() == nil {
		return in.startFailed(in.startRaft(c))
	}
	if err := in.raft.node().Update(c); err != nil {
		return err
	}
	return in.recordStarted(c)
}

// recordStarted stores in datadir.State.Started that the local replicas in c have a log, so
// that a later start can detect the loss of one. The caller has just started those replicas.
// reporter.report omits a replica until this record covers it, and gossip.Gate drops all
// Raft frames until the first record.
func (in *incarnation) recordStarted(c *catalog.Catalog) error {
	defer in.loops.changed.Broadcast()
	change := func(s *datadir.State) bool {
		before := s.Started
		for _, g := range c.Groups {
			if r, ok := g.In(s.Store); ok {
				s.Started = max(s.Started, r.ID.Version()+1)
			}
		}
		return s.Started > before
	}
	return in.shortage.Do(func() error { return in.id.Update(change) }) // each attempt writes a new file
}

// local implements Host.Local.
func (in *incarnation) local() protocol.Local {
	cluster := in.publisher.cluster.Load()
	if cluster == nil {
		return protocol.Local{}
	}
	limits := in.cfg.ClientLimits.PerGroup(cluster.Groups)
	return protocol.Local{Replicas: in.own, Done: in.loops.ctx.Done(), Cluster: *cluster, MaxBytes: limits.Bytes}
}

// health implements Host.Health.
func (in *incarnation) health() protocol.Health {
	free, _ := in.raft.node().DiskSpace() // Accepting reports the error
	err := cmp.Or(in.postponedErr(), in.catalogs.memberErr(in.id.State()))
	health := protocol.Health{Incarnation: in.id.Incarnation, DiskFreeBytes: free, Slow: in.raft.node().Slow(), MemberErr: err, Peers: in.gate.Peers()}
	health.Spare = err == nil && in.id.State().Catalog.IsSpare(in.cfg.Node)
	health.Admitted = err == nil && !health.Spare
	health.Outage = in.gate.Outage()
	health.SeedsErr = in.host.seeds.Problem()
	health.FoundDown = in.gate.FoundDown()
	health.StoresReplaced = in.host.storesReplaced.Load()
	health.StorageErr = in.host.storage.Err()
	if health.StorageErr != nil {
		health.Peers = nil // the gate has stopped, so they are outdated
	}
	health.CatchUpErr = in.readiness.err()
	if in.loops.ctx.Err() != nil {
		health.CatchUpErr = errStarting // the replicas no longer vote, and the next incarnation is not there yet
	}
	if server := in.relay.Load(); server != nil {
		health.Clients = server.Clients()
	}
	return health
}

// fail stops the replicas after an error that they cannot continue from. Depending on the error, it
// also discards the data or stops the Coordinator; see the package comment.
func (in *incarnation) fail(err error) {
	switch {
	case in.loops.ctx.Err() != nil:
		// The incarnation is already stopping.
		in.recordLateFailure(err)
	case errors.Is(err, protocol.ErrRolledBack) && in.id.State().Replaceable():
		in.log.Warn("cannot use the store", "cause", err)
		in.discard(func(s *datadir.State) { s.Discard = datadir.RolledBack })
	case isFatal(directoryError(in.cfg.Dir, err)):
		in.host.fail(err)
	default:
		in.host.stopReplicas(err)
	}
}

// retire makes the node leave its cluster; see catalog.Decision.
func (in *incarnation) retire(d catalog.Decision) {
	in.disconnect() // so that no token follows the counter
	counter := in.replicas.raiser.highest()
	in.discard(func(s *datadir.State) { s.Retire(d, counter) })
}

// discard stops the replicas, and has the Host continue with an empty store. mark must change
// the state so that Identity.Reopen creates one.
//
// The mark is stored first, because the process may crash at any moment. Suppose that a peer has
// exposed the store as an old copy, and is down when this node restarts. Without the mark, the
// node would vote with a log that lacks entries that it has acknowledged.
//
// A lack of disk space or file descriptors passes, so it is no storage failure. The replicas then
// stay stopped until Host.restart has stored the mark.
func (in *incarnation) discard(mark func(*datadir.State)) {
	in.disconnect()
	err := in.mark(mark)
	switch {
	case errors.Is(err, datadir.ErrClosed):
		return // the data is already discarded for another reason, or the Host is closed
	case osutil.IsShortage(err):
		in.unstoredMark.Store(&mark)
	case err != nil:
		in.host.stopReplicas(err)
		return
	}
	wait.Notify(in.needsRestart)
}

// mark changes the state in the identity file, and returns once the change is durable.
func (in *incarnation) mark(mark func(*datadir.State)) error {
	return in.id.Update(func(s *datadir.State) bool {
		mark(s)
		return true
	})
}

// stopSoleVoter is like fail for an old copy that has been running as a cluster of its own. The
// process has taken locks there, which the real cluster knows nothing of, so it must restart.
func (in *incarnation) stopSoleVoter(cause error) {
	in.disconnect()
	err := in.mark(func(s *datadir.State) { s.Discard = datadir.RolledBack })
	in.host.fail(errors.Join(fmt.Errorf("%w; restart this process, which discards the data", cause), err))
}

// disconnect permanently stops the traffic of the replicas. It does not block.
func (in *incarnation) disconnect() {
	in.loops.cancel()
	if server := in.relay.Load(); server != nil {
		server.Stop()
	}
	in.gate.Stop()
}

// release stops the replicas and closes their log. It leaves the identity open.
func (in *incarnation) release() (err error) {
	in.loops.cancel()
	if in.raft.node() == nil {
		in.loops.running.Wait() // replicaLoop may be in startRaft, whose node must be closed below
	}
	if server := in.relay.Load(); server != nil {
		server.Stop()
	}
	if node := in.raft.node(); node != nil {
		err = node.Close()
	}
	if errors.Is(err, raftnode.ErrAbandoned) {
		in.gate.Stop()
		return err // the loops may be waiting for Dragonboat
	}
	in.loops.running.Wait()
	in.gate.Close()
	return err
}
