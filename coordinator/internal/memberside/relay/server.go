// Package relay serves a member's replicas to other processes, in the protocol of package wire.
//
// The [Server] checks each batch, and then forwards, delays, truncates or drops it; see queue.go.
// It never renews, renumbers or retries one, and a process learns the outcome only from the log.
// Closing a connection ends no lease.
//
// Everything that connections share is divided among their tenants, with package fair.
// A read or proposal that waits for its turn never holds up the connection's reader or
// writer, because the process's renewals and their confirmations pass through those.
//
// Taking turns bounds the work that is ahead of a request at one slot. It does not help in the
// schedulers of Go and the kernel, where every request waits while the processors are busy. The
// limits in rate.go are for that.
//
// # Policies
//
// A member enforces the policies of its own file, which can differ from those of others. It does
// not answer a forbidden Acquire itself, but replaces it with [statemachine.Deny]. Suppose that two
// copies of a batch pass members with different policies. If one member answered with a denial
// while the other's copy committed, the process would have two results for one request. With Deny,
// the only result comes from the log.
//
// The right to lock a key includes the right to read it, so events need no filter for keys. A
// client also checks its calls against its own policy, but enforcement does not depend on that.
//
// The Server closes and refuses the connections of a denied tenant. Once all members do, its leases
// expire like those of a crashed process.
package relay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/statemachine"
)

// Limits bounds the resources that clients can use. See member.ClientLimits.
type Limits struct {
	MaxConnections int
	MaxSessions    int
	MaxBytes       int
	MaxWatches     int
}

// PerGroup returns the limits that apply in each group of a cluster.
func (l Limits) PerGroup(groups int) statemachine.Limits {
	return statemachine.Limits{Sessions: uint64(l.MaxSessions), Bytes: uint64(max(1, l.MaxBytes/groups))}
}

const (
	// The documented limit of 128 MiB for the traffic of all connections has three parts.
	//
	// maxReceivingBytes is for the frames that are arriving, and maxBufferedBytes for the requests
	// in progress and the unsent responses. They are separate because they need different rules for
	// which connection to close; see fair.Budget. The rest is for the batches that are being
	// decoded, each of which can take about 4 MiB.
	maxReceivingBytes = 24 << 20
	maxBufferedBytes  = 96 << 20
	maxDecoding       = 2

	// connsPerMember is the number of connections that a member may have regardless of
	// Limits.MaxConnections. It needs one, but those that it has abandoned take seconds to end.
	connsPerMember = 8

	// maxEvaluating is the highest capacity of Server.evaluating; see evaluationSlots.
	maxEvaluating = 4

	// The limit on warnings about clients, which could otherwise flood the log.
	logsPerSecond = 1
	logBurst      = 10
)

// Server serves a member's replicas to other processes. It does not trust them.
type Server struct {
	// MaxTTL is the member's own setting, which applies in addition to the cluster's. It must not
	// change after the first call of Serve.
	MaxTTL time.Duration
	// Lose is hooks.Env.Lose. It must not change after the first call of Serve either.
	Lose hooks.LoseFunc
	// Scheduling is hooks.Env.Scheduling, or nil. The same applies to it.
	Scheduling *clock.SchedulingMonitor

	replicas    protocol.Replicas
	cluster     protocol.Cluster // as of NewServer
	latest      atomic.Pointer[protocol.Cluster]
	limits      Limits
	logger      *slog.Logger
	logLimit    *rate.Limiter
	noticeLimit *rate.Limiter
	seed        maphash.Seed // identifies the copies of a batch
	secret      wire.Secret  // see policy.Policy.Redact

	ctx        context.Context // canceled by Stop, under mu
	cancel     context.CancelFunc
	describers map[bool]*describer // by AdminRequest.Stale

	receiving   *fair.Budget
	buffered    *fair.Budget
	connections *fair.Quota     // except those in byMember
	watches     *fair.Quota     // except those of members
	decoding    *fair.Semaphore // see proposer.propose
	// evaluating limits the number of read results that are being built. Their size
	// is not known, and so not counted in buffered, until they are encoded.
	evaluating *fair.Semaphore
	attaching  []*fair.Semaphore // locks, indexed by group - 1; see serverConn.attach
	scheduler  *scheduler

	mu       sync.Mutex
	access   policy.Rules
	rates    map[fair.Tenant]*rates
	conns    map[*serverConn]struct{}
	attached map[statemachine.Owner]*serverConn // see setAttached
	byMember map[statemachine.NodeID]int        // see connsPerMember
	byClient map[statemachine.Owner]int         // the number of connections of each client process
}

