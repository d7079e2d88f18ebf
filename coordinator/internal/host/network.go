package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/admission"
	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/identity"
	"github.com/palisade-go/palisade/coordinator/internal/relay"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// protocol is the range of frame payload versions that this build supports.
var protocol = transport.Versions{Lowest: 2, Highest: 2}

// probeInterval is how often a reachable peer is probed with a handshake.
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
	if inUse := identity.CheckFree(h.cfg.Dir); inUse != nil {
		err = fmt.Errorf("%w; %w", err, inUse)
	}
	return fmt.Errorf("check Listen, or this node's address in Peers: %w", err)
}

// openNetwork returns the node's network. If the node listens, it also creates
// the admission gate and the dialer.
func (h *Host) openNetwork(onFatal func(error)) (transport.Network, error) {
	hello := transport.Hello{
		ClusterID: h.id.Bootstrap.Sum(), Bootstrap: h.id.Bootstrap.Encode(), Node: uint64(h.id.Node),
		Directory: h.id.Directory, Incarnation: uint64(h.id.Incarnation), BootID: h.id.BootID, Protocol: protocol,
	}
	if h.cfg.Listen == "" {
		memory := transport.NewMemory(0)
		h.network = memory
		return memory.Join(transport.Endpoint{Self: hello})
	}
	h.gate = admission.New(admission.Config{
		Self:          hello,
		Addresses:     h.cfg.Peers,
		Peers:         h.id.Peers,
		RetryInterval: h.cfg.ElectionTimeout / 4,
		ProbeInterval: probeInterval,
		Logger:        h.cfg.Logger.With("node", h.cfg.Node),
		Explain:       h.rejectionError,
		Fail:          func(r *transport.RejectedError) { onFatal(h.rejectionError(r)) },
	})
	endpoint := h.gate.Endpoint()
	endpoint.Cluster, endpoint.Serve = h.cfg.Cluster, h.serve
	self := transport.Identity{Cluster: h.cfg.Cluster, Node: uint64(h.cfg.Node)}
	if !h.usesTCP() {
		h.dialer = h.cfg.Env.Dialer(self)
		return h.cfg.Env.Network(endpoint)
	}
	var err error
	if h.dialer, err = transport.NewDialer(self, h.cfg.TLS, h.cfg.Logger); err != nil {
		return nil, err
	}
	tcp, err := transport.NewTCP(transport.TCPConfig{Endpoint: endpoint, TLS: h.cfg.TLS, Logger: h.cfg.Logger})
	if err != nil {
		return nil, err
	}
	h.network = tcp
	return tcp, nil
}

var errNotAdmitted = errors.New("member is still starting (a new cluster waits for all its members)")

// serve handles a connection from a client or from another member's router.
func (h *Host) serve(stream transport.Stream) {
	node := statemachine.NodeID(stream.Peer().Node)
	switch _, err := h.resolve(node); {
	case node != 0 && err != nil:
		relay.Refuse(stream, err)
	case !h.started.Load() || !h.gate.Admitted():
		relay.Refuse(stream, errNotAdmitted)
	default:
		h.relay.Serve(stream)
	}
}

// DialStream implements transport.StreamDialer. It fails until the node is admitted.
func (h *Host) DialStream(ctx context.Context, to string) (transport.Stream, error) {
	if !h.gate.Admitted() {
		return nil, errNotAdmitted
	}
	return h.dialer.DialStream(ctx, to)
}

func (h *Host) startProbing(network transport.Network) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { h.gate.Run(ctx, network) })
	h.stopProbing = func() {
		cancel()
		wg.Wait()
	}
}

func (h *Host) resolve(n statemachine.NodeID) (string, error) {
	address, ok := h.cfg.Peers[n]
	if !ok {
		return "", fmt.Errorf("node %d is not a member", n)
	}
	return address, nil
}

// rejectionError wraps r. For a cluster mismatch it lists the settings that
// differ.
func (h *Host) rejectionError(r *transport.RejectedError) error {
	detailed := *r
	if version := r.Peer.Protocol.Highest; r.Code == transport.CodeCluster && version < protocol.Lowest && version > 0 {
		// An old binary reports the epoch of a migrated directory as a cluster mismatch.
		detailed.Code = transport.CodeProtocol
		detailed.Reason = fmt.Sprintf("node %d supports protocol versions up to %d, this node needs %d", r.Peer.Node, version, protocol.Lowest)
	} else if theirs, err := identity.DecodeBootstrap(r.Peer.Bootstrap); err == nil && r.Code == transport.CodeCluster {
		var diffs []string
		for _, d := range h.id.Bootstrap.Compare(theirs) {
			diffs = append(diffs, fmt.Sprintf("%s is %s here and %s there", d.Field, d.Ours, d.Theirs))
		}
		detailed.Reason = cmp.Or(strings.Join(diffs, ", "), r.Reason)
		ours := h.id.Bootstrap.Epoch
		if higher := max(ours, theirs.Epoch); len(diffs) == 1 && higher == min(ours, theirs.Epoch)+1 {
			detailed.Reason += fmt.Sprintf(" (if an upgrade raised the epoch and one node started with an empty data directory, "+
				"empty that directory again and set Config.Epoch to %d)", higher)
		}
	}
	return h.cfg.WrapRejection(&detailed)
}

// Health implements backend.Host.
func (h *Host) Health() backend.Health {
	free, _ := h.node.DiskSpace() // Accepting reports the error
	health := backend.Health{Incarnation: uint64(h.id.Incarnation), Clients: h.relay.Clients(), DiskFreeBytes: free, Admitted: true}
	if h.gate == nil {
		return health
	}
	health.Admitted = h.gate.Admitted()
	for _, p := range h.gate.PeerStates() {
		var rejected *transport.RejectedError
		if errors.As(p.Err, &rejected) {
			p.Err = h.rejectionError(rejected)
		}
		health.Peers = append(health.Peers, backend.Peer{Node: p.Node, Address: h.cfg.Peers[p.Node], Reachable: p.Accepted, Err: p.Err})
	}
	return health
}

// Disconnect implements backend.Host. The replicas stop voting.
func (h *Host) Disconnect() {
	h.relay.Stop()
	if h.gate != nil {
		h.gate.Stop()
	}
}
