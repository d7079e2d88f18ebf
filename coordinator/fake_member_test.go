package coordinator

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// fakeMember adds faults to a protocoltest.Host. It has no leader loop, so the groups never
// expire a lease.
type fakeMember struct {
	*protocoltest.Host
	cluster *protocoltest.Cluster

	mu         sync.Mutex
	faults     map[statemachine.GroupID]proposalFault
	queryErr   error
	queryDelay time.Duration

	health atomic.Pointer[protocol.Health] // nil if healthy
	ready  atomic.Bool

	lastLookup atomic.Pointer[protocol.RequestQuery]

	reportsLostEntries atomic.Bool // the next query returns index 0, as after a loss of data

	resignTimeout time.Duration // of the call of Resign; read it after Close

	// The test goroutine may set these between calls.
	acceptErr     error
	applyingSince time.Time
}

// proposalFault replaces the handling of a proposal.
type proposalFault func(apply func(), done func(error))

const fakeMaxTTL = 2 * time.Hour

var errInjected = errors.New("injected failure")

func dropProposal(func(), func(error))          {}
func rejectProposal(_ func(), done func(error)) { done(errInjected) }

// openFake opens a coordinator with two groups on a fakeMember. It must be called
// inside a synctest bubble.
func openFake(t *testing.T, cfg ClientConfig) (*Coordinator, *fakeMember) {
	return openFakeCluster(t, cfg, 2, protocol.MinElectionTimeout)
}

func openFakeCluster(t *testing.T, cfg ClientConfig, groups int, election time.Duration) (*Coordinator, *fakeMember) {
	const members = 1
	cluster := protocoltest.NewSizedCluster(0, members, groups)
	cluster.Config.ElectionTimeout = election
	cluster.Config.MaxTTL = fakeMaxTTL
	b := &fakeMember{Host: cluster.Hosts[1], cluster: cluster, faults: map[statemachine.GroupID]proposalFault{}}
	c := newCoordinator(cfg.withDefaults(), statemachine.Process{Node: 1}, hooks.From(t.Context()))
	require.NoError(t, c.start(b, nil))
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	synctest.Wait()
	return c, b
}

// runFake runs test in a synctest bubble with the default configuration.
func runFake(t *testing.T, test func(*testing.T, *Coordinator, *fakeMember)) {
	synctest.Test(t, func(t *testing.T) {
		c, b := openFake(t, ClientConfig{})
		test(t, c, b)
	})
}

// With two groups, key1 belongs to group 1 and key2 to group 2.
const key1, key2 = "a", "naïve"

// setFault applies fault to all later proposals to group. nil removes it.
func (b *fakeMember) setFault(group statemachine.GroupID, fault proposalFault) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faults[group] = fault
}

func (b *fakeMember) SetReady() { b.ready.Store(true) }

func (b *fakeMember) Resign(ctx context.Context) {
	deadline, _ := ctx.Deadline()
	b.resignTimeout = time.Until(deadline)
}

func (b *fakeMember) Health() protocol.Health {
	if health := b.health.Load(); health != nil {
		return *health
	}
	return b.Host.Health()
}

func (b *fakeMember) Propose(group statemachine.GroupID, data []byte, _ time.Duration, done func(error)) {
	batch, err := statemachine.DecodeBatch(data)
	if err != nil {
		panic(err)
	}
	b.mu.Lock()
	fault := b.faults[group]
	b.mu.Unlock()
	if fault != nil {
		fault(func() { b.cluster.Apply(group, batch) }, done)
		return
	}
	b.cluster.Apply(group, batch)
	done(nil)
}

