// Package router chooses the member through which a process reaches each Raft
// group, and fails over when that member cannot serve it.
//
// A member prefers its own replica. Without one, a busy process prefers the group's leader,
// which saves a round trip. Replicas that are joining or leaving are a last resort.
// The choice affects only availability: sessions are replicated
// state, and package session accepts events from any replica.
//
// # Failover
//
// A check is a linearizable read. It succeeds only on a member that reaches a leader with a quorum
// and that keeps up with the log. A search checks members until one passes. It is needed when a
// request fails or is late, and when the member disconnects, loses the leader, gives up its replica
// or runs low on disk space. A frozen member breaks no connection, so the process pings a quiet
// member while a call waits for it; see protocol.SilenceDetector. One that is only slow answers the
// ping.
//
// A search must do no more than is needed, because a TLS handshake costs as much as dozens of
// renewals:
//
//  1. The leader of 4,000 clients crashes, or just answers late.
//  2. Every client dials both other members.
//  3. The handshakes take all CPU time. They time out and are repeated, and no renewal gets
//     through.
//
// So a search checks the current member, then the connected ones, and then dials one at a time. A
// holder dials its second connection, the standby, in advance. The pace follows from what waits.
// For a call, a search dials every half election timeout. For a renewal, each wait may take up to a
// third of the time that the leases can spare. If nothing waits, the search is deferred until
// something does, or for a random time. The switches of idle holders are thus spread like their
// renewals. Members are few, and always hurry.
//
// These rules are in the pure type selector, and driver.go performs its actions.
//
// A Router serves one cluster. After a recovery, a process continues with the result of
// [Router.Next].
package router

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// Config configures a Router. Its functions must not block.
type Config struct {
	Process  statemachine.Process
	Secret   wire.Secret
	Endpoint *netstream.Endpoint // nil on a member without a network, which has nobody to dial
	Logger   *slog.Logger
	// Scheduling extends the timeouts while the process is starved. It may be nil.
	Scheduling *clock.SchedulingMonitor

	// Local is the member's own host. It is nil on a client. The caller starts and closes it.
	Local protocol.Host
	// Seeds are the addresses through which a client finds the cluster.
	Seeds []string
	// TTL is the default of the process's leases, and HoldsLease reports whether it has any. They
	// decide when a client may follow another cluster; see Router.shouldFollow.
	TTL        time.Duration
	HoldsLease func() bool

	// NewSink is called once for each group, in order, before Connected becomes true.
	NewSink func(protocol.Cluster, *Route) Sink
	// OnChange is called when a route switches members or changes its availability.
	OnChange func()
	// OnFatal is called on a client if the cluster has lost committed entries. A member continues
	// with the Router that Next returns instead, because its replicas must keep running.
	OnFatal func(error)
}

// Sink receives one group's changes. It must not block. Several members may call it
// concurrently, so it can receive an entry more than once.
type Sink interface {
	protocol.Sink

	// Failed reports that a proposal to the local replica returned an error. The proposal may
	// still take effect. batch and attempt are those of its session.Send.
	Failed(batch statemachine.BatchNumber, attempt int)

	// Resend reports that proposals in flight may have been lost, and that a new
	// attempt is likely to succeed.
	Resend()
}

// Router holds a process's routes and connections. It is safe for concurrent use.
type Router struct {
	cfg        Config
	local      atomic.Pointer[localMember] // nil until the host has replicas of this cluster
	ctx        context.Context
	cancel     context.CancelFunc
	wg         sync.WaitGroup
	jitter     float64                 // see selector
	shuffle    uint64                  // a random multiplier that hashes node IDs; see view.candidates
	needSeeds  chan struct{}           // asks discover to dial the seeds; sent by a search that takes long
	recovered  chan func(next *Router) // tells Next how to connect to the cluster that replaces this one
	rolledBack chan struct{}           // tells Next that a group has lost entries that this member has seen

	// These fields are set before connected is closed.
	connected chan struct{}
	cluster   protocol.Cluster // the first description, for the settings that never change
	latest    atomic.Pointer[protocol.Cluster]
	routes    []*Route // indexed by group - 1

	connections atomic.Uint64                 // see Connections
	other       atomic.Pointer[otherCluster]  // cleared whenever this cluster answers with a quorum
	denial      atomic.Pointer[catalog.Error] // see Denied; changed under mu
	triedSeeds  atomic.Bool                   // the first call of dialSeeds has ended

	mu        sync.Mutex
	members   map[statemachine.NodeID]*member // all but this process
	seeds     map[string]failure              // the addresses that failed in the last dialSeeds
	rejected  error                           // ErrRejected or nil, according to that call
	foundDown bool                            // see FoundDown
	roundTrip time.Duration                   // of the latest connection
	changed   wait.Signal                     // broadcast when the members change, one falls silent, or a dial or dialSeeds ends
}

