// Package harness provides the helpers shared by the coordinator's API and
// integration tests. It wraps package locktest with methods that fail the test
// instead of returning an error.
//
// Tests run their clusters in a testing/synctest bubble, so the load on the machine
// cannot expire a lease or time out a call.
//
// In a package that uses [Main], testcluster.Monitor checks the Raft messages of every cluster,
// whether New or locktest.New starts it.
package harness

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/testutil"
)

const (
	// Timeout bounds every wait. Only a failing test reaches it.
	Timeout = 2 * time.Minute

	// ElectionTimeout is that of a Cluster.
	ElectionTimeout = 400 * time.Millisecond

	// Groups is the default number of groups of a Cluster.
	Groups = 3

	// MinTTL is the shortest TTL that a Cluster allows.
	MinTTL = 4 * ElectionTimeout

	// ShortTTL outlasts one election.
	ShortTTL = 10 * ElectionTimeout

	// TTL is the default lease TTL of a Cluster. It outlasts several failed elections. Raft
	// ticks while a test waits for an expiry, so a longer TTL would cost CPU time.
	TTL = 20 * ElectionTimeout

	// LongTTL is for requests that must outlast the leases with the default TTL.
	LongTTL = 20 * TTL

	// SnapshotEntries is the snapshot interval that Node.CompactLogs assumes.
	SnapshotEntries = 64
)

// Main runs a package's tests and checks for leaked goroutines. A bug that a coordinator
// would only log fails them.
func Main(m *testing.M) {
	hooks.PanicOnBug.Store(true)
	testcluster.SetDefaults = checkCluster
	slog.SetLogLoggerLevel(slog.LevelError + 1) // silences the processes that have no Logger
	testutil.PrepareBubbles()
	goleak.VerifyTestMain(m)
}

// checkCluster implements testcluster.SetDefaults.
func checkCluster(t testing.TB, o *testcluster.Options) {
	o.Seed = int64(testutil.Seed(t))
	o.Report = func(violation string) { t.Errorf("Raft monitor: %s", violation) }
}

// Context returns a context that is canceled after Timeout or during test cleanup.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	t.Cleanup(cancel)
	return ctx
}

// Receive returns the next value from ch. It fails the test after Timeout.
func Receive[T any](t testing.TB, ch <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-ch:
	case <-time.After(Timeout):
		t.Fatal("timed out waiting on a channel")
	}
	return v
}

// Go runs fn in a new goroutine and returns a channel that receives its result.
func Go(fn func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- fn() }()
	return result
}

// Call returns the result of fn. It fails the test if fn blocks for Timeout.
func Call(t testing.TB, fn func() error) error {
	t.Helper()
	return Receive(t, Go(fn))
}

// Retry calls fn until it returns anything but ErrUnavailable, or Timeout passes.
func Retry[T any](t testing.TB, fn func(context.Context) (T, error)) (T, error) {
	ctx := Context(t)
	for {
		v, err := fn(ctx)
		if !errors.Is(err, coordinator.ErrUnavailable) || ctx.Err() != nil {
			return v, err
		}
	}
}

// Recover plans and executes a recovery through c, and waits until the new cluster grants locks.
func Recover(t testing.TB, c *coordinator.Coordinator, opts admin.RecoveryOptions) *admin.RecoveryPlan {
	t.Helper()
	plan, err := admin.PlanRecovery(Context(t), c, opts)
	require.NoError(t, err)
	require.NoError(t, plan.Execute(Context(t), nil))
	return plan
}

// Parallel calls fn(0) to fn(n-1) concurrently and waits for them to return.
func Parallel(n int, fn func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { fn(i) })
	}
	wg.Wait()
}

// Rand returns a generator with the seed from testutil.Seed.
func Rand(t testing.TB) *rand.Rand { return rand.New(rand.NewPCG(testutil.Seed(t), 0)) }

