package host

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/member/host/admission"
	"github.com/palisade-go/palisade/coordinator/internal/member/relay"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// wireVersions is the range of frame payload versions that this build supports.
var wireVersions = transport.Versions{Lowest: 1, Highest: 1}

// probeInterval is how often a reachable peer is probed.
const probeInterval = 10 * time.Second

func (h *Host) usesTCP() bool { return h.cfg.Env.Network == nil && h.cfg.Listen != "" }

// checkListen verifies that the listen address is available. Start still fails
// if another process takes the address afterwards.
func (h *Host) checkListen(ctx context.Context) error {
	if !h.usesTCP() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, transport.DefaultHandshakeTimeout)
	defer cancel()
	err := transport.CheckListen(ctx, h.cfg.Listen)
	if err == nil {
		return nil
	}
	// A likely cause is that the same node is already running.
	if inUse := datadir.CheckFree(h.cfg.Dir); inUse != nil {
		err = fmt.Errorf("%w; %w", err, inUse)
	}
	return fmt.Errorf("check Listen, or this node's address in Peers: %w", err)
}

// openNetwork creates the admission gate and starts listening.
func (h *Host) openNetwork() (err error) {
	h.gate = admission.New(admission.Config{
		Identity:  h.id,
		Addresses: h.cfg.Peers,
		Dial: func(ctx context.Context, to string) (transport.Stream, error) {
			return h.dialService(ctx, to, reportService)
		},
		RetryInterval: h.cfg.ElectionTimeout / 4,
		ProbeInterval: probeInterval,
		OnCatalog:     h.offer,
		OnChange:      h.changed.Broadcast,
		OnDown:        func(node statemachine.NodeID, closed time.Time) { h.node().SetPeerDown(node, closed) },
		OnRejected: func(r *transport.RejectedError) {
			h.fail(fmt.Errorf("%w: %w", protocol.ErrRolledBack, h.cfg.WrapRejection(r)))
		},
		Explain: h.cfg.WrapRejection,
		Logger:  h.log,
	}, h.report())
	// The cluster ID may be unknown at this point, so the transport compares only names.
	endpoint := transport.Endpoint{Cluster: h.cfg.Cluster, Serve: h.serve, Admit: h.gate.Admit, Self: transport.Hello{
		ClusterID: sha256.Sum256([]byte(h.cfg.Cluster)), Node: uint64(h.cfg.Node), Directory: h.id.State().RawDirectory(),
		Incarnation: h.id.Incarnation, BootID: h.id.BootID, Protocol: wireVersions,
	}}
	self, listen := transport.Identity{Cluster: h.cfg.Cluster, Node: uint64(h.cfg.Node)}, h.cfg.Peers[h.cfg.Node]
	switch {
	case h.cfg.Listen == "":
		return nil // the node has no peers, so nothing dials
	case h.usesTCP():
		listen, err = h.cfg.Listen, h.openTCP(self, endpoint)
	default:
		h.dialer = h.cfg.Env.Dialer(self)
		h.network, err = h.cfg.Env.Network(endpoint)
	}
	if err != nil {
		return err
	}
	listener, err := h.network.Listen(listen, h.gate)
	if err == nil {
		h.closers = slices.Insert(h.closers, 0, listener)
	}
	return err
}

func (h *Host) openTCP(self transport.Identity, endpoint transport.Endpoint) error {
	tcp, err := transport.NewTCP(transport.TCPConfig{Endpoint: endpoint, TLS: h.cfg.TLS, Logger: h.cfg.Logger})
	if err != nil {
		return err
	}
	h.network, h.closers = tcp, append(h.closers, tcp)
	h.dialer, err = transport.NewDialer(self, h.cfg.TLS, h.cfg.Logger)
	return err
}

// The first frame of a stream between two nodes names its protocol.
const (
	reportService = "reports/1"
	relayService  = "relay"

	maxServiceBytes = 64
)

// DialStream implements transport.StreamDialer for the node's router.
func (h *Host) DialStream(ctx context.Context, to string) (transport.Stream, error) {
	return h.dialService(ctx, to, relayService)
}

func (h *Host) dialService(ctx context.Context, to, service string) (transport.Stream, error) {
	stream, err := h.dialer.DialStream(ctx, to)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = stream.Close() })()
	if err := stream.Send([]byte(service)); err != nil {
		return nil, errors.Join(err, stream.Close())
	}
	return stream, nil
}

var errNotRunning = errors.New("member is starting or stopping")

// serve handles a stream from a client or a node. The node need not be a member.
func (h *Host) serve(stream transport.Stream) {
	service := []byte(relayService)
	if stream.Peer().Node != 0 {
		timeout := time.AfterFunc(transport.DefaultHandshakeTimeout, func() { _ = stream.Close() })
		service, _ = stream.Receive(maxServiceBytes)
		timeout.Stop()
	}
	switch string(service) {
	case reportService:
		h.gate.Serve(stream)
	case relayService:
		if err := h.memberErr(h.id.State()); err != nil || h.node() == nil || h.ctx.Err() != nil {
			relay.Refuse(stream, cmp.Or(err, errNotRunning))
		} else {
			h.relay.Load().Serve(stream)
		}
	}
}

// Health implements protocol.Host.
func (h *Host) Health() protocol.Health {
	free, _ := h.node().DiskSpace() // Accepting reports the error
	err := h.memberErr(h.id.State())
	health := protocol.Health{Incarnation: h.id.Incarnation, DiskFreeBytes: free, Slow: h.node().Slow(), Admitted: err == nil, MemberErr: err, Peers: h.gate.Peers()}
	if server := h.relay.Load(); server != nil {
		health.Clients = server.Clients()
	}
	return health
}
