package partition_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

const bankPartitions = 6

var errNoFunds = errors.New("insufficient funds")

// A bank runs a Service in the members of a cluster. It checks that no call runs twice, or after it
// has returned ErrNotRun.
type bank struct {
	*testing.T
	cluster *locktest.Cluster
	cfg     partition.ServiceConfig // of the next branch
	logs    testutil.Buffer

	mu       sync.Mutex
	branches map[int]*branch // the last start of each node
	actions  []action        // by the ID of their call; nil once that has run or was refused
}

// A branch is the Service of one process.
type branch struct {
	*partition.Service[*coordinator.Lease]
	do   partition.Method[order, receipt]
	stop func() // ends Run, and waits for it
}

// An action is what the handler does for one call.
type action = func(context.Context) error

type order struct {
	ID      int
	Padding string
	Reply   int // the length of receipt.Padding
}

type receipt struct {
	Node    int
	Token   token.Token
	Padding []byte
}

// runBank calls test in a bubble, with a cluster whose members all run the Service. It allows the
// client "teller" to call.
func runBank(t *testing.T, members int, test func(*bank), opts ...locktest.Option) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := &bank{T: t, branches: map[int]*branch{}}
		b.cfg = partition.ServiceConfig{Errors: []error{errNoFunds}, Clients: []string{"teller"}}
		logged := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Logger = slog.New(slog.NewTextHandler(&b.logs, nil)) })
		b.cluster = locktest.New(t, members, append(opts, logged)...)
		for _, n := range b.cluster.Nodes() {
			b.serve(n)
		}
		time.Sleep(soon)
		test(b)
	})
}

// open makes the Service of a node, without running it.
func (b *bank) open(n *locktest.Node) *branch {
	set := partition.New(n.Coordinator(), "bank", bankPartitions)
	br := &branch{Service: partition.NewService[*coordinator.Lease](set, b.cfg)}
	br.do = br.Handle("do", func(ctx context.Context, lease *coordinator.Lease, _ string, in order) (receipt, error) {
		out := receipt{Node: n.ID(), Token: lease.Token(), Padding: make([]byte, in.Reply)}
		return out, b.take(in.ID)(ctx)
	})
	b.mu.Lock()
	defer b.mu.Unlock()
	b.branches[n.ID()] = br
	return br
}

func keepLease(_ context.Context, _ int, lease *coordinator.Lease) (*coordinator.Lease, error) {
	return lease, nil
}

// serve makes the Service of a node, and runs it.
func (b *bank) serve(n *locktest.Node) { b.run(b.open(n)) }

func (b *bank) run(br *branch) {
	ctx, cancel := context.WithCancel(b.Context())
	returned := harness.Go(func() error { return br.Run(ctx, keepLease) })
	br.stop = sync.OnceFunc(func() {
		cancel()
		err := <-returned
		assert.True(b, errors.Is(err, context.Canceled) || errors.Is(err, coordinator.ErrClosed), "Run returned %v", err)
	})
	b.Cleanup(br.stop)
}

// client adds a client that has a Service, and returns its ID.
func (b *bank) client(name string) int {
	n := b.cluster.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = name })
	b.open(n)
	return n.ID()
}

func (b *bank) branch(node int) *branch {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.branches[node]
}

// take returns the action of a call, which can be taken only once.
func (b *bank) take(id int) action {
	b.mu.Lock()
	defer b.mu.Unlock()
	act := b.actions[id]
	b.actions[id] = nil
	if !assert.NotNil(b, act, "call %d has run twice, or despite ErrNotRun", id) {
		return succeed
	}
	return act
}

func succeed(context.Context) error { return nil }

func failWith(err error) action { return func(context.Context) error { return err } }

