// Package router chooses the member through which a process reaches each Raft
// group, and fails over when that member cannot serve it.
//
// A member prefers its own replica. A client prefers the group's leader, which
// saves a round trip. The choice affects only availability: sessions are replicated
// state, and package session accepts events from any replica.
//
// # Failover
//
// A route is checked when its connection breaks, a proposal or read times out, or
// its member loses the leader or runs low on disk space. The check is a
// linearizable read, called a probe. It succeeds only on a member that reaches a
// leader with a quorum and that keeps up with the log. If the current member does
// not pass promptly, all members are probed and the first to pass takes over.
//
// A healthy route is not probed, so idle groups can quiesce.
package router

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/relay"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// ErrClusterChanged means that the members no longer have the state that this
// process has seen.
var ErrClusterChanged = errors.New("cluster was rebuilt")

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
	cluster   backend.Cluster
	routes    []*Route                        // indexed by group - 1
	members   map[statemachine.NodeID]*member // all but this process

	mu       sync.Mutex
	seeds    map[string]error // failed addresses, from the last round of dials
	rejected error            // ErrRejected or nil, according to that round
	changed  chan struct{}    // closed and replaced when a dial or a round ends
}

// member is the connection state of another process. It is guarded by Router.mu.
type member struct {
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
		seeds: map[string]error{}, changed: make(chan struct{}),
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	if cfg.Local != nil {
		r.init(cfg.Local.Cluster(), target{node: cfg.Process.Node, Reader: cfg.Local})
	}
	return r
}

// init creates the routes, all of which start at the same member.
func (r *Router) init(cluster backend.Cluster, first target) {
	r.cluster, r.members = cluster, map[statemachine.NodeID]*member{}
	for id := range cluster.Members {
		if id != r.cfg.Process.Node {
			r.members[id] = &member{backoff: backoff{base: cluster.ElectionTimeout / 2, limit: cluster.ElectionTimeout}}
		}
	}
	for i := range cluster.Groups {
		rt := newRoute(r, statemachine.GroupID(i+1), first)
		rt.sink = r.cfg.NewSink(cluster, rt)
		r.routes = append(r.routes, rt)
	}
	close(r.connected)
}

// Start starts the local host, or begins to dial the seeds. Close must be called
// even if Start fails.
func (r *Router) Start() error {
	if r.cfg.Local == nil {
		r.wg.Go(r.discover)
		return nil
	}
	sink := func(g statemachine.GroupID) backend.Sink { return source{r.routes[g-1], nil} }
	if err := r.cfg.Local.Start(sink, r.cfg.OnFatal); err != nil {
		return err
	}
	r.startRoutes()
	return nil
}

func (r *Router) startRoutes() {
	for _, rt := range r.routes {
		r.wg.Go(rt.run)
	}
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
	r.cancel()
	r.wg.Wait()
	if r.cfg.Local != nil {
		return r.cfg.Local.Close()
	}
	return nil
}

// Cluster returns the cluster's description, or false on a client that has not yet
// reached a member.
func (r *Router) Cluster() (backend.Cluster, bool) {
	if !r.Connected() {
		return backend.Cluster{}, false
	}
	return r.cluster, true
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

// Peers returns the state of the connections to the members, sorted by ID. Before
// the first connection, it returns the seed addresses that failed.
func (r *Router) Peers() (peers []backend.Peer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(r.members)) {
		m := r.members[id]
		peers = append(peers, backend.Peer{Node: id, Address: r.cluster.Members[id], Reachable: m.conn != nil, Err: m.err})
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
	for m := r.members[id]; ctx.Err() == nil; {
		r.mu.Lock()
		conn, changed := m.conn, r.changed
		if conn == nil && !m.dialing {
			m.dialing = true
			delay := time.Until(m.dialAt)
			r.wg.Go(func() { r.redial(id, delay) })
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
func (r *Router) redial(id statemachine.NodeID, delay time.Duration) {
	if !sleep(r.ctx, delay) {
		return
	}
	reached, err := r.dial(r.ctx, r.cluster.Members[id])
	if err == nil && reached != id {
		err = fmt.Errorf("address belongs to node %d", reached)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	m := r.members[id]
	if err == nil {
		m.backoff.reset()
	} else if m.conn == nil {
		r.logFailure(r.cluster.Members[id], m.err, err)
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
	if errors.Is(err, ErrClusterChanged) {
		r.cfg.OnFatal(err)
	}
	return conn.Node, err
}

// register starts using conn, unless its member is already connected.
func (r *Router) register(conn *relay.Conn) (used bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := conn.Cluster.Members[conn.Node]; ok && !r.Connected() {
		r.init(conn.Cluster, target{conn, conn.Node, conn})
		r.startRoutes()
		r.cfg.Logger.Info("connected to cluster", "member", conn.Node, "epoch", r.cluster.Epoch)
	}
	m := r.members[conn.Node]
	switch {
	case r.Connected() && conn.Cluster.Epoch > r.cluster.Epoch && r.cfg.Local == nil:
		return false, fmt.Errorf("%w: node %d has epoch %d instead of %d: restart this process", ErrClusterChanged, conn.Node, conn.Cluster.Epoch, r.cluster.Epoch)
	case m == nil || conn.Cluster.ID != r.cluster.ID || conn.Cluster.Groups != r.cluster.Groups:
		return false, fmt.Errorf("node %d belongs to another cluster with the same name", conn.Node)
	case m.conn != nil:
		return false, nil
	}
	m.conn, m.err = conn, nil
	r.broadcastLocked()
	r.wg.Go(func() {
		defer context.AfterFunc(r.ctx, conn.Close)()
		conn.Run(func(g statemachine.GroupID) backend.Sink { return source{r.routes[g-1], conn} })
		r.mu.Lock()
		defer r.mu.Unlock()
		m.conn, m.err = nil, conn.Err()
		r.logFailure(r.cluster.Members[conn.Node], nil, m.err)
		r.broadcastLocked()
	})
	return true, nil
}

// discover dials the seeds until one responds, and again whenever a route needs
// more connections. The members may have moved, or this client may be unable to use
// the addresses that they use among themselves.
func (r *Router) discover() {
	delay := backoff{base: 50 * time.Millisecond, limit: 2 * time.Second}
	for r.dialSeeds(r.Connected); sleep(r.ctx, delay.next()) && !r.Connected(); {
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
			sleep(r.ctx, r.cluster.ElectionTimeout)
		}
	}
}

// hasEnough reports whether enough members are connected. A majority is enough while
// all routes are ready, because it overlaps every quorum. This avoids a burst of
// handshakes during each election.
func (r *Router) hasEnough() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := 0
	for _, m := range r.members {
		if m.conn != nil {
			n++
		}
	}
	unready := slices.ContainsFunc(r.routes, func(rt *Route) bool { return !rt.ready.Load() })
	return n == len(r.members) || 2*n > len(r.members) && !unready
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
		sleep(running, seedStagger)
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

// sleep waits for d and reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// notify sends on ch, which has a buffer of one, unless a value is already pending.
func notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
