// Package host implements backend.Host with a local replica of every group.
// It owns the data directory, the stores, the network, the Raft node and the
// server for clients.
package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/admission"
	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/diskspace"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/identity"
	"github.com/palisade-go/palisade/coordinator/internal/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/relay"
	"github.com/palisade-go/palisade/coordinator/internal/routing"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/statemachine/pebblestore"
	"github.com/palisade-go/palisade/transport"
)

// CloseTimeout is how long Close waits for Dragonboat to stop.
const CloseTimeout = raftnode.CloseTimeout

// ErrInvalid is returned when the Raft node rejects the configuration.
var ErrInvalid = raftnode.ErrInvalid

// Config configures a Host. It mirrors a validated coordinator.Config.
type Config struct {
	Dir             string
	Cluster         string
	Node            statemachine.NodeID
	Peers           map[statemachine.NodeID]string
	Owner           statemachine.Owner
	Listen          string // empty if the node has no network
	ClientLimits    relay.Limits
	TLS             transport.TLS
	Groups          int
	Epoch           uint64
	ElectionTimeout time.Duration
	Logger          *slog.Logger // must not block
	Env             hooks.Env

	// WrapRejection converts a rejected handshake into the error that the Host
	// logs and reports.
	WrapRejection func(*transport.RejectedError) error
}

// Host runs the local replicas. It implements backend.Host.
type Host struct {
	cfg   Config
	id    *identity.Identity
	store *pebblestore.Store
	relay *relay.Server
	// Set by Start.
	node        *raftnode.Node
	startErr    error
	gate        *admission.Gate // nil if the node has no network
	network     io.Closer       // nil if a test supplied the network
	stopProbing func()
	dialer      transport.StreamDialer
	started     atomic.Bool
}

// Open locks the data directory and opens the state store, creating both if
// necessary. It does not contact other nodes.
func Open(ctx context.Context, cfg Config) (*Host, error) {
	h := &Host{cfg: cfg, stopProbing: func() {}}

	// These checks come first so that a failure leaves the directory untouched.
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
	h.id, err = identity.Open(cfg.Dir, cfg.Node, identity.Bootstrap{
		Cluster: cfg.Cluster, Members: slices.Sorted(maps.Keys(cfg.Peers)), Groups: cfg.Groups,
		Slots: routing.Slots, Hash: routing.Hash, Epoch: cfg.Epoch, Engine: raftnode.EngineConstants,
	})
	if err != nil {
		return nil, err
	}
	if h.id.JustMigrated {
		cfg.Logger.Warn("data directory migrated to a new epoch; a cluster that replaces this one needs a higher Config.Epoch",
			"node", cfg.Node, "epoch", h.id.Bootstrap.Epoch, "archive", filepath.Join(cfg.Dir, identity.ArchiveDir))
	}
	h.store, err = pebblestore.Open(filepath.Join(cfg.Dir, identity.MachinesDir), pebblestore.Options{FS: cfg.Env.StoreFS, Logger: cfg.Logger})
	if err != nil {
		return nil, errors.Join(directoryError(cfg.Dir, err), h.id.Close())
	}
	h.relay = relay.NewServer(h, h.Cluster(), cfg.ClientLimits, cfg.Logger.With("node", cfg.Node))
	return h, nil
}

// Cluster implements backend.Host.
func (h *Host) Cluster() backend.Cluster {
	b := h.id.Bootstrap
	return backend.Cluster{ID: b.Sum(), Epoch: b.Epoch, Groups: b.Groups, ElectionTimeout: h.cfg.ElectionTimeout, Members: h.cfg.Peers}
}