func (b *fakeMember) Query(ctx context.Context, group statemachine.GroupID, q protocol.Query) (protocol.Result, error) {
	if q.Request != nil {
		b.lastLookup.Store(q.Request)
	}
	b.mu.Lock()
	delay, injected := b.queryDelay, b.queryErr
	b.mu.Unlock()
	if delay > 0 && !wait.Sleep(ctx, delay) {
		return protocol.Result{}, ctx.Err()
	}
	result, err := b.Host.Query(ctx, group, q)
	if b.reportsLostEntries.Swap(false) {
		result.Index = 0
	}
	return result, cmp.Or(err, injected)
}

// delayQueries delays all later queries, including the router's checks.
func (b *fakeMember) delayQueries(d time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.queryDelay = d
}

// failQueries makes all later queries return err, including the router's checks.
func (b *fakeMember) failQueries(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.queryErr = err
}

func (b *fakeMember) ApplyingSince(statemachine.GroupID) (time.Time, bool) {
	return b.applyingSince, !b.applyingSince.IsZero()
}

func (b *fakeMember) Accepting() error { return b.acceptErr }

func mustAcquire(t *testing.T, c *Coordinator, key string, opts ...AcquireOption) *Lease {
	t.Helper()
	lease, err := c.Acquire(t.Context(), key, opts...)
	require.NoError(t, err)
	return lease
}

// spawn runs fn in a goroutine and returns once that goroutine blocks or exits.
func spawn(fn func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- fn() }()
	synctest.Wait()
	return result
}

func spawnAcquire(ctx context.Context, c *Coordinator, keys []string, opts ...AcquireOption) <-chan error {
	return spawn(func() error {
		_, err := c.AcquireAll(ctx, keys, opts...)
		return err
	})
}

// recorder collects events. Read it after Close.
type recorder []Event

func (r *recorder) Observe(e Event) { *r = append(*r, e) }

// Local implements protocol.Host.
func (b *fakeMember) Local() (protocol.Local, <-chan struct{}) {
	return protocol.Local{Replicas: b, Cluster: b.cluster.Config}, nil
}

// stalledHost fails to start, and then blocks in Close like a member whose disk is stalled.
type stalledHost struct {
	*protocoltest.Host
	resume chan struct{}
}

func (stalledHost) Start(func(error)) error { return errInjected }

func (h stalledHost) Close() error {
	<-h.resume
	return nil
}

func TestStart_FailsInTimeWhileDiskIsStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := stalledHost{protocoltest.NewSizedCluster(0, 1, 1).Hosts[1], make(chan struct{})}
		defer close(host.resume)
		c := newCoordinator(ClientConfig{}.withDefaults(), statemachine.Process{Node: 1}, hooks.From(t.Context()))
		defer c.events.close()
		err := c.start(host, nil)
		require.ErrorIs(t, err, errInjected)
		require.ErrorContains(t, err, "still stopping")
	})
}

func TestReady_WaitsForHealthOnlyOnce(t *testing.T) {
	for name, health := range map[string]*protocol.Health{
		"storage":  {StorageErr: errInjected},
		"seeds":    {SeedsErr: errInjected},
		"member":   {MemberErr: errInjected},
		"catch-up": {CatchUpErr: errInjected},
	} {
		runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
			b.health.Store(health)
			time.Sleep(2 * startupGrace)
			require.ErrorContains(t, c.Ready(), errInjected.Error(), name)
			require.False(t, b.ready.Load(), name)
			synctest.Wait()

			b.health.Store(nil)
			require.NoError(t, c.Ready(), name)
			require.True(t, b.ready.Load(), name)
			b.health.Store(health)
			require.NoError(t, c.Ready(), name)
		})
	}
}

func TestDrain_WaitsForSlowRelease(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		lease, err := c.Acquire(t.Context(), key1)
		require.NoError(t, err)
		b.setFault(1, func(apply func(), _ func(error)) { time.AfterFunc(c.electionTimeout()/2, apply) })
		require.NoError(t, lease.ReleaseAsync())
		_, drainErr := c.drain(t.Context())
		require.NoError(t, drainErr)
		require.True(t, wait.IsClosed(lease.s.finishedChan()))
	})
}