// NewServer returns a Server. The logger must not block.
func NewServer(replicas protocol.Replicas, cluster protocol.Cluster, limits Limits, logger *slog.Logger) *Server {
	// Storage stalls if it cannot open a file, so clients get at most a third of the file
	// descriptors. Pending handshakes in the transport can use a quarter.
	if files, err := osutil.FileLimit(); err == nil {
		limits.MaxConnections = min(limits.MaxConnections, int(min(files/3, math.MaxInt32)))
	}
	s := &Server{
		MaxTTL:      cluster.MaxTTL,
		replicas:    replicas,
		cluster:     cluster,
		limits:      limits,
		logger:      logger,
		noticeLimit: rate.NewLimiter(noticesPerSecond, noticesPerSecond),
		logLimit:    rate.NewLimiter(logsPerSecond, logBurst),
		seed:        maphash.MakeSeed(),
		secret:      wire.NewSecret(),
		describers:  map[bool]*describer{false: {}, true: {}},
		receiving:   fair.NewBudget(maxReceivingBytes, fair.EvictOldest),
		buffered:    fair.NewBudget(maxBufferedBytes, fair.EvictLargest),
		connections: fair.NewQuota(limits.MaxConnections, "client connections", "raise ClientLimits.MaxConnections and the open file limit"),
		watches:     fair.NewQuota(limits.MaxWatches, "watches", "stop some, or raise ClientLimits.MaxWatches"),
		decoding:    fair.NewSemaphore(maxDecoding),
		evaluating:  fair.NewSemaphore(evaluationSlots(runtime.GOMAXPROCS(0))),
		scheduler:   newScheduler(cluster.ElectionTimeout, replicas.LogBytes),
		rates:       map[fair.Tenant]*rates{},
		conns:       map[*serverConn]struct{}{},
		attached:    map[statemachine.Owner]*serverConn{},
		byMember:    map[statemachine.NodeID]int{},
		byClient:    map[statemachine.Owner]int{},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.latest.Store(&cluster)
	for range cluster.Groups {
		s.attaching = append(s.attaching, fair.NewSemaphore(1))
	}
	return s
}

// adminTimeout returns the time that an administrative request may take.
func (s *Server) adminTimeout() time.Duration {
	return protocol.ResponseTimeout(s.Scheduling.ElectionTimeout(s.cluster.ElectionTimeout))
}

// peerDelay returns wire.Response.PeerDelay. It is rounded down, so that idle members omit it.
func (s *Server) peerDelay() time.Duration {
	const resolution = 20 * time.Millisecond
	return s.Scheduling.PeerDelay().Truncate(resolution)
}

// evaluationSlots returns the capacity of Server.evaluating, which leaves half of the processors to
// other work. A large result takes milliseconds to build. If such results occupied every processor,
// each step of each commit would wait in Go's scheduler until one of them was preempted.
func evaluationSlots(processors int) int { return min(max(1, processors/2), maxEvaluating) }

// Serve handles one connection and returns when it ends.
func (s *Server) Serve(request *netstream.Request) {
	c := newServerConn(s, request.Peer)
	defer c.close(nil) // also if it is refused
	var release func()
	c.rates, release = s.holdRates(c.tenant)
	defer release()
	err := c.readHello(request.Data)
	if err == nil {
		err = s.add(c)
	}
	if err != nil {
		Refuse(request, err)
		s.log(c, "refused client connection", err)
		return
	}
	defer s.remove(c)
	c.serve(request)
	s.log(c, "closed client connection", context.Cause(c.ctx))
}

// Refuse tells the peer why it cannot be served at the moment. It does not reject the handshake,
// because a client gives up when its seeds reject it.
func Refuse(request *netstream.Request, reason error) {
	welcome := wire.Welcome{Error: reason.Error(), OverQuota: errors.Is(reason, errLimit), Denied: errors.Is(reason, errDenied)}
	if outage, ok := errors.AsType[protocol.OutageError](reason); ok {
		welcome.Outage = catalog.Diagnosis(outage)
	}
	_, _ = request.Accept(wire.Encode(welcome))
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

// Clients returns the number of connected client processes. A client can have several connections
// for a while: it may dial a member both as a seed and by its address, or replace a connection
// that the member has not yet seen fail.
func (s *Server) Clients() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byClient)
}

