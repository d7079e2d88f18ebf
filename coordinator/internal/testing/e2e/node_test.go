//go:build unix

package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/rpc"
	"os"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/observe"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

const clusterName = "e2e"

// File descriptors that a child inherits from startProcess.
const (
	controlFD  = 3 // the child serves Node
	registerFD = 4 // the parent serves Register
)

// Empty is the argument or reply of an RPC that has none.
type Empty struct{}

// Node is the RPC service of a child process. The parent calls one method at a
// time.
type Node struct {
	register *rpc.Client
	config   NodeConfig
	coord    *coordinator.Coordinator // nil unless open
	controls hooks.Controls
	observed http.Handler                  // nil without NodeConfig.Observed
	pool     *workerPool                   // nil unless workers are running
	leases   map[string]*coordinator.Lease // from Acquire
	counters history.Counters
	fresh    atomic.Uint64 // keys locked because of NodeConfig.FreshKeys
}

// NodeConfig is the argument of Node.Open.
type NodeConfig struct {
	ID                   nodeID
	Dir                  string
	Address              string // to advertise
	Seeds                []string
	Size                 int // at the bootstrap
	ReplaceAfter         time.Duration
	TLS                  transport.TLS
	Client               bool
	Ephemeral            bool // otherwise the storage is persistent
	Groups, Replicas     int
	ElectionTimeout, TTL time.Duration
	MaxTTL               time.Duration // the default is longTTL
	SnapshotEntries      uint64

	// Proxies maps a member's address to the proxy to dial instead. Listing proxies in Seeds
	// would not do, because a node dials the addresses that its peers advertise.
	Proxies map[string]string

	// NameServers, if set, replaces the system's name servers; see useNameServers.
	NameServers []string

	JournalDir     string
	Workers        int    // goroutines that take locks
	LongHolds      bool   // workers sometimes hold a lease for up to two TTLs
	AllFeatures    bool   // workers also use lock modes, delays, Revoke, Watch and nested acquires
	FreshKeys      bool   // besides its workers, the node keeps locking keys that were never used before
	Observed       bool   // the node has logs of lock events, metrics and a dashboard
	HostnamePrefix string // if set, the hostname becomes this prefix plus the node ID
	DiskFree       uint64 // if set, overrides the free disk space, in bytes
}

// runNode serves RPCs until the parent disconnects. It returns an error if the
// coordinator is then still open or has leaked goroutines.
func runNode() error {
	control, err := testutil.InheritedConn(controlFD)
	if err != nil {
		return err
	}
	register, err := testutil.InheritedConn(registerFD)
	if err != nil {
		return err
	}
	n := &Node{register: rpc.NewClient(register), leases: map[string]*coordinator.Lease{}}
	server := rpc.NewServer()
	if err := server.Register(n); err != nil {
		return err
	}
	server.ServeConn(control)
	if n.coord != nil {
		return errors.New("parent disconnected while the coordinator was open")
	}
	return errors.Join(n.register.Close(), goleak.Find())
}

// nopObserver enables event delivery and tracing, so that the faults also
// exercise those code paths.
type nopObserver struct{}

var _ coordinator.TracePropagator = nopObserver{}

func (nopObserver) Observe(coordinator.Event)    {}
func (nopObserver) Trace(context.Context) string { return "" }

