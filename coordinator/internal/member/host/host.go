// Package host implements protocol.Host with local replicas. It owns the data
// directory, the stores, the network, the Raft node and the server for clients. It
// also carries out the membership changes that package catalog computes, and the transfers
// that package leadership plans.
//
// A Host creates, starts and stops these parts. Each has at most one lock, and none refers
// to the Host:
//
//	catalogInbox   holds the best catalog that peers have sent
//	catalogStore   stores new catalogs, and tells whether the node is a member
//	reporter       describes the node to its peers
//	publisher      passes that report to the peers, and the catalog to the router and clients
//	replicas       serves proposals and queries
//	administrator  serves membership requests, and advances the catalog
//	reconciler     moves the Raft membership of one group towards the catalog
//	leaderMover    gives away leaderships
//
// Those with background work have a method, usually named step, that type loops calls after
// every change in the state of this node or a peer.
//
// A Host starts in three stages. Open binds the address and locks the data directory. Start begins to
// exchange reports with the peers through an admission.Gate. Once the node has stored the
// catalog of a running cluster, startRaft starts the replicas.
package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir/diskspace"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir/shortage"
	"github.com/palisade-go/palisade/coordinator/internal/member/host/admission"
	"github.com/palisade-go/palisade/coordinator/internal/member/leadership"
	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/member/relay"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Config configures a Host. It mirrors a validated member.Config.
type Config struct {
	Dir             string
	Cluster         string
	Node            statemachine.NodeID
	Peers           map[statemachine.NodeID]string
	Listen          string // empty if the node has no network
	ClientLimits    relay.Limits
	Endpoint        *transport.Endpoint // may be nil if Listen is empty; Close closes it
	Bootstrap       catalog.Bootstrap
	Join            bool
	ElectionTimeout time.Duration
	Logger          *slog.Logger // must not block
	Env             hooks.Env

	// WrapRejection converts a rejected handshake into the error that the Host
	// logs and reports.
	WrapRejection func(*transport.RejectedError) error
}

// FileSystems is the type of hooks.Env.FileSystems. A nil field selects the operating system's
// file system. As in production, an operation that fails for lack of disk space or file
// descriptors is repeated; see package shortage.
type FileSystems struct {
	Log    vfs.FS      // holds the Raft log
	Store  vfs.FS      // holds the replicas' states
	Engine raftnode.FS // holds Dragonboat's other files
}

func (cfg *Config) fileSystems() FileSystems {
	if cfg.Env.FileSystems == nil {
		return FileSystems{}
	}
	return cfg.Env.FileSystems.(FileSystems)
}

// Host runs the local replicas. It implements protocol.Host.
type Host struct {
	*replicas
	*administrator

	cfg      *Config
	log      *slog.Logger
	id       *datadir.Identity
	store    *pebblestore.Store
	shortage *shortage.Waiter

	loops     *loops
	gate      *admission.Gate
	catalogs  *catalogStore
	reporter  *reporter
	publisher *publisher
	leaders   *leaderMover
	listener  protocol.Listener // set by Start

	// Set by startRaft, once the node has the catalog of a running cluster.
	raft  *raftHandle
	relay atomic.Pointer[relay.Server]
}

