// Package host implements protocol.Host with local replicas. It owns the data
// directory, the stores, the network, the Raft node and the server for clients. It
// also carries out the membership changes that package catalog computes.
package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir/diskspace"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir/shortage"
	"github.com/palisade-go/palisade/coordinator/internal/member/host/admission"
	"github.com/palisade-go/palisade/coordinator/internal/member/pebblestore"
	"github.com/palisade-go/palisade/coordinator/internal/member/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/member/relay"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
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
	TLS             transport.TLS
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

func (c Config) fileSystems() FileSystems {
	if c.Env.FileSystems == nil {
		return FileSystems{}
	}
	return c.Env.FileSystems.(FileSystems)
}

// Host runs the local replicas. It implements protocol.Host.
type Host struct {
	cfg      Config
	log      *slog.Logger
	id       *datadir.Identity
	store    *pebblestore.Store
	shortage *shortage.Waiter

	ctx      context.Context // canceled by Disconnect
	cancel   context.CancelFunc
	loops    sync.WaitGroup
	changed  wait.Signal // wakes the loops
	draining atomic.Bool

	// Set by Start.
	listener protocol.Listener
	gate     *admission.Gate
	network  transport.Network
	dialer   transport.StreamDialer
	closers  []io.Closer // the network listener, then the network

	// Set by startRaft, once the node has the catalog of a running cluster.
	raft        atomic.Pointer[raftnode.Node]
	relay       atomic.Pointer[relay.Server]
	raftTime    clock.Instant // valid once raft is set
	raftStarted chan struct{} // closed once raft is set

	mu       sync.Mutex
	offered  *catalog.Catalog // the best catalog received so far
	cluster  protocol.Cluster // as last published
	progress map[statemachine.GroupID]catalog.ReplicaReport
}

// node returns the Raft node. It is nil, and so has no replicas, until startRaft.
func (h *Host) node() *raftnode.Node { return h.raft.Load() }

// Open locks the data directory and opens the state store, creating both if
// necessary. It does not contact other nodes.
func Open(ctx context.Context, cfg Config) (*Host, error) {
	if cfg.Env.Gauge == nil {
		cfg.Env.Gauge = diskspace.Free
	}
	h := &Host{raftStarted: make(chan struct{}), cfg: cfg, log: cfg.Logger.With("node", cfg.Node), progress: map[statemachine.GroupID]catalog.ReplicaReport{}}

	h.shortage = shortage.New(h.log)

	// These checks come first so that a failure leaves the directory untouched.
	if !datadir.Exists(cfg.Dir) {
		if err := h.checkState(datadir.State{}); err != nil {
			return nil, err
		}
	}
	if err := raftnode.Preflight(); err != nil {
		return nil, err
	}
	if err := diskspace.Check(cfg.Env.Gauge, cfg.Dir); err != nil {
		return nil, err
	}
	if err := h.checkListen(ctx); err != nil {
		return nil, err
	}

	var err error
	if h.id, err = datadir.Open(cfg.Dir, cfg.Cluster, cfg.Node, cfg.Bootstrap); err != nil {
		return nil, h.explain(err)
	}
	if h.id.Archive != "" {
		h.log.Warn("archived the previous data; continuing with an empty data directory", "archive", h.id.Archive)
	}
	if err := h.checkState(h.id.State()); err != nil {
		return nil, errors.Join(err, h.id.Close())
	}
	h.store, err = pebblestore.Open(filepath.Join(cfg.Dir, datadir.MachinesDir), pebblestore.Options{FS: h.shortage.PebbleFS(cfg.fileSystems().Store), Logger: cfg.Logger})
	if err != nil {
		return nil, errors.Join(h.explain(err), h.id.Close())
	}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h, nil
}

// checkState returns an error if the node cannot start with this state.
func (h *Host) checkState(s datadir.State) error {
	switch peers := len(h.cfg.Peers); {
	case s.Catalog == nil && h.cfg.Join && peers == 1:
		return catalog.ErrInvalid.Errorf("Join is set and the data directory is empty, so Peers must list another member")
	case s.Catalog == nil && !h.cfg.Join && peers == 2:
		return catalog.ErrInvalid.Errorf("Peers has 2 members: a new cluster needs 1 or at least 3; to join an existing one, set Join")
	case s.Catalog == nil:
		return nil
	case s.SupersededBy != 0:
		return fmt.Errorf("%w: cluster %v was recovered as %v without this data directory: to rejoin, empty %s",
			protocol.ErrClusterChanged, s.Catalog.ID, s.SupersededBy, h.cfg.Dir)
	case s.Bound && !s.Admitted():
		return h.memberErr(s)
	case h.cfg.Listen == "" && len(s.Catalog.Members) > 1:
		return catalog.ErrInvalid.Errorf("the cluster has %d members, so Peers and TLS must be set", len(s.Catalog.Members))
	}
	return h.checkMachineVersion(s.Catalog)
}

func (h *Host) checkMachineVersion(c *catalog.Catalog) error {
	if c.MachineVersion > h.cfg.Env.MachineVersion {
		return fmt.Errorf("%w: the cluster needs machine version %d, this binary supports %d: upgrade it",
			datadir.ErrFormat, c.MachineVersion, h.cfg.Env.MachineVersion)
	}
	return nil
}

