package host

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/member/host/admission"
	"github.com/palisade-go/palisade/transport"
)

// wireVersions is the range of frame payload versions that this build supports.
var wireVersions = transport.Versions{Lowest: 1, Highest: 1}

const (
	// exchangeInterval is how often a reachable peer is asked for its report.
	exchangeInterval = 10 * time.Second
	// redialsPerElection is how often an unreachable peer is dialed in an election timeout.
	redialsPerElection = 4
)

func (cfg *Config) usesTCP() bool { return cfg.Env.Network == nil && cfg.Listen != "" }

// checkListen verifies that the listen address is available. Start still fails
// if another process takes the address afterwards.
func (cfg *Config) checkListen(ctx context.Context) error {
	if !cfg.usesTCP() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, transport.DefaultHandshakeTimeout)
	defer cancel()
	err := transport.CheckListen(ctx, cfg.Listen)
	if err == nil {
		return nil
	}
	// A likely cause is that the same node is already running.
	if inUse := datadir.CheckFree(cfg.Dir); inUse != nil {
		err = fmt.Errorf("%w; %w", err, inUse)
	}
	return fmt.Errorf("check Listen, or this node's address in Peers: %w", err)
}

// network owns the node's listener and dialers. It is safe for concurrent use once open has
// returned. If Config.Listen is empty, the node has no peers: nothing dials, and the fields other
// than cfg stay nil.
type network struct {
	cfg *Config

	raft    transport.Network // carries Raft's connections
	dialer  transport.StreamDialer
	closers []io.Closer // the listener, then the TCP transport
}

// open starts listening. It passes Raft's connections and the streams for reports to gate, and
// the streams for the relay to serveRelay. It closes a stream that names another service. Even if
// open fails, close must be called.
func (n *network) open(id *datadir.Identity, gate *admission.Gate, serveRelay func(transport.Stream)) (err error) {
	endpoint := transport.Endpoint{
		Cluster: n.cfg.Cluster,
		Admit:   gate.Admit,
		Serve: func(stream transport.Stream) {
			switch readService(stream) {
			case reportService:
				gate.Serve(stream)
			case relayService:
				serveRelay(stream)
			}
		},
		Self: transport.Hello{
			// The cluster ID may be unknown at this point, so the transport compares only names.
			ClusterID:   sha256.Sum256([]byte(n.cfg.Cluster)),
			Node:        uint64(n.cfg.Node),
			Directory:   id.State().RawDirectory(),
			Incarnation: id.Incarnation,
			BootID:      id.BootID,
			Protocol:    wireVersions,
		},
	}
	self := transport.Identity{Cluster: n.cfg.Cluster, Node: uint64(n.cfg.Node)}
	address := n.cfg.Peers[n.cfg.Node]
	switch {
	case n.cfg.Listen == "":
		return nil
	case n.cfg.usesTCP():
		address = n.cfg.Listen
		err = n.openTCP(self, endpoint)
	default: // a test has supplied the network
		n.dialer = n.cfg.Env.Dialer(self)
		n.raft, err = n.cfg.Env.Network(endpoint)
	}
	if err != nil {
		return err
	}
	listener, err := n.raft.Listen(address, gate)
	if err == nil {
		n.closers = slices.Insert(n.closers, 0, listener)
	}
	return err
}

func (n *network) openTCP(self transport.Identity, endpoint transport.Endpoint) error {
	tcp, err := transport.NewTCP(transport.TCPConfig{Endpoint: endpoint, TLS: n.cfg.TLS, Logger: n.cfg.Logger})
	if err != nil {
		return err
	}
	n.raft = tcp
	n.closers = append(n.closers, tcp)
	n.dialer, err = transport.NewDialer(self, n.cfg.TLS, n.cfg.Logger)
	return err
}

func (n *network) close() (err error) {
	for _, c := range n.closers {
		err = errors.Join(err, c.Close())
	}
	return err
}

// The first frame of a stream between two nodes names its protocol.
const (
	reportService = "reports/1"
	relayService  = "relay"

	maxServiceBytes = 64
)

// dial opens a stream to a service of another node.
func (n *network) dial(ctx context.Context, to, service string) (transport.Stream, error) {
	stream, err := n.dialer.DialStream(ctx, to)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = stream.Close() })()
	if err := stream.Send([]byte(service)); err != nil {
		return nil, errors.Join(err, stream.Close())
	}
	return stream, nil
}

// readService returns the service for which a stream was opened, or "" if the stream fails. The
// peer is a client, or a node that need not be a member.
func readService(stream transport.Stream) string {
	if stream.Peer().Node == 0 {
		return relayService // a client has no node ID, and does not name its only service
	}
	timeout := time.AfterFunc(transport.DefaultHandshakeTimeout, func() { _ = stream.Close() })
	defer timeout.Stop()
	service, _ := stream.Receive(maxServiceBytes)
	return string(service)
}