// takeTime returns an action that lasts for d, unless it is canceled.
func takeTime(d time.Duration) action {
	return func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// send makes a call from a node, and checks that its error tells the truth.
func (b *bank) send(ctx context.Context, from int, key string, in order, act action) (receipt, error) {
	b.mu.Lock()
	in.ID = len(b.actions)
	b.actions = append(b.actions, act)
	b.mu.Unlock()

	out, err := b.branch(from).do(ctx, key, in)
	isUnknown := errors.Is(err, token.ErrUnknownOutcome)
	if errors.Is(err, partition.ErrNotRun) {
		assert.False(b, isUnknown, "an error is of two kinds: %v", err)
		b.take(in.ID) // fails if the call has run, and makes a later run fail
	} else if !isUnknown {
		b.mu.Lock()
		defer b.mu.Unlock()
		assert.Nil(b, b.actions[in.ID], "call %d has not run, but returned %v", in.ID, err)
	}
	return out, err
}

// call is like send, with a timeout and an empty order.
func (b *bank) call(from int, key string, timeout time.Duration, act action) (receipt, error) {
	ctx, cancel := context.WithTimeout(b.Context(), timeout)
	defer cancel()
	return b.send(ctx, from, key, order{}, act)
}

// start starts a call without a deadline, and returns once that has got as far as it can.
func (b *bank) start(from int, key string, in order, act action) <-chan error {
	result := harness.Go(func() error {
		_, err := b.send(b.Context(), from, key, in, act)
		return err
	})
	synctest.Wait()
	return result
}

// keysAt returns n keys that the given node owns. All are in one partition.
func (b *bank) keysAt(node, n int) (keys []string) {
	b.Helper()
	set := partition.New(b.cluster.Node(node).Coordinator(), "bank", bankPartitions)
	owners, err := set.Owners(b.Context())
	require.NoError(b, err)
	for p, owner := range owners {
		for i := 0; int(owner.Process.Node) == node && len(keys) < n; i++ {
			if key := fmt.Sprint("key/", i); set.Of(key) == p {
				keys = append(keys, key)
			}
		}
	}
	require.Len(b, keys, n, "node %d owns nothing", node)
	return keys
}

// keyAt returns a key that the given node owns, after a call for it from each of the callers.
func (b *bank) keyAt(node int, callers ...int) string {
	b.Helper()
	key := b.keysAt(node, 1)[0]
	for _, from := range callers {
		out, err := b.call(from, key, soon, succeed)
		require.NoError(b, err)
		require.Equal(b, node, out.Node)
	}
	return key
}

// traffic makes slow calls for all partitions from the given nodes, until stop is called. None may
// fail.
func (b *bank) traffic(nodes ...int) (stop func()) {
	const (
		workers  = 4
		keys     = 20
		callTime = 30 * time.Millisecond
	)
	var stopped atomic.Bool
	var running sync.WaitGroup
	for _, from := range nodes {
		for worker := range workers {
			running.Go(func() {
				for i := worker; !stopped.Load(); i += workers + 1 {
					_, err := b.call(from, fmt.Sprint("key/", i%keys), time.Minute, takeTime(callTime))
					if !assert.NoError(b, err) {
						return
					}
				}
			})
		}
	}
	return func() {
		stopped.Store(true)
		running.Wait()
	}
}

// delayLinks delays the data between the nodes 1 to n.
func (b *bank) delayLinks(n int) {
	for from := 1; from <= n; from++ {
		for to := 1; to <= n; to++ {
			if from != to {
				b.cluster.Delay(from, to, time.Millisecond, 20*time.Millisecond)
			}
		}
	}
}

// requireNotRun asserts that err is an ErrNotRun for the given reason.
func (b *bank) requireNotRun(err, reason error) {
	b.Helper()
	require.ErrorIs(b, err, partition.ErrNotRun)
	require.ErrorIs(b, err, reason)
}

// runHereAndThere calls test twice, with a key of node 1: for calls from that node, and from
// another.
func runHereAndThere(t *testing.T, test func(b *bank, from int, key string)) {
	t.Parallel()
	t.Run("local", func(t *testing.T) {
		runBank(t, 1, func(b *bank) { test(b, 1, b.keyAt(1)) })
	})
	t.Run("remote", func(t *testing.T) {
		runBank(t, 1, func(b *bank) {
			from := b.client("teller")
			test(b, from, b.keyAt(1, from))
		})
	})
}