// Start implements protocol.Host. If the node needs no peer to obtain a catalog, Start
// also starts the replicas, so that it can return their errors.
func (h *Host) Start(l protocol.Listener) error {
	h.listener = l
	if err := h.openNetwork(); err != nil {
		return err
	}
	if err := h.updateCatalog(); err != nil {
		return err
	}
	if c := h.id.State().Catalog; c.Bootstrapped() {
		if err := h.startRaft(c); err != nil {
			return h.recordFailure(err)
		}
	}
	h.shortage.Enable()
	h.loop(h.catalogLoop())
	h.loop(h.replicaLoop())
	h.loop(func() bool {
		h.publish()
		return false
	})
	return nil
}

// startRaft starts the replicas, the server for clients and the membership loops.
func (h *Host) startRaft(c *catalog.Catalog) error {
	h.log.Info("starting replicas", "cluster_id", c.ID.String(), "epoch", c.Epoch, "members", len(c.Members), "groups", len(c.Groups), "recovery_wait", c.Wait)
	if b := h.cfg.Bootstrap; (!h.cfg.Join || b.Groups > 1) && (b.Groups != len(c.Groups) || b.Replicas != c.Replicas || b.MaxTTL != c.MaxTTL) {
		h.log.Warn("Groups, Replicas and MaxTTL are fixed at bootstrap; using the cluster's values", "groups", len(c.Groups), "replicas", c.Replicas, "max_ttl", c.MaxTTL)
	}
	h.relay.Store(relay.NewServer(h, h.describe(c), h.cfg.ClientLimits, h.log))
	h.publish()
	// Open also uses files outside the waiting file systems.
	node, err := shortage.Retry(h.shortage, func() (*raftnode.Node, error) { return raftnode.Open(h.nodeConfig(c)) })
	if err != nil {
		return err
	}
	h.raftTime = h.cfg.Env.Clock.Now()
	h.raft.Store(node)
	close(h.raftStarted)
	h.loop(h.plan)
	for i := range c.Groups {
		h.loop((&reconciler{Host: h, group: statemachine.GroupID(i + 1)}).step)
	}
	if !h.cfg.Env.DisablePlacement {
		h.loops.Go(h.balanceLeaders)
	}
	return h.recordStarted(c)
}

func (h *Host) nodeConfig(c *catalog.Catalog) raftnode.Config {
	cfg, s := h.cfg, h.id.State()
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
		DetectSlow:      !cfg.Env.DisablePlacement,
		PeerSlow:        h.gate.Slow,
		Network:         h.gate.Network(h.network),
		Store:           h.store,
		ElectionTimeout: cfg.ElectionTimeout,
		Logger:          cfg.Logger,
		OnChange:        h.changed.Broadcast,
		OnRollback:      h.fail,
		Clock:           cfg.Env.Clock,
		SnapshotEntries: cfg.Env.SnapshotEntries,
		Gauge:           cfg.Env.Gauge,
		OnLogWrite:      cfg.Env.OnLogWrite,
		LogFS:           h.shortage.PebbleFS(cfg.fileSystems().Log),
		FS:              raftnode.WaitingFS(cfg.fileSystems().Engine, h.shortage),
	}
}

// fail stops the node after a fatal error.
func (h *Host) fail(err error) {
	if h.ctx.Err() == nil {
		h.Disconnect()
		h.listener.Fail(h.recordFailure(err))
	}
}

// recordFailure returns a fatal error in its public form. It marks a directory that was
// rolled back, because the proof may be unavailable after a restart.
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
	h.cancel()
	if server := h.relay.Load(); server != nil {
		server.Stop()
	}
	if h.gate != nil {
		h.gate.Stop()
	}
}

// Close implements protocol.Host. It has no time limit, and blocks for as long as the
// disk is full or stalled. The directory is unlocked last, when nothing uses it.
func (h *Host) Close() (err error) {
	h.cancel()
	if h.node() == nil {
		h.loops.Wait() // one of them may be starting Raft
	}
	if server := h.relay.Load(); server != nil {
		server.Stop()
	}
	if node := h.node(); node != nil {
		err = node.Close()
	}
	h.loops.Wait()
	for _, c := range h.closers {
		err = errors.Join(err, c.Close())
	}
	if h.gate != nil {
		h.gate.Close()
	}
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
	// The identity file matched, so the directory mixes files of different nodes.
	{raftnode.ErrDeployment, datadir.ErrCorrupt},
	{raftnode.ErrIdentity, datadir.ErrCorrupt},
}

// explain classifies a storage error and tells a cluster member how to repair corruption.
// A single node gets no such advice, because it would start again with old tokens.
func (h *Host) explain(err error) error {
	members := len(h.cfg.Peers)
	if h.id != nil && h.id.State().Catalog != nil {
		members = len(h.id.State().Catalog.Members)
	}
	if err = directoryError(h.cfg.Dir, err); errors.Is(err, datadir.ErrCorrupt) && members > 1 {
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