var (
	errStopped  = errors.New("member is stopping")
	errReplaced = errors.New("replaced by another connection")
	errBehind   = errors.New("replica was replaced and is catching up")
	errLimit    = errors.New("limit exceeded")

	errSlowFrame   = fmt.Errorf("%w: the buffers for incoming frames are full, and this connection is the slowest to complete one", errLimit)
	errBuffersFull = fmt.Errorf("%w: client buffers are full, and this connection uses the most", errLimit)
)

// log reports a connection that ended through the peer's fault.
func (s *Server) log(c *serverConn, message string, cause error) {
	peersFault := errors.Is(cause, wire.ErrProtocol) || errors.Is(cause, wire.ErrUnsupported) || errors.Is(cause, errLimit)
	if peersFault && s.logLimit.Allow() {
		s.logger.Warn(message, "client", c.process.Client, "instance", c.process.Instance, "cause", cause)
	}
}

// tenantOf returns the tenant as which p shares the member.
func (s *Server) tenantOf(p statemachine.Process) fair.Tenant {
	if _, isMember := s.latest.Load().Members[p.Node]; !isMember {
		p.Node = 0
	}
	return fair.TenantOf(p)
}

// quotaTenant returns the tenant as which c counts against Limits.MaxConnections. Members share
// that of the other nodes.
func (c *serverConn) quotaTenant() fair.Tenant {
	tenant := c.tenant
	tenant.Member = 0
	return tenant
}

// maySeeOtherTenants reports whether an error may tell the peer who has filled a quota. A policy
// hides the other services, unless it lets the peer list every key with its holders.
func (c *serverConn) maySeeOtherTenants() bool { return c.policy.Load().MayRead("") }

// add registers a connection, or returns why it must be refused.
func (s *Server) add(c *serverConn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return errStopped
	}
	if err := s.updateAccessLocked(c); err != nil {
		return err
	}
	if member := c.tenant.Member; member != 0 && s.byMember[member] < connsPerMember {
		c.reserved = true
		s.byMember[member]++
	} else if err := s.connections.Take(c.quotaTenant(), c.maySeeOtherTenants()); err != nil {
		return fmt.Errorf("%w: %w", errLimit, err)
	}
	s.conns[c] = struct{}{}
	if c.process.IsClient() {
		s.byClient[c.owner]++
	}
	return nil
}

func (s *Server) remove(c *serverConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	if c.process.IsClient() {
		decrement(s.byClient, c.owner)
	}
	if s.attached[c.owner] == c {
		delete(s.attached, c.owner)
	}
	if c.reserved {
		decrement(s.byMember, c.process.Node)
	} else {
		s.connections.Return(c.quotaTenant())
	}
}

