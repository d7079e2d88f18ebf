// Package relay serves a member's replicas to other processes, in the protocol of package wire.
//
// The [Server] checks each batch, and then forwards, delays or drops it. It never renews,
// renumbers or retries one, so to the lock protocol it is just a network. Closing a connection
// ends no lease.
package relay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/routing"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Limits bounds the resources that clients can use. See member.ClientLimits.
type Limits struct {
	MaxConnections int
	MaxSessions    int
	MaxBytes       int
}

const (
	// maxBufferedBytes bounds the memory for the requests in progress and the unsent
	// responses of all connections. Above it, the largest consumer is disconnected.
	maxBufferedBytes = 256 << 20

	// maxEvaluating is the capacity of Server.evaluating.
	maxEvaluating = 4

	// The limit on warnings about clients, which could otherwise flood the log.
	logsPerSecond = 1
	logBurst      = 10
)

// Server serves a member's replicas to other processes. It does not trust them.
type Server struct {
	replicas protocol.Replicas
	cluster  protocol.Cluster // as of NewServer
	latest   atomic.Pointer[protocol.Cluster]
	limits   Limits
	logger   *slog.Logger
	logLimit *rate.Limiter

	ctx        context.Context // canceled by Stop, under mu
	cancel     context.CancelFunc
	describers map[bool]*describer // by AdminRequest.Stale

	buffered    atomic.Int64 // estimated memory of all connections; see serverConn.charge
	maxBuffered int64
	// evaluating limits the number of read results that are being built. Their size
	// is not known, and so not counted in buffered, until they are encoded.
	evaluating chan struct{}
	indexing   chan struct{}   // a lock; see serverConn.indexKeys
	attaching  []chan struct{} // locks, indexed by group - 1; see serverConn.attach
	windows    []windows       // indexed by group - 1

	mu       sync.Mutex
	conns    map[*serverConn]struct{}
	attached map[statemachine.Owner]*serverConn // see setAttached
	byName   map[string]int                     // client connections, by certificate name
	clients  int                                // sum of byName
}

// NewServer returns a Server. The logger must not block.
func NewServer(replicas protocol.Replicas, cluster protocol.Cluster, limits Limits, logger *slog.Logger) *Server {
	// Storage stalls if it cannot open a file, so clients get at most a third of the file
	// descriptors. Pending handshakes in the transport can use a quarter.
	if files, err := osutil.FileLimit(); err == nil {
		limits.MaxConnections = min(limits.MaxConnections, int(min(files/3, math.MaxInt32)))
	}
	s := &Server{
		replicas:    replicas,
		cluster:     cluster,
		limits:      limits,
		logger:      logger,
		logLimit:    rate.NewLimiter(logsPerSecond, logBurst),
		describers:  map[bool]*describer{false: {}, true: {}},
		maxBuffered: maxBufferedBytes,
		evaluating:  make(chan struct{}, maxEvaluating),
		indexing:    make(chan struct{}, 1),
		conns:       map[*serverConn]struct{}{},
		attached:    map[statemachine.Owner]*serverConn{},
		byName:      map[string]int{},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.latest.Store(&cluster)
	for range cluster.Groups {
		s.windows = append(s.windows, newWindows())
		s.attaching = append(s.attaching, make(chan struct{}, 1))
	}
	return s
}

// SetCluster sends a changed description of the cluster to all peers. It does not block.
func (s *Server) SetCluster(cluster protocol.Cluster) {
	s.latest.Store(&cluster)
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	for _, c := range conns {
		// Queue at most one description for each connection. It reads the latest one when it is
		// written, so it also covers the changes that happen until then.
		if !c.clusterQueued.Swap(true) {
			c.respond(outgoing{evaluate: func(r *wire.Response) error {
				c.clusterQueued.Store(false)
				r.Cluster = s.latest.Load()
				return nil
			}})
		}
	}
}

// Serve handles one connection and returns when it ends.
func (s *Server) Serve(request *transport.Request) {
	c := newServerConn(s, request.Peer)
	err := c.readHello(request.Data)
	if err == nil {
		err = s.add(c)
	}
	if err != nil {
		Refuse(request, err)
		s.log(c, err)
		return
	}
	defer s.remove(c)
	c.serve(request)
	s.log(c, context.Cause(c.ctx))
}

// Refuse tells the peer why it cannot be served at the moment. It does not reject the handshake,
// because a client gives up when its seeds reject it.
func Refuse(request *transport.Request, reason error) {
	_, _ = request.Accept(wire.Encode(wire.Welcome{Error: reason.Error()}))
}

// Stop closes all connections and refuses new ones. It does not block.
func (s *Server) Stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancel()
	for c := range s.conns {
		c.close(errStopped)
	}
}

// Clients returns the number of connected clients.
func (s *Server) Clients() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clients
}

var (
	errStopped  = errors.New("member is stopping")
	errReplaced = errors.New("replaced by another connection")
	errBehind   = errors.New("replica was replaced and is catching up")
	errLimit    = errors.New("limit exceeded")
)