// Open locks the data directory and opens the state store, creating both if
// necessary. It binds cfg.Listen, but does not contact other nodes. If it fails, the caller must
// close cfg.Endpoint to release the address.
func Open(ctx context.Context, cfg Config) (*Host, error) {
	if cfg.Env.Gauge == nil {
		cfg.Env.Gauge = diskspace.Free
	}
	h := &Host{cfg: &cfg, log: cfg.Logger.With("node", cfg.Node)}
	h.shortage = shortage.New(h.log)

	// These checks come first so that a failure leaves the directory untouched.
	if !datadir.Exists(cfg.Dir) {
		if err := cfg.checkState(datadir.State{}); err != nil {
			return nil, err
		}
	}
	if err := raftnode.Preflight(); err != nil {
		return nil, err
	}
	if err := diskspace.Check(cfg.Env.Gauge, cfg.Dir); err != nil {
		return nil, err
	}
	if err := cfg.listen(ctx); err != nil {
		return nil, err
	}

	var err error
	if h.id, err = datadir.Open(cfg.Dir, cfg.Cluster, cfg.Node, cfg.Bootstrap); err != nil {
		return nil, h.explain(err)
	}
	if h.id.Archive != "" {
		h.log.Warn("archived the previous data; continuing with an empty data directory", "archive", h.id.Archive)
	}
	if err := cfg.checkState(h.id.State()); err != nil {
		return nil, errors.Join(err, h.id.Close())
	}
	h.store, err = pebblestore.Open(filepath.Join(cfg.Dir, datadir.MachinesDir), pebblestore.Options{FS: h.shortage.PebbleFS(cfg.fileSystems().Store), Logger: cfg.Logger})
	if err != nil {
		return nil, errors.Join(h.explain(err), h.id.Close())
	}
	h.createParts()
	return h, nil
}

// createParts creates the parts of h, each after those that it uses. It starts nothing.
func (h *Host) createParts() {
	cfg := h.cfg
	h.loops = newLoops(h.id, cfg.ElectionTimeout)
	changed := &h.loops.changed
	h.raft = newRaftHandle(cfg.Env.Clock)
	h.reporter = &reporter{cfg: cfg, id: h.id, raft: h.raft, changed: changed, progress: map[statemachine.GroupID]catalog.ReplicaReport{}}
	inbox := &catalogInbox{cfg: cfg, id: h.id, changed: changed}
	h.gate = admission.New(admission.Config{
		Identity:         h.id,
		Addresses:        cfg.Peers,
		Endpoint:         cfg.Endpoint,
		RetryInterval:    cfg.ElectionTimeout / redialsPerElection,
		ExchangeInterval: exchangeInterval,
		OnCatalog:        inbox.offer,
		OnChange:         changed.Broadcast,
		OnDown:           func(node statemachine.NodeID, closed time.Time) { h.raft.node().SetPeerDown(node, closed) },
		OnRejected: func(r *transport.RejectedError) {
			h.fail(fmt.Errorf("%w: %w", protocol.ErrRolledBack, cfg.WrapRejection(r)))
		},
		Explain: cfg.WrapRejection,
		Logger:  h.log,
	}, h.reporter.report())
	h.publisher = &publisher{cfg: cfg, id: h.id, gate: h.gate, reporter: h.reporter, server: &h.relay}
	h.catalogs = &catalogStore{
		cfg: cfg, log: h.log, id: h.id, inbox: inbox, gate: h.gate, raft: h.raft,
		changed: changed, publish: h.publisher.publish, fail: h.fail,
	}
	h.replicas = &replicas{id: h.id, raft: h.raft, stopped: h.loops.ctx.Done()}
	h.administrator = &administrator{cfg: cfg, log: h.log, id: h.id, gate: h.gate, raft: h.raft, catalogs: h.catalogs}
	h.leaders = &leaderMover{
		log: h.log, id: h.id, gate: h.gate, raft: h.raft, loops: h.loops,
		planner:      leadership.New(leadership.Config{Node: cfg.Node, ElectionTimeout: cfg.ElectionTimeout, Balance: !cfg.Env.DisableLeaderBalancing}),
		transferring: map[statemachine.GroupID]bool{},
	}
}

