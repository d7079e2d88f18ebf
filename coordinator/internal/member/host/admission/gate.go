package admission

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/transport"
)

// isPermanent reports whether a rejection with this code stops the rejected node.
func isPermanent(code transport.Code) bool {
	return code == protocol.CodeStaleDataDir || code == protocol.CodeDuplicateNode
}

// Config configures a Gate. All fields are required. Except for Dial, its functions
// must not block for long.
type Config struct {
	Identity *datadir.Identity
	// Addresses override those in the catalog. They are also the seeds of a node that is
	// not a member or cannot reach any.
	Addresses map[catalog.NodeID]string
	// Dial opens a stream that the peer passes to Gate.Serve.
	Dial func(ctx context.Context, address string) (transport.Stream, error)
	// RetryInterval is the delay after a failed exchange, and ExchangeInterval the delay
	// after a successful one.
	RetryInterval, ExchangeInterval time.Duration

	// OnCatalog receives a peer's catalog, which may be old or from another cluster.
	OnCatalog func(*catalog.Catalog)
	// OnChange is called when a peer's report or address changes.
	OnChange func()
	// OnDown is called with the time at which a peer's stream closed, once the peer refuses
	// a new one. It is called with the zero time when a later dial or exchange has any other
	// result. Package failover uses this as evidence that a leader's process has exited.
	OnDown func(node catalog.NodeID, closed time.Time)
	// OnRejected is called when a peer proves that this node's directory is a copy.
	OnRejected func(*transport.RejectedError)
	// Explain converts a rejection into the error that the Gate logs and reports.
	Explain func(*transport.RejectedError) error
	Logger  *slog.Logger
}

// Gate exchanges reports and enforces admission for one node. It is safe for
// concurrent use.
type Gate struct {
	cfg    Config
	node   catalog.NodeID
	ctx    context.Context // canceled by Stop
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu    sync.RWMutex
	self  catalog.Report
	peers map[catalog.NodeID]*peer

	receiving sync.RWMutex      // held while raft handles a frame
	raft      transport.Handler // nil while Raft is not running
}

// New returns a Gate for a node with the given report. It contacts no peer until
// Publish is called.
func New(cfg Config, self catalog.Report) *Gate {
	g := &Gate{cfg: cfg, node: cfg.Identity.State().Node, self: self, peers: map[catalog.NodeID]*peer{}}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g
}

// Stop permanently ends all traffic to and from this node. It does not block. Open
// Raft connections fail on their next frame.
func (g *Gate) Stop() { g.cancel() }

// Close stops the Gate and waits for its goroutines. It must not overlap Publish.
func (g *Gate) Close() {
	g.Stop()
	g.wg.Wait()
}

// Admit implements transport.Endpoint.Admit for Raft connections. Directory IDs are
// random, so it also rejects the members of other clusters.
func (g *Gate) Admit(p transport.Peer) error {
	node := catalog.NodeID(p.Node)
	dir := datadir.DirectoryID(p.Directory)
	if node == g.node || !g.cfg.Identity.State().Catalog.Admits(node, dir) {
		return reject(protocol.CodeDirectory, "data directory %s of node %d is not in the catalog", dir, node)
	}
	if r := g.checkStart(node, dir, datadir.Start{Incarnation: p.Incarnation, BootID: p.BootID}); r != nil {
		return r
	}
	return nil
}

