package driver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// palisadeRole is the child process role of a node.
const palisadeRole = "palisade"

const (
	clusterName = "bench"
	callTimeout = 10 * time.Minute
)

// palisadeNode is the RPC service of a node process.
type palisadeNode struct {
	process.PoolService
	applicationService
	node     *coordinator.Coordinator
	load     heldLeases
	throttle *throttle       // nil in a client process
	accounts *accountService // nil without Config.Routed
}

// newPalisadeNode returns an unopened node.
func newPalisadeNode() process.Service { return &palisadeNode{} }

// number identifies a node in the benchmark, from 1. The cluster knows it as the node's name.
type number = uint64

// PalisadeOpenArgs configures a node. PalisadePrevious sends it to earlier builds, so its fields
// keep their names and types.
type PalisadeOpenArgs struct {
	Dir            string
	NodeID         number
	Peers          map[number]string // the addresses at which the members listen
	Listen         string
	Advertise      string // set only with proxies
	Groups         int    // 0 selects the default
	Certs          string // directory of the certificates, or empty for no TLS
	LogBandwidth   int    // see Config
	MaxClientBytes int    // 0 selects the default
}

func tlsFiles(dir string, id transport.Identity) transport.TLS {
	if dir == "" {
		return transport.Insecure
	}
	return certs.Files(dir, id)
}

func (s PalisadeOpenArgs) config() member.Config {
	return member.Config{
		Dir:       s.Dir,
		Cluster:   clusterName,
		Name:      fmt.Sprint(s.NodeID),
		Storage:   member.Persistent,
		Seeds:     slices.Collect(maps.Values(s.Peers)),
		Size:      len(s.Peers),
		Listen:    s.Listen,
		Advertise: s.Advertise,
		Groups:    s.Groups,
		Replicas:  Replicas,
		TLS:       tlsFiles(s.Certs, transport.Identity{Member: true}),
		Logger:    slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),

		ClientLimits: member.ClientLimits{MaxBytes: s.MaxClientBytes},
	}
}

// Open opens the node.
func (n *palisadeNode) Open(s PalisadeOpenArgs, _ *process.Empty) error {
	n.throttle = throttleLog(s.LogBandwidth)
	node, err := member.Open(context.Background(), s.config())
	if err != nil {
		return err
	}
	n.node = node
	n.Workers = newPalisadePool(node)
	n.usePalisade(node)
	return nil
}

// Connect takes the place of Open in a client process. seeds is a comma-separated list.
func (n *palisadeNode) Connect(seeds string, _ *process.Empty) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	n.node, err = connectPalisade(ctx, seeds, transport.Insecure, TTL)
	if err != nil {
		return err
	}
	n.Workers = newPalisadePool(n.node)
	n.usePalisade(n.node)
	return n.node.WaitAvailable(ctx)
}

func newPalisadePool(node *coordinator.Coordinator) *loadgen.Pool {
	return loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return &palisadeLocker{node: node}, nil })
}

// ReadyReply is the result of WaitAvailable.
type ReadyReply struct {
	// Leases is the number of leases in the local replicas.
	Leases int
}

// WaitAvailable waits until every local replica is ready.
// Coordinator.WaitAvailable alone can succeed through another member.
func (n *palisadeNode) WaitAvailable(_ process.Empty, reply *ReadyReply) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	for {
		if err := n.node.WaitAvailable(ctx); err != nil {
			return err
		}
		s := n.node.Status()
		cluster := admin.DescribeLocal(n.node)
		starting := func(g coordinator.GroupStatus) bool {
			return slices.Contains(cluster.Groups[g.Group-1].Voters, s.NodeID) && g.Via != s.NodeID
		}
		if s.Member.Admitted && !slices.ContainsFunc(s.Groups, starting) {
			reply.Leases = n.countLeases()
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// WaitSpare waits until a new spare is ready.
func (n *palisadeNode) WaitSpare(_ process.Empty, _ *process.Empty) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return n.node.WaitAvailable(ctx)
}

// Shutdown hands over to a spare, and stops the node.
func (n *palisadeNode) Shutdown(_ process.Empty, _ *process.Empty) error {
	return n.node.Shutdown(context.Background())
}

// CheckMember returns an error unless a former spare has a replica of a group.
func (n *palisadeNode) CheckMember(_ process.Empty, _ *process.Empty) error {
	if !slices.ContainsFunc(n.node.Status().Groups, func(g coordinator.GroupStatus) bool { return g.Hosted }) {
		return errors.New("the member has stopped without a handover")
	}
	return nil
}

// Leader reports the leader of the key's group, or 0 if it is unknown.
func (n *palisadeNode) Leader(key string, leader *number) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	info, err := n.node.Inspect(ctx, key)
	if err != nil {
		return err
	}
	id := n.node.Status().Groups[info.Group-1].Leader
	for _, m := range admin.DescribeLocal(n.node).Members {
		if m.ID == id {
			*leader, err = strconv.ParseUint(m.Name, 10, 64)
		}
	}
	return err
}