// checkState returns an error if the node cannot start with this state.
func (cfg *Config) checkState(s datadir.State) error {
	peers := len(cfg.Peers)
	switch {
	case s.Catalog == nil && cfg.Join && peers == 1:
		return catalog.ErrInvalid.Errorf("Join is set and the data directory is empty, so Peers must list another member")
	case s.Catalog == nil && !cfg.Join && peers == 2:
		return catalog.ErrInvalid.Errorf("Peers has 2 members: a new cluster needs 1 or at least 3; to join an existing one, set Join")
	case s.Catalog == nil:
		return nil
	case s.SupersededBy != 0:
		return fmt.Errorf("%w: cluster %v was recovered as %v without this data directory: to rejoin, empty %s",
			protocol.ErrClusterChanged, s.Catalog.ID, s.SupersededBy, cfg.Dir)
	case s.Bound && !s.Admitted():
		return cfg.removedError(s)
	case cfg.Listen == "" && len(s.Catalog.Members) > 1:
		return catalog.ErrInvalid.Errorf("the cluster has %d members, so Peers and TLS must be set", len(s.Catalog.Members))
	}
	return cfg.checkMachineVersion(s.Catalog)
}

// removedError returns the error for a directory that the catalog no longer admits.
func (cfg *Config) removedError(s datadir.State) error {
	return fmt.Errorf("%w: data directory %s no longer belongs to node %d: to rejoin, empty it", protocol.ErrRemoved, cfg.Dir, s.Node)
}

func (cfg *Config) checkMachineVersion(c *catalog.Catalog) error {
	if c.MachineVersion > cfg.Env.MachineVersion {
		return fmt.Errorf("%w: the cluster needs machine version %d, this binary supports %d: upgrade it",
			datadir.ErrFormat, c.MachineVersion, cfg.Env.MachineVersion)
	}
	return nil
}

// Start implements protocol.Host. If the node needs no peer to obtain a catalog, Start
// also starts the replicas, so that it can return their errors.
func (h *Host) Start(l protocol.Listener) error {
	h.listener = l
	h.publisher.listener = l
	if h.cfg.Endpoint != nil {
		h.cfg.Endpoint.Serve(h.serve)
	}
	if err := h.catalogs.update(h.loops.ctx); err != nil {
		return err
	}
	if c := h.id.State().Catalog; c.Bootstrapped() {
		if err := h.startRaft(c); err != nil {
			return h.recordFailure(err)
		}
	}
	h.shortage.Enable()
	h.loops.startRetrying(h.catalogs.step)
	h.loops.start(h.replicaLoop())
	h.loops.start(func(context.Context) time.Duration {
		h.publisher.publish()
		return untilChange
	})
	return nil
}

// startRaft starts the replicas, the server for clients and the membership loops.
func (h *Host) startRaft(c *catalog.Catalog) error {
	h.log.Info("starting replicas", "cluster_id", c.ID.String(), "epoch", c.Epoch, "members", len(c.Members), "groups", len(c.Groups), "recovery_wait", c.Wait)
	// A joining node need not repeat the bootstrap settings. Do not warn it if it has left Groups
	// at the default of 1.
	if b := h.cfg.Bootstrap; (!h.cfg.Join || b.Groups > 1) && (b.Groups != len(c.Groups) || b.Replicas != c.Replicas || b.MaxTTL != c.MaxTTL) {
		h.log.Warn("Groups, Replicas and MaxTTL are fixed at bootstrap; using the cluster's values", "groups", len(c.Groups), "replicas", c.Replicas, "max_ttl", c.MaxTTL)
	}
	served := struct {
		*replicas
		*administrator
	}{h.replicas, h.administrator}
	h.relay.Store(relay.NewServer(served, h.publisher.describe(c), h.cfg.ClientLimits, h.log))
	h.publisher.publish()
	// raftnode.Open also uses files outside the file systems that h.shortage wraps, so a
	// shortage can still make it fail. Repeat the whole call in that case.
	node, err := shortage.Retry(h.shortage, func() (*raftnode.Node, error) { return raftnode.Open(h.nodeConfig(c)) })
	if err != nil {
		return err
	}
	h.raft.set(node)
	h.loops.startRetrying(h.administrator.plan)
	for i := range c.Groups {
		r := &reconciler{
			group: statemachine.GroupID(i + 1),
			cfg:   h.cfg, log: h.log, id: h.id, gate: h.gate, node: node, reporter: h.reporter, changed: &h.loops.changed,
		}
		h.loops.startRetrying(r.step)
	}
	h.loops.start(h.leaders.step)
	return h.recordStarted(c)
}