// Handle is the method set shared by Lease and LeaseSet.
type Handle interface {
	Context() context.Context
	Bind(context.Context) (context.Context, context.CancelFunc)
	Done() <-chan struct{}
	AtRisk() <-chan struct{}
	Err() error
	Held() bool
	State() coordinator.State
	Remaining() time.Duration
	EnsureRemaining(context.Context, time.Duration) error
	Release(context.Context) error
	ReleaseAsync() error
}

// Release releases h and waits for the release to commit.
func Release(t testing.TB, h Handle) {
	t.Helper()
	require.NoError(t, h.Release(Context(t)))
}

// RequireHeld asserts that h has been neither released nor lost.
func RequireHeld(t testing.TB, h Handle) {
	t.Helper()
	require.NoError(t, h.Err())
	require.False(t, wait.IsClosed(h.Done()), "Done is closed")
}

// RequireRenewal asserts that h, whose TTL is ttl, is held and can be renewed. It forces a
// renewal unless one was sent in the last twentieth of ttl. After a fault, the renewal may
// first wait for an election or switch members, so it may take any time short of losing h.
func RequireRenewal(t testing.TB, h Handle, ttl time.Duration) {
	t.Helper()
	if err := h.EnsureRemaining(Context(t), ttl*85/100); err != nil {
		require.ErrorIs(t, err, coordinator.ErrUnavailable)
		require.Equal(t, coordinator.OutcomeApplied, Outcome(t, err), "%v", err)
	}
	RequireHeld(t, h)
}

// Outcome returns the outcome of err, which must wrap a *coordinator.Error.
func Outcome(t testing.TB, err error) coordinator.Outcome {
	t.Helper()
	var e *coordinator.Error
	require.ErrorAs(t, err, &e)
	return e.Outcome
}

// RequireClosed asserts that c rejects every request with ErrClosed.
func RequireClosed(t testing.TB, c *coordinator.Coordinator) {
	t.Helper()
	ctx, key := Context(t), "key"
	errs := make(map[string]error)
	_, errs["Acquire"] = c.Acquire(ctx, key)
	_, errs["AcquireWithID"] = c.Acquire(ctx, key, coordinator.WithRequestID("id"))
	_, errs["TryAcquire"] = c.TryAcquire(ctx, key)
	_, errs["AcquireAll"] = c.AcquireAll(ctx, []string{key, "other"})
	_, errs["TryAcquireAll"] = c.TryAcquireAll(ctx, []string{key, "other"})
	errs["Do"] = c.Do(ctx, key, func(context.Context, *coordinator.Lease) error { return nil })
	errs["DoAll"] = c.DoAll(ctx, []string{key}, func(context.Context, *coordinator.LeaseSet) error { return nil })
	_, errs["Inspect"] = c.Inspect(ctx, key)
	_, errs["LookupRequest"] = c.LookupRequest(ctx, key, "id")
	errs["WaitAvailable"] = c.WaitAvailable(ctx)
	for name, err := range errs {
		require.ErrorIs(t, err, coordinator.ErrClosed, name)
		require.Equal(t, coordinator.OutcomeNotApplied, Outcome(t, err), name)
	}
}

// A Gate stalls the goroutines that call Pass while it is closed.
type Gate struct {
	mu      sync.Mutex
	open    chan struct{} // closed while the gate is open
	blocked chan struct{} // signaled when a goroutine blocks in Pass
}

// NewGate returns an open Gate.
func NewGate() *Gate {
	g := &Gate{blocked: make(chan struct{}, 1), open: make(chan struct{})}
	close(g.open)
	return g
}

// Pass blocks until the gate is open.
func (g *Gate) Pass() {
	g.mu.Lock()
	open := g.open
	g.mu.Unlock()
	if wait.IsClosed(open) {
		return
	}
	wait.Notify(g.blocked)
	<-open
}

// Close closes the gate, which must be open.
func (g *Gate) Close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.open = make(chan struct{})
}

// Open opens the gate. It is idempotent.
func (g *Gate) Open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	select {
	case <-g.open:
	default:
		close(g.open)
	}
}

// WaitBlocked waits until a goroutine blocks in Pass.
func (g *Gate) WaitBlocked(t *testing.T) {
	t.Helper()
	Receive(t, g.blocked)
}