// log reports a connection that ended through the peer's fault.
func (s *Server) log(c *serverConn, cause error) {
	peersFault := errors.Is(cause, wire.ErrProtocol) || errors.Is(cause, wire.ErrUnsupported) || errors.Is(cause, errLimit)
	if peersFault && s.logLimit.Allow() {
		s.logger.Warn("closed client connection", "client", c.process.Client, "instance", c.process.Instance, "peer", c.process.Node, "cause", cause)
	}
}

// add registers a connection, or returns why it must be refused. The connections of members count
// against no limit.
func (s *Server) add(c *serverConn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return errStopped
	}
	if c.process.IsClient() {
		name := c.process.Client
		// If one application opened every connection, no other client could connect, not even
		// an operator's. A name's own connections therefore count twice, which limits it to half
		// of what the other names leave.
		if s.clients+s.byName[name] >= s.limits.MaxConnections {
			return fmt.Errorf("%w: member has %d client connections, %d of them from %q: raise ClientLimits.MaxConnections and the open file limit",
				errLimit, s.clients, s.byName[name], name)
		}
		s.clients++
		s.byName[name]++
	}
	s.conns[c] = struct{}{}
	return nil
}

func (s *Server) remove(c *serverConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	if s.attached[c.owner] == c {
		delete(s.attached, c.owner)
	}
	if c.process.IsClient() {
		name := c.process.Client
		s.clients--
		s.byName[name]--
		if s.byName[name] == 0 {
			delete(s.byName, name)
		}
	}
}

// setAttached makes c the owner's attached connection. It returns false if c is closed.
//
// An owner has one subscription for each group, so an attach on c takes it from any other
// connection. If that one stayed open, the process could wait there for events that never come.
// setAttached closes it, which makes the process attach again.
func (s *Server) setAttached(c *serverConn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.ctx.Err() != nil {
		return false
	}
	if other := s.attached[c.owner]; other != nil && other != c {
		other.close(errReplaced)
	}
	s.attached[c.owner] = c
	return true
}

// enforceBufferLimit closes the largest connections until the total is within the
// limit.
func (s *Server) enforceBufferLimit() {
	for s.buffered.Load() > s.maxBuffered {
		var largest *serverConn
		var most int64
		s.mu.Lock()
		for c := range s.conns {
			if n := c.buffered.Load(); n > most {
				largest = c
				most = n
			}
		}
		if largest != nil && s.buffered.Load() > s.maxBuffered {
			largest.close(fmt.Errorf("%w: client buffers are full, and this connection uses %d bytes", errLimit, most))
		}
		s.mu.Unlock()
	}
}

// checkBatch returns the log entry for a proposal, or an error if the peer may not propose it.
// Empty data asks to open a session. The server builds that entry itself, so that the peer cannot
// choose its own identity or limits.
func (s *Server) checkBatch(owner statemachine.Owner, p statemachine.Process, group statemachine.GroupID, data []byte) ([]byte, error) {
	if len(data) == 0 {
		open := protocol.MemberSession(owner, p.Node)
		if p.IsClient() {
			open.Process = p
			open.MaxSessions = uint64(s.limits.MaxSessions)
			open.MaxBytes = uint64(max(1, s.limits.MaxBytes/s.cluster.Groups))
		}
		return protocol.OpenBatch(open), nil
	}
	batch, err := statemachine.DecodeBatch(data)
	switch {
	case err != nil:
		return nil, err
	case batch.Session == 0: // marks a batch that only members build, for commands such as Expire
		return nil, errors.New("control batch")
	case batch.Owner != owner: // the state machine checks that this owner has the session
		return nil, errors.New("batch of another owner")
	}
	for _, c := range batch.Commands {
		switch c := c.(type) {
		case statemachine.Acquire:
			// The leader checks for expiry more often the shorter a duration is, so a tiny one
			// would keep it busy. The bound is that of the shortest election timeout and not of
			// this member's, because the peer may have learned a shorter one from another member.
			shortest := protocol.MinTTL(protocol.MinElectionTimeout)
			if c.TTL < shortest || c.TTL > s.cluster.MaxTTL || c.MaxHold != 0 && c.MaxHold < shortest {
				return nil, fmt.Errorf("TTL %v or max hold %v is out of range", c.TTL, c.MaxHold)
			}
			// A recovery forgets all lock-delays, and waits long enough for the longest allowed
			// one to elapse. With a longer one, the key could be granted too early.
			if c.LockDelay > catalog.MaxLockDelay(s.cluster.MaxTTL) {
				return nil, fmt.Errorf("lock-delay %v is out of range", c.LockDelay)
			}
			// Groups do not know about each other's keys. If this one granted a key of another
			// group, that group could grant it as well, and the key would have two holders.
			for _, claim := range c.Claims {
				if routing.Group(claim.Key, s.cluster.Groups) != group {
					return nil, fmt.Errorf("key does not belong to group %d", group)
				}
			}
		case statemachine.Cancel, statemachine.Release, statemachine.Uncache, statemachine.CloseSession:
			// Allowed. These affect only the requests of the batch's own session.
		default:
			return nil, fmt.Errorf("command %T is not allowed", c)
		}
	}
	return data, nil
}