func (h *Host) nodeConfig(c *catalog.Catalog) raftnode.Config {
	cfg := h.cfg
	s := h.id.State()
	return raftnode.Config{
		Node:            cfg.Node,
		Catalog:         c,
		Directory:       s.Directory,
		Started:         s.Started,
		MachineVersion:  cfg.Env.MachineVersion,
		Dir:             filepath.Join(h.id.Dir, datadir.RaftDir),
		Resolve:         h.gate.Resolve,
		Address:         cfg.Peers[cfg.Node],
		Unreachable:     h.gate.Unreachable,
		DetectSlow:      !cfg.Env.DisableLeaderBalancing,
		PeerSlow:        h.gate.Slow,
		Network:         h.gate,
		Intercept:       cfg.Env.InterceptRaft,
		Store:           h.store,
		ElectionTimeout: cfg.ElectionTimeout,
		Logger:          cfg.Logger,
		OnChange:        h.loops.changed.Broadcast,
		OnRollback:      h.fail,
		Clock:           cfg.Env.Clock,
		SnapshotEntries: cfg.Env.SnapshotEntries,
		Gauge:           cfg.Env.Gauge,
		OnApply:         cfg.Env.OnApply,
		OnLogWrite:      cfg.Env.OnLogWrite,
		LogFS:           h.shortage.PebbleFS(cfg.fileSystems().Log),
		FS:              raftnode.WaitingFS(cfg.fileSystems().Engine, h.shortage),
	}
}

// replicaLoop returns a step that starts and deletes replicas as the catalog changes.
func (h *Host) replicaLoop() func(context.Context) time.Duration {
	var applied *catalog.Catalog
	return func(context.Context) time.Duration {
		c := h.id.State().Catalog
		if c.Bootstrapped() && c != applied {
			applied = c
			if err := h.updateReplicas(c); err != nil {
				h.fail(err)
			}
		}
		return untilChange
	}
}

// updateReplicas makes the local replicas match c. It starts Raft if Start could not, because
// the node had no catalog of a running cluster then.
func (h *Host) updateReplicas(c *catalog.Catalog) error {
	if err := h.cfg.checkMachineVersion(c); err != nil {
		return err
	}
	if h.raft.node() == nil {
		return h.startRaft(c)
	}
	if err := h.raft.node().Update(c); err != nil {
		return err
	}
	return h.recordStarted(c)
}

// recordStarted stores in datadir.State.Started that the local replicas in c have a log, so
// that a later start can detect the loss of one. The caller has just started those replicas.
// reporter.report omits a replica until this record covers it, and admission.Gate drops all
// Raft frames until the first record.
func (h *Host) recordStarted(c *catalog.Catalog) error {
	defer h.loops.changed.Broadcast()
	change := func(s *datadir.State) bool {
		before := s.Started
		for _, g := range c.Groups {
			if r, ok := g.In(s.Directory); ok {
				s.Started = max(s.Started, r.ID.Version()+1)
			}
		}
		return s.Started > before
	}
	return h.shortage.Do(func() error { return h.id.Update(change) }) // each attempt writes a new file
}

// Health implements protocol.Host.
func (h *Host) Health() protocol.Health {
	free, _ := h.raft.node().DiskSpace() // Accepting reports the error
	err := h.catalogs.memberErr(h.id.State())
	health := protocol.Health{Incarnation: h.id.Incarnation, DiskFreeBytes: free, Slow: h.raft.node().Slow(), Admitted: err == nil, MemberErr: err, Peers: h.gate.Peers()}
	if server := h.relay.Load(); server != nil {
		health.Clients = server.Clients()
	}
	return health
}

// Resign implements protocol.Host.
func (h *Host) Resign(ctx context.Context) {
	h.reporter.setClosing()
	h.leaders.resign(ctx)
}

// fail stops the node after a fatal error.
func (h *Host) fail(err error) {
	if h.loops.ctx.Err() == nil {
		h.Disconnect()
		h.listener.Fail(h.recordFailure(err))
	}
}