// failure is the error of a dial or connection, and when it occurred.
type failure struct {
	err      error
	failedAt time.Time
}

// member is the connection state of another process. It is guarded by Router.mu.
type member struct {
	address  string
	resolved string       // the address whose host has been looked up, or is being looked up
	conn     *remote.Conn // nil if not connected
	failure               // of the last dial or connection
	dialing  bool
	dialAt   time.Time // earliest time for the next dial
	backoff  wait.Backoff

	failingSince time.Time // start of the current series of failed dials, or zero
	warned       bool      // the series has been logged as a warning
}

const (
	// nextTimeout is how long a connection to another cluster waits for Next.
	nextTimeout = 5 * time.Second
	// seedStagger is how long a dial to one seed may take before the next one starts.
	// The value is from RFC 8305.
	seedStagger = 250 * time.Millisecond
	// The delays between rounds of dials to the seeds, until one has responded. They cannot
	// scale with the election timeout, which a client learns from the first member.
	minDiscoveryDelay = 50 * time.Millisecond
	maxDiscoveryDelay = 2 * time.Second
	// The same after a dial for which isOverload is true.
	minOverloadDelay = 4 * time.Second
	maxOverloadDelay = 32 * time.Second
	// fullMemory is how long a process avoids a member that was at its limit of connections. The
	// limit depends on the tenant in the client's certificate, so each refusal costs a whole TLS
	// handshake.
	fullMemory = 5 * time.Minute
	// errorLifetime is how long Peers reports an error. It exceeds maxOverloadDelay plus the
	// duration of a handshake, so a failure that lasts is reported without gaps.
	errorLifetime = time.Minute
	// retriesPerElection sets the pause between the attempts of a read or check.
	retriesPerElection = 10
	// unreachableLogDelay keeps a normal restart of a member from causing a warning.
	unreachableLogDelay = 10 * time.Second
)