// checkStart durably records a start of an admitted directory, or rejects it. It ignores a
// directory that the catalog does not admit, because such a node may still exchange reports.
//
// The record must be durable before the peer is accepted. Suppose that this node accepts start 8
// of a peer, counts its acknowledgments, and crashes without the record. The peer is then
// restored from a copy that was made before start 8. This node would accept it, although it has
// forgotten those acknowledgments.
func (g *Gate) checkStart(node catalog.NodeID, dir catalog.DirectoryID, start datadir.Start) (rejected *transport.RejectedError) {
	if g.ctx.Err() != nil {
		return reject(protocol.CodeFailed, "node %d has stopped", g.node)
	}
	if s := g.cfg.Identity.State(); s.Peers[dir] == start || !s.Catalog.Admits(node, dir) {
		return nil
	}
	err := g.cfg.Identity.Update(func(s *datadir.State) bool {
		before := s.Peers[dir]
		switch {
		case start == before:
			// Another connection from the same process has recorded it since the check above.
		case start.Incarnation < before.Incarnation:
			rejected = reject(protocol.CodeStaleDataDir, "node %d runs from an old copy of its data directory: incarnation %d is older than %d",
				node, start.Incarnation, before.Incarnation)
		case start.Incarnation == before.Incarnation:
			rejected = reject(protocol.CodeDuplicateNode, "incarnation %d of node %d was used by another process with a copy of the same data directory",
				before.Incarnation, node)
		default:
			s.SetPeer(dir, start)
			return true
		}
		return false
	})
	if err != nil {
		g.cfg.Logger.Error("cannot persist peer record", "peer", node, "err", err)
		return reject(protocol.CodeStorage, "cannot persist peer record: %w", err)
	}
	return rejected
}

func reject(code transport.Code, format string, args ...any) *transport.RejectedError {
	err := fmt.Errorf(format, args...)
	return &transport.RejectedError{Code: code, Reason: err.Error(), Err: err}
}

// These errors are routine. They wrap ErrClosed so that the transport does not log them.
var (
	errStopped    = fmt.Errorf("%w: node stopped", transport.ErrClosed)
	errNotStarted = fmt.Errorf("%w: Raft is not running", transport.ErrClosed)
	errOldStart   = fmt.Errorf("%w: peer has restarted or was removed", transport.ErrClosed)
)

// Receive implements transport.Handler for the node's listener.
func (g *Gate) Receive(from transport.Peer, kind transport.Kind, frame []byte) error {
	g.receiving.RLock()
	defer g.receiving.RUnlock()
	s := g.cfg.Identity.State()
	switch {
	case g.ctx.Err() != nil:
		return errStopped
	case s.Peers[datadir.DirectoryID(from.Directory)].BootID != from.BootID:
		return errOldStart
	case g.raft == nil || s.Started == 0:
		// Started is 0 until package host has recorded that the replicas have a log. Suppose that
		// a replica voted before that, and the node then crashed and lost the log. The next start
		// would take the replica for a new one, which could vote a second time in the same term.
		if kind == transport.KindRaft {
			// Drop the frame but keep the connection. After an error the sender would wait before
			// it dials again, which takes longer than Raft needs to repeat a lost message.
			return nil
		}
		return errNotStarted
	}
	return g.raft.Receive(from, kind, frame)
}

// Network returns the network for Raft. It dials through inner, and receives the frames
// that pass g.Receive. Its Listen opens no socket and only registers Raft's handler: the caller
// already listens on inner with g as the handler, because reports are exchanged before Raft runs.
func (g *Gate) Network(inner transport.Network) transport.Network { return raftNetwork{g, inner} }

type raftNetwork struct {
	gate  *Gate
	inner transport.Network
}

// Listen implements transport.Network.
func (n raftNetwork) Listen(_ string, h transport.Handler) (io.Closer, error) {
	n.gate.receiving.Lock()
	defer n.gate.receiving.Unlock()
	n.gate.raft = h
	return n, nil
}

// Close reverses Listen.
func (n raftNetwork) Close() error {
	_, err := n.Listen("", nil)
	return err
}

// Dial implements transport.Network.
func (n raftNetwork) Dial(ctx context.Context, from, to string, kind transport.Kind) (transport.Conn, error) {
	if n.gate.ctx.Err() != nil {
		return nil, errStopped
	}
	conn, err := n.inner.Dial(ctx, from, to, kind)
	n.gate.observeDial(to, err)
	if err != nil {
		return nil, err
	}
	return raftConn{conn, n.gate}, nil
}

// raftConn fails sends after Gate.Stop.
type raftConn struct {
	transport.Conn
	gate *Gate
}

// Send implements transport.Conn.
func (c raftConn) Send(frame []byte) error {
	if c.gate.ctx.Err() != nil {
		return errStopped
	}
	return c.Conn.Send(frame)
}
