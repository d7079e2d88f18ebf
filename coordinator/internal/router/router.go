// Package router chooses the member through which a process reaches each Raft
// group, and fails over when that member cannot serve it.
//
// A member prefers its own replica. Without one, a process prefers the group's leader,
// which saves a round trip. Replicas that are joining or leaving are a last resort.
// The choice affects only availability: sessions are replicated
// state, and package session accepts events from any replica.
//
// # Failover
//
// A route is checked when its connection breaks, a proposal or read times out, or
// its member loses the leader or runs low on disk space. The check is a
// linearizable read, called a probe. It succeeds only on a member that reaches a
// leader with a quorum and that keeps up with the log. If the current member does
// not pass promptly, the group's members are probed and the first to pass takes over.
//
// A healthy route is not probed, so idle groups can quiesce.
package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/relay"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Config configures a Router. Its functions must not block.
type Config struct {
	Process statemachine.Process
	Secret  relay.Secret
	Dialer  transport.StreamDialer
	Logger  *slog.Logger

	// Local is the member's own host. It is nil on a client.
	Local backend.Host
	// Seeds are the addresses through which a client finds the cluster.
	Seeds []string
	// LookupHost resolves a seed's host name. It may block until ctx is done.
	LookupHost func(ctx context.Context, host string) ([]string, error)

	// NewSink is called once for each group, in order, before Connected becomes true.
	NewSink func(backend.Cluster, *Route) Sink
	// OnChange is called when a route switches members or changes its readiness.
	OnChange func()
	// OnFatal is called if the cluster was replaced or has rejected this member
	// permanently.
	OnFatal func(error)
}

// Sink receives one group's changes. It must not block. Several members may call it
// concurrently, so it can receive an entry more than once.
type Sink interface {
	backend.Sink

	// Failed reports that a proposal to the local replica returned an error. It may
	// still take effect.
	Failed(batch statemachine.BatchNumber, attempt int)

	// Resend reports that proposals in flight may have been lost, and that a new
	// attempt is likely to succeed.
	Resend()
}

// Router holds a process's routes and connections. It is safe for concurrent use.
type Router struct {
	cfg       Config
	ctx       context.Context
	cancel    context.CancelFunc
	wg        sync.WaitGroup
	needSeeds chan struct{}

	// These fields are set before connected is closed.
	connected chan struct{}
	cluster   backend.Cluster // the first description, for the settings that never change
	latest    atomic.Pointer[backend.Cluster]
	routes    []*Route // indexed by group - 1

	mu       sync.Mutex
	members  map[statemachine.NodeID]*member // all but this process
	seeds    map[string]error                // failed addresses, from the last round of dials
	rejected error                           // ErrRejected or nil, according to that round
	changed  chan struct{}                   // closed and replaced when a dial or a round ends
}

// member is the connection state of another process. It is guarded by Router.mu.
type member struct {
	address string
	conn    *relay.Conn // nil if not connected
	err     error       // why the last dial or connection failed
	dialing bool
	dialAt  time.Time // earliest time for the next dial
	backoff backoff
}

const (
	dialTimeout = 5 * time.Second
	// seedStagger is how long a dial to one seed may take before the next one starts.
	// The value is from RFC 8305.
	seedStagger = 250 * time.Millisecond
)