// Start implements backend.Host.
func (h *Host) Start(sink func(statemachine.GroupID) backend.Sink, onFatal func(error)) error {
	network, err := h.openNetwork(onFatal)
	if err != nil {
		return err
	}
	if h.node, h.startErr = raftnode.Open(h.nodeConfig(network, sink)); h.startErr != nil {
		return directoryError(h.cfg.Dir, h.startErr)
	}
	// Admission comes last, so an admitted directory always has Raft logs.
	if h.gate == nil {
		return h.id.Peers.Admit()
	}
	h.started.Store(true)
	h.startProbing(network)
	return nil
}

func (h *Host) nodeConfig(network transport.Network, sink func(statemachine.GroupID) backend.Sink) raftnode.Config {
	cfg, bootstrap := h.cfg, h.id.Bootstrap
	if h.gate != nil {
		network = h.gate.Network(network)
	}
	listen := cfg.Listen
	if !h.usesTCP() {
		listen = cfg.Peers[cfg.Node]
	}
	return raftnode.Config{
		Node:         cfg.Node,
		Owner:        cfg.Owner,
		Members:      bootstrap.Members,
		Groups:       cfg.Groups,
		Dir:          filepath.Join(h.id.Dir, identity.RaftDir),
		DeploymentID: bootstrap.DeploymentID(),
		HostID:       func(n statemachine.NodeID) string { return identity.HostID(cfg.Cluster, n) },
		Resolve:      h.resolve,
		Address:      cfg.Peers[cfg.Node],
		Listen:       listen,
		Unreachable:  func(n statemachine.NodeID) bool { return h.gate != nil && h.gate.Unreachable(n) },
		Network:      network,
		Store:        h.store,
		Bootstrap: func(g statemachine.GroupID) statemachine.Bootstrap {
			return statemachine.Bootstrap{Group: g, Epoch: bootstrap.Epoch}
		},
		Bootstrapped:    h.id.Peers.Admitted(),
		ElectionTimeout: cfg.ElectionTimeout,
		Logger:          cfg.Logger,
		Sink:            sink,
		Clock:           cfg.Env.Clock,
		SnapshotEntries: cfg.Env.SnapshotEntries,
		Gauge:           cfg.Env.Gauge,
		LogFS:           cfg.Env.LogFS,
		FS:              cfg.Env.EngineFS,
	}
}

// Close implements backend.Host. If Dragonboat does not stop in time, it may
// still use the store, so the store stays open and the directory stays locked.
func (h *Host) Close() error {
	h.relay.Stop()
	var err error
	if h.node != nil {
		err = h.node.Close()
	}
	h.stopProbing()
	if errors.Is(err, raftnode.ErrStillRunning) || errors.Is(h.startErr, raftnode.ErrStillRunning) {
		return err
	}
	if h.network != nil {
		err = errors.Join(err, h.network.Close())
	}
	return errors.Join(err, h.store.Close(), h.id.Close())
}

// directoryErrors classifies storage errors. The first match wins, because data
// in a newer format may also look corrupt.
var directoryErrors = []struct{ cause, class error }{
	{raftnode.ErrLocked, identity.ErrInUse},
	{pebblestore.ErrInUse, identity.ErrInUse},
	{statemachine.ErrUnsupportedVersion, identity.ErrFormat},
	{pebblestore.ErrFormat, identity.ErrFormat},
	{raftnode.ErrLogStore, identity.ErrFormat},
	{raftnode.ErrEngineSettings, identity.ErrFormat},
	{statemachine.ErrMalformed, identity.ErrCorrupt},
	{pebblestore.ErrCorrupt, identity.ErrCorrupt},
	{raftnode.ErrCorrupt, identity.ErrCorrupt},
	{raftnode.ErrTorn, identity.ErrCorrupt},
	// The identity file matched, so the directory mixes files of different nodes.
	{raftnode.ErrDeployment, identity.ErrCorrupt},
	{raftnode.ErrIdentity, identity.ErrCorrupt},
}

func directoryError(dir string, err error) error {
	for _, e := range directoryErrors {
		if errors.Is(err, e.cause) {
			return fmt.Errorf("%w: %s: %w", e.class, dir, err)
		}
	}
	return err
}