func decrement[K comparable](counts map[K]int, key K) {
	counts[key]--
	if counts[key] == 0 {
		delete(counts, key)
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

// openBatch returns the log entry that opens a peer's session. The server builds it, so that the
// peer cannot choose its own identity or limits.
func (s *Server) openBatch(owner statemachine.Owner, p statemachine.Process) []byte {
	open := protocol.MemberSession(owner, p.Node)
	open.Process.Instance = p.Instance
	limits := s.limits.PerGroup(s.cluster.Groups)
	open.MaxBytes = limits.Bytes
	if p.IsClient() {
		open.Process = p
		open.MaxSessions = limits.Sessions
	}
	return protocol.OpenBatch(open)
}

// checkBatch returns an error if a peer may not propose batch, which was decoded from data. A
// request that only exceeds the rights of the peer is no error; see serverConn.restrict.
func (s *Server) checkBatch(owner statemachine.Owner, group statemachine.GroupID, data []byte, batch statemachine.Batch) error {
	switch {
	case batch.Session == 0: // marks a batch that only members build, for commands such as Expire
		return errors.New("control batch")
	case batch.RaiseCounter != 0: // would let a client use up half of the tokens
		return errors.New("raising the counter is not allowed")
	case batch.Owner != owner: // the state machine checks that this owner has the session
		return errors.New("batch of another owner")
	}
	for _, c := range batch.Commands {
		switch c := c.(type) {
		case statemachine.Acquire:
			// The leader checks for expiry more often the shorter a duration is, so a tiny one
			// would keep it busy. The bound is that of the shortest election timeout and not of
			// this member's, because the peer may have learned a shorter one from another member.
			shortest := protocol.MinTTL(protocol.MinElectionTimeout)
			if c.TTL < shortest || c.MaxHold != 0 && c.MaxHold < shortest {
				return fmt.Errorf("TTL %v or max hold %v is out of range", c.TTL, c.MaxHold)
			}
			// A recovery forgets all leases and lock-delays, and waits for MaxTTL. If the two could
			// last longer together, the key could be granted too early.
			if policy.ExceedsMaxTTL(c.TTL, c.LockDelay, s.cluster.MaxTTL) {
				return fmt.Errorf("TTL %v with lock-delay %v is out of range", c.TTL, c.LockDelay)
			}
			// Groups do not know about each other's keys. If this one granted a key of another
			// group, that group could grant it as well, and the key would have two holders.
			for _, claim := range c.Claims {
				if protocol.GroupOf(claim.Key, s.cluster.Groups) != group {
					return fmt.Errorf("key does not belong to group %d", group)
				}
			}
		case statemachine.Cancel, statemachine.Release, statemachine.ConfirmUse, statemachine.CloseSession:
			// Allowed. These affect only the requests of the batch's own session.
		default:
			return fmt.Errorf("command %T is not allowed", c)
		}
	}
	// Only what AppendBatch writes may reach the log. Other forms could grow when the batch is
	// encoded again. And replicas that were built with different versions of the MessagePack
	// library might disagree on whether they are valid.
	if again, err := statemachine.AppendBatch(make([]byte, 0, len(data)), batch); err != nil || !bytes.Equal(again, data) {
		return errors.New("batch is not in canonical form")
	}
	return nil
}

// restrict replaces each Acquire that exceeds the rights of the peer with a Deny, and reports
// whether it has changed any command.
func (c *serverConn) restrict(commands []statemachine.Command) bool {
	rights := c.policy.Load()
	restricted := rights.Restrict(commands)
	tooLong := c.s.limitTTLs(commands)
	limited := c.rates.limitAcquires(rights, commands)
	return restricted || tooLong || limited
}

// limitTTLs replaces each Acquire that exceeds s.MaxTTL with a Deny, and reports whether there was
// one. Without this:
//
//  1. A cluster starts with a MaxTTL of an hour. A rollout lowers the members' setting to a minute.
//  2. A client takes a lease with a TTL of an hour, which the catalog still allows.
//  3. All disks are lost. The new processes know only their setting, and grant the key after a
//     minute.
//
// The peer knows only the cluster's value, so it is not at fault. To refuse the whole batch would
// also drop the renewal of its other leases.
func (s *Server) limitTTLs(commands []statemachine.Command) (changed bool) {
	denial := statemachine.Denial{Right: statemachine.RightMemberTTL, Limit: int64(s.MaxTTL)}
	for i, c := range commands {
		if a, ok := c.(statemachine.Acquire); ok && policy.ExceedsMaxTTL(a.TTL, a.LockDelay, s.MaxTTL) {
			commands[i] = statemachine.Deny{Seq: a.Seq, Denial: denial}
			changed = true
		}
	}
	return changed
}