// recordFailure returns a fatal error in its public form. If the error says that the directory
// is an old copy, recordFailure also marks the directory, so that the next datadir.Open archives
// its data. The peer that exposed the copy may be down when this node restarts. Without the
// mark, the node would then vote with a log that lacks entries that it has acknowledged.
func (h *Host) recordFailure(err error) error {
	if !errors.Is(err, protocol.ErrRolledBack) {
		return h.explain(err)
	}
	err = fmt.Errorf("%w; restart this node, which discards the data, then %s", err, catalog.ReplaceAdvice(h.cfg.Node))
	return errors.Join(err, h.id.Update(func(s *datadir.State) bool {
		s.RolledBack = s.Directory
		return true
	}))
}

// Disconnect implements protocol.Host. The replicas stop voting.
func (h *Host) Disconnect() {
	h.loops.cancel()
	if server := h.relay.Load(); server != nil {
		server.Stop()
	}
	h.gate.Stop()
}

// Close implements protocol.Host. It has no time limit, and blocks for as long as the
// disk is full or stalled. The directory is unlocked last, when nothing uses it.
func (h *Host) Close() (err error) {
	h.loops.cancel()
	if h.raft.node() == nil {
		h.loops.running.Wait() // replicaLoop may be in startRaft, whose node must be closed below
	}
	if server := h.relay.Load(); server != nil {
		server.Stop()
	}
	if node := h.raft.node(); node != nil {
		err = node.Close()
	}
	h.loops.running.Wait()
	if h.cfg.Endpoint != nil {
		h.cfg.Endpoint.Close() // waits for the calls of h.serve, which write the identity file
	}
	h.gate.Close()
	return errors.Join(err, h.store.Close(), h.id.Close())
}

// directoryErrors classifies storage errors. The first match wins, because data
// in a newer format may also look corrupt.
var directoryErrors = []struct{ cause, class error }{
	{raftnode.ErrLocked, datadir.ErrInUse},
	{pebblestore.ErrInUse, datadir.ErrInUse},
	{statemachine.ErrUnsupportedVersion, datadir.ErrFormat},
	{pebblestore.ErrFormat, datadir.ErrFormat},
	{raftnode.ErrLogStore, datadir.ErrFormat},
	{raftnode.ErrEngineSettings, datadir.ErrFormat},
	{statemachine.ErrMalformed, datadir.ErrCorrupt},
	{pebblestore.ErrCorrupt, datadir.ErrCorrupt},
	{raftnode.ErrCorrupt, datadir.ErrCorrupt},
	{pebblestore.ErrRemoved, datadir.ErrCorrupt},
	{raftnode.ErrTorn, datadir.ErrCorrupt},
	// These two mean that the Raft files belong to another cluster or node. datadir.Open has
	// accepted the identity file, so the directory mixes files of different nodes.
	{raftnode.ErrDeployment, datadir.ErrCorrupt},
	{raftnode.ErrIdentity, datadir.ErrCorrupt},
}

// explain classifies a storage error and tells a cluster member how to repair corruption.
// The only member of a cluster gets no such advice. With an empty directory it would bootstrap
// again, and repeat fencing tokens.
func (h *Host) explain(err error) error {
	members := len(h.cfg.Peers)
	if h.id != nil && h.id.State().Catalog != nil {
		members = len(h.id.State().Catalog.Members)
	}
	err = directoryError(h.cfg.Dir, err)
	if errors.Is(err, datadir.ErrCorrupt) && members > 1 {
		return fmt.Errorf("%w; empty the directory, start this node with Config.Join, then %s", err, catalog.ReplaceAdvice(h.cfg.Node))
	}
	return err
}

func directoryError(dir string, err error) error {
	for _, e := range directoryErrors {
		if errors.Is(err, e.cause) {
			return fmt.Errorf("%w: %s: %w", e.class, dir, err)
		}
	}
	return err
}