func (n *Node) Open(cfg NodeConfig, _ *Empty) (err error) {
	if cfg.HostnamePrefix != "" {
		if err := n.SetHostname(fmt.Sprintf("%s%d", cfg.HostnamePrefix, cfg.ID), nil); err != nil {
			return err
		}
	}
	if cfg.NameServers != nil {
		if err := useNameServers(cfg.JournalDir, cfg.NameServers); err != nil {
			return err
		}
	}
	env := hooks.Env{SnapshotEntries: cfg.SnapshotEntries, OnOpen: func(c hooks.Controls) { n.controls = c }}
	if cfg.DiskFree > 0 {
		env.Gauge = func(string) (uint64, error) { return cfg.DiskFree, nil }
	}
	if cfg.ID%3 != 0 { // most nodes get a network disk, and so write their logs in the background
		env.OnLogWrite = func(entryBytes int, _ bool) {
			if entryBytes > 0 {
				time.Sleep(time.Millisecond)
			}
		}
	}
	var observers []coordinator.Observer
	if cfg.ID%2 == 1 { // cover nodes with and without observers
		observers = append(observers, nopObserver{})
	}
	if cfg.Observed {
		n.observed = observe.Install(&observers, observe.Options{Dashboard: dashboard.Options{Authorize: dashboard.LocalOnly}})
	}
	n.config = cfg
	logger := slog.New(slog.NewTextHandler(os.Stderr, nil))
	if len(cfg.Proxies) > 0 {
		env.Network = &proxyNetwork{proxies: cfg.Proxies}
	}
	if cfg.Client {
		n.coord, err = coordinator.Connect(hooks.With(context.Background(), env), coordinator.ClientConfig{
			Cluster: clusterName, Seeds: cfg.Seeds, TLS: cfg.TLS,
			Instance: fmt.Sprint(cfg.ID), TTL: cfg.TTL, Logger: logger, Observers: observers,
		})
		return err
	}
	var listen string
	if _, port, err := net.SplitHostPort(cfg.Address); err == nil { // a single node has no address
		listen = net.JoinHostPort("127.0.0.1", port)
	}
	storage := member.Persistent
	if cfg.Ephemeral {
		storage = member.Ephemeral
	}
	n.coord, err = member.Open(hooks.With(context.Background(), env), member.Config{
		Dir: cfg.Dir, Storage: storage, Cluster: clusterName, Name: cfg.ID.name(), Seeds: cfg.Seeds, Listen: listen, Advertise: cfg.Address, TLS: cfg.TLS,
		Groups: cfg.Groups, Replicas: cfg.Replicas, ElectionTimeout: cfg.ElectionTimeout, TTL: cfg.TTL, MaxTTL: cmp.Or(cfg.MaxTTL, longTTL),
		Size: cfg.Size, ReplaceAfter: cfg.ReplaceAfter, Logger: logger, Observers: observers,
	})
	return err
}

// proxyNetwork redirects dials; see NodeConfig.Proxies.
type proxyNetwork struct{ proxies map[string]string }

func (*proxyNetwork) Listen(ctx context.Context, address string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, "tcp", address)
}

func (*proxyNetwork) LookupHost(ctx context.Context, host string) ([]string, error) {
	return net.DefaultResolver.LookupHost(ctx, host)
}

func (n *proxyNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", cmp.Or(n.proxies[address], address))
	if err != nil {
		return nil, resetAsRefused(err)
	}
	return proxiedConn{conn}, nil
}

type proxiedConn struct{ net.Conn }

func (c proxiedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	return n, resetAsRefused(err)
}

func (c proxiedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	return n, resetAsRefused(err)
}