// New returns a Router. It does nothing until Start is called.
func New(cfg Config) *Router {
	r := &Router{
		cfg:        cfg,
		jitter:     rand.Float64(),
		shuffle:    rand.Uint64(),
		needSeeds:  make(chan struct{}, 1),
		recovered:  make(chan func(*Router)),
		rolledBack: make(chan struct{}, 1),
		connected:  make(chan struct{}),
		members:    map[statemachine.NodeID]*member{},
		seeds:      map[string]failure{},
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// initLocked creates and starts the routes, all of which begin at the same member.
func (r *Router) initLocked(cluster protocol.Cluster, first target) {
	r.cluster = cluster
	r.updateLocked(cluster)
	for i := range cluster.Groups {
		rt := newRoute(r, statemachine.GroupID(i+1), first)
		rt.sink = r.cfg.NewSink(cluster, rt)
		r.routes = append(r.routes, rt)
	}
	// A session may propose as soon as connected is closed. Attach first, so that the member is
	// asked for the session's events before it is asked to cause any.
	for _, rt := range r.routes {
		first.Attach(rt.Group)
	}
	close(r.connected)
	if r.ctx.Err() != nil {
		return
	}
	for _, rt := range r.routes {
		r.wg.Go(rt.run)
	}
}

// Initialized returns a channel that is closed when Connected becomes true. A Sink must
// not call Route.Propose before then, because the route may not have its Sink yet.
func (r *Router) Initialized() <-chan struct{} { return r.connected }

// updateLocked applies a new description of the cluster.
func (r *Router) updateLocked(cluster protocol.Cluster) {
	old := r.latest.Swap(&cluster) // nil in the first call, when there are no members or routes yet
	for id, m := range r.members {
		// When a member is replaced, its old process may keep running without learning of it. It
		// sends empty frames, so its connection would stay open, and the new process, which has the
		// same ID, would never be dialed.
		_, listed := cluster.Members[id]
		replaced := cluster.Stores[id] != old.Stores[id]
		if !listed || replaced {
			delete(r.members, id)
			if m.conn != nil {
				m.conn.Close()
			}
		}
	}
	for id, address := range cluster.Members {
		// A member that has moved must not wait for a dial of its old address, which may take
		// seconds.
		if m := r.members[id]; m != nil && (m.conn != nil || m.address == address) {
			m.address = address
		} else if id != r.cfg.Process.Node {
			r.members[id] = &member{address: address, backoff: wait.Backoff{Base: cluster.ElectionTimeout / 2}}
		}
	}
	for _, m := range r.members {
		r.resolveLocked(m)
	}
	for i, rt := range r.routes {
		if !reflect.DeepEqual(old.Placement[i], cluster.Placement[i]) {
			rt.input((*selector).reconsider)
		}
		if old.Recovering && !cluster.Recovering {
			// Route.Propose has dropped every proposal until now.
			rt.sink.Resend()
		}
	}
	r.changed.Broadcast()
	r.cfg.OnChange()
}

// resolveLocked looks up a member's host in the background, so that the endpoint remembers the
// answer. Suppose that a client has needed only one member, that DNS fails, and that the member
// then crashes. Without an earlier lookup, the client could reach none of the others.
//
// A failed lookup is repeated at the next change of the cluster. The name of a new member often
// appears only when it starts, and it receives replicas after that.
func (r *Router) resolveLocked(m *member) {
	if m.resolved == m.address || r.cfg.Endpoint == nil || r.ctx.Err() != nil {
		return
	}
	m.resolved = m.address
	host, _, _ := net.SplitHostPort(m.address) // a dial reports a malformed address
	r.wg.Go(func() {
		if _, err := r.cfg.Endpoint.LookupHost(r.ctx, host); err != nil {
			r.mu.Lock()
			defer r.mu.Unlock()
			m.resolved = ""
		}
	})
}

// learnLocked applies another member's description of the cluster unless it is older. A
// description with the same version is applied too, because addresses can change within a version.
// While a member's own replicas run, it uses only the description of its own host.
func (r *Router) learnLocked(c protocol.Cluster) {
	_, isMember := c.Members[r.cfg.Process.Node] // the host of a spare learns of changes only later
	if (r.runningLocal() == nil || !isMember) && c.Version >= r.latest.Load().Version {
		r.updateLocked(c)
	}
}

// Start begins to use the local host, or to dial the seeds.
func (r *Router) Start() {
	if r.cfg.Local == nil {
		r.wg.Go(r.discover)
		return
	}
	local, _ := r.cfg.Local.Local()
	r.setLocal(local) // so that a member that has a catalog is connected when Open returns
	r.wg.Go(r.followHost)
}

// Next blocks until the process reaches a cluster that replaces its own; see shouldFollow. It
// returns a started Router that is connected to that cluster, or nil if ctx is done first. The two
// Routers share only the local host, and the caller must close both.
//
// On a member, Next also returns when a group has lost entries that the process has seen. The
// new Router then serves the same cluster, with new sessions.
func (r *Router) Next(ctx context.Context, newSink func(protocol.Cluster, *Route) Sink) *Router {
	var prepare func(next *Router)
	select {
	case prepare = <-r.recovered:
	case <-r.rolledBack:
		prepare = func(next *Router) { next.restartSessions(r) }
	case <-ctx.Done():
		return nil
	}
	next := New(r.cfg)
	next.cfg.NewSink = newSink
	prepare(next)
	next.Start()
	return next
}

// Disconnect permanently stops all traffic with the cluster. It does not block.
func (r *Router) Disconnect() { r.cancel() }

// Close closes the connections. Afterwards, only the local host can still call a Sink.
func (r *Router) Close() {
	// initLocked starts the routes under mu, unless ctx is canceled. Canceling under mu ensures
	// that it starts none while Wait is running.
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.wg.Wait()
}

// Cluster returns the cluster's description, or false if this process has not yet
// reached the cluster.
func (r *Router) Cluster() (protocol.Cluster, bool) {
	if !r.Connected() {
		return protocol.Cluster{}, false
	}
	return *r.latest.Load(), true
}

// Policy returns the last known policy of this process, or nil if it has none. The Router must be
// connected.
func (r *Router) Policy() *policy.Policy { return r.latest.Load().Policy }

// Connected reports whether the cluster and its routes are known.
func (r *Router) Connected() bool { return wait.IsClosed(r.connected) }

// Connecting reports whether a client's first attempt to reach its seeds is still in progress.
func (r *Router) Connecting() bool {
	return r.cfg.Local == nil && !r.Connected() && !r.triedSeeds.Load()
}

// Connections returns the number of connections that have been established so far.
func (r *Router) Connections() uint64 { return r.connections.Load() }

// ErrRejected means that no seed address accepted the handshake and at least half
// rejected it. Fewer rejections may just be stale DNS records. Peers has the details.
var ErrRejected = errors.New("no seed accepted this client")

// Denied returns an error that wraps catalog.ErrPermissionDenied if this client has no connection,
// and a member has said in the last round of dials to the seeds that its tenant is denied.
// Otherwise it returns nil.
//
// One member's answer is not enough, because members reload their policy files at different times.
// The Router keeps dialing as in any outage, so the client continues once a member accepts it.
func (r *Router) Denied() error {
	if denial := r.denial.Load(); denial != nil {
		return denial
	}
	return nil
}

// WaitConnected blocks until Connected is true. It returns ErrRejected or ctx.Err()
// otherwise. It also fails while Denied does.
func (r *Router) WaitConnected(ctx context.Context) error {
	for !r.Connected() {
		r.mu.Lock()
		changed := r.changed.Next()
		err := cmp.Or(r.Denied(), r.rejected)
		r.mu.Unlock()
		if err != nil {
			return err
		}
		select {
		case <-r.connected:
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return r.Denied()
}

// Admin sends a request to a member that has the catalog or the group concerned, and retries
// like Route.Query. A stale request goes to any member. Connected must be true.
func (r *Router) Admin(ctx context.Context, req protocol.AdminRequest) (result protocol.AdminResult, err error) {
	group := catalog.StorageGroup
	switch {
	case req.Revoke != nil:
		group = protocol.GroupOf(req.Revoke.Key, len(r.routes))
	case req.Detached != nil:
		group = protocol.GroupOf(req.Detached.Key, len(r.routes))
	case req.Raise != nil:
		group = req.Raise.Group
	case req.ReadUsage != nil:
		group = req.ReadUsage.Group
	}
	err = r.routes[group-1].retry(ctx, false, func(ctx context.Context, t target) (err error) {
		if req.Stale {
			result, err = r.describeStale(ctx, req)
		} else {
			result, err = t.Admin(ctx, req)
		}
		return err
	})
	return result, err
}

// describeStale returns the response of the local host, or else that of any connected member.
func (r *Router) describeStale(ctx context.Context, req protocol.AdminRequest) (protocol.AdminResult, error) {
	if local := r.runningLocal(); local != nil {
		return local.Admin(ctx, req)
	}
	members := slices.Collect(maps.Keys(r.latest.Load().Members))
	return askAny(ctx, r.conns(members), func(ctx context.Context, conn *remote.Conn) (protocol.AdminResult, error) {
		return conn.Admin(ctx, req)
	})
}

// conns returns the open connections to the given members.
func (r *Router) conns(ids []statemachine.NodeID) (conns []*remote.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range ids {
		if r.hasConnLocked(id) {
			conns = append(conns, r.members[id].conn)
		}
	}
	return conns
}

// askAny returns the first response that ask gets from one of conns. It is for requests that
// need no quorum: without one, checks cannot tell which members work.
func askAny[T any](ctx context.Context, conns []*remote.Conn, ask func(context.Context, *remote.Conn) (T, error)) (result T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var first sync.Once
	err = errors.New("no member responded")
	staggered(ctx, conns, func(conn *remote.Conn) {
		if response, failed := ask(ctx, conn); failed == nil {
			first.Do(func() { result, err = response, nil })
			cancel()
		}
	})
	return result, err
}

func (r *Router) hasConnLocked(id statemachine.NodeID) bool {
	return r.members[id] != nil && r.members[id].conn != nil
}

// Peers returns the state of the connections to the members, sorted by ID, followed by
// the seed addresses that failed. After the first connection, it lists only seeds that
// belong to another cluster or explain an outage. It omits old errors; see currentErrLocked.
func (r *Router) Peers() (peers []protocol.Peer) {
	searchStart := r.searchStart()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(r.members)) {
		m := r.members[id]
		peers = append(peers, protocol.Peer{Node: id, Name: r.latest.Load().Names[id], Address: m.address, Reachable: m.conn != nil, Err: r.currentErrLocked(m.failure, searchStart)})
	}
	for _, address := range slices.Sorted(maps.Keys(r.seeds)) {
		if err := r.currentErrLocked(r.seeds[address], searchStart); r.reportsSeed(err) {
			peers = append(peers, protocol.Peer{Address: address, Err: err})
		}
	}
	return peers
}

// currentErrLocked returns the error of f, or nil if it is too old to describe the peer.
//
// During an outage, a client keeps dialing all members and seeds, and each dial fails. Then one
// member returns, and the client stops dialing the others. If it kept reporting their errors, a
// timeout ten minutes later would be blamed on that outage. So an error expires.
//
// A diagnosis, which is a protocol.OutageError, must expire sooner. Suppose that a spare gives one
// that advises a recovery. The members return, and seconds later the client is cut off. Its errors
// would now advise the recovery of a healthy cluster. So a diagnosis is current only if it arrived
// during a search for a member that still continues.
//
// Until its first connection, a client never stops dialing. Each error is then from the last round
// of dials, which is at most maxOverloadDelay before the next.
func (r *Router) currentErrLocked(f failure, searchStart time.Time) error {
	if !r.Connected() {
		return f.err
	}
	lifetime := errorLifetime + r.cluster.ElectionTimeout // dials can be an election timeout apart
	if time.Since(f.failedAt) > lifetime {
		return nil
	}
	duringSearch := !searchStart.IsZero() && !f.failedAt.Before(searchStart)
	if !duringSearch && errors.As(f.err, new(protocol.OutageError)) {
		return nil
	}
	return f.err
}

// searchStart returns the start of the oldest search for a member that is still in progress, or the
// zero time if there is none.
func (r *Router) searchStart() (oldest time.Time) {
	if !r.Connected() {
		return time.Time{} // there are no routes yet
	}
	for _, rt := range r.routes {
		since := rt.searchingSince.Load()
		if since != nil && (oldest.IsZero() || since.Before(oldest)) {
			oldest = *since
		}
	}
	return oldest
}

// FoundDown reports whether the last attempt to make a first connection has shown that the cluster
// is down: at a majority of the addresses, no process listens, or one reports an outage. A rejected
// handshake outweighs those, because new members with this client's wrong CA report an outage too.
func (r *Router) FoundDown() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.foundDown
}

// setPeerDelay records the scheduling delay that a member has reported, unless this process has
// running replicas and so learns the delays from pings.
func (r *Router) setPeerDelay(delay time.Duration) {
	hosted := func(p protocol.Placement) bool { return slices.Contains(p.Stable, r.cfg.Process.Node) }
	cluster := r.latest.Load()
	hasReplicas := cluster != nil && r.runningLocal() != nil && slices.ContainsFunc(cluster.Placement, hosted)
	if !hasReplicas {
		r.cfg.Scheduling.SetPeerDelay(delay)
	}
}