// New returns a Router. It does nothing until Start is called.
func New(cfg Config) *Router {
	r := &Router{
		cfg: cfg, needSeeds: make(chan struct{}, 1), connected: make(chan struct{}),
		members: map[statemachine.NodeID]*member{}, seeds: map[string]error{}, changed: make(chan struct{}),
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// initLocked creates and starts the routes, all of which begin at the same member.
func (r *Router) initLocked(cluster backend.Cluster, first target) {
	r.cluster = cluster
	r.updateLocked(cluster)
	for i := range cluster.Groups {
		rt := newRoute(r, statemachine.GroupID(i+1), first)
		rt.sink = r.cfg.NewSink(cluster, rt)
		r.routes = append(r.routes, rt)
	}
	close(r.connected)
	for _, rt := range r.routes {
		if r.ctx.Err() == nil {
			r.wg.Go(rt.run)
		}
	}
}

// Initialized returns a channel that is closed when Connected becomes true. A Sink must
// not call Route.Propose before then, because the route may not have its Sink yet.
func (r *Router) Initialized() <-chan struct{} { return r.connected }

// updateLocked applies a new description of the cluster.
func (r *Router) updateLocked(cluster backend.Cluster) {
	old := r.latest.Swap(&cluster)
	for id, m := range r.members {
		if _, ok := cluster.Members[id]; !ok {
			if delete(r.members, id); m.conn != nil {
				m.conn.Close()
			}
		}
	}
	for id, address := range cluster.Members {
		if m := r.members[id]; m != nil {
			m.address = address
		} else if id != r.cfg.Process.Node {
			r.members[id] = &member{address: address, backoff: backoff{base: cluster.ElectionTimeout / 2, limit: cluster.ElectionTimeout}}
		}
	}
	for i, rt := range r.routes {
		if !reflect.DeepEqual(old.Placement[i], cluster.Placement[i]) {
			wait.Notify(rt.moved)
		}
		if old.Recovering && !cluster.Recovering {
			rt.sink.Resend()
		}
	}
	r.broadcastLocked()
	r.cfg.OnChange()
}

// learnLocked applies another member's description of the cluster if it is newer. A
// member uses only that of its own host.
func (r *Router) learnLocked(c backend.Cluster) {
	if r.cfg.Local == nil && r.Connected() && c.ID == r.cluster.ID && c.Groups == r.cluster.Groups && c.Version > r.latest.Load().Version {
		r.updateLocked(c)
	}
}

// hostListener implements backend.Listener.
type hostListener struct{ r *Router }

func (l hostListener) Sink(g statemachine.GroupID) backend.Sink { return source{l.r.routes[g-1], nil} }
func (l hostListener) Fail(err error)                           { l.r.cfg.OnFatal(err) }

func (l hostListener) SetCluster(cluster backend.Cluster) {
	r := l.r
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Connected() {
		r.updateLocked(cluster)
	} else {
		r.initLocked(cluster, target{node: r.cfg.Process.Node, Reader: r.cfg.Local})
	}
}

// Start starts the local host, or begins to dial the seeds. Close must be called
// even if Start fails.
func (r *Router) Start() error {
	if r.cfg.Local == nil {
		r.wg.Go(r.discover)
		return nil
	}
	return r.cfg.Local.Start(hostListener{r})
}

// Disconnect permanently stops all traffic with the cluster. It does not block.
func (r *Router) Disconnect() {
	r.cancel()
	if r.cfg.Local != nil {
		r.cfg.Local.Disconnect()
	}
}

// Close closes the connections and the local host. No Sink is called after it
// returns.
func (r *Router) Close() error {
	r.mu.Lock() // SetCluster starts no goroutine after this
	r.cancel()
	r.mu.Unlock()
	r.wg.Wait()
	if r.cfg.Local != nil {
		return r.cfg.Local.Close()
	}
	return nil
}

// Cluster returns the cluster's description, or false if this process has not yet
// reached the cluster.
func (r *Router) Cluster() (backend.Cluster, bool) {
	if !r.Connected() {
		return backend.Cluster{}, false
	}
	return *r.latest.Load(), true
}

// Connected reports whether the cluster and its routes are known.
func (r *Router) Connected() bool {
	select {
	case <-r.connected:
		return true
	default:
		return false
	}
}

// ErrRejected means that no seed address accepted the handshake and at least half
// rejected it. Fewer rejections may just be stale DNS records. Peers has the details.
var ErrRejected = errors.New("no seed accepted this client")

// WaitConnected blocks until Connected is true. It returns ErrRejected or ctx.Err()
// otherwise.
func (r *Router) WaitConnected(ctx context.Context) error {
	for !r.Connected() {
		r.mu.Lock()
		changed, err := r.changed, r.rejected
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
	return nil
}

// Admin sends a request to a member that has the catalog, and retries like Route.Query.
// A stale request goes to any member. Connected must be true.
func (r *Router) Admin(ctx context.Context, req backend.AdminRequest) (result backend.AdminResult, err error) {
	err = r.routes[catalog.StorageGroup-1].retry(ctx, func(ctx context.Context, t target) (err error) {
		if req.Stale {
			t.Reader = cmp.Or(r.anyMember(), t.Reader)
		}
		result, err = t.Admin(ctx, req)
		return err
	})
	return result, err
}

// anyMember returns the local host, a connected member, or nil.
func (r *Router) anyMember() backend.Reader {
	if r.cfg.Local != nil {
		return r.cfg.Local
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.members {
		if m.conn != nil {
			return m.conn
		}
	}
	return nil
}

// Peers returns the state of the connections to the members, sorted by ID. Before
// the first connection, it returns the seed addresses that failed.
func (r *Router) Peers() (peers []backend.Peer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(r.members)) {
		m := r.members[id]
		peers = append(peers, backend.Peer{Node: id, Address: m.address, Reachable: m.conn != nil, Err: m.err})
	}
	if !r.Connected() {
		for _, address := range slices.Sorted(maps.Keys(r.seeds)) {
			peers = append(peers, backend.Peer{Address: address, Err: r.seeds[address]})
		}
	}
	return peers
}

// connect returns a connection to a member. It keeps dialing until ctx is done.
func (r *Router) connect(ctx context.Context, id statemachine.NodeID) (*relay.Conn, error) {
	for ctx.Err() == nil {
		r.mu.Lock()
		m := r.members[id]
		if m == nil {
			r.mu.Unlock()
			return nil, fmt.Errorf("node %d is not a member", id)
		}
		conn, changed := m.conn, r.changed
		if conn == nil && !m.dialing {
			m.dialing = true
			address, delay := m.address, time.Until(m.dialAt)
			r.wg.Go(func() { r.redial(id, m, address, delay) })
		}
		r.mu.Unlock()
		if conn != nil && conn.Err() == nil {
			return conn, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil, ctx.Err()
}

// redial dials a member once, after a delay. All routes share the result.
func (r *Router) redial(id statemachine.NodeID, m *member, address string, delay time.Duration) {
	if !wait.Sleep(r.ctx, delay) {
		return
	}
	reached, err := r.dial(r.ctx, address)
	if err == nil && reached != id {
		err = fmt.Errorf("address belongs to node %d", reached)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		m.backoff.reset()
	} else if m.conn == nil {
		r.logFailure(address, m.err, err)
		m.err = err
	}
	m.dialing, m.dialAt = false, time.Now().Add(m.backoff.next())
	r.broadcastLocked()
}

// logFailure logs the first failure in a series, and the first rejection. A member's
// host already logs the state of its peers.
func (r *Router) logFailure(address string, previous, err error) {
	first := previous == nil || errors.Is(err, transport.ErrRejected) && !errors.Is(previous, transport.ErrRejected)
	if first && r.cfg.Local == nil && r.ctx.Err() == nil {
		r.cfg.Logger.Warn("cannot reach member", "address", address, "cause", err)
	}
}

func (r *Router) broadcastLocked() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// dial connects to address and registers the connection under the ID of the member
// that answers.
func (r *Router) dial(ctx context.Context, address string) (statemachine.NodeID, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := relay.Dial(ctx, r.cfg.Dialer, address, r.cfg.Secret, r.cfg.Process.Instance)
	if err != nil {
		return 0, err
	}
	used, err := r.register(conn)
	if !used {
		conn.Close()
	}
	if errors.Is(err, backend.ErrClusterChanged) {
		r.cfg.OnFatal(err)
	}
	return conn.Node, err
}

// register starts using conn, unless its member is already connected.
func (r *Router) register(conn *relay.Conn) (used bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := conn.Cluster.Members[conn.Node]; ok && !r.Connected() {
		r.initLocked(conn.Cluster, target{conn, conn.Node, conn})
		r.cfg.Logger.Info("connected to cluster", "member", conn.Node, "epoch", r.cluster.Epoch)
	}
	r.learnLocked(conn.Cluster)
	m := r.members[conn.Node]
	switch {
	case r.Connected() && conn.Cluster.Epoch > r.cluster.Epoch && r.cfg.Local == nil:
		return false, fmt.Errorf("%w: node %d has epoch %d instead of %d: restart this process", backend.ErrClusterChanged, conn.Node, conn.Cluster.Epoch, r.cluster.Epoch)
	case m == nil || conn.Cluster.ID != r.cluster.ID || conn.Cluster.Groups != r.cluster.Groups:
		return false, fmt.Errorf("node %d was removed or belongs to another cluster with the same name", conn.Node)
	case m.conn != nil:
		return false, nil
	}
	m.conn, m.err = conn, nil
	r.broadcastLocked()
	r.wg.Go(func() {
		defer context.AfterFunc(r.ctx, conn.Close)()
		conn.Run(func(g statemachine.GroupID) backend.Sink { return source{r.routes[g-1], conn} }, func(c backend.Cluster) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.learnLocked(c)
		})
		r.mu.Lock()
		defer r.mu.Unlock()
		m.conn, m.err = nil, conn.Err()
		if r.members[conn.Node] == m {
			r.logFailure(m.address, nil, m.err)
		}
		r.broadcastLocked()
	})
	return true, nil
}

// discover dials the seeds until one responds, and again whenever a route needs
// more connections. The members may have moved, or this client may be unable to use
// the addresses that they use among themselves.
func (r *Router) discover() {
	delay := backoff{base: 50 * time.Millisecond, limit: 2 * time.Second}
	for r.dialSeeds(r.Connected); wait.Sleep(r.ctx, delay.next()) && !r.Connected(); {
		r.dialSeeds(r.Connected)
	}
	for {
		select {
		case <-r.needSeeds:
		case <-r.ctx.Done():
			return
		}
		if !r.hasEnough() {
			r.dialSeeds(r.hasEnough)
			wait.Sleep(r.ctx, r.cluster.ElectionTimeout)
		}
	}
}

// hasEnough reports whether enough members are connected. While all routes are ready,
// a majority of each group is enough, because it overlaps every quorum. This avoids a burst of
// handshakes during each election.
func (r *Router) hasEnough() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, rt := range r.routes {
		hosts := rt.placement().All()
		missing := len(slices.DeleteFunc(slices.Clone(hosts), func(id statemachine.NodeID) bool {
			return r.members[id] != nil && r.members[id].conn != nil
		}))
		if missing > 0 && (2*missing >= len(hosts) && rt.searching.Load() || !rt.ready.Load()) {
			return false
		}
	}
	return true
}

// dialSeeds dials each address of each seed once, in random order, until done
// reports true.
func (r *Router) dialSeeds(done func() bool) {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	failed := map[string]error{}
	record := func(address string, err error) {
		if done() {
			cancel()
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		if err != nil && !r.Connected() {
			r.logFailure(address, r.seeds[address], err)
			failed[address], r.seeds[address] = err, err
		}
	}
	staggered(ctx, r.cfg.Seeds, func(seed string) {
		host, port, _ := net.SplitHostPort(seed) // validated by Connect
		bounded, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		hosts, err := r.cfg.LookupHost(bounded, host)
		record(seed, err)
		staggered(ctx, hosts, func(host string) {
			address := net.JoinHostPort(host, port)
			_, err := r.dial(ctx, address)
			record(address, err)
		})
	})

	r.mu.Lock()
	defer r.mu.Unlock()
	r.seeds, r.rejected = failed, nil
	rejections := 0
	for _, err := range failed {
		if errors.Is(err, transport.ErrRejected) {
			rejections++
		}
	}
	if !r.Connected() && rejections > 0 && 2*rejections >= len(failed) {
		r.rejected = ErrRejected
	}
	r.broadcastLocked()
}

// staggered calls fn for each item in random order, until ctx is done. A call starts
// when the previous one returns or has run for seedStagger. It waits for all calls.
func staggered(ctx context.Context, items []string, fn func(string)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, i := range rand.Perm(len(items)) {
		if ctx.Err() != nil {
			return
		}
		running, cancel := context.WithCancel(ctx)
		wg.Go(func() {
			defer cancel()
			fn(items[i])
		})
		wait.Sleep(running, seedStagger)
	}
}

// backoff produces delays that double from base to limit. They are randomized so
// that clients do not retry together.
type backoff struct{ base, limit, last time.Duration }

func (b *backoff) next() time.Duration {
	b.last = min(max(b.base, 2*b.last), b.limit)
	return b.last/2 + rand.N(b.last/2)
}

func (b *backoff) reset() { b.last = 0 }