// resetAsRefused reports a reset as a refusal. A proxy accepts and then resets a connection that
// its target refuses. Without this translation, proxies would disable fast failover.
func resetAsRefused(err error) error {
	if errors.Is(err, syscall.ECONNRESET) {
		return &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	return err
}

func (n *Node) Close(Empty, *Empty) error {
	err := n.coord.Close()
	n.coord = nil
	return err
}

// Shutdown shuts down the coordinator while the workers are still using it.
func (n *Node) Shutdown(Empty, *Empty) error {
	ctx, cancel := waitContext()
	defer cancel()
	if n.pool != nil {
		deadline, _ := ctx.Deadline()
		n.pool.ShutdownDeadline.Store(&deadline)
		n.pool.Stopping.Store(true)
	}
	err := n.coord.Shutdown(ctx)
	if n.pool != nil {
		err = errors.Join(err, n.pool.stop())
	}
	n.coord = nil
	return err
}

// WaitAvailable waits until the node can take locks. A member must use its own replicas,
// because failover to another member would hide a broken one.
func (n *Node) WaitAvailable(Empty, *Empty) error {
	ctx, cancel := waitContext()
	defer cancel()
	remote := func(g coordinator.GroupStatus) bool { return g.Hosted && g.Via != n.coord.Status().NodeID }
	for ; ; wait.Sleep(ctx, 20*time.Millisecond) {
		err := n.coord.WaitAvailable(ctx)
		if err != nil || !slices.ContainsFunc(n.coord.Status().Groups, remote) {
			return err
		}
	}
}

// Ready is the readiness probe.
func (n *Node) Ready(Empty, *Empty) error { return n.coord.Ready() }

// Resize sets the number of members and waits until the cluster has reconciled.
func (n *Node) Resize(size int, _ *Empty) error {
	ctx, cancel := waitContext()
	defer cancel()
	if err := admin.Resize(ctx, n.coord, size); err != nil {
		return err
	}
	return admin.WaitReconciled(ctx, n.coord)
}

// RecoverIfLost waits until the node is available, or until it has recovered the cluster. A
// recovery is refused while each group has a majority of its stores, or a process does not answer.
func (n *Node) RecoverIfLost(Empty, *Empty) error {
	ctx, cancel := waitContext()
	defer cancel()
	for n.coord.Available() != nil {
		plan, err := admin.PlanRecovery(ctx, n.coord, admin.RecoveryOptions{})
		if err == nil {
			return plan.Execute(ctx, nil)
		}
		if !errors.Is(err, admin.ErrUnsafeChange) || !wait.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
	return nil
}

// RemoveMember exchanges a member for a spare and waits until the cluster has reconciled.
func (n *Node) RemoveMember(id coordinator.NodeID, _ *Empty) (err error) {
	ctx, cancel := waitContext()
	defer cancel()
	// A fault can make the removal unsafe until it is healed, or make the cluster exchange the
	// member first.
	for err = admin.ErrUnsafeChange; errors.Is(err, admin.ErrUnsafeChange); wait.Sleep(ctx, 100*time.Millisecond) {
		err = admin.RemoveMember(ctx, n.coord, id)
	}
	if err != nil && !errors.Is(err, coordinator.ErrNotMember) {
		return err
	}
	return admin.WaitReconciled(ctx, n.coord)
}

func (n *Node) Cluster(_ Empty, info *admin.Cluster) (err error) {
	*info, err = admin.Describe(context.Background(), n.coord)
	return err
}

// Acquire acquires key with longTTL and holds it until Drain.
func (n *Node) Acquire(key string, tok *token.Token) error {
	ctx, cancel := waitContext()
	defer cancel()
	lease, err := n.coord.Acquire(ctx, key, coordinator.WithTTL(longTTL))
	if err != nil {
		return err
	}
	n.leases[key], *tok = lease, lease.Token()
	return nil
}

// RenewSessions commits a batch in every group.
func (n *Node) RenewSessions(Empty, *Empty) error {
	ctx, cancel := waitContext()
	defer cancel()
	set, err := n.coord.AcquireAll(ctx, history.KeyPerGroup("renew", n.config.Groups), coordinator.WithTTL(cmp.Or(n.config.MaxTTL, longTTL)))
	if err != nil {
		return err
	}
	return set.Release(ctx)
}

// Held returns the token of a lease from Acquire, or an error if it was lost.
func (n *Node) Held(key string, tok *token.Token) error {
	*tok = n.leases[key].Token()
	return n.leases[key].Err()
}

// Renew waits until the key's group has applied a renewal that was sent after
// this call began.
func (n *Node) Renew(key string, _ *Empty) error {
	const validity = longTTL * 9 / 10
	for start := time.Now(); ; {
		// The remaining time can reach validity minus elapsed only through a renewal
		// sent after start. Each attempt waits for elapsed, so the timeout doubles.
		elapsed := time.Since(start) + 1
		ctx, cancel := context.WithTimeout(context.Background(), elapsed)
		err := n.leases[key].EnsureRemaining(ctx, validity-elapsed)
		cancel()
		retry := errors.Is(err, coordinator.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded)
		if !retry || elapsed > waitTimeout {
			return err
		}
	}
}

// Inspect returns the token of the key's current holder, or zero if it is free.
func (n *Node) Inspect(key string, tok *token.Token) error {
	ctx, cancel := waitContext()
	defer cancel()
	for {
		info, err := n.coord.Inspect(ctx, key)
		if info.Holder != nil {
			*tok = info.Holder.Token
		}
		if !errors.Is(err, coordinator.ErrUnavailable) || ctx.Err() != nil {
			return err
		}
	}
}

// Drain stops the workers and releases the leases from Acquire.
func (n *Node) Drain(Empty, *Empty) (err error) {
	ctx, cancel := waitContext()
	defer cancel()
	if n.pool != nil {
		err, n.pool = n.pool.stop(), nil
	}
	for _, lease := range n.leases {
		err = errors.Join(err, lease.Release(ctx))
	}
	return err
}

// TransferLeadership requests a transfer of every group that this node leads.
// Transfers are best effort, so the caller must check the result.
func (n *Node) TransferLeadership(to coordinator.NodeID, _ *Empty) error {
	status := n.coord.Status()
	for _, g := range status.Groups {
		if g.Leader == status.NodeID {
			_ = n.controls.TransferLeadership(g.Group, uint64(to))
		}
	}
	return nil
}

// Sample is a summary of a node's status.
type Sample struct {
	NodeID       coordinator.NodeID
	ClusterID    coordinator.ClusterID
	Err          string // Status.Err
	MemberErr    string
	StorageErr   string
	Client       bool
	Spare        bool
	DiskLow      bool
	GroupsHosted int
	GroupsLed    int
	Terms        []uint64 // by group; nil on a client, and until a member has reached the cluster
	Requests     int
	Counters     map[string]uint64
}

// Counters that tests check.
const (
	expiredWhileValid  = "leases expired while still valid" // must stay zero (G3)
	snapshotsInstalled = "snapshots installed"
	watchStates        = "watch states checked"
	nestedGranted      = "nested acquires granted"
	freshKeysLocked    = "fresh keys locked"
	earlyCampaigns     = "fast failover campaigns"
	deadlocksDetected  = "deadlocks detected"
)

func (n *Node) Sample(_ Empty, s *Sample) error {
	st := n.coord.Status()
	counters := bridge.AdminOf(n.coord).Counters()
	*s = Sample{
		Client: n.config.Client, DiskLow: st.Member != nil && st.Member.DiskErr != nil, Requests: st.Requests,
		Counters: map[string]uint64{
			"batches":                        st.Batches,
			"batch retries":                  counters.Retries,
			"renewal failures":               counters.RenewFailures,
			"leases lost to renewal timeout": counters.LostRenewalTimeout,
			"leases lost to max hold":        counters.LostMaxHold,
			"waiters requeued":               st.Requeues,
			"member switches":                st.MemberSwitches,
			expiredWhileValid:                counters.LostExpired,
			watchStates:                      n.counters.Watched.Load(),
			nestedGranted:                    n.counters.Nested.Load(),
			freshKeysLocked:                  n.fresh.Load(),
			deadlocksDetected:                counters.Deadlocks,
		},
	}
	if st.Err != nil {
		s.Err = st.Err.Error()
	}
	if st.Member != nil && st.Member.Err != nil {
		s.MemberErr = st.Member.Err.Error()
	}
	if n.config.Client {
		return nil
	}
	s.NodeID = st.NodeID
	s.ClusterID = st.ClusterID
	s.Spare = st.Member.Spare
	if st.Member.StorageErr != nil {
		s.StorageErr = st.Member.StorageErr.Error()
	}
	for _, g := range st.Groups {
		s.Terms = append(s.Terms, g.Term)
		if g.Hosted {
			s.GroupsHosted++
		}
		if g.Hosted && g.Leader == st.NodeID {
			s.GroupsLed++
		}
		stats := n.controls.Stats(g.Group)
		s.Counters[earlyCampaigns] += stats.EarlyCampaigns
		s.Counters["expiries proposed"] += stats.ExpiriesProposed
		s.Counters["snapshots created"] += stats.SnapshotsCreated
		s.Counters[snapshotsInstalled] += stats.SnapshotsInstalled
	}
	return nil
}

// ProcessUsage is the reply of Node.Usage.
type ProcessUsage struct {
	HeapKiB     int // reachable objects only
	Goroutines  int
	Descriptors int
}

// Usage measures the resources of the process. It first requests the metrics and the dashboard, as
// a monitoring system would.
func (n *Node) Usage(_ Empty, u *ProcessUsage) error {
	for _, path := range []string{"/metrics", "/dashboard/"} {
		response := httptest.NewRecorder()
		n.observed.ServeHTTP(response, testutil.LocalRequest(path))
		if response.Code != http.StatusOK {
			return fmt.Errorf("GET %s: status %d", path, response.Code)
		}
	}
	descriptors, err := testutil.Descriptors()
	if err != nil {
		return err
	}
	runtime.GC()
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	*u = ProcessUsage{HeapKiB: int(live[0].Value.Uint64() >> 10), Goroutines: runtime.NumGoroutine(), Descriptors: len(descriptors)}
	return nil
}

// Dumps waits for the local replicas to catch up and returns their states by group.
func (n *Node) Dumps(_ Empty, dumps *map[int]string) error {
	if err := n.WaitAvailable(Empty{}, nil); err != nil {
		return err
	}
	for _, g := range n.coord.Status().Groups {
		if !g.Hosted {
			continue
		}
		_, dump, err := n.controls.Dump(g.Group)
		if err != nil {
			return err
		}
		(*dumps)[g.Group] = dump
	}
	return nil
}

// LogState writes the status and the replica states to stderr.
func (n *Node) LogState(Empty, *Empty) error {
	if n.coord == nil {
		return nil
	}
	fmt.Fprintf(os.Stderr, "%+v\n", n.coord.Status())
	for group := 1; group <= n.config.Groups && !n.config.Client; group++ {
		index, dump, err := n.controls.Dump(group)
		fmt.Fprintf(os.Stderr, "group %d at index %d (error: %v):\n%s\n", group, index, err, dump)
	}
	return nil
}