// HoldArgs are the arguments of Hold.
type HoldArgs struct {
	Key string
	TTL time.Duration
}

// Hold acquires a key and never releases it.
func (n *palisadeNode) Hold(h HoldArgs, _ *process.Empty) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	_, err := n.node.Acquire(ctx, h.Key, coordinator.WithTTL(h.TTL))
	return err
}

// Close stops the workers and the node.
func (n *palisadeNode) Close() error {
	if n.node == nil {
		return nil
	}
	return errors.Join(n.Workers.Close(), n.node.Close())
}

// palisadeLocker implements loadgen.Locker. All workers of a node share its coordinator.
type palisadeLocker struct {
	node  *coordinator.Coordinator
	lease releaser // nil if nothing is held
}

// releaser is a Lease or a LeaseSet.
type releaser interface {
	Release(context.Context) error
	ReleaseAsync() error
}

func (l *palisadeLocker) Acquire(ctx context.Context, keys []string) error {
	if len(keys) == 1 {
		lease, err := l.node.Acquire(ctx, keys[0])
		if err == nil {
			l.lease = lease
		}
		return err
	}
	leases, err := l.node.AcquireAll(ctx, keys)
	if err != nil {
		return err
	}
	l.lease = leases
	return nil
}

func (l *palisadeLocker) Release(ctx context.Context) error {
	if l.lease == nil {
		return nil
	}
	err := l.lease.Release(ctx)
	l.lease = nil
	return err
}

func (l *palisadeLocker) ReleaseAsync() error {
	if l.lease == nil {
		return nil
	}
	err := l.lease.ReleaseAsync()
	l.lease = nil
	return err
}

func (l *palisadeLocker) Close() error { return nil }

// fillers is the number of goroutines that Fill uses.
const fillers = 1024

// heldLeases holds the leases of the capacity workloads.
type heldLeases struct {
	leases []*coordinator.Lease // retained so that they count toward the heap
}

// err returns an error if a lease was lost.
func (l *heldLeases) err() error {
	for _, lease := range l.leases {
		if err := lease.Err(); err != nil {
			return err
		}
	}
	return nil
}

// Fill acquires and holds l.Count keys.
func (n *palisadeNode) Fill(l Load, _ *process.Empty) error {
	return n.load.fill(context.Background(), n.node, l)
}

func (l *heldLeases) fill(ctx context.Context, node *coordinator.Coordinator, spec Load) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	leases := make([]*coordinator.Lease, spec.Count)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range fillers {
		wg.Go(func() {
			for ctx.Err() == nil {
				i := int(next.Add(1)) - 1
				if i >= spec.Count {
					return
				}
				lease, err := node.Acquire(ctx, fmt.Sprintf("%s/%d", spec.Prefix, i), coordinator.WithTTL(spec.TTL))
				if err != nil {
					cancel(err)
				}
				leases[i] = lease
			}
		})
	}
	wg.Wait()
	l.leases = append(l.leases, leases...)
	return context.Cause(ctx)
}

// Stats collects garbage and reports the node's statistics.
func (n *palisadeNode) Stats(_ process.Empty, w *Stats) error {
	runtime.GC()
	runtime.GC() // objects with finalizers need a second cycle
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	w.Heap, w.Stacks = stats.HeapAlloc, stats.StackInuse
	w.Leases = n.countLeases()
	w.Batches = n.node.Status().Batches
	return n.load.err()
}

// countLeases returns the number of leases in the local replicas.
func (n *palisadeNode) countLeases() (leases int) {
	for _, g := range n.node.Status().Groups {
		leases += g.Leases
	}
	return leases
}
